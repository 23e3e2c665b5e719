"""Response bodies of many small parts are joined only when they are sent."""

import tracemalloc

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from etcdpy.net.http2 import ErrorCode, Limits
from etcdpy.net.http2.sender import CHUNK_BYTES, ChunkedParts
from tests.net.http2 import wire
from tests.net.http2.wire import RESPONSE_HEADERS, TRAILERS, Client, Frame, request, reset, window_update

pytestmark = pytest.mark.land

MIB = 1024 * 1024
PARTS = [b"p%04d" % number * 200 for number in range(2000)]  # 2 MB
SIZE = sum(map(len, PARTS))


def client_with_large_windows(limits: Limits | None = None, *, stream_window: int = 2**31 - 1) -> Client:
    client = Client(limits)
    client.send(wire.settings((4, stream_window)), window_update(0, 2**31 - 1 - 65_535))
    return client


def send_response(client: Client, stream_id: int, head: bytes, parts: list[bytes]) -> None:
    client.engine.sender.send_headers(stream_id, RESPONSE_HEADERS)
    assert client.engine.sender.send_many_parts(stream_id, head, parts, sum(map(len, parts)))
    client.engine.sender.send_headers(stream_id, TRAILERS, end_stream=True)


def body_of(frames: list[Frame], stream_id: int = 1) -> bytes:
    return b"".join(one.payload for one in frames if (one.kind, one.stream_id) == (wire.DATA, stream_id))


@settings(deadline=None)
@given(
    st.binary(max_size=20),
    st.lists(st.binary(max_size=300), min_size=1, max_size=30),
    st.lists(st.integers(1, 500), max_size=60),
)
def test_random_parts_arrive_through_random_windows(
    head: bytes, parts: list[bytes], windows: list[int]
) -> None:
    client = client_with_large_windows(stream_window=0)
    client.send(request(1, end=True))
    client.engine.sender.send_headers(1, RESPONSE_HEADERS)
    client.engine.sender.send_many_parts(1, head, parts, sum(map(len, parts)))
    client.engine.sender.send_headers(1, TRAILERS, end_stream=True)
    frames = client.read_all()
    for window in windows:
        client.engine.receive_data(window_update(1, window), 0.0)
        frames += client.read_all()
    client.engine.receive_data(window_update(1, 1_000_000), 0.0)
    frames += client.read_all()
    assert body_of(frames) == head + b"".join(parts)
    assert frames[-1].kind == wire.HEADERS
    assert client.engine.sender.queued_bytes == client.engine.open_streams == 0


@pytest.mark.parametrize(
    "sizes", [[1] * 1000, [1000] * 1000, [0, 0, 5], [300_000], [1] * 999 + [10 * CHUNK_BYTES]]
)
def test_chunks_contain_all_parts(sizes: list[int]) -> None:
    parts = [bytes([number % 251]) * size for number, size in enumerate(sizes)]
    chunked, chunks = ChunkedParts(parts, sum(sizes)), []
    while chunked.has_more:
        chunks.append(chunked.next_chunk())
    assert b"".join(chunks) == b"".join(parts)
    if len(set(sizes)) == 1:
        assert max(map(len, chunks)) <= max(CHUNK_BYTES, sizes[0])
    assert len(chunks) <= sum(sizes) // CHUNK_BYTES * 2 + 2


@pytest.mark.release
def test_queued_parts_are_counted_and_not_copied() -> None:
    client = client_with_large_windows(stream_window=0)
    tracemalloc.start()
    try:
        for stream_id in range(1, 21, 2):
            client.engine.receive_data(request(stream_id, end=True), 0.0)
            send_response(client, stream_id, b"head", PARTS)
        memory, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert client.engine.sender.queued_bytes == 10 * (SIZE + 4)
    assert client.engine.sender.pending_bytes(1) == SIZE + 4
    assert memory <= peak < 200_000
    client.send(reset(1))
    assert client.engine.sender.queued_bytes == 9 * (SIZE + 4)


def test_client_that_reads_too_slowly_is_closed_while_memory_is_low() -> None:
    client = client_with_large_windows(stream_window=0)
    client.unread_seconds = 15.0
    client.send(request(1, end=True))
    send_response(client, 1, b"", PARTS)
    for _ in range(15):
        client.engine.receive_data(window_update(1, 100), client.now)
        client.wait(1.0)
    assert client.code == ErrorCode.ENHANCE_YOUR_CALM


def test_responses_take_turns_and_may_share_their_parts() -> None:
    client = client_with_large_windows()
    client.send(*(request(stream_id, end=True) for stream_id in (1, 3, 5)))
    send_response(client, 1, b"one", PARTS)
    send_response(client, 3, b"three", PARTS)
    client.engine.sender.send_response(5, RESPONSE_HEADERS, b"quick", TRAILERS)
    first = client.read()
    assert body_of(first, 5) == b"quick"
    assert abs(len(body_of(first, 1)) - len(body_of(first, 3))) <= 16_384
    frames = first + client.read_all()
    assert body_of(frames, 1) == b"one" + b"".join(PARTS)
    assert body_of(frames, 3) == b"three" + b"".join(PARTS)


def test_ended_stream_accepts_no_parts() -> None:
    client = client_with_large_windows()
    client.send(request(1, end=True), reset(1))
    assert not client.engine.sender.send_many_parts(1, b"", PARTS, SIZE)
    assert client.engine.sender.queued_bytes == 0
