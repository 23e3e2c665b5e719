"""Attacks on the client port through the whole stack, one per limit. Other clients must not be affected."""

import asyncio
import dataclasses
import gc
import socket
import tracemalloc
from typing import TYPE_CHECKING, Any

import pytest

from etcdpy.api.rpc.grpc.backpressure import STALL_S
from etcdpy.api.rpc.grpc.request_headers import CALL_BYTES
from etcdpy.api.rpc.port.connection import WRITE_BUFFER_BYTES
from etcdpy.api.rpc.port.floods import EXCUSED_S_MAX
from etcdpy.api.rpc.services.watch import PENDING_BYTES_MAX
from etcdpy.net.http2 import PREFACE, ErrorCode
from etcdpy.proto import rpc_pb2 as pb
from tests.api.rpc.grpc_wire import MemoryClient, pack_message
from tests.api.rpc.listening import (
    MIB,
    STATUS,
    WATCH,
    Peer,
    client_port,
    connect_with_small_buffer,
    connections,
    limits,
    on_both_loops,
    open_peer,
    port_member,
)
from tests.net.http2 import wire
from tests.support.connections import open_calls, open_streams
from tests.support.waiting import wait_until

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from etcdpy.api.rpc.port.listeners import Listeners
    from tests.api.rpc.fakes import FakeMember

pytestmark = pytest.mark.land


RANGE = "/etcdserverpb.KV/Range"


def set_http2_limits(listeners: Listeners, **values: Any) -> None:
    """Set smaller HTTP/2 limits for new connections, so that the tests are fast."""
    listeners.port.http2_limits = dataclasses.replace(listeners.port.http2_limits, **values)


async def advance(seconds: float, listeners: Listeners) -> None:
    """Run the port's timeouts as if time had passed."""
    listeners.port.tick(listeners.port.loop.time() + seconds)
    await asyncio.sleep(0)


async def advance_until(condition: Callable[[], object], seconds: float, listeners: Listeners) -> None:
    """Pass time until the condition holds. The server may not have received the client's data yet."""

    def holds_after_a_tick() -> object:
        listeners.port.tick(listeners.port.loop.time() + seconds)
        return condition()

    await wait_until(holds_after_a_tick)


async def is_serving(url: str) -> bool:
    """Return whether a new client gets a response."""
    peer = await open_peer(url)
    response = await peer.call()
    peer.abort()
    return response.status == (0, "")


def queued(listeners: Listeners) -> int:
    return sum(one.queued_bytes for one in connections(listeners))


# Slow clients.


@on_both_loops
async def test_connection_with_an_incomplete_preface_is_closed(tmp_path: Path) -> None:
    async with client_port(tmp_path, limits=limits()) as listeners:
        (url,) = listeners.urls
        began, seconds = listeners.port.loop.time(), listeners.port.http2_limits.preface_seconds
        for start in (b"", PREFACE[:1], PREFACE[:23], PREFACE, PREFACE + wire.settings()[:5]):
            peer = await Peer.connect(url)
            peer.write(start)
        assert await is_serving(url)  # so the server has read what was sent before
        await wait_until(lambda: len(listeners.port.connections) == 5)
        listeners.port.tick(began + seconds - 1)
        await asyncio.sleep(0)
        assert len(listeners.port.connections) == 5
        await advance_until(lambda: not listeners.port.connections, seconds, listeners)


@on_both_loops
async def test_unfinished_header_block_is_closed_in_time(tmp_path: Path) -> None:
    async with client_port(tmp_path, limits=limits()) as listeners:
        peer = await open_peer(listeners.urls[0])
        peer.write(wire.frame(wire.HEADERS, 0, 1, b"\x82"))
        assert await is_serving(listeners.urls[0])  # so the server has read what was sent before
        await advance(listeners.port.http2_limits.header_block_seconds, listeners)
        assert (await peer.until_goaway())[0] == ErrorCode.ENHANCE_YOUR_CALM


@on_both_loops
async def test_slow_http1_requests_are_closed(tmp_path: Path) -> None:
    async with client_port(tmp_path, limits=limits()) as listeners:
        (url,) = listeners.urls
        began = listeners.port.loop.time()
        slow = await Peer.connect(url)
        slow.write(b"GET /version HTTP/1.1\r\nHost: x\r\n")
        kept = await Peer.connect(url)
        assert (await kept.http_request())[0] == 200
        await wait_until(lambda: len(listeners.port.connections) == 2)
        await advance(0.0, listeners)
        listeners.port.tick(began + listeners.http.limits.head_seconds - 1)
        slow.write(b"X-Still: here\r\n")
        assert (await kept.http_request())[0] == 200
        assert len(listeners.port.connections) == 2
        await advance_until(lambda: len(listeners.port.connections) == 1, 86_400, listeners)
        assert await slow.read_to_end() == b""
        assert (await kept.http_request())[0] == 200


# Many connections and streams.


@on_both_loops
async def test_connections_above_the_limit_are_refused(tmp_path: Path) -> None:
    async with client_port(tmp_path, limits=limits(connections_max=20, idle_seconds_min=600)) as listeners:
        (url,) = listeners.urls
        grpc = [await open_peer(url) for _ in range(5)]
        http = [await Peer.connect(url) for _ in range(5)]
        for peer in http:
            await peer.http_request()
        undecided = [await Peer.connect(url) for _ in range(10)]
        await wait_until(lambda: len(listeners.port.connections) == 20)
        for _ in range(30):
            peer = await Peer.connect(url)
            assert await peer.read_to_end() == b""
        assert (listeners.port.refused, len(listeners.port.connections)) == (30, 20)
        assert (await grpc[0].call()).status == (0, "")
        # Each disconnected client frees a slot, whatever its state.
        for peer in (grpc.pop(), http.pop(), undecided.pop()):
            peer.abort()
        await wait_until(lambda: len(listeners.port.connections) == 17)
        assert await is_serving(url)


@on_both_loops
async def test_reset_calls_count_against_the_limit_of_streams_until_their_work_ends(tmp_path: Path) -> None:
    member = port_member()
    member.delays_responses = True
    async with client_port(tmp_path, member=member, limits=limits(), max_concurrent_streams=20) as listeners:
        (url,) = listeners.urls
        peer = await open_peer(url)
        for _ in range(200):
            peer.write(wire.reset(peer.send_request("/etcdserverpb.Lease/LeaseRevoke")))
        last = peer.send_request(STATUS)
        await wait_until(lambda: member.delayed)
        assert await is_serving(url)
        assert len(member.delayed) < 200
        assert listeners.port.request_bytes >= len(member.delayed) * CALL_BYTES
        member.delays_responses = False
        member.release()
        assert (await peer.response(last)).status == (0, "")
        await wait_until(lambda: not listeners.port.request_bytes)


@pytest.mark.release
@on_both_loops
async def test_streams_above_the_limit_are_refused_and_streams_need_little_memory(tmp_path: Path) -> None:
    streams_max, extra = 12_000, 300
    async with client_port(tmp_path, limits=limits(), max_concurrent_streams=streams_max) as listeners:
        (url,) = listeners.urls
        peer = await open_peer(url)
        gc.collect()
        tracemalloc.start()
        for number in range(streams_max + extra):
            peer.write(MemoryClient.headers_frame(2 * number + 1, [], WATCH))
            if number % 500 == 0:
                await peer.writer.drain()
        last = 2 * (streams_max + extra) - 1
        assert (await peer.response(last)).reset == ErrorCode.REFUSED_STREAM
        (connection,) = connections(listeners)
        memory, _ = tracemalloc.get_traced_memory()
        tracemalloc.stop()
        assert open_streams(connection) == open_calls(connection) == streams_max
        assert memory < streams_max * 4096, memory
        assert await is_serving(url)
        peer.abort()
        await wait_until(lambda: not listeners.port.connections)
        assert (open_streams(connection), open_calls(connection)) == (0, 0)
        await wait_until(lambda: not listeners.port.request_bytes)


# Clients that do not read.


def member_with_blob(size: int) -> FakeMember:
    member = port_member()
    member.write(b"blob", bytes(size))
    return member


def blob_request(stream_id: int) -> bytes:
    request = pb.RangeRequest(key=b"blob").SerializeToString()
    return MemoryClient.headers_frame(stream_id, [], RANGE) + wire.body(
        stream_id, pack_message(request), end=True
    )


@on_both_loops
async def test_client_that_reads_no_responses_is_limited(tmp_path: Path) -> None:
    member = member_with_blob(MIB)
    bounds = limits(response_bytes_total_max=80 * MIB)
    async with client_port(tmp_path, member=member, limits=bounds, has_timers=False) as listeners:
        (url,) = listeners.urls
        backlog = listeners.port.backpressure.backlog_bytes_max
        raw, loop = await connect_with_small_buffer(url)
        with raw:
            greeting = PREFACE + wire.settings((4, 2**31 - 1)) + wire.window_update(0, 2**31 - 65_536)
            await loop.sock_sendall(raw, greeting + wire.frame(wire.SETTINGS, wire.ACK))
            for number in range(100):
                await loop.sock_sendall(raw, blob_request(2 * number + 1))
            await wait_until(lambda: queued(listeners) > backlog)
            await asyncio.sleep(0.05)
            (connection,) = connections(listeners)
            assert connection.queued_bytes <= backlog + 2 * MIB
            assert await is_serving(url)
            # While memory is low, the connection is closed after a while, and its data is dropped.
            listeners.port.backpressure.short_bytes = MIB
            now = listeners.port.loop.time()
            listeners.port.tick(now + 1)
            listeners.port.tick(now + STALL_S)
            assert connection.queued_bytes > 0
            listeners.port.tick(now + STALL_S + 2)
            assert connection.queued_bytes == 0
            seconds = STALL_S + 2 + listeners.port.limits.closing_seconds
            await advance_until(lambda: not listeners.port.connections, seconds, listeners)


@pytest.mark.release
@on_both_loops
async def test_client_with_a_zero_window_is_limited_and_closed(tmp_path: Path) -> None:
    member = port_member()
    for number in range(50):
        member.write(b"%d" % number, bytes(MIB))
    bounds = limits(response_bytes_total_max=32 * MIB)
    async with client_port(tmp_path, member=member, limits=bounds) as listeners:
        (url,) = listeners.urls
        peer = await open_peer(url, window=0)
        for number in range(50):
            peer.send_request(RANGE, pb.RangeRequest(key=b"%d" % number).SerializeToString())
        await wait_until(lambda: listeners.port.response_bytes >= 8 * MIB)
        assert await is_serving(url)
        assert listeners.port.response_bytes <= 10 * MIB
        await advance(1.0, listeners)
        await advance(STALL_S + 2, listeners)
        code, text = await peer.until_goaway()
        assert code == ErrorCode.ENHANCE_YOUR_CALM
        assert text.endswith(b"were read")
        await wait_until(lambda: not listeners.port.connections)


@on_both_loops
async def test_tiny_window_updates_do_not_count_as_progress(tmp_path: Path) -> None:
    member = member_with_blob(2 * MIB)
    async with client_port(tmp_path, member=member, limits=limits(), has_timers=False) as listeners:
        listeners.port.backpressure.short_bytes = MIB
        base = listeners.port.loop.time()
        peer = await open_peer(listeners.urls[0], window=0)
        peer.write(blob_request(1))
        await wait_until(lambda: queued(listeners) > MIB)
        for second in range(5):
            before = queued(listeners)
            assert before > MIB
            peer.write(wire.window_update(1, 1))
            await wait_until(lambda before=before: queued(listeners) < before)
            listeners.port.tick(base + second)
        await advance(STALL_S, listeners)
        assert (await peer.until_goaway())[0] == ErrorCode.ENHANCE_YOUR_CALM


@pytest.mark.release
@on_both_loops
async def test_watcher_that_does_not_read_is_paused(tmp_path: Path) -> None:
    member = port_member()
    async with client_port(tmp_path, member=member, limits=limits()) as listeners:
        peer = await open_peer(listeners.urls[0], window=100)
        stream_id = peer.open_stream(WATCH)
        create = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"a"))
        peer.write(wire.body(stream_id, pack_message(create.SerializeToString())))
        created = await peer.messages(stream_id, 1)
        for number in range(200):
            member.write(b"a", bytes((number,)) * 50_000)
            if number % 20 == 0:
                await asyncio.sleep(0)
        (connection,) = connections(listeners)
        assert PENDING_BYTES_MAX < connection.queued_bytes < PENDING_BYTES_MAX + 200_000
        # When the client reads again, no event is missing.
        peer.write(wire.window_update(stream_id, 2**31 - 1 - 65_535))
        values = []
        while len(values) < 200:
            member.state.hub.catch_up()
            messages = await peer.messages(stream_id, len(created) + 1)
            created = messages
            values = [
                event.kv.value[0]
                for message in messages
                for event in pb.WatchResponse.FromString(message).events
            ]
        assert values == list(range(200))


@on_both_loops
async def test_endless_requests_are_limited(tmp_path: Path) -> None:
    bound = 4 * MIB
    async with client_port(tmp_path, limits=limits(request_bytes_total_max=bound)) as listeners:
        (url,) = listeners.urls
        peer = await open_peer(url)
        incomplete = b"\0" + MIB.to_bytes(4, "big") + bytes(500_000)
        streams = [peer.open_stream("/etcdserverpb.KV/Put") for _ in range(20)]
        for stream_id in streams:
            for start in range(0, len(incomplete), 16_384):
                peer.write(wire.body(stream_id, incomplete[start : start + 16_384]))
            await peer.writer.drain()
        assert (await peer.response(streams[-1])).status[0] == 8
        assert await is_serving(url)
        (connection,) = [one for one in connections(listeners) if open_calls(one)]
        assert open_calls(connection) == bound // len(incomplete)


@on_both_loops
async def test_closed_connection_with_unread_data_is_dropped(tmp_path: Path) -> None:
    """A connection that the server has ended must not stay open because the client does not read."""
    async with client_port(tmp_path, member=member_with_blob(MIB), limits=limits()) as listeners:
        raw, loop = await connect_with_small_buffer(listeners.urls[0])
        with raw:
            greeting = PREFACE + wire.settings((4, 2**31 - 1)) + wire.window_update(0, 2**31 - 65_536)
            await loop.sock_sendall(raw, greeting + wire.frame(wire.SETTINGS, wire.ACK))
            for number in range(20):
                await loop.sock_sendall(raw, blob_request(2 * number + 1))
            await wait_until(lambda: queued(listeners) > MIB)
            await loop.sock_sendall(raw, wire.frame(wire.PING, 0, 1, bytes(8)))
            await wait_until(lambda: not queued(listeners))
            await advance(listeners.port.limits.closing_seconds + 1, listeners)
            await wait_until(lambda: not listeners.port.connections)


@pytest.mark.parametrize("flood", ["ping", "continuation"])
def test_floods_close_the_connection(tmp_path: Path, flood: str) -> None:
    @on_both_loops
    async def run() -> None:
        async with client_port(tmp_path, limits=limits()) as listeners:
            (url,) = listeners.urls
            peer = await open_peer(url)
            peer.write(MemoryClient.headers_frame(1, [], WATCH))
            frames = {
                "ping": wire.frame(wire.PING, 0, 0, bytes(8)),
                "continuation": wire.frame(wire.HEADERS, 0, 3, b"\x82")
                + wire.frame(wire.CONTINUATION, 0, 3, b"\x86") * 1000,
            }
            peer.write(frames[flood] * (1 if flood == "continuation" else 5000))
            assert (await peer.until_goaway())[0] == ErrorCode.ENHANCE_YOUR_CALM
            await wait_until(lambda: not connections(listeners))
            assert await is_serving(url)

    run("uvloop")  # type: ignore[call-arg]  # the decorator adds the name


@pytest.mark.release
@on_both_loops
async def test_unread_acknowledgements_are_limited(tmp_path: Path) -> None:
    """Each PING and SETTINGS is acknowledged, so acknowledgements accumulate if the client does not read."""
    async with client_port(tmp_path, limits=limits()) as listeners:
        set_http2_limits(listeners, ping_strikes_max=10**9, control_bytes_max=1000, wasted_frames_max=10**9)
        raw, loop = await connect_with_small_buffer(listeners.urls[0])
        with raw:
            await loop.sock_sendall(raw, PREFACE + wire.settings() + wire.frame(wire.SETTINGS, wire.ACK))
            await wait_until(lambda: connections(listeners))
            (connection,) = connections(listeners)
            connection.transport.get_extra_info("socket").setsockopt(
                socket.SOL_SOCKET, socket.SO_SNDBUF, 4096
            )
            pings = wire.frame(wire.PING, 0, 0, bytes(8)) * 10_000
            sending = asyncio.create_task(send_repeatedly(raw, pings, 1000))
            await wait_until(lambda: connection.grpc and connection.grpc.engine.is_congested)
            assert connection.transport.get_write_buffer_size() < 2 * WRITE_BUFFER_BYTES
            # If the flood is being slowed at this moment, the jump in time counts as a delay by the server.
            seconds = listeners.port.http2_limits.control_seconds + EXCUSED_S_MAX + 10
            await advance_until(connection.transport.is_closing, seconds, listeners)
            await advance_until(lambda: not connections(listeners), seconds, listeners)
            sending.cancel()
            await asyncio.gather(sending, return_exceptions=True)
        assert await is_serving(listeners.urls[0])


async def send_repeatedly(raw: socket.socket, data: bytes, count: int) -> None:
    for _ in range(count):
        await asyncio.get_running_loop().sock_sendall(raw, data)


@on_both_loops
async def test_garbage_does_not_affect_other_clients(tmp_path: Path) -> None:
    async with client_port(tmp_path, limits=limits()) as listeners:
        (url,) = listeners.urls
        other = await open_peer(url)
        for garbage in (
            b"\0" * 1000,
            b"\xff" * 1000,
            PREFACE + b"\xff" * 1000,
            PREFACE + wire.settings() + b"\0" * 1000,
            PREFACE + wire.settings() + wire.frame(wire.HEADERS, wire.END_HEADERS, 1, b"\xff" * 50),
            b"POST /v3/kv/range HTTP/1.1\r\nContent-Length: 99999999999999999999\r\n\r\n",
            b"GET / HTTP/1.1\r\n" + b"x: y\r\n" * 10_000,
            b"GET /" + b"x" * 100_000,
        ):
            peer = await Peer.connect(url)
            peer.write(garbage)
            if peer.writer.can_write_eof():
                peer.writer.write_eof()
            await peer.read_to_end()
            peer.abort()
            assert (await other.call(STATUS)).status == (0, "")
        await advance(0.0, listeners)
        await advance(1.0, listeners)
        await wait_until(lambda: len(listeners.port.connections) == 1)
