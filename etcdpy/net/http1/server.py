"""An HTTP/1.1 server: creates connections, runs the handler and enforces server-wide limits."""

import asyncio
import heapq
from collections.abc import Callable

from etcdpy.foundation.memory import memory_bytes
from etcdpy.net.connection_memory import ConnectionMemory
from etcdpy.net.http1.connection import CONNECTION_BYTES, ServerConnection
from etcdpy.net.http1.limits import HttpLimits
from etcdpy.net.http1.messages import Handler, Request, run_handler

# The least memory budget. It has room for the largest request of a peer.
MEMORY_BYTES_MIN = 128 * 1024 * 1024
# Approximate resident memory of a TLS connection of the event loop.
LOOP_TLS_BYTES = 64 * 1024


def _do_nothing(connection: ServerConnection) -> None:
    """Default callback for closed connections."""


class HttpServer:
    """An HTTP/1.1 server that owns no listening sockets. Pass it to listeners as their protocol factory.

    Args:
        handler: called for each request.
        report: called with unexpected exceptions raised by the handler.

    Attributes:
        memory: the budget of the connections. A port that also has other connections replaces it.
    """

    def __init__(
        self, handler: Handler, report: Callable[[Exception], None], limits: HttpLimits | None = None
    ) -> None:
        self.handler = handler
        self.report = report
        self.limits = limits or HttpLimits()
        self.memory = ConnectionMemory(max(memory_bytes() // 8, MEMORY_BYTES_MIN))
        self.loop = asyncio.get_running_loop()
        self.connections: dict[ServerConnection, None] = {}  # an ordered set keeps simulations deterministic
        self._evicted: set[ServerConnection] = set()  # aborted, but not yet reported as closed
        self.tasks: set[asyncio.Task[None]] = set()
        self._is_closing = False
        self._empty = asyncio.Event()

    def __call__(self, on_closed: Callable[[ServerConnection], None] = _do_nothing) -> ServerConnection:
        """Create the protocol object for a new connection. `on_closed` is called when it closes."""
        return ServerConnection(self, on_closed)

    def start(
        self, request: Request, on_done: Callable[[asyncio.Task[None]], None] | None = None
    ) -> asyncio.Task[None]:
        """Run the handler for a request in a new task. Also used for HTTP/2 requests.

        Args:
            on_done: must remove the task from `tasks`. A second callback would cost each request time.
        """
        task = self.loop.create_task(run_handler(request, self.handler, self.report))
        self.tasks.add(task)
        task.add_done_callback(on_done or self.tasks.discard)
        return task

    def add(self, connection: ServerConnection) -> None:
        """Register a new connection.

        Above the connection limit, close the connections that have been silent the longest. With a large
        limit, several are closed at once, because finding them requires a scan of all connections.
        """
        self.connections[connection] = None
        connections_max = self.limits.connections_max
        # A caller that limits the connections also counts their TLS.
        has_tls = connections_max is not None and connection.transport.get_extra_info("sslcontext")
        self.memory.add(connection, CONNECTION_BYTES + (LOOP_TLS_BYTES if has_tls else 0))
        count = len(self.connections) - len(self._evicted)
        if self._is_closing:
            connection.abort()
        elif connections_max is not None and (count > connections_max or self.memory.is_full):
            silent = [
                (since, number, candidate)
                for number, candidate in enumerate(self.connections)
                if (since := candidate.silent_since) is not None and not candidate.transport.is_closing()
            ]
            for _, _, evicted in heapq.nsmallest(1 + connections_max // 128, silent):
                self._evicted.add(evicted)
                self.memory.remove(evicted)
                evicted.abort()

    def remove(self, connection: ServerConnection) -> None:
        """Remove a closed connection."""
        self.connections.pop(connection, None)
        self._evicted.discard(connection)
        self.memory.remove(connection)
        if not self.connections:
            self._empty.set()

    def tick(self, now: float) -> None:
        """Enforce all timeouts. Called about once a second."""
        for connection in list(self.connections):
            connection.tick(now)
        self.close_slow_readers(now)

    def close_slow_readers(self, now: float) -> None:
        """If unsent bytes exceed the limit, close stalled connections, largest buffer first."""
        unsent = [
            (candidate.unsent_bytes, candidate) for candidate in self.connections if candidate.checks_stalls
        ]
        total = sum(size for size, _ in unsent)
        if total <= self.limits.unsent_bytes_max:
            return
        for size, connection in sorted(unsent, key=lambda pair: pair[0], reverse=True):
            if total <= self.limits.unsent_bytes_max:
                break
            if connection.is_stuck(now, self.limits.closing_seconds):
                connection.abort()
                total -= size

    async def close(self, grace_s: float) -> None:
        """Wait up to `grace_s` seconds for requests in progress, then close all connections."""
        self._is_closing = True
        for connection in list(self.connections):
            connection.shutdown()
        await self._until_empty(grace_s)
        for connection in list(self.connections):
            connection.abort()
        await self._until_empty(grace_s)

    async def _until_empty(self, seconds: float) -> None:
        if self.connections:
            self._empty.clear()
            try:
                async with asyncio.timeout(seconds):
                    await self._empty.wait()
            except TimeoutError:
                pass
