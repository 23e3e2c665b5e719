"""Fast path for the most frequent writes: decodes and applies them without protobuf messages.

Reading a protobuf field costs one function call, which adds up to about forty for a Txn that guards one
write. The fast path covers:

- a Put with a key, a value and optionally a lease,
- a DeleteRange of one key that does not request the previous value,
- a Txn with up to `COMPARES_MAX` single-key compares, and at most one such write or single-key read per
  branch.

The decoders return None for all other requests, including malformed ones. Those take the general path: the
protobuf decoder, then `request_checks`, then `server.apply.txn`. Both paths must give the same results;
`tests/server/test_fast_requests.py` and `test_fast_applying.py` compare them on generated requests.

The decoders accept only the canonical encoding (`rpc.grpc.request_decoding`), so accepted client bytes can be
copied into the log unchanged. Common encoders produce that encoding: fields in ascending order, minimal
varints, and no zero or empty fields except in a oneof.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.proto.rpc_pb2 import Compare
from etcdpy.proto.wire.protobuf import decode_varint, encode_field, encode_varint
from etcdpy.server.apply.compares import (
    TARGET_CREATE,
    TARGET_LEASE,
    TARGET_MOD,
    TARGET_VALUE,
    TARGET_VERSION,
    comparison_holds,
)
from etcdpy.state.lease import LeaseNotFound

if TYPE_CHECKING:
    from etcdpy.state.lease import Lessor
    from etcdpy.state.mvcc import WriteTxn

COMPARES_MAX: Final = 8

_RESULT_MAX: Final[int] = Compare.NOT_EQUAL

# Protobuf field tags: number << 3 | wire type (0 for a varint, 2 for bytes).
_BYTES_1: Final = 0x0A
_BYTES_2: Final = 0x12
_BYTES_3: Final = 0x1A
_VARINT_1: Final = 0x08
_VARINT_2: Final = 0x10
_VARINT_3: Final = 0x18
_COMPARE_VALUE: Final = 7 << 3 | 2
# The numeric fields of Compare.target_union: version = 4, create_revision = 5, mod_revision = 6, lease = 8.
_COMPARE_NUMBERS: Final = {
    4 << 3: TARGET_VERSION,
    5 << 3: TARGET_CREATE,
    6 << 3: TARGET_MOD,
    8 << 3: TARGET_LEASE,
}

_SUCCEEDED: Final = b"\x10\x01"  # TxnResponse.succeeded = 2
_ONE_KEY: Final = b"\x20\x01"  # RangeResponse.count = 4
_ONE_DELETED: Final = b"\x10\x01"  # DeleteRangeResponse.deleted = 2


class SimplePut:
    """A PutRequest with only a key, a value and a lease (0 for no lease)."""

    __slots__ = ("key", "lease", "value")

    def __init__(self, key: bytes, value: bytes, lease: int) -> None:
        self.key = key
        self.value = value
        self.lease = lease


class SimpleDelete:
    """A DeleteRangeRequest that has only a key."""

    __slots__ = ("key",)

    def __init__(self, key: bytes) -> None:
        self.key = key


# A Txn operation: a write, or the key to read.
SimpleOperation = SimplePut | SimpleDelete | bytes


class SimpleCompare:
    """A single-key Compare. The operand is `value` if the target is VALUE, and `number` otherwise."""

    __slots__ = ("key", "number", "result", "target", "value")

    def __init__(self, key: bytes, target: int, result: int, number: int, value: bytes) -> None:
        self.key = key
        self.target = target
        self.result = result
        self.number = number
        self.value = value


class SimpleTxn:
    """A TxnRequest with at most one operation per branch and at least one write."""

    __slots__ = ("compares", "failure", "success")

    def __init__(
        self,
        compares: list[SimpleCompare],
        success: SimpleOperation | None,
        failure: SimpleOperation | None,
    ) -> None:
        self.compares = compares
        self.success = success
        self.failure = failure


class EncodedResponse:
    """A pre-encoded response. Building a protobuf message would cost more than applying the request."""

    __slots__ = ("_data",)

    def __init__(self, data: bytes) -> None:
        self._data = data

    def SerializeToString(self) -> bytes:  # noqa: N802  # as in protobuf
        return self._data


_EMPTY_RESPONSE: Final = EncodedResponse(b"")
_DELETED_RESPONSE: Final = EncodedResponse(_ONE_DELETED)


class _NotSimple(ValueError):
    """The request needs the general path."""


def fast_decode_put(data: bytes) -> SimplePut | None:
    """Decode a serialized PutRequest, or return None if it needs the general path."""
    key = value = b""
    lease = last_tag = position = 0
    end = len(data)
    try:
        while position < end:
            tag, number = data[position], data[position + 1]
            position += 2
            if number > 127:
                number, position = decode_varint(data, position - 1)
            # A varint whose last byte is 0 is either zero or not minimal, so it is not canonical.
            if tag <= last_tag or not data[position - 1]:
                return None
            last_tag = tag
            if tag == _VARINT_3:
                lease = number
                continue
            # For the key and value fields, `number` is the length.
            start, position = position, position + number
            if number < 0 or position > end:
                return None
            if tag == _BYTES_1:
                key = data[start:position]
            elif tag == _BYTES_2:
                value = data[start:position]
            else:
                return None
    except (ValueError, IndexError):
        return None
    return SimplePut(key, value, lease) if key else None


def fast_decode_delete(data: bytes) -> SimpleDelete | None:
    """Decode a serialized DeleteRangeRequest, or return None if it needs the general path."""
    try:
        key = _decode_only_key(data, 0, len(data))
    except (ValueError, IndexError):
        return None
    return SimpleDelete(key) if key else None


def fast_decode_txn(data: bytes) -> SimpleTxn | None:
    """Decode a serialized TxnRequest, or return None if it needs the general path."""
    compares: list[SimpleCompare] = []
    success: SimpleOperation | None = None
    failure: SimpleOperation | None = None
    position, end = 0, len(data)
    try:
        while position < end:
            tag = data[position]
            start, position = _shortest_bounds(data, position + 1, end)
            if tag == _BYTES_1 and len(compares) < COMPARES_MAX and success is None and failure is None:
                compares.append(_decode_compare(data, start, position))
            elif tag == _BYTES_2 and success is None and failure is None:
                success = _decode_operation(data, start, position)
            elif tag == _BYTES_3 and failure is None:
                failure = _decode_operation(data, start, position)
            else:
                return None
    except (ValueError, IndexError):
        return None
    if (success is None or isinstance(success, bytes)) and (failure is None or isinstance(failure, bytes)):
        return None  # A read-only Txn is not written to the log.
    return SimpleTxn(compares, success, failure)


def _decode_operation(data: bytes, start: int, end: int) -> SimpleOperation:
    """Decode a RequestOp that puts, deletes or reads one key."""
    if start == end:
        raise _NotSimple
    tag = data[start]
    start, request_end = _shortest_bounds(data, start + 1, end)
    if request_end != end or start == end:
        raise _NotSimple
    if tag == _BYTES_2:
        put = fast_decode_put(data[start:end])
        if put is None:
            raise _NotSimple
        return put
    key = _decode_only_key(data, start, end)
    if key and tag == _BYTES_1:
        return key
    if key and tag == _BYTES_3:
        return SimpleDelete(key)
    raise _NotSimple


def _decode_only_key(data: bytes, start: int, end: int) -> bytes:
    """Return the key of a RangeRequest or DeleteRangeRequest, or b"" unless the key is its only field."""
    key_start, key_end = _shortest_bounds(data, start + 1, end)
    return data[key_start:end] if data[start] == _BYTES_1 and key_end == end else b""


def _decode_compare(data: bytes, start: int, end: int) -> SimpleCompare:
    """Decode a single-key Compare. Encoders omit the result and the target if they are 0."""
    position, result, target = start, 0, 0
    if position < end and data[position] == _VARINT_1 and 0 < data[position + 1] <= _RESULT_MAX:
        result, position = data[position + 1], position + 2
    if position < end and data[position] == _VARINT_2 and 0 < data[position + 1] <= TARGET_LEASE:
        target, position = data[position + 1], position + 2
    if position >= end or data[position] != _BYTES_3:
        raise _NotSimple
    key_start, key_end = _shortest_bounds(data, position + 1, end)
    position, number, value = key_end, 0, b""
    if position < end and data[position] == _COMPARE_VALUE and target == TARGET_VALUE:
        value_start, position = _shortest_bounds(data, position + 1, end)
        value = data[value_start:position]
    elif position < end and _COMPARE_NUMBERS.get(data[position], -1) == target:
        number, position = _decode_shortest(data, position + 1)
    if position != end or key_start == key_end:
        raise _NotSimple
    return SimpleCompare(data[key_start:key_end], target, result, number, value)


def _shortest_bounds(data: bytes, offset: int, end: int) -> tuple[int, int]:
    """Return the start and end offsets of a field's content, whose length is encoded at `offset`."""
    size, start = _decode_shortest(data, offset)
    if not 0 <= size <= end - start:
        raise _NotSimple
    return start, start + size


def _decode_shortest(data: bytes, offset: int) -> tuple[int, int]:
    """Return the int64 at `offset` and the offset after it. The varint must be minimally encoded."""
    if data[offset] < 128:
        return data[offset], offset + 1
    number, offset = decode_varint(data, offset)
    if not data[offset - 1]:
        raise _NotSimple
    return number, offset


def fast_apply_put(txn: WriteTxn, lessor: Lessor, put: SimplePut) -> EncodedResponse:
    """Execute a Put.

    Raises:
        LeaseNotFound: the lease does not exist. Nothing has been written.
    """
    if put.lease and lessor.lookup(put.lease) is None:
        raise LeaseNotFound(put.lease)
    txn.put(put.key, put.value, put.lease)
    if put.lease or lessor.lease_by_key:
        lessor.move_key(put.key, put.lease)
    return _EMPTY_RESPONSE


def fast_apply_delete(txn: WriteTxn, lessor: Lessor, delete: SimpleDelete) -> EncodedResponse:
    """Execute a DeleteRange."""
    if not txn.delete_key(delete.key):
        return _EMPTY_RESPONSE
    if lessor.lease_by_key:
        lessor.move_key(delete.key, 0)
    return _DELETED_RESPONSE


def fast_apply_txn(
    txn: WriteTxn, lessor: Lessor, request: SimpleTxn, needs_response: bool = True
) -> EncodedResponse:
    """Execute a Txn. If `needs_response` is false, skip its reads and return an empty response.

    Raises:
        LeaseNotFound: the lease does not exist. Nothing has been written.
    """
    succeeded = True
    for compare in request.compares:
        if not _compare_holds(txn, compare):
            succeeded = False
            break
    txn.finish_checks()
    operation = request.success if succeeded else request.failure
    written = _EMPTY_RESPONSE
    if isinstance(operation, SimplePut):
        fast_apply_put(txn, lessor, operation)
    elif isinstance(operation, SimpleDelete):
        written = fast_apply_delete(txn, lessor, operation)
    if not needs_response:
        return _EMPTY_RESPONSE
    outcome = _SUCCEEDED if succeeded else b""
    if operation is None:
        return EncodedResponse(outcome)
    response = _encode_header(txn)
    if isinstance(operation, SimplePut):
        response = encode_field(b"\x12", response)  # ResponseOp.response_put = 2
    elif isinstance(operation, SimpleDelete):
        response = encode_field(b"\x1a", response + written.SerializeToString())  # response_delete_range = 3
    else:
        kv = txn.get(operation)
        if kv is not None:
            response = b"%b%b%b" % (response, encode_field(b"\x12", kv), _ONE_KEY)
        response = encode_field(b"\x0a", response)  # ResponseOp.response_range = 1
    return EncodedResponse(outcome + encode_field(b"\x1a", response))  # TxnResponse.responses = 3


def _compare_holds(txn: WriteTxn, compare: SimpleCompare) -> bool:
    target = compare.target
    if target == TARGET_VALUE:
        data = txn.get(compare.key)
        if data is None:
            return False  # A missing key has no value, so not even NOT_EQUAL holds.
        value = KeyValue.FromString(data).value
        return comparison_holds(compare.result, (value > compare.value) - (value < compare.value))
    meta = txn.current_before_write(compare.key)
    number = 0
    if meta is not None:
        if target == TARGET_VERSION:
            number = meta.version
        elif target == TARGET_LEASE:
            number = meta.lease
        else:
            number = meta.create_revision if target == TARGET_CREATE else meta.mod_revision
    return comparison_holds(compare.result, number - compare.number)


def _encode_header(txn: WriteTxn) -> bytes:
    """Encode the header field of one operation's response, which has only the revision."""
    return encode_field(b"\x0a", b"\x18" + encode_varint(txn.revision))
