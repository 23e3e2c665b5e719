"""asyncio's event loop for Windows, made safe against clients that reset their connections.

The standard loop closes a listener for good if a client resets its connection before it is accepted. And it
never closes a socket whose `shutdown` fails, which is normal after a reset. asyncio has no public way to
change either, so this module overrides its internal methods.
"""

import sys

assert sys.platform == "win32"

import asyncio
import socket
from contextlib import suppress
from typing import Any, Final

# ERROR_UNEXP_NET_ERR, ERROR_NETNAME_DELETED and WSAENOTCONN, for which Python raises no `ConnectionError`.
_GONE: Final = (59, 64, 10057)
# The pause after any other failed accept, such as for lack of memory. asyncio has the same on Unix.
_ACCEPT_RETRY_S: Final = 1.0


class EventLoop(asyncio.ProactorEventLoop):
    """The proactor loop. The other one, with `select`, ends at 512 sockets."""

    def __init__(self) -> None:
        super().__init__(_Proactor())

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        # A failed accept also fails an internal task, which nobody awaits.
        is_accept = "accept_coro" in repr(context.get("future"))
        if not (is_accept and _is_client_gone(context.get("exception"))):
            super().call_exception_handler(context)

    def _make_socket_transport(self, sock: socket.socket, *arguments: Any, **options: Any) -> Any:
        return super()._make_socket_transport(_prepare(sock), *arguments, **options)  # type: ignore[misc]

    def _make_ssl_transport(self, sock: socket.socket, *arguments: Any, **options: Any) -> Any:
        return super()._make_ssl_transport(_prepare(sock), *arguments, **options)  # type: ignore[misc]


class _Proactor(asyncio.IocpProactor):
    def accept(self, listener: socket.socket) -> asyncio.Future[Any]:
        return asyncio.ensure_future(self._accept_live(listener))

    async def _accept_live(self, listener: socket.socket) -> Any:
        while True:
            try:
                return await super().accept(listener)
            except OSError as error:
                if listener.fileno() < 0:
                    raise
                await asyncio.sleep(0 if _is_client_gone(error) else _ACCEPT_RETRY_S)


class _ClosableSocket(socket.socket):
    __slots__ = ()

    def shutdown(self, how: int, /) -> None:
        with suppress(OSError):
            super().shutdown(how)


def _prepare(connection: socket.socket) -> socket.socket:
    # asyncio turns off Nagle's algorithm only if a socket names its protocol, and an accepted one does not.
    with suppress(OSError):  # the client has already reset the connection
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection.__class__ = _ClosableSocket  # a new object would be registered with the completion port again
    return connection


def _is_client_gone(error: object) -> bool:
    return isinstance(error, ConnectionError) or (isinstance(error, OSError) and error.winerror in _GONE)
