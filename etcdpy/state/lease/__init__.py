"""Leases: their TTLs, their attached keys and, on the leader, their deadlines.

A lease deletes its keys when its owner stops renewing it. Every member has a `Lessor` with the same leases,
because grants, revocations and checkpoints go through the Raft log. Deadlines and renewals do not: they exist
only in the leader's lessor, which is called the *primary*.

The lessor proposes nothing and has no clock; callers pass in the time. On the leader, the server polls
`Lessor.expired` and proposes the revocations. It also proposes the *checkpoints* from
`Lessor.checkpoints_due`, which record the remaining TTL of long leases for the next leader.

Invariants:

- Only an applied revocation removes a lease. The passage of time alone never does.
- A change of leader never shortens a lease: the new primary restarts the TTL, or the checkpointed remainder.
  A renewal of a checkpointed lease is therefore confirmed only after the checkpoint is cleared.
- Once `expired` has returned a lease, that primary refuses to renew it.
- Time during which the leader could not process renewals extends the deadlines, up to a limit.
- A key is attached to at most one lease. Attachments are stored by `mvcc` and loaded at startup.

Read `lessor` first.

    lessor     grants, renewals, revocations, expiry, checkpoints and attached keys
    deadlines  the priority queue of deadlines
    stalls     how much a stalled leader extends the deadlines
"""

from etcdpy.state.lease.errors import LeaseError, LeaseExists, LeaseNotFound, LeaseTTLTooLarge, NotPrimary
from etcdpy.state.lease.lessor import Lessor

__all__ = [
    "Lessor",
    "LeaseError",
    "LeaseNotFound",
    "LeaseExists",
    "LeaseTTLTooLarge",
    "NotPrimary",
]
