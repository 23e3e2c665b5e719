"""Everything that a connection holds counts towards the memory budget of its port."""

import os
import ssl
import tracemalloc
from collections import deque
from contextlib import contextmanager
from dataclasses import replace
from typing import TYPE_CHECKING

import pytest

from etcdpy.api.rpc.grpc.request_headers import parse_timeout
from etcdpy.api.rpc.port.connection import CONNECTION_BYTES
from etcdpy.api.rpc.port.port import PortLimits
from tests.api.rpc.grpc_wire import MemoryClient
from tests.api.rpc.listening import Peer, client_port, on_both_loops
from tests.api.rpc.ticking_port import ECHO, HOLD, MIB, STREAM, Socket, TickingPort
from tests.attacks.first_bytes import HANDSHAKES, LOADS, POST, UPGRADE
from tests.net.http2 import wire
from tests.support.connections import open_calls
from tests.support.waiting import wait_until

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

pytestmark = pytest.mark.land

TLS_URL = "https://127.0.0.1:0"
CHUNKED = POST + b"Transfer-Encoding: chunked\r\n\r\n"


def requests(path: str, extras: list[bytes], *, reset: bool = False) -> bytes:
    """Return a HEADERS frame for each ending of a header block."""
    block, data = MemoryClient.headers_frame(1, [], path)[9:], b""
    for number, extra in enumerate(extras):
        data += wire.frame(wire.HEADERS, wire.END_HEADERS, 2 * number + 1, block + extra)
        data += wire.reset(2 * number + 1) if reset else b""
    return data


LONG_NAME = b"\0\x7f\x81\x7c" + b"n" * 16_000 + b"\1v"
MANY_FIELDS = b"".join(b"\0\3%03d\2vv" % number for number in range(100))
HTTP2_LOADS = {
    "nothing": b"",
    "long_names": requests(STREAM, [LONG_NAME] * 5),
    "ended_streams_with_long_names": requests(STREAM, [LONG_NAME] * 5, reset=True),
    "many_fields": requests(STREAM, [MANY_FIELDS * 2] * 5),
    "cached_blocks": requests("/none", [MANY_FIELDS + b"\0\1x\1%d" % number for number in range(9)]),
    "table": requests("/none", [b"".join(b"\x40\3%03d\2vv" % number for number in range(110))]),
    "resets": requests("/none", [b""] * 500),
    "unfinished_frame": wire.frame(wire.HEADERS, 0, 1, bytes(16_000))[:-1],
    "unfinished_block": wire.frame(wire.HEADERS, 0, 1, bytes(16_000)),
}
HTTP1_LOADS = {
    **{name: LOADS[name] for name in ("unfinished_head", "unfinished_json", "unfinished_websocket")},
    "many_fields": POST + b"ab:cd\r\n" * 1000,
    "long_head": POST + b"Content-Length: 9\r\nX: " + b"v" * 60_000 + b"\r\n\r\n",
    "unfinished_body": LOADS["unfinished_json"].replace(b"watch", b"kv/put"),
    "unfinished_trailer": CHUNKED + b"0\r\nX: " + b"v" * 60_000,
    "json_in_messages": UPGRADE + (b"\x82\xfe\x20\0\0\0\0\0{" + b" " * 0x1FFF) * 10,
}


@contextmanager
def allocations() -> Iterator[Callable[[], int]]:
    """Yield a function that returns the memory that was allocated in the block and is still in use."""
    tracemalloc.start()
    try:
        yield lambda: tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()


def connect(server: TickingPort, streams: int = 0, user: str = "") -> Socket:
    client = Socket(server)
    client.connection.grpc.client.user = user
    client.send(requests(STREAM, [LONG_NAME] * streams))
    server.clock.advance(0.01)
    return client


def limits(bytes_max: int) -> PortLimits:
    return PortLimits(connections_max=100, receive_bytes_max=MIB, connection_bytes_total_max=bytes_max)


def insecure() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


@pytest.mark.release
@pytest.mark.parametrize("load", HTTP2_LOADS)
def test_count_of_http2_covers_the_allocated_memory(load: str) -> None:
    server = TickingPort()
    with allocations() as allocated:
        for _ in range(5):
            client = Socket(server)
            client.write = len  # keep no responses
            client.send(HTTP2_LOADS[load])
            server.clock.advance(0.01)
        server.port.count_memory()  # as the next tick does
        assert allocated() < 1.4 * server.port.memory.used


@pytest.mark.release
@pytest.mark.parametrize("load", HTTP1_LOADS)
@on_both_loops
async def test_http1_connections_are_closed_at_the_limit(tmp_path: Path, load: str) -> None:
    async with client_port(tmp_path, limits=limits(MIB // 2)) as listeners:
        port, honest = listeners.port, await Peer.connect(listeners.urls[0])
        peers = [await Peer.connect(listeners.urls[0]) for _ in range(10)]
        await wait_until(lambda: len(port.connections) == 11)
        for peer in peers:
            peer.write(HTTP1_LOADS[load])
            await honest.http_request()
        await wait_until(lambda: len(port.connections) < 11)
        assert (await honest.http_request())[0] == 200
        for connection in list(port.connections):
            connection.abort()
    assert port.memory.used == 0


def test_the_newest_large_connections_without_a_login_are_closed() -> None:
    server = TickingPort(bytes_max=2 * MIB)
    old = connect(server, 8)
    strangers = [connect(server, 6) for _ in range(20)]
    small, user = connect(server), connect(server, 40, "alice")
    assert strangers[-1].is_closed
    assert strangers[-1].frames[-1].payload.endswith(b"connections use too much memory")
    assert not any(one.is_closed for one in (old, strangers[0], small, user))
    assert server.port.memory.used <= 2 * MIB


def test_one_huge_connection_is_closed_before_newer_ones() -> None:
    server = TickingPort(bytes_max=2 * MIB)
    clients = [connect(server, streams) for streams in (90, *[0] * 10, 12, 12)]
    assert [one for one in clients if one.is_closed] == clients[:1]


def test_streams_of_a_closed_connection_are_freed_at_once() -> None:
    server = TickingPort(bytes_max=MIB)
    server.held = deque(maxlen=0)
    assert connect(server, 60).is_closed
    assert server.port.request_bytes == 0


@pytest.mark.release
def test_ended_streams_do_not_pile_up_between_checks() -> None:
    server = TickingPort()
    server.held = deque(maxlen=0)
    for _ in range(30):
        Socket(server).send(requests(STREAM, [LONG_NAME] * 15, reset=True))
    assert server.port.request_bytes < 300 * len(LONG_NAME)


def test_caches_are_dropped_before_connections() -> None:
    server = TickingPort(bytes_max=MIB // 2)
    clients = [Socket(server, wire.PREFACE_AND_SETTINGS + HTTP2_LOADS["cached_blocks"]) for _ in range(5)]
    assert not any(one.is_closed for one in clients)
    assert server.port.memory.used <= MIB // 2


def test_memory_limits_the_connections_and_strangers_displace_no_user() -> None:
    server = TickingPort(bytes_max=16 * CONNECTION_BYTES)
    user = connect(server, user="alice")
    for _ in range(11):
        Socket(server).calls(STREAM)
    server.clock.advance(2)
    assert Socket(server).is_closed
    assert not user.is_closed


def test_strangers_displace_no_client_with_a_certificate_while_auth_is_off() -> None:
    server = TickingPort(bytes_max=16 * CONNECTION_BYTES)
    known = Socket(server)
    known.connection.grpc.certificate_name = "apiserver"
    server.clock.advance(1)
    strangers = [Socket(server, b"") for _ in range(11)]
    server.clock.advance(2)
    assert not Socket(server).is_closed
    assert not known.is_closed
    assert any(one.is_closed for one in strangers)


def test_a_burst_at_the_limit_closes_no_more_idle_connections_than_needed() -> None:
    server = TickingPort(bytes_max=400 * CONNECTION_BYTES)
    server.port.limits = replace(server.port.limits, connections_max=1000)
    idle = [Socket(server) for _ in range(300)]
    server.clock.advance(2)
    for _ in range(40):
        Socket(server)
    assert sum(one.is_closed for one in idle) == 40


def test_a_client_with_a_backlog_waits_if_other_connections_leave_little_memory() -> None:
    server = TickingPort(8 * MIB, 16 * MIB)
    busy = Socket(server)
    server.port.memory.add(Socket(server).connection, 13 * MIB)  # stands for many watchers
    for _ in range(40):
        busy.calls(HOLD, 50, reset=True)
    server.clock.advance(0.1)
    assert not busy.is_closed
    last = busy.calls(ECHO)
    server.held = deque(maxlen=0)
    server.clock.advance(5)
    assert busy.answer(last)


def test_requests_of_strangers_leave_room_for_those_of_a_user() -> None:
    server = TickingPort(MIB)
    connect(server, 100)
    server.clock.advance(1)
    assert open_calls(connect(server, 40, "alice").connection) == 40
    assert open_calls(connect(server, 40).connection) < 40


@pytest.mark.release
def test_long_timeouts_and_versions_are_not_cached() -> None:
    router = TickingPort().port.router
    with allocations() as allocated:
        for number in range(10):
            assert parse_timeout(str(number) * 60_000) is None
            router.metrics.counts(router.method(ECHO), str(number) * 60_000)
        assert allocated() < 60_000


@on_both_loops
async def test_endless_trailers_are_refused(tmp_path: Path) -> None:
    async with client_port(tmp_path) as listeners:
        peer = await Peer.connect(listeners.urls[0])
        request = CHUNKED.replace(b"watch", b"kv/put") + b"0\r\nX: " + b"v" * 100_000
        assert (await peer.http_request(request))[0] == 400


@on_both_loops
async def test_unfinished_handshakes_are_closed_at_the_limit(tmp_path: Path) -> None:
    async with client_port(
        tmp_path, TLS_URL, limits=limits(MIB), has_timers=False, auto_tls=True
    ) as listeners:
        peers = [await Peer.connect(listeners.urls[0]) for _ in range(5)]
        await wait_until(lambda: len(listeners.port.connections) == 5)
        for peer in peers:
            peer.write(HANDSHAKES["partial_hello"])
        await wait_until(lambda: len(listeners.port.connections) < 5)
    assert listeners.port.memory.used == 0


@on_both_loops
async def test_bad_tls_records_do_not_reach_other_connections(tmp_path: Path) -> None:
    async with client_port(tmp_path, TLS_URL, auto_tls=True) as listeners:
        honest = await Peer.connect(listeners.urls[0], insecure())
        for tls in (None, insecure()):
            other = await Peer.connect(listeners.urls[0], tls)
            if tls is not None:
                await other.http_request()
            os.write(other.writer.get_extra_info("socket").fileno(), b"\x17\x09" + b"\xff" * 30_000)
            await other.read_to_end()
            assert (await honest.http_request())[0] == 200
