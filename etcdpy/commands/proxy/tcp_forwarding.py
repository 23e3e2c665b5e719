"""Forwards TCP connections to endpoints, and takes unreachable endpoints out of rotation.

`Forwarder` selects an endpoint for each client. `_Connection` is one end of a forwarded connection. The event
loop reads into a buffer shared by all connections, and the data is written out immediately. An idle
connection therefore holds no buffers, and forwarded data is copied only once.

Unlike etcd's gateway, this one limits the time to connect, and supports half-closed connections.
"""

import asyncio
import errno
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from time import monotonic
from typing import Final
lazy import random

from etcdpy.commands.proxy.pauses import watch_pauses
from etcdpy.config.logs.logger import Logger, error_text
from etcdpy.foundation.addresses import join_host_port
from etcdpy.foundation.periodic import PeriodicActions
from etcdpy.net.dialing import dial
from etcdpy.net.hang_ups import CHECK_INTERVAL_S, ReadDelay, has_given_up
from etcdpy.net.http1.listening import bind, enable_keepalive, start_listeners
from etcdpy.net.tasks import Tasks

CONNECT_TIMEOUT_S: Final = 5.0
# The listen backlog. etcd's gateway uses the same value if the system allows it.
BACKLOG: Final = 4096
# Errors caused by a lack of local resources. They do not deactivate the endpoint.
LOCAL_ERRORS: Final = (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM, errno.EADDRNOTAVAIL)
# Replaces a weight of 0 when other endpoints have nonzero weights. RFC 2782 calls for a very small share.
SMALLEST_WEIGHT: Final = 0.01


@dataclass(slots=True, eq=False)
class Target:
    """An endpoint to forward to. It receives new connections only while `is_active` is true."""

    host: str
    port: int
    priority: int = 0
    weight: int = 0
    is_active: bool = True

    def __str__(self) -> str:
        return join_host_port(self.host, self.port)


class Forwarder:
    """Connects each client to one of the targets.

    A target that refuses a connection is deactivated, and is probed every `retry_delay` seconds until it
    accepts again. Existing connections are not affected.
    """

    def __init__(
        self, targets: Sequence[Target], retry_delay: float, log: Logger, rng: random.Random
    ) -> None:
        self._targets = targets
        self._retry_delay = retry_delay
        self._log = log
        self._rng = rng
        self._next = 0
        self._tasks = Tasks()

    async def listen(self, host: str, port: int) -> asyncio.Server:
        """Accept clients at an address. Raises OSError."""
        recent_pause_s = watch_pauses(PeriodicActions(asyncio.get_running_loop()))
        factory = partial(_ClientConnection, self._accept, recent_pause_s)
        listener = await bind(factory, host, port, backlog=BACKLOG)
        await start_listeners([listener])
        return listener

    def _accept(self, client: _ClientConnection) -> None:
        self._tasks.start(asyncio.get_running_loop(), self._connect(client))

    async def _connect(self, client: _ClientConnection) -> None:
        """Connect a client to the first target that accepts, or close the client if none does.

        Only the connection attempt is retried. The client's bytes go to one target, so no request is sent
        twice.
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
        """Pick an active target with the best priority. Use weights if any are set, or else round-robin."""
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
        if not any(other.is_active for other in self._targets):
            self._log.warn("no endpoint is active; connections of clients are closed")
        self._tasks.start(asyncio.get_running_loop(), self._reactivate(target))

    async def _reactivate(self, target: Target) -> None:
        """Probe the target periodically, and reactivate it once it accepts a connection."""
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
        transport, _ = await dial(partial(loop.create_connection, protocol), target.host, target.port)
        return transport


class _Connection(asyncio.Protocol):
    """One of the two connections that link a client to a target.

    Received data is written to the paired connection. Reading pauses while that connection's buffer is full.

    Attributes:
        other: the paired connection; None before it exists and after this one is closed.
        has_ended: whether the remote end has half-closed this connection.
    """

    __slots__ = ("_forward", "has_ended", "other", "transport")

    transport: asyncio.Transport
    other: _Connection | None
    _forward: Callable[[bytes], None]

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport  # type: ignore[assignment]  # uvloop's transports derive from nothing
        self.has_ended = False
        with suppress(OSError):  # macOS refuses options for a connection that was already reset
            enable_keepalive(transport.get_extra_info("socket"))

    def data_received(self, data: bytes) -> None:
        self._forward(data)

    def eof_received(self) -> bool:
        """Forward the EOF to the paired connection. If both directions have ended, close both connections."""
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
        """Close the paired connection once its write buffer has been sent."""
        other, self.other = self.other, None
        if other is not None:
            other.transport.close()


class _ClientConnection(_Connection):
    """The connection to a client. It buffers data that arrives before a target is connected."""

    __slots__ = ("_accept", "_check_at", "_early", "_read_delay", "_sent_after")

    def __init__(
        self, accept: Callable[[_ClientConnection], None], recent_pause_s: Callable[[], float]
    ) -> None:
        self.other = None
        self._accept = accept
        self._check_at = 0.0
        self._read_delay = ReadDelay(recent_pause_s)
        self._sent_after = monotonic()
        self._early: list[bytes] = []
        self._forward = self._keep

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self._read_delay.accept(transport, monotonic())
        self._accept(self)

    def data_received(self, data: bytes) -> None:
        now = monotonic()
        if now >= self._check_at:
            self._check_at = now + CHECK_INTERVAL_S
            self._sent_after = now - self._read_delay.take_s(now)
            if self.close_if_abandoned():
                return
        self._forward(data)

    def close_if_abandoned(self) -> bool:
        """Close the connection if the client has left while its data waited. Return whether it is closed.

        The member would get the data and its end together, and take them for a new, half-closed request.
        """
        # After the target's end, the kernel cannot tell whether the client has closed both directions.
        can_tell = self.other is None or not self.other.has_ended
        if can_tell and has_given_up(self.transport, monotonic() - self._sent_after):
            self.transport.abort()
        return self.transport.is_closing()

    def _keep(self, data: bytes) -> None:
        self._early.append(data)
        self.transport.pause_reading()

    def start_forwarding(self, target: _TargetConnection) -> None:
        """Send the client's buffered data to the target, then forward all further data directly."""
        self.other = target
        self._forward = target.transport.write
        target.transport.writelines(self._early)
        self._early.clear()
        if self.has_ended:
            target.transport.write_eof()
        else:
            self.transport.resume_reading()


class _TargetConnection(_Connection):
    """The connection to a target on behalf of one client."""

    __slots__ = ("_client",)

    def __init__(self, client: _ClientConnection) -> None:
        self.other = client
        self._client = client

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        if self._client.close_if_abandoned():
            self.transport.abort()
        else:
            self._forward = self._client.transport.write
            self._client.start_forwarding(self)
