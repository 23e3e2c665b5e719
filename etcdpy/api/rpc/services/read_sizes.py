"""Estimates the size of a read that has to wait, which selects its queue (`rpc.grpc.size_classes`)."""

from contextlib import closing
from typing import TYPE_CHECKING, Final

from etcdpy.api.rpc.grpc.backpressure import READ_BYTES, SMALL_BYTES, Need
from etcdpy.api.rpc.grpc.errors import FAULTS
from etcdpy.proto.rpc_pb2 import Compare, RangeRequest
from etcdpy.proto.wire.kv_requests import DecodedRange, nested_txns
from etcdpy.server.apply.large_txn_response import LargeTxnResponse
from etcdpy.state.mvcc.ranking import has_filters, is_key_order

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.api.rpc.grpc.call import Call
    from etcdpy.proto.rpc_pb2 import TxnResponse
    from etcdpy.proto.wire.kv_requests import DecodedTxn
    from etcdpy.state.mvcc import RangeReader, Store

# A row that is sorted takes ten times as long as another one, and a thousand reads may arrive at once.
SORTED_ROWS_MAX: Final = 128
# The size of a Txn is extrapolated from this many of its ranges, so that an estimate fits into one step.
RANGES_MAX: Final = 8


def may_continue(call: Call, size: int) -> bool:
    """Return whether a read that was not admitted with an unknown size is admitted with about `size` bytes.

    Waiting discards the first step. For a page that is much of its work, so pages that waited for CPU time
    would need more of it, and make yet more pages wait.
    """
    return call.client.admits(Need.READ, max(size, SMALL_BYTES + 1))  # as in `Client.wait_to_read`


def wait_to_read(call: Call, size: int, resume: Callable[[], None]) -> None:
    """Queue a read of about `size` bytes that is read in steps, and so needs little memory to begin."""
    call.client.wait_to_read(call, size, min(size, READ_BYTES), resume)


def shorten_first_step(reader: RangeReader, request: RangeRequest) -> None:
    """Limit the rows that a read visits before it is admitted."""
    if has_filters(request) or not is_key_order(request):
        reader.rows_max = min(reader.rows_max, SORTED_ROWS_MAX)


def estimate_range(store: Store, request: RangeRequest) -> int:
    """Return the size of a range that has not been opened, or 0 if it cannot be read."""
    try:
        with closing(store.open_range(request)) as reader:
            shorten_first_step(reader, request)
            return reader.estimate_size([])
    except FAULTS:
        return 0


def estimate_response(response: TxnResponse | LargeTxnResponse) -> int:
    """Return the size of a Txn's response, including the ranges that have not been read completely."""
    if not isinstance(response, LargeTxnResponse):
        return response.ByteSize()
    ranges = response.ranges
    sizes = [
        open_range.reader.estimate_size(open_range.kvs) for open_range in ranges[:: _stride(len(ranges))]
    ]
    return response.response.ByteSize() + sum(sizes) * len(ranges) // len(sizes)


def estimate_txn(store: Store, request: DecodedTxn) -> int:
    """Return the size of a Txn whose compares have not been evaluated. Both branches count."""
    requests: list[RangeRequest] = []
    for txn in nested_txns(request):
        for compare in txn.compares():
            keys_only = compare.target != Compare.VALUE
            requests.append(RangeRequest(key=compare.key, range_end=compare.range_end, keys_only=keys_only))
        requests += [
            operation.message
            for operation in txn.branch(True) + txn.branch(False)
            if isinstance(operation, DecodedRange)
        ]
    sizes = [estimate_range(store, range_request) for range_request in requests[:: _stride(len(requests))]]
    return sum(sizes) * len(requests) // len(sizes)


def _stride(ranges: int) -> int:
    return (ranges - 1) // RANGES_MAX + 1
