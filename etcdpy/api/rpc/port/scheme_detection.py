"""Detects TLS from the first byte of a connection, for addresses with both http:// and https:// URLs.

etcd allows `http://` and `https://` listen URLs to share a port, and clients rely on that. Addresses with
only one scheme skip the detection.
"""

import asyncio
from collections.abc import Callable
from typing import Any

from etcdpy.api.rpc.port.connection import CONNECTION_BYTES, Connection
from etcdpy.net.hang_ups import ReadDelay
lazy from etcdpy.api.rpc.port.port import Port

# The first byte of a TLS handshake record. No HTTP request begins with this control character.
TLS_HANDSHAKE = 0x16


class UndecidedConnection(asyncio.Protocol):
    """A connection that has not sent data yet. Its first byte selects the TLS or plaintext protocol."""

    counted_bytes = 0
    held_bytes = 0
    has_login = False

    def __init__(
        self, port: Port, plain: Callable[[], asyncio.Protocol], secure: Callable[[], asyncio.Protocol]
    ) -> None:
        self._port = port
        self._plain = plain
        self._secure = secure
        self._transport: Any = None
        self._read_delay = ReadDelay(port.recent_pause_s)
        self.idle_since = port.loop.time()
        self._deadline = self.idle_since - port.paused_s + port.http2_limits.preface_seconds

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Register with the port, which bounds the number of connections."""
        self._transport = transport
        if self._port.add(self, transport):
            self._port.memory.add(self, CONNECTION_BYTES)
            self._read_delay.accept(transport, self.idle_since)
        else:
            self._transport.abort()

    def data_received(self, data: bytes) -> None:
        """Create the selected protocol and hand the connection over."""
        transport = self._transport
        self._port.remove(self)
        self._port.memory.remove(self)
        successor = (self._secure if data[0] == TLS_HANDSHAKE else self._plain)()
        transport.set_protocol(successor)
        successor.connection_made(transport)
        if isinstance(successor, Connection):
            successor.read_delay = self._read_delay  # it has taken the idle time for a wait in the backlog
        if not transport.is_closing():
            successor.data_received(data)

    def connection_lost(self, error: Exception | None) -> None:
        """Deregister from the port."""
        self._port.remove(self)
        self._port.memory.remove(self)

    def tick(self, now: float) -> None:
        """Close the connection if it has sent nothing within the preface timeout."""
        if now - self._port.paused_s >= self._deadline:
            self.abort()

    def shutdown(self) -> None:
        """Close immediately, since no request is running."""
        self.abort()

    def drop_caches(self) -> None:
        """Do nothing, since nothing has been received."""

    def evict(self) -> None:
        self.abort()

    def abort(self) -> None:
        self._transport.abort()
