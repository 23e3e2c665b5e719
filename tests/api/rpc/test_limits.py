"""Limits on the processor time, memory and connections that clients can use."""

import asyncio
import gzip
from collections import Counter
from dataclasses import replace
from typing import TYPE_CHECKING

import pytest

from etcdpy.api.rpc.grpc.errors import RpcError
from etcdpy.api.rpc.grpc.message_reader import STEP_INPUT_BYTES, STEP_OUTPUT_BYTES, MessageReader
from etcdpy.api.rpc.grpc.router import RpcType
from etcdpy.api.rpc.port.connection import TURN_FRAMES_MAX, TURN_RESPONSE_BYTES_MAX
from etcdpy.api.rpc.port.http2_calls import TOO_MANY_REQUEST_BYTES
from etcdpy.api.rpc.port.tls_transport import EMPTY_RECORDS_MAX
from etcdpy.foundation.memory import memory_bytes
from etcdpy.net.http2 import ErrorCode
from tests.api.rpc.grpc_wire import PATH, MemoryClient, pack_message, router_of
from tests.api.rpc.harness import listening, make_port
from tests.api.rpc.listening import GrpcPeer, client_port, on_both_loops
from tests.net.http2 import wire
from tests.support import tls_records
from tests.support.waiting import wait_until

if TYPE_CHECKING:
    from pathlib import Path

    from etcdpy.api.rpc.grpc.call import Call

pytestmark = pytest.mark.land

MIB = 1024 * 1024


async def open_peer(number: int, window: int = 2**31 - 1) -> GrpcPeer:
    peer = await GrpcPeer.connect(f"http://127.0.0.1:{number}")
    peer.send_preface(window)
    return peer


async def wait_for_clock(loop: asyncio.AbstractEventLoop) -> None:
    """Wait until the loop's time has changed. The clock of uvloop has a resolution of milliseconds."""
    now = loop.time()
    await wait_until(lambda: loop.time() > now)


# Processor time.


@pytest.mark.release
@on_both_loops
async def test_requests_in_one_write_are_served_over_many_turns() -> None:
    loop = asyncio.get_running_loop()
    turn = 0
    calls: Counter[int] = Counter()
    received: list[int] = []

    def next_turn() -> None:
        nonlocal turn
        turn += 1
        if len(received) < count:
            loop.call_soon(next_turn)

    def handle(call: Call, data: bytes) -> None:
        calls[turn] += 1
        received.append(int.from_bytes(data, "big"))
        call.reply(data)

    count = 10 * TURN_FRAMES_MAX
    async with listening(make_port(router_of(RpcType.UNARY, handle))) as number:
        peer = await open_peer(number)
        next_turn()
        for message in range(count):
            peer.send_request(PATH, message.to_bytes(4, "big"))
        assert (await peer.response(2 * count - 1)).status == (0, "")
    assert received == list(range(count))
    # A turn may handle both new data of the socket and the rest of earlier data.
    assert max(calls.values()) <= 2 * TURN_FRAMES_MAX


@on_both_loops
async def test_requests_with_large_responses_are_served_over_more_turns() -> None:
    loop = asyncio.get_running_loop()
    large = bytes(TURN_RESPONSE_BYTES_MAX // 2)
    turn = 0
    calls: Counter[int] = Counter()

    def next_turn() -> None:
        nonlocal turn
        turn += 1
        if calls.total() < 50:
            loop.call_soon(next_turn)

    def handle(call: Call, _: bytes) -> None:
        calls[turn] += 1
        call.reply(large)

    async with listening(make_port(router_of(RpcType.UNARY, handle))) as number:
        peer = await open_peer(number)
        next_turn()
        for _ in range(50):
            peer.send_request(PATH)
        assert (await peer.response(99)).status == (0, "")
    assert max(calls.values()) <= 2 * 3


def test_many_messages_in_one_frame_are_delivered_in_steps() -> None:
    received: list[bytes] = []

    def start(call: Call, data: bytes) -> None:
        call.on_message = received.append

    client = MemoryClient(router_of(RpcType.BIDI_STREAM, start))
    stream_id = client.open()
    messages = [b"%d" % number for number in range(1000)]
    client.engine.receive_data(
        wire.body(stream_id, b"".join(map(pack_message, messages))), client.clock.time()
    )
    assert 1 <= len(received) < 20
    client.flush()
    assert received == messages


def test_reset_drops_messages_that_are_not_delivered_yet() -> None:
    received: list[bytes] = []

    def start(call: Call, data: bytes) -> None:
        call.on_message = received.append

    client = MemoryClient(router_of(RpcType.BIDI_STREAM, start))
    data = wire.body(client.open(), pack_message(b"") * 1000) + wire.reset(1)
    client.engine.receive_data(data, client.clock.time())
    client.flush()
    assert len(received) < 20
    assert client.layer.request_bytes == client.port.request_bytes == 0


def decompress(message: bytes, size_max: int) -> tuple[int, bytes]:
    """Read one compressed message; return the number of steps and the content."""
    reader = MessageReader(size_max, "gzip")
    reader.feed(pack_message(message, 1))
    count = 1
    while (result := reader.take()) is None:
        assert reader.has_message
        count += 1
    assert (reader.has_message, reader.size) == (False, 0)
    return count, result


def test_messages_are_decompressed_in_steps() -> None:
    plain = bytes(10 * STEP_OUTPUT_BYTES)
    count, result = decompress(gzip.compress(plain), len(plain))
    assert result == plain
    assert count >= 10
    # Empty members of a gzip file take time although they have no content.
    count, result = decompress(gzip.compress(b"") * STEP_INPUT_BYTES + gzip.compress(b"end"), 16 * MIB)
    assert result == b"end"
    assert count >= 20


def test_decompression_stops_when_the_message_becomes_too_large() -> None:
    reader = MessageReader(MIB, "gzip")
    reader.feed(pack_message(gzip.compress(bytes(10 * MIB)), 1))
    for _ in range(MIB // STEP_OUTPUT_BYTES):
        assert reader.take() is None
    with pytest.raises(RpcError, match="after decompression larger than max 1048576"):
        reader.take()


@on_both_loops
async def test_number_of_consecutive_tls_key_updates_is_limited(tmp_path: Path) -> None:
    """The limit is the same as in Go."""
    async with client_port(tmp_path, "https://127.0.0.1:0", auto_tls=True) as listeners:
        number = int(listeners.urls[0].rpartition(":")[2])
        client, records = await asyncio.to_thread(tls_records.connect, number, tmp_path)
        loop = asyncio.get_running_loop()
        with client:
            client.setblocking(False)
            updates = [records.key_update() for _ in range(EMPTY_RECORDS_MAX)]
            await loop.sock_sendall(client, b"".join((*updates, records.data(wire.PREFACE_AND_SETTINGS))))
            assert await loop.sock_recv(client, 1)
            updates = [records.key_update() for _ in range(EMPTY_RECORDS_MAX + 1)]
            await loop.sock_sendall(client, b"".join(updates))
            await wait_until(lambda: not listeners.port.connections)


# Memory.


def send_mebibyte(peer: GrpcPeer) -> int:
    """Send a request with a message of one MiB."""
    stream_id = peer.open_stream(PATH)
    message = pack_message(bytes(MIB))
    for start in range(0, len(message), 16_384):
        peer.write(wire.body(stream_id, message[start : start + 16_384], end=start + 16_384 >= len(message)))
    return stream_id


@on_both_loops
async def test_client_with_much_request_data_does_not_block_others() -> None:
    calls: list[Call] = []
    router = router_of(RpcType.UNARY, lambda call, data: calls.append(call))
    port = make_port(router, request_bytes_total_max=10 * MIB)
    async with listening(port) as number:
        attacker, other = await open_peer(number), await open_peer(number)
        for _ in range(15):
            send_mebibyte(attacker)
        refused = await attacker.response(attacker.next_id - 2)
        assert refused.status == (TOO_MANY_REQUEST_BYTES.code, TOO_MANY_REQUEST_BYTES.message)
        assert 9 * MIB < port.request_bytes < 11 * MIB
        # The other client may use up to half of the limit, although the limit has been reached.
        streams = [send_mebibyte(other) for _ in range(4)]
        await wait_until(lambda: len(calls) == 13)
        for call in calls:
            call.reply(b"")
        for stream_id in streams:
            assert (await other.response(stream_id)).status == (0, "")
        assert port.request_bytes == 0


@on_both_loops
async def test_unread_responses_that_cannot_wait_are_limited() -> None:
    """Those of committed writes are like that. The connection with the most unread data is closed."""
    port = make_port(
        router_of(RpcType.UNARY, lambda call, data: call.reply(bytes(MIB))), response_bytes_total_max=10 * MIB
    )
    async with listening(port) as number:
        attacker, other = await open_peer(number, window=0), await open_peer(number)
        for _ in range(30):
            attacker.send_request(PATH)
        assert (await attacker.until_closed())[0] == ErrorCode.ENHANCE_YOUR_CALM
        assert (await other.call(PATH)).status == (0, "")
        await wait_until(lambda: not port.response_bytes)


@on_both_loops
async def test_unread_stream_messages_are_limited() -> None:
    """Messages of open streams cannot be refused. The connection with most unread data is closed."""
    calls: list[Call] = []
    port = make_port(
        router_of(RpcType.BIDI_STREAM, lambda call, data: calls.append(call)),
        response_bytes_total_max=10 * MIB,
    )
    async with listening(port) as number:
        attacker, other = await open_peer(number, window=0), await open_peer(number, window=0)
        attacker.open_stream(PATH)
        await wait_until(lambda: len(calls) == 1)
        other.open_stream(PATH)
        await wait_until(lambda: len(calls) == 2)
        for call, count in zip(calls, (24, 3), strict=True):
            for _ in range(count):
                call.send(bytes(MIB))
        port.tick(port.loop.time())
        assert (await attacker.until_closed())[0] == ErrorCode.ENHANCE_YOUR_CALM
        assert (calls[0].closed, calls[1].closed) == (True, False)
        assert 3 * MIB <= port.response_bytes < 4 * MIB


def test_memory_size_is_plausible() -> None:
    assert 64 * MIB < memory_bytes() < 1 << 50


# Connections.


@on_both_loops
async def test_new_connection_replaces_the_one_idle_longest() -> None:
    calls: list[Call] = []
    port = make_port(
        router_of(RpcType.UNARY, lambda call, data: calls.append(call)),
        connections_max=3,
        idle_seconds_min=600,
    )
    async with listening(port) as number:
        busy = await open_peer(number)
        stream_id = busy.send_request(PATH)
        await wait_until(lambda: calls)
        idle = []
        for _ in range(2):
            idle.append(await open_peer(number))
            await idle[-1].read(1)  # the server has received everything from this client
            await wait_for_clock(port.loop)
        assert await (await open_peer(number)).read_to_end() == b""
        port.limits = replace(port.limits, idle_seconds_min=0)
        newcomer = await open_peer(number)
        newcomer.send_request(PATH)
        await wait_until(lambda: len(calls) == 2)
        assert (port.refused, len(port.connections)) == (1, 3)
        await idle[0].read_to_end()  # the server closes the connection that has been idle longest
        for call in calls:
            call.reply(b"")
        assert (await busy.response(stream_id)).status == (0, "")
