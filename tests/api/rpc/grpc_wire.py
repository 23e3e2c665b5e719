"""A gRPC client that can send invalid data, connected in memory: no socket, no event loop, a fake clock."""

from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, ClassVar

from etcdpy.api.rpc.grpc.call import WRITABLE_BYTES
from etcdpy.api.rpc.grpc.router import Method, Router, RpcType
from etcdpy.api.rpc.port.http2_calls import GrpcConnection
from etcdpy.api.rpc.port.port import Port, PortLimits
from etcdpy.api.rpc.port.timer_wheel import TimerWheel
from etcdpy.net.http2 import PREFACE, Engine, Limits
from etcdpy.net.http2.hpack import Decoder, encode_static
from etcdpy.server.interfaces.damage import Damage
from etcdpy.server.interfaces.scheduler import Scheduler
from etcdpy.server.repair.damage_guard import Guard
from tests.api.rpc.clocks import FakeClock
from tests.net.http2 import wire

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from etcdpy.api.rpc.grpc.call import Call
    from etcdpy.net.http1.server import HttpServer

PATH = "/test.Service/Method"
RECEIVE_BYTES_MAX = 100_000
# Placeholder for the HTTP server in tests that use only gRPC.
NO_HTTP: Any = None
LARGE_WINDOW = 2**31 - 1 - 65_535
WINDOW_DEFAULT = 65_535


def pack_message(message: bytes, flag: int = 0) -> bytes:
    """Return a message with its prefix of five bytes: the compressed flag and the length."""
    return bytes((flag,)) + len(message).to_bytes(4, "big") + message


def unpack_messages(data: bytes | bytearray, *, is_complete: bool = True) -> list[bytes]:
    """Return the messages of a body. With `is_complete`, the body must not end within a message."""
    messages = []
    start = 0
    while len(data) - start >= 5:
        end = start + 5 + int.from_bytes(data[start + 1 : start + 5], "big")
        assert data[start] == 0
        if end > len(data):
            break
        messages.append(bytes(data[start + 5 : end]))
        start = end
    assert start == len(data) or not is_complete, "incomplete message"
    return messages


class NoMember:
    """A stand-in for the member, with only what the router needs."""

    is_capable = True
    is_healthy_voter = False
    guard = Guard()
    is_learner = False
    is_read_replica = False
    is_removed = False
    leader_id = 1
    state = SimpleNamespace(auth=SimpleNamespace(is_enabled=False), damage=Damage())

    scheduled: ClassVar[list[Callable[[], None]]] = []
    work = Scheduler(scheduled.append)

    @classmethod
    def run_scheduled(cls) -> None:
        """Run all steps of the scheduler."""
        while cls.scheduled:
            cls.scheduled.pop()()


def router_of(kind: RpcType, handler: Callable[[Call, bytes], None]) -> Router:
    """Return a router with one method at `PATH`."""
    member: Any = NoMember()
    return Router(member, [Method(PATH, kind, handler)])


@dataclass
class StreamResponse:
    """The response of a stream."""

    headers: dict[str, str] = field(default_factory=dict)
    trailers: dict[str, str] = field(default_factory=dict)
    data: bytearray = field(default_factory=bytearray)
    is_ended: bool = False
    reset: int | None = None

    @property
    def messages(self) -> list[bytes]:
        return unpack_messages(self.data)

    @property
    def is_trailers_only(self) -> bool:
        return not self.headers and bool(self.trailers)

    @property
    def status(self) -> tuple[int, str]:
        return int(self.trailers["grpc-status"]), self.trailers["grpc-message"]


class MemoryClient:
    """A client and its connection to the gRPC layer. `flush` parses the engine's output into `responses`."""

    def __init__(
        self,
        router: Router,
        *,
        limits: Limits | None = None,
        window: int = LARGE_WINDOW,
        stream_window: int = 2**31 - 1,
        frame_bytes_max: int = 16_384,
        request_bytes_max: int = 256 * 1024 * 1024,
        http1: HttpServer | None = None,
    ) -> None:
        self.clock = FakeClock()
        self.deadlines = TimerWheel(self.clock)
        self.scheduled_flushes = 0
        limits = limits or Limits(writable_bytes=WRITABLE_BYTES)
        loop: Any = self.clock
        port_limits = PortLimits(
            connections_max=1, receive_bytes_max=RECEIVE_BYTES_MAX, request_bytes_total_max=request_bytes_max
        )
        self.port = Port(router, self.deadlines, limits, port_limits, http1 or NO_HTTP, loop)
        self.layer = GrpcConnection(self.port, "client:1", self._schedule_flush)
        self.engine = Engine(self.layer, limits, now=self.clock.time(), memory=self.port.backpressure.memory)
        self.layer.engine = self.layer.client.engine = self.engine
        self.responses: dict[int, StreamResponse] = {}
        self.control: list[wire.Frame] = []
        self._decoder = Decoder(table_bytes=4096, list_bytes_max=1 << 20, fields_max=1000)
        self._next_id = 1
        first = wire.settings((4, stream_window), (5, frame_bytes_max))
        self.send(PREFACE + first + wire.frame(wire.SETTINGS, wire.ACK))
        if window:
            self.send(wire.window_update(0, window))
        self.control.clear()

    def _schedule_flush(self) -> None:
        self.scheduled_flushes += 1

    # Sending.

    def send(self, *pieces: bytes) -> None:
        for piece in pieces:
            wire.feed(self.engine, piece, self.clock.time())
        self.flush()

    def open(
        self,
        *fields: tuple[str, str],
        path: str = PATH,
        method: str = "POST",
        content_type: str | None = "application/grpc",
        end: bool = False,
    ) -> int:
        """Send the headers of a call; return its stream id."""
        stream_id = self._next_id
        self._next_id += 2
        self.send(self.headers_frame(stream_id, fields, path, method, content_type, end))
        return stream_id

    @staticmethod
    def headers_frame(
        stream_id: int,
        fields: Iterable[tuple[str, str]],
        path: str = PATH,
        method: str = "POST",
        content_type: str | None = "application/grpc",
        end: bool = False,
    ) -> bytes:
        pairs = [(":method", method), (":scheme", "http"), (":path", path), (":authority", "node")]
        if content_type is not None:
            pairs.append(("content-type", content_type))
        pairs += [("te", "trailers"), *fields]
        flags = wire.END_HEADERS | (wire.END_STREAM if end else 0)
        return wire.frame(wire.HEADERS, flags, stream_id, encode_static(pairs))

    def body(self, stream_id: int, data: bytes, *, end: bool = False, step: int = 16_384) -> None:
        """Send data in frames of at most `step` bytes."""
        pieces = [data[start : start + step] for start in range(0, len(data), step)] or [b""]
        for number, piece in enumerate(pieces):
            self.send(wire.body(stream_id, piece, end=end and number == len(pieces) - 1))

    def call(self, message: bytes = b"", *fields: tuple[str, str], **options: str) -> StreamResponse:
        """Send a whole request with one message; return its response."""
        stream_id = self.open(*fields, **options)  # type: ignore[arg-type]  # the options are strings
        self.body(stream_id, pack_message(message), end=True)
        return self.response(stream_id)

    def reset(self, stream_id: int) -> None:
        self.send(wire.reset(stream_id))

    def send_window_update(self, stream_id: int, count: int) -> None:
        self.send(wire.window_update(stream_id, count))

    def advance(self, seconds: float) -> None:
        self.clock.advance(seconds)
        self.flush()

    # Receiving.

    def response(self, stream_id: int) -> StreamResponse:
        return self.responses.setdefault(stream_id, StreamResponse())

    def flush(self) -> None:
        """Receive everything that the engine can send, like the event loop at the end of an iteration."""
        NoMember.run_scheduled()
        while True:
            self.layer.flush_batches()
            data = self.engine.sender.data_to_send()
            if not data:
                return
            self.receive(data)

    def receive(self, data: bytes) -> None:
        for frame in wire.cut_frames(data):
            response = self.response(frame.stream_id)
            if frame.kind == wire.HEADERS:
                assert frame.flags & wire.END_HEADERS
                fields = self._decoder.decode(frame.payload)
                assert fields is not None
                pairs = {name: value for name, value, *_ in fields}
                ended = bool(frame.flags & wire.END_STREAM)
                assert not response.is_ended
                response.is_ended = ended
                if ended:
                    response.trailers = pairs
                else:
                    assert not response.headers, "headers twice"
                    response.headers = pairs
            elif frame.kind == wire.DATA:
                assert response.headers, "data before headers"
                assert not response.is_ended
                response.data += frame.payload
                response.is_ended = bool(frame.flags & wire.END_STREAM)
            elif frame.kind == wire.RST_STREAM:
                response.reset = frame.number
            else:
                self.control.append(frame)
