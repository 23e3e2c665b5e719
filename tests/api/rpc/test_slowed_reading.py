"""Floods, pauses and limits of one HTTP/2 connection, on a fake clock: the client waits, and stays."""

import itertools

import pytest

from etcdpy.api.rpc.grpc.backpressure import STALL_S
from etcdpy.api.rpc.grpc.request_headers import CALL_BYTES
from etcdpy.api.rpc.port import connection as connection_module
from etcdpy.api.rpc.port.abandoned_calls import CANCELS_PER_STEP
from etcdpy.api.rpc.port.connection import PAUSE_S
from etcdpy.api.rpc.port.floods import BURST_S, CPU_SHARE, EXCUSED_S_MAX
from etcdpy.api.rpc.port.listeners import FIRST_WINDOW_BYTES
from etcdpy.api.rpc.port.overload_report import Delay
from etcdpy.net.http2 import PREFACE, Limits
from tests.api.rpc.grpc_wire import pack_message
from tests.api.rpc.ticking_port import CALL_S, ECHO, HOLD, MIB, STREAM, Socket, TickingPort
from tests.net.http2 import wire
from tests.support.connections import open_streams

pytestmark = pytest.mark.land

PING = wire.frame(wire.PING, 0, 0, bytes(8))
WASTED_MAX = Limits().wasted_frames_max


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> TickingPort:
    server = TickingPort()
    monkeypatch.setattr(connection_module, "thread_time", lambda: server.cpu_s)
    return server


# Floods.


def test_flood_gets_a_share_of_the_cpu_time_and_then_its_next_call(server: TickingPort) -> None:
    flood = Socket(server)
    flood.calls(HOLD, 2000, reset=True)
    last = flood.calls(ECHO)
    server.clock.advance(4.0)
    assert server.cpu_s == pytest.approx(BURST_S + 4.0 * CPU_SHARE, abs=3 * WASTED_MAX * CALL_S)
    assert server.log.find(Delay.FLOOD.value)[0]["remote-addr"] == "client:1"
    server.clock.advance(4.0)
    assert flood.answer(last)
    assert not flood.is_closed


def test_resets_that_queued_up_during_our_pause_are_not_slowed(server: TickingPort) -> None:
    client = Socket(server)
    server.clock.now += 10.0
    client.calls(HOLD, 2000, reset=True)
    last = client.calls(ECHO)
    server.clock.advance(0.0)
    assert client.answer(last)


def test_occasional_resets_among_many_calls_are_not_slowed(server: TickingPort) -> None:
    """A reverse proxy sends the calls of many clients on one connection."""
    proxy = Socket(server)
    for _ in range(200):
        proxy.calls(HOLD, 19)
        proxy.calls(HOLD, reset=True)
    server.clock.advance(0.0)
    assert len(server.held) == 4000


# Our own pauses.


@pytest.mark.parametrize("is_tick_first", [True, False])
def test_pings_that_queued_up_during_our_pause_are_allowed(server: TickingPort, is_tick_first: bool) -> None:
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
def test_our_pause_does_not_count_against_an_unfinished_start(server: TickingPort, first: bytes) -> None:
    client = Socket(server, first)
    server.clock.suspend(120.0)
    server.clock.advance(7.0)
    assert not client.is_closed
    server.clock.advance(4.0)
    assert client.is_closed


def start_large_request(server: TickingPort) -> Socket:
    """Return a client whose request was admitted, and has a timeout because another client waits."""
    server.port.backpressure.request_bytes_max = 8 * MIB
    client = Socket(server)
    for one in (client, Socket(server)):
        one.calls(STREAM)
        one.send(wire.body(1, b"\0" + MIB.to_bytes(4, "big")))
    server.clock.advance(1.0)
    assert server.port.backpressure.receiving_bytes > FIRST_WINDOW_BYTES
    return client


def test_our_pause_does_not_count_against_a_large_request(server: TickingPort) -> None:
    start_large_request(server)
    server.clock.suspend(120.0)
    assert not server.held[0].closed
    server.clock.advance(STALL_S)
    assert server.held[0].closed


def test_slowed_reading_does_not_count_against_a_large_request(server: TickingPort) -> None:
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
    server: TickingPort, monkeypatch: pytest.MonkeyPatch, holds: str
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


def test_slowed_reading_does_not_count_against_an_unread_response(server: TickingPort) -> None:
    server.port.backpressure.short_bytes = 1
    client = Socket(server, PREFACE + wire.settings((4, 0)))
    client.calls(ECHO)
    client.calls(HOLD, 6000, reset=True)
    client.send(wire.window_update(1, 100))
    server.clock.advance(30.0)
    assert wire.data_of(client.frames, 1) == pack_message(b"x")


# Streams and their memory.


def test_number_of_streams_is_unlimited_by_default(server: TickingPort) -> None:
    client = Socket(server)
    client.calls(STREAM, 10_001)
    last = client.calls(ECHO)
    server.clock.advance(1.0)
    assert wire.data_of(client.frames, last)
    assert not server.log.lines


@pytest.mark.parametrize(("calls", "lines"), [(2, 0), (3, 1)])
def test_connection_at_its_limit_of_streams_is_logged(calls: int, lines: int) -> None:
    server = TickingPort(max_concurrent_streams=3)
    Socket(server).calls(STREAM, calls)
    server.clock.advance(5.0)
    assert server.log.find(Delay.STREAMS.value) == [{"remote-addr": "client:1", "streams": 3}] * lines


def test_streams_with_small_unread_responses_count_as_request_memory() -> None:
    server = TickingPort(request_bytes_max=MIB)
    client = Socket(server, PREFACE + wire.settings((4, 0)))
    for _ in range(10):
        client.calls(ECHO, 200)
        server.clock.advance(1.0)
    assert open_streams(client.connection) <= MIB // CALL_BYTES + 200
    client.connection.connection_lost(None)
    assert server.port.request_bytes == 0


def test_reset_calls_pause_the_reading_while_their_work_holds_too_much_memory() -> None:
    server = TickingPort(request_bytes_max=MIB)
    client = Socket(server)
    client.calls(HOLD, 400, reset=True)
    last = client.calls(ECHO)
    server.clock.advance(0.5)
    assert MIB // 2 < server.port.request_bytes < MIB * 3 // 4
    assert not client.answer(last)
    server.held.clear()
    server.clock.advance(PAUSE_S)
    assert wire.data_of(client.frames, last)


def test_calls_of_a_lost_connection_are_cancelled_in_steps(server: TickingPort) -> None:
    client = Socket(server)
    client.calls(STREAM, 4 * CANCELS_PER_STEP)
    server.clock.advance(0.0)
    client.connection.connection_lost(None)
    assert sum(call.closed for call in server.held) == CANCELS_PER_STEP
    server.clock.advance(0.0)
    assert all(call.closed for call in server.held)


def test_client_that_reads_its_response_headers_late_stays_connected(server: TickingPort) -> None:
    server.port.http2_limits = Limits(control_bytes_max=1000)
    client = Socket(server)
    client.connection.pause_writing()
    last = client.calls(ECHO, 1000)
    server.clock.advance(30.0)
    assert open_streams(client.connection) < 1000
    client.connection.resume_writing()
    server.clock.advance(60.0)
    assert wire.data_of(client.frames, last)
    assert not client.is_closed
