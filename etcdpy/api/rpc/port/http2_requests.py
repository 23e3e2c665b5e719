"""Plain HTTP requests over HTTP/2, which are passed to the same handlers as HTTP/1.1 requests.

Over TLS, browsers and curl use HTTP/2 even for /health, /metrics and the JSON gateway.
"""

import asyncio
from collections.abc import Mapping
from functools import partial

from etcdpy.api.rpc.grpc.call import WRITABLE_BYTES
from etcdpy.api.rpc.http.multiplexed import MultiplexedRequest
from etcdpy.net.http1.messages import Body, head_bytes
from etcdpy.net.http1.request_heads import escape_non_ascii
from etcdpy.net.http2 import ErrorCode, RequestHeaders
lazy from etcdpy.api.rpc.grpc.backpressure import Client
lazy from etcdpy.api.rpc.port.http2_calls import GrpcConnection

# Above this many unread body bytes, the stream's window is not replenished until the handler reads them.
BUFFERED_BYTES = 64 * 1024
# Approximate memory used by a request and its task, excluding its headers and its body.
REQUEST_BYTES = 12 * 1024
# Maximum requests that a connection starts per event loop iteration. One for /metrics takes milliseconds.
TURN_REQUESTS_MAX = 8
_REFUSAL = "HTTP requests use too much memory"


class Http2Requests:
    """The running HTTP requests of one connection. They share the memory budget with gRPC's requests."""

    __slots__ = ("_started", "running")

    def __init__(self) -> None:
        self.running: dict[int, Http2Request] = {}
        """Requests by stream id. One that was reset stays until its handler has ended."""
        self._started = 0

    def start(self, connection: GrpcConnection, stream_id: int, headers: RequestHeaders, ended: bool) -> None:
        """Run the handler of a request, or refuse the request if there is no memory for it."""
        target = escape_non_ascii(headers.path.encode("latin-1"))
        size = (
            REQUEST_BYTES + len(headers.method) + len(headers.authority) + head_bytes(target, headers.fields)
        )
        if not connection.add_request_bytes(size):
            connection.add_request_bytes(-size)
            connection.engine.sender.reset_stream(stream_id, ErrorCode.REFUSED_STREAM)
            connection.port.report_refusal(connection.client, _REFUSAL)
            return
        request = Http2Request(connection, stream_id, headers, target, size)
        self.running[stream_id] = request
        request.run(connection.port.http1.start(request))
        if ended:
            request.body.end()
        self._started += 1
        if self._started % TURN_REQUESTS_MAX == 0:
            connection.engine.stop_parsing()

    def feed(self, stream_id: int, data: bytes, end_stream: bool) -> None:
        """Pass body data to the stream's request, if it has one."""
        if stream_id in self.running:
            self.running[stream_id].feed(data, end_stream)

    def cancel(self, stream_id: int) -> None:
        """Cancel the stream's request, if it has one."""
        if stream_id in self.running:
            self.running[stream_id].cancel()

    def resume(self, stream_id: int) -> None:
        """Let the stream's request send more data, if it has one."""
        if stream_id in self.running:
            self.running[stream_id].resume()


class Http2Request(MultiplexedRequest):
    """An HTTP request on an HTTP/2 stream."""

    __slots__ = (
        "_body_bytes",
        "_connection",
        "_drained",
        "_has_ended",
        "_head_bytes",
        "_must_continue",
        "_stream_id",
        "_task",
    )

    def __init__(
        self, connection: GrpcConnection, stream_id: int, headers: RequestHeaders, target: str, size: int
    ) -> None:
        fields: dict[str, str] = {}
        for name, value in headers.fields:
            fields.setdefault(name, value)
        if headers.authority:
            fields["host"] = headers.authority
        body = Body(headers.content_length, partial(_resume_body, connection, stream_id))
        super().__init__(headers.method, target, fields, body, connection.transport)
        self._connection = connection
        self._stream_id = stream_id
        self._head_bytes = size
        self._body_bytes = 0
        self._has_ended = False
        self._must_continue = fields.get("expect", "").lower() == "100-continue"
        self._drained = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    @property
    def client(self) -> Client:
        """The backpressure state of this request's connection."""
        return self._connection.client

    @property
    def has_unread_input(self) -> bool:
        return self._connection.has_unread_input

    @property
    def waited_s(self) -> float:
        return self._connection.waited_s

    @property
    def is_abandoned(self) -> bool:
        """Whether the stream or its connection has ended."""
        return self._has_ended or self._connection.has_hung_up

    def run(self, task: asyncio.Task[None]) -> None:
        """Record the handler's task, which is cancelled if the client disconnects."""
        self._task = task
        task.add_done_callback(self._task_done)

    def _task_done(self, task: asyncio.Task[None]) -> None:
        self._has_ended = True
        self._task = None  # break the reference cycle through a cancelled task's traceback
        del self._connection.http.running[self._stream_id]
        self._connection.add_request_bytes(-self._head_bytes - self._body_bytes)

    # Called by the connection.

    def feed(self, data: bytes, end_stream: bool) -> None:
        """Add request body data."""
        if data:
            self.body.feed(data)
            if not self._count_body(len(data)):
                self._connection.engine.sender.reset_stream(self._stream_id, ErrorCode.ENHANCE_YOUR_CALM)
                self._connection.port.report_refusal(self.client, _REFUSAL)
                self.cancel()
                return
        if end_stream:
            self.body.end()
        elif self.body.buffered_bytes > BUFFERED_BYTES:
            self._connection.engine.windows.pause_reading(self._stream_id)

    def _count_body(self, size: int) -> bool:
        """Add body bytes to the connection's memory. Return False if the budget is exceeded."""
        # A handler keeps at most one message of an endless body. JSON is less than twice as long as protobuf.
        kept_max = 2 * self._connection.receive_bytes_max + self.body.buffered_bytes
        more = min(size, kept_max - self._body_bytes)
        self._body_bytes += more
        return self._connection.add_request_bytes(more)

    def cancel(self) -> None:
        """Cancel the handler, because the stream was reset."""
        if not self._has_ended:
            self._has_ended = True
            self.body.fail(ConnectionResetError("the client has disconnected"))
            if self._task is not None:
                self._task.cancel()

    def resume(self) -> None:
        """Wake a handler that is waiting in `drain`."""
        self._drained.set()

    # Called by the handler.

    def send_continue(self) -> None:
        """Send status 100, if the client waits for it before it sends the body (RFC 9110, section 10.1.1)."""
        if self._must_continue and not self.status and not self._has_ended:
            self._must_continue = False
            self._connection.engine.sender.send_headers(self._stream_id, [(":status", "100")])

    def _send_head(self, status: int, headers: Mapping[str, str], body: bytes | None) -> None:
        if self._has_ended:
            return
        fields = [(":status", str(status)), *((name.lower(), value) for name, value in headers.items())]
        if body is not None and status != 204:
            fields.append(("content-length", str(len(body))))
        has_body = body is None or (bool(body) and self.method != "HEAD")
        self._connection.engine.sender.send_headers(self._stream_id, fields, end_stream=not has_body)
        if body and has_body:
            self._connection.engine.sender.send_data(self._stream_id, body, end_stream=True)
        self._connection.schedule_flush()

    def send(self, *pieces: bytes) -> None:
        """Send parts of the response body."""
        if not self._has_ended and self.method != "HEAD":
            self._connection.engine.sender.send_data(self._stream_id, pieces)
            self._connection.schedule_flush()

    def end(self) -> None:
        """End a response that was sent in parts."""
        if not self._has_ended:
            self._connection.engine.sender.send_data(self._stream_id, b"", end_stream=True)
            self._connection.schedule_flush()

    def abort(self) -> None:
        """Reset the stream."""
        if not self._has_ended:
            self._connection.engine.sender.reset_stream(self._stream_id, ErrorCode.INTERNAL_ERROR)
            self._connection.schedule_flush()

    async def drain(self) -> None:
        """Wait until the client has read most of the data sent."""
        sender = self._connection.engine.sender
        while not self._has_ended and sender.pending_bytes(self._stream_id) > WRITABLE_BYTES:
            self._drained.clear()
            await self._drained.wait()
        if self._has_ended:
            raise ConnectionResetError("the client has disconnected")


def _resume_body(connection: GrpcConnection, stream_id: int) -> None:
    """Let the client send more of a body. This is not a method, to avoid a cycle between request and body."""
    if stream_id in connection.http.running:
        connection.http.running[stream_id].send_continue()
    connection.engine.windows.resume_reading(stream_id)
    connection.schedule_flush()
