"""Runs one fuzzer input through the gRPC layer and checks its contract; for atheris and the corpus test.

    python tests/api/rpc/fuzz_grpc.py tests/api/rpc/corpus -max_total_time=120

An input is a program for a client, a clock and three services (unary, server stream, bidirectional): one
octet selects an action, the next ones its arguments. The HTTP/2 engine receives valid frames only; invalid
frames have their own fuzzer. `run_and_check` checks the contract of `etcdpy.api.rpc.grpc.call`, and compares
the messages that services received with those of a simple reference parser.
"""

import gzip
import sys
import zlib
from pathlib import Path
from typing import TYPE_CHECKING, Any

if __name__ == "__main__":
    sys.path.append(str(Path(__file__).resolve().parents[3]))

from etcdpy.api.rpc.grpc.errors import Code, RpcError
from etcdpy.api.rpc.grpc.router import Method, Router, RpcType
from etcdpy.api.rpc.port.port import REQUEST_BYTES_MIN
from etcdpy.net.http2 import Limits
from tests.api.rpc.grpc_wire import RECEIVE_BYTES_MAX, MemoryClient, NoMember, pack_message
from tests.net.http2.wire import can_send

if TYPE_CHECKING:
    from etcdpy.api.rpc.grpc.call import Call
    from etcdpy.api.rpc.port.http2_calls import Http2Call

HELD_BYTES_MAX = 40_000
# A budget applies only above REQUEST_BYTES_MIN. In half of the programs, other calls already hold that much.
BUDGET_BYTES = REQUEST_BYTES_MIN + HELD_BYTES_MAX
LIMITS = Limits(
    stream_window_bytes=60_000,
    streams_max=12,
    writable_bytes=2_000,
    wasted_frames_max=10**6,
)
PATHS = ("/f.S/Unary", "/f.S/Server", "/f.S/Both", "/f.S/None", "/g.S/Both", "/", "/f.S/Ünär")
ENCODINGS = (None, "gzip", "identity", "snappy", "")
TIMEOUTS = (None, "1S", "50m", "0n", "99999999H", "1", "-1S", "1n")
CONTENT_TYPES = ("application/grpc", "application/grpc+proto", "text/plain", "Application/GRPC", "")


class CallRecord:
    """Records the callbacks of one call and checks their order."""

    def __init__(self, runner: ProgramRunner, call: Call, kind: RpcType) -> None:
        self.runner = runner
        self.call = call
        self.kind = kind
        self.messages: list[bytes] = []
        self.is_paused = False
        self.half_closes = 0
        self.cancels = 0
        self.has_ended = False
        if kind is RpcType.BIDI_STREAM:
            call.on_message = self.message
            call.on_half_close = self.half_close
        call.on_cancel = self.cancel
        call.on_writable = self.writable

    def message(self, message: bytes) -> None:
        assert not self.is_paused, "message while reading is paused"
        assert not self.half_closes, "message after the half-close"
        assert not self.call.closed
        self.messages.append(message)
        if message[:1] == b"p":
            self.is_paused = True
            self.call.pause_reading()
        elif message[:1] == b"e":
            self.call.send(message * 3)
        elif message[:1] == b"f":
            self.end(lambda: self.call.finish())

    def half_close(self) -> None:
        self.half_closes += 1
        assert self.half_closes == 1
        assert not self.is_paused
        assert not self.call.closed

    def cancel(self) -> None:
        self.cancels += 1
        assert self.cancels == 1, "cancelled twice"
        assert self.call.closed
        assert not self.has_ended, "cancelled after the service had ended the call"
        self.call.send(b"ignored")

    def writable(self) -> None:
        assert not self.call.closed
        if self.runner.sends_when_writable:
            self.call.send(b"more")

    def end(self, action: Any) -> None:
        """End the call with an action of the service."""
        if not self.call.closed:
            self.has_ended = True
        action()
        assert self.call.closed


class ProgramRunner:
    """Runs a program: the actions of a client, a clock and the services."""

    def __init__(self, program: bytes) -> None:
        self.program = program
        self.position = 0
        mode = self.next_octet()
        self.sends_when_writable = bool(mode & 1)
        self.other_bytes = REQUEST_BYTES_MIN if mode & 4 else 0
        member: Any = NoMember()
        kinds = (RpcType.UNARY, RpcType.SERVER_STREAM, RpcType.BIDI_STREAM)
        methods = [Method(path, kind, self.handler(kind)) for path, kind in zip(PATHS, kinds, strict=False)]
        window = (0, 5_000, 2**31 - 1 - 65_535)[self.next_octet() % 3]
        self.client = MemoryClient(
            Router(member, methods), limits=LIMITS, window=window, request_bytes_max=BUDGET_BYTES
        )
        assert self.client.layer.add_request_bytes(self.other_bytes)
        self.records: list[CallRecord] = []
        self.bodies: dict[int, bytearray] = {}
        self.streams: list[int] = []
        self.actions = (
            self.open_call,
            self.send_raw,
            self.send_message,
            self.send_message,
            self.send_compressed,
            self.end_request,
            self.reset,
            self.serve,
            self.serve,
            self.resume,
            self.send_window_update,
            self.wait,
            self.pause_or_resume_transport,
        )

    def handler(self, kind: RpcType) -> Any:
        def start(call: Call, data: bytes) -> None:
            record = CallRecord(self, call, kind)
            self.records.append(record)
            if data[:1] == b"r":
                record.end(lambda: call.reply(data))
            elif data[:1] == b"l":
                record.end(lambda: call.reply_parts(b"head", [data] * 40, 40 * len(data)))

        return start

    # Reading the program.

    def next_octet(self) -> int:
        position, self.position = self.position, self.position + 1
        return self.program[position] if position < len(self.program) else 0

    def choose(self, options: tuple[Any, ...] | list[Any]) -> Any:
        return options[self.next_octet() % len(options)]

    def octets(self) -> bytes:
        count = self.next_octet()
        found = self.program[self.position : self.position + count]
        self.position += count
        return found

    def run(self) -> None:
        while self.position < len(self.program) and not self.client.engine.closed:
            self.choose(self.actions)()
            self.client.flush()
            self.check()

    # The client.

    def open_call(self) -> None:
        fields = [("x", self.octets()[:20].decode("latin-1").replace("\r", "").replace("\n", ""))]
        encoding, timeout = self.choose(ENCODINGS), self.choose(TIMEOUTS)
        if encoding is not None:
            fields.append(("grpc-encoding", encoding))
        if timeout is not None:
            fields.append(("grpc-timeout", timeout))
        path = self.choose(PATHS)
        mode = self.next_octet()
        stream_id = self.client.open(
            *fields,
            path=path.encode().decode("latin-1"),
            method="GET" if mode & 4 else "POST",
            content_type=self.choose(CONTENT_TYPES) if mode & 2 else "application/grpc",
            end=bool(mode & 1),
        )
        self.streams.append(stream_id)
        call = self.client.layer.calls.get(stream_id)
        if call is not None and path == PATHS[2] and not mode & 1:
            self.bodies[stream_id] = bytearray()

    def send(self, data: bytes, *, end: bool = False) -> None:
        if not self.streams:
            return
        stream_id = self.choose(self.streams)
        if not can_send(self.client.engine, stream_id):
            return
        if stream_id in self.bodies and stream_id in self.client.layer.calls:
            self.bodies[stream_id] += data
        self.client.body(stream_id, data, end=end, step=1 + self.next_octet() * 64)

    def send_raw(self) -> None:
        self.send(self.octets())

    def send_message(self) -> None:
        self.send(pack_message(self.octets() * self.choose((1, 1, 50))))

    def send_compressed(self) -> None:
        self.send(pack_message(gzip.compress(self.octets() * self.choose((1, 1000)), mtime=0), 1))

    def end_request(self) -> None:
        self.send(b"", end=True)

    def reset(self) -> None:
        if self.streams:
            self.client.reset(self.choose(self.streams))

    def send_window_update(self) -> None:
        stream_id = self.choose([0, *self.streams])
        if stream_id == 0 or can_send(self.client.engine, stream_id):
            self.client.send_window_update(stream_id, 1 + self.next_octet() * 100)

    def wait(self) -> None:
        self.client.advance(self.next_octet() / 100)

    def pause_or_resume_transport(self) -> None:
        if self.next_octet() & 1:
            self.client.engine.sender.pause_writing()
        else:
            self.client.engine.sender.resume_writing()

    # The services.

    def serve(self) -> None:
        if not self.records:
            return
        record = self.choose(self.records)
        call = record.call
        match self.next_octet() % 6:
            case 0:
                call.send(self.octets() * 30)
            case 1:
                call.send_parts([self.octets(), b"", self.octets()])
            case 2:
                record.end(call.finish)
            case 3:
                error = RpcError(Code.ABORTED, self.octets().decode("utf-8", "replace"))
                record.end(lambda: call.fail(error))
            case 4:
                record.is_paused = record.is_paused or not call.closed
                call.pause_reading()
            case _:
                call.abort(RpcError(Code.UNAVAILABLE, "aborted"))

    def resume(self) -> None:
        for record in self.records:
            record.is_paused = False
            record.call.resume_reading()

    # Checks.

    def check(self) -> None:
        layer, engine = self.client.layer, self.client.engine
        open_calls = list(layer.calls.values())
        assert all(not call.closed for call in open_calls)
        assert len(self.client.deadlines) == sum(call.deadline is not None for call in open_calls)
        request_bytes = self.other_bytes + sum(call.request_bytes for call in open_calls)
        assert layer.request_bytes - layer.abandoned_bytes == request_bytes <= BUDGET_BYTES
        assert engine.open_streams <= LIMITS.streams_max
        for record in self.records:
            assert record.call.closed == (record.call not in open_calls)
            assert record.call.closed == bool(record.has_ended or record.cancels)
        for stream_id, body in self.bodies.items():
            self.compare(layer.calls.get(stream_id), bytes(body))

    def compare(self, call: Http2Call | None, body: bytes) -> None:
        """Compare the messages that a service received with those of the reference parser."""
        if call is None:
            return
        (record,) = [one for one in self.records if one.call is call]
        expected = messages_of(body, call.route.encoding)
        if record.is_paused:
            assert record.messages == expected[: len(record.messages)]
        else:
            assert record.messages == expected

    def end(self) -> None:
        for response in self.client.responses.values():
            if response.is_ended and response.trailers:
                assert 0 <= response.status[0] <= 16
                assert response.trailers["grpc-message"].isascii()
        self.client.engine.connection_lost()
        self.check()
        assert not self.client.layer.calls
        assert not len(self.client.deadlines)
        assert all(record.call.closed for record in self.records)


def messages_of(body: bytes, encoding: str) -> list[bytes]:
    """Return the complete messages of a body, up to the first invalid one."""
    messages = []
    while len(body) >= 5:
        flag, size = body[0], int.from_bytes(body[1:5], "big")
        if len(body) < 5 + size:
            break
        message, body = body[5 : 5 + size], body[5 + size :]
        if flag:
            try:
                message = gzip.decompress(message) if flag == 1 and encoding == "gzip" else b""
            except OSError, EOFError, zlib.error:
                break
        messages.append(message)
    return messages


def run_and_check(program: bytes) -> ProgramRunner:
    """Run a program and check all invariants."""
    runner = ProgramRunner(program)
    runner.run()
    runner.end()
    return runner


def main() -> None:
    import atheris  # type: ignore[import-not-found,import-untyped,unused-ignore]  # no stubs; needed only for fuzzing

    atheris.instrument_all()
    atheris.Setup(sys.argv, lambda data: run_and_check(data) and None)
    atheris.Fuzz()


assert RECEIVE_BYTES_MAX > HELD_BYTES_MAX

if __name__ == "__main__":
    main()
