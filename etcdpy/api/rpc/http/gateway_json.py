"""Converts protobuf messages to JSON and back, with the same rules as etcd's JSON gateway.

Protobuf's own `json_format` is not used: it accepts invalid base64, rejects unknown enum names, and takes
three times as long for a list of keys. Here, the mapping of each message type is computed once and used in
both directions.

The encoder writes proto field names in declaration order, which in etcd is also field number order. It omits
default values and spaces, and writes 64-bit numbers as strings and bytes as base64. The decoder accepts proto
or lowerCamelCase names, both base64 alphabets with or without padding, quoted or unquoted numbers, and enums
by name or number. It ignores unknown names and `null` values. Anything else raises `MalformedJson`.
"""

import json
import re
from base64 import b64decode
from binascii import Error as Base64Error
from binascii import b2a_base64
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cache
from json.encoder import encode_basestring
from typing import Any
lazy from decimal import Decimal

from google.protobuf.descriptor import FieldDescriptor
lazy from google.protobuf.message import Message

from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.proto.wire.field_runs import FieldRun, field_runs


class MalformedJson(Exception):
    """The text is not valid JSON, or does not match the message type."""


# Messages up to this size are encoded in one step, which takes less than a millisecond.
STEP_BYTES = 32 * 1024
# Numbers with more digits do not fit into any field, and very long ones would take too long to parse.
_DIGITS_MAX = 20
_INT32 = (-(1 << 31), (1 << 31) - 1)
_RANGES = {
    FieldDescriptor.TYPE_INT32: _INT32,
    FieldDescriptor.TYPE_ENUM: _INT32,
    FieldDescriptor.TYPE_UINT32: (0, (1 << 32) - 1),
    FieldDescriptor.TYPE_INT64: (-(1 << 63), (1 << 63) - 1),
    FieldDescriptor.TYPE_UINT64: (0, (1 << 64) - 1),
}
_INTEGER = re.compile(r"-?[0-9]+")
_NUMBER = re.compile(r"-?[0-9]+(\.[0-9]+)?([eE][+-]?[0-9]+)?")


# Encoding.


def encode(message: Message) -> str:
    """Return a message as JSON."""
    return _write(_mapping(message.DESCRIPTOR), message)


def encode_in_steps(kind: type[Message], data: bytes, start: int, end: int) -> Iterator[str]:
    """Yield a serialized message as JSON in pieces, so that the caller can do other work between them."""
    if end - start <= STEP_BYTES:
        yield encode(kind.FromString(data[start:end]))
        return
    runs: dict[int, list[FieldRun]] = {}
    for run in field_runs(data, start, end, STEP_BYTES):
        runs.setdefault(run.number, []).append(run)
        yield ""
    before = "{"
    for name, prefix, write, is_repeated, has_presence in _mapping(kind.DESCRIPTOR).fields:
        field: Any = kind.DESCRIPTOR.fields_by_name[name]
        found = runs.get(field.number)
        if found is None:
            continue
        if not is_repeated and (write is not encode or found[0].count > 1 or len(found) > 1):
            # Parse the field fully: a scalar may be zero, and repeated occurrences must be merged.
            value = getattr(kind.FromString(b"".join([data[run.start : run.end] for run in found])), name)
            if not value and not has_presence:
                continue
            yield before + prefix + write(value)
        else:
            yield before + prefix + ("[" if is_repeated else "")
            for place, run in enumerate(found):
                if place:
                    yield ","
                if write is encode and run.count == 1:
                    yield from encode_in_steps(field.message_type._concrete_class, data, run.content, run.end)
                else:
                    yield ",".join(map(write, getattr(kind.FromString(data[run.start : run.end]), name)))
            if is_repeated:
                yield "]"
        before = ","
    yield "}" if before == "," else "{}"


def _write_key_value(kv: KeyValue) -> str:
    """Encode a KeyValue like `encode`, but faster. Ranges and watch events consist mostly of these."""
    text = f',"key":{_write_bytes(key)}' if (key := kv.key) else ""
    if number := kv.create_revision:
        text += f',"create_revision":"{number}"'
    if number := kv.mod_revision:
        text += f',"mod_revision":"{number}"'
    if number := kv.version:
        text += f',"version":"{number}"'
    if value := kv.value:
        text += f',"value":{_write_bytes(value)}'
    if number := kv.lease:
        text += f',"lease":"{number}"'
    return f"{{{text[1:]}}}"


def _write(mapping: _MessageMapping, message: Message) -> str:
    parts = []
    for name, prefix, write, is_repeated, has_presence in mapping.fields:
        if has_presence:
            if message.HasField(name):
                parts.append(prefix + write(getattr(message, name)))
        elif value := getattr(message, name):
            if is_repeated:
                parts.append(f"{prefix}[{','.join(map(write, value))}]")
            else:
                parts.append(prefix + write(value))
    return f"{{{','.join(parts)}}}"


def _write_int64(value: int) -> str:
    return f'"{value}"'


def _write_bool(value: bool) -> str:
    return "true" if value else "false"


def _write_bytes(value: bytes) -> str:
    return f'"{b2a_base64(value, newline=False).decode("ascii")}"'


_WRITERS: dict[int, Callable[[Any], str]] = {
    FieldDescriptor.TYPE_INT32: str,
    FieldDescriptor.TYPE_UINT32: str,
    FieldDescriptor.TYPE_INT64: _write_int64,
    FieldDescriptor.TYPE_UINT64: _write_int64,
    FieldDescriptor.TYPE_BOOL: _write_bool,
    FieldDescriptor.TYPE_STRING: encode_basestring,
    FieldDescriptor.TYPE_BYTES: _write_bytes,
}


def _writer(field: FieldDescriptor) -> Callable[[Any], str]:
    if field.message_type is KeyValue.DESCRIPTOR:
        return _write_key_value
    if field.message_type is not None:
        # `encode` looks up the mapping lazily, because the types are recursive: a Txn may contain a Txn.
        return encode
    if field.enum_type is not None:
        names = {number: f'"{value.name}"' for number, value in field.enum_type.values_by_number.items()}
        return lambda number: names.get(number) or str(number)
    return _WRITERS[field.type]


# Mappings.


@dataclass(frozen=True, slots=True)
class _MessageMapping:
    """The precomputed information needed to encode and decode one message type.

    Attributes:
        fields: for encoding, in order: (name, quoted name with colon, encoder, is_repeated, has_presence).
        by_name: for decoding; each field appears under its proto name and its JSON name.
    """

    fields: tuple[tuple[str, str, Callable[[Any], str], bool, bool], ...]
    by_name: dict[str, FieldDescriptor]


@cache
def _mapping(descriptor: Any) -> _MessageMapping:  # Any: protobuf's stubs have two descriptor types
    fields: list[FieldDescriptor] = list(descriptor.fields)
    encoded = tuple(
        (field.name, f'"{field.name}":', _writer(field), field.is_repeated, field.has_presence)
        for field in fields
    )
    return _MessageMapping(
        encoded, {name: field for field in fields for name in (field.name, field.json_name)}
    )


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
        _read_message(message, value)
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


class _Number(str):
    """The text of a JSON number. It is converted only after its length has been checked."""

    __slots__ = ()


# Objects are parsed into tuples of pairs, so that duplicate keys can be detected. Arrays become lists.
_DECODER = json.JSONDecoder(
    object_pairs_hook=tuple, parse_int=_Number, parse_float=_Number, parse_constant=_refuse_constant
)


def _read_message(message: Message, value: Any) -> None:
    if not isinstance(value, tuple):
        name = message.DESCRIPTOR.full_name
        raise MalformedJson(f"syntax error: unexpected {_json_type(value)} for {name}")
    by_name = _mapping(message.DESCRIPTOR).by_name
    seen: set[str] = set()
    for name, member_value in value:
        field = by_name.get(name)
        if field is None:
            continue
        if field.name in seen:
            raise MalformedJson(f'duplicate field "{name}"')
        seen.add(field.name)
        if member_value is None:
            continue
        if field.containing_oneof is not None:
            taken = f"oneof {field.containing_oneof.name}"
            if taken in seen:
                raise MalformedJson(f'error parsing "{name}", {taken} is already set')
            seen.add(taken)
        _read_field(message, field, member_value)


def _read_field(message: Message, field: FieldDescriptor, value: Any) -> None:
    if field.is_repeated:
        if not isinstance(value, list):
            raise MalformedJson(
                f"invalid value for {field.name}: unexpected {_json_type(value)}, not an array"
            )
        target = getattr(message, field.name)
        for element in value:
            if field.message_type is not None:
                _read_message(target.add(), element)
            else:
                target.extend(_read_scalar(field, element))
    elif field.message_type is not None:
        child = getattr(message, field.name)
        child.SetInParent()
        _read_message(child, value)
    else:
        for scalar in _read_scalar(field, value):
            setattr(message, field.name, scalar)


def _read_scalar(field: FieldDescriptor, value: Any) -> Iterator[Any]:
    """Yield the value of a field, or nothing for an unknown enum name."""
    if field.type == FieldDescriptor.TYPE_BYTES:
        yield _read_bytes(field, value)
    elif field.type == FieldDescriptor.TYPE_STRING:
        yield _read_string(field, value)
    elif field.type == FieldDescriptor.TYPE_BOOL:
        if not isinstance(value, bool):
            raise _invalid(field, value)
        yield value
    elif field.enum_type is not None and isinstance(value, str) and not isinstance(value, _Number):
        known = field.enum_type.values_by_name.get(value)
        if known is not None:
            yield known.number
    else:
        yield _read_integer(field, value)


def _read_string(field: FieldDescriptor, value: Any) -> str:
    if not isinstance(value, str) or isinstance(value, _Number):
        raise _invalid(field, value)
    try:
        value.encode()
    except UnicodeEncodeError:
        raise MalformedJson(f"invalid value for {field.name}: invalid UTF-8") from None
    return value


def _read_bytes(field: FieldDescriptor, value: Any) -> bytes:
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
        return b64decode(text, validate=True)
    except Base64Error, ValueError:
        raise _invalid(field, value) from None


def _read_integer(field: FieldDescriptor, value: Any) -> int:
    if not isinstance(value, str) or len(value) > 4 * _DIGITS_MAX:
        raise _invalid(field, value)
    low, high = _RANGES[field.type]
    number = int(value) if _INTEGER.fullmatch(value) else _read_decimal(field, value)
    if not low <= number <= high:
        raise _invalid(field, value)
    return number


def _read_decimal(field: FieldDescriptor, value: str) -> int:
    """Convert a number with a fraction or an exponent to an int. Non-integer values are rejected."""
    if _NUMBER.fullmatch(value) is None:
        raise _invalid(field, value)
    number = Decimal(value)
    if number.adjusted() > _DIGITS_MAX or number != int(number):
        raise _invalid(field, value)
    return int(number)


def _invalid(field: FieldDescriptor, value: Any) -> MalformedJson:
    kind = field.enum_type.full_name if field.enum_type is not None else _TYPE_NAMES[field.type]
    return MalformedJson(f"invalid value for {kind} field {field.name}: {_shorten(value)}")


def _shorten(value: Any) -> str:
    text = value if isinstance(value, _Number) else json.dumps(value, ensure_ascii=False)
    return text[:_SHOWN_MAX]


def _json_type(value: Any) -> str:
    if isinstance(value, _Number):
        return "number"
    names = {tuple: "object", list: "array", str: "string", bool: "boolean"}
    return names.get(type(value), "null")


_SHOWN_MAX = 100
_TYPE_NAMES = {
    FieldDescriptor.TYPE_INT32: "int32",
    FieldDescriptor.TYPE_UINT32: "uint32",
    FieldDescriptor.TYPE_INT64: "int64",
    FieldDescriptor.TYPE_UINT64: "uint64",
    FieldDescriptor.TYPE_BOOL: "bool",
    FieldDescriptor.TYPE_STRING: "string",
    FieldDescriptor.TYPE_BYTES: "bytes",
}


# Streams of JSON objects.


class JsonSplitter:
    """Splits a stream of bytes into JSON objects. Each byte is scanned once."""

    _MARKS = re.compile(rb'["\\{}\[\]]')
    _INSIDE = re.compile(rb'["\\]')
    _BLANK = b" \t\r\n"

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
            mark = found[0]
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
