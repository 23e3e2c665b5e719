"""Socket options and errors, and the operations in which asyncio's event loop for Windows differs."""

from __future__ import annotations

import asyncio
import os
import select
import socket
import struct
import sys
from typing import TYPE_CHECKING, Any, Final

from etcdpy.foundation.systems.features import HAS_UNIX_FEATURES, needs_unix

if TYPE_CHECKING:
    from collections.abc import Callable
    from ssl import SSLContext

# Unix sockets whose names are no files. They have no permissions either.
HAS_ABSTRACT_SOCKETS: Final[bool] = sys.platform == "linux"
# With SO_REUSEADDR, Linux lets two sockets bind one address, and refuses only the second `listen`.
BINDS_ADDRESS_TWICE: Final[bool] = sys.platform == "linux"
# Windows keeps the settings of its resolver in the registry.
HAS_RESOLV_CONF: Final[bool] = sys.platform != "win32"
# Windows repeats a refused connection attempt, so it reports a closed port only after just over 2 s. A
# name's further addresses start later still.
REFUSAL_S_MAX: Final[float] = 3.5 if sys.platform == "win32" else 0.0
# A Python that was built for an old glibc, such as conda's, has no name for this option.
_LINUX_TCP_NOTSENT_LOWAT: Final = 25
_CREDENTIALS: Final = struct.Struct("iII")


def check_unix_sockets() -> None:
    """Raise OSError if the event loop cannot connect to a unix socket."""
    if not HAS_UNIX_FEATURES:
        raise OSError(needs_unix("a unix socket"))


def check_port(port: int) -> None:
    """Raise OSError if a port is out of range. uvloop would use its lowest 16 bits."""
    if not 0 <= port <= 0xFFFF:
        raise OSError(f"address {port}: invalid port")


def connect_timeout(seconds: float) -> float:
    """Return a timeout of at least `seconds` in which a closed port is not mistaken for a silent host."""
    return max(seconds, REFUSAL_S_MAX)


def dialed_host(host: str) -> str:
    """Return loopback for a wildcard address. Unix and Go treat it so, but Windows cannot connect to it."""
    return {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(host, host)


def limit_unsent(connection: Any, size_bytes: int) -> None:
    """Limit the bytes that wait in the kernel. Raises OSError or AttributeError if the system cannot."""
    option = _LINUX_TCP_NOTSENT_LOWAT if sys.platform == "linux" else socket.TCP_NOTSENT_LOWAT
    connection.setsockopt(socket.IPPROTO_TCP, option, size_bytes)


def is_foreign(accepted: Any) -> bool:
    """Return whether a unix socket is known to be connected to another process."""
    if sys.platform != "linux":
        return False
    peer = accepted.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    return bool(_CREDENTIALS.unpack(peer)[0] != os.getpid())


if sys.platform == "win32":
    import errno
    from asyncio.sslproto import SSLProtocol

    from etcdpy.foundation.systems.windows_loop import EventLoop

    # Go has the system's texts here, which are translated. `os.strerror` knows none of these numbers.
    _TEXTS: Final = {
        errno.EADDRINUSE: "Address already in use",
        errno.EADDRNOTAVAIL: "Cannot assign requested address",
        errno.ECONNREFUSED: "Connection refused",
        errno.ECONNRESET: "Connection reset by peer",
    }
    _WINSOCK_ERRORS_MIN: Final = 10_000

    def new_event_loop() -> asyncio.AbstractEventLoop:
        return EventLoop()

    def error_reason(error: OSError) -> str:
        import ctypes  # slow to import, and rarely needed

        number = errno.ECONNREFUSED if isinstance(error, ConnectionRefusedError) else error.errno or 0
        code = error.winerror or (number if number >= _WINSOCK_ERRORS_MIN else 0)
        return _TEXTS.get(number) or (ctypes.FormatError(code).rstrip(".") if code else os.strerror(number))

    def stop_accepting(listener: asyncio.Server) -> None:
        """Do nothing: this loop cannot pause a listener. See `has_accepted`."""

    def has_accepted(listener: asyncio.Server) -> bool:
        accepts = getattr(asyncio.get_running_loop(), "_accept_futures", {})  # only the proactor loop has it
        futures = (accepts.get(listening.fileno()) for listening in listener.sockets)
        return any(future is not None and future.done() for future in futures)

    def detach(transport: Any, take: Callable[[Any], None]) -> None:
        # A socket cannot leave its completion port, and closing a transport shuts down all duplicates.
        transport.pause_reading()
        take(transport)

    async def serve_tls(
        detached: Any, factory: Callable[[], asyncio.BaseProtocol], context: SSLContext, timeout_s: float
    ) -> None:
        # `start_tls` would not call `connection_made`, and would deliver data before it returns.
        loop = asyncio.get_running_loop()
        done: asyncio.Future[None] = loop.create_future()
        try:
            tls = SSLProtocol(
                loop, factory(), context, done, server_side=True, ssl_handshake_timeout=timeout_s
            )
            detached.set_protocol(tls)
            tls.connection_made(detached)
            detached.resume_reading()
            await done
        except BaseException:
            detached.close()
            raise

else:

    def new_event_loop() -> asyncio.AbstractEventLoop:
        """Return an event loop for a server: uvloop's, if that is installed."""
        try:
            import uvloop
        except ImportError:
            return asyncio.new_event_loop()
        loop: asyncio.AbstractEventLoop = uvloop.new_event_loop()
        return loop

    def error_reason(error: OSError) -> str:
        """Return the system's text for the number of a socket's error."""
        return os.strerror(error.errno or 0)

    def stop_accepting(listener: asyncio.Server) -> None:
        """Accept no further connection, but keep the listener open."""
        for listening in listener.sockets:
            asyncio.get_running_loop().remove_reader(listening.fileno())

    def has_accepted(listener: asyncio.Server) -> bool:
        """Return whether a connection still lacks its transport, one iteration after `stop_accepting`."""
        return False

    def detach(transport: Any, take: Callable[[Any], None]) -> None:
        """Pass a new connection to `take` for `serve_tls`, before any data is read. Or else close it."""
        try:
            accepted = transport.get_extra_info("socket")
            # A member that is short of CPU time would otherwise spend all of it on dials that have timed out.
            if not _has_hung_up(accepted):
                take(accepted.dup())
        except OSError:
            pass  # out of file descriptors; the peer will reconnect
        transport.abort()

    async def serve_tls(
        detached: Any, factory: Callable[[], asyncio.BaseProtocol], context: SSLContext, timeout_s: float
    ) -> None:
        """Make the server's handshake on a connection from `detach`, and give it to a new protocol."""
        await asyncio.get_running_loop().connect_accepted_socket(
            factory, detached, ssl=context, ssl_handshake_timeout=timeout_s
        )

    def _has_hung_up(connection: socket.socket) -> bool:
        """Return whether the other end has closed the connection, even if some of its data is unread."""
        poll = select.poll()
        poll.register(connection.fileno(), getattr(select, "POLLRDHUP", select.POLLHUP))
        return bool(poll.poll(0))
