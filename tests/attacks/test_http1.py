"""HTTP/1.1 attacks on the client port and on the peer port."""

import json
import resource
import zlib
from typing import TYPE_CHECKING

import pytest

from etcdpy.net.http1.limits import HttpLimits
from etcdpy.server.process.descriptors import FORWARDING_CONNECTIONS_MAX, PEER_CONNECTIONS_MIN
from tests.api.rpc.listening import Peer
from tests.attacks.harness import run
from tests.support.tiers import sized
from tests.support.waiting import wait_until

if TYPE_CHECKING:
    from tests.attacks.harness import AttackedServer

pytestmark = pytest.mark.explore


PORTS = ("client", "peer")
# For each port, a path that accepts a body, and one that responds to GET.
POST_PATHS = {"client": "/v3/kv/put", "peer": "/leases"}
GET_PATHS = {"client": "/version", "peer": "/members"}


async def connect(under_attack: AttackedServer, port: str) -> Peer:
    server = under_attack.server
    return await Peer.connect(
        f"http://127.0.0.1:{server.client_port if port == 'client' else server.peer_port}"
    )


def head(method: str, path: str, *fields: str) -> bytes:
    return "\r\n".join([f"{method} {path} HTTP/1.1", "Host: x", *fields, "", ""]).encode()


def compressed_zeros() -> bytes:
    """Return one megabyte of gzip data with a content of 230 megabytes."""
    compressor = zlib.compressobj(1, wbits=31)
    zeros = bytes(1 << 20)
    return b"".join([compressor.compress(zeros) for _ in range(230)]) + compressor.flush()


@pytest.mark.parametrize("port", PORTS)
def test_large_compressed_bodies(under_attack: AttackedServer, port: str) -> None:
    body = compressed_zeros()
    request = head("POST", POST_PATHS[port], "Content-Encoding: gzip", f"Content-Length: {len(body)}") + body
    with under_attack.background_client():

        async def attack() -> None:
            peers = [await connect(under_attack, port) for _ in range(20)]
            for peer in peers:
                peer.write(request)
            for peer in peers:
                status, _ = await peer.http_request(b"")
                assert 400 <= status < 500

        run(attack)


@pytest.mark.parametrize("port", PORTS)
def test_slow_requests(under_attack: AttackedServer, port: str) -> None:
    """Incomplete requests must occupy only their connections."""
    incomplete_requests = (
        b"GET",
        head("GET", "/health")[:-2],
        head("POST", POST_PATHS[port], "Content-Length: 100") + b"{",
    )
    with under_attack.background_client():

        async def attack() -> None:
            peers = [await connect(under_attack, port) for _ in range(2 * PEER_CONNECTIONS_MIN)]
            for turn in range(5):
                for number, peer in enumerate(peers):
                    peer.write(incomplete_requests[number % 3] if not turn else b"x")
                status, _ = await (await connect(under_attack, port)).http_request(
                    head("GET", GET_PATHS[port])
                )
                assert status == 200

        run(attack)


@pytest.mark.parametrize("port", PORTS)
def test_flood_of_pipelined_requests(under_attack: AttackedServer, port: str) -> None:
    with under_attack.background_client():

        async def attack() -> None:
            flood, other = await connect(under_attack, port), await connect(under_attack, port)
            flood.write(head("GET", GET_PATHS[port]) * 50_000)
            for _ in range(20):
                assert (await other.http_request(head("GET", GET_PATHS[port])))[0] == 200
            for _ in range(1000):
                assert (await flood.http_response())[0] == 200

        run(attack)


@pytest.mark.parametrize("port", PORTS)
def test_huge_heads_and_garbage(under_attack: AttackedServer, port: str) -> None:
    size = 2 * HttpLimits().head_bytes_max
    garbage = {
        b"GET /" + b"x" * size: b"431",
        b"GET / HTTP/1.1\r\nX: " + b"x" * size: b"431",
        b"GET / HTTP/1.1\r\n" + b"x:\r\n" * size: b"431",
        head("POST", "/", "Transfer-Encoding: chunked") + b"fffffffffffffffff\r\n": b"40",
        b"\0" * size: b"400",
        bytes(range(256)) * 1000: b"400",
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + b"\xff" * 500: b"400",
    }
    with under_attack.background_client():

        async def attack() -> None:
            for request, status in garbage.items():
                peer = await connect(under_attack, port)
                peer.write(request)
                assert (await peer.read_to_end()).startswith(b"HTTP/1.1 " + status), request[:50]

        run(attack)


def test_unread_responses(under_attack: AttackedServer) -> None:
    everything = json.dumps({"key": "AA==", "range_end": "AA=="}).encode()
    ranges = head("POST", "/v3/kv/range", f"Content-Length: {len(everything)}") + everything
    under_attack.fill(10_000, 500)

    async def attack() -> None:
        peers = [await connect(under_attack, "client") for _ in range(20)]
        for number, peer in enumerate(peers):
            peer.writer.transport.pause_reading()  # type: ignore[attr-defined]  # socket transports have it
            peer.write((ranges if number % 2 else head("GET", "/metrics")) * 100)
        with under_attack.background_client():
            pass

    run(attack)


@pytest.mark.parametrize("port", PORTS)
def test_thousands_of_idle_connections(under_attack: AttackedServer, port: str) -> None:
    """On the peer port new connections replace idle ones, so that members can always connect."""
    with under_attack.background_client():

        async def attack() -> None:
            limit = PEER_CONNECTIONS_MIN + FORWARDING_CONNECTIONS_MAX
            count = sized(1000, limit + 200 if port == "peer" else 3000)
            peers = [await connect(under_attack, port) for _ in range(count)]
            assert (await (await connect(under_attack, port)).http_request(head("GET", GET_PATHS[port])))[
                0
            ] == 200
            if port == "peer":
                await wait_until(lambda: sum(not peer.reader.at_eof() for peer in peers) <= limit)
                if count < limit and resource.getrlimit(resource.RLIMIT_NOFILE)[1] > 5 * limit:
                    assert not any(peer.reader.at_eof() for peer in peers), "an etcd follower keeps so many"

        run(attack)
