"""Converts protobuf messages to JSON and back, with the same rules as etcd's JSON gateway.

Protobuf's own `json_format` is not used: it accepts invalid base64, rejects unknown enum names, and takes
three times as long for a list of keys. Here, the mapping of each message type is computed once and used in
both directions. The encoder reads serialized messages, because services produce those.

The encoder writes proto field names in declaration order, which in etcd is also field number order. It omits
default values and spaces, and writes 64-bit numbers as strings and bytes as base64. The decoder accepts proto
or lowerCamelCase names, both base64 alphabets with or without padding, quoted or unquoted numbers, and enums
by name or number. It ignores unknown names and `null` values. Anything else raises `MalformedJson`.
"""

import json
import re
from binascii import a2b_base64
from collections.abc import Iterator
from decimal import Decimal, InvalidOperation
from json.encoder import encode_basestring
from typing import TYPE_CHECKING, Any, Final

from google.protobuf.descriptor import FieldDescriptor
from librt.base64 import b64encode
from librt.strings import BytesWriter
from mypy_extensions import mypyc_attr

from etcdpy.proto.wire.field_runs import FieldRun, field_runs
from etcdpy.proto.wire.protobuf import LENGTH_DELIMITED, VARINT, decode_varint

if TYPE_CHECKING:
    from google.protobuf.message import Message


@mypyc_attr(native_class=False)
class MalformedJson(Exception):
    """The text is not valid JSON, or does not match the message type."""


# Messages up to this size are encoded in one step, which takes less than a millisecond.
STEP_BYTES: Final = 32 * 1024
# Numbers with more digits do not fit into any field, and very long ones would take too long to parse.
_DIGITS_MAX: Final = 20
# Compiled code does not check the depth of its stack. Uncompiled code reaches its limit at about this depth.
_DEPTH_MAX: Final = 492
_SHOWN_MAX: Final = 100
_INTEGER: Final = re.compile(r"-?[0-9]+")
_NUMBER: Final = re.compile(r"-?[0-9]+(\.[0-9]+)?([eE][+-]?[0-9]+)?")

# The kinds of values. Those from `_STRING` on have a length.
_INT64: Final = 0
_UINT64: Final = 1
_INT32: Final = 2  # signed or unsigned
_ENUM: Final = 3
_BOOL: Final = 4
_STRING: Final = 5
_BYTES: Final = 6
_MESSAGE: Final = 7
# For each type of protobuf: its kind, its name in errors, and its lowest and highest number.
_TYPES: Final = {
    FieldDescriptor.TYPE_INT64: (_INT64, "int64", -(1 << 63), (1 << 63) - 1),
    FieldDescriptor.TYPE_UINT64: (_UINT64, "uint64", 0, (1 << 64) - 1),
    FieldDescriptor.TYPE_INT32: (_INT32, "int32", -(1 << 31), (1 << 31) - 1),
    FieldDescriptor.TYPE_UINT32: (_INT32, "uint32", 0, (1 << 32) - 1),
    FieldDescriptor.TYPE_ENUM: (_ENUM, "", -(1 << 31), (1 << 31) - 1),
    FieldDescriptor.TYPE_BOOL: (_BOOL, "bool", 0, 1),
    FieldDescriptor.TYPE_STRING: (_STRING, "string", 0, 0),
    FieldDescriptor.TYPE_BYTES: (_BYTES, "bytes", 0, 0),
    FieldDescriptor.TYPE_MESSAGE: (_MESSAGE, "", 0, 0),
}


# Mappings.


class _Field:
    """What both directions need to know about one field. Reading it from the descriptor is slow.

    Attributes:
        opening, closing: the JSON before the field's first value, and after its last one.
        leads: the JSON before a value, by the number of the previous field, or 0 at the start of the message.
            It has only those fields that protobuf may write before this one.
    """

    def __init__(self, field: Any) -> None:
        kind, type_name, low, high = _TYPES[field.type]
        enum = field.enum_type
        self.kind = kind
        self.type_name: str = type_name if enum is None else enum.full_name
        self.low = low
        self.high = high
        self.name: str = field.name
        self.number: int = field.number
        self.is_repeated: bool = field.is_repeated
        self.is_packed = self.is_repeated and kind < _STRING
        self.omits_zero = self.is_packed or not (self.is_repeated or field.has_presence)
        self.oneof: str = "" if field.containing_oneof is None else field.containing_oneof.name
        self.numbers: dict[str, int] = (
            {} if enum is None else {each.name: each.number for each in enum.values}
        )
        self.names = {number: f'"{name}"'.encode() for name, number in self.numbers.items()}
        self.child = None if field.message_type is None else _mapping_of(field.message_type)
        quote = b'"' if kind in (_INT64, _UINT64, _BYTES) else b""
        self.opening = f'"{self.name}":{"[" if self.is_repeated else ""}'.encode() + quote
        self.separator = quote + b"," + quote
        self.closing = quote + (b"]" if self.is_repeated else b"")
        self.leads = {0: b"{" + self.opening}
        if self.is_repeated:
            self.leads[self.number] = self.separator


class _Mapping:
    """The fields of one message type.

    Attributes:
        by_tag: the fields in the order of their numbers.
        by_name: each field appears under its proto name and its JSON name.
        ends: the JSON at the end of a message, by the number of its last field, or 0 if it is empty.
    """

    def __init__(self, descriptor: Any) -> None:
        self.descriptor = descriptor
        self.by_tag: dict[int, _Field] = {}
        self.by_name: dict[str, _Field] = {}
        self.ends = {0: b"{}"}

    def add_fields(self) -> None:
        for _, described in sorted(self.descriptor.fields_by_number.items()):
            field = _Field(described)
            for earlier in self.by_tag.values():
                if not field.oneof or field.oneof != earlier.oneof:
                    field.leads[earlier.number] = earlier.closing + b"," + field.opening
            has_length = field.kind >= _STRING or field.is_packed
            self.by_tag[field.number << 3 | (LENGTH_DELIMITED if has_length else VARINT)] = field
            self.by_name[described.name] = field
            self.by_name[described.json_name] = field
            self.ends[field.number] = field.closing + b"}"


_MAPPINGS: Final[dict[Any, _Mapping]] = {}


def _mapping_of(descriptor: Any) -> _Mapping:  # Any: protobuf's stubs have two descriptor types
    mapping = _MAPPINGS.get(descriptor)
    if mapping is None:
        mapping = _Mapping(descriptor)
        _MAPPINGS[descriptor] = mapping  # before its fields, because a Txn may contain a Txn
        mapping.add_fields()
    return mapping


# Encoding.


def encode(message: Message) -> str:
    """Return a message as JSON."""
    return to_json(type(message), message.SerializeToString()).decode()


def to_json(kind: type[Message], data: bytes) -> bytes:
    """Return a serialized message as JSON. Raises DecodeError."""
    mapping = _mapping_of(kind.DESCRIPTOR)
    out = BytesWriter()
    try:
        _write(out, mapping, data, 0, len(data))
    except LookupError, ValueError:
        # The message may still be valid. Protobuf sorts and merges its fields.
        message = kind.FromString(data)
        message.DiscardUnknownFields()
        data = message.SerializeToString()
        out = BytesWriter()
        _write(out, mapping, data, 0, len(data))
    return out.getvalue()


def encode_in_steps(kind: type[Message], data: bytes, start: int, end: int) -> Iterator[bytes]:
    """Yield a serialized message as JSON in pieces, so that the caller can do other work between them."""
    if end - start <= STEP_BYTES:
        yield to_json(kind, data[start:end])
        return
    runs: dict[int, list[FieldRun]] = {}
    for run in field_runs(data, start, end, STEP_BYTES):
        runs.setdefault(run.number, []).append(run)
        yield b""
    mapping = _mapping_of(kind.DESCRIPTOR)
    last = 0
    for field in mapping.by_tag.values():
        found = runs.get(field.number)
        if found is None:
            continue
        # The occurrences of a field that is not repeated must be merged.
        for group in [[run] for run in found] if field.is_repeated else [found]:
            first = group[0]
            if field.child is not None and len(group) == 1 and first.count == 1:
                yield field.leads[last]
                child_kind = field.child.descriptor._concrete_class
                yield from encode_in_steps(child_kind, data, first.content, first.end)
            else:
                text = to_json(kind, b"".join([data[run.start : run.end] for run in group]))
                if text == b"{}":
                    continue  # the field has its default value
                yield field.leads[last]
                yield text[len(field.leads[0]) : -len(mapping.ends[field.number])]
            last = field.number
    yield mapping.ends[last]


def _write(out: BytesWriter, mapping: _Mapping, data: bytes, position: int, end: int) -> None:
    """Write a message. Raises LookupError or ValueError unless it has only known fields, in their order."""
    fields = mapping.by_tag
    last = 0
    while position < end:
        tag = data[position]
        if tag > 127:
            tag, position = decode_varint(data, position)
            position -= 1
        number = data[position + 1]  # the value of the field, or its length
        position += 2
        if number > 127:
            number, position = decode_varint(data, position - 1)
        field = fields[tag]
        lead = field.leads[last]
        if not number and field.omits_zero:
            continue
        last = field.number
        out.write(lead)
        kind = field.kind
        if tag & 7 == VARINT:
            out.write(b"%d" % number if kind == _INT64 else _format_varint(field, number))
            continue
        if number < 0:
            raise ValueError("a negative length")
        start = position
        position += number
        if kind == _BYTES:
            out.write(b64encode(data[start:position]))
        elif field.child is not None:
            _write(out, field.child, data, start, position)
        else:
            out.write(_format_content(field, data[start:position]))
    if position != end:
        raise ValueError("a field ends after its message")
    out.write(mapping.ends[last])


def _format_content(field: _Field, content: bytes) -> bytes:
    """Format a string, or the numbers of a packed field."""
    if field.kind == _STRING:
        return encode_basestring(content.decode()).encode()
    texts = []
    position = 0
    while position < len(content):
        number, position = decode_varint(content, position)
        texts.append(_format_varint(field, number))
    return field.separator.join(texts)


def _format_varint(field: _Field, number: int) -> bytes:
    if number < 0 and field.kind == _UINT64:
        number += 1 << 64
    if not field.low <= number <= field.high:
        raise ValueError("a number that protobuf would truncate")
    if field.kind == _BOOL:
        return b"true" if number else b"false"
    return field.names.get(number) or b"%d" % number


# Decoding.


def decode(text: bytes, message: Message) -> None:
    """Fill an empty message from the first JSON value in `text`. Empty input leaves the message empty.

    Text after the first value is ignored, as in etcd.

    Raises:
        MalformedJson: the text is not valid JSON, or does not match the message type.
    """
    try:
        value = _parse(text)
        if not isinstance(value, tuple):
            token = "[" if isinstance(value, list) else _shorten(value)
            raise MalformedJson(f"proto: syntax error (line 1:1): unexpected token {token}")
        _read_message(message, _mapping_of(message.DESCRIPTOR), value, 0)
    except RecursionError:
        raise MalformedJson("exceeded max depth") from None


def _parse(text: bytes) -> Any:
    try:
        stripped = text.decode().lstrip(" \t\r\n")
    except UnicodeDecodeError:
        raise MalformedJson("invalid UTF-8") from None
    if not stripped:
        return ()  # an empty object
    try:
        value, _ = _DECODER.raw_decode(stripped)
    except json.JSONDecodeError as error:
        if error.pos >= len(stripped.rstrip()) or error.msg.startswith("Unterminated"):
            raise MalformedJson("unexpected EOF") from None
        raise MalformedJson(
            f"syntax error (line {error.lineno}:{error.colno}): {error.msg.lower()}"
        ) from None
    return value


def _refuse_constant(name: str) -> None:
    """Reject NaN and Infinity, which Python's decoder accepts although they are not valid JSON."""
    raise MalformedJson(f"syntax error: invalid value {name}")


@mypyc_attr(native_class=False)
class _Number(str):
    """The text of a JSON number. It is converted only after its length has been checked."""

    __slots__ = ()


# Objects are parsed into tuples of pairs, so that duplicate keys can be detected. Arrays become lists.
_DECODER: Final = json.JSONDecoder(
    object_pairs_hook=tuple, parse_int=_Number, parse_float=_Number, parse_constant=_refuse_constant
)


def _read_message(message: Message, mapping: _Mapping, value: Any, depth: int) -> None:
    if not isinstance(value, tuple):
        name = mapping.descriptor.full_name
        raise MalformedJson(f"syntax error: unexpected {_json_type(value)} for {name}")
    if depth > _DEPTH_MAX:
        raise RecursionError
    seen: set[str] = set()
    for name, member_value in value:
        field = mapping.by_name.get(name)
        if field is None:
            continue
        if field.name in seen:
            raise MalformedJson(f'duplicate field "{name}"')
        seen.add(field.name)
        if member_value is None:
            continue
        if field.oneof:
            taken = f"oneof {field.oneof}"
            if taken in seen:
                raise MalformedJson(f'error parsing "{name}", {taken} is already set')
            seen.add(taken)
        _read_field(message, field, member_value, depth + 1)


def _read_field(message: Message, field: _Field, value: Any, depth: int) -> None:
    if field.is_repeated:
        if not isinstance(value, list):
            raise MalformedJson(
                f"invalid value for {field.name}: unexpected {_json_type(value)}, not an array"
            )
        target = getattr(message, field.name)
        for element in value:
            if field.child is not None:
                _read_message(target.add(), field.child, element, depth)
            elif (scalar := _read_scalar(field, element)) is not None:
                target.append(scalar)
    elif field.child is not None:
        child = getattr(message, field.name)
        child.SetInParent()
        _read_message(child, field.child, value, depth)
    elif (scalar := _read_scalar(field, value)) is not None:
        setattr(message, field.name, scalar)


def _read_scalar(field: _Field, value: Any) -> object:
    """Return the value of a field, or None for an unknown enum name."""
    if field.kind == _BYTES:
        return _read_bytes(field, value)
    if field.kind == _STRING:
        return _read_string(field, value)
    if field.kind == _BOOL:
        if not isinstance(value, bool):
            raise _invalid(field, value)
        return value
    if field.kind == _ENUM and type(value) is str:
        return field.numbers.get(value)
    return _read_integer(field, value)


def _read_string(field: _Field, value: Any) -> str:
    if not isinstance(value, str) or isinstance(value, _Number):
        raise _invalid(field, value)
    try:
        value.encode()
    except UnicodeEncodeError:
        raise MalformedJson(f"invalid value for {field.name}: invalid UTF-8") from None
    return value


def _read_bytes(field: _Field, value: Any) -> bytes:
    text = _read_string(field, value)
    if "-" in text or "_" in text:
        if "+" in text or "/" in text:
            raise _invalid(field, value)  # standard and URL-safe base64 must not be mixed
        text = text.replace("-", "+").replace("_", "/")
    # etcd ignores line breaks, but still counts them when it decides from the length whether to expect
    # padding.
    is_padded = len(text) % 4 == 0
    text = text.replace("\r", "").replace("\n", "")
    if "=" not in text and not is_padded:
        text += "=" * (-len(text) % 4)
    elif len(text) % 4 or not is_padded:  # Python's decoder accepts too much padding
        raise _invalid(field, value)
    try:
        return a2b_base64(text, strict_mode=True)
    except ValueError:
        raise _invalid(field, value) from None


def _read_integer(field: _Field, value: Any) -> int:
    if not isinstance(value, str) or len(value) > 4 * _DIGITS_MAX:
        raise _invalid(field, value)
    number = int(value) if _INTEGER.fullmatch(value) else _read_decimal(field, value)
    if not field.low <= number <= field.high:
        raise _invalid(field, value)
    return number


def _read_decimal(field: _Field, value: str) -> int:
    """Convert a number with a fraction or an exponent to an int. Non-integer values are rejected."""
    if _NUMBER.fullmatch(value) is None:
        raise _invalid(field, value)
    try:
        number = Decimal(value)
    except InvalidOperation:  # the exponent is too large
        raise _invalid(field, value) from None
    if number.adjusted() > _DIGITS_MAX or number != int(number):
        raise _invalid(field, value)
    return int(number)


def _invalid(field: _Field, value: Any) -> MalformedJson:
    return MalformedJson(f"invalid value for {field.type_name} field {field.name}: {_shorten(value)}")


def _shorten(value: Any) -> str:
    text = value if isinstance(value, _Number) else json.dumps(value, ensure_ascii=False)
    return text[:_SHOWN_MAX]


def _json_type(value: Any) -> str:
    if isinstance(value, _Number):
        return "number"
    names = {tuple: "object", list: "array", str: "string", bool: "boolean"}
    return names.get(type(value), "null")


# Streams of JSON objects.


class JsonSplitter:
    """Splits a stream of bytes into JSON objects. Each byte is scanned once."""

    _MARKS: Final = re.compile(rb'["\\{}\[\]]')
    _INSIDE: Final = re.compile(rb'["\\]')
    _BLANK: Final = b" \t\r\n"

    def __init__(self, size_max: int) -> None:
        self._size_max = size_max
        self._buffer = bytearray()
        self._position = 0
        self._depth = 0
        self._in_string = False
        self._last_size = 0

    @property
    def held_bytes(self) -> int:
        """The size of the partial object, and of the last one, which callers hold as text and as protobuf."""
        return len(self._buffer) + 2 * self._last_size

    @property
    def is_empty(self) -> bool:
        """Whether the buffer holds no partial object."""
        return not self._buffer

    def feed(self, data: bytes) -> Iterator[bytes]:
        """Add bytes and yield each complete object. Objects that precede an error are still yielded.

        Raises:
            MalformedJson: the next value is not an object, or is too large.
        """
        self._buffer += data
        while self._find_end():
            value = bytes(self._buffer[: self._position])
            del self._buffer[: self._position]
            self._position = 0
            self._last_size = len(value)
            yield value
        if len(self._buffer) > self._size_max:
            raise MalformedJson(f"value larger than max {self._size_max}")

    def _find_end(self) -> bool:
        """Find the end of the next object. Return False if it has not been received yet."""
        buffer = self._buffer
        if not self._depth:
            del buffer[: len(buffer) - len(buffer.lstrip(self._BLANK))]
            if buffer and buffer[0] != ord("{"):
                shown = chr(buffer[0])
                raise MalformedJson(f"invalid character {shown!r} looking for beginning of value")
        while True:
            marks = self._INSIDE if self._in_string else self._MARKS
            found = marks.search(buffer, self._position)
            if found is None:
                self._position = len(buffer)
                return False
            mark = bytes(found[0])
            if mark == b"\\":
                if found.end() == len(buffer):
                    self._position = found.start()  # the escaped character has not been received yet
                    return False
                self._position = found.end() + 1
                continue
            self._position = found.end()
            if mark == b'"':
                self._in_string = not self._in_string
            elif mark in b"{[":
                self._depth += 1
            else:
                self._depth -= 1
                if self._depth == 0:
                    return True
