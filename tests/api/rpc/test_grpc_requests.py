"""Parsing of gRPC requests on the wire, and the errors for invalid ones."""

import gzip
from typing import TYPE_CHECKING

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from etcdpy.api.rpc.grpc.request_headers import parse_timeout
from etcdpy.api.rpc.grpc.router import RpcType
from etcdpy.api.rpc.port.http2_calls import TOO_MANY_REQUEST_BYTES
from etcdpy.net.http2 import ErrorCode, Limits
from tests.api.rpc.grpc_wire import PATH, RECEIVE_BYTES_MAX, MemoryClient, pack_message, router_of
from tests.net.http2 import wire
from tests.support.tiers import examples

if TYPE_CHECKING:
    from etcdpy.api.rpc.grpc.call import Call

GZIP = ("grpc-encoding", "gzip")


class Service:
    """A service that records its calls, messages and events."""

    def __init__(self) -> None:
        self.calls: list[Call] = []
        self.received: list[bytes] = []
        self.events: list[str] = []

    def echo(self, call: Call, data: bytes) -> None:
        """Reply with the request."""
        self.calls.append(call)
        call.reply(data)

    def start(self, call: Call, data: bytes) -> None:
        """Leave the call open."""
        self.calls.append(call)
        call.on_message = self.received.append
        call.on_half_close = lambda: self.events.append("half-close")
        call.on_cancel = lambda: self.events.append("cancel")


@pytest.fixture
def service() -> Service:
    return Service()


@pytest.fixture
def unary(service: Service) -> MemoryClient:
    return MemoryClient(router_of(RpcType.UNARY, service.echo))


@pytest.fixture
def bidi(service: Service) -> MemoryClient:
    return MemoryClient(router_of(RpcType.BIDI_STREAM, service.start))


def test_unary_call_gets_headers_message_and_status(unary: MemoryClient) -> None:
    response = unary.call(b"hello")
    assert response.headers == {":status": "200", "content-type": "application/grpc"}
    assert response.messages == [b"hello"]
    assert response.status == (0, "")
    assert response.is_ended
    assert (response.reset, unary.layer.calls, unary.engine.open_streams) == (None, {}, 0)


@pytest.mark.parametrize("step", [1, 2, 4, 5, 6, 7])
def test_message_may_arrive_in_parts_of_any_size(unary: MemoryClient, step: int) -> None:
    stream_id = unary.open()
    unary.body(stream_id, pack_message(b"hello"), end=True, step=step)
    assert unary.response(stream_id).messages == [b"hello"]


def test_unary_call_starts_before_the_client_half_closes(unary: MemoryClient) -> None:
    stream_id = unary.open()
    unary.body(stream_id, pack_message(b"hello"))
    response = unary.response(stream_id)
    assert (response.messages, response.is_ended) == ([b"hello"], True)
    assert response.reset == ErrorCode.NO_ERROR
    unary.body(stream_id, pack_message(b"more"), end=True)
    assert unary.call(b"next").messages == [b"next"]


def test_second_message_of_a_unary_call_is_ignored(unary: MemoryClient, service: Service) -> None:
    stream_id = unary.open()
    unary.body(stream_id, pack_message(b"one") + pack_message(b"two"), end=True)
    assert unary.response(stream_id).messages == [b"one"]
    assert len(service.calls) == 1


def test_messages_of_a_stream_may_arrive_in_any_frames(bidi: MemoryClient, service: Service) -> None:
    messages = [b"", b"a", b"", b"x" * 40_000, b"b" * 5]
    data = b"".join(map(pack_message, messages))
    for step in (3, 11, 16_384):
        stream_id = bidi.open()
        bidi.body(stream_id, data, step=step)
        assert service.received == messages
        service.received.clear()
    assert service.events == []


@pytest.mark.parametrize("how", ["empty data", "with the last message", "trailers"])
def test_half_close_comes_after_the_messages(bidi: MemoryClient, service: Service, how: str) -> None:
    stream_id = bidi.open()
    bidi.body(stream_id, pack_message(b"last"), end=how == "with the last message")
    if how == "empty data":
        bidi.body(stream_id, b"", end=True)
    elif how == "trailers":
        block = wire.encode_static([("x-sum", "1")])
        bidi.send(wire.frame(wire.HEADERS, wire.END_HEADERS | wire.END_STREAM, stream_id, block))
    assert (service.received, service.events) == ([b"last"], ["half-close"])
    service.calls[0].send(b"still open")
    service.calls[0].finish()
    bidi.flush()
    assert bidi.response(stream_id).messages == [b"still open"]
    assert bidi.response(stream_id).status == (0, "")


def test_stream_may_half_close_with_its_headers(bidi: MemoryClient, service: Service) -> None:
    bidi.open(end=True)
    assert (len(service.calls), service.events) == (1, ["half-close"])


@pytest.mark.parametrize("cut", [1, 4, 6])
def test_request_that_ends_within_a_message_is_refused(cut: int) -> None:
    for kind, code in ((RpcType.UNARY, 2), (RpcType.BIDI_STREAM, 13)):
        service = Service()
        client = MemoryClient(router_of(kind, service.start))
        stream_id = client.open()
        client.body(stream_id, pack_message(b"message")[:cut], end=True)
        assert client.response(stream_id).status == (code, "unexpected EOF")
        assert service.events == (["cancel"] if kind is RpcType.BIDI_STREAM else [])


def test_unary_call_without_a_message_is_refused(unary: MemoryClient) -> None:
    stream_id = unary.open(end=True)
    assert unary.response(stream_id).status == (13, "grpc: the request message is missing")
    stream_id = unary.open()
    unary.body(stream_id, b"", end=True)
    assert unary.response(stream_id).is_trailers_only


# Invalid requests, with the error texts of grpc-go.


@pytest.mark.parametrize(
    ("path", "text"),
    [
        ("/test.Service/Other", "unknown method Other for service test.Service"),
        ("/test.Service/", "unknown method  for service test.Service"),
        ("/test.Other/Method", "unknown service test.Other"),
        ("/a/b/c", "unknown service a/b"),
        ("//x", "unknown service%20"),
        ("/", 'malformed method name: "/"'),
        ("/noslash", 'malformed method name: "/noslash"'),
        ("/se%C3%A9/m", "unknown service se%25C3%25A9"),
    ],
)
def test_unknown_paths_are_unimplemented(unary: MemoryClient, path: str, text: str) -> None:
    response = unary.call(path=path)
    assert response.is_trailers_only
    assert response.trailers[":status"] == "200"
    assert response.status == (12, text)


@pytest.mark.parametrize("method", ["GET", "PUT", "HEAD", "post"])
def test_other_methods_than_post_are_refused(unary: MemoryClient, method: str) -> None:
    response = unary.call(method=method)
    text = f'Received a HEADERS frame with :method "{method}" which should be POST'
    assert response.trailers[":status"] == "405"
    assert response.status == (13, text)


@pytest.mark.parametrize("content_type", ["application/json", "text/plain", "application/grpc-web", ""])
def test_other_content_types_are_refused(unary: MemoryClient, content_type: str) -> None:
    response = unary.call(content_type=content_type)
    assert response.trailers[":status"] == "415"
    assert response.status == (3, f'invalid gRPC request content-type "{content_type}"')


def test_missing_content_type_is_refused(unary: MemoryClient) -> None:
    stream_id = unary.open(content_type=None)
    assert unary.response(stream_id).trailers[":status"] == "415"


@pytest.mark.parametrize(
    "content_type", ["application/grpc+proto", "application/grpc;charset=utf-8", "Application/gRPC"]
)
def test_content_types_of_grpc_are_accepted(unary: MemoryClient, content_type: str) -> None:
    assert unary.call(b"x", content_type=content_type).messages == [b"x"]


def test_bytes_after_a_refusal_are_ignored(unary: MemoryClient) -> None:
    stream_id = unary.open(content_type="text/plain")
    unary.body(stream_id, b"anything at all" * 1000)
    assert unary.response(stream_id).reset == ErrorCode.NO_ERROR
    assert unary.call(b"x").messages == [b"x"]


# Timeouts.


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("0S", 0.0),
        ("1H", 3600.0),
        ("2M", 120.0),
        ("3S", 3.0),
        ("250m", 0.25),
        ("7u", 7e-6),
        ("99999999n", 0.099999999),
        ("99999999H", 99999999 * 3600.0),
        ("", None),
        ("S", None),
        ("1", None),
        ("1s", None),
        ("-1S", None),
        ("+1S", None),
        ("1.5S", None),
        ("123456789n", None),
        ("1S ", None),
        ("\u0661S", None),
    ],
)
def test_timeouts_are_parsed(text: str, seconds: float | None) -> None:
    assert parse_timeout(text) == pytest.approx(seconds)


def test_malformed_timeout_is_refused(unary: MemoryClient) -> None:
    response = unary.call(b"", ("grpc-timeout", "18f6n"))
    assert response.trailers[":status"] == "400"
    assert response.status == (13, 'malformed grpc-timeout: "18f6n"')


def test_call_with_a_timeout_of_zero_fails(unary: MemoryClient, service: Service) -> None:
    assert unary.call(b"", ("grpc-timeout", "0m")).status == (4, "context deadline exceeded")
    assert service.calls == []
    assert unary.layer.calls == {}


@pytest.mark.parametrize("kind", list(RpcType))
def test_deadline_ends_the_call_and_cancels_its_service(kind: RpcType) -> None:
    service = Service()
    client = MemoryClient(router_of(kind, service.start))
    stream_id = client.open(("grpc-timeout", "1500m"))
    client.body(stream_id, pack_message(b""), end=kind is not RpcType.BIDI_STREAM)
    assert service.calls[0].deadline == pytest.approx(client.clock.time() + 1.5)
    client.advance(1.49)
    assert not service.calls[0].closed
    client.advance(0.05)
    assert client.response(stream_id).status == (4, "context deadline exceeded")
    assert service.events == ["cancel"]
    assert (client.layer.calls, len(client.deadlines)) == ({}, 0)
    service.calls[0].reply(b"too late")
    client.flush()
    assert client.engine.open_streams == 0


@pytest.mark.parametrize("end", ["reply", "reset", "connection"])
def test_ended_call_removes_its_deadline(end: str) -> None:
    service = Service()
    client = MemoryClient(router_of(RpcType.UNARY, service.start))
    stream_id = client.open(("grpc-timeout", "1H"))
    client.body(stream_id, pack_message(b""))
    assert len(client.deadlines) == 1
    if end == "reply":
        service.calls[0].reply(b"")
    elif end == "reset":
        client.reset(stream_id)
    else:
        client.engine.connection_lost()
    assert len(client.deadlines) == 0
    assert service.events == ([] if end == "reply" else ["cancel"])


def test_calls_with_equal_headers_have_their_own_timeouts(unary: MemoryClient, service: Service) -> None:
    for seconds in (5, 7, 5):
        unary.call(b"", ("grpc-timeout", f"{seconds}S"), ("token", "t"))
    now = unary.clock.time()
    assert [call.deadline for call in service.calls] == [now + 5, now + 7, now + 5]
    assert unary.call(b"").messages == [b""]
    assert service.calls[-1].deadline is None


# Metadata.


def test_metadata_has_the_first_value_of_each_name(unary: MemoryClient, service: Service) -> None:
    unary.call(b"", ("token", "one"), ("token", "two"), ("x-empty", ""))
    metadata = service.calls[0].metadata
    assert (metadata["token"], metadata["x-empty"]) == ("one", "")
    assert "grpc-timeout" not in metadata
    assert (service.calls[0].path, service.calls[0].peer) == (PATH, "client:1")


def test_metadata_is_decoded_as_utf8_with_surrogates(unary: MemoryClient, service: Service) -> None:
    latin1 = "Grüße, 世界".encode().decode("latin-1")
    unary.call(b"", ("x-word", latin1), ("x-bad", "\xff\xfe"))
    metadata = service.calls[0].metadata
    assert metadata["x-word"] == "Grüße, 世界"
    assert metadata["x-bad"] == "\udcff\udcfe"


def test_binary_metadata_is_left_out(unary: MemoryClient, service: Service) -> None:
    unary.call(b"", ("x-bin", "AAE="), ("y-bin", "X()X"))
    assert not {"x-bin", "y-bin"} & service.calls[0].metadata.keys()


@pytest.mark.release
def test_route_cache_is_limited(unary: MemoryClient) -> None:
    for number in range(1500):
        assert unary.call(b"x", ("x-number", str(number))).messages == [b"x"]
    assert 0 < len(unary.port.routes) <= 1024
    unary.port.routes.clear()
    unary.call(b"x", ("x-large", "x" * 5000))
    assert not unary.port.routes


# Compression.


@pytest.mark.parametrize("message", [b"", b"hello", b"a" * RECEIVE_BYTES_MAX])
def test_gzip_messages_are_decompressed(unary: MemoryClient, message: bytes) -> None:
    stream_id = unary.open(GZIP)
    unary.body(stream_id, pack_message(gzip.compress(message), 1), end=True)
    assert unary.response(stream_id).messages == [message]


def test_each_message_may_be_compressed_or_not(bidi: MemoryClient, service: Service) -> None:
    stream_id = bidi.open(GZIP)
    for message, flag in ((b"one", 0), (gzip.compress(b"two"), 1), (b"three", 0)):
        bidi.body(stream_id, pack_message(message, flag))
    assert service.received == [b"one", b"two", b"three"]


@pytest.mark.parametrize(
    ("fields", "body", "status"),
    [
        ([], pack_message(b"", 1), (13, "grpc: compressed flag set with identity or empty encoding")),
        (
            [("grpc-encoding", "identity")],
            pack_message(b"", 1),
            (13, "grpc: compressed flag set with identity or empty encoding"),
        ),
        ([], pack_message(b"", 2), (13, "grpc: received unexpected payload format 2")),
        (
            [("grpc-encoding", "snappy")],
            pack_message(b""),
            (12, 'grpc: Decompressor is not installed for grpc-encoding "snappy"'),
        ),
        (
            [GZIP],
            pack_message(gzip.compress(b"hello")[:-9], 1),
            (13, "grpc: failed to read decompressed data: unexpected EOF"),
        ),
        (
            [GZIP],
            pack_message(gzip.compress(bytes(RECEIVE_BYTES_MAX + 1)), 1),
            (8, f"grpc: received message after decompression larger than max {RECEIVE_BYTES_MAX}"),
        ),
    ],
    ids=["no encoding", "identity", "flag", "unknown", "cut short", "bomb"],
)
def test_invalid_compressed_data_is_refused(
    unary: MemoryClient, fields: list[tuple[str, str]], body: bytes, status: tuple[int, str]
) -> None:
    stream_id = unary.open(*fields)
    unary.body(stream_id, body, end=True)
    assert unary.response(stream_id).status == status


def test_other_compression_is_refused(unary: MemoryClient) -> None:
    stream_id = unary.open(GZIP)
    unary.body(stream_id, pack_message(b"not gzip", 1), end=True)
    text = "grpc: failed to decompress the message: gzip: invalid header"
    assert unary.response(stream_id).status == (13, text)


# Size.


def test_message_of_the_maximum_size_is_accepted(unary: MemoryClient) -> None:
    assert unary.call(b"x" * RECEIVE_BYTES_MAX).messages == [b"x" * RECEIVE_BYTES_MAX]


def test_message_above_the_limit_is_refused_before_it_has_arrived(unary: MemoryClient) -> None:
    size = RECEIVE_BYTES_MAX + 1
    stream_id = unary.open()
    unary.body(stream_id, b"\0" + size.to_bytes(4, "big"))
    response = unary.response(stream_id)
    text = f"grpc: received message larger than max ({size} vs. {RECEIVE_BYTES_MAX})"
    assert (response.status, response.reset) == ((8, text), ErrorCode.NO_ERROR)
    unary.body(stream_id, b"x" * 50_000)
    assert unary.call(b"next").messages == [b"next"]


def test_complete_message_above_the_limit_is_refused() -> None:
    client = MemoryClient(router_of(RpcType.UNARY, Service().echo), limits=Limits(frame_bytes_max=1 << 20))
    stream_id = client.open()
    client.body(stream_id, pack_message(b"x" * (RECEIVE_BYTES_MAX + 1)), end=True, step=1 << 20)
    assert client.response(stream_id).status[0] == 8


def test_message_above_the_limit_ends_its_stream(bidi: MemoryClient, service: Service) -> None:
    stream_id = bidi.open()
    size = RECEIVE_BYTES_MAX + 1
    bidi.body(stream_id, pack_message(b"fits") + b"\0" + size.to_bytes(4, "big"))
    assert (service.received, service.events) == ([b"fits"], ["cancel"])
    assert bidi.response(stream_id).status[0] == 8


def test_unfinished_requests_are_limited_together(service: Service) -> None:
    client = MemoryClient(router_of(RpcType.BIDI_STREAM, service.start), request_bytes_max=1_050_000)
    incomplete = b"\0" + (90_000).to_bytes(4, "big") + bytes(89_995)
    streams = [client.open() for _ in range(12)]
    for stream_id in streams:
        client.body(stream_id, incomplete)
    refused = [stream_id for stream_id in streams if client.response(stream_id).is_ended]
    assert refused == streams[11:]
    assert client.response(refused[0]).status == (TOO_MANY_REQUEST_BYTES.code, TOO_MANY_REQUEST_BYTES.message)
    assert service.events == ["cancel"]
    # Bytes are released when a message is complete, a stream is reset, or a call ends.
    client.body(streams[0], bytes(5))
    client.reset(streams[1])
    service.calls[2].finish()
    assert service.received == [bytes(90_000)]
    for stream_id in [client.open() for _ in range(3)]:
        client.body(stream_id, incomplete)
        assert not client.response(stream_id).is_ended
    client.engine.connection_lost()
    assert client.layer.request_bytes == client.port.request_bytes == 0


def test_undelivered_data_of_paused_calls_is_limited(service: Service) -> None:
    client = MemoryClient(router_of(RpcType.BIDI_STREAM, service.start), request_bytes_max=1_000_000)
    stream_id = client.open()
    service.calls[0].pause_reading()
    for _ in range(10):
        client.body(stream_id, pack_message(bytes(99_000)))
    assert not client.response(stream_id).is_ended
    held_bytes = client.layer.request_bytes
    assert held_bytes > 990_050
    service.calls[0].resume_reading()
    client.flush()
    assert (len(service.received), client.layer.request_bytes) == (10, held_bytes - 990_050)
    service.calls[0].pause_reading()
    for _ in range(11):
        client.body(stream_id, pack_message(bytes(99_000)))
    assert client.response(stream_id).status[0] == 8


# Random input.


@given(
    st.lists(st.tuples(st.binary(max_size=300), st.sampled_from([0, 1])), max_size=6),
    st.lists(st.integers(1, 40), max_size=30),
    st.booleans(),
)
@settings(derandomize=True, max_examples=examples(200), deadline=None)
def test_random_messages_arrive_whole(
    messages: list[tuple[bytes, int]], cuts: list[int], ended: bool
) -> None:
    service = Service()
    client = MemoryClient(router_of(RpcType.BIDI_STREAM, service.start))
    stream_id = client.open(GZIP)
    data = b"".join(
        pack_message(gzip.compress(message) if flag else message, flag) for message, flag in messages
    )
    for cut in cuts:
        if len(data) <= cut:
            break
        client.body(stream_id, data[:cut])
        data = data[cut:]
    client.body(stream_id, data, end=ended)
    assert service.received == [message for message, _ in messages]
    assert service.events == (["half-close"] if ended else [])


@given(st.lists(st.binary(max_size=200), max_size=8), st.booleans(), st.sampled_from(list(RpcType)))
@settings(derandomize=True, max_examples=examples(200), deadline=None)
def test_invalid_bodies_do_not_close_the_connection(pieces: list[bytes], ended: bool, kind: RpcType) -> None:
    service = Service()
    client = MemoryClient(router_of(kind, service.start))
    stream_id = client.open(GZIP)
    for piece in pieces:
        client.body(stream_id, piece)
    if ended:
        client.body(stream_id, b"", end=True)
    assert not client.engine.closed
    response = client.response(stream_id)
    assert response.is_ended == (stream_id not in client.layer.calls)
    if response.is_ended:
        assert response.status[0] in (2, 8, 13)
