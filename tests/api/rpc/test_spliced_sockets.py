"""A service mesh can splice sockets. Their data bypasses TCP, and seems as old as the connection.

Linux sets the ages of `tcp_info` when a connection is established, and updates them only for TCP segments.
"""

import asyncio
import json
from types import SimpleNamespace

import pytest

from etcdpy import embed
from etcdpy.api.rpc.port.connection import TURN_FRAMES_MAX
from etcdpy.client import AsyncClient
from etcdpy.config.settings import Config
from etcdpy.foundation.systems.sockets import Reception
from etcdpy.net import hang_ups
from etcdpy.net.http1.messages import Response
from etcdpy.net.http1.server import HttpServer
from etcdpy.state.cluster.urls import parse_urls
from etcdpy.testing.ports import free_ports
from tests.api.rpc.grpc_wire import MemoryClient, pack_message
from tests.api.rpc.ticking_port import HOLD, Socket, TickingPort
from tests.net.http2 import wire

HOUR_S = 3600.0


@pytest.fixture
def kernel(monkeypatch):
    """Every connection is spliced, and has the age `age_s`."""
    kernel = SimpleNamespace(age_s=0.0, has_ended=False)

    def reception_of(connection):
        return Reception(kernel.has_ended, data_age_s=kernel.age_s, silence_s=kernel.age_s)

    monkeypatch.setattr(hang_ups, "reception_of", reception_of)
    return kernel


class SplicedSocket(Socket):
    def get_extra_info(self, name):
        return self if name == "socket" else super().get_extra_info(name)

    def hold(self, timeout, count=1):
        """Send calls with a timeout in one write."""
        frames = []
        for _ in range(count):
            frames.append(MemoryClient.headers_frame(self._next_id, [("grpc-timeout", timeout)], HOLD))
            frames.append(wire.body(self._next_id, pack_message(b"x"), end=True))
            self._next_id += 2
        self.send(b"".join(frames))


def pass_time(server, kernel, seconds):
    server.clock.advance(seconds)
    kernel.age_s += seconds


@pytest.mark.parametrize("backlog_s", [0.0, HOUR_S])
@pytest.mark.parametrize("idle_s", [0.3, 0.9, 6.0])
def test_idle_time_does_not_shorten_a_timeout(kernel, backlog_s, idle_s):
    server = TickingPort()
    kernel.age_s = backlog_s
    client = SplicedSocket(server)
    for _ in range(3):
        pass_time(server, kernel, idle_s)
        client.hold("200m")
        assert server.held.pop().deadline == pytest.approx(server.clock.now + 0.2)


@pytest.mark.parametrize(("idle_s", "served"), [(0.0, 0), (6.0, 1)])
def test_the_backlog_delays_only_a_request_that_has_waited_in_it(kernel, idle_s, served):
    server = TickingPort()
    kernel.age_s = HOUR_S
    client = SplicedSocket(server, first=b"")
    pass_time(server, kernel, idle_s)
    request = MemoryClient.headers_frame(1, [("grpc-timeout", "5S")], HOLD)
    client.send(wire.PREFACE_AND_SETTINGS + request + wire.body(1, pack_message(b"x"), end=True))
    assert len(server.held) == served


def test_a_pause_counts_with_its_own_length(kernel):
    server = TickingPort()
    server.port.recent_pause_s = lambda: 2.0
    client = SplicedSocket(server)
    pass_time(server, kernel, 6.0)
    client.hold("1S")
    client.hold("5S")
    (call,) = server.held
    assert call.deadline == pytest.approx(server.clock.now + 3.0, abs=0.1)


def test_a_suspension_counts_only_for_the_calls_that_it_has_delayed(kernel):
    server = TickingPort()
    client = SplicedSocket(server)
    pass_time(server, kernel, 6.0)
    client.hold("200m", 2 * TURN_FRAMES_MAX)
    client.hold("200m")
    served = len(server.held)
    assert 0 < served <= TURN_FRAMES_MAX
    server.clock.now += 0.5  # other connections have their turns
    server.clock.advance(0.0)
    assert len(server.held) == served
    client.hold("200m")
    assert len(server.held) == served + 1


async def exchange(streams, request):
    """Send an HTTP/1.1 request, and return the status and the body of the response."""
    reader, writer = streams
    writer.write(request)
    head = await reader.readuntil(b"\r\n\r\n")
    length = int(head.lower().partition(b"content-length:")[2].split()[0])
    return int(head.split()[1]), await reader.readexactly(length)


@pytest.mark.land
@pytest.mark.parametrize("schemes", [["http"], ["http", "https"]])
def test_a_member_serves_old_connections(kernel, tmp_path, schemes):
    (port,) = free_ports(1)
    config = Config.for_test(tmp_path)
    config.listen_client_urls = parse_urls([f"{scheme}://127.0.0.1:{port}" for scheme in schemes])
    config.auto_tls = "https" in schemes
    put = (
        b'POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nGrpc-Timeout: 1M\r\nContent-Length: 14\r\n\r\n{"key":"YQ=="}'
    )

    async def run():
        async with embed.member(config), AsyncClient(f"127.0.0.1:{port}", timeout=60) as client:
            streams = await asyncio.open_connection("127.0.0.1", port)
            await client.put("key", "new connection")  # so the earlier connection has been accepted
            kernel.age_s = HOUR_S
            await asyncio.sleep(hang_ups.CHECK_INTERVAL_S)
            await client.put("key", "old connection")
            status, _ = await exchange(streams, put)
            streams[1].close()
            return status

    assert asyncio.run(run()) == 200


@pytest.mark.parametrize("body_bytes", [1, 2 * hang_ups.BUFFERED_BYTES_MAX])
def test_a_half_close_right_after_a_request_is_no_hang_up(kernel, body_bytes):
    async def handle(request):
        await request.body.read(body_bytes)
        return Response(200, json.dumps(request.is_abandoned))

    async def run():
        loop = asyncio.get_running_loop()
        now = loop.time()
        loop.time = lambda: now  # a busy machine must not delay the half-close
        server = HttpServer(handle, pytest.fail)
        async with await loop.create_server(server, "127.0.0.1") as listener:
            streams = await asyncio.open_connection(*listener.sockets[0].getsockname())
            kernel.age_s, kernel.has_ended = HOUR_S, True
            head = b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n" % body_bytes
            response = await exchange(streams, head + bytes(body_bytes))
            streams[1].close()
            await server.close(60)
            return response

    assert asyncio.run(run()) == (200, b"false")
