"""Validates KV requests before they are proposed.

The checks depend only on the request, and recurse into Txns. They run in the same order as in etcd, because a
client receives only the first error.
"""

from bisect import bisect_left, bisect_right
from typing import TYPE_CHECKING, Final

from etcdpy.server.interfaces.errors import (
    DuplicateKey,
    EmptyKey,
    InvalidSortOption,
    KeyNotFound,
    LeaseProvided,
    TooManyOps,
    TxnTooDeep,
    ValueProvided,
)

if TYPE_CHECKING:
    from collections.abc import Iterable

    from etcdpy.proto import rpc_pb2

# Maximum Txn nesting depth, including the outermost Txn. The protobuf libraries for C++, Java and Python
# decode at most 100 message levels, and the response is one level deeper than the request.
TXN_LEVELS_MAX: Final = 49
SORT_ORDER_MAX: Final = 2  # RangeRequest.SortOrder.DESCEND
SORT_TARGET_MAX: Final = 4  # RangeRequest.SortTarget.VALUE


def check_range(request: rpc_pb2.RangeRequest) -> None:
    """Validate a Range request. Raises EmptyKey or InvalidSortOption."""
    if not request.key:
        raise EmptyKey
    if not (0 <= request.sort_order <= SORT_ORDER_MAX and 0 <= request.sort_target <= SORT_TARGET_MAX):
        raise InvalidSortOption


def check_put(request: rpc_pb2.PutRequest) -> None:
    """Validate a Put request. Raises EmptyKey, ValueProvided or LeaseProvided."""
    if not request.key:
        raise EmptyKey
    if request.ignore_value and request.value:
        raise ValueProvided
    if request.ignore_lease and request.lease:
        raise LeaseProvided


def check_delete(request: rpc_pb2.DeleteRangeRequest) -> None:
    """Validate a DeleteRange request. Raises EmptyKey."""
    if not request.key:
        raise EmptyKey


def check_txn(request: rpc_pb2.TxnRequest, operations_max: int) -> None:
    """Validate a Txn and its operations. Raises an InvalidRequest for the first error."""
    if _check_operations(request, operations_max, 1):
        _collect_writes(request.success)
        _collect_writes(request.failure)


def is_txn_read_only(request: rpc_pb2.TxnRequest) -> bool:
    """Whether all operations of both branches are ranges. A nested Txn counts as a write, even if empty."""
    return all(
        operation.WhichOneof("request") == "request_range"
        for side in (request.success, request.failure)
        for operation in side
    )


def is_txn_serializable(request: rpc_pb2.TxnRequest) -> bool:
    """Whether a read-only Txn needs no quorum, because all its ranges (if any) are serializable."""
    return all(
        operation.request_range.serializable
        for side in (request.success, request.failure)
        for operation in side
    )


def _check_operations(request: rpc_pb2.TxnRequest, operations_max: int, level: int) -> bool:
    """Check everything except duplicate keys. Return whether any branch could contain duplicates."""
    if level > TXN_LEVELS_MAX:
        raise TxnTooDeep
    success = request.success
    failure = request.failure
    widest = max(len(request.compare), len(success), len(failure))
    if widest > operations_max:
        raise TooManyOps
    for compare in request.compare:
        if not compare.key:
            raise EmptyKey
    may_have_duplicates = False
    for side in (success, failure):
        writes = sum([_check_operation(operation, operations_max - widest, level) for operation in side])
        may_have_duplicates = may_have_duplicates or writes > 1
    return may_have_duplicates


def _check_operation(operation: rpc_pb2.RequestOp, operations_max: int, level: int) -> int:
    """Check one operation. Return 0 for a read, 1 for a write, and 2 for a nested Txn.

    A nested Txn counts as 2 because it may contain several writes.
    """
    kind = operation.WhichOneof("request")
    if kind == "request_range":
        check_range(operation.request_range)
        return 0
    if kind == "request_put":
        check_put(operation.request_put)
        return 1
    if kind == "request_delete_range":
        check_delete(operation.request_delete_range)
        return 1
    if kind == "request_txn":
        _check_operations(operation.request_txn, operations_max, level + 1)
        return 2
    raise KeyNotFound


class KeyIntervals:
    """A set of keys, stored as disjoint, sorted half-open intervals, so that a lookup is one bisection.

    A 1.5 MB request can contain about ten thousand nested deletes and as many puts. Comparing every pair
    would block the server for seconds.
    """

    def __init__(self) -> None:
        self._starts: list[bytes] = []
        self._ends: list[bytes] = []

    def add(self, start: bytes, end: bytes) -> None:
        """Add [start, end). An inverted interval is empty."""
        if start >= end:
            return
        first = bisect_left(self._ends, start)  # the first interval that ends at or after the start
        last = bisect_right(self._starts, end)  # one past the last interval that starts at or before the end
        if first < last:
            start = min(start, self._starts[first])
            end = max(end, self._ends[last - 1])
        self._starts[first:last] = [start]
        self._ends[first:last] = [end]

    def update(self, other: KeyIntervals) -> None:
        """Add every interval of `other`."""
        for start, end in zip(other._starts, other._ends, strict=True):
            self.add(start, end)

    def __contains__(self, key: bytes) -> bool:
        position = bisect_right(self._starts, key) - 1
        return position >= 0 and key < self._ends[position]


def _collect_writes(operations: Iterable[rpc_pb2.RequestOp]) -> tuple[set[bytes], KeyIntervals]:
    """Return the keys that a list of operations puts and deletes.

    This follows two quirks of etcd:

    - The deletes of a level are checked against all its nested Txns. The deletes of a nested Txn are only
      checked against later nested Txns and the puts of the enclosing level.
    - A delete up to the end of the key space counts as an inverted (empty) interval, so it conflicts with
      nothing. The order of the operations then determines the result.

    Raises:
        DuplicateKey: a key is written twice.
    """
    operations = list(operations)
    deletes = KeyIntervals()
    for operation in operations:
        if operation.WhichOneof("request") == "request_delete_range":
            delete = operation.request_delete_range
            deletes.add(delete.key, delete.range_end or delete.key + b"\0")
    puts: set[bytes] = set()
    for operation in operations:
        if operation.WhichOneof("request") == "request_txn":
            _collect_nested(operation.request_txn, puts, deletes)
    for operation in operations:
        if operation.WhichOneof("request") == "request_put":
            key = operation.request_put.key
            if key in puts or key in deletes:
                raise DuplicateKey
            puts.add(key)
    return puts, deletes


def _collect_nested(request: rpc_pb2.TxnRequest, puts: set[bytes], deletes: KeyIntervals) -> None:
    """Add a nested Txn's writes to the enclosing level. Its two branches may write the same keys."""
    success_puts, success_deletes = _collect_writes(request.success)
    failure_puts, failure_deletes = _collect_writes(request.failure)
    nested_puts = success_puts | failure_puts
    if not puts.isdisjoint(nested_puts) or any(key in deletes for key in nested_puts):
        raise DuplicateKey
    puts |= nested_puts
    deletes.update(success_deletes)
    deletes.update(failure_deletes)
