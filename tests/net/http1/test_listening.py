"""The addresses of a host name, and a connection that arrives while its listener closes."""

import asyncio
import socket

import pytest

from etcdpy.net.http1.listening import bind, close_listeners, existing_addresses
from etcdpy.net.http1.messages import Request, Response
from etcdpy.net.http1.server import HttpServer
from tests.api.rpc.listening import run_on
from tests.support.loopback import needs_more_addresses

SECONDS_MAX = 60


async def respond(request: Request) -> Response:
    return Response(200, request.path)


@pytest.mark.parametrize("port", [65536, 257135])
def test_port_out_of_range_is_refused(loop_name, port):
    async def scenario():
        (await bind(asyncio.Protocol, "127.0.0.1", port)).close()

    with pytest.raises(OSError, match=f"address {port}: invalid port"):
        run_on(loop_name, scenario)


@pytest.mark.parametrize("iterations", range(5))
def test_connection_accepted_while_the_listener_closes_is_closed(iterations: int) -> None:
    """Close the listener after different numbers of event loop iterations."""

    async def scenario() -> None:
        loop = asyncio.get_running_loop()
        server = HttpServer(respond, lambda error: None)
        listener = await loop.create_server(server, "127.0.0.1", 0)
        with socket.create_connection(listener.sockets[0].getsockname()) as client:
            client.setblocking(False)
            for _ in range(iterations):
                await asyncio.sleep(0)
            await close_listeners([listener])
            await server.close(0.0)
            async with asyncio.timeout(SECONDS_MAX):
                try:
                    assert await loop.sock_recv(client, 1) == b""
                except ConnectionResetError:
                    pass
        await listener.wait_closed()

    asyncio.run(scenario())


@pytest.mark.parametrize(
    ("addresses", "existing"),
    [
        (["127.0.0.1"], ["name"]),
        pytest.param(
            ["203.0.113.1", "127.0.0.1", "127.0.0.2"], ["127.0.0.1", "127.0.0.2"], marks=needs_more_addresses
        ),
        (["203.0.113.1", "203.0.113.2"], ["name"]),
    ],
)
def test_only_existing_addresses_of_a_host_are_used(
    monkeypatch: pytest.MonkeyPatch, addresses: list[str], existing: list[str]
) -> None:
    found = [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (address, 0)) for address in addresses]
    monkeypatch.setattr(socket, "getaddrinfo", lambda *arguments: found)
    assert asyncio.run(existing_addresses("name")) == existing
