"""A peer port with TLS, and a check of who can connect to it."""

import asyncio
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

import aiohttp

from etcdpy.api.peer.tls import PeerTls
from etcdpy.net.http1.listening import close_listeners
from etcdpy.net.http1.messages import Response
from etcdpy.net.http1.server import HttpServer

if TYPE_CHECKING:
    import ssl
    from collections.abc import AsyncIterator

    from etcdpy.net.http1.messages import Request


class FakeLog:
    """A logger that keeps its lines."""

    def __init__(self) -> None:
        self.lines: list[tuple[str, dict[str, object]]] = []

    def info(self, message: str, /, **fields: object) -> None:
        self.lines.append((message, fields))

    debug = warn = error = info

    def contains(self, text: str) -> bool:
        return any(text in f"{message} {fields}" for message, fields in self.lines)


@asynccontextmanager
async def serving(tls: PeerTls, timeout_s: float = 10) -> AsyncIterator[int]:
    """Run a server that responds to allowed clients, and yield its port."""

    async def handle(request: Request) -> Response | None:
        assert request.transport is not None
        return Response(200, "in") if await tls.is_address_allowed(request.transport) else None

    server = HttpServer(handle, lambda error: None)
    listener = await asyncio.get_running_loop().create_server(
        tls.accepting(server, timeout_s), "127.0.0.1", 0
    )
    try:
        yield listener.sockets[0].getsockname()[1]
    finally:
        await close_listeners([listener])
        await tls.cancel_handshakes()
        await server.close(0.1)
        await listener.wait_closed()


async def can_connect(port: int, tls: PeerTls | ssl.SSLContext, host: str = "127.0.0.1") -> bool:
    """Return whether a request on a new connection gets a response."""
    context = tls.client_context if isinstance(tls, PeerTls) else tls
    connector = aiohttp.TCPConnector(ssl=context)
    async with aiohttp.ClientSession(connector=connector) as session:
        try:
            async with session.get(f"https://{host}:{port}/") as response:
                return await response.text() == "in"
        except aiohttp.ClientError, OSError:
            return False
