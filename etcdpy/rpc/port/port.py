"""What all connections of a client port share: their registry, and the limits.

A connection is registered as soon as it is accepted, before its TLS handshake or its first byte. So the limit
on connections also covers clients that never send anything.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from heapq import nsmallest
from math import inf
from typing import TYPE_CHECKING, Final, Protocol

from etcdpy.http1.connection import ServerConnection
from etcdpy.logs.logger import Logger
from etcdpy.metrics import Family
from etcdpy.rpc.grpc.backpressure import REQUEST_TOO_SLOW, STALL_S
from etcdpy.rpc.port.connection import Connection, FlushQueue, peer_name
from etcdpy.rpc.port.overload_report import OverloadReport, Reason

if TYPE_CHECKING:
    from collections.abc import Iterator

    from etcdpy.http1.server import HttpServer
    from etcdpy.http2 import Limits
    from etcdpy.rpc.grpc.backpressure import Client
    from etcdpy.rpc.grpc.call import Call
    from etcdpy.rpc.grpc.request_headers import Routes
    from etcdpy.rpc.grpc.router import Router
    from etcdpy.rpc.port.timer_wheel import TimerWheel


# A full port closes this many idle connections at once, because their descriptors are released a little
# later.
IDLE_CLOSED_MAX: Final = 50
REQUEST_BYTES_MIN: Final = 128 * 1024
# Closing a connection with less unread data would gain little: each one may have a small response.
CLOSED_BYTES_MIN: Final = 256 * 1024
# How long a client may read nothing while the responses exceed their limit.
FULL_STALL_S: Final = 2.0
# A client with this many steps in the scheduler, or logins, counts as slowed down.
QUEUED_CALLS_MIN: Final = 32
_LOGIN: Final = "/etcdserverpb.Auth/Authenticate"


class PortConnection(Protocol):
    """A connection in any state: undecided, in the TLS handshake, HTTP/1.1 or HTTP/2."""

    @property
    def idle_since(self) -> float | None:
        """Loop time at which the last request ended; None while one is running."""

    def tick(self, now: float) -> None:
        """Check timeouts. Called about once a second."""

    def shutdown(self) -> None:
        """Accept no new requests, and close when the running ones have ended."""

    def abort(self) -> None:
        """Close at once."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PortLimits:
    """The limits of a port as a whole. Those of each protocol are in `http2.Limits` and
    `http1.limits.HttpLimits`."""

    connections_max: int
    """A further connection replaces an idle one, or is closed. etcd's limit is the number of file descriptors
    left to it."""
    idle_seconds_min: float = 1.0
    """How long a connection must have been idle to be replaced."""
    receive_bytes_max: int
    """Length of one gRPC message."""
    request_bytes_total_max: int = 1024 * 1024 * 1024
    """Bytes of all unfinished requests: partly received, or waiting for a quorum. Large requests wait in the
    client long before this is reached. Then each connection may still use an equal share."""
    response_bytes_total_max: int = 2 * 1024 * 1024 * 1024
    """Memory of all responses that clients have not read; `rpc.grpc.backpressure` divides it."""
    handshake_seconds: float = 10.0
    """For the TLS handshake: an unfinished one occupies a connection and OpenSSL's buffers."""
    closing_seconds: float = 5.0
    """For writing the last bytes, usually a GOAWAY, after the connection was closed."""
    http_requests_max: int = 100
    """Requests of one HTTP/2 connection that are not gRPC. Each costs a task; further ones are refused."""


class Port:
    """The shared part of all connections.

    Attributes:
        connections: all registered connections.
        flush_queue: connections with data to write.
        refused: number of connections closed at once because there were too many.
        report: tells the operator about clients that are slowed down or disconnected.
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
        self.refused = 0
        self._narrowed_at = -inf
        self._is_closing = False
        self._empty = asyncio.Event()

    @property
    def request_bytes(self) -> int:
        """Bytes of all unfinished requests."""
        return self.backpressure.request_bytes

    @property
    def response_bytes(self) -> int:
        """Memory of all responses that clients have not read."""
        return self.backpressure.memory.used

    def add(self, connection: PortConnection, transport: asyncio.BaseTransport) -> bool:
        """Register a new connection; return False if it must be closed. In a full port it replaces an idle
        one, so that idle clients block neither health probes nor active clients.
        """
        is_full = len(self.connections) >= self.limits.connections_max
        if self._is_closing or (is_full and not self._close_idle()):
            self.refused += 1
            if not self._is_closing:
                self.report.ended(Reason.TOO_MANY_CONNECTIONS, peer_name(transport))
            return False
        self.connections.add(connection)
        return True

    def _close_idle(self) -> bool:
        """Close some of the connections that have been idle longest; return whether there were any."""
        latest = self.loop.time() - self.limits.idle_seconds_min
        # The number breaks ties: connections have no order.
        idle = [(one.idle_since or latest, number, one) for number, one in enumerate(self.connections)]
        idle = [entry for entry in idle if entry[0] < latest]
        # Several at once, because each search goes through all connections.
        for _, _, connection in nsmallest(min(len(self.connections) // 100 + 1, IDLE_CLOSED_MAX), idle):
            self.connections.discard(connection)
            self.report.ended(Reason.IDLE_CONNECTION, _address_of(connection))
            connection.abort()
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

    def accepts_requests(self, size: int) -> bool:
        """Return whether one connection may have this many bytes of requests: if the total is within its
        limit, or if they are no more than an equal share of it or than the first window of two streams.
        """
        limit = self.limits.request_bytes_total_max
        return (
            self.request_bytes <= limit
            or size <= REQUEST_BYTES_MIN
            or size * max(1, len(self.connections)) <= limit
        )

    def narrow_windows(self) -> None:
        """Let all clients send only the beginning of each further request."""
        now = self.loop.time()
        if now >= self._narrowed_at + 1:  # new connections call this too
            self._narrowed_at = now
            for connection in self.connections:
                if isinstance(connection, Connection) and connection.grpc is not None:
                    connection.grpc.narrow_window()

    @property
    def unread_seconds(self) -> float:
        """How long a client may leave data unread now, if that is less than usual."""
        if self.response_bytes > self.limits.response_bytes_total_max:
            return FULL_STALL_S
        return STALL_S if self.backpressure.is_short else inf

    def report_refusal(self, client: Client, message: str) -> None:
        """Report that a call was refused because too many wait."""
        self.report.ended(Reason.TOO_MANY_REQUESTS, client.address, client.user, message)

    def enforce_response_limit(self) -> None:
        """Close the connections with the most unread data while all responses far exceed their limit.

        This is the last resort against responses that cannot wait, such as those of committed writes. Their
        clients may not have had the time to read them, but the member would run out of memory.
        """
        while self.response_bytes > self.limits.response_bytes_total_max * 5 // 2:
            connections = [one for one in self.connections if isinstance(one, Connection)]
            largest = max(connections, key=lambda one: one.queued_bytes, default=None)
            if largest is None or largest.queued_bytes < CLOSED_BYTES_MIN:
                return
            largest.close_unread()

    def tick(self, now: float) -> None:
        """Check the timeouts of all connections and of waiting calls. Called about once a second."""
        shared = self.backpressure
        for connection in list(self.connections):
            connection.tick(now)
        self.enforce_response_limit()
        self._close_unread_http(now)
        for call in shared.overdue_requests(now):
            self.report.ended(Reason.SLOW_REQUEST, call.peer, call.client.user)
            call.abort(REQUEST_TOO_SLOW)
        shared.tick()

    def report_slowed_clients(self) -> None:
        """Let the report find the clients that are slowed down. Called about once a second."""
        queued: dict[Client, list[Call]] = {}
        for connection in self.connections:
            grpc = connection.grpc if isinstance(connection, Connection) else None
            if grpc is not None and len(grpc.calls) >= QUEUED_CALLS_MIN:
                has_steps = grpc.client.waiting_steps >= QUEUED_CALLS_MIN
                calls: list[Call] = [one for one in grpc.calls.values() if has_steps or one.path == _LOGIN]
                if len(calls) >= QUEUED_CALLS_MIN:
                    queued[grpc.client] = calls
        self.report.tick(queued)

    def _close_unread_http(self, now: float) -> None:
        """While memory is short, close the HTTP/1.1 connections whose clients read nothing."""
        connections = [one for one in self.connections if isinstance(one, ServerConnection)]
        unsent = sum(one.unsent_bytes for one in connections)
        if self.response_bytes + unsent >= self.backpressure.short_bytes:
            for connection in connections:
                if connection.is_stuck(now, STALL_S):
                    self.report.ended(Reason.UNREAD_CONNECTION, peer_name(connection.transport))
                    connection.abort()

    def families(self) -> Iterator[Family]:
        """Yield the metrics of the port: what clients use, each with its limit."""
        limits = self.limits
        for name, what, used, limit in (
            ("connections", "Open connections of clients", len(self.connections), limits.connections_max),
            (
                "request_bytes",
                "Bytes of requests that are not answered yet",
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
        text = "Connections of clients that were closed as they came because there were too many."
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
        # The loop calls `connection_lost` in one of its next turns.
        await self._wait_until_empty(grace_s)

    async def _wait_until_empty(self, seconds: float) -> None:
        if self.connections:
            try:
                await asyncio.wait_for(self._empty.wait(), seconds)
            except TimeoutError:
                pass


def _address_of(connection: PortConnection) -> str:
    """Return the client's address, or nothing during a TLS handshake."""
    return peer_name(connection.transport) if isinstance(connection, Connection | ServerConnection) else ""
