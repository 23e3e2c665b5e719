"""gRPC responses on the wire, and flow control in both directions."""

import gzip
import inspect
import pkgutil
import tracemalloc
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import unquote_to_bytes

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from etcdpy.api.rpc import services
from etcdpy.api.rpc.grpc.call import WRITABLE_BYTES
from etcdpy.api.rpc.grpc.errors import Code, RpcError
from etcdpy.api.rpc.grpc.request_headers import STATUS_MESSAGE_BYTES_MAX, percent_encode
from etcdpy.api.rpc.grpc.router import Method, Router, RpcType
from etcdpy.api.rpc.port.http2_calls import BATCH_BYTES, LARGE_REPLY_BYTES
from etcdpy.api.rpc.port.listeners import http2_limits
from etcdpy.config.settings import Config
from etcdpy.net.http2 import ErrorCode, Limits
from tests.api.rpc.grpc_wire import PATH, WINDOW_DEFAULT, MemoryClient, NoMember, pack_message, router_of
from tests.net.http2 import wire
from tests.support.tiers import examples

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.api.rpc.grpc.call import Call

pytestmark = pytest.mark.land

MIB = 1024 * 1024


class Service:
    """A service that records its calls, messages and events. The test completes the calls."""

    def __init__(self) -> None:
        self.calls: list[Call] = []
        self.received: list[bytes] = []
        self.events: list[str] = []

    def start(self, call: Call, data: bytes) -> None:
        self.calls.append(call)
        call.on_message = self.received.append
        call.on_half_close = lambda: self.events.append("half-close")
        call.on_cancel = lambda: self.events.append("cancel")
        call.on_writable = lambda: self.events.append("writable")

    @property
    def call(self) -> Call:
        return self.calls[-1]


@pytest.fixture
def service() -> Service:
    return Service()


@pytest.fixture
def stream(service: Service) -> MemoryClient:
    """Return a client with an open call on stream 1."""
    client = MemoryClient(router_of(RpcType.BIDI_STREAM, service.start))
    assert client.open() == 1
    return client


# Streams of messages.


def test_messages_are_sent_in_order_before_the_status(stream: MemoryClient, service: Service) -> None:
    service.call.send(b"one")
    service.call.send(b"")
    service.call.send_parts([b"th", b"r", b"", b"ee"])
    service.call.finish()
    stream.flush()
    response = stream.response(1)
    assert response.headers == {":status": "200", "content-type": "application/grpc"}
    assert response.messages == [b"one", b"", b"three"]
    assert response.status == (0, "")


def test_message_is_sent_in_the_same_turn(stream: MemoryClient, service: Service) -> None:
    for number in range(3):
        before = stream.scheduled_flushes
        service.call.send(bytes((number,)))
        assert stream.scheduled_flushes > before, "no flush was scheduled"
        stream.flush()
        assert len(stream.response(1).messages) == number + 1


def test_stream_without_messages_has_headers_and_status(stream: MemoryClient, service: Service) -> None:
    service.call.finish()
    stream.flush()
    assert stream.response(1).headers[":status"] == "200"
    assert (stream.response(1).messages, stream.response(1).status) == ([], (0, ""))


def test_status_after_messages_is_in_trailers(stream: MemoryClient, service: Service) -> None:
    service.call.send(b"one")
    service.call.fail(RpcError(Code.DATA_LOSS, "lost"))
    stream.flush()
    response = stream.response(1)
    assert (response.messages, response.status) == ([b"one"], (15, "lost"))
    assert response.trailers.keys() == {"grpc-status", "grpc-message"}


def test_status_without_messages_is_trailers_only(stream: MemoryClient, service: Service) -> None:
    service.call.fail(RpcError(Code.ABORTED, "no"))
    stream.flush()
    response = stream.response(1)
    assert response.is_trailers_only
    assert response.trailers == {
        ":status": "200",
        "content-type": "application/grpc",
        "grpc-status": "10",
        "grpc-message": "no",
    }


@pytest.mark.parametrize("first", ["reply", "finish", "fail", "abort"])
def test_ended_call_ignores_further_responses(service: Service, first: str) -> None:
    client = MemoryClient(router_of(RpcType.UNARY, service.start))
    client.open()
    client.body(1, pack_message(b""), end=True)
    call = service.call
    ends: dict[str, Callable[[], None]] = {
        "reply": lambda: call.reply(b"result"),
        "finish": call.finish,
        "fail": lambda: call.fail(RpcError(Code.ABORTED, "first")),
        "abort": lambda: call.abort(RpcError(Code.ABORTED, "first")),
    }
    ends[first]()
    client.flush()
    before = bytes(client.response(1).data), client.response(1).status
    assert call.closed
    for end in ends.values():
        end()
    call.send(b"too late")
    call.pause_reading()
    call.resume_reading()
    client.flush()
    assert (bytes(client.response(1).data), client.response(1).status) == before
    assert service.events == (["cancel"] if first == "abort" else [])
    assert (client.layer.calls, client.engine.open_streams, call.pending_bytes) == ({}, 0, 0)


def test_response_before_the_end_of_the_request_resets_the_stream(
    stream: MemoryClient, service: Service
) -> None:
    service.call.finish()
    stream.flush()
    assert stream.response(1).reset == ErrorCode.NO_ERROR
    stream.body(1, pack_message(b"ignored"), end=True)
    assert service.received == []
    assert stream.open() == 3


# Cancelled calls and failed responses.


def test_reset_cancels_the_call(stream: MemoryClient, service: Service) -> None:
    stream.reset(1)
    assert service.events == ["cancel"]
    assert service.call.closed
    assert stream.layer.calls == {}
    service.call.send(b"ignored")
    service.call.finish()
    stream.flush()
    assert not stream.response(1).headers


@pytest.mark.patches
def test_too_long_response_fails_only_its_call(
    stream: MemoryClient, service: Service, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Writes are answered while the member applies them. An exception there would stop the member."""
    monkeypatch.setattr("etcdpy.api.rpc.port.http2_call.REPLY_BYTES_MAX", LARGE_REPLY_BYTES)
    service.call.reply(bytes(LARGE_REPLY_BYTES + 1))
    stream.flush()
    code, text = stream.response(1).status
    assert (code, text.partition("(")[0]) == (8, "trying to send message larger than max ")


def test_too_long_message_ends_only_its_stream(stream: MemoryClient, service: Service) -> None:
    """A watch gets such a message for a large deletion with previous values."""
    service.call.send(b"earlier")
    service.call.send_parts([bytes(1 << 20)] * 4096)
    stream.flush()
    response = stream.response(1)
    assert (response.messages, response.status[0], service.events) == ([b"earlier"], 8, ["cancel"])


def test_incomplete_long_reply_resets_the_stream(stream: MemoryClient, service: Service) -> None:
    """If the status OK followed, some clients would treat the incomplete message as complete."""
    service.call.start_long_reply(100)
    service.call.continue_long_reply([b"x" * 40, b"y" * 59])
    service.call.finish()
    assert service.call.closed
    stream.flush()
    assert stream.response(1).reset == ErrorCode.INTERNAL_ERROR


def test_failed_long_reply_ends_with_its_status(stream: MemoryClient, service: Service) -> None:
    service.call.start_long_reply(100)
    service.call.continue_long_reply([b"x" * 40])
    service.call.fail(RpcError(Code.OUT_OF_RANGE, "lost"))
    stream.flush()
    assert stream.response(1).status == (Code.OUT_OF_RANGE, "lost")


def test_complete_long_reply_succeeds(stream: MemoryClient, service: Service) -> None:
    service.call.start_long_reply(100)
    service.call.continue_long_reply([b"x" * 40, b"y" * 60])
    service.call.finish()
    stream.flush()
    assert stream.response(1).status == (0, "")


def test_cancelled_call_releases_its_queued_response(service: Service) -> None:
    client = MemoryClient(router_of(RpcType.BIDI_STREAM, service.start), window=0)
    client.open()
    service.call.send(b"x" * 10 * MIB)
    client.flush()
    assert service.call.pending_bytes > 9 * MIB
    client.reset(1)
    assert (client.engine.sender.queued_bytes, service.call.pending_bytes) == (0, 0)
    assert service.events == ["cancel"]


def test_lost_connection_cancels_every_call(service: Service) -> None:
    client = MemoryClient(router_of(RpcType.BIDI_STREAM, service.start))
    for _ in range(5):
        client.open(("grpc-timeout", "1H"))
    service.calls[0].finish()
    client.flush()
    client.engine.connection_lost()
    assert service.events == ["cancel"] * 4
    assert all(call.closed for call in service.calls)
    assert (client.layer.calls, len(client.deadlines)) == ({}, 0)


# Status messages.


@pytest.mark.parametrize(
    ("message", "encoded"),
    [
        ("plain text, with ~ and \"'", "plain text, with ~ and \"'"),
        ("100%", "100%25"),
        ("line\r\nline\t\0", "line%0D%0Aline%09%00"),
        ("é世", "%C3%A9%E4%B8%96"),
        (" both ", "%20both%20"),
        ("  ", "%20%20"),
        ("", ""),
        ("\udcff", "?"),
    ],
)
def test_status_message_is_percent_encoded(message: str, encoded: str) -> None:
    assert percent_encode(message) == encoded


@given(st.text(max_size=300))
@settings(derandomize=True, max_examples=examples(200), deadline=None)
def test_any_status_message_arrives(message: str) -> None:
    client = MemoryClient(
        router_of(RpcType.UNARY, lambda call, data: call.fail(RpcError(Code.ABORTED, message)))
    )
    _, encoded = client.call().status
    assert encoded.isascii()
    assert unquote_to_bytes(encoded) == message.encode("utf-8", "replace")


def test_long_status_message_is_truncated() -> None:
    for letter in ("x", "é", "\n"):
        text = letter * 3 * STATUS_MESSAGE_BYTES_MAX
        error = RpcError(Code.ABORTED, text)
        client = MemoryClient(router_of(RpcType.UNARY, lambda call, data, error=error: call.fail(error)))  # type: ignore[misc]
        _, encoded = client.call().status
        whole = unquote_to_bytes(encoded)
        assert text.encode().startswith(whole)
        assert STATUS_MESSAGE_BYTES_MAX - 12 <= len(encoded) <= STATUS_MESSAGE_BYTES_MAX
        whole.decode()


# Clients that read slowly.


def test_data_beyond_the_window_is_pending(service: Service) -> None:
    client = MemoryClient(router_of(RpcType.BIDI_STREAM, service.start), window=0)
    client.open()
    service.call.send(b"x" * 200_000)
    client.flush()
    assert service.call.pending_bytes == 200_005 - WINDOW_DEFAULT
    client.send_window_update(0, 100_000)
    assert service.call.pending_bytes == 200_005 - WINDOW_DEFAULT - 100_000
    assert service.events == []
    client.send_window_update(0, 10_000)
    assert service.call.pending_bytes < WRITABLE_BYTES
    assert service.events == ["writable"]
    client.send_window_update(0, 100_000)
    assert (service.call.pending_bytes, service.events) == (0, ["writable"])
    assert client.response(1).messages == [b"x" * 200_000]


def test_on_writable_is_not_called_below_the_limit(service: Service) -> None:
    client = MemoryClient(router_of(RpcType.BIDI_STREAM, service.start), window=0)
    client.open()
    service.call.send(b"x" * (WINDOW_DEFAULT - 5))
    client.flush()
    service.events.clear()
    service.call.send(b"x" * (WRITABLE_BYTES - 5))
    client.flush()
    assert service.call.pending_bytes == WRITABLE_BYTES
    client.send_window_update(0, MIB)
    assert (service.call.pending_bytes, service.events) == (0, [])


def test_on_writable_is_called_once_each_time_the_limit_was_exceeded(service: Service) -> None:
    client = MemoryClient(router_of(RpcType.BIDI_STREAM, service.start), window=0)
    client.open()
    service.call.send(b"x" * (WINDOW_DEFAULT - 5))
    for _ in range(3):
        service.events.clear()
        service.call.send(b"x" * 2 * WRITABLE_BYTES)
        client.flush()
        for _ in range(2 * WRITABLE_BYTES // 1024 + 1):
            client.send_window_update(0, 1024)
        assert service.events == ["writable"]


def test_service_may_send_within_on_writable(service: Service) -> None:
    total, sent = 8 * MIB, 0
    client = MemoryClient(router_of(RpcType.BIDI_STREAM, service.start))
    client.open()
    call = service.call

    def pump() -> None:
        nonlocal sent
        while sent < total and call.pending_bytes < 2 * WRITABLE_BYTES:
            call.send(b"x" * 10_000)
            sent += 10_000
        if sent >= total:
            call.finish()

    call.on_writable = pump
    pump()
    client.flush()
    response = client.response(1)
    assert response.status == (0, "")
    assert sum(map(len, response.messages)) == sent >= total


def test_on_writable_is_not_called_for_an_ended_call(service: Service) -> None:
    client = MemoryClient(router_of(RpcType.BIDI_STREAM, service.start), window=0)
    client.open()
    service.call.send(b"x" * 500_000)
    service.call.finish()
    client.flush()
    client.send_window_update(0, MIB)
    assert service.events == []
    assert client.response(1).status == (0, "")


def test_data_held_by_a_paused_transport_is_pending(stream: MemoryClient, service: Service) -> None:
    stream.engine.sender.pause_writing()
    service.call.send(b"x" * 100_000)
    assert stream.engine.sender.data_to_send() == b""
    assert service.call.pending_bytes == 100_005
    stream.engine.sender.resume_writing()
    stream.flush()
    assert (service.call.pending_bytes, service.events) == (0, ["writable"])


def test_services_pause_above_the_limit_of_on_writable() -> None:
    limits = {}
    for module in pkgutil.iter_modules(services.__path__, services.__name__ + "."):
        for name, value in vars(import_module(module.name)).items():
            if "PENDING_BYTES_MAX" in name:
                limits[module.name, name] = value
    assert len(limits) >= 3, limits
    # Batched messages count as pending, but the engine does not report when they have been sent.
    assert all(value - BATCH_BYTES > WRITABLE_BYTES for value in limits.values()), limits
    assert http2_limits(Config()).writable_bytes == WRITABLE_BYTES


# Large responses.


def large_and_small(size: int) -> Router:
    blob = bytes(size)

    def small(call: Call, data: bytes) -> None:
        call.reply(b"small")

    methods = [
        Method(PATH, RpcType.UNARY, lambda call, data: call.reply(blob)),
        Method("/test.Service/Small", RpcType.UNARY, small),
    ]
    return Router(NoMember(), methods)  # type: ignore[arg-type]  # has all that the router needs


@pytest.mark.release
def test_large_response_is_queued_once_and_does_not_block_others() -> None:
    size = 100 * MIB
    client = MemoryClient(large_and_small(size))
    tracemalloc.start()
    try:
        client.send(client.headers_frame(1, [], end=False) + wire.body(1, pack_message(b""), end=True))
    finally:
        _, peak = tracemalloc.get_traced_memory()
        tracemalloc.stop()
    assert len(client.response(1).data) == size + 5
    # The test's copy of the response, and a few writes that are in progress.
    assert peak < 2.3 * size


@pytest.mark.release
def test_queued_large_response_is_not_copied() -> None:
    size = 100 * MIB
    client = MemoryClient(large_and_small(size))
    client.engine.sender.pause_writing()
    tracemalloc.start()
    try:
        client.send(client.headers_frame(1, [], end=False) + wire.body(1, pack_message(b""), end=True))
        client.engine.sender.resume_writing()
        sent = 0
        while data := client.engine.sender.data_to_send():
            sent += len(data)
            assert len(data) <= 2 * Limits().write_bytes
    finally:
        _, peak = tracemalloc.get_traced_memory()
        tracemalloc.stop()
    assert sent > size
    assert peak < 3 * MIB


def test_small_response_overtakes_a_large_one() -> None:
    client = MemoryClient(large_and_small(100 * MIB))
    client.engine.sender.pause_writing()
    client.send(client.headers_frame(1, []) + wire.body(1, pack_message(b""), end=True))
    client.engine.sender.resume_writing()
    for number in range(20):
        client.receive(client.engine.sender.data_to_send())
        stream_id = 3 + 2 * number
        request = client.headers_frame(stream_id, [], "/test.Service/Small") + wire.body(
            stream_id, pack_message(b""), end=True
        )
        client.engine.receive_data(request, client.clock.time())
        client.receive(client.engine.sender.data_to_send())
        client.receive(client.engine.sender.data_to_send())
        assert client.response(stream_id).messages == [b"small"]
    assert not client.response(1).is_ended


def test_large_response_is_sent_through_small_windows() -> None:
    size = 3 * MIB
    client = MemoryClient(large_and_small(size), window=0, stream_window=30_000)
    client.open()
    client.body(1, pack_message(b""), end=True)
    while not client.response(1).is_ended:
        client.send_window_update(0, 7001)
        client.send_window_update(1, 7001)
    assert client.response(1).messages == [bytes(size)]


# Paused calls.


def test_paused_call_receives_no_messages(stream: MemoryClient, service: Service) -> None:
    stream.body(1, pack_message(b"one"))
    service.call.pause_reading()
    stream.body(1, pack_message(b"two") + pack_message(b"three")[:6])
    stream.body(1, pack_message(b"three")[6:] + pack_message(b"four"))
    assert service.received == [b"one"]
    service.call.resume_reading()
    assert service.received == [b"one", b"two", b"three", b"four"]


def test_call_may_pause_and_resume_within_on_message(stream: MemoryClient, service: Service) -> None:
    call = service.call

    def read(message: bytes) -> None:
        service.received.append(message)
        call.pause_reading()
        call.pause_reading()
        if len(service.received) % 2:
            call.resume_reading()

    call.on_message = read
    stream.body(1, b"".join(pack_message(bytes((number,))) for number in range(6)))
    assert service.received == [b"\0", b"\1"]
    call.resume_reading()
    assert service.received == [b"\0", b"\1", b"\2", b"\3"]
    call.resume_reading()
    assert len(service.received) == 6


def test_half_close_is_delivered_after_the_messages_before_it(stream: MemoryClient, service: Service) -> None:
    service.call.pause_reading()
    stream.body(1, pack_message(b"one") + pack_message(b"two"), end=True)
    assert (service.received, service.events) == ([], [])
    service.call.resume_reading()
    assert (service.received, service.events) == ([b"one", b"two"], ["half-close"])


def test_on_half_close_is_called_once(stream: MemoryClient, service: Service) -> None:
    stream.body(1, pack_message(b"one"), end=True)
    for _ in range(2):
        service.call.pause_reading()
        service.call.resume_reading()
    assert service.events == ["half-close"]


def test_incomplete_request_is_detected_after_the_pause(stream: MemoryClient, service: Service) -> None:
    service.call.pause_reading()
    stream.body(1, pack_message(b"one") + pack_message(b"two")[:3], end=True)
    assert not stream.response(1).is_ended
    service.call.resume_reading()
    stream.flush()
    assert service.received == [b"one"]
    assert stream.response(1).status == (13, "unexpected EOF")


def test_call_may_end_while_paused(stream: MemoryClient, service: Service) -> None:
    service.call.pause_reading()
    stream.body(1, pack_message(b"one"))
    service.call.finish()
    service.call.resume_reading()
    assert service.received == []


def test_window_of_a_paused_call_stays_closed(service: Service) -> None:
    window = 100_000
    limits = Limits(stream_window_bytes=window, writable_bytes=WRITABLE_BYTES)
    client = MemoryClient(router_of(RpcType.BIDI_STREAM, service.start), limits=limits)
    client.open()
    service.call.pause_reading()
    for _ in range(10):
        client.body(1, pack_message(b"x" * 9_995))
    assert not [one for one in client.control if one.kind == wire.WINDOW_UPDATE and one.stream_id == 1]
    service.call.resume_reading()
    client.flush()
    assert len(service.received) == 10
    given = [one.number for one in client.control if one.kind == wire.WINDOW_UPDATE and one.stream_id == 1]
    assert given == [window]
    # If the client exceeds the window, only the stream ends, not the connection.
    service.call.pause_reading()
    for _ in range(11):
        client.body(1, pack_message(b"x" * 9_995))
    assert client.response(1).reset == ErrorCode.FLOW_CONTROL_ERROR
    assert service.events == ["cancel"]
    assert not client.engine.closed


@pytest.mark.release
def test_paused_call_decompresses_nothing(service: Service) -> None:
    client = MemoryClient(router_of(RpcType.BIDI_STREAM, service.start))
    client.open(("grpc-encoding", "gzip"))
    service.call.pause_reading()
    bomb = pack_message(gzip.compress(bytes(100_000)), 1)
    tracemalloc.start()
    try:
        for _ in range(1000):
            client.body(1, bomb)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 3 * 1000 * len(bomb) + 100_000
    service.call.on_message = lambda message: service.received.append(message[:1])
    service.call.resume_reading()
    client.flush()
    assert len(service.received) == 1000


# Keepalive.


def send_pings(client: MemoryClient, count: int) -> None:
    for _ in range(count):
        client.send(wire.frame(wire.PING, 0, 0, b"8 octets"))


def test_too_frequent_pings_close_the_connection(stream: MemoryClient, service: Service) -> None:
    send_pings(stream, 4)
    goaway = stream.control[-1]
    assert goaway.kind == wire.GOAWAY
    assert int.from_bytes(goaway.payload[4:8], "big") == ErrorCode.ENHANCE_YOUR_CALM
    assert goaway.payload[8:] == b"too_many_pings"
    assert service.events == ["cancel"]


def test_infrequent_pings_are_allowed(stream: MemoryClient) -> None:
    for _ in range(20):
        stream.clock.advance(5.1)
        send_pings(stream, 1)
    assert not stream.engine.closed


def test_keepalive_flags_set_the_http2_limits() -> None:
    config = Config(
        data_dir=Path("x"),
        grpc_keepalive_min_time_s=1.0,
        grpc_keepalive_interval_s=60.0,
        grpc_keepalive_timeout_s=3.0,
        max_concurrent_streams=7,
    )
    limits = http2_limits(config)
    assert (limits.ping_interval_seconds, limits.keepalive_seconds) == (1.0, 60.0)
    assert (limits.keepalive_timeout_seconds, limits.streams_max) == (3.0, 7)
    assert http2_limits(Config()).streams_max == 200_000
    assert http2_limits(Config(max_concurrent_streams=10**6)).streams_max == 10**6


def test_more_calls_than_allowed_are_refused(service: Service) -> None:
    limits = Limits(streams_max=3, writable_bytes=WRITABLE_BYTES)
    client = MemoryClient(router_of(RpcType.BIDI_STREAM, service.start), limits=limits)
    for _ in range(4):
        client.open()
    assert client.response(7).reset == ErrorCode.REFUSED_STREAM
    assert len(service.calls) == len(client.layer.calls) == 3
    service.calls[0].finish()
    client.open()
    assert len(service.calls) == 4


def test_http2_call_has_no_further_public_methods() -> None:
    """Services must use only methods of `Call`, because other implementations have no more."""
    from etcdpy.api.rpc.port.http2_calls import Http2Call

    names = {name for name, _ in inspect.getmembers(Http2Call) if not name.startswith("_")}
    internal = {
        "cancel",
        "deliver",
        "expire",
        "feed",
        "flush_batch",
        "half_close",
        "is_paused",
        "reader",
        "request_bytes",
        "route",
        "stream_id",
    }
    contract = {name for name, _ in inspect.getmembers(Http2Call.__base__) if not name.startswith("_")}
    assert names - contract == internal
