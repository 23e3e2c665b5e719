"""Floods, pauses and limits of one HTTP/2 connection, on a fake clock: the client waits, and stays."""

from __future__ import annotations

import itertools
from typing import TYPE_CHECKING, Any

import pytest

from etcdpy.api.rpc.grpc.backpressure import STALL_S
from etcdpy.api.rpc.grpc.request_headers import CALL_BYTES
from etcdpy.api.rpc.grpc.router import Kind, Method, Router
from etcdpy.api.rpc.port import connection as connection_module
from etcdpy.api.rpc.port.abandoned_calls import CANCELS_PER_STEP
from etcdpy.api.rpc.port.connection import PAUSE_S, Connection, ServedProtocols
from etcdpy.api.rpc.port.floods import BURST_S, CPU_SHARE, EXCUSED_S_MAX
from etcdpy.api.rpc.port.listeners import FIRST_WINDOW_BYTES, TICK_S, http2_limits
from etcdpy.api.rpc.port.overload_report import Delay, OverloadReport
from etcdpy.api.rpc.port.port import Port, PortLimits
from etcdpy.api.rpc.port.timer_wheel import TimerWheel
from etcdpy.config.settings import Config
from etcdpy.net.http2 import PREFACE, Limits
from etcdpy.server.base.scheduler import Scheduler
from tests.api.rpc.clocks import FakeClock
from tests.api.rpc.grpc_wire import NO_HTTP, MemoryClient, NoMember, pack_message
from tests.api.rpc.listening import LogRecorder
from tests.net.http2 import wire

if TYPE_CHECKING:
    from etcdpy.api.rpc.grpc.call import Call

MIB = 1 << 20
HOLD, ECHO, STREAM = "/test.Service/Hold", "/test.Service/Echo", "/test.Service/Stream"
PING = wire.frame(wire.PING, 0, 0, bytes(8))
# The simulated CPU time of starting a call.
CALL_S = 0.001
WASTED_MAX = Limits().wasted_frames_max


class Server:
    """A port with its ticks. Calls of HOLD and STREAM stay in `held`; ECHO responds at once."""

    def __init__(
        self, request_bytes_max: int = 1024 * MIB, bytes_max: int = 2048 * MIB, **flags: Any
    ) -> None:
        self.clock = FakeClock()
        self.cpu_s = 0.0
        self.held: list[Call] = []
        self.log = LogRecorder()
        member: Any = NoMember()
        member.work = Scheduler(self.clock.call_soon, self.clock.time)
        methods = [
            Method(HOLD, Kind.UNARY, self._hold),
            Method(STREAM, Kind.BIDI_STREAM, self._hold),
            Method(ECHO, Kind.UNARY, lambda call, data: call.reply(data)),
        ]
        router = Router(member, methods)
        loop: Any = self.clock
        log: Any = self.log
        limits = PortLimits(
            connections_max=100,
            receive_bytes_max=2 * MIB,
            request_bytes_total_max=request_bytes_max,
            connection_bytes_total_max=bytes_max,
        )
        report = OverloadReport(router.backpressure, log, loop.time)
        self.port = Port(
            router, TimerWheel(loop), http2_limits(Config(**flags)), limits, NO_HTTP, loop, report
        )
        self._tick()

    def _hold(self, call: Call, data: bytes) -> None:
        self.cpu_s += CALL_S
        self.held.append(call)

    def _tick(self) -> None:
        self.clock.call_later(TICK_S, self._tick)
        self.port.expect_tick(self.clock.now, TICK_S)
        self.port.tick(self.clock.now)


class Socket:
    """A client and the server's transport for it."""

    def __init__(self, server: Server, first: bytes = wire.PREFACE_AND_SETTINGS) -> None:
        self.frames: list[wire.Frame] = []
        self.is_closed = False
        self._server = server
        self._unread = b""
        self._is_reading = True
        self._next_id = 1
        self.connection = Connection(server.port, ServedProtocols.ALL)
        transport: Any = self
        self.connection.connection_made(transport)
        self.send(first)

    def send(self, data: bytes) -> None:
        self._unread += data
        self._deliver()

    def calls(self, path: str, count: int = 1, *, reset: bool = False) -> int:
        """Send requests in one write, and return the last stream id."""
        stream_ids = range(self._next_id, self._next_id + 2 * count, 2)
        self._next_id += 2 * count
        head = MemoryClient.headers_frame(1, [], path)[9:]
        frames = []
        for one in stream_ids:
            frames.append(wire.frame(wire.HEADERS, wire.END_HEADERS, one, head))
            if path != STREAM:
                frames.append(wire.body(one, pack_message(b"x"), end=True))
            if reset:
                frames.append(wire.reset(one))
        self.send(b"".join(frames))
        return stream_ids[-1]

    def answer(self, stream_id: int) -> bytes:
        return b"".join(one.payload for one in self.frames if one.stream_id == stream_id)

    def _deliver(self) -> None:
        while self._is_reading and self._unread and not self.is_closed:
            data, self._unread = self._unread[:256_000], self._unread[256_000:]
            self.connection.data_received(data)

    # The transport.

    def write(self, data: bytes) -> None:
        self.frames += wire.cut_frames(data)

    def pause_reading(self) -> None:
        self._is_reading = False

    def resume_reading(self) -> None:
        self._is_reading = True
        self._server.clock.call_soon(self._deliver)

    def close(self) -> None:
        self.is_closed = True

    abort = close

    def is_closing(self) -> bool:
        return self.is_closed

    def get_extra_info(self, name: str) -> tuple[str, int]:
        return "client", 1

    def get_write_buffer_size(self) -> int:
        return 0

    def set_write_buffer_limits(self, high: int) -> None:
        pass


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Server:
    server = Server()
    monkeypatch.setattr(connection_module, "thread_time", lambda: server.cpu_s)
    return server


# Floods.


def test_flood_gets_a_share_of_the_cpu_time_and_then_its_next_call(server: Server) -> None:
    flood = Socket(server)
    flood.calls(HOLD, 2000, reset=True)
    last = flood.calls(ECHO)
    server.clock.advance(4.0)
    assert server.cpu_s == pytest.approx(BURST_S + 4.0 * CPU_SHARE, abs=3 * WASTED_MAX * CALL_S)
    assert server.log.find(Delay.FLOOD.value)[0]["remote-addr"] == "client:1"
    server.clock.advance(4.0)
    assert flood.answer(last)
    assert not flood.is_closed


def test_resets_that_queued_up_during_our_pause_are_not_slowed(server: Server) -> None:
    client = Socket(server)
    server.clock.now += 10.0
    client.calls(HOLD, 2000, reset=True)
    last = client.calls(ECHO)
    server.clock.advance(0.0)
    assert client.answer(last)


def test_occasional_resets_among_many_calls_are_not_slowed(server: Server) -> None:
    """A reverse proxy sends the calls of many clients on one connection."""
    proxy = Socket(server)
    for _ in range(200):
        proxy.calls(HOLD, 19)
        proxy.calls(HOLD, reset=True)
    server.clock.advance(0.0)
    assert len(server.held) == 4000


# Our own pauses.


@pytest.mark.parametrize("is_tick_first", [True, False])
def test_pings_that_queued_up_during_our_pause_are_allowed(server: Server, is_tick_first: bool) -> None:
    client = Socket(server)
    client.calls(STREAM)
    server.clock.now += 120.0
    if is_tick_first:
        server.clock.advance(0.0)
    client.send(PING * 24)
    server.clock.advance(2.0)
    assert not client.is_closed
    client.send(PING * 4)
    server.clock.advance(0.0)
    assert client.frames[-1].payload.endswith(b"too_many_pings")


@pytest.mark.parametrize(
    "first",
    [b"", PREFACE, wire.PREFACE_AND_SETTINGS + wire.request(flags=0)],
    ids=["none", "preface", "headers"],
)
def test_our_pause_does_not_count_against_an_unfinished_start(server: Server, first: bytes) -> None:
    client = Socket(server, first)
    server.clock.suspend(120.0)
    server.clock.advance(7.0)
    assert not client.is_closed
    server.clock.advance(4.0)
    assert client.is_closed


def start_large_request(server: Server) -> Socket:
    """Return a client whose request was admitted, and has a timeout because another client waits."""
    server.port.backpressure.request_bytes_max = 8 * MIB
    client = Socket(server)
    for one in (client, Socket(server)):
        one.calls(STREAM)
        one.send(wire.body(1, b"\0" + MIB.to_bytes(4, "big")))
    server.clock.advance(1.0)
    assert server.port.backpressure.receiving_bytes > FIRST_WINDOW_BYTES
    return client


def test_our_pause_does_not_count_against_a_large_request(server: Server) -> None:
    start_large_request(server)
    server.clock.suspend(120.0)
    assert not server.held[0].closed
    server.clock.advance(STALL_S)
    assert server.held[0].closed


def test_slowed_reading_does_not_count_against_a_large_request(server: Server) -> None:
    client = start_large_request(server)
    client.calls(HOLD, 6000, reset=True)
    for _ in range(20):
        server.clock.advance(1.0)
        del server.held[2:]
    assert not server.held[0].closed
    server.clock.advance(10.0 + STALL_S)
    assert server.held[0].closed


@pytest.mark.parametrize("holds", ["request", "response"])
def test_steady_flood_does_not_stop_the_timeouts(
    server: Server, monkeypatch: pytest.MonkeyPatch, holds: str
) -> None:
    monkeypatch.setattr(connection_module, "thread_time", itertools.count(step=0.05).__next__)
    if holds == "request":
        client = start_large_request(server)
    else:
        server.port.backpressure.short_bytes = 1
        client = Socket(server, PREFACE + wire.settings((4, 0)))
        client.calls(ECHO)
    client.send(wire.frame(wire.PRIORITY, 0, 1, bytes(5)) * 30_000)
    server.clock.advance(2 * EXCUSED_S_MAX)
    assert server.held[0].closed if holds == "request" else client.is_closed


def test_slowed_reading_does_not_count_against_an_unread_response(server: Server) -> None:
    server.port.backpressure.short_bytes = 1
    client = Socket(server, PREFACE + wire.settings((4, 0)))
    client.calls(ECHO)
    client.calls(HOLD, 6000, reset=True)
    client.send(wire.window_update(1, 100))
    server.clock.advance(30.0)
    assert wire.data_of(client.frames, 1) == pack_message(b"x")


# Streams and their memory.


def test_number_of_streams_is_unlimited_by_default(server: Server) -> None:
    client = Socket(server)
    client.calls(STREAM, 10_001)
    last = client.calls(ECHO)
    server.clock.advance(1.0)
    assert wire.data_of(client.frames, last)
    assert not server.log.lines


@pytest.mark.parametrize(("calls", "lines"), [(2, 0), (3, 1)])
def test_connection_at_its_limit_of_streams_is_logged(calls: int, lines: int) -> None:
    server = Server(max_concurrent_streams=3)
    Socket(server).calls(STREAM, calls)
    server.clock.advance(5.0)
    assert server.log.find(Delay.STREAMS.value) == [{"remote-addr": "client:1", "streams": 3}] * lines


def test_streams_with_small_unread_responses_count_as_request_memory() -> None:
    server = Server(request_bytes_max=MIB)
    client = Socket(server, PREFACE + wire.settings((4, 0)))
    for _ in range(10):
        client.calls(ECHO, 200)
        server.clock.advance(1.0)
    assert client.connection.open_streams <= MIB // CALL_BYTES + 200
    client.connection.connection_lost(None)
    assert server.port.request_bytes == 0


def test_reset_calls_pause_the_reading_while_their_work_holds_too_much_memory() -> None:
    server = Server(request_bytes_max=MIB)
    client = Socket(server)
    client.calls(HOLD, 400, reset=True)
    last = client.calls(ECHO)
    server.clock.advance(0.5)
    assert MIB // 2 < server.port.request_bytes < MIB * 3 // 4
    assert not client.answer(last)
    server.held.clear()
    server.clock.advance(PAUSE_S)
    assert wire.data_of(client.frames, last)


def test_calls_of_a_lost_connection_are_cancelled_in_steps(server: Server) -> None:
    client = Socket(server)
    client.calls(STREAM, 4 * CANCELS_PER_STEP)
    server.clock.advance(0.0)
    client.connection.connection_lost(None)
    assert sum(call.closed for call in server.held) == CANCELS_PER_STEP
    server.clock.advance(0.0)
    assert all(call.closed for call in server.held)


def test_client_that_reads_its_response_headers_late_stays_connected(server: Server) -> None:
    server.port.http2_limits = Limits(control_bytes_max=1000)
    client = Socket(server)
    client.connection.pause_writing()
    last = client.calls(ECHO, 1000)
    server.clock.advance(30.0)
    assert client.connection.open_streams < 1000
    client.connection.resume_writing()
    server.clock.advance(60.0)
    assert wire.data_of(client.frames, last)
    assert not client.is_closed
