"""gRPC over HTTP/2: turns the header blocks of a connection into calls, and passes each call its DATA.

A complete unary request is passed to its handler immediately. The route, metadata and timeout are cached
with the header block that they came from, because clients repeat the same block for every RPC. The calls
themselves are in `http2_call`.

The protocol follows the gRPC-over-HTTP/2 specification, and error texts match grpc-go.
"""

from typing import TYPE_CHECKING, Final

from etcdpy.api.rpc.grpc.backpressure import NARROW_WINDOW_BYTES, SMALL_BYTES, Client, Need
from etcdpy.api.rpc.grpc.call_metrics import UNCOUNTED
from etcdpy.api.rpc.grpc.errors import CALLER_DEADLINE, RpcError
from etcdpy.api.rpc.grpc.message_reader import PREFIX_BYTES
from etcdpy.api.rpc.grpc.request_headers import TIMEOUT, Route, parse_timeout, read_route
from etcdpy.api.rpc.grpc.router import RpcType
from etcdpy.api.rpc.port.abandoned_calls import CANCELS_PER_STEP
from etcdpy.api.rpc.port.http2_call import (
    BATCH_BYTES,
    LARGE_REPLY_BYTES,
    MESSAGES_PER_STEP,
    TOO_MANY_REQUEST_BYTES,
    Http2Call,
)
from etcdpy.api.rpc.port.http2_requests import Http2Requests
from etcdpy.proto.wire.integers import read_u32

if TYPE_CHECKING:
    from asyncio import Transport
    from collections.abc import Callable

    from etcdpy.api.rpc.port.port import Port
    from etcdpy.net.http2 import Engine, RequestHeaders

__all__ = [
    "BATCH_BYTES",
    "LARGE_REPLY_BYTES",
    "MESSAGES_PER_STEP",
    "REQUEST_BACKLOG_BYTES",
    "TOO_MANY_REQUEST_BYTES",
    "GrpcConnection",
    "Http2Call",
]

# A client can start many large requests at once, and each takes memory until it has finished. Above this many
# bytes of unfinished requests, a connection's stream windows shrink to `NARROW_WINDOW_BYTES`. The connection
# window stays open, so small requests get through while large requests wait at the client.
REQUEST_BACKLOG_BYTES: Final = 8 << 20


class GrpcConnection:
    """The RPCs of one HTTP/2 connection and their shared state. Implements `http2.Handler`."""

    __slots__ = (
        "_peer",
        "_routes",
        "abandoned_bytes",
        "abandoned_calls",
        "batching_calls",
        "calls",
        "certificate_name",
        "client",
        "clock",
        "deadlines",
        "engine",
        "has_hung_up",
        "http",
        "port",
        "receive_bytes_max",
        "request_bytes",
        "router",
        "schedule_flush",
        "serves_grpc",
        "serves_http",
        "shared",
        "transport",
        "waited_s",
        "work",
    )

    def __init__(self, port: Port, peer: str, schedule_flush: Callable[[], None]) -> None:
        self.port = port
        self.router = port.router
        self._routes = port.routes
        self.deadlines = port.deadlines
        self.clock = port.loop.time
        self._peer = peer
        self.receive_bytes_max = port.limits.receive_bytes_max
        self.shared = port.backpressure
        self.client = Client(port.backpressure, peer)
        self.request_bytes = 0
        """Bytes of all unfinished requests. Each change is also made to `shared.request_bytes`."""
        self.work = port.work
        self.schedule_flush = schedule_flush
        """Must be called after output has been added to the engine."""
        self.engine: Engine
        self.calls: dict[int, Http2Call] = {}
        """Running calls by stream id."""
        self.batching_calls: list[Http2Call] = []
        """Calls with batched messages that have not been passed to the engine yet."""
        self.abandoned_calls = 0
        """The number of calls that were cancelled or have expired, but whose work still runs."""
        self.abandoned_bytes = 0
        """The part of `request_bytes` that those abandoned calls still hold."""
        self.http = Http2Requests()
        self.serves_grpc = True
        """False on the ports for HTTP and metrics, where every request goes to the HTTP handlers."""
        # TLS connections also serve HTTP. The connection sets these after the handshake.
        self.serves_http = False
        self.certificate_name: str | None = None
        self.transport: Transport | None = None
        self.has_hung_up = False
        """Whether the client has disconnected. Its calls may not have been cancelled yet."""
        self.waited_s = 0.0
        """How long the data that is being parsed has waited in the kernel. Timeouts include that time."""

    # Callbacks from the engine.

    def on_headers(self, stream_id: int, headers: RequestHeaders, end_stream: bool) -> None:
        """Start an RPC or a plain HTTP request."""
        if not self.serves_grpc:
            self.http.start(self, stream_id, headers, end_stream)
            return
        route, timeout_s = self._find_route(headers)
        if route.refusal is not None:
            if route.is_http and self.serves_http:
                self.http.start(self, stream_id, headers, end_stream)
            else:
                self.engine.sender.send_headers(stream_id, route.refusal, end_stream=True)
            return
        call = Http2Call(self, stream_id, headers.path, route, self._peer)
        if route.method is None:
            call.fail(self.router.unknown(headers.path))
            return
        self.calls[stream_id] = call
        call.request_bytes = route.size
        if not self.add_request_bytes(route.size):
            call.fail(TOO_MANY_REQUEST_BYTES)
            return
        if timeout_s is not None:
            if timeout_s <= self.waited_s:
                call.fail(CALLER_DEADLINE)
                return
            call.deadline = self.clock() + (timeout_s - self.waited_s)
            self.deadlines.add(call)
        if route.method.kind is RpcType.BIDI_STREAM:
            call.counts = route.counts
            self.router.start(route.method, call)
        if end_stream:
            call.half_close()

    def on_request(self, stream_id: int, headers: RequestHeaders, data: bytes) -> None:
        """Start an RPC whose whole request has arrived. This is the fast path for most RPCs.

        Unusual requests fall back to `on_headers` and `on_data`.
        """
        known = headers.memo
        route, timeout_s = (known, known.timeout_s) if isinstance(known, Route) else self._find_route(headers)
        method = route.method
        size = len(data) - PREFIX_BYTES
        if (
            method is None
            or not self.serves_grpc
            or method.kind is RpcType.BIDI_STREAM
            or (timeout_s is not None and timeout_s <= self.waited_s)
            or not 0 <= size <= self.receive_bytes_max
            or data[0]
            or read_u32(data, 1) != size
        ):
            self.on_headers(stream_id, headers, False)
            self.on_data(stream_id, data, True)
            return
        call = Http2Call(self, stream_id, headers.path, route, self._peer, is_whole=True)
        self.calls[stream_id] = call
        size = size + route.size
        call.request_bytes = size
        if not self.add_request_bytes(size):
            call.counts = UNCOUNTED
            call.fail(TOO_MANY_REQUEST_BYTES)
            return
        if timeout_s is not None:
            call.deadline = self.clock() + (timeout_s - self.waited_s)
            self.deadlines.add(call)
        self.router.start(method, call, data[PREFIX_BYTES:])

    def _find_route(self, headers: RequestHeaders) -> tuple[Route, float | None]:
        """Return the route of an RPC and its timeout in seconds, using cached results if possible."""
        route = headers.memo
        if isinstance(route, Route):
            return route, route.timeout_s
        base = headers.base
        field = headers.extra_field
        if base is None or field is None or field[0] != TIMEOUT:
            route = read_route(headers, self.router, self._routes)
            if base is None:
                headers.memo = route
            return route, route.timeout_s
        # A client sends the time that is left until its deadline, so that header differs in each request.
        # `base` holds the other headers and is shared between requests, so its cached route can be used.
        if isinstance(base.memo, Route):
            timeout_s = parse_timeout(field[1])
            if timeout_s is not None:
                return base.memo, timeout_s
        else:
            base.memo = read_route(base, self.router, self._routes)
        route = read_route(headers, self.router, self._routes)
        return route, route.timeout_s

    def on_data(self, stream_id: int, data: bytes, end_stream: bool) -> None:
        """Pass data to its call or HTTP request. A frame with exactly one message needs no parser."""
        call = self.calls.get(stream_id)
        if call is None:
            self.http.feed(stream_id, data, end_stream)
            return
        if call.reader is None and len(data) >= PREFIX_BYTES and not data[0]:
            size = read_u32(data, 1)
            if len(data) == size + PREFIX_BYTES and size <= self.receive_bytes_max and not call.is_paused:
                call.deliver(data[PREFIX_BYTES:])
                if end_stream:
                    call.half_close()
                return
        call.feed(data)
        if end_stream:
            call.half_close()

    def on_trailers(self, stream_id: int, trailers: tuple[tuple[str, str], ...]) -> None:
        """End the request stream. Client trailers have no meaning in gRPC, so they are ignored."""
        call = self.calls.get(stream_id)
        if call is not None:
            call.half_close()
        else:
            self.http.feed(stream_id, b"", True)

    def on_reset(self, stream_id: int, code: int) -> None:
        """Cancel the RPC or HTTP request whose stream was reset.

        A closed connection resets all its streams at once, and cancelling thousands of calls would block the
        event loop. So if there are many, `cancel_in_steps` cancels them later.
        """
        call = self.calls.get(stream_id)
        if call is None:
            self.http.cancel(stream_id)
        elif not self.engine.closed or len(self.calls) <= CANCELS_PER_STEP:
            call.cancel()

    def on_writable(self, stream_id: int) -> None:
        """Notify the service or HTTP handler that it can send more data."""
        call = self.calls.get(stream_id)
        if call is not None:
            if call.on_writable is not None:
                call.on_writable()
        else:
            self.http.resume(stream_id)

    # Called by the connection.

    def flush_batches(self) -> None:
        """Pass all batched stream messages to the engine."""
        calls, self.batching_calls = self.batching_calls, []
        for call in calls:
            call.flush_batch()

    def end_streams(self, error: RpcError) -> None:
        """Abort all bidirectional streams during shutdown, since they would never end on their own."""
        for call in list(self.calls.values()):
            if call.route.method is not None and call.route.method.kind is RpcType.BIDI_STREAM:
                call.abort(error)

    @property
    def has_unread_input(self) -> bool:
        """Whether reading is paused, because the connection has sent more than it may in one turn."""
        return not self.has_hung_up and self.transport is not None and not self.transport.is_reading()

    # Memory limits.

    def add_request_bytes(self, size: int) -> bool:
        """Add `size` to the unfinished request bytes. Return False if the port's budget is exceeded."""
        shared = self.shared
        request_bytes = self.request_bytes + size
        self.request_bytes = request_bytes
        shared.request_bytes += size
        is_short = shared.request_bytes > shared.request_bytes_max // 8
        if request_bytes <= REQUEST_BACKLOG_BYTES and not is_short:
            return True
        if self.engine.windows.first_window > NARROW_WINDOW_BYTES:
            self.narrow_window()
            if is_short:
                self.port.narrow_windows()
        return size <= 0 or self.port.accepts_requests(request_bytes, bool(self.client.user))

    def narrow_window(self) -> None:
        """Shrink the stream windows, so that the client can send only the start of each request."""
        if self.engine.windows.first_window > NARROW_WINDOW_BYTES:
            self.engine.windows.set_first_window(NARROW_WINDOW_BYTES)
            self.schedule_flush()

    @property
    def should_pause(self) -> bool:
        """Whether to stop reading the socket until waiting writes or abandoned calls have made progress."""
        if self.abandoned_calls >= self.port.http2_limits.streams_max:
            return True
        is_short = self.shared.request_bytes > self.shared.request_bytes_max // 2 or self.port.memory.is_short
        return is_short and (Need.WRITE in self.client.waiting or self.abandoned_bytes > SMALL_BYTES)

    def restore_window(self) -> None:
        """Restore the normal stream window once the request backlog has cleared."""
        shared = self.shared
        limits = self.port.http2_limits
        if (
            self.engine.windows.first_window <= NARROW_WINDOW_BYTES < limits.first_window_bytes
            and self.request_bytes <= REQUEST_BACKLOG_BYTES // 4
            and shared.request_bytes <= shared.request_bytes_max // 16
        ):
            self.engine.windows.set_first_window(min(limits.first_window_bytes, limits.stream_window_bytes))
