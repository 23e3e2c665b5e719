"""A server with all gRPC services, and a client that sends serialized messages.

There are two servers: our own, and grpcio as the reference. A module with the fixture `transport`
(`pytestmark = pytest.mark.usefixtures("transport")`) runs every test on both; the results must be the same.
"""

import asyncio
from contextlib import asynccontextmanager
from functools import wraps
from typing import TYPE_CHECKING, Any

from grpc import aio

from etcdpy.api.rpc.grpc.call import WRITABLE_BYTES
from etcdpy.api.rpc.port.connection import Connection, ServedProtocols
from etcdpy.api.rpc.port.port import Port, PortLimits
from etcdpy.api.rpc.port.timer_wheel import TimerWheel
from etcdpy.api.rpc.services import Health, make_router
from etcdpy.net.http1.listening import close_listeners
from etcdpy.net.http2 import Limits
from tests.api.rpc.grpc_wire import NO_HTTP
from tests.support.grpcio_adapter import make_server

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Coroutine

    from etcdpy.api.rpc.grpc.router import Router
    from tests.api.rpc.fakes import FakeMember

RECEIVE_BYTES_MAX = 2 * 1024 * 1024
CONNECTIONS_MAX = 100
# Every test takes less than a second. A test that runs longer hangs.
TIMEOUT_S = 60.0

ENGINE, GRPCIO = "engine", "grpcio"


class CurrentServer:
    """The kind of server that `serving` starts, set by the fixture `transport`."""

    transport = ENGINE


def run_async(test: Callable[..., Coroutine[Any, Any, None]]) -> Callable[..., None]:
    """Run a coroutine function as a test, with a timeout."""

    @wraps(test)
    def run(*arguments: Any, **keywords: Any) -> None:
        asyncio.run(asyncio.wait_for(test(*arguments, **keywords), TIMEOUT_S))

    return run


class CallFailed(Exception):
    """A call ended with a status other than OK. The arguments are the code number and the message."""


class Client:
    """A client with one channel."""

    def __init__(self, channel: aio.Channel) -> None:
        self.channel = channel

    async def call(self, path: str, data: bytes = b"", **options: Any) -> bytes:
        """Call a method with a serialized request; return the serialized response."""
        try:
            response: bytes = await self.channel.unary_unary(path)(data, **options)
        except aio.AioRpcError as error:
            raise CallFailed(error.code().value[0], error.details()) from None
        return response

    async def send(self, path: str, request: Any, response_type: Any, **options: Any) -> Any:
        """Call a method with a request message; return the response message."""
        return response_type.FromString(await self.call(path, request.SerializeToString(), **options))

    async def expect_error(self, path: str, request: Any = None, **options: Any) -> tuple[int, str]:
        """Call a method that must fail; return the code number and the message of its status."""
        data = b"" if request is None else request.SerializeToString()
        try:
            response = await self.call(path, data, **options)
        except CallFailed as error:
            return error.args[0], error.args[1]
        raise AssertionError(f"{path} succeeded: {response!r}")

    async def stream(self, path: str, request: Any) -> list[bytes]:
        """Return all messages of a server stream."""
        call = self.channel.unary_stream(path)(request.SerializeToString())
        try:
            return [message async for message in call]
        except aio.AioRpcError as error:
            raise CallFailed(error.code().value[0], error.details()) from None

    def open(self, path: str, **options: Any) -> aio.StreamStreamCall[bytes, bytes]:
        """Open a bidirectional stream."""
        return self.channel.stream_stream(path)(**options)


@asynccontextmanager
async def serving(router: Router) -> AsyncIterator[Client]:
    """Run the current kind of server with these methods; yield a client."""
    open_port = {ENGINE: engine_port, GRPCIO: grpcio_port}[CurrentServer.transport]
    options = [("grpc.max_receive_message_length", -1), ("grpc.use_local_subchannel_pool", 1)]
    async with (
        open_port(router) as number,
        aio.insecure_channel(f"127.0.0.1:{number}", options=options) as channel,
    ):
        yield Client(channel)


@asynccontextmanager
async def engine_port(router: Router) -> AsyncIterator[int]:
    """Run our own server; yield its port number."""
    async with listening(make_port(router)) as number:
        yield number


def make_port(router: Router, http2_limits: Limits | None = None, **limits: Any) -> Port:
    """Return a port for connections of our own server."""
    loop = asyncio.get_running_loop()
    values = {"connections_max": CONNECTIONS_MAX, "receive_bytes_max": RECEIVE_BYTES_MAX} | limits
    return Port(
        router,
        TimerWheel(loop),
        http2_limits or Limits(writable_bytes=WRITABLE_BYTES),
        PortLimits(**values),
        NO_HTTP,
        loop,
    )


@asynccontextmanager
async def listening(port: Port) -> AsyncIterator[int]:
    """Accept connections for a port; yield its port number."""
    server = await port.loop.create_server(lambda: Connection(port, ServedProtocols.ALL), "127.0.0.1", 0)
    try:
        yield server.sockets[0].getsockname()[1]
    finally:
        await close_listeners([server])
        await port.close(0.0)
        port.deadlines.close()
        await server.wait_closed()


@asynccontextmanager
async def grpcio_port(router: Router) -> AsyncIterator[int]:
    """Run grpcio's server; yield its port number."""
    server = make_server(router, RECEIVE_BYTES_MAX)
    number = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        yield number
    finally:
        await server.stop(None)


@asynccontextmanager
async def serving_member(member: FakeMember) -> AsyncIterator[Client]:
    """Run the current kind of server with all services of a member; yield a client."""
    async with serving(make_router(member, Health())) as client:
        yield client
