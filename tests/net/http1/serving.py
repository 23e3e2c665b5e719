"""Test helper: an HTTP/1.1 server in this process, and clients that send raw bytes to it."""

import asyncio
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any

from etcdpy.net.http1.limits import HttpLimits
from etcdpy.net.http1.listening import close_listeners
from etcdpy.net.http1.messages import Response
from etcdpy.net.http1.server import HttpServer
from tests.api.rpc.listening import Peer
from tests.support.waiting import wait_until

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable

    from etcdpy.net.http1.messages import Handler, Request

CLOSE = "Connection: close"
MIB = 1024 * 1024


class RunningServer:
    """A running server, with methods to connect to it and to advance its clock."""

    def __init__(self, server: HttpServer, errors: list[Exception], port: int) -> None:
        self.http = server
        self.errors = errors
        self.url = f"http://127.0.0.1:{port}"
        self._started_at = server.loop.time()

    async def connect(self) -> Peer:
        return await Peer.connect(self.url)

    async def send(self, request: bytes) -> bytes:
        """Send bytes on a new connection. Return everything received until the server closes it."""
        peer = await self.connect()
        peer.write(request)
        return await peer.read_to_end()

    async def pass_time(self, seconds: float) -> None:
        """Run the server's timeouts as if time had passed."""
        self._tick_twice(self.http.loop.time() + seconds)
        await asyncio.sleep(0)

    async def tick_after_start(self, seconds: float) -> None:
        """Run the timeouts at a fixed time. Longer ones cannot have expired, however slowly the test runs."""
        self._tick_twice(self._started_at + seconds)
        await asyncio.sleep(0)

    async def pass_time_until(self, condition: Callable[[], object], seconds: float) -> None:
        """Pass time until the condition holds. The server may not have received the client's data yet."""

        def holds_after_a_tick() -> object:
            self._tick_twice(self.http.loop.time() + seconds)
            return condition()

        await wait_until(holds_after_a_tick)

    def _tick_twice(self, now: float) -> None:
        """A single late tick looks like a pause of the server."""
        self.http.tick(now)
        self.http.tick(now)


@asynccontextmanager
async def serving(handler: Handler, **limits: Any) -> AsyncIterator[RunningServer]:
    """Run a server with the given handler and limits."""
    errors: list[Exception] = []
    server = HttpServer(handler, errors.append, HttpLimits(**limits))
    listener = await asyncio.get_running_loop().create_server(server, "127.0.0.1", 0)
    try:
        yield RunningServer(server, errors, listener.sockets[0].getsockname()[1])
    finally:
        await close_listeners([listener])
        for peer in Peer.open:
            peer.abort()
        await server.close(0.0)
        await listener.wait_closed()


def body_of(response: bytes) -> bytes:
    return response.partition(b"\r\n\r\n")[2]


def get(path: str = "/", *fields: str, method: str = "GET", version: str = "1.1") -> bytes:
    return "\r\n".join([f"{method} {path} HTTP/{version}", "Host: x", *fields, "", ""]).encode()


def post(body: bytes, *fields: str, path: str = "/") -> bytes:
    return get(path, f"Content-Length: {len(body)}", *fields, method="POST") + body


async def echo(request: Request) -> Response:
    """Respond with the method, the target and the body of the request."""
    body = await request.body.read(MIB)
    return Response(200, f"{request.method} {request.target} ".encode() + body)
