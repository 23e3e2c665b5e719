"""Decodes client requests, and re-encodes them in canonical form for other members.

Protobuf allows many encodings of one message, and etcd releases interpret unusual ones differently. In 3.5
and 3.6, a present but empty `range_end` means "all following keys", and a field with the wrong wire type
crashes the member. A client's bytes are therefore not forwarded as they are. The *canonical* form of a
request is what protobuf serializes after parsing it and discarding unknown fields at every depth. All
releases interpret that form identically. Only the fast path (`server.apply.fast_requests`) skips re-encoding,
because it accepts nothing but canonical requests.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, TypeVar

from google.protobuf.message import DecodeError

from etcdpy.proto.rpc_pb2 import TxnRequest
from etcdpy.proto.wire.protobuf import decode_varint, encode_varint, field_bounds
from etcdpy.server.apply.txn import nested_txns
from etcdpy.server.errors import TxnTooDeep

if TYPE_CHECKING:
    from google.protobuf.message import Message

M = TypeVar("M", bound="Message")

# Maximum fields in a request that protobuf rejects and that is rewritten in Python, at about a microsecond
# per field. A Txn with 128 compares and 128 operations per branch has fewer than 5,000.
REWRITTEN_FIELDS_MAX: Final = 10_000
# The maximum message nesting depth that protobuf accepts.
_DEPTH_MAX: Final = 100
_FIELD_NUMBER_MAX: Final = 2**29 - 1
_NUMBER_IN_GROUP_MAX: Final = 2**31 - 1
# Wire types.
_VARINT: Final = 0
_BYTES: Final = 2
_START_GROUP: Final = 3
_END_GROUP: Final = 4
_FIXED_SIZES: Final = {1: 8, 5: 4}


def decode_request(request_type: type[M], data: bytes) -> M:
    """Decode a request in any encoding that etcd 3.7 accepts. The result may contain unknown fields.

    Raises:
        DecodeError: the request is malformed.
        TxnTooDeep: the request is nested deeper than protobuf can decode.
    """
    try:
        return request_type.FromString(data)
    except DecodeError as error:
        reason = str(error)
    try:
        return request_type.FromString(_Rewriter(data).rewrite(request_type.DESCRIPTOR))
    except DecodeError as error:
        reason = str(error)
    except (ValueError, IndexError):
        pass  # malformed in Go as well; protobuf's error says why
    # Protobuf's nesting limit is just above ours. Only the error text distinguishes it from malformed data.
    if "Depth" in reason:
        raise TxnTooDeep
    raise DecodeError(reason)


def discard_unknown_fields(request: Message) -> None:
    """Remove the unknown fields of a request at every depth."""
    if isinstance(request, TxnRequest):
        # `DiscardUnknownFields` silently stops at a depth of 64 messages: Txn level 32 of the 49 we allow.
        for txn in nested_txns(request):
            txn.DiscardUnknownFields()
    else:
        request.DiscardUnknownFields()


def encode_canonical(request: Message) -> bytes:
    """Return the canonical form of a request. Its unknown fields are removed."""
    discard_unknown_fields(request)
    return request.SerializeToString()


class _Rewriter:
    """Rewrites protobuf encodings that Go accepts but Python's protobuf rejects.

    These are tags and lengths longer than five bytes, and groups that are deeply nested or have large field
    numbers. The output uses the shortest tags and lengths. No request type has groups or fixed-size fields,
    so those are dropped as unknown fields.
    """

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._parts: list[bytes] = []
        self._fields_left = REWRITTEN_FIELDS_MAX

    def rewrite(self, descriptor: Any) -> bytes:
        """Return the rewritten message.

        Raises:
            ValueError, IndexError: it is malformed or has too many fields.
        """
        self._copy_message(descriptor, 0, len(self._data), 0)
        return b"".join(self._parts)

    def _copy_message(self, descriptor: Any, position: int, end: int, depth: int) -> int:
        """Append the fields in `data[position:end]` to the parts, and return their size."""
        if depth > _DEPTH_MAX:
            raise ValueError("nested too deep")
        size = 0
        while position < end:
            tag, start, position = self._read_field(position, end, _FIELD_NUMBER_MAX)
            wire_type = tag & 7
            if wire_type == _START_GROUP:
                position = self._skip_group(tag, position, end)
            elif wire_type == _END_GROUP:
                raise ValueError("the end of a group that has not started")
            elif wire_type not in _FIXED_SIZES:
                size += self._copy_field(descriptor, tag, start, position, depth)
        return size

    def _copy_field(self, descriptor: Any, tag: int, start: int, end: int, depth: int) -> int:
        """Append a varint or a length-delimited field to the parts, and return its size."""
        parts = self._parts
        head_index = len(parts)
        parts.append(b"")  # the length of a message is known only after its fields
        field = descriptor.fields_by_number.get(tag >> 3)
        has_length = tag & 7 == _BYTES
        if has_length and field is not None and field.message_type is not None:
            size = self._copy_message(field.message_type, start, end, depth + 1)
        else:
            parts.append(self._data[start:end])
            size = end - start
        parts[head_index] = encode_varint(tag) + (encode_varint(size) if has_length else b"")
        return len(parts[head_index]) + size

    def _skip_group(self, start_tag: int, position: int, end: int) -> int:
        """Return the position after the end of a group."""
        open_groups = [start_tag >> 3]
        while open_groups:
            tag, _, position = self._read_field(position, end, _NUMBER_IN_GROUP_MAX)
            if tag & 7 == _START_GROUP:
                open_groups.append(tag >> 3)
            elif tag & 7 == _END_GROUP and open_groups.pop() != tag >> 3:
                raise ValueError("the end of another group")
        return position

    def _read_field(self, position: int, end: int, number_max: int) -> tuple[int, int, int]:
        """Return a field's tag and the start and end of its content, which is empty for group tags."""
        self._fields_left -= 1
        tag, start = decode_varint(self._data, position)
        wire_type = tag & 7
        if self._fields_left < 0 or not 0 < tag >> 3 <= number_max:
            raise ValueError("too many fields, or an invalid field number")
        if wire_type == _VARINT:
            _, position = decode_varint(self._data, start)
        elif wire_type == _BYTES:
            start, position = field_bounds(self._data, start, end)
        elif wire_type in _FIXED_SIZES:
            position = start + _FIXED_SIZES[wire_type]
        elif wire_type in (_START_GROUP, _END_GROUP):
            position = start
        else:
            raise ValueError("an invalid wire type")
        if position > end:
            raise ValueError("a field ends after its message")
        return tag, start, position
