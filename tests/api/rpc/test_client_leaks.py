"""Disconnected clients leave nothing behind: no tasks, streams, calls, deadlines, watchers or sessions."""

import asyncio
import gc
import socket
import ssl
import tracemalloc
from collections import Counter
from typing import TYPE_CHECKING, Any

import pytest

from etcdpy.api.rpc.port.connection import Connection
from etcdpy.api.rpc.port.http2_calls import GrpcConnection, Http2Call
from etcdpy.api.rpc.port.http2_requests import Http2Request
from etcdpy.api.rpc.port.tls_transport import TlsTransport
from etcdpy.api.rpc.services.watch import WatchStream
from etcdpy.net.http1.connection import ServerConnection
from etcdpy.net.http2 import Engine
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.state.mvcc.watch import Watcher
from tests.api.rpc.grpc_wire import pack_message
from tests.api.rpc.listening import STATUS, WATCH, GrpcPeer, Peer, client_port, on_both_loops, port_member
from tests.net.http2 import wire
from tests.support.connections import open_calls, open_streams
from tests.support.live_objects import live_objects
from tests.support.pki import Authority
from tests.support.waiting import wait_until

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from pathlib import Path

    from etcdpy.api.rpc.port.listeners import Listeners
    from tests.api.rpc.fakes import FakeMember

pytestmark = pytest.mark.land


RANGE = "/etcdserverpb.KV/Range"
REVOKE = "/etcdserverpb.Lease/LeaseRevoke"
KEEP_ALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"
BLOB_BYTES = 4 * 1024 * 1024
TIMEOUT = ("grpc-timeout", "1H")
COUNTED = (
    Connection,
    TlsTransport,
    ServerConnection,
    Http2Request,
    GrpcConnection,
    Engine,
    Http2Call,
    WatchStream,
    Watcher,
)


class ServerUnderTest:
    """A port and its member. `check_released` compares the resources with those before the first client."""

    def __init__(self, listeners: Listeners, member: FakeMember, trust: ssl.SSLContext | None) -> None:
        self.listeners = listeners
        self.member = member
        self.trust = trust
        self.tasks = len(asyncio.all_tasks())
        # Other tests of this process may still hold objects. The references keep their ids unique.
        self._earlier = {id(one): one for one in live_objects(COUNTED)}

    @property
    def url(self) -> str:
        return self.listeners.urls[0]

    async def connect_busy_client(self) -> GrpcPeer:
        """Connect a client with open calls of each kind.

        It has watches, a stream of lease renewals, a call that waits for the member, a response that it does
        not read, and an incomplete request.
        """
        peer = await GrpcPeer.connect(self.url, self.trust)
        peer.send_preface(window=100_000)
        watch = peer.open_stream(WATCH, TIMEOUT)
        for _ in range(3):
            create = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"a"))
            peer.write(wire.body(watch, pack_message(create.SerializeToString())))
        await peer.messages(watch, 3)
        lease = peer.open_stream(KEEP_ALIVE, TIMEOUT)
        renewal = pb.LeaseKeepAliveRequest(ID=1).SerializeToString()
        peer.write(wire.body(lease, pack_message(renewal) + pack_message(renewal)[:4]))
        self.member.delays_responses = True
        count = len(self.member.delayed)
        peer.send_request(REVOKE, b"", TIMEOUT)
        await wait_until(lambda: len(self.member.delayed) != count)
        self.member.delays_responses = False
        blob = peer.send_request(RANGE, pb.RangeRequest(key=b"blob").SerializeToString(), TIMEOUT)
        while not peer.responses.get(blob) or not peer.responses[blob].data:
            await peer.read_frame()
        incomplete = peer.open_stream(RANGE, TIMEOUT)
        peer.write(wire.body(incomplete, b"\0\0\0\1\0half"))
        return peer

    async def connect_http_clients(self) -> list[Peer]:
        """Connect HTTP/1.1 clients that are idle, sending a request, and waiting for a response."""
        peers = [await Peer.connect(self.url, self.trust) for _ in range(3)]
        await peers[0].http_request()
        peers[1].write(b"GET /version HTTP/1.1\r\nHo")
        self.member.delays_responses = True
        count = len(self.member.delayed)
        peers[2].write(b"GET /health HTTP/1.1\r\nHost: x\r\n\r\n")
        await wait_until(lambda: len(self.member.delayed) != count)
        self.member.delays_responses = False
        return peers

    def release(self) -> None:
        """Let the member complete the requests of clients that have disconnected."""
        self.member.release()

    async def check_released(self, *, connections: int = 0) -> None:
        """Check that only `connections` idle connections are left."""
        listeners, member = self.listeners, self.member
        await wait_until(lambda: len(listeners.port.connections) <= connections)
        self.release()
        listeners.port.router.run_checks()
        for _ in range(20):
            await asyncio.sleep(0)
        assert len(listeners.port.deadlines) == 0
        hub = member.state.hub
        assert (hub.synced_watchers, hub.slow_watchers, hub.has_unsynced) == (0, 0, False)
        open_here = [one for one in listeners.port.connections if isinstance(one, Connection)]
        assert [(open_calls(one), open_streams(one), one.queued_bytes) for one in open_here] == [
            (0, 0, 0)
        ] * connections
        assert not listeners.http.connections
        assert not listeners.http.tasks
        others = [task for task in asyncio.all_tasks() if task is not asyncio.current_task()]
        assert len(others) + 1 <= self.tasks, others
        gc.collect()
        alive = Counter(type(one).__name__ for one in live_objects(COUNTED) if id(one) not in self._earlier)
        per_connection = {"Connection", "GrpcConnection", "Engine", "TlsTransport"}
        assert set(alive) <= per_connection if connections else not alive, alive
        assert max(alive.values(), default=0) <= connections, alive


def kill(peer: Peer) -> None:
    """Reset the connection, as if the client's process had been killed with unread data."""
    raw = peer.writer.get_extra_info("socket")
    raw.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"\1\0\0\0\0\0\0\0")
    peer.abort()


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("pki"))


@pytest.fixture(params=["plain", "tls"])
def settings(request: pytest.FixtureRequest, authority: Authority) -> dict[str, Any]:
    """Return the URL and the certificate files of the port, and the TLS context of its clients."""
    if request.param == "plain":
        return {"url": "http://127.0.0.1:0", "trust": None, "files": {}}
    identity = authority.server()
    files = {"cert_file": str(identity.cert), "key_file": str(identity.key)}
    return {"url": "https://127.0.0.1:0", "trust": authority.trust(alpn=["h2", "http/1.1"]), "files": files}


async def run_test(
    tmp_path: Path, settings: dict[str, Any], test: Callable[[ServerUnderTest], Awaitable[None]]
) -> None:
    member = port_member()
    member.write(b"blob", bytes(BLOB_BYTES))
    async with client_port(tmp_path, settings["url"], member=member, **settings["files"]) as listeners:
        await test(ServerUnderTest(listeners, member, settings["trust"]))


@pytest.mark.release
@on_both_loops
async def test_killed_clients_leave_nothing(tmp_path: Path, settings: dict[str, Any]) -> None:
    async def test(server: ServerUnderTest) -> None:
        peers = [await server.connect_busy_client() for _ in range(5)]
        assert server.member.state.hub.synced_watchers == 15
        # The fifth has its response, which it does not read.
        await wait_until(lambda: len(server.listeners.port.deadlines) >= 20)
        for peer in peers:
            kill(peer)
        await server.check_released()

    await run_test(tmp_path, settings, test)


@pytest.mark.release
@on_both_loops
async def test_half_closed_clients_leave_nothing(tmp_path: Path) -> None:
    async def test(server: ServerUnderTest) -> None:
        peers = [await server.connect_busy_client() for _ in range(5)]
        for peer in peers:
            peer.writer.write_eof()
        await server.check_released()

    await run_test(tmp_path, {"url": "http://127.0.0.1:0", "trust": None, "files": {}}, test)


@pytest.mark.release
@on_both_loops
async def test_cancelled_calls_leave_nothing(tmp_path: Path, settings: dict[str, Any]) -> None:
    async def test(server: ServerUnderTest) -> None:
        peers = [await server.connect_busy_client() for _ in range(3)]
        for peer in peers:
            for stream_id in range(1, peer.next_id, 2):
                peer.write(wire.reset(stream_id))
            # The connections are still usable.
            assert (await peer.call(STATUS)).status == (0, "")
        await server.check_released(connections=3)
        for peer in peers:
            kill(peer)
        await server.check_released()

    await run_test(tmp_path, settings, test)


@pytest.mark.release
@on_both_loops
async def test_expired_calls_leave_nothing(tmp_path: Path, settings: dict[str, Any]) -> None:
    async def test(server: ServerUnderTest) -> None:
        peer = await GrpcPeer.connect(server.url, server.trust)
        peer.send_preface(window=2**31 - 1)
        server.member.delays_responses = True
        soon = ("grpc-timeout", "50m")
        watch = peer.open_stream(WATCH, soon)
        create = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"a"))
        peer.write(wire.body(watch, pack_message(create.SerializeToString())))
        waiting = peer.send_request(REVOKE, b"", soon)
        for stream_id in (watch, waiting):
            assert (await peer.response(stream_id)).status == (4, "context deadline exceeded")
        server.member.delays_responses = False
        await server.check_released(connections=1)
        kill(peer)
        await server.check_released()

    await run_test(tmp_path, settings, test)


@pytest.mark.release
@on_both_loops
async def test_killed_http1_clients_leave_nothing(tmp_path: Path, settings: dict[str, Any]) -> None:
    trust = settings["trust"]
    if trust is not None:
        trust.set_alpn_protocols(["http/1.1"])

    async def test(server: ServerUnderTest) -> None:
        peers = [peer for _ in range(3) for peer in await server.connect_http_clients()]
        assert len(server.listeners.http.connections) == 9
        for peer in peers:
            kill(peer)
        await server.check_released()

    await run_test(tmp_path, settings, test)


@on_both_loops
async def test_cancelled_http_requests_over_http2_leave_nothing(tmp_path: Path, authority: Authority) -> None:
    identity = authority.server()
    files = {"cert_file": str(identity.cert), "key_file": str(identity.key)}
    settings = {"url": "https://127.0.0.1:0", "trust": authority.trust(alpn=["h2"]), "files": files}

    async def test(server: ServerUnderTest) -> None:
        peer = await GrpcPeer.connect(server.url, server.trust)
        peer.send_preface()
        server.member.delays_responses = True
        pairs = [(":method", "GET"), (":scheme", "https"), (":path", "/health"), (":authority", "x")]
        for stream_id in (1, 3, 5):
            block = wire.encode_static(pairs)
            peer.write(wire.frame(wire.HEADERS, wire.END_HEADERS | wire.END_STREAM, stream_id, block))
        await wait_until(lambda: len(server.member.delayed) >= 3)
        assert len(server.listeners.http.tasks) == 3
        peer.write(wire.reset(1))
        server.member.delays_responses = False
        peer.next_id = 7
        await peer.call(STATUS)
        for _ in range(10):
            await asyncio.sleep(0)
        assert len(server.listeners.http.tasks) == 2
        kill(peer)
        await server.check_released()

    await run_test(tmp_path, settings, test)


@pytest.mark.release
@on_both_loops
async def test_shutdown_under_load_leaves_nothing(tmp_path: Path, settings: dict[str, Any]) -> None:
    async def test(server: ServerUnderTest) -> None:
        for _ in range(3):
            await server.connect_busy_client()
        first_calls_done = asyncio.Barrier(6)
        clients = [
            asyncio.ensure_future(call_until_the_server_stops(server, first_calls_done)) for _ in range(5)
        ]
        await first_calls_done.wait()
        await server.listeners.stop()
        await asyncio.gather(*clients)
        assert not server.listeners.port.connections
        for peer in Peer.open:
            peer.abort()
        server.tasks += 5
        await server.check_released()

    await run_test(tmp_path, settings, test)


async def call_until_the_server_stops(server: ServerUnderTest, first_calls_done: asyncio.Barrier) -> None:
    """Call until the server stops. Wait at the barrier after the first call."""
    peer = await GrpcPeer.connect(server.url, server.trust)
    peer.send_preface()
    completed = 0
    try:
        while True:
            assert (await peer.call(STATUS)).status == (0, "")
            completed += 1
            if completed == 1:
                await first_calls_done.wait()
            if completed % 50 == 0:
                peer.write(wire.window_update(0, 1))
    except ConnectionError, asyncio.IncompleteReadError, RuntimeError, ssl.SSLError:
        return


@pytest.mark.explore
@on_both_loops
async def test_a_thousand_clients_leak_no_memory(tmp_path: Path, settings: dict[str, Any]) -> None:
    async def use_client_once(server: ServerUnderTest) -> None:
        peer = await GrpcPeer.connect(server.url, server.trust)
        peer.send_preface()
        for number in range(3):
            await peer.call(STATUS, b"", ("x-number", str(number)), TIMEOUT)
        stream_id = peer.open_stream(WATCH)
        create = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"a"))
        peer.write(wire.body(stream_id, pack_message(create.SerializeToString())))
        await peer.messages(stream_id, 1)
        kill(peer)
        Peer.open.clear()

    async def test(server: ServerUnderTest) -> None:
        for _ in range(30):
            await use_client_once(server)
        await server.check_released()
        tracemalloc.start()
        try:
            for _ in range(10):
                await use_client_once(server)
            await server.check_released()
            before, _ = tracemalloc.get_traced_memory()
            for _ in range(60):
                await use_client_once(server)
            await server.check_released()
            after, _ = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        assert after - before < 60 * 200, (before, after)

    await run_test(tmp_path, settings, test)
