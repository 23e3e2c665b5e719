"""The lessor: all leases of a member, their keys and, on the leader, their deadlines.

Grants, revocations, attachments and checkpoints come from applied log entries. They use no clock, so they
have the same result on every member. Only the *primary*, the lessor of the Raft leader, has deadlines:
`promote` gives every lease one, `renew` moves it, and `expired` returns the leases whose revocation the
server should propose. Only an applied revocation removes a lease; the passage of time alone never does.

No call visits more than `rows_max` leases. After a promotion, deadlines are derived from the promotion time,
and `expired`, which is called on every tick, adds the leases to its queue in steps. A new lease's TTL also
starts only when it is queued, which can lengthen its first TTL but never shortens it.

The backend stores a `leasepb.Lease` for each lease: id, TTL and the remaining TTL at the last checkpoint. A
lease's keys are not stored here: each key's record names its lease, and the caller passes them to `load`.
"""

import math
from itertools import islice
from struct import Struct
from typing import TYPE_CHECKING, Final, Protocol
from zlib import crc32

from google.protobuf.message import DecodeError
from mypy_extensions import mypyc_attr

from etcdpy.foundation.collector import untracked
from etcdpy.proto.lease_pb2 import Lease as StoredLease
from etcdpy.state.lease.deadlines import Deadlines
from etcdpy.state.lease.errors import (
    LeaseError,
    LeaseExists,
    LeaseExpired,
    LeaseNotFound,
    LeaseTTLTooLarge,
    NotPrimary,
)
from etcdpy.state.lease.metrics import LeaseMetrics
from etcdpy.state.lease.stalls import Stalls
from etcdpy.storage.backend import Bucket

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

TTL_MAX_S: Final = 9_000_000_000
# Default for the maximum number of leases or queue entries that one call visits.
ROWS_MAX: Final = 1024
CHECKPOINT_INTERVAL_S: Final = 300
# A revocation that is not applied within etcd's request timeout is proposed again.
REVOKE_RETRY_S: Final = 7.0

NEVER: Final = math.inf
NO_LEASE: Final = 0

_LEASE_KEY: Final = Struct(">q")
_ID_AND_TTL: Final = Struct(">qq")
# Each member raises a TTL to 1.5 times its own election timeout, which is at most 50 s. So TTLs up to this
# one can rightly differ between members.
RAISED_TTL_MAX_S: Final = 75


class LeaseBackend(Protocol):
    """The part of the backend that the lessor uses."""

    def put(self, bucket: Bucket, key: bytes, value: bytes, /) -> None:
        """Write one row."""

    def delete(self, bucket: Bucket, key: bytes, /) -> None:
        """Delete one row."""

    def page(
        self, bucket: Bucket, start: bytes, end: bytes | None, rows_max: int, /
    ) -> tuple[list[tuple[bytes, bytes]], bytes | None]:
        """Return the first rows from `start` on, and the start of the next page or None."""


class Timing:
    """Timing state shared by all leases of a lessor, so that a leader change does not touch each lease.

    The garbage collector does not see leases, so it could not free a cycle through one. Therefore nothing
    in here, including `stalls`, may refer to the lessor or to a lease.

    Attributes:
        promotion: sequence number of the current promotion, or 0 if the lessor is not primary.
        resumed_at: the start of the TTL for leases that have not been renewed since the promotion.
    """

    def __init__(self) -> None:
        self.promotion = 0
        self.resumed_at = 0.0
        self.stalls = Stalls()


@mypyc_attr(acyclic=True)  # compiled, it then needs no header for the garbage collector
class Lease:
    """One lease. Only the lessor modifies it.

    Attributes:
        remaining_ttl: the remaining TTL at the last checkpoint, or 0 if there is none.
        ends_at: the deadline before any extension for stalls. Valid if `timed_in` is the current promotion.
        stall_mark: the total stall time when `ends_at` was set.
        expired_in: the number of the promotion during which the lease expired.
        keys: the attached keys. A dict is smaller than a set.
    """

    __slots__ = (
        "_timing",
        "ends_at",
        "expired_in",
        "id",
        "keys",
        "remaining_ttl",
        "stall_mark",
        "timed_in",
        "ttl",
    )

    def __init__(self, timing: Timing, lease_id: int, ttl: int, remaining_ttl: int = 0) -> None:
        self._timing = timing
        self.id = lease_id
        self.ttl = ttl
        self.remaining_ttl = remaining_ttl
        self.ends_at = NEVER
        self.stall_mark = 0.0
        self.timed_in = -1
        self.expired_in = -1
        self.keys: dict[bytes, None] = untracked({})
        untracked(self)

    @property
    def expires_at(self) -> float:
        """The deadline; `NEVER` unless the lessor is primary."""
        timing = self._timing
        if not timing.promotion:
            return NEVER
        if self.timed_in == timing.promotion:
            return self.ends_at + timing.stalls.extension_s(self.stall_mark, self.ttl)
        return timing.resumed_at + self.next_ttl + timing.stalls.extension_s(0.0, self.ttl)

    @property
    def has_expired(self) -> bool:
        """Whether the primary has decided to revoke the lease, which it does only after `expires_at`."""
        return self.expired_in == self._timing.promotion

    @property
    def next_ttl(self) -> int:
        """The TTL that a new primary gives to the lease."""
        return self.remaining_ttl if self.remaining_ttl > 0 else self.ttl

    def __repr__(self) -> str:
        return f"Lease(id={self.id:x}, ttl={self.ttl}, remaining={self.remaining_ttl}, keys={len(self.keys)})"


class Lessor:
    """All leases of one member. The leader's lessor is the *primary*, the only one with deadlines.

    Attributes:
        is_primary: whether the lessor has deadlines. True between `promote` and `demote`.
        lease_by_key: the lease id of each attached key. Only the lessor modifies it.
        digest: a checksum of the ids and TTLs of all loaded leases, which members compare.
        ttl_min_s: the minimum TTL. Shorter TTLs are raised to it.
        is_loading: whether stored leases or keys remain to be loaded. No entry may be applied until then.
        visited: the number of leases, keys and queue entries visited so far, for the simulator.
    """

    def __init__(
        self,
        backend: LeaseBackend,
        ttl_min_s: int,
        *,
        retry_s: float = REVOKE_RETRY_S,
        checkpoint_interval_s: int = CHECKPOINT_INTERVAL_S,
        metrics: LeaseMetrics | None = None,
        rows_max: int = ROWS_MAX,
    ) -> None:
        self._rows_max = rows_max
        self.visited = 0
        self.metrics = LeaseMetrics() if metrics is None else metrics
        self._backend = backend
        self.ttl_min_s = ttl_min_s
        self._retry_s = retry_s
        self._checkpoint_interval_s = checkpoint_interval_s
        self._leases: dict[int, Lease] = untracked({})
        self.lease_by_key: dict[bytes, int] = untracked({})
        self.digest = 0
        self.is_primary = False
        self._timing = Timing()
        self._promotions = 0
        self._unqueued: list[Lease] = []
        self._inherited = 0  # number of leading items in `_unqueued` that predate the promotion
        self._deadlines = Deadlines()
        self._checkpoints = Deadlines()
        self._checkpointing: set[int] = set()
        self._revoke_waiters: dict[int, list[Callable[[], None]]] = {}
        self._role_waiters: list[Callable[[], None]] = []
        self.is_loading = False
        self._loading: Iterator[None] = iter(())
        self._load_waiters: list[Callable[[], None]] = []

    # Loading.

    def load(self, attachments: Iterable[tuple[int, bytes]], replaced: Lessor | None = None) -> None:
        """Start loading the stored leases and attaching their keys. `load_some` does the work.

        Args:
            replaced: the lessor that a snapshot has replaced. Its `when_loaded` callbacks move to this one.
        """
        self.is_loading = True
        self._loading = self._read_stored(attachments)
        if replaced is not None:
            self._load_waiters, replaced._load_waiters = replaced._load_waiters, []

    def load_some(self) -> bool:
        """Load the next batch of leases or keys. Return whether there may be more.

        Raises:
            LeaseError: a stored lease is malformed, or a key's lease is missing.
        """
        rows = len(list(islice(self._loading, self._rows_max)))
        self.visited += rows
        if rows < self._rows_max:
            self.is_loading = False
            waiters, self._load_waiters = self._load_waiters, []
            for done in waiters:
                done()
        return self.is_loading

    def when_loaded(self, done: Callable[[], None]) -> None:
        """Call `done` when all stored leases and their keys have been read."""
        if self.is_loading:
            self._load_waiters.append(done)
        else:
            done()

    # Reads.

    def __len__(self) -> int:
        return len(self._leases)

    def lookup(self, lease_id: int) -> Lease | None:
        """Return the lease with this id, or None if there is none."""
        return self._leases.get(lease_id)

    def keys(self, lease_id: int) -> list[bytes]:
        """Return the keys attached to a lease, sorted."""
        self.visited += self.count_keys(lease_id)
        return sorted(self._get(lease_id).keys)

    def count_keys(self, lease_id: int) -> int:
        """Return the number of keys attached to a lease."""
        return len(self._get(lease_id).keys)

    def leases(self) -> list[Lease]:
        """Return all leases, in no particular order. The `Lease` objects are not copied."""
        return list(self._leases.values())

    def time_to_live(self, lease_id: int, now: float) -> int:
        """Return the remaining TTL in whole seconds (zero or less if expired). Only works on the primary."""
        lease = self._get(lease_id)
        self._check_primary()
        self._start_if_new(lease, now)
        return int(lease.expires_at - now)

    # Changes by applied log entries.

    def grant(self, lease_id: int, ttl: int) -> Lease:
        """Create a lease. A TTL below the minimum is rounded up to the minimum."""
        if lease_id == NO_LEASE:
            raise LeaseNotFound("lease id 0 means no lease")
        if ttl > TTL_MAX_S:
            raise LeaseTTLTooLarge(f"TTL {ttl} s is above {TTL_MAX_S} s")
        if lease_id in self._leases:
            raise LeaseExists(f"lease {lease_id:x} exists")
        lease = Lease(self._timing, lease_id, max(ttl, self.ttl_min_s))
        self._leases[lease_id] = lease
        self.digest += _digest_of(lease_id, lease.ttl)
        self.metrics.granted += 1
        self.metrics.ttls_s.observe(lease.ttl)
        self._persist(lease)
        if self.is_primary:
            lease.timed_in = self._timing.promotion
            self._unqueued.append(lease)
        return lease

    def revoke(self, lease_id: int) -> list[bytes]:
        """Remove a lease and return its keys, sorted. The caller has to delete the keys."""
        lease = self._get(lease_id)
        keys = sorted(lease.keys)
        self.visited += len(keys)
        for key in keys:
            del self.lease_by_key[key]
        del self._leases[lease_id]
        self.digest -= _digest_of(lease_id, lease.ttl)
        self.metrics.revoked += 1
        self._backend.delete(Bucket.LEASE, _LEASE_KEY.pack(lease_id))
        self._deadlines.forget(lease_id)
        self._checkpoints.forget(lease_id)
        self._call_waiters(lease_id)
        return keys

    def move_key(self, key: bytes, lease_id: int) -> None:
        """Attach `key` to the given lease, or detach the key if `lease_id` is 0."""
        previous = self.lease_by_key.get(key, NO_LEASE)
        if previous == lease_id:
            return
        if lease_id != NO_LEASE:
            self.attach(lease_id, key)
        else:
            self.detach(previous, key)

    def attach(self, lease_id: int, key: bytes) -> None:
        """Attach a key to a lease, detaching it from any previous lease."""
        lease = self._get(lease_id)
        previous = self.lease_by_key.get(key, NO_LEASE)
        if previous != NO_LEASE:
            self.detach(previous, key)
        lease.keys[key] = None
        self.lease_by_key[key] = lease_id

    def detach(self, lease_id: int, key: bytes) -> None:
        """Detach a key if it is attached to this lease. Do nothing if the lease does not exist."""
        if self.lease_by_key.get(key) != lease_id:
            return
        del self.lease_by_key[key]
        del self._leases[lease_id].keys[key]

    def checkpoint(self, lease_id: int, remaining: int, *, persist: bool = True) -> None:
        """Record the remaining TTL for the next leader, or clear it if 0. Unknown leases are ignored."""
        lease = self._leases.get(lease_id)
        if lease is None:
            return
        timing = self._timing
        if self.is_primary and lease.timed_in != timing.promotion:
            # Set the deadline now, because it would otherwise be derived from the new `remaining_ttl`.
            lease.timed_in = timing.promotion
            lease.stall_mark = 0.0
            lease.ends_at = timing.resumed_at + lease.next_ttl
        lease.remaining_ttl = remaining
        if persist:
            self._persist(lease)

    # Deadlines, on the leader.

    def promote(self, now: float, extend_s: float) -> None:
        """Become primary: set the deadline of each lease to `next_ttl` plus `extend_s` from now."""
        assert not self.is_loading, "promoted before the leases are loaded"
        self.is_primary = True
        self._timing.stalls = Stalls()
        self._promotions += 1
        timing = self._timing
        timing.promotion = self._promotions
        timing.resumed_at = now + extend_s
        self._deadlines.clear()
        self._checkpoints.clear()
        self._unqueued = untracked(self.leases())
        self._inherited = len(self._unqueued)
        self._call_role_waiters()

    def demote(self) -> None:
        """Stop being primary: clear all deadlines and run the `when_revoked` callbacks."""
        self.is_primary = False
        self._timing.promotion = 0
        # Keep the queues until the next promotion, because freeing them at once is slow.
        self._unqueued = []
        self._checkpointing.clear()
        for lease_id in list(self._revoke_waiters):
            self._call_waiters(lease_id)
        self._call_role_waiters()

    def when_role_changes(self, done: Callable[[], None]) -> None:
        """Call `done` after the next `promote` or `demote`."""
        self._role_waiters.append(done)

    def renew(self, lease_id: int, now: float) -> int:
        """Restart the TTL of a lease and return the TTL in seconds.

        If `has_checkpoint` is true, the caller must commit a checkpoint of 0 before confirming the renewal.
        Otherwise the next leader would use the old checkpoint and revoke the lease too early.
        """
        self._check_primary()
        lease = self._get(lease_id)
        if lease.has_expired:
            raise LeaseExpired(f"lease {lease_id:x} expired {now - lease.expires_at:.3f} s ago")
        self._start_ttl(lease, now)
        self.metrics.renewed += 1
        return lease.ttl

    @property
    def stalls(self) -> Stalls:
        """The stalls since the promotion, which extend the deadlines. The caller has to record them here."""
        return self._timing.stalls

    def expired(self, now: float, limit: int = ROWS_MAX, *, grace_s: float = 0.0) -> list[int]:
        """Return up to `limit` leases to revoke, earliest deadline first.

        A returned lease can no longer be renewed, and is returned again after the retry time. Leases that
        expired less than `grace_s` ago are skipped, because a renewal may have arrived but not been read yet.
        """
        if not self.is_primary:
            return []
        self._queue_some(now)
        due = now - grace_s
        deadlines = self._deadlines
        found: list[int] = []
        for _ in range(self._rows_max):
            if len(found) >= limit or not deadlines.has_due(due):
                break
            self.visited += 1
            lease_id = deadlines.pop()
            if lease_id is None:
                continue
            lease = self._leases[lease_id]
            expires_at = lease.expires_at
            if expires_at > due and not lease.has_expired:
                # Renewals and extensions do not update the queue, so reschedule the lease now.
                deadlines.schedule(lease_id, expires_at)
            else:
                lease.expired_in = self._timing.promotion
                found.append(lease_id)
        for lease_id in found:
            deadlines.schedule(lease_id, now + self._retry_s)
        return found

    @property
    def unqueued(self) -> int:
        """The number of leases that `expired` has not yet added to the deadline queue."""
        return len(self._unqueued)

    def may_have_expired(self, before: float) -> bool:
        """Return whether the deadline queue has any entry that is due at or before `before`."""
        return self.is_primary and self._deadlines.has_due(before)

    def has_checkpoints_due(self, now: float) -> bool:
        """Return whether `checkpoints_due` has leases to visit."""
        return self.is_primary and self._checkpoints.has_due(now)

    def checkpoints_due(self, now: float) -> list[tuple[int, int]]:
        """Return (lease id, remaining seconds) for the next batch of leases that need a checkpoint."""
        due: list[tuple[int, int]] = []
        for _ in range(self._rows_max):
            if not self.has_checkpoints_due(now):
                break
            self.visited += 1
            lease_id = self._checkpoints.pop()
            if lease_id is None:
                continue
            lease = self._leases[lease_id]
            remaining = math.ceil(lease.expires_at - now)
            if 0 < remaining < lease.ttl:
                due.append((lease_id, remaining))
                self._checkpointing.add(lease_id)
            self._schedule_checkpoint(lease, now)
        return due

    def checkpoints_applied(self) -> None:
        """Record that no checkpoint returned by `checkpoints_due` is still in flight."""
        self._checkpointing.clear()

    def has_checkpoint(self, lease: Lease) -> bool:
        """Return whether the lease has an applied or in-flight checkpoint of its remaining TTL."""
        return lease.remaining_ttl != 0 or lease.id in self._checkpointing

    def when_revoked(self, lease_id: int, done: Callable[[], None]) -> None:
        """Call `done` as soon as the lease is gone or the lessor is not primary, which may be at once."""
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

    def _call_role_waiters(self) -> None:
        waiters, self._role_waiters = self._role_waiters, []
        for done in waiters:
            done()

    def _queue_some(self, now: float) -> None:
        """Queue the next batch of leases: new ones first, then those that predate the promotion."""
        for _ in range(min(self._rows_max, len(self._unqueued))):
            self.visited += 1
            lease = self._unqueued.pop()
            not_before = 0.0
            if len(self._unqueued) < self._inherited:
                # Keep the promotion's extension even if the lease was renewed here, because the former leader
                # may still confirm a later renewal.
                self._inherited -= 1
                not_before = self._timing.resumed_at + lease.next_ttl
            if self._leases.get(lease.id) is lease:
                self._start_if_new(lease, now)
                self._deadlines.schedule(lease.id, max(lease.expires_at, not_before))
                self._schedule_checkpoint(lease, now)

    def _start_if_new(self, lease: Lease, now: float) -> None:
        if lease.timed_in == self._timing.promotion and lease.ends_at == NEVER:
            self._start_ttl(lease, now)

    def _start_ttl(self, lease: Lease, now: float) -> None:
        timing = self._timing
        lease.timed_in = timing.promotion
        lease.ends_at = now + lease.ttl
        lease.stall_mark = timing.stalls.mark(now)

    def _schedule_checkpoint(self, lease: Lease, now: float) -> None:
        # Schedule a checkpoint even if the lease would expire first, because renewals do not schedule any.
        if lease.ttl > self._checkpoint_interval_s:
            self._checkpoints.schedule(lease.id, now + self._checkpoint_interval_s)

    def _persist(self, lease: Lease) -> None:
        stored = StoredLease(ID=lease.id, TTL=lease.ttl, RemainingTTL=lease.remaining_ttl)
        self._backend.put(Bucket.LEASE, _LEASE_KEY.pack(lease.id), stored.SerializeToString())

    def _read_stored(self, attachments: Iterable[tuple[int, bytes]]) -> Iterator[None]:
        """Load the stored leases and attach their keys, yielding after each lease and each key."""
        start: bytes | None = b""
        while start is not None:
            rows, start = self._backend.page(Bucket.LEASE, start, None, self._rows_max)
            for key, value in rows:
                self._restore(key, value)
                yield None
        for lease_id, key in attachments:
            self.attach(lease_id, key)
            yield None

    def _restore(self, key: bytes, value: bytes) -> None:
        try:
            stored = StoredLease.FromString(value)
        except DecodeError as error:
            raise LeaseError(f"stored lease {key.hex()} cannot be read: {error}") from error
        if stored.ID == NO_LEASE or _LEASE_KEY.pack(stored.ID) != key:
            raise LeaseError(f"stored lease {key.hex()} has the id {stored.ID:x}")
        ttl = max(stored.TTL, self.ttl_min_s)
        self._leases[stored.ID] = Lease(self._timing, stored.ID, ttl, stored.RemainingTTL)
        self.digest += _digest_of(stored.ID, ttl)


def _digest_of(lease_id: int, ttl: int) -> int:
    return crc32(_ID_AND_TTL.pack(lease_id, max(ttl, RAISED_TTL_MAX_S)))
