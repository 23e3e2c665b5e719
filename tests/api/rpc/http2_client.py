"""Sends HTTP requests over HTTP/2 to a handler, in memory."""

import asyncio
from typing import TYPE_CHECKING

from etcdpy.api.rpc.grpc.router import RpcType
from etcdpy.net.http1.server import HttpServer
from tests.api.rpc.grpc_wire import MemoryClient, StreamResponse, router_of

if TYPE_CHECKING:
    from etcdpy.net.http1.messages import Handler
    from etcdpy.net.http2 import Limits


async def run_handlers() -> None:
    """Run the event loop until the handlers wait for the client."""
    for _ in range(10):
        await asyncio.sleep(0)


class HttpClient:
    """A client that sends HTTP requests over HTTP/2 to a handler."""

    def __init__(
        self, handler: Handler, *, window: int = 2**31 - 1 - 65_535, limits: Limits | None = None
    ) -> None:
        self.faults: list[Exception] = []
        self.http = HttpServer(handler, self.faults.append)
        router = router_of(RpcType.UNARY, lambda call, data: call.reply(b""))
        self.grpc = MemoryClient(router, window=window, limits=limits, http1=self.http)
        self.grpc.layer.serves_http = True

    def send_request(
        self, *fields: tuple[str, str], method: str = "GET", path: str = "/x", end: bool = True
    ) -> int:
        return self.grpc.open(*fields, path=path, method=method, content_type=None, end=end)

    async def response(self, stream_id: int = 1) -> StreamResponse:
        await run_handlers()
        self.grpc.flush()
        return self.grpc.response(stream_id)
