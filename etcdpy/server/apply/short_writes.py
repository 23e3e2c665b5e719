"""Applies a single-key delete or a `ShortTxn` in one step, without generators or response messages.

The results must be the same as those of `server.apply.txn`. `tests/server/apply/test_fast_requests.py` and
`test_fast_applying.py` compare them on generated requests.
"""

from typing import TYPE_CHECKING, Final

from etcdpy.proto.wire.kv_requests import TARGET_VALUE, DecodedDelete, DecodedPut, DecodedRange
from etcdpy.proto.wire.protobuf import encode_field
from etcdpy.proto.wire.responses import (
    ONE_DELETED,
    RESPONSE_DELETE,
    RESPONSE_PUT,
    RESPONSE_RANGE,
    EncodedResponse,
    encode_operation_header,
    encode_short_txn,
    encode_single,
)
from etcdpy.server.apply.compares import number_holds, value_holds
from etcdpy.server.apply.txn import apply_put, get_for_response

if TYPE_CHECKING:
    from etcdpy.proto.wire.kv_requests import ShortTxn
    from etcdpy.state.lease import Lessor
    from etcdpy.state.mvcc import WriteTxn

EMPTY_RESPONSE: Final = EncodedResponse(b"")
_DELETED_RESPONSE: Final = EncodedResponse(ONE_DELETED)


def apply_delete_key(txn: WriteTxn, lessor: Lessor, key: bytes) -> EncodedResponse:
    """Execute a DeleteRange of one key that does not request the previous value."""
    if not txn.delete_key(key):
        return EMPTY_RESPONSE
    if lessor.lease_by_key:
        lessor.move_key(key, 0)
    return _DELETED_RESPONSE


def apply_short_txn(
    txn: WriteTxn, lessor: Lessor, request: ShortTxn, needs_response: bool = True
) -> EncodedResponse:
    """Execute a Txn. If `needs_response` is false, skip its reads and return an empty response.

    Raises:
        LeaseNotFound: the lease does not exist. Nothing has been written.
    """
    succeeded = True
    for compare in request.compares():
        if compare.target == TARGET_VALUE:
            succeeded = value_holds(compare, txn.get(compare.key))
        else:
            succeeded = number_holds(compare, txn.current(compare.key))
        if not succeeded:
            break
    txn.finish_checks()
    operation = request.success if succeeded else request.failure
    written = EMPTY_RESPONSE
    if isinstance(operation, DecodedPut):
        apply_put(txn, lessor, operation)
    elif isinstance(operation, DecodedDelete):
        written = apply_delete_key(txn, lessor, operation.key)
    if not needs_response:
        return EMPTY_RESPONSE
    if operation is None:
        return encode_short_txn(succeeded, b"")
    header = encode_operation_header(txn.revision)
    if isinstance(operation, DecodedRange):
        kv = get_for_response(txn, operation.key)
        response = encode_field(RESPONSE_RANGE, header if kv is None else encode_single(header, kv))
    elif isinstance(operation, DecodedPut):
        response = encode_field(RESPONSE_PUT, header)
    else:
        response = encode_field(RESPONSE_DELETE, header + written.SerializeToString())
    return encode_short_txn(succeeded, response)
