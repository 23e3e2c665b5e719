"""Forwards TCP connections to endpoints, and keeps endpoints that do not accept connections out of use.

`Forwarder` selects an endpoint for each client. `_Connection` is one end of a forwarded connection. The event
loop reads into a buffer that all connections share and writes what was received at once, so that an idle
connection has no buffers, and the data of an active one is copied once.
"""

from __future__ import annotations

import asyncio
import errno
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from typing import TYPE_CHECKING, Final

from etcdpy.http1.listening import bind, enable_keepalive, start_listeners
from etcdpy.logs.logger import error_text

if TYPE_CHECKING:
    import random
    from collections.abc import Callable, Coroutine, Sequence

    from etcdpy.logs.logger import Logger

CONNECT_TIMEOUT_S: Final = 5.0
# Go's program has this length if the system allows it.
BACKLOG: Final = 4096
# Errors of this machine. The endpoint is not their reason and remains in use.
LOCAL_ERRORS: Final = (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM, errno.EADDRNOTAVAIL)
# Share of the connections for an endpoint with weight 0 beside others with weights (RFC 2782: very small).
SMALLEST_WEIGHT: Final = 0.01


@dataclass(slots=True, eq=False)
class Target:
    """An endpoint that gets connections while it is active."""

    host: str
    port: int
    priority: int = 0
    weight: int = 0
    is_active: bool = True

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


class Forwarder:
    """Connects each client to one of the targets.

    A target that refuses a connection gets no more until it accepts one, which is tried every `retry_delay`
    seconds. Connections that exist are not affected.
    """

    def __init__(
        self, targets: Sequence[Target], retry_delay: float, log: Logger, rng: random.Random
    ) -> None:
        self._targets = targets
        self._retry_delay = retry_delay
        self._log = log
        self._rng = rng
        self._next = 0
        self._tasks: set[asyncio.Task[None]] = set()

    async def listen(self, host: str, port: int) -> asyncio.Server:
        """Accept clients at an address. Raises OSError."""
        listener = await bind(partial(_ClientConnection, self._accept), host, port, backlog=BACKLOG)
        await start_listeners([listener])
        return listener

    def _accept(self, client: _ClientConnection) -> None:
        self._run(self._connect(client))

    def _run(self, work: Coroutine[None, None, None]) -> None:
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _connect(self, client: _ClientConnection) -> None:
        """Connect a client to the first target that accepts, or close it.

        Only connecting is repeated. The client's bytes go to one target, so no request is sent twice.
        """
        while (target := self.pick()) is not None:
            try:
                await _open(target, partial(_TargetConnection, client))
            except OSError as error:
                if error.errno in LOCAL_ERRORS:
                    self._log.warn("failed to connect to an endpoint", address=str(target), error=error)
                    break
                self._deactivate(target, error)
            else:
                return
        client.transport.close()

    def pick(self) -> Target | None:
        """Return an active target of the best priority: by weight, or in turn if none has a weight."""
        active = [target for target in self._targets if target.is_active]
        best = min((target.priority for target in active), default=0)
        active = [target for target in active if target.priority == best]
        if any(target.weight for target in active):
            return self._rng.choices(active, [target.weight or SMALLEST_WEIGHT for target in active])[0]
        self._next += 1
        return active[self._next % len(active)] if active else None

    def _deactivate(self, target: Target, error: OSError) -> None:
        if not target.is_active:
            return
        target.is_active = False
        fields = {"interval": timedelta(seconds=self._retry_delay), "error": error_text(error)}
        self._log.warn("deactivated endpoint", address=str(target), **fields)
        if not any(one.is_active for one in self._targets):
            self._log.warn("no endpoint is active; connections of clients are closed")
        self._run(self._reactivate(target))

    async def _reactivate(self, target: Target) -> None:
        """Wait until the target accepts a connection again."""
        interval = timedelta(seconds=self._retry_delay)
        while not target.is_active:
            await asyncio.sleep(self._retry_delay)
            try:
                transport = await _open(target, asyncio.Protocol)
            except OSError as error:
                self._log.warn(
                    "failed to activate endpoint (stay inactive for another interval)",
                    address=str(target),
                    interval=interval,
                    error=error_text(error),
                )
            else:
                transport.close()
                target.is_active = True
                self._log.info("activated", address=str(target))


async def _open(target: Target, protocol: Callable[[], asyncio.Protocol]) -> asyncio.BaseTransport:
    async with asyncio.timeout(CONNECT_TIMEOUT_S):
        loop = asyncio.get_running_loop()
        transport, _ = await loop.create_connection(protocol, target.host, target.port)
        return transport


class _Connection(asyncio.Protocol):
    """One of the two connections between a client and a target.

    What it receives is written to the other one. If that cannot be sent yet, this one stops reading.

    Attributes:
        other: the other connection; None before it exists and after this one is closed.
        has_ended: whether the peer has closed its half of the connection.
    """

    __slots__ = ("_forward", "has_ended", "other", "transport")

    transport: asyncio.Transport
    other: _Connection | None
    _forward: Callable[[bytes], None]

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport  # type: ignore[assignment]  # uvloop's transports derive from nothing
        self.has_ended = False
        enable_keepalive(transport.get_extra_info("socket"))

    def data_received(self, data: bytes) -> None:
        self._forward(data)

    def eof_received(self) -> bool:
        """Close this half of the other connection, or both connections if the other half has ended before."""
        self.has_ended = True
        if self.other is None:
            return True
        if self.other.has_ended:
            return False
        self.other.transport.write_eof()
        return True

    def pause_writing(self) -> None:
        if self.other is not None:
            self.other.transport.pause_reading()

    def resume_writing(self) -> None:
        if self.other is not None and not self.other.has_ended:
            self.other.transport.resume_reading()

    def connection_lost(self, error: Exception | None) -> None:
        """Close the other connection once it has sent everything."""
        other, self.other = self.other, None
        if other is not None:
            other.transport.close()


class _ClientConnection(_Connection):
    """The connection to a client. What the client sends before a target is connected is kept."""

    __slots__ = ("_accept", "_early")

    def __init__(self, accept: Callable[[_ClientConnection], None]) -> None:
        self.other = None
        self._accept = accept
        self._early: list[bytes] = []
        self._forward = self._keep

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self._accept(self)

    def _keep(self, data: bytes) -> None:
        self._early.append(data)
        self.transport.pause_reading()

    def start_forwarding(self, target: _TargetConnection) -> None:
        """Send to the target what the client has sent, then forward all that follows."""
        self.other = target
        self._forward = target.transport.write
        target.transport.writelines(self._early)
        self._early.clear()
        if self.has_ended:
            target.transport.write_eof()
        else:
            self.transport.resume_reading()


class _TargetConnection(_Connection):
    """The connection to a target, for one client."""

    __slots__ = ("_client",)

    def __init__(self, client: _ClientConnection) -> None:
        self.other = self._client = client

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        if self._client.transport.is_closing():
            self.transport.abort()
        else:
            self._forward = self._client.transport.write
            self._client.start_forwarding(self)
