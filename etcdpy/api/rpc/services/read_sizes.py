"""Estimates the size of a read that has to wait, which selects its queue (`rpc.grpc.size_classes`)."""

from contextlib import closing
from typing import TYPE_CHECKING, Final

from etcdpy.api.rpc.grpc.backpressure import SMALL_BYTES, TINY_BYTES, Need
from etcdpy.api.rpc.grpc.errors import FAULTS
from etcdpy.proto.rpc_pb2 import Compare, RangeRequest
from etcdpy.proto.wire.kv_requests import DecodedRange, nested_txns
from etcdpy.server.apply.large_txn_response import LargeTxnResponse
from etcdpy.state.mvcc.ranking import has_filters, is_key_order

if TYPE_CHECKING:
    from etcdpy.api.rpc.grpc.call import Call
    from etcdpy.proto.rpc_pb2 import TxnResponse
    from etcdpy.proto.wire.kv_requests import DecodedTxn
    from etcdpy.state.mvcc import RangeReader, Store

# The rows that a sorted or filtered read visits before its admission. Such a row takes ten times as long as
# another one, and a thousand reads may arrive at once.
SORTED_ROWS_MAX: Final = 128
# The size of a Txn is extrapolated from this many of its ranges, so that an estimate fits into one step.
RANGES_MAX: Final = 8


def may_continue(call: Call, size: int) -> bool:
    """Return whether a read that was not admitted with an unknown size is admitted with about `size` bytes.

    A read that waits discards its first step, which is most of the work for one page of a list. If such reads
    waited whenever CPU time is short, they would use more of it, and make yet more reads wait.
    """
    # Up to `SMALL_BYTES`, the read would be admitted like a small response. But a running read also keeps its
    # rows in memory, so it always counts as larger than that.
    return call.client.admits(Need.READ, max(size, SMALL_BYTES + 1))


def is_small(call: Call, size: int) -> bool:
    """Return whether a response is small enough to overtake waiting large reads."""
    return size <= TINY_BYTES or (size <= SMALL_BYTES and call.client.admits(Need.MESSAGE, size))


def may_send_at_once(call: Call, size: int) -> bool:
    """Return whether a complete response may be sent although its read was not admitted."""
    return is_small(call, size) or may_continue(call, size)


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
