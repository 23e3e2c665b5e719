"""Test servers close all connections when they stop. An open connection would fail a later test."""

import asyncio
import gc
import socket
from contextlib import ExitStack
from typing import TYPE_CHECKING

import pytest

from tests.net.http2.shell import ThreadedServer
from tests.support.streams import StreamServer

if TYPE_CHECKING:
    from collections.abc import Iterator

pytestmark = pytest.mark.land


@pytest.fixture
def clients() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


def test_http2_server_closes_its_connections(clients: ExitStack) -> None:
    for _ in range(10):
        with ThreadedServer() as server:
            clients.enter_context(socket.create_connection(("127.0.0.1", server.port)))
    gc.collect()


@pytest.mark.release
@pytest.mark.parametrize("iterations", range(7))
def test_stream_server_closes_its_connections(clients: ExitStack, iterations: int) -> None:
    async def read_all(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read()

    async def scenario() -> None:
        server = StreamServer(read_all)
        port = int((await server.start()).rpartition(":")[2])
        clients.enter_context(socket.create_connection(("127.0.0.1", port)))
        for _ in range(iterations):
            await asyncio.sleep(0)
        await server.stop()

    asyncio.run(scenario())
    gc.collect()
