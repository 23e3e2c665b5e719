"""Clients that make the server use memory: with requests, responses and connections."""

import asyncio
import socket
from contextlib import AsyncExitStack, ExitStack, suppress
from typing import TYPE_CHECKING

import pytest

from etcdpy.proto import rpc_pb2 as pb
from tests.api.rpc.grpc_wire import MemoryClient, pack_message
from tests.api.rpc.listening import WATCH
from tests.attacks.first_bytes import client_hello
from tests.attacks.harness import run, run_attacked_server, with_ulimit
from tests.net.http2 import wire
from tests.support.client import Client
from tests.support.scrape import fetch, scrape
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from tests.attacks.harness import AttackedServer
    from tests.support.programs import Kind

pytestmark = pytest.mark.release


PUT = "/etcdserverpb.KV/Put"
RANGE = "/etcdserverpb.KV/Range"
MB = 1_000_000
CONNECTIONS = 10
# Limit of the server's memory in MB. A server that needs more crashes.
MEMORY_MB = 500
DESCRIPTORS = 400


@pytest.fixture(scope="module")
def under_attack(candidate: Kind, tmp_path_factory: pytest.TempPathFactory) -> Iterator[AttackedServer]:
    kind = with_ulimit(candidate, f"-d {MEMORY_MB * 1000}")
    with run_attacked_server(kind, tmp_path_factory.mktemp("memory")) as server:
        yield server
        # The memory of requests and responses must be released.
        eventually(lambda: all(buffered_bytes(server, what) < MB for what in ("request", "response")))


def buffered_bytes(under_attack: AttackedServer, what: str) -> float:
    return scrape(under_attack.server.endpoint).value(f"etcdpy_client_{what}_bytes")


def attack_by_many(under_attack: AttackedServer, data: bytes, *, window: int = 2**31 - 1) -> None:
    """Send the same data on several connections, and read until the server has handled all of it."""

    async def attack_once(peers: AsyncExitStack) -> None:
        peer = await peers.enter_async_context(under_attack.attacker(window))
        peer.write(data + wire.frame(wire.PING, 0, 0, bytes(8)))
        try:
            while (await peer.read_frame())[:2] != (wire.PING, wire.ACK):
                pass
        except ConnectionError, asyncio.IncompleteReadError:
            pass  # a limit was exceeded, and the server has closed the connection

    async def attack() -> None:
        async with AsyncExitStack() as peers:
            await asyncio.gather(*(attack_once(peers) for _ in range(CONNECTIONS)))

    with under_attack.background_client():
        run(attack)


def test_incomplete_requests(under_attack: AttackedServer) -> None:
    """The last bytes of each request are missing."""
    message = pack_message(pb.PutRequest(key=b"a", value=bytes(1_400_000)).SerializeToString())
    data = []
    for stream_id in range(1, 80, 2):
        data.append(MemoryClient.headers_frame(stream_id, [], PUT))
        starts = range(0, len(message) - 16_384, 16_384)
        data += [wire.body(stream_id, message[start : start + 16_384]) for start in starts]
    attack_by_many(under_attack, b"".join(data))


@pytest.mark.explore
def test_streams_with_long_tokens(under_attack: AttackedServer) -> None:
    """The server keeps the metadata as long as the stream is open."""
    # Outside latin-1 a character takes up to four bytes in memory.
    token = ("é" * 14_000 + "😀").encode().decode("latin-1")
    block = MemoryClient.headers_frame(1, [("token", token)], WATCH)[9:]
    first, second = block[:16_384], block[16_384:]
    data = b"".join(
        wire.frame(wire.HEADERS, 0, stream_id, first)
        + wire.frame(wire.CONTINUATION, wire.END_HEADERS, stream_id, second)
        for stream_id in range(1, 2000, 2)
    )
    attack_by_many(under_attack, data)


def test_unread_responses(under_attack: AttackedServer) -> None:
    with Client(under_attack.server.endpoint) as client:
        client.put(b"large", bytes(MB))
    read = pack_message(pb.RangeRequest(key=b"large").SerializeToString())
    ids = range(1, 160, 2)
    data = b"".join(
        MemoryClient.headers_frame(one, [], RANGE) + wire.body(one, read, end=True) for one in ids
    )
    attack_by_many(under_attack, data, window=0)


@pytest.mark.explore
def test_unread_watch_events(under_attack: AttackedServer) -> None:
    create = pack_message(pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"w")).SerializeToString())

    async def attack() -> None:
        async with under_attack.attacker(window=0) as peer:
            for _ in range(1000):
                peer.write(wire.body(peer.open_stream(WATCH), create))
            await peer.writer.drain()
            with under_attack.background_client(), Client(under_attack.server.endpoint) as client:
                for number in range(20):
                    await asyncio.to_thread(client.put, b"w", bytes((number,)) * MB)

    run(attack)


@pytest.mark.explore
def test_new_connections_replace_idle_ones(candidate: Kind, tmp_path: Path) -> None:
    """The idle connections use all file descriptors. Other clients must still be able to connect."""
    hello = client_hello()
    with (
        run_attacked_server(
            with_ulimit(candidate, f"-n {DESCRIPTORS}"), tmp_path, with_tls=True
        ) as under_attack,
        under_attack.background_client(),
        ExitStack() as stack,
    ):
        ports = (under_attack.server.client_port, wire.PREFACE_AND_SETTINGS), (under_attack.tls_port, hello)
        for port, first_bytes in ports:
            for _ in range(DESCRIPTORS):
                idle = stack.enter_context(socket.create_connection(("127.0.0.1", port)))
                with suppress(ConnectionError):
                    idle.sendall(first_bytes)
                    idle.recv(1)
        eventually(lambda: is_healthy(under_attack))
        with Client(under_attack.server.endpoint) as client:
            client.put(b"a", b"b")


def is_healthy(under_attack: AttackedServer) -> bool:
    try:
        return fetch(under_attack.server.endpoint, "/health").status == 200
    except OSError:
        return False
