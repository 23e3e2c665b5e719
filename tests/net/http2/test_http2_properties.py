"""Chunk sizes do not change what the engine delivers, and invalid data raises no unexpected errors."""

from itertools import pairwise
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from etcdpy.net.http2 import PREFACE, ErrorCode
from etcdpy.net.http2.errors import ConnectionFault
from etcdpy.net.http2.hpack import Decoder, Encoder
from tests.net.http2 import wire
from tests.net.http2.fuzz_engine import run_and_check
from tests.net.http2.wire import Client, body, cut_frames, frame, request, reset, window_update
from tests.support.tiers import examples

pytestmark = pytest.mark.land

CORPUS = sorted(Path(__file__).parent.joinpath("corpus").iterdir())
PROFILE = settings(derandomize=True, max_examples=examples(200), deadline=None)

VALUE = st.text(st.characters(min_codepoint=33, max_codepoint=126), max_size=40)
NAME = st.sampled_from(["a", "token", "grpc-timeout", "x-trace", "content-type"])
BODY = st.binary(max_size=200)
SPLIT = st.integers(25, 200)


class StreamBuilder:
    """Draws the byte stream of a valid client, with interleaved requests."""

    def __init__(self, draw: st.DrawFn) -> None:
        self.draw = draw
        self.encoder = Encoder()
        self.pieces = [PREFACE, wire.settings((4, 1000)), frame(wire.SETTINGS, wire.ACK)]
        self.next_id = 1
        self.open: list[int] = []

    def headers(self, stream_id: int, fields: list[tuple[str, str]], end: bool) -> None:
        block = self.encoder.encode(fields)
        flags = wire.END_STREAM if end else 0
        prefix = suffix = b""
        if self.draw(st.booleans()):
            flags |= wire.PADDED
            suffix = bytes(self.draw(st.integers(0, 20)))
            prefix = bytes((len(suffix),))
        if self.draw(st.booleans()):
            flags |= wire.WITH_PRIORITY
            prefix += b"\0\0\0\0\x10"
        cut = min(len(block), self.draw(SPLIT))
        if cut == len(block):
            flags |= wire.END_HEADERS
        self.pieces.append(frame(wire.HEADERS, flags, stream_id, prefix + block[:cut] + suffix))
        while cut < len(block):
            end_cut = min(len(block), cut + self.draw(SPLIT))
            last = wire.END_HEADERS if end_cut == len(block) else 0
            self.pieces.append(frame(wire.CONTINUATION, last, stream_id, block[cut:end_cut]))
            cut = end_cut

    def start_request(self) -> None:
        end = self.draw(st.booleans())
        extra = self.draw(st.lists(st.tuples(NAME, VALUE), max_size=3))
        self.headers(self.next_id, [*wire.REQUEST, *extra], end)
        if not end:
            self.open.append(self.next_id)
        self.next_id += 2

    def data(self) -> None:
        stream_id = self.draw(st.sampled_from(self.open))
        end = self.draw(st.booleans())
        self.pieces.append(body(stream_id, self.draw(BODY), end=end))
        if end:
            self.open.remove(stream_id)

    def trailers(self) -> None:
        stream_id = self.draw(st.sampled_from(self.open))
        self.headers(stream_id, self.draw(st.lists(st.tuples(NAME, VALUE), max_size=2)), True)
        self.open.remove(stream_id)

    def reset_stream(self) -> None:
        stream_id = self.draw(st.sampled_from(self.open))
        self.pieces.append(reset(stream_id))
        self.open.remove(stream_id)

    def other(self) -> None:
        choices = [
            window_update(0, 1000),
            frame(wire.PRIORITY, 0, self.next_id, bytes(5)),
            frame(0x77, 3, 0, b"extension"),
            wire.settings((1, 100)),
            wire.settings((1, 4096), (4, 70_000)),
        ]
        self.pieces.append(self.draw(st.sampled_from(choices)))


@st.composite
def valid_streams(draw: st.DrawFn) -> bytes:
    builder = StreamBuilder(draw)
    builder.start_request()
    for _ in range(draw(st.integers(0, 15))):
        steps = [builder.start_request, builder.other]
        if builder.open:
            steps += [builder.data, builder.data, builder.trailers, builder.reset_stream]
        draw(st.sampled_from(steps))()
    return b"".join(builder.pieces)


def run(pieces: list[bytes]) -> tuple[Client, bytes]:
    client = Client(send_preface=False, respond=True)
    output = []
    for piece in pieces:
        client.engine.receive_data(piece, 0.0)
        output.append(client.engine.sender.data_to_send())
    while client.engine.sender.has_output:
        output.append(client.engine.sender.data_to_send())
    return client, b"".join(output)


def cut(data: bytes, positions: list[int]) -> list[bytes]:
    edges = [0, *sorted(position % (len(data) + 1) for position in positions), len(data)]
    return [data[start:end] for start, end in pairwise(edges)]


@PROFILE
@given(valid_streams(), st.lists(st.integers(0, 10_000), max_size=12))
def test_valid_stream_may_be_split_anywhere(data: bytes, positions: list[int]) -> None:
    whole, output = run([data])
    assert whole.code is None, whole.engine.fault
    pieces, output_of_pieces = run(cut(data, positions))
    assert pieces.events == whole.events
    assert output_of_pieces == output
    octets, output_of_octets = run([bytes((octet,)) for octet in data])
    assert octets.events == whole.events
    assert output_of_octets == output


def test_stream_with_all_frames_may_be_split_at_every_position() -> None:
    data = (
        wire.PREFACE_AND_SETTINGS
        + request(1)
        + body(1, b"abc")
        + frame(wire.DATA, wire.PADDED, 1, b"\x02xy\0\0")
        + request(3, end=True)
        + request(5, flags=0)
        + frame(wire.CONTINUATION, wire.END_HEADERS, 5, b"\x40\x01a\x01b")
        + reset(5)
        + request(1, fields=[("sum", "1")], end=True)
        + frame(wire.PING, 0, 0, b"12345678")
        + frame(wire.GOAWAY, 0, 0, bytes(8) + b"bye")
    )
    whole, output = run([data])
    assert len(whole.events) == 7, whole.events
    for position in range(len(data)):
        client, responses = run([data[:position], data[position:]])
        assert client.events == whole.events
        assert responses == output


@PROFILE
@given(
    valid_streams(),
    st.lists(st.tuples(st.integers(0, 10_000), st.binary(max_size=6)), max_size=5),
    st.integers(0, 255),
)
def test_damaged_stream_raises_no_unexpected_error(
    data: bytes, damages: list[tuple[int, bytes]], mode: int
) -> None:
    damaged = bytearray(data)
    for position, octets in damages:
        position %= len(damaged) + 1
        damaged[position : position + len(octets)] = octets
    run_and_check(bytes((mode & ~1 | 2,)) + bytes(damaged))
    whole, output = run([bytes(damaged)])
    single_octets, output_of_octets = run([bytes((octet,)) for octet in damaged])
    assert single_octets.events == whole.events
    assert output_of_octets == output


@PROFILE
@given(st.binary(max_size=400), st.integers(0, 255))
def test_garbage_raises_no_unexpected_error(data: bytes, mode: int) -> None:
    run_and_check(bytes((mode,)) + data)


@PROFILE
@given(
    st.lists(
        st.tuples(st.integers(0, 10), st.integers(0, 255), st.integers(0, 9), st.binary(max_size=30)),
        max_size=30,
    ),
    st.integers(0, 255),
)
def test_random_frames_keep_all_invariants(frames: list[tuple[int, int, int, bytes]], mode: int) -> None:
    data = b"".join(bytes((kind, flags, stream, len(body))) + body for kind, flags, stream, body in frames)
    run_and_check(bytes((mode & ~2 | 1,)) + data)


@pytest.mark.parametrize("path", CORPUS, ids=lambda path: path.name[:12])
def test_corpus_keeps_all_invariants(path: Path) -> None:
    run_and_check(path.read_bytes())


@PROFILE
@given(st.binary(max_size=60))
def test_random_header_block_is_decoded_or_a_compression_error(block: bytes) -> None:
    decoder = Decoder(table_bytes=4096, list_bytes_max=10_000, fields_max=100)
    for _ in range(2):
        code = None
        try:
            decoder.decode(block)
        except ConnectionFault as fault:
            code = fault.code
        assert code in (None, ErrorCode.COMPRESSION_ERROR)
        assert decoder._bytes <= 4096


@PROFILE
@given(
    st.lists(st.tuples(st.integers(0, 30_000), st.booleans()), min_size=1, max_size=5),
    st.lists(st.tuples(st.integers(0, 4), st.integers(1, 30_000)), max_size=30),
    st.integers(0, 40_000),
)
def test_responses_are_complete_and_never_exceed_a_window(
    responses: list[tuple[int, bool]], updates: list[tuple[int, int]], initial: int
) -> None:
    """Window updates arrive in random order. The bytes of each stream stay in order."""
    client = Client()
    client.send(wire.settings((4, initial)), *[request(2 * n + 1, end=True) for n in range(len(responses))])
    windows = {0: 65_535, **{2 * n + 1: initial for n in range(len(responses))}}
    received = {2 * n + 1: b"" for n in range(len(responses))}
    expected = {2 * n + 1: bytes((65 + n,)) * size for n, (size, _) in enumerate(responses)}
    frames = []
    for n, (size, with_trailers) in enumerate(responses):
        client.engine.sender.send_headers(2 * n + 1, wire.RESPONSE_HEADERS)
        parts = [expected[2 * n + 1][: size // 3], expected[2 * n + 1][size // 3 :]]
        client.engine.sender.send_data(2 * n + 1, parts, end_stream=not with_trailers)
        if with_trailers:
            client.engine.sender.send_headers(2 * n + 1, wire.TRAILERS, end_stream=True)
    final_updates = [(2 * n + 1, 2**30) for n in range(len(responses))] + [(0, 2**30)]
    random_updates = [
        (2 * stream - 1 if stream else 0, size) for stream, size in updates if stream <= len(responses)
    ]
    for stream_id, size in [(-1, 0), *random_updates, *final_updates]:
        if stream_id >= 0:
            client.engine.receive_data(window_update(stream_id, size), 0.0)
            windows[stream_id] += size
        while client.engine.sender.has_output:
            frames = cut_frames(client.engine.sender.data_to_send())
            for one in frames:
                if one.kind == wire.DATA:
                    received[one.stream_id] += one.payload
                    windows[one.stream_id] -= len(one.payload)
                    windows[0] -= len(one.payload)
            assert min(windows.values()) >= 0, windows
    assert received == expected
    assert client.engine.open_streams == 0
    assert client.engine.sender.queued_bytes == 0
