"""A port whose ticks the test runs, and clients that are connected to it in memory."""

from typing import TYPE_CHECKING, Any

from etcdpy.api.rpc.grpc.router import Method, Router, RpcType
from etcdpy.api.rpc.port.connection import Connection, ServedProtocols
from etcdpy.api.rpc.port.listeners import TICK_S, http2_limits
from etcdpy.api.rpc.port.overload_report import OverloadReport
from etcdpy.api.rpc.port.port import Port, PortLimits
from etcdpy.api.rpc.port.timer_wheel import TimerWheel
from etcdpy.config.settings import Config
from etcdpy.server.interfaces.scheduler import Scheduler
from tests.api.rpc.clocks import FakeClock
from tests.api.rpc.grpc_wire import NO_HTTP, MemoryClient, NoMember, pack_message
from tests.api.rpc.listening import LogRecorder
from tests.net.http2 import wire

if TYPE_CHECKING:
    from etcdpy.api.rpc.grpc.call import Call


MIB = 1 << 20
HOLD, ECHO, STREAM = "/test.Service/Hold", "/test.Service/Echo", "/test.Service/Stream"
# The simulated CPU time of starting a call.
CALL_S = 0.001


class TickingPort:
    """A port with its ticks. Calls of HOLD and STREAM stay in `held`; ECHO responds at once."""

    def __init__(
        self, request_bytes_max: int = 1024 * MIB, bytes_max: int = 2048 * MIB, **flags: Any
    ) -> None:
        self.clock = FakeClock()
        self.cpu_s = 0.0
        self.held: list[Call] = []
        self.log = LogRecorder()
        member: Any = NoMember()
        member.work = Scheduler(self.clock.call_soon, self.clock.time)
        methods = [
            Method(HOLD, RpcType.UNARY, self._hold),
            Method(STREAM, RpcType.BIDI_STREAM, self._hold),
            Method(ECHO, RpcType.UNARY, lambda call, data: call.reply(data)),
        ]
        router = Router(member, methods)
        loop: Any = self.clock
        log: Any = self.log
        limits = PortLimits(
            connections_max=100,
            receive_bytes_max=2 * MIB,
            request_bytes_total_max=request_bytes_max,
            connection_bytes_total_max=bytes_max,
        )
        report = OverloadReport(router.backpressure, log, loop.time)
        self.port = Port(
            router, TimerWheel(loop), http2_limits(Config(**flags)), limits, NO_HTTP, loop, report
        )
        self._tick()

    def _hold(self, call: Call, data: bytes) -> None:
        self.cpu_s += CALL_S
        self.held.append(call)

    def _tick(self) -> None:
        self.clock.call_later(TICK_S, self._tick)
        self.port.expect_tick(self.clock.now, TICK_S)
        self.port.tick(self.clock.now)


class Socket:
    """A client and the server's transport for it."""

    def __init__(self, server: TickingPort, first: bytes = wire.PREFACE_AND_SETTINGS) -> None:
        self.frames: list[wire.Frame] = []
        self.is_closed = False
        self._server = server
        self._unread = b""
        self._is_reading = True
        self._next_id = 1
        self.connection = Connection(server.port, ServedProtocols.ALL)
        transport: Any = self
        self.connection.connection_made(transport)
        self.send(first)

    def send(self, data: bytes) -> None:
        self._unread += data
        self._deliver()

    def calls(self, path: str, count: int = 1, *, reset: bool = False) -> int:
        """Send requests in one write, and return the last stream id."""
        stream_ids = range(self._next_id, self._next_id + 2 * count, 2)
        self._next_id += 2 * count
        head = MemoryClient.headers_frame(1, [], path)[9:]
        frames = []
        for one in stream_ids:
            frames.append(wire.frame(wire.HEADERS, wire.END_HEADERS, one, head))
            if path != STREAM:
                frames.append(wire.body(one, pack_message(b"x"), end=True))
            if reset:
                frames.append(wire.reset(one))
        self.send(b"".join(frames))
        return stream_ids[-1]

    def answer(self, stream_id: int) -> bytes:
        return b"".join(one.payload for one in self.frames if one.stream_id == stream_id)

    def _deliver(self) -> None:
        while self._is_reading and self._unread and not self.is_closed:
            data, self._unread = self._unread[:256_000], self._unread[256_000:]
            self.connection.data_received(data)

    # The transport.

    def write(self, data: bytes) -> None:
        self.frames += wire.cut_frames(data)

    def pause_reading(self) -> None:
        self._is_reading = False

    def resume_reading(self) -> None:
        self._is_reading = True
        self._server.clock.call_soon(self._deliver)

    def close(self) -> None:
        self.is_closed = True

    abort = close

    def is_closing(self) -> bool:
        return self.is_closed

    def get_extra_info(self, name: str) -> tuple[str, int] | None:
        return None if name == "socket" else ("client", 1)

    def get_write_buffer_size(self) -> int:
        return 0

    def set_write_buffer_limits(self, high: int) -> None:
        pass
