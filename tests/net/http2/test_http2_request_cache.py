"""The request cache returns the same headers as the decoder, also for requests that differ in their timeout.

The file also tests the fast paths for requests that arrive completely in one read, and for whole responses.
"""

import random

import pytest

from etcdpy.net.http2 import ErrorCode
from etcdpy.net.http2.errors import ConnectionFault, StreamFault
from etcdpy.net.http2.frames import WINDOW_MAX, encode_frame
from etcdpy.net.http2.headers import build_request
from etcdpy.net.http2.hpack import Decoder, Encoder
from etcdpy.net.http2.request_cache import RequestCache
from tests.net.http2.wire import (
    PREFACE_AND_SETTINGS,
    RESPONSE_HEADERS,
    RST_STREAM,
    TRAILERS,
    Client,
    body,
    data_of,
    request,
    settings,
    window_update,
)

pytestmark = pytest.mark.land

Fields = list[tuple[str, str]]

FIRST = [
    (":method", "POST"),
    (":scheme", "http"),
    (":path", "/etcdserverpb.KV/Put"),
    (":authority", "127.0.0.1:2379"),
    ("content-type", "application/grpc"),
    ("user-agent", "grpc-go/1.26.0"),
    ("te", "trailers"),
]


def traffic(count: int) -> list[Fields]:
    """Return header lists as clients send them, with some unusual ones among them."""
    rng = random.Random(7)
    lists = []
    for _ in range(count):
        path = rng.choice(["/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range"])
        fields = [(name, path if name == ":path" else value) for name, value in FIRST]
        kind = rng.randrange(20)
        if kind > 0:
            fields.append(("grpc-timeout", f"{59_999_990 - int(rng.expovariate(1 / 100))}u"))
        if kind > 10:
            fields.append(("client-api-version", "3.5.1"))
        if kind == 1:
            fields.append(("grpc-timeout", "1S"))
        if kind == 2:
            fields.insert(7, ("x-first", str(rng.randrange(3))))
        if kind == 3:
            fields.append(("authorization", f"token.{rng.randrange(5)}"))
        lists.append(fields)
    return lists


@pytest.mark.release
@pytest.mark.parametrize("cut", [1, 7, 1 << 20])
@pytest.mark.parametrize("table_bytes", [4096, 1000, 450, 200])
def test_cached_requests_equal_the_requests_that_were_sent(cut: int, table_bytes: int) -> None:
    lists = traffic(1_500)
    encoder, sent = Encoder(), bytearray()
    encoder.limit_table(table_bytes)
    for number, fields in enumerate(lists):
        stream_id = 2 * number + 1
        sent += encode_frame(1, 4, stream_id, encoder.encode(fields))
        if number % 3 == 0:
            sent += window_update(stream_id, 5)
        sent += encode_frame(0, 1, stream_id, b"body %d" % number)
    client = Client(respond=True, send_preface=False)
    client.send(PREFACE_AND_SETTINGS)
    for start in range(0, len(sent), cut):
        client.send(bytes(sent[start : start + cut]))
    assert client.engine.fault is None
    for number, fields in enumerate(lists):
        headers = client.headers[2 * number + 1]
        pseudo = [headers.method, headers.scheme, headers.path, headers.authority]
        assert pseudo == [value for _, value in fields[:4]]
        assert list(headers.fields) == fields[4:], number
    if table_bytes == 4096:
        cached = sum(headers.base is not None for headers in client.headers.values())
        assert cached > 0.6 * len(lists)
    bodies = [event for event in client.events if event[0] == "data"]
    assert bodies == [("data", 2 * number + 1, b"body %d" % number, True) for number in range(len(lists))]


def read_request(decoder, cache, data):
    """Return the values of a request, or the class of its fault. `cache` may be None."""
    try:
        headers = cache and (cache.exact.get(data) or cache.find_similar(data))
        if headers is None:
            fields = decoder.decode(data)
            headers = build_request(fields)
            if cache:
                cache.add(data, fields, headers)
    except (ConnectionFault, StreamFault) as fault:
        return type(fault)
    return headers.method, headers.scheme, headers.authority, headers.path, headers.fields


@pytest.mark.parametrize("table_bytes", [4096, 600, 480])
def test_cache_equals_the_decoder_when_the_literal_moves_and_an_octet_changes(table_bytes):
    rng, encoder = random.Random(table_bytes), Encoder()
    encoder.limit_table(table_bytes)
    fast, general = (Decoder(table_bytes=4096, list_bytes_max=1 << 16, fields_max=100) for _ in range(2))
    cache = RequestCache(fast, 1 << 16, 100)
    for _ in range(400):
        fields = [(name, rng.choice(["/a", "/b"]) if name == ":path" else value) for name, value in FIRST]
        timeout = ("grpc-timeout", f"{rng.randrange(rng.choice([5, 10**6]))}m")
        fields.insert(rng.choice([7, 7, 7, 7, 5, 4, 2]), timeout)
        data = encoder.encode(fields)
        if data[-1] > 0x80 and fields[-1] != timeout and rng.randrange(4) == 0:
            data = data[:-1] + bytes([rng.randrange(0x80, 0x100)])  # another index, perhaps beyond the table
        assert read_request(fast, cache, data) == read_request(general, None, data)
        assert fast._bytes == general._bytes


@pytest.mark.parametrize("size", [1, 255, 256, 16_384, 16_385, 70_000])
def test_whole_response_has_the_bytes_of_its_three_parts(size):
    fast, general, data = Client(), Client(), b"%" * size
    for client in (fast, general):
        client.send(request(0x01020305, end=True))
    fast.engine.sender.send_response(0x01020305, RESPONSE_HEADERS, data, TRAILERS)
    general.engine.sender.send_headers(0x01020305, RESPONSE_HEADERS)
    general.engine.sender.send_data(0x01020305, [data])
    general.engine.sender.send_headers(0x01020305, TRAILERS, end_stream=True)
    sent = fast.read_all()
    assert data_of(sent, 0x01020305) == data[:65_535]
    assert sent == general.read_all()


def block(*octets: int | bytes) -> bytes:
    return b"".join(one if isinstance(one, bytes) else bytes((one,)) for one in octets)


def test_cached_headers_with_an_invalid_value_are_refused() -> None:
    """The literal that replaces the timeout contains a line end."""
    encoder = Encoder()
    client = Client(respond=True)
    usual = [*FIRST, ("grpc-timeout", "1S")]
    for stream_id, timeout in ((1, "1S"), (3, "2S"), (5, "3S")):
        client.send(
            encode_frame(1, 4, stream_id, encoder.encode([*usual[:-1], ("grpc-timeout", timeout)])),
            encode_frame(0, 1, stream_id, b""),
        )
    # Indexes of the seven fields after three timeouts, then a literal with the name of the newest one.
    head = [0x83, 0x86, *range(0xC5, 0xC0, -1)]
    client.send(encode_frame(1, 4, 7, block(*head, 0x7E, 3, b"1\nS")), encode_frame(0, 1, 7, b""))
    client.send(
        encode_frame(1, 4, 9, block(0x83, 0x86, *range(0xC6, 0xC1, -1), 0x7E, 2, b"4S")),
        encode_frame(0, 1, 9, b""),
    )
    opened = [event[1] for event in client.events if event[0] == "headers"]
    assert opened == [1, 3, 5, 9]
    assert client.headers[9].get("grpc-timeout") == "4S"


def test_index_beyond_the_table_next_to_a_cached_template_ends_the_connection() -> None:
    encoder = Encoder()
    client = Client(respond=True)
    for stream_id in (1, 3, 5):
        fields = [*FIRST, ("grpc-timeout", f"{stream_id}S")]
        client.send(encode_frame(1, 4, stream_id, encoder.encode(fields)), encode_frame(0, 1, stream_id, b""))
    head = [0x83, 0x86, *range(0xC5, 0xC0, -1)]
    client.send(encode_frame(1, 4, 7, block(*head, 0xFF, 0x41, 2, b"9S")), encode_frame(0, 1, 7, b""))
    assert client.engine.fault is not None


def complete_request(stream_id: int, increment: int) -> bytes:
    """Return a request like those of clients based on gRPC's C core."""
    return request(stream_id) + window_update(stream_id, increment) + body(stream_id, b"x", end=True)


def test_window_update_between_headers_and_body_is_applied() -> None:
    client = Client(respond=True)
    client.send(settings((4, 0)))  # streams start with a window of 0
    client.send(request(1), body(1, b"x", end=True))
    assert client.engine.sender.pending_bytes(1) == 3
    for stream_id in (3, 5):  # the headers are in the cache
        frames = client.send(complete_request(stream_id, 3))
        assert data_of(frames, stream_id) == b"yes"


@pytest.mark.parametrize("increment", [0, WINDOW_MAX])
def test_invalid_window_update_between_headers_and_body_resets_the_stream(increment: int) -> None:
    client = Client(respond=True)
    client.send(request(1), body(1, b"x", end=True))
    resets = [one for one in client.send(complete_request(3, increment)) if one.kind == RST_STREAM]
    code = ErrorCode.FLOW_CONTROL_ERROR if increment else ErrorCode.PROTOCOL_ERROR
    assert [(one.stream_id, one.number) for one in resets] == [(3, code)]
    assert ("data", 3, b"x", True) not in client.events
