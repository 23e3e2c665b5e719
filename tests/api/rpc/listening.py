"""A client port on a fake member, and clients that send raw bytes to it."""

import asyncio
import socket
import ssl
import sys
from annotationlib import Format
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from functools import wraps
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, ClassVar, Self

from etcdpy.api.rpc.port.connection import Connection
from etcdpy.api.rpc.port.member_port import member_listeners
from etcdpy.api.rpc.port.port import PortLimits
from etcdpy.config.logs.logger import Level
from etcdpy.config.settings import Config
from etcdpy.net.http2 import PREFACE
from etcdpy.net.http2.hpack import Decoder
from etcdpy.state.cluster.urls import Url
from etcdpy.state.cluster.version import Version
from tests.api.rpc.fakes import FakeMember
from tests.api.rpc.grpc_wire import MemoryClient, StreamResponse, pack_message, unpack_messages
from tests.net.http2 import wire

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Coroutine
    from pathlib import Path

    from etcdpy.api.rpc.port.listeners import Listeners

# A test that runs longer hangs.
TIMEOUT_S = 60.0
LOOPS: dict[str, Callable[[], asyncio.AbstractEventLoop]] = {"asyncio": asyncio.new_event_loop}
if sys.platform != "win32":
    import uvloop

    LOOPS["uvloop"] = uvloop.new_event_loop
# The loop on which a member runs.
USUAL_LOOP = "uvloop" if "uvloop" in LOOPS else "asyncio"
HASH = "/etcdserverpb.Maintenance/Hash"
STATUS = "/etcdserverpb.Maintenance/Status"
WATCH = "/etcdserverpb.Watch/Watch"
MIB = 1024 * 1024


def run_on(loop_name: str, main: Callable[[], Coroutine[Any, Any, None]]) -> None:
    """Run a coroutine on the named kind of event loop, and close the connections it leaves open."""
    with asyncio.Runner(loop_factory=LOOPS[loop_name]) as runner:
        runner.run(run_with_timeout(main()))


async def run_with_timeout(main: Coroutine[Any, Any, None]) -> None:
    try:
        async with asyncio.timeout(TIMEOUT_S):
            await main
    finally:
        for peer in Peer.open:
            peer.abort()
            await asyncio.gather(peer.writer.wait_closed(), return_exceptions=True)
        Peer.open.clear()


def on_both_loops(test: Callable[..., Coroutine[Any, Any, None]]) -> Callable[..., None]:
    """Run a coroutine function as a test on asyncio and on uvloop, with the fixture `loop_name`."""

    @wraps(test)
    def run(loop_name: str, *arguments: Any, **keywords: Any) -> None:
        run_on(loop_name, lambda: test(*arguments, **keywords))

    import inspect

    own = inspect.signature(test, annotation_format=Format.FORWARDREF)
    name = inspect.Parameter("loop_name", inspect.Parameter.POSITIONAL_OR_KEYWORD)
    run.__signature__ = own.replace(parameters=[name, *own.parameters.values()])  # type: ignore[attr-defined]
    return run


@dataclass
class LogRecorder:
    """A logger that records all lines."""

    lines: list[tuple[str, dict[str, object]]] = field(default_factory=list)

    def info(self, message: str, /, **fields: object) -> None:
        self.lines.append((message, fields))

    debug = warn = error = info

    def is_enabled_for(self, level: Level) -> bool:
        return level > Level.DEBUG

    def find(self, message: str) -> list[dict[str, object]]:
        """Return the fields of every line with this message."""
        return [fields for text, fields in self.lines if text == message]


def port_member() -> FakeMember:
    """Return a fake member with the state that the HTTP handlers need."""
    member = FakeMember()
    state: Any = member.state
    state.membership = SimpleNamespace(cluster_version=Version(3, 6))
    return member


@asynccontextmanager
async def client_port(
    data_dir: Path,
    *urls: str,
    log: LogRecorder | None = None,
    limits: PortLimits | None = None,
    member: FakeMember | None = None,
    has_timers: bool = True,
    **settings: Any,
) -> AsyncIterator[Listeners]:
    """Run the client port of a fake member. Without timers, only `port.tick` checks the timeouts."""
    listen = tuple(Url(url) for url in urls or ("http://127.0.0.1:0",))
    config = Config(data_dir=data_dir, listen_client_urls=listen, **settings)
    fake: Any = member or port_member()
    recorder: Any = log or LogRecorder()
    listeners = member_listeners(config, fake, recorder, limits)
    if not has_timers:
        listeners.every = lambda interval_s, action: None  # type: ignore[method-assign]
    try:
        await listeners.bind()
        await listeners.start()
        yield listeners
    finally:
        for peer in Peer.open:
            peer.abort()
        await listeners.stop()


class Peer:
    """A client connection for raw bytes. `run_on` closes connections that a test leaves open."""

    open: ClassVar[list[Peer]] = []

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer
        self.open.append(self)

    @classmethod
    async def connect(cls, url: str, tls: ssl.SSLContext | None = None) -> Self:
        scheme, _, address = url.partition("://")
        options: dict[str, Any] = {"limit": 1 << 24}
        if tls is not None:
            options |= {"ssl": tls, "server_hostname": "localhost"}
        if scheme.startswith("unix"):
            return cls(*await asyncio.open_unix_connection(address, **options))
        host, _, port = address.rpartition(":")
        return cls(*await asyncio.open_connection(host.strip("[]"), int(port), **options))

    def write(self, data: bytes) -> None:
        self.writer.write(data)

    async def read(self, size: int) -> bytes:
        return await self.reader.readexactly(size)

    async def read_to_end(self) -> bytes:
        """Read until the server closes or resets the connection."""
        try:
            return await self.reader.read()
        except ConnectionError, ssl.SSLError:
            return b""

    async def http_request(
        self, request: bytes = b"GET /version HTTP/1.1\r\nHost: x\r\n\r\n"
    ) -> tuple[int, bytes]:
        """Send an HTTP/1.1 request; return status and body."""
        self.write(request)
        return await self.http_response()

    async def http_response(self) -> tuple[int, bytes]:
        head = await self.reader.readuntil(b"\r\n\r\n")
        length = next(
            int(line.partition(b":")[2]) for line in head.lower().split(b"\r\n") if b"content-length" in line
        )
        return int(head.split(b" ")[1]), await self.read(length)

    def close(self) -> None:
        self.writer.close()

    def abort(self) -> None:
        self.writer.transport.abort()


class GrpcPeer(Peer):
    """A gRPC client on a socket that can send any HTTP/2 frame."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        super().__init__(reader, writer)
        self.next_id = 1
        self.responses: dict[int, StreamResponse] = {}
        self.goaway: bytes | None = None
        self._decoder = Decoder(table_bytes=4096, list_bytes_max=1 << 20, fields_max=1000)

    def send_preface(self, window: int = 2**31 - 1, *, opens_connection: bool = True) -> None:
        """Open the HTTP/2 connection, with this receive window for each stream, and a large one for all."""
        self.write(PREFACE + wire.settings((4, window)) + wire.frame(wire.SETTINGS, wire.ACK))
        if opens_connection:
            self.write(wire.window_update(0, 2**31 - 1 - 65_535))

    def open_stream(self, path: str, *fields: tuple[str, str], end: bool = False) -> int:
        """Send the headers of a call; return its stream id."""
        stream_id = self.next_id
        self.next_id += 2
        self.write(MemoryClient.headers_frame(stream_id, fields, path, end=end))
        return stream_id

    def send_request(self, path: str, message: bytes = b"", *fields: tuple[str, str]) -> int:
        """Send a whole request with one message; return its stream id."""
        stream_id = self.open_stream(path, *fields)
        self.write(wire.body(stream_id, pack_message(message), end=True))
        return stream_id

    async def read_frame(self) -> wire.Frame:
        """Read a frame. Frames of streams are also added to `responses`."""
        head = await self.read(9)
        payload = await self.read(int.from_bytes(head[:3], "big"))
        frame = wire.Frame(head[3], head[4], int.from_bytes(head[5:9], "big"), payload)
        response = self.responses.setdefault(frame.stream_id, StreamResponse())
        if frame.kind == wire.HEADERS:
            fields = self._decoder.decode(payload)
            assert fields is not None
            pairs = {name: value for name, value, *_ in fields}
            if frame.flags & wire.END_STREAM:
                response.trailers, response.is_ended = pairs, True
            else:
                response.headers = pairs
        elif frame.kind == wire.DATA:
            response.data += payload
            response.is_ended = bool(frame.flags & wire.END_STREAM)
        elif frame.kind == wire.RST_STREAM:
            response.reset, response.is_ended = frame.number, True
        elif frame.kind == wire.GOAWAY:
            self.goaway = payload
        elif frame.kind == wire.PING and not frame.flags & wire.ACK:
            self.write(wire.frame(wire.PING, wire.ACK, 0, payload))
        return frame

    async def response(self, stream_id: int) -> StreamResponse:
        """Read until a stream has ended; return its response."""
        while not self.responses.setdefault(stream_id, StreamResponse()).is_ended:
            await self.read_frame()
        return self.responses[stream_id]

    async def messages(self, stream_id: int, count: int) -> list[bytes]:
        """Read until a stream has sent `count` messages; return them."""
        while True:
            response = self.responses.setdefault(stream_id, StreamResponse())
            messages = unpack_messages(response.data, is_complete=False)
            if len(messages) >= count:
                return messages
            assert not response.is_ended, response
            await self.read_frame()

    async def until_goaway(self) -> tuple[int, bytes]:
        """Read until GOAWAY; return its code and text."""
        while self.goaway is None:
            await self.read_frame()
        return int.from_bytes(self.goaway[4:8], "big"), self.goaway[8:]

    async def until_closed(self) -> tuple[int, bytes]:
        """Read until the connection ends; return code and text of the last GOAWAY."""
        try:
            while True:
                await self.read_frame()
        except asyncio.IncompleteReadError, ConnectionError:
            return await self.until_goaway()

    async def call(
        self, path: str = STATUS, message: bytes = b"", *fields: tuple[str, str]
    ) -> StreamResponse:
        return await self.response(self.send_request(path, message, *fields))


def limits(**values: Any) -> PortLimits:
    return PortLimits(**({"connections_max": 50, "receive_bytes_max": 2 * MIB} | values))


async def open_peer(url: str, window: int = 2**31 - 1) -> GrpcPeer:
    peer = await GrpcPeer.connect(url)
    peer.send_preface(window)
    return peer


def connections(listeners: Listeners) -> list[Connection]:
    return [one for one in listeners.port.connections if isinstance(one, Connection)]


async def connect_with_small_buffer(url: str) -> tuple[socket.socket, Any]:
    """Return a connected socket with a tiny receive buffer, and the event loop."""
    host, _, number = url.removeprefix("http://").rpartition(":")
    loop = asyncio.get_running_loop()
    raw = socket.socket()
    raw.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    raw.setblocking(False)
    await loop.sock_connect(raw, (host, int(number)))
    return raw, loop
