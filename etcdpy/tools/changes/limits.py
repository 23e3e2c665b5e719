"""Probes the server's transaction limits and the user's write permissions before anything is written.

No RPC reports the server's `--max-txn-ops` or `--max-request-bytes`, so these functions send transactions
whose condition is never true. The server still checks their size and permissions.
"""

from bisect import bisect_left
from itertools import islice
from typing import Final

from etcdpy.client import rpcs
from etcdpy.client.batch_limits import BYTES_MAX, Limits
from etcdpy.client.errors import EtcdError, PermissionDenied
from etcdpy.client.sync_async import run_sync
from etcdpy.client.transport.retry import exceeds_limit
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.tools.changes.plan import Change, Plan, WriteKind, transaction
lazy from etcdpy.client.settings import Settings
lazy from etcdpy.tools.history.keys import History

# Largest plan (operations and bytes) that is attempted as a single transaction.
OPERATIONS_MAX: Final = 4096
SINGLE_BYTES_MAX: Final = 8 << 20
ONE_BY_ONE: Final = Limits(1, 0)


def find_limits(history: History, plan: Plan) -> Limits:
    """Return limits that the server accepts, preferring a single transaction for the whole plan.

    The plan must have a pending change. Raises EtcdError.
    """
    key, _ = plan.pending_bounds()
    count = 0
    total = 0
    largest = 0
    for size in plan.pending_sizes():
        count = count + 1
        total = total + size
        largest = max(largest, size)

    def is_too_many(operations: int) -> bool:
        return not _fits(history, pb.TxnRequest(compare=[_never(key)] * operations * plan.writes_per_change))

    def is_too_large(size: int) -> bool:
        # The server checks a request's size only if it contains a write. Use a delete, because a put could
        # raise the NOSPACE alarm.
        padding = pb.Compare(key=key, target=pb.Compare.VALUE, value=bytes(max(size - 3 * len(key), 0)))
        return not _fits(history, pb.TxnRequest(compare=[_never(key), padding], success=[_deletion(key)]))

    operations = min(count, OPERATIONS_MAX)
    if is_too_many(operations):
        operations = max(bisect_left(range(operations), True, 1, key=is_too_many) - 1, 1)
    if operations == 1:
        return ONE_BY_ONE
    if operations == count and total <= SINGLE_BYTES_MAX and not is_too_large(total):
        return Limits(operations, total)
    size = min(BYTES_MAX, operations * largest, total - 1)
    while size and is_too_large(size):
        size //= 2
    return Limits(operations, size)


def find_oversized_change(history: History, plan: Plan, limits: Limits) -> Change | None:
    """Return the largest pending change if the server would refuse it even alone. Raises EtcdError."""
    change = plan.largest_pending()
    if change is None or change.size <= limits.size:
        return None
    # The real transaction must not be sent, so pad a deletion that never runs to exactly the same size. The
    # padding goes into the comparison's `value`, which a comparison of revisions ignores. A padded key would
    # be another key, for which the user may lack the permission.
    probe = pb.TxnRequest(compare=[_never(change.key)], success=[_deletion(change.key)])
    # Each probe copies its padding several times, so smaller ones find a huge value with little memory.
    size = 2 * BYTES_MAX
    while size < len(change.value):
        probe.compare[0].value = bytes(size)
        if not _fits(history, probe):
            return change
        size *= 2
    probe.compare[0].value = bytes(len(change.value))
    length = len(change.value) + transaction([change]).ByteSize() - probe.ByteSize()
    probe.compare[0].value = bytes(max(length, 0))
    return None if _fits(history, probe) else change


def find_forbidden_write(history: History, plan: Plan, limits: Limits) -> Change | None:
    """Return a pending write that the user is not allowed to make, or None. Raises EtcdError."""

    def may_write(writes: list[Change], end: bytes = b"") -> bool:
        operations = [_permission_probe(write, end) for write in writes]
        request = pb.TxnRequest(compare=[_never(writes[0].key)], success=operations)
        try:
            _send(history, request)
        except PermissionDenied:
            return False
        except EtcdError as error:
            if not exceeds_limit(error):  # `PlanWriter` reports oversized keys later
                raise
        return True

    first, last = plan.pending_bounds()
    # One probe of the whole range is quicker, but it also covers keys outside the plan. A restricted user may
    # be refused for those, which would set off an alert in an audit log.
    if not may_be_restricted(history.client.settings) and may_write(
        [Change(0, first, WriteKind.DELETE, 0, 0, b"")], b"" if first == last else last + b"\0"
    ):
        return None
    changes = plan.pending()
    for count in limits.divide(plan.pending_sizes()):
        writes = [write for change in islice(changes, count) for write in change.writes]
        if not may_write(writes):
            while len(writes) > 1:
                half = len(writes) // 2
                writes = writes[half:] if may_write(writes[:half]) else writes[:half]
            return writes[0]
    return None


def _permission_probe(write: Change, end: bytes) -> pb.RequestOp:
    # A put with a lease also needs the permission to write all other keys of that lease.
    if write.lease:
        return pb.RequestOp(request_put=pb.PutRequest(key=write.key, lease=write.lease))
    return _deletion(write.key, end)


def may_be_restricted(settings: Settings) -> bool:
    """Return whether a client with these settings may lack the permission for some keys."""
    if settings.user:
        return settings.user != "root"
    return bool(settings.token or (settings.tls and settings.tls.cert))


def _fits(history: History, request: pb.TxnRequest) -> bool:
    try:
        _send(history, request)
    except PermissionDenied:  # the server checks permissions after the limits
        return True
    except EtcdError as error:
        if exceeds_limit(error):
            return False
        raise
    return True


def _send(history: History, request: pb.TxnRequest) -> None:
    # Safe to retry, because a probe's writes depend on a comparison that is never true.
    run_sync(history.client.caller.call(rpcs.TXN, request, repeatable=True))


def _never(key: bytes) -> pb.Compare:
    return pb.Compare(key=key, target=pb.Compare.MOD, result=pb.Compare.LESS, mod_revision=0)


def _deletion(key: bytes, end: bytes = b"") -> pb.RequestOp:
    return pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key, range_end=end))
