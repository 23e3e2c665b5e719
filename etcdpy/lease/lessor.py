"""The lessor: all leases of a member, their keys and, on the leader, their deadlines.

Grants, revocations, attachments and checkpoints come from applied log entries. They use no clock, so they
have the same result on every member. Only the *primary*, the lessor of the raft leader, has deadlines:
`promote` gives one to every lease, `renew` moves it, and `expired` returns the leases whose revocation the
server should propose. Only an applied revocation removes a lease, never the time alone.

A new lease has no deadline until the next call with a time (`expired` is called at every tick). This can
lengthen its first TTL, but not shorten it.

The backend has `leasepb.Lease` for each lease: id, TTL and the remaining TTL of the last checkpoint. The keys
of a lease are not stored here: the record of each key has its lease, and the caller attaches them at start.
"""

from __future__ import annotations

import math
from struct import Struct
from typing import TYPE_CHECKING, Final, Protocol

from google.protobuf.message import DecodeError

from etcdpy.backend import Bucket
from etcdpy.lease.deadlines import Deadlines
from etcdpy.lease.errors import (
    LeaseError,
    LeaseExists,
    LeaseExpired,
    LeaseNotFound,
    LeaseTTLTooLarge,
    NotPrimary,
)
from etcdpy.lease.metrics import LeaseMetrics
from etcdpy.proto.lease_pb2 import Lease as StoredLease

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

TTL_MAX_S: Final = 9_000_000_000
# Limits the revocations that one scan adds to the log.
EXPIRED_PER_SCAN_MAX: Final = 500
# Limits the queue entries that one scan reads, including those of renewed leases, which are put back.
ENTRIES_PER_SCAN_MAX: Final = 10_000
# After an election all clients renew late by the same time. Without this limit all their leases could expire
# in one second.
EXPIRIES_PER_SECOND_MAX: Final = 750
SPREAD_LEASES_MIN: Final = 1000
CHECKPOINT_INTERVAL_S: Final = 300
CHECKPOINTS_PER_BATCH_MAX: Final = 1000
# A revocation that is not applied within etcd's request timeout is proposed again.
REVOKE_RETRY_S: Final = 7.0

NEVER: Final = math.inf
NO_LEASE: Final = 0

_LEASE_KEY: Final = Struct(">q")


class LeaseBackend(Protocol):
    """The part of the backend that the lessor uses."""

    def put(self, bucket: Bucket, key: bytes, value: bytes, /) -> None:
        """Write one row."""

    def delete(self, bucket: Bucket, key: bytes, /) -> None:
        """Delete one row."""

    def items(self, bucket: Bucket, /) -> Iterable[tuple[bytes, bytes]]:
        """Yield all rows of a bucket in key order."""


class Lease:
    """One lease.

    Attributes:
        remaining_ttl: from the last checkpoint, 0 if there is none.
        expires_at: the deadline; `NEVER` unless the lessor is primary.
        has_expired: whether the primary has decided to revoke the lease, some time after `expires_at`.
    """

    __slots__ = ("expires_at", "has_expired", "id", "keys", "remaining_ttl", "ttl")

    def __init__(self, lease_id: int, ttl: int, remaining_ttl: int = 0) -> None:
        self.id = lease_id
        self.ttl = ttl
        self.remaining_ttl = remaining_ttl
        self.expires_at = NEVER
        self.has_expired = False
        self.keys: set[bytes] = set()

    @property
    def next_ttl(self) -> int:
        """The TTL that a new primary gives to the lease."""
        return self.remaining_ttl if self.remaining_ttl > 0 else self.ttl

    def __repr__(self) -> str:
        return f"Lease(id={self.id:x}, ttl={self.ttl}, remaining={self.remaining_ttl}, keys={len(self.keys)})"


class Lessor:
    """All leases of one member. The lessor of the leader is called primary; only it has deadlines.

    Attributes:
        is_primary: whether the lessor has deadlines: true between `promote` and `demote`.
        lease_by_key: the lease id of each attached key. Only the lessor changes it.
    """

    def __init__(
        self,
        backend: LeaseBackend,
        ttl_min_s: int,
        *,
        retry_s: float = REVOKE_RETRY_S,
        checkpoint_interval_s: int = CHECKPOINT_INTERVAL_S,
        metrics: LeaseMetrics | None = None,
    ) -> None:
        self.metrics = LeaseMetrics() if metrics is None else metrics
        self._backend = backend
        self._ttl_min_s = ttl_min_s
        self._retry_s = retry_s
        self._checkpoint_interval_s = checkpoint_interval_s
        self._leases: dict[int, Lease] = {}
        self.lease_by_key: dict[bytes, int] = {}
        self.is_primary = False
        self._new_leases: dict[int, Lease] = {}
        self._deadlines = Deadlines()
        self._checkpoints = Deadlines()
        self._revoke_waiters: dict[int, list[Callable[[], None]]] = {}
        self._restore()

    # Reads.

    def __len__(self) -> int:
        return len(self._leases)

    def lookup(self, lease_id: int) -> Lease | None:
        """Return the lease with this id, None if there is none."""
        return self._leases.get(lease_id)

    def keys(self, lease_id: int) -> list[bytes]:
        """Return the keys of a lease in order."""
        return sorted(self._get(lease_id).keys)

    def count_keys(self, lease_id: int) -> int:
        """Return the number of keys of a lease."""
        return len(self._get(lease_id).keys)

    def leases(self) -> list[Lease]:
        """Return all leases, the one with the earliest deadline first."""
        return sorted(self._leases.values(), key=lambda lease: (lease.expires_at, lease.id))

    def time_to_live(self, lease_id: int, now: float) -> int:
        """Return the remaining whole seconds, zero or less if the lease has expired. Primary only."""
        lease = self._get(lease_id)
        self._check_primary()
        self._start_new_leases(now)
        return int(lease.expires_at - now)

    # Changes by applied log entries.

    def grant(self, lease_id: int, ttl: int) -> Lease:
        """Create a lease. A TTL below the minimum is raised to it."""
        if lease_id == NO_LEASE:
            raise LeaseNotFound("lease id 0 means no lease")
        if ttl > TTL_MAX_S:
            raise LeaseTTLTooLarge(f"TTL {ttl} s is above {TTL_MAX_S} s")
        if lease_id in self._leases:
            raise LeaseExists(f"lease {lease_id:x} exists")
        lease = Lease(lease_id, max(ttl, self._ttl_min_s))
        self._leases[lease_id] = lease
        self.metrics.granted += 1
        self.metrics.ttls_s.observe(lease.ttl)
        self._persist(lease)
        if self.is_primary:
            self._new_leases[lease_id] = lease
        return lease

    def revoke(self, lease_id: int) -> list[bytes]:
        """Remove a lease and return its keys in order. The caller has to delete them."""
        lease = self._get(lease_id)
        keys = sorted(lease.keys)
        for key in keys:
            del self.lease_by_key[key]
        del self._leases[lease_id]
        self.metrics.revoked += 1
        self._backend.delete(Bucket.LEASE, _LEASE_KEY.pack(lease_id))
        self._new_leases.pop(lease_id, None)
        self._deadlines.forget(lease_id)
        self._checkpoints.forget(lease_id)
        self._call_waiters(lease_id)
        return keys

    def move_key(self, key: bytes, lease_id: int) -> None:
        """Attach `key` to another lease, or to none (0)."""
        previous = self.lease_by_key.get(key, NO_LEASE)
        if previous == lease_id:
            return
        if lease_id != NO_LEASE:
            self.attach(lease_id, key)
        else:
            self.detach(previous, key)

    def attach(self, lease_id: int, key: bytes) -> None:
        """Attach a key to a lease, instead of the one it had."""
        lease = self._get(lease_id)
        previous = self.lease_by_key.get(key, NO_LEASE)
        if previous != NO_LEASE:
            self.detach(previous, key)
        lease.keys.add(key)
        self.lease_by_key[key] = lease_id

    def detach(self, lease_id: int, key: bytes) -> None:
        """Detach a key if it is attached to this lease. The lease may be missing."""
        if self.lease_by_key.get(key) != lease_id:
            return
        del self.lease_by_key[key]
        self._leases[lease_id].keys.remove(key)

    def checkpoint(self, lease_id: int, remaining: int, *, persist: bool = True) -> None:
        """Set the remaining TTL for the next leader; 0 clears it. A missing lease is ignored."""
        lease = self._leases.get(lease_id)
        if lease is None:
            return
        lease.remaining_ttl = remaining
        if persist:
            self._persist(lease)

    # Deadlines, on the leader.

    def promote(self, now: float, extend_s: float) -> None:
        """Become primary: set the deadline of each lease to `next_ttl` plus `extend_s` from now."""
        self.is_primary = True
        self._clear_deadlines()
        for lease in self._leases.values():
            lease.expires_at = now + lease.next_ttl + extend_s
            lease.has_expired = False
        self._spread()
        for lease in self._leases.values():
            self._deadlines.schedule(lease.id, lease.expires_at)
            self._schedule_checkpoint(lease, now)

    def demote(self) -> None:
        """Become secondary: remove all deadlines and call the callbacks that wait for revocations."""
        self.is_primary = False
        self._clear_deadlines()
        for lease in self._leases.values():
            lease.expires_at = NEVER
        for lease_id in list(self._revoke_waiters):
            self._call_waiters(lease_id)

    def renew(self, lease_id: int, now: float) -> int:
        """Restart the TTL of a lease and return the TTL in seconds.

        If `lookup(id).remaining_ttl` is not 0, the caller first has to propose a checkpoint of 0. Otherwise
        the next leader would use the old checkpoint and revoke the lease too early.
        """
        self._check_primary()
        lease = self._get(lease_id)
        self._start_new_leases(now)
        if lease.has_expired:
            raise LeaseExpired(f"lease {lease_id:x} expired {now - lease.expires_at:.3f} s ago")
        lease.remaining_ttl = 0
        lease.expires_at = now + lease.ttl
        self.metrics.renewed += 1
        return lease.ttl

    def expired(self, now: float, limit: int = EXPIRED_PER_SCAN_MAX, *, grace_s: float = 0.0) -> list[int]:
        """Return the leases to revoke, earliest deadline first. Each is returned again after the retry time.

        From then on their renewals are refused. Leases that expired less than `grace_s` ago are left out,
        because their renewals may have been received but not read.
        """
        self._start_new_leases(now)
        due = now - grace_s
        found: list[int] = []
        for _ in range(ENTRIES_PER_SCAN_MAX):
            lease_id = self._deadlines.pop_due(due) if len(found) < limit else None
            if lease_id is None:
                break
            lease = self._leases[lease_id]
            if lease.expires_at > due:
                # Renewed since it was scheduled. A renewal does not update the queue.
                self._deadlines.schedule(lease_id, lease.expires_at)
            else:
                lease.has_expired = True
                found.append(lease_id)
        for lease_id in found:
            self._deadlines.schedule(lease_id, now + self._retry_s)
        return found

    def checkpoints_due(self, now: float, limit: int = CHECKPOINTS_PER_BATCH_MAX) -> list[tuple[int, int]]:
        """Return lease id and remaining seconds of each lease whose checkpoint is due."""
        self._start_new_leases(now)
        due: list[tuple[int, int]] = []
        while len(due) < limit:
            lease_id = self._checkpoints.pop_due(now)
            if lease_id is None:
                break
            lease = self._leases[lease_id]
            remaining = math.ceil(lease.expires_at - now)
            if 0 < remaining < lease.ttl:
                due.append((lease_id, remaining))
            self._schedule_checkpoint(lease, now)
        return due

    def when_revoked(self, lease_id: int, done: Callable[[], None]) -> None:
        """Call `done` when the lease is revoked or the lessor demoted, or now if either has happened."""
        if lease_id in self._leases and self.is_primary:
            self._revoke_waiters.setdefault(lease_id, []).append(done)
        else:
            done()

    # Helpers.

    def _get(self, lease_id: int) -> Lease:
        lease = self._leases.get(lease_id)
        if lease is None:
            raise LeaseNotFound(f"lease {lease_id:x} not found")
        return lease

    def _check_primary(self) -> None:
        if not self.is_primary:
            raise NotPrimary("only the leader has the deadlines of leases")

    def _call_waiters(self, lease_id: int) -> None:
        for done in self._revoke_waiters.pop(lease_id, ()):
            done()

    def _start_new_leases(self, now: float) -> None:
        """Set the deadlines of the leases granted since the last call."""
        if not self._new_leases:
            return
        assert self.is_primary, f"{len(self._new_leases)} new leases on a demoted lessor"
        for lease in self._new_leases.values():
            lease.expires_at = now + lease.ttl
            self._deadlines.schedule(lease.id, lease.expires_at)
            self._schedule_checkpoint(lease, now)
        self._new_leases.clear()

    def _schedule_checkpoint(self, lease: Lease, now: float) -> None:
        # Also if the lease expires before that, because a renewal does not schedule a checkpoint.
        if lease.ttl > self._checkpoint_interval_s:
            self._checkpoints.schedule(lease.id, now + self._checkpoint_interval_s)

    def _spread(self) -> None:
        """Delay deadlines so that at most EXPIRIES_PER_SECOND_MAX leases expire in any second."""
        if len(self._leases) < SPREAD_LEASES_MIN:
            return
        ordered = self.leases()
        for position in range(EXPIRIES_PER_SECOND_MAX, len(ordered)):
            earliest = ordered[position - EXPIRIES_PER_SECOND_MAX].expires_at + 1.0
            if ordered[position].expires_at < earliest:
                ordered[position].expires_at = earliest

    def _clear_deadlines(self) -> None:
        self._new_leases.clear()
        self._deadlines.clear()
        self._checkpoints.clear()

    def _persist(self, lease: Lease) -> None:
        stored = StoredLease(ID=lease.id, TTL=lease.ttl, RemainingTTL=lease.remaining_ttl)
        self._backend.put(Bucket.LEASE, _LEASE_KEY.pack(lease.id), stored.SerializeToString())

    def _restore(self) -> None:
        for key, value in self._backend.items(Bucket.LEASE):
            try:
                stored = StoredLease.FromString(value)
            except DecodeError as error:
                raise LeaseError(f"stored lease {key.hex()} cannot be read: {error}") from error
            if stored.ID == NO_LEASE or _LEASE_KEY.pack(stored.ID) != key:
                raise LeaseError(f"stored lease {key.hex()} has the id {stored.ID:x}")
            self._leases[stored.ID] = Lease(stored.ID, max(stored.TTL, self._ttl_min_s), stored.RemainingTTL)
