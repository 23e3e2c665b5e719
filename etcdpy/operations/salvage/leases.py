"""Rebuilds a damaged table of leases from the log and from the keys that name a lease."""

from typing import Final

from etcdpy.operations.salvage.report import Fate, SalvageReport
from etcdpy.proto.lease_pb2 import Lease
from etcdpy.state.lease.lessor import TTL_MAX_S
lazy from etcdpy.operations.salvage.keys import Keys
lazy from etcdpy.operations.salvage.log import Log
lazy from etcdpy.operations.salvage.small import SmallTable

# The TTL of a lost lease. Its owner has time to renew it, and a lock without an owner is not held for ever.
LOST_TTL_S: Final = 3600


def rebuild_leases(table: SmallTable, keys: Keys, log: Log, position: int, report: SalvageReport) -> None:
    """Bring the rows as close to the state at `position` as the log allows. No key loses its lease."""
    granted: dict[int, int] = {}
    rows = dict(table.rows)
    for kind, request, _ in log.requests(position):
        if kind == "lease_grant" and request.ID and request.TTL <= TTL_MAX_S:
            granted.setdefault(request.ID, request.TTL)  # a second grant of the same id is rejected
        elif kind == "lease_revoke":
            granted.pop(request.ID, None)
            rows.pop(_row_key(request.ID), None)
    from_log = dict(_row(lease, ttl) for lease, ttl in granted.items())
    if table.accept(from_log | rows) or table.accept(rows | from_log):
        return
    used = keys.leases()
    # A revocation in the log may have been denied.
    still_used = {key: table.rows[key] for key in map(_row_key, used) if key in table.rows}
    table.rows = from_log | still_used | rows
    report.warn_of_loss(
        "the table of leases is damaged: leases without keys may be lost, and TTLs may be wrong"
    )
    lost = {lease for lease in used if _row_key(lease) not in table.rows}
    table.rows.update(_row(lease, LOST_TTL_S) for lease in lost)
    for key, lease in keys.keys_of_leases(lost):
        reason = f"its lease {lease:016x} was lost, and is granted again with a TTL of {LOST_TTL_S} s"
        report.add(key, Fate.LEASE, reason)


def _row_key(lease: int) -> bytes:
    return lease.to_bytes(8, signed=True)


def _row(lease: int, ttl: int) -> tuple[bytes, bytes]:
    return _row_key(lease), Lease(ID=lease, TTL=ttl).SerializeToString()
