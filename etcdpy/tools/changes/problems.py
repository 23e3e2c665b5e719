"""Finds what would stop a plan of writes halfway: a missing permission, or a lack of space."""

from collections.abc import Iterator
from contextlib import suppress
from typing import Final, NamedTuple

from etcdpy.client import rpcs
from etcdpy.client.errors import EtcdError
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.sizes import human_bytes
from etcdpy.state.usage.labels import key_label
from etcdpy.tools.changes.limits import find_forbidden_write
lazy from etcdpy.client.batch_limits import Limits
lazy from etcdpy.tools.changes.plan import Plan
lazy from etcdpy.tools.client import ClusterClient
lazy from etcdpy.tools.history.keys import History

SPACE_ADVICE: Final = "`etcdpyctl usage` shows how to free space"
# What a server's quota charges for a put, besides its key and value.
PUT_OVERHEAD_BYTES: Final = 256
_PAGE_BYTES: Final = 4096


class Problem(NamedTuple):
    """A reason to refuse a plan. `kind` is a stable name for scripts, and `text` is for people."""

    kind: str
    text: str


def find_problems(history: History, plan: Plan, limits: Limits, *, checks_space: bool) -> Iterator[Problem]:
    """Yield the problems of a plan that has a pending change. Raises EtcdError."""
    if (write := find_forbidden_write(history, plan, limits)) is not None:
        others = f", or another key of the lease {write.lease:016x}" if write.lease else ""
        yield Problem(
            "permission", f"permission denied: this user may not write {key_label(write.key)}{others}"
        )
    if checks_space and (text := _find_lack_of_space(history.client, plan, limits)):
        yield Problem("space", text)


def _find_lack_of_space(client: ClusterClient, plan: Plan, limits: Limits) -> str:
    """Estimate whether the puts fit. A probe with puts would raise the NOSPACE alarm if they do not."""
    needed = sum(map(_stored_bytes, plan.pending_puts()))
    if not needed:
        return ""
    status = _read_status(client)
    if any("NOSPACE" in error for error in status.errors):
        return f"the cluster is out of space, and its NOSPACE alarm refuses puts; {SPACE_ADVICE}"
    charged = sum(size + PUT_OVERHEAD_BYTES for size in plan.pending_puts())
    transactions = sum(1 for _ in limits.divide(plan.pending_sizes()))
    # Writes reuse free pages, but the server checks each transaction against the size of the whole file.
    if 0 < status.dbSizeQuota <= max(status.dbSizeInUse + needed, status.dbSize + charged // transactions):
        return (
            f"the changes need about {human_bytes(needed)} and may not fit: the database has "
            f"{human_bytes(status.dbSize)}, and its quota is {human_bytes(status.dbSizeQuota)}; "
            f"{SPACE_ADVICE}, and --skip-space-check risks the alarm that stops all writes"
        )
    return ""


def _stored_bytes(size: int) -> int:
    """Estimate the space of a record. Pages are not filled, so 2,100 bytes take 4,096 in LMDB and bbolt."""
    half = _PAGE_BYTES // 2
    return _PAGE_BYTES // (_PAGE_BYTES // size) if size <= half else -(-size // half) * half


def _read_status(client: ClusterClient) -> pb.StatusResponse:
    """Return a member's status, or only its alarms. Some etcd releases restrict Status to root."""
    # Ignore errors: a user who may write the keys must not be stopped for lacking the right to read the
    # status.
    with suppress(EtcdError):
        return client.try_call(rpcs.STATUS, pb.StatusRequest())
    with suppress(EtcdError):
        return pb.StatusResponse(errors=map(str, client.try_call(rpcs.ALARM, pb.AlarmRequest()).alarms))
    return pb.StatusResponse()
