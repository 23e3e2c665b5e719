"""One attack per limit. Attackers must be stopped or slowed down; normal clients must not be affected."""

import dataclasses
import tracemalloc
from typing import TYPE_CHECKING

import pytest

from etcdpy.net.http2 import PREFACE, ErrorCode, Limits
from etcdpy.net.http2.hpack import encode_static
from etcdpy.net.http2.stream_states import StreamHistory
from tests.net.http2.wire import (
    ACK,
    CONTINUATION,
    DATA,
    END_HEADERS,
    END_STREAM,
    GOAWAY,
    HEADERS,
    PADDED,
    PING,
    PRIORITY,
    REQUEST,
    RESPONSE_HEADERS,
    RST_STREAM,
    SETTINGS,
    TRAILERS,
    WINDOW_UPDATE,
    Client,
    body,
    can_send,
    check_still_open,
    expect_connection_error,
    feed,
    frame,
    request,
    reset,
    settings,
    window_update,
)

if TYPE_CHECKING:
    from collections.abc import Callable

pytestmark = pytest.mark.land

CALM = ErrorCode.ENHANCE_YOUR_CALM
BLOCK = encode_static(REQUEST)
KIB, MIB = 1024, 1024 * 1024


WASTED_MAX = Limits().wasted_frames_max
EARLY_PING = frame(PING, 0, 0, bytes(8))


def check_slowed(client: Client, attack: Callable[[int], bytes]) -> None:
    """Check that the engine reports a flood after every few rounds of an attack, and stays open.

    `attack` receives a new stream id for each round.
    """
    client.send(*(attack(2 * number + 1) for number in range(40 * WASTED_MAX)))
    assert client.floods >= 39
    check_still_open(client)


# Rapid reset


def test_rapid_reset_is_slowed() -> None:
    check_slowed(Client(), lambda i: request(i) + reset(i))


def test_parsing_stops_in_the_middle_of_a_flood() -> None:
    client = Client()
    client.engine.receive_data(b"".join(request(i) + reset(i) for i in range(1, 10_001, 2)), 0.0)
    assert client.engine.is_flooded
    assert client.engine.has_more
    assert len(client.headers) <= WASTED_MAX


def test_requests_that_timed_out_during_a_pause_may_arrive_with_their_resets() -> None:
    client = Client()
    stream_ids = range(3, 4003, 2)
    client.send(
        request(1), *(request(stream_id, end=True) for stream_id in stream_ids), *map(reset, stream_ids)
    )
    assert can_send(client.engine, 1)
    check_still_open(client)


@pytest.mark.release
@pytest.mark.parametrize("late", [lambda i: body(i, b"x" * 400), lambda i: request(i, end=True)])
def test_frames_may_follow_any_number_of_resets(late: Callable[[int], bytes]) -> None:
    """Netty's RST_STREAM overtakes its DATA. The engine has forgotten the first of these streams."""
    client = Client(Limits(connection_window_bytes=65_535))
    stream_ids = range(3, 6 * StreamHistory().GENERATION_SIZE, 2)
    client.send(request(1), *(request(stream_id) + reset(stream_id) for stream_id in stream_ids))
    client.take_events()
    answers = [one for i in stream_ids for one in client.send(late(i), late(i))]
    resets = [one for one in answers if one.kind == RST_STREAM]
    assert {one.number for one in resets} == {ErrorCode.STREAM_CLOSED}
    assert len(resets) == len({one.stream_id for one in resets})
    sent = 2 * len(stream_ids) * 400 if late(1)[3] == DATA else 0
    assert 0 <= sent - sum(one.number for one in answers if one.kind == WINDOW_UPDATE) < 65_535 // 4
    assert client.events == []
    check_still_open(client)


def test_dropped_header_block_updates_the_table() -> None:
    client = Client()
    client.send(request(1), reset(1), body(1, b"x"))
    assert client.send(frame(HEADERS, END_HEADERS | END_STREAM, 1, b"\x40\x03abc\x03def")) == []
    client.send(frame(HEADERS, END_HEADERS, 3, BLOCK + b"\xbe"))
    assert client.headers[3].get("abc") == "def"


@pytest.mark.parametrize("has_window", [True, False])
def test_resets_after_a_response_are_no_flood_if_it_was_sent(has_window: bool) -> None:
    """Resets count as a flood if the client's window prevents the response from being sent."""
    client = Client()
    client.send(settings((4, 1000 if has_window else 0)), window_update(0, MIB))
    for stream_id in range(1, 6001, 2):
        client.send(request(stream_id))
        client.engine.sender.send_headers(stream_id, RESPONSE_HEADERS)
        client.engine.sender.send_data(stream_id, b"yes")
        assert client.read()
        client.send(reset(stream_id))
    assert client.floods == (0 if has_window else 3000 // WASTED_MAX)
    assert client.code is None


# MadeYouReset: errors that make the server reset streams while requests are still processed


@pytest.mark.parametrize(
    "attack",
    [
        lambda i: request(i, end=True) + window_update(i, 0),
        lambda i: request(i, end=True) + window_update(i, 2**31 - 1),
        lambda i: request(i, end=True) + body(i, b"x"),
        lambda i: request(i, end=True) + request(i, end=True),
        lambda i: request(i) + request(i),
        lambda i: request(i) + frame(PRIORITY, 0, i, b"1234"),
        lambda i: request(i, fields=[*REQUEST, ("content-length", "1")]) + body(i, b"xx"),
        lambda i: request(i, fields=[*REQUEST, ("connection", "x")]),
        lambda i: request(i) + reset(i) + body(i, b"x"),
    ],
)
def test_made_you_reset_is_slowed(attack: Callable[[int], bytes]) -> None:
    check_slowed(Client(), attack)


def test_refused_streams_are_slowed() -> None:
    client = Client(Limits(streams_max=1))
    client.send(request(1))
    check_slowed(client, lambda i: request(i + 2))
    assert client.engine.has_refused_streams


# CONTINUATION flood


@pytest.mark.parametrize("piece", [b"", b"\x82", b"\x00" * 100])
def test_number_of_continuation_frames_is_limited(piece: bytes) -> None:
    client = Client()
    client.send(request(flags=0))
    limit = Limits().continuation_frames_max
    client.send(*[frame(CONTINUATION, 0, 1, piece)] * limit)
    assert not client.engine.closed
    expect_connection_error(client, CALM, frame(CONTINUATION, 0, 1, piece))


def test_size_of_a_header_block_is_limited() -> None:
    client = Client()
    client.send(request(flags=0))
    client.send(*[frame(CONTINUATION, 0, 1, b"x" * 16_384)] * 7)
    expect_connection_error(client, CALM, frame(CONTINUATION, 0, 1, b"x" * 16_384))


def test_header_block_above_the_list_limit_fails_only_its_stream() -> None:
    client = Client()
    block = encode_static([("x", "v" * 120_000)])
    pieces = [block[start : start + 16_384] for start in range(0, len(block), 16_384)]
    client.send(request(flags=0), *(frame(CONTINUATION, 0, 1, piece) for piece in pieces))
    response = client.send(frame(CONTINUATION, END_HEADERS, 1, b""))
    assert [(one.kind, one.number) for one in response] == [(RST_STREAM, CALM)]
    client.send(request(3))
    assert 3 in client.headers


def test_duration_of_a_header_block_is_limited() -> None:
    client = Client()
    client.send(request(flags=0))
    client.wait(9.0)
    client.send(frame(CONTINUATION, 0, 1, b""))
    client.wait(1.1)
    assert client.code == CALM


# HPACK bombs


def bomb(entry_bytes: int, count: int) -> bytes:
    """Return a header block with one large table entry and many one-octet references to it."""
    length = entry_bytes - 127
    value = b"\x7f" + bytes((length & 0x7F | 0x80, length >> 7)) + b"v" * entry_bytes
    return BLOCK + b"\x40\x01x" + value + b"\xbe" * count


def test_size_of_a_decoded_header_list_is_limited() -> None:
    client = Client()
    response = client.send(frame(HEADERS, END_HEADERS, 1, bomb(3000, 10_000)))
    assert [(one.kind, one.number) for one in response] == [(RST_STREAM, CALM)]
    assert client.events == []
    assert client.floods == 1, "a single bomb is as expensive as a batch of small frames"


def test_number_of_header_fields_is_limited() -> None:
    client = Client(Limits(header_fields_max=100))
    client.send(frame(HEADERS, END_HEADERS, 1, BLOCK + b"\x00\x01a\x00" * 96))
    assert client.events == [("headers", 1, False)]
    response = client.send(frame(HEADERS, END_HEADERS, 3, BLOCK + b"\x00\x01a\x00" * 97))
    assert [(one.kind, one.number) for one in response] == [(RST_STREAM, CALM)]


def test_decoding_stops_when_a_header_list_has_far_too_many_fields() -> None:
    block = BLOCK + b"\x00\x01a\x00" * 4000
    expect_connection_error(Client(), CALM, frame(HEADERS, END_HEADERS, 1, block))


def test_number_of_table_size_updates_is_limited() -> None:
    client = Client()
    client.send(frame(HEADERS, END_HEADERS, 1, b"\x20" * 8 + BLOCK))
    assert client.events == [("headers", 1, False)]
    expect_connection_error(
        client, ErrorCode.COMPRESSION_ERROR, frame(HEADERS, END_HEADERS, 3, b"\x20" * 9 + BLOCK)
    )


@pytest.mark.release
def test_header_bombs_use_little_memory() -> None:
    client = Client()
    block = bomb(3000, 13_000)
    client.send(frame(HEADERS, END_HEADERS, 1, block))
    tracemalloc.start()
    try:
        for number in range(20):
            client.send(frame(HEADERS, END_HEADERS, 2 * number + 3, block))
        memory, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert memory < 64 * KIB
    assert peak < 512 * KIB  # the decoded fields would be 780 MB


def test_header_list_of_exactly_the_limit_is_accepted() -> None:
    size = sum(len(name) + len(value) + 32 for name, value in REQUEST)
    client = Client(Limits(header_list_bytes_max=1000))
    for extra, is_accepted in ((0, True), (1, False)):
        fields = [*REQUEST, ("a", "v" * (1000 - size - 33 + extra))]
        client.send(request(2 * extra + 1, fields=fields))
        assert (2 * extra + 1 in client.headers) == is_accepted


# SETTINGS and PING floods


def test_settings_flood_is_slowed() -> None:
    check_slowed(Client(), lambda i: settings((4, i)))


def test_each_settings_frame_is_a_flood_if_it_changes_many_windows() -> None:
    client = Client()
    client.send(*(request(stream_id) for stream_id in range(1, 5001, 2)))
    client.send(*(settings((4, size)) for size in range(10)))
    assert client.floods == 10


@pytest.mark.parametrize("one", [frame(SETTINGS, ACK), frame(PING, ACK, 0, bytes(8))])
def test_unexpected_acknowledgements_are_slowed(one: bytes) -> None:
    check_slowed(Client(), lambda _: one)


def test_ping_flood_closes_the_connection() -> None:
    client = Client()
    client.send(request(1))
    ping = frame(PING, 0, 0, bytes(8))
    for _ in range(1 + Limits().ping_strikes_max):
        assert len(client.send(ping)) == 1
    response = client.send(ping)
    assert client.code == CALM
    assert [one.kind for one in response] == [PING, GOAWAY], (
        "the PING is acknowledged before the connection is closed"
    )
    assert response[-1].payload[8:] == b"too_many_pings"


def test_ping_interval_is_shorter_while_a_request_runs() -> None:
    ping = frame(PING, 0, 0, bytes(8))
    busy, idle = Client(), Client()
    busy.send(request(1))
    for client in (busy, idle):
        for _ in range(10):
            client.now += 5.0
            client.send(ping)
    assert busy.code is None
    assert idle.code == CALM


def test_sent_data_resets_the_ping_strikes() -> None:
    """While they receive data, gRPC clients send a PING per round trip to measure the bandwidth."""
    client = Client(respond=True)
    for number in range(3000):
        client.now += 0.001
        assert len(client.send(request(2 * number + 1, end=True), frame(PING, 0, 0, bytes(8)))) == 4
    stream = Client()
    stream.send(request(1))
    stream.engine.sender.send_headers(1, RESPONSE_HEADERS)
    for _ in range(3000):
        stream.now += 0.001
        stream.engine.sender.send_data(1, b"event")
        stream.send(frame(PING, 0, 0, bytes(8)), window_update(0, 5), window_update(1, 5))
    assert stream.code is None


def test_ping_flood_is_slowed_without_a_ping_interval() -> None:
    client = Client(Limits(ping_interval_seconds=0.0, ping_interval_idle_seconds=0.0))
    check_slowed(client, lambda _: EARLY_PING)


def test_pause_excuses_only_the_pings_that_were_allowed_during_it() -> None:
    client = Client()
    client.now += 120.0
    client.engine.receive_data(EARLY_PING * 24, client.now)
    client.engine.excuse_pause(120.0)
    assert len(client.send()) == 24
    assert client.code is None
    client.send(EARLY_PING * 4)
    assert client.code == CALM


# Frames without content


@pytest.mark.parametrize(
    "one",
    [
        body(1, b""),
        frame(DATA, PADDED, 1, b"\x05" + bytes(5)),
        frame(PRIORITY, 0, 1, bytes(5)),
        frame(0x99, 0, 1, b"?"),
        frame(GOAWAY, 0, 0, bytes(8)),
    ],
)
def test_empty_frames_are_slowed(one: bytes) -> None:
    client = Client()
    client.send(request(1))
    check_slowed(client, lambda _: one)


def test_data_on_a_stream_that_we_reset_is_slowed() -> None:
    client = Client()
    client.send(request(1))
    client.engine.sender.reset_stream(1)
    check_slowed(client, lambda _: body(1, b"x"))


def test_empty_data_with_end_stream_is_not_limited() -> None:
    client = Client(respond=True)
    for number in range(3000):
        client.send(request(2 * number + 1), body(2 * number + 1, b"", end=True))
    assert not client.floods
    check_still_open(client)


# Zero windows and slow readers


def send_large_response(client: Client, stream_id: int, size: int) -> None:
    client.send(request(stream_id, end=True))
    client.engine.sender.send_headers(stream_id, RESPONSE_HEADERS)
    client.engine.sender.send_data(stream_id, b"x" * size, end_stream=True)


def test_reduced_window_stops_a_stream_that_was_ready_to_send() -> None:
    client = Client()
    client.send(settings((4, 100)))
    client.send(request(1, end=True))
    client.engine.sender.send_data(1, b"x" * 200)
    client.engine.receive_data(settings((4, 0)), 0.0)
    assert [one.kind for one in client.read()] == [SETTINGS]
    assert client.engine.sender.pending_bytes(1) == 200


def test_client_with_a_zero_window_is_closed_only_while_memory_is_low() -> None:
    client = Client()
    client.send(settings((4, 0)))
    send_large_response(client, 1, 2 * MIB)
    for _ in range(300):
        client.wait(1.0)
    client.unread_seconds = 15.0
    for _ in range(14):
        client.wait(1.0)
    assert not client.engine.closed
    client.wait(2.0)
    assert client.code == CALM


def test_client_that_reads_single_bytes_is_closed_while_memory_is_low() -> None:
    client = Client()
    client.unread_seconds = 15.0
    client.send(settings((4, 0)))
    send_large_response(client, 1, 2 * MIB)
    for _ in range(70):
        client.send(window_update(1, 1))
        client.wait(1.0)
    assert client.code == CALM


def test_slow_readers_and_idle_watchers_are_not_closed() -> None:
    steady, idle = Client(), Client(Limits(keepalive_seconds=0.0))
    for client in (steady, idle):
        client.send(settings((4, 0)))
    steady.unread_seconds = 60.0
    send_large_response(steady, 1, 2 * MIB)
    send_large_response(idle, 1, MIB - 1)
    for _ in range(300):
        steady.send(window_update(1, 4096), window_update(0, 4096))
        steady.wait(1.0)
        idle.wait(100.0)
    check_still_open(steady)
    check_still_open(idle)


def test_responses_are_queued_while_the_transport_is_paused() -> None:
    client = Client()
    client.engine.sender.pause_writing()
    client.send(request(1, end=True))
    client.engine.sender.send_response(1, RESPONSE_HEADERS, b"x" * 100, TRAILERS)
    assert client.read() == []
    assert not client.engine.sender.has_output
    assert client.engine.sender.queued_bytes == 100
    client.engine.sender.resume_writing()
    assert [one.kind for one in client.read_all()] == [HEADERS, DATA, HEADERS]


def test_unread_response_headers_stop_the_parsing_until_they_are_read() -> None:
    client = Client(Limits(control_bytes_max=10_000))
    client.engine.sender.pause_writing()
    for number in range(5000):
        client.send(request(2 * number + 1, end=True))
        if client.engine.has_more:
            break
        client.engine.sender.send_headers(2 * number + 1, RESPONSE_HEADERS, end_stream=True)
    assert client.engine.is_congested
    client.wait(59.0)
    client.engine.sender.resume_writing()
    assert len(client.engine.sender.data_to_send()) < 20_000
    client.wait(2.0)
    check_still_open(client)


def test_window_updates_that_are_never_read_close_the_connection() -> None:
    client = Client(Limits(control_bytes_max=1000, connection_window_bytes=65_535))
    client.send(request(1))
    client.engine.sender.pause_writing()
    for _ in range(100):
        client.send(body(1, b"x" * 16_384))
    client.wait(Limits().control_seconds)
    assert client.code == CALM


def test_size_of_each_write_is_limited() -> None:
    client = Client(Limits(write_bytes=50_000))
    client.send(window_update(0, MIB))
    for number in range(100):
        client.send(request(2 * number + 1, end=True))
        client.engine.sender.send_response(2 * number + 1, RESPONSE_HEADERS, b"x" * 1000, TRAILERS)
        assert client.engine.sender.queued_bytes == 0
    client.read()
    for number in range(100, 200):
        client.engine.receive_data(request(2 * number + 1, end=True), 0.0)
        client.engine.sender.send_response(2 * number + 1, RESPONSE_HEADERS, b"x" * 1000, TRAILERS)
    assert client.engine.sender.queued_bytes == 50_000
    sizes = []
    while client.engine.sender.has_output:
        sizes.append(len(client.engine.sender.data_to_send()))
    assert len(sizes) > 1
    assert client.engine.sender.queued_bytes == client.engine.open_streams == 0


@pytest.mark.release
def test_large_response_is_not_copied_and_does_not_block_others() -> None:
    client = Client()
    client.send(settings((4, 2**31 - 1)), window_update(0, 2**31 - 1 - 65_535))
    piece = b"x" * 100_000
    client.send(request(1, end=True), request(3, end=True), request(5, end=True))
    tracemalloc.start()
    try:
        client.engine.sender.send_headers(1, RESPONSE_HEADERS)
        client.engine.sender.send_data(1, [piece] * 1000, end_stream=True)  # 100 MB
        sent = 0
        for turn in range(10_000):
            data = client.engine.sender.data_to_send()
            if turn == 3:
                client.engine.sender.send_response(3, RESPONSE_HEADERS, b"quick", TRAILERS)
                data = client.engine.sender.data_to_send()
                assert b"quick" in data
                client.engine.sender.send_response(5, RESPONSE_HEADERS, b"y" * 20_000, TRAILERS)
                data = client.engine.sender.data_to_send()
                assert data.count(b"y") >= 16_384, (
                    "other streams must wait for one round, not for the whole response"
                )
            if not data:
                break
            assert len(data) <= Limits().write_bytes * 1.2
            sent += len(data)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert sent > 99_000_000
    assert peak < 3 * MIB
    assert client.engine.open_streams == 0


# Timeouts


@pytest.mark.parametrize("first_bytes", [b"", PREFACE[:10], PREFACE, PREFACE + settings()[:-1]])
def test_slow_preface_closes_the_connection(first_bytes: bytes) -> None:
    client = Client(send_preface=False)
    for octet in first_bytes:
        client.wait(0.01)
        client.send(bytes((octet,)))
    client.wait(9.0)
    assert not client.engine.closed
    client.wait(1.1)
    assert client.engine.closed


def test_settings_need_no_acknowledgement() -> None:
    client = Client(send_preface=False)
    client.send(PREFACE, settings())
    client.wait(600.0)
    check_still_open(client)


def before_preface() -> Client:
    return Client(send_preface=False)


def in_header_block() -> Client:
    client = Client()
    client.send(request(flags=0))
    return client


def after_keepalive_ping() -> Client:
    client = Client(Limits(keepalive_seconds=1.0))
    assert client.wait(1.0)
    return client


def with_unread_response() -> Client:
    client = Client()
    client.unread_seconds = 15.0
    client.send(settings((4, 0)))
    send_large_response(client, 1, MIB)
    client.wait(1.0)
    return client


def with_unread_acknowledgements() -> Client:
    client = Client(Limits(control_bytes_max=10))
    client.engine.sender.pause_writing()
    client.send(EARLY_PING)
    return client


@pytest.mark.parametrize(
    "start",
    [
        before_preface,
        in_header_block,
        after_keepalive_ping,
        with_unread_response,
        with_unread_acknowledgements,
    ],
)
def test_our_pause_counts_towards_no_timeout(start: Callable[[], Client]) -> None:
    client = start()
    client.read()
    client.engine.excuse_pause(120.0)
    assert client.wait(121.0) == []
    client.wait(60.0)
    assert client.engine.closed


def test_keepalive_timeout_of_zero_is_disabled() -> None:
    client = Client(Limits(keepalive_seconds=1.0, keepalive_timeout_seconds=0.0))
    assert client.wait(1.0)
    client.wait(1000.0)
    check_still_open(client)


def test_keepalive_closes_the_connection_of_a_silent_client() -> None:
    client = Client(Limits(keepalive_seconds=100.0, keepalive_timeout_seconds=20.0))
    assert client.wait(99.0) == []
    (ping,) = client.wait(1.0)
    assert (ping.kind, ping.flags) == (PING, 0)
    client.now += 10.0
    client.send(frame(PING, ACK, 0, ping.payload))
    assert client.wait(90.0) == []
    assert len(client.wait(10.0)) == 1
    assert client.wait(19.0) == []
    client.wait(1.0)
    assert client.engine.closed
    assert client.engine.fault is not None


# Memory of one connection


@pytest.mark.release
def test_open_requests_need_little_memory() -> None:
    client = Client(Limits(streams_max=2000))
    tracemalloc.start()
    try:
        for number in range(2000):
            client.engine.receive_data(request(2 * number + 1), 0.0)
        client.events.clear()
        memory, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert client.engine.open_streams == 2000
    assert memory / 2000 < 1024


@pytest.mark.release
def test_only_incomplete_frames_are_buffered() -> None:
    client = Client()
    client.send(request(1))
    tracemalloc.start()
    try:
        for _ in range(50):
            whole = body(1, b"x" * 16_384)
            client.engine.receive_data(whole[:9000], 0.0)
            client.engine.receive_data(whole[9000:], 0.0)
            client.events.clear()
        client.engine.receive_data(body(1, b"x" * 16_384)[:-1], 0.0)
        memory, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert memory < 40 * KIB


def test_reset_streams_leave_nothing_behind_while_the_connection_window_is_closed() -> None:
    client = Client()
    send_large_response(client, 1, MIB)
    client.read_all()
    for stream_id in range(3, 2001, 2):
        send_large_response(client, stream_id, 10)
        client.send(reset(stream_id))
    assert len(client.engine.sender._ready) <= 3


@pytest.mark.release
def test_memory_for_closed_streams_is_limited() -> None:
    client = Client()
    tracemalloc.start()
    try:
        for number in range(0, 40_000, 3):  # two ids of three are skipped
            feed(client.engine, request(2 * number + 1) + reset(2 * number + 1), 0.0)
            client.events.clear()
            client.headers.clear()
        memory, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert client.code is None
    assert memory < 512 * KIB


def test_every_limit_has_a_test() -> None:
    """A new limit needs a test. Add it to this list together with its test."""
    covered = {
        *("streams_max", "header_list_bytes_max", "header_fields_max", "header_block_bytes_max"),
        *("continuation_frames_max", "header_table_bytes", "encoder_table_bytes_max", "frame_bytes_max"),
        *("connection_window_bytes", "stream_window_bytes", "write_bytes", "writable_bytes"),
        *("first_window_bytes", "control_bytes_max", "control_seconds", "stall_progress_bytes"),
        *("preface_seconds", "header_block_seconds", "shutdown_seconds", "wasted_frames_max"),
        "ping_interval_seconds",
        *("ping_interval_idle_seconds", "ping_strikes_max", "keepalive_seconds", "keepalive_timeout_seconds"),
    }
    assert {field.name for field in dataclasses.fields(Limits)} == covered


@pytest.mark.parametrize("size", [0, 100])
def test_header_table_size_is_announced_and_enforced(size: int) -> None:
    client = Client(Limits(header_table_bytes=size), send_preface=False)
    announced = client.read()[0].payload
    assert b"\0\x01\0\0\0" + bytes((size,)) in [announced[at : at + 6] for at in range(0, len(announced), 6)]
    client = Client(Limits(header_table_bytes=size))  # the client acknowledges the announced size
    expect_connection_error(client, ErrorCode.COMPRESSION_ERROR, frame(HEADERS, END_HEADERS, 1, BLOCK))
    client = Client(Limits(header_table_bytes=size))
    update = b"\x20" if size == 0 else b"\x3f\x45"
    client.send(frame(HEADERS, END_HEADERS | END_STREAM, 1, update + BLOCK))
    assert client.events == [("headers", 1, True)]


def test_size_of_the_encoder_table_is_limited() -> None:
    for table in (4096, 2**31):
        client = Client(Limits(encoder_table_bytes_max=0))
        client.send(settings((1, table)), request(1, end=True))
        client.engine.sender.send_headers(1, [("x-new", "field")], end_stream=True)
        block = client.read()[0].payload
        assert block[0] == 0x20, "the block starts with a table size update to 0"
        assert block[1] & 0xF0 == 0
