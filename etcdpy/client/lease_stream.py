"""Keeps the client's leases alive over one stream, and decides whether a lease is held.

A lease is held until its TTL has elapsed on `clock`, counted from when the last confirmed renewal was *sent*.
The server cannot have started counting earlier, so a client never treats a lease as held after the cluster
has expired it. A lease is lost earlier if the server reports that it does not exist. A forked child never
holds its parent's leases. A lost lease stays lost. The same rules apply to locks and elections.

`LeaseStream.find_loss` evaluates these rules on every call. It does not depend on the background coroutines,
which only renew leases and wake waiters.
"""

import heapq
import math
import os
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final
from weakref import WeakValueDictionary

import grpc

from etcdpy.client import rpcs
from etcdpy.client.errors import DeadlineExceeded, EtcdError, ForkError, LeaseNotFound
from etcdpy.client.transport.persistent_stream import PersistentStream
from etcdpy.foundation.systems import BOOT_CLOCK
from etcdpy.proto import rpc_pb2 as pb
lazy from etcdpy.client.transport import Condition
lazy from etcdpy.client.transport.caller import Caller

RENEWALS_PER_TTL: Final = 3
# Longest sleep before `clock` is checked again, because timers stop while the machine is suspended.
WAIT_S_MAX: Final = 1.0
# The server answers the renewal of an expired lease with this TTL or less.
_TTL_GONE: Final = 0
TEXT_NOT_FOUND: Final = "etcdserver: requested lease not found"


def clock() -> float:
    """Return seconds on a monotonic clock that also counts while the machine is suspended."""
    return time.monotonic() if BOOT_CLOCK is None else time.clock_gettime(BOOT_CLOCK)


@dataclass(slots=True, weakref_slot=True, eq=False)
class LeaseState:
    """One lease that is kept alive. All times are on `clock`."""

    id: int
    ttl_s: int = 0
    deadline: float = 0.0
    next_renewal: float = 0.0
    pid: int = field(default_factory=os.getpid)
    handles: list[LeaseHandle] = field(default_factory=list)
    is_gone: bool = False
    """Whether the lease no longer exists on the server, or is about to be revoked."""
    check_at: float = math.inf
    """The time of the lease's entry in the timer's heap. Entries with another time are obsolete."""

    @property
    def due_at(self) -> float:
        """The time of the next renewal or of the expiry, whichever is earlier."""
        return min(self.next_renewal, self.deadline)

    def confirm(self, sent_at: float, ttl_s: int) -> None:
        """Record that the server granted or renewed the lease in response to a request sent at `sent_at`."""
        # If the TTL has shrunk, discard the times computed from the old TTL. Assign each attribute only once,
        # because other threads read them without the lock.
        has_shrunk = ttl_s < self.ttl_s
        deadline = 0.0 if has_shrunk else self.deadline
        next_renewal = 0.0 if has_shrunk else self.next_renewal
        self.deadline = max(deadline, sent_at + ttl_s)
        self.next_renewal = max(next_renewal, sent_at + ttl_s / RENEWALS_PER_TTL)
        self.ttl_s = ttl_s


@dataclass(slots=True, eq=False)
class LeaseHandle:
    """The state of one `Lease` object. Several objects can keep the same lease alive."""

    lease: LeaseState
    changed: Condition
    is_renewed: bool = True
    is_released: bool = False
    """Whether the user has stopped the renewals through this handle."""
    is_given_up: bool = False
    """Whether the user has started to revoke the lease through this handle."""
    is_revoked: bool = False
    """Whether the user has revoked the lease through this handle, which does not count as a loss."""
    is_end_known: bool = False
    """Whether the user has been told of the loss, or has revoked the lease through its client."""
    loss_error: EtcdError | None = None
    """Why the lease was lost. Read it through `LeaseStream.find_loss`."""
    on_lost: list[Callable[[], object]] = field(default_factory=list)
    """The user's callbacks for the loss of the lease."""
    on_end: list[Callable[[], None]] = field(default_factory=list)
    """The client's own callbacks, called with the lock held when the renewals end for any reason."""


@dataclass(slots=True)
class ReceiptLease:
    """The lease for receipt keys, which make recent writes safe to retry. It is never renewed."""

    id: int = 0
    usable_until: float = 0.0
    uses: int = 0


class LeaseStream(PersistentStream[pb.LeaseKeepAliveRequest, pb.LeaseKeepAliveResponse]):
    """Renews all leases of a client, three times per TTL."""

    def __init__(self, caller: Caller) -> None:
        super().__init__(caller, rpcs.LEASE_KEEP_ALIVE, "lease")
        self._leases: dict[int, LeaseState] = {}
        self._released: WeakValueDictionary[int, LeaseState] = WeakValueDictionary()
        """Released leases. They are no longer renewed, but still count as held until their TTL runs out."""
        self.receipts = ReceiptLease()
        self._sent_at: dict[int, deque[float]] = {}
        """The send times of the unanswered renewals on this stream, by lease id."""
        self._last_response_at = 0.0
        self._checks: list[tuple[float, int]] = []
        """A heap of times and lease ids, so that the timer visits only the leases that are due."""
        self._is_timer_running = False
        self._changed = caller.transport.new_condition(self.lock)
        self._is_timer_woken = False

    # Methods for `BaseLease`.

    def add(self, lease_id: int, ttl_s: int, granted_at: float) -> LeaseHandle:
        """Start renewing a lease. `granted_at` is when its last grant or renewal was sent. Raises Closed."""
        with self.lock:
            self.ensure_running()
            lease = self._find_held(lease_id) or LeaseState(lease_id)
            self._leases[lease_id] = lease
            self._released.pop(lease_id, None)
            lease.confirm(granted_at, ttl_s)
            handle = LeaseHandle(lease, self.caller.transport.new_condition(self.lock))
            lease.handles.append(handle)
            if not self._is_timer_running:
                self.caller.transport.run_in_background(self._run_timer(), "lease-timer")
                self._is_timer_running = True
            lease.check_at = math.inf  # a released lease may have no entry anymore
            self._schedule(lease)
            return handle

    def confirm(self, lease_id: int, ttl_s: int, sent_at: float) -> None:
        """Record a renewal that was sent outside this stream."""
        with self.lock:
            if (lease := self._find_held(lease_id)) is not None:
                lease.confirm(sent_at, ttl_s)
                self._schedule(lease)

    def _find_held(self, lease_id: int) -> LeaseState | None:
        self.expire_if_due(lease_id)
        released = self._released.get(lease_id)
        if released is not None and clock() < released.deadline:
            return released
        return self._leases.get(lease_id)

    def find_loss(self, handle: LeaseHandle) -> EtcdError | None:
        """Return why the lease is lost, or None if it is not. Takes no lock; safe from any thread."""
        if handle.loss_error is None:
            lease = handle.lease
            if lease.pid != os.getpid():
                handle.loss_error = ForkError(f"lease {lease.id:x} belongs to the parent process")
            elif clock() >= lease.deadline and not handle.is_revoked:
                last_error = f": {self.last_error}" if self.last_error is not None else ""
                text = f"lease {lease.id:x} was not renewed within its {lease.ttl_s} s{last_error}"
                handle.loss_error = DeadlineExceeded(text, grpc.StatusCode.DEADLINE_EXCEEDED)
            elif lease.is_gone and not handle.is_given_up:
                handle.loss_error = LeaseNotFound(TEXT_NOT_FOUND, grpc.StatusCode.NOT_FOUND)
        return handle.loss_error

    def is_held(self, handle: LeaseHandle) -> bool:
        """Return whether the lease is neither lost nor being revoked. Safe from any thread."""
        return self.find_loss(handle) is None and not handle.is_given_up

    def expire_if_due(self, lease_id: int) -> None:
        """If the lease has just been lost, stop its renewals and notify its users."""
        with self.lock:
            lease = self._leases.get(lease_id)
            if lease is not None and (error := next(filter(None, map(self.find_loss, lease.handles)), None)):
                self._mark_lost(lease, error)

    def expect_end(self, lease_id: int) -> None:
        """Record that the user is about to revoke a lease. An earlier loss still has to be reported."""
        with self.lock:
            if (lease := self._leases.get(lease_id)) is not None:
                for handle in lease.handles:
                    handle.is_end_known |= self.find_loss(handle) is None

    def mark_gone(self, lease_id: int) -> None:
        """Record that the lease no longer exists on the server, or is about to be revoked."""
        with self.lock:
            if (lease := self._leases.get(lease_id) or self._released.pop(lease_id, None)) is not None:
                lease.is_gone = True
                self._mark_lost(lease, LeaseNotFound(TEXT_NOT_FOUND, grpc.StatusCode.NOT_FOUND))

    def remove(self, handle: LeaseHandle) -> None:
        """Detach a handle from its lease. Stop renewing the lease if this was its last handle."""
        with self.lock:
            if handle.lease.pid != os.getpid():
                return
            self.expire_if_due(handle.lease.id)
            if not handle.is_renewed:
                return
            handle.is_released = True
            self._end_renewals(handle)
            handle.lease.handles.remove(handle)
            if not handle.lease.handles:
                self._released[handle.lease.id] = self._leases.pop(handle.lease.id)
                self._wake_timer()
                self.close_if_idle()

    # Hooks of `PersistentStream`.

    def is_needed(self) -> bool:
        return bool(self._leases)

    def on_open(self) -> None:
        # Renewing again is harmless: a duplicate or late renewal can only extend the lease.
        self._sent_at.clear()
        now = clock()
        for lease in self._leases.values():
            if now < lease.deadline:
                self._renew(lease, now)

    def on_response(self, response: pb.LeaseKeepAliveResponse) -> None:
        self.confirm_token()
        self._last_response_at = clock()
        times = self._sent_at.get(response.ID)
        if times is None:
            return
        sent_at = times.popleft()
        if not times:
            del self._sent_at[response.ID]
        self.expire_if_due(response.ID)  # a late response must not revive an expired lease
        if response.TTL <= _TTL_GONE:
            self.mark_gone(response.ID)
        elif (lease := self._leases.get(response.ID)) is not None:
            lease.confirm(sent_at, response.TTL)
            self._schedule(lease)

    def on_failure(self, error: EtcdError) -> None:
        for lease in list(self._leases.values()):
            self._mark_lost(lease, error)

    def after_fork(self) -> None:
        """Forget the parent's leases, without running their callbacks."""
        super().after_fork()
        self._leases = {}
        self._released = WeakValueDictionary()
        self._is_timer_running = False

    # The timer.

    async def _run_timer(self) -> None:
        """Renew leases when they are due and mark expired ones as lost, until no lease is left."""
        try:
            while (wait_s := self._renew_due_leases()) is not None:
                await self._changed.wait_for(lambda: self._is_timer_woken, min(wait_s, WAIT_S_MAX))
        except BaseException as error:
            with self.lock:
                self._is_timer_running = False
                self.on_failure(self.background_error(error))
            raise

    def _renew_due_leases(self) -> float | None:
        """Renew due leases. Return seconds until the next renewal or expiry, or None if no lease is left."""
        with self.lock:
            self._is_timer_woken = False
            now = clock()
            for lease in self._pop_checks(now):
                if now >= lease.due_at:
                    self.expire_if_due(lease.id)
                    if lease.id not in self._leases:
                        continue
                    self._leave_silent_member(lease, now)
                    self._renew(lease, now)
                self._schedule(lease)
            if not self._leases:
                self._is_timer_running = False
                self.close_if_idle()
                return None
            return max(self._checks[0][0] - now, 0.0)

    def _pop_checks(self, now: float) -> list[LeaseState]:
        """Remove the entries up to `now` from the heap, and return their leases."""
        if len(self._checks) > 2 * len(self._leases):  # most entries are obsolete
            self._checks = sorted((lease.check_at, lease.id) for lease in self._leases.values())
        leases = []
        while self._checks and self._checks[0][0] <= now:
            check_at, lease_id = heapq.heappop(self._checks)
            if (lease := self._leases.get(lease_id)) is not None and lease.check_at == check_at:
                lease.check_at = math.inf
                leases.append(lease)
        return leases

    def _schedule(self, lease: LeaseState) -> None:
        """Make the timer check the lease no later than when it is due."""
        if (due_at := lease.due_at) < lease.check_at:
            lease.check_at = due_at
            heapq.heappush(self._checks, (due_at, lease.id))
            if self._checks[0][0] == due_at:
                self._wake_timer()

    def _leave_silent_member(self, lease: LeaseState, now: float) -> None:
        """Move to the next endpoint if nothing has arrived since the previous renewal was sent.

        A third of the TTL remains at that point. Keepalive pings would detect a frozen member too late for
        short leases.
        """
        times = self._sent_at.get(lease.id)
        if times is None or len(self.caller.endpoints) == 1:
            return
        if self._last_response_at < times[0] and now >= times[0] + lease.ttl_s / RENEWALS_PER_TTL:
            self.reopen()

    def _renew(self, lease: LeaseState, now: float) -> None:
        lease.next_renewal = now + lease.ttl_s / RENEWALS_PER_TTL
        if self._stream is not None:
            self._sent_at.setdefault(lease.id, deque()).append(now)
            self.send(pb.LeaseKeepAliveRequest(ID=lease.id))

    def _wake_timer(self) -> None:
        """Wake the timer, so that it recomputes its next wait."""
        self._is_timer_woken = True
        self._changed.notify()

    def _mark_lost(self, lease: LeaseState, error: EtcdError) -> None:
        self._leases.pop(lease.id, None)
        self._wake_timer()
        self.close_if_idle()
        for handle in lease.handles:
            handle.loss_error = self.find_loss(handle) or error
        for handle in lease.handles:
            self._end_renewals(handle)
            callbacks, handle.on_lost = handle.on_lost, []
            for callback in callbacks:
                self.caller.transport.start_callback(callback)

    def _end_renewals(self, handle: LeaseHandle) -> None:
        handle.is_renewed = False
        handle.changed.notify()
        for callback in list(handle.on_end):
            callback()
