"""An HTTP/2 client for the tests that can send any frame, valid or not, and records the engine's callbacks.

Frames are encoded and parsed here without the engine's code, so that an error cannot cancel itself out.
"""

from math import inf
from typing import NamedTuple

from etcdpy.net.http2 import PREFACE, Engine, ErrorCode, Limits, RequestHeaders, prepare_headers
from etcdpy.net.http2.hpack import encode_static

DATA, HEADERS, PRIORITY, RST_STREAM, SETTINGS, PUSH_PROMISE, PING, GOAWAY, WINDOW_UPDATE, CONTINUATION = (
    range(10)
)
END_STREAM, ACK, END_HEADERS, PADDED, WITH_PRIORITY = 0x1, 0x1, 0x4, 0x8, 0x20
REQUEST = [(":method", "POST"), (":scheme", "http"), (":path", "/kv"), (":authority", "node")]
RESPONSE_HEADERS = prepare_headers([(":status", "200")])
TRAILERS = prepare_headers([("grpc-status", "0")])

Event = tuple[object, ...]


class Frame(NamedTuple):
    kind: int
    flags: int
    stream_id: int
    payload: bytes

    @property
    def number(self) -> int:
        """The 32 bits of RST_STREAM or WINDOW_UPDATE."""
        assert len(self.payload) == 4, self
        return int.from_bytes(self.payload, "big")


def frame(kind: int, flags: int = 0, stream_id: int = 0, payload: bytes = b"") -> bytes:
    return len(payload).to_bytes(3, "big") + bytes((kind, flags)) + stream_id.to_bytes(4, "big") + payload


def cut_frames(data: bytes) -> list[Frame]:
    """Split data into frames. It must end with a complete frame."""
    frames = []
    while data:
        length = int.from_bytes(data[:3], "big")
        assert len(data) >= 9 + length, "incomplete frame"
        frames.append(Frame(data[3], data[4], int.from_bytes(data[5:9], "big"), data[9 : 9 + length]))
        data = data[9 + length :]
    return frames


def request(
    stream_id: int = 1,
    *,
    end: bool = False,
    fields: list[tuple[str, str]] | None = None,
    flags: int = END_HEADERS,
) -> bytes:
    block = encode_static(REQUEST if fields is None else fields)
    return frame(HEADERS, flags | (END_STREAM if end else 0), stream_id, block)


def body(stream_id: int = 1, payload: bytes = b"", *, end: bool = False) -> bytes:
    return frame(DATA, END_STREAM if end else 0, stream_id, payload)


def reset(stream_id: int = 1, code: int = ErrorCode.CANCEL) -> bytes:
    return frame(RST_STREAM, 0, stream_id, code.to_bytes(4, "big"))


def window_update(stream_id: int, increment: int) -> bytes:
    return frame(WINDOW_UPDATE, 0, stream_id, increment.to_bytes(4, "big"))


def settings(*pairs: tuple[int, int]) -> bytes:
    return frame(SETTINGS, 0, 0, b"".join(k.to_bytes(2, "big") + v.to_bytes(4, "big") for k, v in pairs))


PREFACE_AND_SETTINGS = PREFACE + settings() + frame(SETTINGS, ACK)


def feed(engine: Engine, data: bytes, now: float) -> int:
    """Pass data to an engine, also where a server would wait first. Return how often it reported a flood."""
    engine.receive_data(data, now)
    floods = 0
    while engine.has_more and not engine.is_congested:
        floods += engine.is_flooded
        engine.receive_data(b"", now)
    return floods


def can_send(engine, stream_id):
    stream = engine.sender.streams.get(stream_id)
    return stream is not None and not stream.is_response_complete


class Client:
    """The client of an engine, and also the handler that the engine calls."""

    def __init__(
        self, limits: Limits | None = None, *, send_preface: bool = True, respond: bool = False
    ) -> None:
        self.events: list[Event] = []
        self.headers: dict[int, RequestHeaders] = {}
        self.respond = respond
        self.now = 0.0
        self.floods = 0
        self.unread_seconds = inf
        self.engine = Engine(self, limits, now=0.0)
        if send_preface:
            self.send(PREFACE_AND_SETTINGS)
            assert not self.engine.closed

    # Callbacks of the engine.

    def on_headers(self, stream_id: int, headers: RequestHeaders, end_stream: bool) -> None:
        self.headers[stream_id] = headers
        self.events.append(("headers", stream_id, end_stream))
        self._respond(stream_id, end_stream)

    def on_request(self, stream_id: int, headers: RequestHeaders, data: bytes) -> None:
        self.on_headers(stream_id, headers, False)
        self.on_data(stream_id, data, True)

    def on_data(self, stream_id: int, data: bytes, end_stream: bool) -> None:
        assert isinstance(data, bytes)
        self.events.append(("data", stream_id, data, end_stream))
        self._respond(stream_id, end_stream)

    def on_trailers(self, stream_id: int, trailers: tuple[tuple[str, str], ...]) -> None:
        self.events.append(("trailers", stream_id, trailers))
        self._respond(stream_id, True)

    def on_reset(self, stream_id: int, code: int) -> None:
        self.events.append(("reset", stream_id, code))

    def on_writable(self, stream_id: int) -> None:
        self.events.append(("writable", stream_id))

    def _respond(self, stream_id: int, end_stream: bool) -> None:
        if self.respond and end_stream:
            self.engine.sender.send_response(stream_id, RESPONSE_HEADERS, b"yes", TRAILERS)

    # Methods for tests.

    def send(self, *frames: bytes) -> list[Frame]:
        """Send frames; return the frames that the engine sends immediately."""
        self.floods += feed(self.engine, b"".join(frames), self.now)
        return self.read()

    def read(self) -> list[Frame]:
        return cut_frames(self.engine.sender.data_to_send())

    def read_all(self) -> list[Frame]:
        """Return the frames of all writes, until the engine has no more data to send."""
        frames = []
        while self.engine.sender.has_output:
            frames += self.read()
        return frames

    def wait(self, seconds: float) -> list[Frame]:
        """Advance the clock; return the frames that the engine sends then."""
        self.now += seconds
        self.engine.tick(self.now, self.unread_seconds)
        return self.read()

    def take_events(self) -> list[Event]:
        """Return and remove the recorded callbacks."""
        events, self.events = self.events, []
        return events

    @property
    def code(self) -> ErrorCode | None:
        """Error code with which the connection was closed."""
        assert self.engine.closed == (self.engine.fault is not None)
        return None if self.engine.fault is None else self.engine.fault.code


def expect_connection_error(client: Client, code: ErrorCode, *frames: bytes) -> None:
    """Check that the frames end the connection with this code in GOAWAY, and that all streams are reset."""
    open_before = client.engine.open_streams
    client.take_events()
    response = client.send(*frames)
    assert client.code == code, client.engine.fault
    assert str(client.engine.fault).startswith(code.name)
    assert response[-1].kind == GOAWAY
    assert int.from_bytes(response[-1].payload[4:8], "big") == code
    assert client.engine.open_streams == 0
    assert len([event for event in client.events if event[0] == "reset"]) >= min(1, open_before)
    count = len(client.events)
    assert client.send(request(2**31 - 1)) == []
    assert len(client.events) == count, "callback after the end of the connection"


def expect_stream_error(client: Client, code: ErrorCode, stream_id: int, *frames: bytes) -> None:
    """Check that the frames reset the stream, and that the connection stays open."""
    response = [one for one in client.send(*frames) if one.kind != WINDOW_UPDATE]
    assert client.code is None, client.engine.fault
    assert [(one.kind, one.stream_id, one.number) for one in response] == [(RST_STREAM, stream_id, code)]
    assert not can_send(client.engine, stream_id)
    check_still_open(client)


def check_still_open(client: Client) -> None:
    """Check that the connection still acknowledges a PING."""
    payload = b"8 octets"
    response = client.send(frame(PING, 0, 0, payload))
    assert response == [Frame(PING, ACK, 0, payload)], client.engine.fault


def data_of(frames: list[Frame], stream_id: int) -> bytes:
    """Return the content of a stream's DATA frames."""
    return b"".join(one.payload for one in frames if one.kind == DATA and one.stream_id == stream_id)
