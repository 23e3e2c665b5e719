"""The state shared by all connections of a client port: the connection registry and the limits.

A connection is registered as soon as it is accepted, before its TLS handshake or its first byte. The
connection limit therefore also covers clients that never send anything.
"""

import asyncio
from dataclasses import dataclass
from functools import partial
from heapq import nsmallest
from math import inf
from typing import TYPE_CHECKING, Final, Protocol, cast

from etcdpy.api.rpc.grpc.backpressure import REQUEST_TOO_SLOW, STALL_S
from etcdpy.api.rpc.port.connection import Connection, FlushQueue, peer_name
from etcdpy.api.rpc.port.overload_report import OverloadReport, Reason
from etcdpy.config.logs.logger import Logger
from etcdpy.foundation.metrics import Family
from etcdpy.net.connection_memory import ConnectionMemory
from etcdpy.net.http1.connection import ServerConnection
from etcdpy.server.interfaces.scheduler import Work

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from etcdpy.api.rpc.grpc.backpressure import Client
    from etcdpy.api.rpc.grpc.call import Call
    from etcdpy.api.rpc.grpc.request_headers import Routes
    from etcdpy.api.rpc.grpc.router import Router
    from etcdpy.api.rpc.port.timer_wheel import TimerWheel
    from etcdpy.net.connection_memory import Holder
    from etcdpy.net.http1.server import HttpServer
    from etcdpy.net.http2 import Limits


# The most idle connections to close at once when the connection limit is reached. Their file descriptors are
# not released immediately.
IDLE_CLOSED_MAX: Final = 50
# After a search has found no idle connection, the next one waits this long per 1,000 connections.
IDLE_SEARCH_PAUSE_S: Final = 0.02
# Counting after each read would slow every request. So one connection for each of these parts of the budget
# may wait for the next tick. Its own limits keep it far smaller.
BUDGET_PER_UNCOUNTED: Final = 64 << 20
# A connection may always hold this much in requests, so that a flood by others cannot lock it out.
REQUEST_BYTES_MIN: Final = 128 * 1024
# Under memory pressure, a connection with less unread data than this stays open: closing it frees too little.
CLOSED_BYTES_MIN: Final = 256 * 1024
# Stall timeout for clients that read nothing while response memory is over its limit.
FULL_STALL_S: Final = 2.0
# A client with this many queued scheduler steps or pending logins counts as slowed down.
QUEUED_CALLS_MIN: Final = 32
# A tick that is late by no more than this does not indicate a pause.
TICK_TOLERANCE_S: Final = 0.05
_LOGIN: Final = "/etcdserverpb.Auth/Authenticate"


class PortConnection(Protocol):
    """A connection in any state: undecided, in the TLS handshake, HTTP/1.1 or HTTP/2."""

    @property
    def idle_since(self) -> float | None:
        """The event loop time at which the connection became idle, or None during a request."""

    def tick(self, now: float) -> None:
        """Check timeouts. Called about once a second."""

    def shutdown(self) -> None:
        """Accept no new requests, and close when the running ones have ended."""

    def abort(self) -> None:
        """Close at once."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PortLimits:
    """Port-wide limits. Per-protocol limits are in `http2.Limits` and `http1.limits.HttpLimits`."""

    connections_max: int
    """Maximum number of connections. At the limit, we evict an idle connection or refuse the new one.

    etcd is limited only by its available file descriptors.
    """
    idle_seconds_min: float = 1.0
    """How long a connection must be idle before it can be evicted to make room for another."""
    receive_bytes_max: int
    """Maximum size of a received gRPC message."""
    request_bytes_total_max: int = 1024 * 1024 * 1024
    """Memory budget for all unfinished requests, whether partly received or waiting for a quorum.

    Flow control holds back large requests long before the budget is reached. Above the budget, each
    connection may still use an equal share of it.
    """
    connection_bytes_total_max: int = 2 * 1024 * 1024 * 1024
    """Memory budget for the connections, including their requests. See `net.connection_memory`."""
    response_bytes_total_max: int = 2 * 1024 * 1024 * 1024
    """Memory budget for all unread responses. `rpc.grpc.backpressure` divides it among clients."""
    handshake_seconds: float = 10.0
    """TLS handshake timeout. An unfinished handshake occupies a connection slot and OpenSSL buffers."""
    closing_seconds: float = 5.0
    """Timeout for writing the final bytes, usually a GOAWAY, when a connection is closing."""


class Port:
    """The registry of a port's connections, and the state and limits that they share.

    Attributes:
        connections: all registered connections.
        memory: the memory budget of the connections.
        uncounted: the connections that were read since their memory was last counted.
        flush_queue: connections with data to write.
        refused: the number of connections rejected because the port was full or closing.
        report: reports slowed and disconnected clients to the operator.
        floods: the scheduler's queue of connections that are read slowly (`rpc.port.floods`).
        paused_s: the total time for which the event loop did not run. It counts towards no timeout.
        recent_pause_s: returns the length of a pause that has just ended. Our ticks are too rare to tell.
    """

    def __init__(
        self,
        router: Router,
        deadlines: TimerWheel,
        http2_limits: Limits,
        limits: PortLimits,
        http1: HttpServer,
        loop: asyncio.AbstractEventLoop,
        report: OverloadReport | None = None,
    ) -> None:
        self.backpressure = router.backpressure
        self.backpressure.set_limits(limits.request_bytes_total_max, limits.response_bytes_total_max)
        self.report = report or OverloadReport(self.backpressure, Logger.silent(), loop.time)
        self.router = router
        self.work = router.work
        self.deadlines = deadlines
        self.http2_limits = http2_limits
        self.limits = limits
        self.http1 = http1
        self.routes: Routes = {}
        self.loop = loop
        self.flush_queue = FlushQueue(loop)
        self.connections: set[PortConnection] = set()
        self.memory = ConnectionMemory(
            limits.connection_bytes_total_max,
            partial(_report_eviction, self.report),
            router.forget_ended_streams,
        )
        self.uncounted: dict[Connection, None] = {}
        self.uncounted_max = limits.connection_bytes_total_max // BUDGET_PER_UNCOUNTED
        self.refused = 0
        self.floods = Work("floods")
        self.paused_s = 0.0
        self.recent_pause_s: Callable[[], float] = float
        self._created_at = loop.time()
        self._tick_due_at = inf
        self._narrowed_at = -inf
        self._idle_search_at = -inf
        self._anonymous_request_bytes = 0
        self._is_closing = False
        self._empty = asyncio.Event()

    @property
    def request_bytes(self) -> int:
        """Bytes of all unfinished requests."""
        return self.backpressure.request_bytes

    @property
    def response_bytes(self) -> int:
        """The memory used by all responses that clients have not read yet."""
        return self.backpressure.memory.used

    @property
    def transports(self) -> list[asyncio.Transport]:
        """The transports of all connections that are past their TLS handshake."""
        return [
            each.transport for each in self.connections if isinstance(each, Connection | ServerConnection)
        ]

    def add(self, connection: PortConnection, transport: asyncio.BaseTransport) -> bool:
        """Register a new connection. Return False if the caller must close it instead.

        At the connection limit, idle connections are evicted, so that they cannot lock out health probes or
        active clients.
        """
        is_full = len(self.connections) >= self.limits.connections_max or self.memory.is_full
        if self._is_closing or (is_full and not self._close_idle()):
            self.refused += 1
            if not self._is_closing:
                self.report.ended(Reason.TOO_MANY_CONNECTIONS, peer_name(transport))
            return False
        self.connections.add(connection)
        return True

    def _close_idle(self) -> bool:
        """Close some of the connections that have been idle longest; return whether there were any.

        Connections with a login stay while they are a minority, so that strangers cannot displace users.
        """
        now = self.loop.time()
        if now < self._idle_search_at:
            return False
        latest = now - self.limits.idle_seconds_min
        candidates = [
            candidate
            for candidate in self.connections
            if not (isinstance(candidate, Connection) and candidate.has_login)
        ]
        if 2 * len(candidates) <= len(self.connections):
            candidates = list(self.connections)
        # The index breaks ties, because connections cannot be compared.
        idle = [
            (candidate.idle_since or latest, number, candidate) for number, candidate in enumerate(candidates)
        ]
        idle = [entry for entry in idle if entry[0] < latest]
        # Close several at once, because each search scans all connections.
        for _, _, connection in nsmallest(min(len(self.connections) // 100 + 1, IDLE_CLOSED_MAX), idle):
            self.connections.discard(connection)
            self.memory.remove(cast("Holder", connection))  # more may be accepted before it is lost
            self.report.ended(Reason.IDLE_CONNECTION, _address_of(connection))
            connection.abort()
        if not idle:
            self._idle_search_at = now + len(self.connections) // 1000 * IDLE_SEARCH_PAUSE_S
        return bool(idle)

    def remove(self, connection: PortConnection) -> None:
        """Remove a closed connection."""
        self.connections.discard(connection)
        if self._is_closing and not self.connections:
            self._empty.set()

    def replace(self, connection: PortConnection, successor: PortConnection) -> None:
        """Register the object that takes over a connection, for example after the TLS handshake."""
        self.connections.remove(connection)
        self.connections.add(successor)

    def count_memory(self) -> None:
        """Count the growth of the connections that were read. At the limit, this closes connections."""
        read, self.uncounted = self.uncounted, {}
        for connection in read:
            if connection.held_bytes > connection.counted_bytes:
                self.memory.check(connection)

    def accepts_requests(self, size: int, has_login: bool = False) -> bool:
        """Return whether one connection may hold `size` bytes of unfinished requests.

        This is allowed if the port's total is within budget. Otherwise `size` must not exceed an equal share
        of the budget or two initial stream windows, whichever is larger. For a client with a login, the
        total excludes the requests that clients without one had at the last tick.
        """
        limit = self.limits.request_bytes_total_max
        return (
            self.request_bytes - (self._anonymous_request_bytes if has_login else 0) <= limit
            or size <= REQUEST_BYTES_MIN
            or size * max(1, len(self.connections)) <= limit
        )

    def narrow_windows(self) -> None:
        """Shrink all connections' stream windows, so that clients can send only the start of requests."""
        now = self.loop.time()
        if now >= self._narrowed_at + 1:  # rate-limited: every new connection may trigger this
            self._narrowed_at = now
            for connection in self.connections:
                if isinstance(connection, Connection) and connection.grpc is not None:
                    connection.grpc.narrow_window()

    @property
    def unread_seconds(self) -> float:
        """The timeout for unread responses. It is infinite unless the server is under memory pressure."""
        if self.response_bytes > self.limits.response_bytes_total_max:
            return FULL_STALL_S
        return STALL_S if self.backpressure.is_short else inf

    def report_refusal(self, client: Client, message: str) -> None:
        """Report that an RPC was refused because too many requests are pending."""
        self.report.ended(Reason.TOO_MANY_REQUESTS, client.address, client.user, message)

    def enforce_response_limit(self) -> None:
        """Close the connections with the most unread data while response memory is far over its budget.

        This is the last resort for responses that cannot be delayed, such as responses to committed writes.
        The clients may not have had time to read them, but the member would otherwise run out of memory.
        """
        while self.response_bytes > self.limits.response_bytes_total_max * 5 // 2:
            connections = [
                connection for connection in self.connections if isinstance(connection, Connection)
            ]
            largest = max(connections, key=lambda connection: connection.queued_bytes, default=None)
            if largest is None or largest.queued_bytes < CLOSED_BYTES_MIN:
                return
            largest.close_unread()

    def expect_tick(self, now: float, seconds: float) -> None:
        """Announce the next tick. If it is late, the process was stopped or the event loop was blocked."""
        if self._tick_due_at == inf:
            self._tick_due_at = self._created_at + seconds + TICK_TOLERANCE_S
        self.count_pause(now)
        self._tick_due_at = now + seconds + TICK_TOLERANCE_S

    def count_pause(self, now: float) -> None:
        """Update `paused_s`. After a pause, sockets may be read before the late tick runs."""
        if now > self._tick_due_at:
            self.paused_s += now - self._tick_due_at
            self._tick_due_at = now

    def tick(self, now: float) -> None:
        """Check the timeouts of all connections and of waiting calls. Called about once a second."""
        shared = self.backpressure
        self.count_memory()
        anonymous_bytes = 0
        for connection in list(self.connections):
            connection.tick(now)
            if isinstance(connection, Connection) and connection.grpc and not connection.has_login:
                anonymous_bytes += connection.grpc.request_bytes
        self._anonymous_request_bytes = anonymous_bytes
        self.enforce_response_limit()
        self._close_unread_http(now)
        self._abort_slow_requests(now)
        shared.tick()

    def _abort_slow_requests(self, now: float) -> None:
        """Abort the admitted requests that do not arrive, unless we have been slow to read them."""
        overdue = self.backpressure.overdue_requests(now - self.paused_s)
        if not overdue:
            return
        connections = [connection for connection in self.connections if isinstance(connection, Connection)]
        delayed = {
            connection.grpc.client
            for connection in connections
            if connection.grpc and now < connection.delayed_at + STALL_S
        }
        for call in overdue:
            if call.client not in delayed:
                self.report.ended(Reason.SLOW_REQUEST, call.peer, call.client.user)
                call.abort(REQUEST_TOO_SLOW)

    def report_slowed_clients(self) -> None:
        """Pass the clients with long queues to the overload report. Called about once per second."""
        queued: dict[Client, list[Call]] = {}
        for connection in self.connections:
            grpc = connection.grpc if isinstance(connection, Connection) else None
            # Open watch streams are calls too, and looking at 100,000 of them takes 30 ms.
            if grpc is not None and max(grpc.client.waiting_steps, grpc.client.logins) >= QUEUED_CALLS_MIN:
                has_steps = grpc.client.waiting_steps >= QUEUED_CALLS_MIN
                calls: list[Call] = [call for call in grpc.calls.values() if has_steps or call.path == _LOGIN]
                if len(calls) >= QUEUED_CALLS_MIN:
                    queued[grpc.client] = calls
        self.report.tick(queued)

    def _close_unread_http(self, now: float) -> None:
        """Under memory pressure, close HTTP/1.1 connections whose clients have stopped reading."""
        connections = [
            http_connection
            for http_connection in self.connections
            if isinstance(http_connection, ServerConnection)
        ]
        unsent = sum(http_connection.unsent_bytes for http_connection in connections)
        if self.response_bytes + unsent >= self.backpressure.short_bytes:
            for connection in connections:
                if connection.is_stuck(now, STALL_S):
                    self.report.ended(Reason.UNREAD_CONNECTION, peer_name(connection.transport))
                    connection.abort()

    def families(self) -> Iterator[Family]:
        """Yield the port's metrics: client connections and memory use, each with its limit."""
        limits = self.limits
        for name, what, used, limit in (
            ("connections", "Open client connections", len(self.connections), limits.connections_max),
            (
                "connection_bytes",
                "Memory of client connections, including their requests",
                self.memory.used,
                self.memory.bytes_max,
            ),
            (
                "request_bytes",
                "Bytes of unanswered requests",
                self.request_bytes,
                limits.request_bytes_total_max,
            ),
            (
                "response_bytes",
                "Bytes of responses that clients have not read yet",
                self.response_bytes,
                limits.response_bytes_total_max,
            ),
        ):
            yield Family.single(f"etcdpy_client_{name}", "gauge", f"{what}.", used)
            yield Family.single(f"etcdpy_client_{name}_limit", "gauge", f"{what}: the limit.", limit)
        text = "Client connections that were refused because of the connection limit."
        yield Family.single("etcdpy_client_connections_refused_total", "counter", text, self.refused)
        yield from self.report.families()

    async def close(self, grace_s: float) -> None:
        """Refuse new connections, let running requests finish for `grace_s`, then abort the rest."""
        self._is_closing = True
        for connection in list(self.connections):
            connection.shutdown()
        await self._wait_until_empty(grace_s)
        for connection in list(self.connections):
            connection.abort()
        # The event loop calls `connection_lost` in a later iteration.
        await self._wait_until_empty(grace_s)

    async def _wait_until_empty(self, seconds: float) -> None:
        if self.connections:
            try:
                await asyncio.wait_for(self._empty.wait(), seconds)
            except TimeoutError:
                pass


def _report_eviction(report: OverloadReport, holder: Holder) -> None:
    report.ended(
        Reason.CONNECTION_MEMORY, _address_of(holder), detail=f"it held {holder.counted_bytes} bytes"
    )


def _address_of(connection: object) -> str:
    """Return the client's address, or an empty string during the TLS handshake."""
    return peer_name(connection.transport) if isinstance(connection, Connection | ServerConnection) else ""
