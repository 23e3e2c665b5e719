"""Queues the requests that a member forwards to the leader, and repeats them until a response is final.

Requests wait here for a connection, so that a pause of the leader does not open one for each of them.
Renewals go to an etcdpy leader in batches (`server.renewal_batches`). A leader that does not know the path of
batches takes one renewal per request, like all other requests. When the leader changes, the requests on their
way are cancelled and sent to the new one, because the former leader may be frozen.

Repeating is harmless for each of these requests: a second renewal only extends the lease, LeaseTimeToLive
only reads, and a second promotion is refused because the member is no learner any more.
"""

from __future__ import annotations

from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, TypeVar

from etcdpy.lease import LeaseNotFound
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server import renewal_batches
from etcdpy.server.descriptors import peer_connections_max
from etcdpy.server.errors import NoLeader, Timeout
from etcdpy.server.proposals import Result

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.server.member import Member
    from etcdpy.server.proposals import Done

T = TypeVar("T")

RENEW = "/leases"
RETRY_PAUSE_S = 0.05
# Batches on their way. Further renewals wait for one of them, and so make the next batch larger.
BATCHES_MAX = 4
# Single requests on their way: enough for this many per second at the leader's shortest round trip.
REQUESTS_PER_SECOND = 20_000
REQUESTS_MIN = 32
REQUESTS_MAX = 1024
# Connections that are opened at a time: this many, or a quarter of the requests on their way. More TLS
# handshakes would slow down a leader that is slow already.
DIALS_MIN = 4
# A request that takes this much longer than a round trip waits for something, such as the end of its lease.
SLOW_S = 0.25
# Responses to a batch that say nothing about the leader's support for batches; 0 is no response.
_TEMPORARY_STATUSES = frozenset({0, 500, 502, 503, 504})


class Post(NamedTuple):
    """A request to the leader. `token` is the auth token of the client."""

    path: str
    data: bytes
    token: str = ""


class LeaderLink(Protocol):
    """Sends requests to a member. `peer.calls` implements it."""

    def post(
        self,
        member_id: int,
        request: Post,
        parse: Callable[[int, bytes], T | None],
        timeout_s: float,
        done: Callable[[T | None], None],
    ) -> Callable[[], object]:
        """Call `done` later with the parsed response, or with None. Return a function that cancels this."""

    def spare_connections(self, member_id: int) -> int:
        """Return the number of idle connections to a member, minus those that are being opened."""

    def call_later(self, delay_s: float, callback: Callable[[], None]) -> None:
        """Run a callback after a delay."""


class _Single(NamedTuple):
    deadline: float
    done: Done
    request: Post
    parse: Callable[[int, bytes], Result | None]


class _Renewal(NamedTuple):
    deadline: float
    done: Done
    lease_id: int


class _Attempt:
    """A request to the leader that has no response yet. `repeat` queues its contents again."""

    __slots__ = ("cancel", "is_slow", "repeat", "sent_at")

    def __init__(self, sent_at: float, repeat: Callable[[], None]) -> None:
        self.sent_at = sent_at
        self.repeat = repeat
        self.is_slow = False
        self.cancel: Callable[[], object]


class ForwardedCalls:
    """The requests of one member that wait for a response of the leader."""

    def __init__(self, member: Member, link: LeaderLink) -> None:
        self._member = member
        self._link = link
        self._requests_max = min(REQUESTS_MAX, peer_connections_max() * 3 // 4)
        self._singles: deque[_Single] = deque()
        self._renewals: deque[_Renewal] = deque()
        # Dictionaries as ordered sets, the oldest attempt first.
        self._sent_singles: dict[_Attempt, None] = {}
        self._sent_batches: dict[_Attempt, None] = {}
        self._slow_singles = 0
        self._is_scheduled = self._has_timer = False
        self._leader_id = 0
        self._takes_batches = True
        self._round_trip_s: float | None = None

    def send(self, request: Post, parse: Callable[[int, bytes], Result | None], done: Done) -> None:
        """Repeat a request until `parse` returns a result or the request timeout has passed."""
        member = self._member
        self._singles.append(_Single(member.clock() + member.request_timeout_s, done, request, parse))
        self._schedule()

    def renew(self, lease_id: int, done: Done) -> None:
        """Renew a lease, together with the others of this iteration of the event loop."""
        member = self._member
        self._renewals.append(_Renewal(member.clock() + member.request_timeout_s, done, lease_id))
        self._schedule()

    def leader_changed(self, leader_id: int) -> None:
        """Send the requests that are on their way to another member again."""
        if leader_id == self._leader_id:
            return
        self._leader_id, self._takes_batches, self._round_trip_s = leader_id, True, None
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
        singles, renewals = self._singles, self._renewals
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
        """Return how many more single requests may be sent.

        Each slow one makes room for two others, so that even many of them do not hold up the queue for long.
        """
        needed = max(REQUESTS_MIN, int(REQUESTS_PER_SECOND * (self._round_trip_s or 0.0)))
        sent = len(self._sent_singles)
        connections = self._link.spare_connections(self._leader_id) + max(DIALS_MIN, sent // 4)
        return min(needed + 2 * self._slow_singles - sent, self._requests_max - sent, connections)

    def _take(self, queue: deque[Any], count: int, now: float) -> list[Any]:
        """Remove and return up to `count` requests. Fail those at the front whose time is over."""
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
            """Return a TTL for each renewal, or nothing if the leader does not take batches."""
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
        request = Post(renewal_batches.PATH, renewal_batches.encode([one.lease_id for one in batch]))
        attempt.cancel = self._link.post(self._leader_id, request, parse, batch[0].deadline - now, answered)

    def _finish_batch(self, batch: list[_Renewal], ttls: tuple[int, ...]) -> None:
        for renewal, ttl in zip(batch, ttls, strict=True):
            if ttl > 0:
                renewal.done(Result(pb.LeaseKeepAliveResponse(ID=renewal.lease_id, TTL=ttl)))
            elif ttl == renewal_batches.NOT_FOUND:
                renewal.done(Result(error=LeaseNotFound(f"lease {renewal.lease_id:x}")))
            else:
                self._singles.append(_as_single(renewal))

    def _repeat_later(self, attempt: _Attempt) -> None:
        def repeat() -> None:
            attempt.repeat()
            self._schedule()

        self._link.call_later(RETRY_PAUSE_S, repeat)


def _as_single(renewal: _Renewal) -> _Single:
    """Return a renewal as etcd forwards it."""

    def parse(status: int, body: bytes) -> Result | None:
        if status == 404:
            return Result(error=LeaseNotFound(f"lease {renewal.lease_id:x}"))
        return Result(pb.LeaseKeepAliveResponse.FromString(body)) if status == 200 else None

    data = pb.LeaseKeepAliveRequest(ID=renewal.lease_id).SerializeToString()
    return _Single(renewal.deadline, renewal.done, Post(RENEW, data), parse)
