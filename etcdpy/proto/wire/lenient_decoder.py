"""Decoder for requests that Go etcd members accept but the Python protobuf library rejects.

etcd 3.5 and 3.6 do not check that strings are UTF-8. They also limit the nesting depth of Txns only by
`--max-txn-ops`, whereas protobuf stops at 100 nested messages. Once such a request is committed, every member
has to apply it. The decoder is not recursive, so deep nesting cannot exhaust the stack.
"""

from typing import Any, Final

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import DecodeError, Message
from google.protobuf.message_factory import GetMessageClass

from etcdpy.proto.names import decode_name
from etcdpy.proto.rpc_pb2 import RequestOp, TxnRequest
from etcdpy.proto.wire.protobuf import FIXED_SIZES, LENGTH_DELIMITED, VARINT, decode_varint, read_field

# Mutually recursive types. Trying protobuf on them would reparse the rest of the request at every level.
_NESTING: Final = (TxnRequest, RequestOp)


class LenientMessage:
    """A decoded message with the same read interface as a protobuf message.

    Strings that are not UTF-8 are decoded as in `proto.names`. Submessages are real protobuf messages
    whenever protobuf can parse them.
    """

    def __init__(self, message_type: type[Message]) -> None:
        self.DESCRIPTOR: Any = message_type.DESCRIPTOR
        self._values: dict[str, Any] = {}

    def __getattr__(self, name: str) -> Any:
        """Return a field, or its default if it is not set."""
        field = self.DESCRIPTOR.fields_by_name.get(name)
        if field is None:
            raise AttributeError(name)
        if name in self._values:
            return self._values[name]
        if field.is_repeated:
            return ()
        return field.default_value if field.message_type is None else GetMessageClass(field.message_type)()

    def HasField(self, name: str) -> bool:  # noqa: N802  # as in protobuf
        """Whether a message field or a oneof field is set."""
        return name in self._values

    def WhichOneof(self, name: str) -> str | None:  # noqa: N802  # as in protobuf
        """Return the name of the oneof field that is set, or None."""
        members = self.DESCRIPTOR.oneofs_by_name[name].fields
        return next((field.name for field in members if field.name in self._values), None)


def decode_lenient(message_type: type[Message], data: bytes) -> LenientMessage:
    """Decode a message.

    Raises:
        DecodeError: the bytes are not in protobuf's wire format.
    """
    root = LenientMessage(message_type)
    waiting = [(root, data, 0, len(data))]
    try:
        while waiting:
            waiting += _Fields(*waiting.pop()).children
    except (ValueError, IndexError) as error:
        raise DecodeError(f"malformed {message_type.__name__}") from error
    return root


class _Fields:
    """Reads the fields of the message in data[at:end]. `children` lists submessages still to be read."""

    def __init__(self, message: LenientMessage, data: bytes, at: int, end: int) -> None:
        self._message = message
        self._data = data
        self.children: list[tuple[LenientMessage, bytes, int, int]] = []
        # Byte ranges of singular submessages, by field name. Multiple occurrences are concatenated.
        self._parts: dict[str, list[tuple[int, int]]] = {}
        while at < end:
            at = self._read_field(at, end)
        fields = message.DESCRIPTOR.fields_by_name
        for name, parts in self._parts.items():
            if len(parts) == 1:
                message._values[name] = self._child(fields[name], data, *parts[0])
            else:
                joined = b"".join(data[start:stop] for start, stop in parts)
                message._values[name] = self._child(fields[name], joined, 0, len(joined))

    def _read_field(self, at: int, end: int) -> int:
        """Read one field and return where the next one starts. Unknown fields are skipped."""
        tag, start, at = read_field(self._data, at, end)
        field = self._message.DESCRIPTOR.fields_by_number.get(tag >> 3)
        wire_type = tag & 7
        if wire_type == VARINT:
            if field is not None and field.cpp_type not in _NOT_NUMBERS:
                self._set(field, _convert_number(field, decode_varint(self._data, start)[0]))
        elif wire_type == LENGTH_DELIMITED:
            if field is not None and field.cpp_type in _NOT_NUMBERS:
                self._set_bytes(field, start, at)
        elif wire_type not in FIXED_SIZES:
            raise DecodeError(f"unexpected wire type {wire_type}")
        return at

    def _set_bytes(self, field: Any, start: int, end: int) -> None:
        if field.message_type is None:
            value = self._data[start:end]
            is_text = field.type == FieldDescriptor.TYPE_STRING
            self._set(field, decode_name(value) if is_text else value)
        elif field.is_repeated:
            self._set(field, self._child(field, self._data, start, end))
        else:
            self._clear_others(field)
            self._parts.setdefault(field.name, []).append((start, end))

    def _set(self, field: Any, value: Any) -> None:
        if field.is_repeated:
            self._message._values.setdefault(field.name, []).append(value)
        else:
            self._clear_others(field)
            self._message._values[field.name] = value

    def _clear_others(self, field: FieldDescriptor) -> None:
        """Clear the other fields in the oneof of `field`, so that the last one set wins."""
        if field.containing_oneof is not None:
            for other in field.containing_oneof.fields:
                if other is not field:
                    self._message._values.pop(other.name, None)
                    self._parts.pop(other.name, None)

    def _child(self, field: Any, data: bytes, start: int, end: int) -> Any:
        message_type = GetMessageClass(field.message_type)
        if message_type not in _NESTING:
            try:
                return message_type.FromString(data[start:end])
            except DecodeError:
                pass  # invalid UTF-8 or malformed; the lenient pass raises if it is malformed
        child = LenientMessage(message_type)
        self.children.append((child, data, start, end))
        return child


_NOT_NUMBERS: Final = (FieldDescriptor.CPPTYPE_STRING, FieldDescriptor.CPPTYPE_MESSAGE)


def _convert_number(field: Any, number: int) -> int | bool:
    """Convert a decoded int64 to the field's declared type."""
    if field.cpp_type == FieldDescriptor.CPPTYPE_BOOL:
        return number != 0
    if field.cpp_type == FieldDescriptor.CPPTYPE_UINT64:
        return number & 2**64 - 1
    if field.cpp_type == FieldDescriptor.CPPTYPE_INT64:
        return number
    return (number + 2**31 & 2**32 - 1) - 2**31  # enums and int32
