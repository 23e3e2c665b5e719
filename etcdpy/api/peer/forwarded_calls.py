"""Queue the requests that a member forwards to the leader, and retry them until a response is final.

Requests wait here for a free connection, so that a stalled leader does not cause one new connection per
request. Lease renewals go to an etcdpy leader in batches (`server.interfaces.renewal_batches`). A leader
that does not support the batch endpoint gets one renewal per request. When the leader changes, in-flight
requests are cancelled and resent to the new leader, because the former one may be frozen.

All of these requests are safe to retry: a second renewal only extends the lease, LeaseTimeToLive only reads,
and a second promotion is refused because the member is no longer a learner.
"""

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple, Protocol

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.interfaces import renewal_batches
from etcdpy.server.interfaces.errors import CallerCanceled, NoLeader, Timeout
from etcdpy.server.interfaces.proposals import Done, Proposer, Result
from etcdpy.server.process.descriptors import peer_connections_max
from etcdpy.state.lease import LeaseNotFound
lazy from etcdpy.server.member.member import Member

RENEW = "/leases"
RETRY_PAUSE_S = 0.05
# Maximum renewal batches in flight. Further renewals wait, which makes the next batch larger.
BATCHES_MAX = 4
# Target rate of unbatched requests. The in-flight limit is this rate times the shortest round-trip time.
REQUESTS_PER_SECOND = 20_000
REQUESTS_MIN = 32
REQUESTS_MAX = 1024
# The limit on concurrent connection attempts is this number or a quarter of the in-flight requests, whichever
# is greater. More TLS handshakes would burden a leader that is already slow.
DIALS_MIN = 4
# A request counts as slow once it takes this much longer than a round trip. For example, it may be waiting
# for its lease to be revoked. Each slow request raises the in-flight limit, up to `REQUESTS_MAX`.
SLOW_S = 0.25
# Statuses that do not show whether the leader supports batches. 0 means no response.
_TEMPORARY_STATUSES = frozenset({0, 500, 502, 503, 504})


class Post(NamedTuple):
    """A request to the leader. `token` is the auth token of the client."""

    path: str
    data: bytes
    token: str = ""


class LeaderLink(Protocol):
    """Sends requests to a member. `peer.calls` implements it."""

    def post[T](
        self,
        member_id: int,
        request: Post,
        parse: Callable[[int, bytes], T | None],
        timeout_s: float,
        done: Callable[[T | None], None],
    ) -> Callable[[], object]:
        """Send a request, and call `done` with the parsed response or None. Return a cancel function."""

    def spare_connections(self, member_id: int) -> int:
        """Return the number of idle connections to a member, minus the number still being opened."""

    def call_later(self, delay_s: float, callback: Callable[[], None]) -> None:
        """Run a callback after a delay."""


class _Single(NamedTuple):
    deadline: float
    done: Done
    request: Post
    parse: Callable[[int, bytes], Result | None]
    proposer: Proposer | None = None


class _Renewal(NamedTuple):
    deadline: float
    done: Done
    lease_id: int


class _Attempt:
    """An in-flight request to the leader. `repeat` puts its contents back into the queue."""

    __slots__ = ("cancel", "is_slow", "repeat", "sent_at")

    def __init__(self, sent_at: float, repeat: Callable[[], None]) -> None:
        self.sent_at = sent_at
        self.repeat = repeat
        self.is_slow = False
        self.cancel: Callable[[], object]


class ForwardedCalls:
    """Forwards one member's requests to the leader, with queueing, batching and retries."""

    def __init__(self, member: Member, link: LeaderLink) -> None:
        self._member = member
        self._link = link
        self._requests_max = min(REQUESTS_MAX, peer_connections_max() * 3 // 4)
        self._singles: deque[_Single] = deque()
        self._renewals: deque[_Renewal] = deque()
        # These dictionaries serve as ordered sets, with the oldest attempt first.
        self._sent_singles: dict[_Attempt, None] = {}
        self._sent_batches: dict[_Attempt, None] = {}
        self._slow_singles = 0
        self._is_scheduled = False
        self._has_timer = False
        self._leader_id = 0
        self._takes_batches = True
        self._round_trip_s: float | None = None

    def send(
        self,
        request: Post,
        parse: Callable[[int, bytes], Result | None],
        done: Done,
        proposer: Proposer | None = None,
    ) -> None:
        """Send a request, retrying until `parse` returns a result or the request timeout expires."""
        member = self._member
        self._singles.append(
            _Single(member.clock() + member.request_timeout_s, done, request, parse, proposer)
        )
        self._schedule()

    def renew_lease(self, lease_id: int, done: Done) -> None:
        """Renew a lease, batched with the other renewals in this event loop iteration."""
        member = self._member
        self._renewals.append(_Renewal(member.clock() + member.request_timeout_s, done, lease_id))
        self._schedule()

    def leader_changed(self, leader_id: int) -> None:
        """Cancel the in-flight requests to the former leader, and requeue them for the new one."""
        if leader_id == self._leader_id:
            return
        self._leader_id = leader_id
        self._takes_batches = True
        self._round_trip_s = None
        attempts = [*self._sent_batches, *self._sent_singles]
        self._sent_batches.clear()
        self._sent_singles.clear()
        self._slow_singles = 0
        for attempt in reversed(attempts):
            attempt.cancel()
            attempt.repeat()
        if self._singles or self._renewals:
            self._schedule()

    # Sending.

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self._link.call_later(0, self._on_scheduled)

    def _on_scheduled(self) -> None:
        self._is_scheduled = False
        self._send_queued()

    def _on_timer(self) -> None:
        self._has_timer = False
        slow_before = self._member.clock() - SLOW_S - (self._round_trip_s or 0.0)
        for attempt in self._sent_singles:
            if attempt.sent_at < slow_before and not attempt.is_slow:
                attempt.is_slow = True
                self._slow_singles += 1
        self._send_queued()

    def _send_queued(self) -> None:
        self.leader_changed(self._member.leader_id)
        now = self._member.clock()
        singles = self._singles
        renewals = self._renewals
        while self._leader_id and self._takes_batches and len(self._sent_batches) < BATCHES_MAX:
            batch = self._take(renewals, renewal_batches.RENEWALS_MAX, now)
            if not batch:
                break
            self._send_batch(batch, now)
        if self._leader_id and singles:
            for single in self._take(singles, self._free_requests(), now):
                self._send_single(single, now)
        if self._leader_id and not self._takes_batches:
            for renewal in self._take(renewals, self._free_requests(), now):
                self._send_single(_as_single(renewal), now)
        self._take(singles, 0, now)
        self._take(renewals, 0, now)
        if (singles or renewals) and not self._has_timer:
            self._has_timer = True
            self._link.call_later(RETRY_PAUSE_S, self._on_timer)

    def _free_requests(self) -> int:
        """Return how many more unbatched requests may be sent now.

        Each slow request raises the limit by two, so that slow requests cannot block the queue for long.
        """
        needed = max(REQUESTS_MIN, int(REQUESTS_PER_SECOND * (self._round_trip_s or 0.0)))
        sent = len(self._sent_singles)
        connections = self._link.spare_connections(self._leader_id) + max(DIALS_MIN, sent // 4)
        return min(needed + 2 * self._slow_singles - sent, self._requests_max - sent, connections)

    def _take(self, queue: deque[Any], count: int, now: float) -> list[Any]:
        """Dequeue and return up to `count` requests. Fail timed-out requests at the front of the queue."""
        taken: list[Any] = []
        while queue:
            if queue[0].deadline <= now:
                queue.popleft().done(Result(error=Timeout() if self._leader_id else NoLeader()))
            elif len(taken) < count:
                taken.append(queue.popleft())
            else:
                break
        return taken

    def _send_single(self, single: _Single, now: float) -> None:
        if single.proposer is not None and single.proposer.is_abandoned:
            single.done(Result(error=CallerCanceled()))
            return
        attempt = _Attempt(now, partial(self._singles.appendleft, single))

        def answered(result: Result | None) -> None:
            del self._sent_singles[attempt]
            self._slow_singles -= attempt.is_slow
            if result is None:
                self._repeat_later(attempt)
                return
            took_s = self._member.clock() - now
            if not attempt.is_slow and (self._round_trip_s is None or took_s < self._round_trip_s):
                self._round_trip_s = took_s
            single.done(result)
            if self._singles or self._renewals:
                self._schedule()

        self._sent_singles[attempt] = None
        timeout_s = single.deadline - now
        attempt.cancel = self._link.post(self._leader_id, single.request, single.parse, timeout_s, answered)

    def _send_batch(self, batch: list[_Renewal], now: float) -> None:
        attempt = _Attempt(now, partial(self._renewals.extendleft, batch[::-1]))

        def parse(status: int, body: bytes) -> tuple[int, ...] | None:
            """Return each renewal's TTL, () if the leader does not support batches, or None to retry."""
            if status in _TEMPORARY_STATUSES:
                return None
            ttls = renewal_batches.decode(body) if status == 200 else None
            return ttls if ttls is not None and len(ttls) == len(batch) else ()

        def answered(ttls: tuple[int, ...] | None) -> None:
            del self._sent_batches[attempt]
            if ttls is None:
                self._repeat_later(attempt)
                return
            if ttls:
                self._finish_batch(batch, ttls)
            else:
                self._takes_batches = False
                attempt.repeat()
            if self._singles or self._renewals:
                self._schedule()

        self._sent_batches[attempt] = None
        request = Post(renewal_batches.PATH, renewal_batches.encode([renewal.lease_id for renewal in batch]))
        attempt.cancel = self._link.post(self._leader_id, request, parse, batch[0].deadline - now, answered)

    def _finish_batch(self, batch: list[_Renewal], ttls: tuple[int, ...]) -> None:
        for renewal, ttl in zip(batch, ttls, strict=True):
            if ttl > 0:
                renewal.done(Result(pb.LeaseKeepAliveResponse(ID=renewal.lease_id, TTL=ttl)))
            else:
                self._singles.append(_as_single(renewal))

    def _repeat_later(self, attempt: _Attempt) -> None:
        def repeat() -> None:
            attempt.repeat()
            self._schedule()

        self._link.call_later(RETRY_PAUSE_S, repeat)


def _as_single(renewal: _Renewal) -> _Single:
    """Convert a renewal to an unbatched request, in the form that etcd uses."""

    def parse(status: int, body: bytes) -> Result | None:
        if status == 404:
            return Result(error=LeaseNotFound(f"lease {renewal.lease_id:x}"))
        return Result(pb.LeaseKeepAliveResponse.FromString(body)) if status == 200 else None

    data = pb.LeaseKeepAliveRequest(ID=renewal.lease_id).SerializeToString()
    return _Single(renewal.deadline, renewal.done, Post(RENEW, data), parse)
