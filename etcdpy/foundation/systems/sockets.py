"""Socket options and errors, and the operations in which asyncio's event loop for Windows differs."""

import asyncio
import os
import select
import socket
import struct
import sys
from collections.abc import Callable
from typing import Any, Final, NamedTuple
lazy import ctypes
lazy from ssl import SSLContext

from etcdpy.foundation.systems.features import HAS_UNIX_FEATURES, needs_unix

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
# Of Linux's `tcp_info`: the state, and the milliseconds since the last sent data, received data and ACK.
_TCP_INFO: Final = struct.Struct("B43xI4xII")
_TCP_CLOSE: Final = 7
_TCP_CLOSE_WAIT: Final = 8


class Reception(NamedTuple):
    """What the kernel has received on a connection, whether or not it was read. An unknown age is 0."""

    has_ended: bool = False
    """Whether the other end will send nothing more."""
    is_closed: bool = False
    """Whether it will not read either. Where the system cannot tell, this equals `has_ended`."""
    data_age_s: float = 0.0
    """The time since the last data arrived."""
    packet_age_s: float = 0.0
    """The time since the last packet arrived, such as the one that ended the data."""
    silence_s: float = 0.0
    """The time since this end last sent data, or else since the connection was established."""


def reception_of(connection: Any) -> Reception:
    """Return the state of a connected socket that does not block. Raises OSError."""
    if sys.platform != "linux":
        return peek_reception(connection)
    if connection.family == socket.AF_UNIX:
        poll = select.poll()
        poll.register(connection.fileno(), select.POLLHUP)
        is_closed = bool(poll.poll(0))
        return Reception(is_closed, is_closed)
    info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
    # QEMU, with which Docker runs images of other architectures, returns only the first four bytes.
    state, sent_ms, data_ms, packet_ms = _TCP_INFO.unpack(info.ljust(_TCP_INFO.size, b"\0"))
    has_ended = state in (_TCP_CLOSE, _TCP_CLOSE_WAIT)
    return Reception(has_ended, state == _TCP_CLOSE, data_ms / 1000, packet_ms / 1000, sent_ms / 1000)


def peek_reception(connection: Any) -> Reception:
    """Like `reception_of`, on any system. It sees the end only once all data has been read."""
    with connection.dup() as duplicate:
        duplicate.setblocking(False)
        try:
            has_ended = not duplicate.recv(1, socket.MSG_PEEK)
        except BlockingIOError:
            has_ended = False
        except ConnectionError:
            has_ended = True
    return Reception(has_ended, has_ended)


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
