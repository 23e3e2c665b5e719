"""Fast path that decodes the most frequent requests without protobuf messages.

Reading a protobuf field costs one function call, which adds up to about forty for a Txn that guards one
write. The fast path covers:

- a Range of one short key,
- a Put with a key, a value and optionally a lease,
- a DeleteRange of one key that does not request the previous value,
- a Txn with up to `COMPARES_MAX` single-key compares, and at most one such write or single-key read per
  branch,
- a Txn with up to `FLAT_OPERATIONS_MAX` such compares, and as many such puts and reads per branch.
  Its reads may name a revision.

The decoders return None for all other requests, including malformed ones. Protobuf decodes those, and
`kv_requests` converts them to the same types. `tests/server/apply/test_fast_requests.py` compares both paths.

The decoders accept only the canonical encoding (`rpc.grpc.request_decoding`), so accepted client bytes can be
copied into the log unchanged. Common encoders produce that encoding: fields in ascending order, minimal
varints, and no zero or empty fields except in a oneof.
"""

from typing import Final

from etcdpy.proto.rpc_pb2 import Compare, RangeRequest
from etcdpy.proto.wire.kv_requests import (
    TARGET_CREATE,
    TARGET_LEASE,
    TARGET_MOD,
    TARGET_VALUE,
    TARGET_VERSION,
    DecodedCompare,
    DecodedDelete,
    DecodedPut,
    DecodedRange,
    FlatTxn,
    Operation,
    ShortTxn,
)
from etcdpy.proto.wire.protobuf import decode_minimal, decode_varint

COMPARES_MAX: Final = 8
# The fast path decodes a Txn at once, whereas the general path can do so in steps.
FLAT_OPERATIONS_MAX: Final = 1024

_RESULT_MAX: Final[int] = Compare.NOT_EQUAL

# Protobuf field tags: number << 3 | wire type (0 for a varint, 2 for bytes).
_BYTES_1: Final = 0x0A
_BYTES_2: Final = 0x12
_BYTES_3: Final = 0x1A
_VARINT_1: Final = 0x08
_VARINT_2: Final = 0x10
_VARINT_3: Final = 0x18
_VARINT_4: Final = 0x20
_COMPARE_VALUE: Final = 7 << 3 | 2
# The numeric fields of Compare.target_union: version = 4, create_revision = 5, mod_revision = 6, lease = 8.
_COMPARE_NUMBERS: Final = {
    4 << 3: TARGET_VERSION,
    5 << 3: TARGET_CREATE,
    6 << 3: TARGET_MOD,
    8 << 3: TARGET_LEASE,
}


class _NeedsProtobuf(ValueError):
    """The request needs the general path."""


def single_key(data: bytes) -> tuple[bytes, bool] | None:
    """Parse a RangeRequest for one short key. Return (key, serializable), or None for other requests.

    Most reads have this form. Parsing it by hand is ten times faster than decoding a message and checking its
    fields.
    """
    size = len(data)
    if size < 3 or data[0] != 0x0A or not 0 < data[1] < 0x80:
        return None
    end = data[1] + 2
    if size == end:
        return data[2:], False
    if size == end + 2 and data[end:] == b"\x38\x01":  # serializable = 7, true
        return data[2:end], True
    return None


def revision_of_get(data: bytes) -> int:
    """Return the revision of a RangeRequest that has only a key and a revision. Return 0 for any other."""
    if not data or data[0] != _BYTES_1:
        return 0
    try:
        key_start, key_end = _shortest_bounds(data, 1, len(data))
        if key_start == key_end or key_end == len(data) or data[key_end] != _VARINT_4:
            return 0
        revision, end = decode_minimal(data, key_end + 1, True)
    except ValueError, IndexError:
        return 0
    return revision if end == len(data) and revision > 0 else 0


def fast_decode_put(data: bytes, position: int = 0, end: int = 0) -> DecodedPut | None:
    """Decode the PutRequest in `data` or `data[position:end]`. Return None if it needs the general path."""
    key = b""
    value = b""
    lease = 0
    last_tag = 0
    end = end or len(data)
    try:
        while position < end:
            tag = data[position]
            number = data[position + 1]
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
    except ValueError, IndexError:
        return None
    return DecodedPut(key, value, lease) if key and position == end else None


def fast_decode_delete(data: bytes) -> DecodedDelete | None:
    """Decode a serialized DeleteRangeRequest, or return None if it needs the general path."""
    try:
        key = _decode_only_key(data, 0, len(data))
    except ValueError, IndexError:
        return None
    return DecodedDelete(key, b"", False) if key else None


def fast_decode_txn(data: bytes) -> ShortTxn | None:
    """Decode a serialized TxnRequest, or return None if it needs the general path."""
    compares: list[DecodedCompare] = []
    success: Operation = None
    failure: Operation = None
    position = 0
    end = len(data)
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
    except ValueError, IndexError:
        return None
    if isinstance(success, (DecodedPut, DecodedDelete)) or isinstance(failure, (DecodedPut, DecodedDelete)):
        return ShortTxn(compares, success, failure)
    return None  # A read-only Txn is not written to the log.


def fast_decode_flat_txn(data: bytes, operations_max: int = FLAT_OPERATIONS_MAX) -> FlatTxn | None:
    """Decode a TxnRequest of puts and gets. Return None if it needs the general path, which also rejects."""
    txn = FlatTxn()
    operations_max = min(operations_max, FLAT_OPERATIONS_MAX)
    written: set[bytes] = set()
    last_tag = _BYTES_1
    count = 0
    position = 0
    try:
        while position < len(data):
            tag = data[position]
            if tag > last_tag and tag in (_BYTES_2, _BYTES_3):
                last_tag = tag
                count = 0
                written.clear()
            count += 1
            if tag != last_tag or count > operations_max:
                return None
            start, position = _shortest_bounds(data, position + 1, len(data))
            if tag == _BYTES_1:
                txn.compared.append(_decode_compare(data, start, position))
                continue
            operation = _decode_operation(data, start, position, True)
            if isinstance(operation, DecodedPut) and operation.key not in written:
                written.add(operation.key)
                txn.writes = True
            elif not isinstance(operation, DecodedRange):
                return None
            txn.branch(tag == _BYTES_2).append(operation)
    except ValueError, IndexError:
        return None
    return txn if txn.success or txn.failure else None


def _decode_operation(data: bytes, start: int, end: int, allows_revision: bool = False) -> Operation:
    """Decode a RequestOp that puts, deletes or reads one key."""
    if start == end:
        raise _NeedsProtobuf
    tag = data[start]
    start, request_end = _shortest_bounds(data, start + 1, end)
    if request_end != end or start == end:
        raise _NeedsProtobuf
    if tag == _BYTES_2:
        put = fast_decode_put(data, start, end)
        if put is None:
            raise _NeedsProtobuf
        return put
    key = _decode_only_key(data, start, end)
    if key and tag == _BYTES_1:
        return DecodedRange(key, b"", None)
    if key and tag == _BYTES_3:
        return DecodedDelete(key, b"", False)
    if allows_revision and tag == _BYTES_1 and revision_of_get(data[start:end]):
        message = RangeRequest.FromString(data[start:end])
        return DecodedRange(message.key, b"", message)
    raise _NeedsProtobuf


def _decode_only_key(data: bytes, start: int, end: int) -> bytes:
    """Return the key of a RangeRequest or DeleteRangeRequest, or b"" if the request has any other field."""
    key_start, key_end = _shortest_bounds(data, start + 1, end)
    return data[key_start:end] if data[start] == _BYTES_1 and key_end == end else b""


def _decode_compare(data: bytes, start: int, end: int) -> DecodedCompare:
    """Decode a single-key Compare. Encoders omit the result and the target if they are 0."""
    position = start
    result = 0
    target = 0
    if position < end and data[position] == _VARINT_1 and 0 < data[position + 1] <= _RESULT_MAX:
        result = data[position + 1]
        position = position + 2
    if position < end and data[position] == _VARINT_2 and 0 < data[position + 1] <= TARGET_LEASE:
        target = data[position + 1]
        position = position + 2
    if position >= end or data[position] != _BYTES_3:
        raise _NeedsProtobuf
    key_start, key_end = _shortest_bounds(data, position + 1, end)
    position = key_end
    number = 0
    value = b""
    if position < end and data[position] == _COMPARE_VALUE and target == TARGET_VALUE:
        value_start, position = _shortest_bounds(data, position + 1, end)
        value = data[value_start:position]
    elif position < end and _COMPARE_NUMBERS.get(data[position], -1) == target:
        number, position = decode_minimal(data, position + 1, True)
    if position != end or key_start == key_end:
        raise _NeedsProtobuf
    return DecodedCompare(data[key_start:key_end], b"", target, result, number, value)


def _shortest_bounds(data: bytes, offset: int, end: int) -> tuple[int, int]:
    """Return the start and end offsets of a field's content, whose length is encoded at `offset`."""
    size, start = decode_minimal(data, offset, True)
    if not 0 <= size <= end - start:
        raise _NeedsProtobuf
    return start, start + size
