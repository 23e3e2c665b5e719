"""A server-side HTTP/1.1 connection: parses requests, handles them in order, and enforces timeouts."""

from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from httptools import HttpParserCallbackError, HttpParserError, HttpParserUpgrade, HttpRequestParser

from etcdpy.net.hang_ups import ReadDelay
from etcdpy.net.http1.flow_control import FlowControl, WriteProgress
from etcdpy.net.http1.http1_request import PHRASES, Http1Request
from etcdpy.net.http1.messages import Body, BodyError, BodyTooSlow
from etcdpy.net.http1.request_heads import BadHead, HeadRewriter, RequestHead, possible_end_of_chunks

if TYPE_CHECKING:
    import asyncio

    from etcdpy.net.http1.server import HttpServer

_CONTINUE: Final = b"HTTP/1.1 100 Continue\r\n\r\n"
# Approximate memory of an idle connection with its transport, and of a running handler.
CONNECTION_BYTES: Final = 6 * 1024
HANDLER_BYTES: Final = 12 * 1024
# The largest part of the write buffer that counts for a connection. Large responses have their own limits.
COUNTED_UNSENT_BYTES_MAX: Final = 256 * 1024


class ServerConnection(FlowControl):
    """The asyncio protocol for one server-side HTTP/1.1 connection.

    Args:
        on_closed: called when the connection is closed.
    """

    has_login = False  # each request has its own credentials

    def __init__(self, server: HttpServer, on_closed: Callable[[ServerConnection], None]) -> None:
        self._server = server
        self.limits = server.limits
        self._on_closed = on_closed
        self.transport: asyncio.Transport
        self._parser: HttpRequestParser | None = None  # None unless connected, to avoid a cycle
        self.counted_bytes = 0
        # State of the parser.
        self._rewriter = HeadRewriter()
        self._head = RequestHead(is_arriving=False)
        self._is_resuming = False
        self._receiving: Http1Request | None = None
        # Unparsed data and pending requests. `_error_response` is sent after the pending requests.
        self._unparsed = b""
        self._requests: deque[Http1Request] = deque()
        self._queued_head_bytes = 0
        self._error_response = b""
        self._task: asyncio.Task[None] | None = None
        self.current: Http1Request | None = None
        # State of the connection.
        self._raw_body: Body | None = None
        self.is_stopping = False
        self.checks_stalls = True
        self._is_half_closed = False
        self.has_given_up = False
        """Whether the client has abandoned a request, and with it those that it has pipelined."""
        self._is_reading = True
        now = self._server.loop.time()
        # Event loop times at which the last request ended, an incomplete head began, and closing began.
        self._idle_since = now
        self._received_at = now
        self.read_delay = ReadDelay()
        self._sent_after = now
        """The earliest time at which the data of the last read can have arrived."""
        self._head_since: float | None = None
        self._closed_at: float | None = None
        self._progress = WriteProgress(now)
        # Timeouts are judged at the time of the tick before the latest. If this process has paused, the event
        # loop thus first reads and writes what has become possible meanwhile.
        self._judged_at = now
        self._ticked_at = now

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Called by the event loop for a new connection."""
        self.transport = transport  # type: ignore[assignment]  # uvloop's transports derive from nothing
        self._parser = HttpRequestParser(self)
        self._server.add(self)

    # Receiving.

    def data_received(self, data: bytes) -> None:
        """Called by the event loop with received bytes."""
        self._received_at = self._server.loop.time()
        self._sent_after = self._received_at - self.read_delay.take_s(self._received_at)
        if self._closed_at is not None:
            return
        if self._raw_body is not None:
            self._raw_body.feed(data)
            self._set_reading(self._raw_body.buffered_bytes)
            self._server.memory.check(self)
            return
        if self.current is None and self._head_since is None:
            self._head_since = self._received_at
        self._unparsed = self._unparsed + data if self._unparsed else data
        self._parse()

    def _parse(self) -> None:
        """Parse received bytes until there is a request to run."""
        data = self._unparsed
        position = 0
        step = self.limits.parsed_bytes
        while position < len(data) and not self._has_work():
            piece = data[position : position + step] if position or len(data) > step else data
            position += self._feed_parser(piece)
        self._unparsed = data[position:] if self._closed_at is None else b""
        if self._raw_body is not None and self._unparsed:
            self._raw_body.feed(self._unparsed)
            self._unparsed = b""
        self._set_reading(len(self._unparsed))
        if self.current is None:
            self._start_next()
        self._server.memory.check(self)

    def _has_work(self) -> bool:
        if (
            self._requests
            or self._error_response
            or self._raw_body is not None
            or self._closed_at is not None
        ):
            return True
        receiving = self._receiving
        if receiving is None or receiving.has_response:  # nobody would ever empty that body's buffer
            return False
        return receiving.body.buffered_bytes >= self.limits.buffered_bytes

    def _set_reading(self, buffered_bytes: int) -> None:
        """Pause reading from the socket while too many bytes are buffered."""
        is_reading = buffered_bytes < self.limits.buffered_bytes
        if is_reading != self._is_reading:
            self._is_reading = is_reading
            if is_reading:
                self.transport.resume_reading()
            else:
                self.transport.pause_reading()

    def _feed_parser(self, piece: bytes) -> int:
        """Feed heads and bodies to the parser separately. Return the number of bytes consumed."""
        position = 0
        while position < len(piece) and self._raw_body is None:
            if self._error_response:
                return len(piece)
            request = self._receiving
            start = position
            if request is None:
                part, position = self._rewriter.take(piece, start)
            else:
                left = request.body_bytes_left
                position = start + left if left > 0 else possible_end_of_chunks(piece, start)
                part = piece[start:position]
            self._parse_part(part)
        return min(position, len(piece))

    def _parse_part(self, part: bytes) -> None:
        assert self._parser is not None, "data after the end"
        try:
            self._parser.feed_data(part)
        except HttpParserUpgrade:
            self._continue_after_upgrade()
        except HttpParserCallbackError:
            raise  # a bug in this class, not a client error
        except HttpParserError as error:
            is_unknown_coding = "invalid `Transfer-Encoding`" in str(error)
            self._reject(501 if is_unknown_coding else 400)
        if self._head.is_arriving:
            self._head.size += len(part)
            if self._head.size > self.limits.head_bytes_max:
                self._reject(431)
        elif self._receiving is not None:
            self._head.size += len(part)  # `on_body` restarts the count, so this limits the trailers
            if self._head.size > self.limits.head_bytes_max + self.limits.parsed_bytes:
                self._reject(431)

    def _continue_after_upgrade(self) -> None:
        """Resume parsing after a request with an `Upgrade` header. The parser stops after such a head.

        Upgrade requests for protocols other than WebSocket (such as h2c, which curl sends) are handled as
        ordinary requests. A new parser reads their body.
        """
        request = self._receiving
        if request is None:
            return  # the request was rejected
        if request.is_upgrade:
            self._receiving = None
            self._raw_body = request.body
            return
        self._parser = HttpRequestParser(self)
        headers = request.headers
        kind = "transfer-encoding" if "transfer-encoding" in headers else "content-length"
        self._is_resuming = True
        value = headers.get(kind, "0")
        self._parser.feed_data(f"POST / HTTP/1.1\r\n{kind}: {value}\r\n\r\n".encode("latin-1"))

    def receive_body(self) -> None:
        """Called when the handler waits for more bytes of the body."""
        if self.current is not None and self.current.must_continue:
            self.current.must_continue = False
            self.write(_CONTINUE)
        if self._raw_body is not None:
            self._set_reading(0)
        elif self._unparsed:
            self._parse()
        self._server.memory.check(self)  # the handler may have kept copies

    # Parser callbacks.

    def on_message_begin(self) -> None:
        """Start a request."""
        self._head = RequestHead(is_arriving=True)

    def on_url(self, piece: bytes) -> None:
        """Add a piece of the request target."""
        self._head.target += piece

    def on_header(self, name: bytes, value: bytes) -> None:
        """Add a header field. Trailers are ignored."""
        if self._head.is_arriving:
            self._head.fields.append((name, value))

    def on_headers_complete(self) -> None:
        """Validate the request line and headers, and queue the request."""
        self._head.is_arriving = False
        if self._is_resuming or self._error_response:
            return
        parser = self._parser
        assert parser is not None, "a head after the end"
        version = parser.get_http_version()
        try:
            headers = self._head.headers(version)
        except BadHead as error:
            self._reject(error.args[0], error.args[1] if len(error.args) > 1 else "")
            return
        method = parser.get_method().decode()
        target = self._head.target.decode("latin-1")
        # Close the connection if a proxy may disagree about where this request ends. HTTP/1.0 has no chunked
        # encoding (RFC 9112, section 6.1).
        is_ambiguous = self._rewriter.has_mixed_line_ends or (
            version == "1.0" and "transfer-encoding" in headers
        )
        keep_alive = parser.should_keep_alive() and not is_ambiguous
        request = Http1Request(self, method, target, headers, self._sent_after, keep_alive=keep_alive)
        request.is_http10 = version == "1.0"
        if parser.should_upgrade() and headers.get("upgrade", "").lower() == "websocket":
            request.is_upgrade = True
            request.keep_alive = False
        self._receiving = request
        self._requests.append(request)
        self._queued_head_bytes += request.head_bytes
        self._head = RequestHead(is_arriving=False)

    def on_body(self, data: bytes) -> None:
        """Add a piece of the body."""
        request = self._receiving
        if request is None:
            return
        self._head.size = 0
        request.body_bytes_left -= len(data)
        if not request.has_response:
            request.body.feed(data)
            return
        request.discarded_bytes += len(data)
        if request.discarded_bytes > self.limits.discarded_bytes_max:
            self._close()

    def on_message_complete(self) -> None:
        """Mark the request body as complete.

        After a head with an `Upgrade` header, the parser calls this too early, so that call is ignored.
        """
        request = self._receiving
        if request is None:
            return
        if not self._is_resuming and self._parser is not None and self._parser.should_upgrade():
            return
        self._is_resuming = False
        self._receiving = None
        self._head.size = 0
        request.body.end()
        if request.has_response:
            self._idle_since = self._server.loop.time()
            self._head_since = None

    # Responding.

    def _start_next(self) -> None:
        """Start the next request, or send the error response that ends the connection."""
        if self._requests:
            request = self._requests.popleft()
            self.current = request
            self._queued_head_bytes -= request.head_bytes
            self._head_since = None
            self._task = self._server.start(request, self._on_handler_done)
        elif self._error_response:
            self.write(self._error_response)
            self._close()

    def _on_handler_done(self, task: asyncio.Task[None]) -> None:
        """Continue with the next request, or close the connection."""
        self._server.tasks.discard(task)
        request = self.current
        self.current = None
        self._task = None
        if self._closed_at is not None or request is None or self.transport.is_closing():
            return
        self._idle_since = self._server.loop.time()
        self.checks_stalls = True
        if not request.keep_alive or self.is_stopping or not request.status:
            self._close()
            return
        request.has_response = True
        if self._head.is_arriving or self._receiving is not None:
            self._head_since = self._idle_since
        if self._receiving is request:
            request.discarded_bytes = request.body.buffered_bytes
        if self._unparsed and not self._requests:
            self._parse()
        elif self._requests or self._error_response:
            self._start_next()
        if self._is_half_closed and self.current is None:
            self._close()

    def _reject(self, status: int, complaint: str = "") -> None:
        """Send an error after all earlier responses, then close. The messages match those of Go's server."""
        if self._error_response:
            return
        text = f"{status} {PHRASES[status]}" + (f": {complaint}" if complaint else "")
        body = "Unsupported transfer encoding" if status == 501 else text
        self._error_response = (
            f"HTTP/1.1 {text}\r\nContent-Type: text/plain; charset=utf-8\r\nContent-Length: {len(body)}\r\n"
            f"Connection: close\r\n\r\n{body}"
        ).encode()
        request = self._receiving
        if request is not None and request in self._requests:
            self._requests.remove(request)  # the error was found after the head
            self._receiving = None
        elif request is not None:
            request.body.fail(BodyError("malformed request body"))

    def write(self, data: bytes) -> None:
        """Send bytes."""
        if not self.transport.is_closing():
            self._progress.written_bytes += len(data)
            self.transport.write(data)

    async def drain(self) -> None:
        """Wait while the transport's buffer is full.

        Raises:
            ConnectionError: the client has disconnected. This stops handlers that write an endless response.
        """
        if self._drained is not None:
            await FlowControl.drain(self)
        if self.transport.is_closing():
            raise ConnectionResetError("the client has disconnected")

    # Closing.

    def eof_received(self) -> bool:
        """Called by the event loop when the client has closed its side or the whole connection.

        Over plain TCP, responses to earlier requests are still sent. TLS closes both directions together.
        """
        self._is_half_closed = True
        request = self.current
        if self._receiving is not None:
            self._receiving.body.fail(BodyError("unexpected EOF"))
        if request is not None:
            if self._raw_body is not None:
                self._raw_body.end()
            if request.on_half_close is not None:
                request.on_half_close()
        must_respond = request is not None or bool(self._requests)
        return must_respond and self._can_half_close

    @property
    def _can_half_close(self) -> bool:
        """Whether the transport supports half-close. TLS transports do not."""
        return self.transport.get_extra_info("sslcontext") is None

    def connection_lost(self, error: Exception | None) -> None:
        """Called by the event loop when the connection is closed. Cancels the current request."""
        self._closed_at = self._server.loop.time()
        self.resume_writing()
        for request in (self.current, self._receiving):
            if request is not None:
                request.body.fail(ConnectionResetError("the client has disconnected"))
        if self._task is not None:
            self._task.cancel()
        self._requests.clear()
        # Break reference cycles.
        self._parser = None
        self._receiving = None
        self._raw_body = None
        self._server.remove(self)
        self._on_closed(self)

    def _close(self) -> None:
        """Close the connection after all written bytes have been sent.

        If the client is still sending, the close is delayed so that it can read the response.
        """
        if self._closed_at is not None:
            return
        self._closed_at = self._server.loop.time()
        is_sending = self._receiving is not None or bool(self._error_response or self._unparsed)
        self._requests.clear()
        self._unparsed = b""
        if is_sending and not self._is_half_closed and self._can_half_close:
            self.transport.write_eof()
            self._set_reading(0)
        else:
            self.transport.close()

    def shutdown(self) -> None:
        """Close after the current request."""
        self.is_stopping = True
        if self.current is None:
            self._close()

    def abort(self) -> None:
        """Close immediately."""
        if self._parser is not None:  # asyncio's transports cannot be aborted after they have been closed
            self.transport.abort()

    # Memory.

    @property
    def held_bytes(self) -> int:
        """The approximate memory of the buffers and the requests."""
        size = len(self._unparsed) + self._head.held_bytes
        if self._requests:
            size += self._queued_head_bytes + self.limits.parsed_bytes  # their bodies were parsed in one step
        request = self.current or self._receiving
        if request is not None:
            size += HANDLER_BYTES + request.head_bytes + request.body.buffered_bytes + request.body.kept_bytes
        if self.checks_stalls:
            size += min(self.unsent_bytes, COUNTED_UNSENT_BYTES_MAX)
        return size

    def pause_writing(self) -> None:
        """Called by the transport when its buffer is full."""
        super().pause_writing()
        self._server.memory.recount(self)

    def drop_caches(self) -> None:
        """Do nothing: HTTP/1.1 has no caches."""

    def evict(self) -> None:
        """Close immediately, and free the buffers."""
        self._closed_at = self._server.loop.time()
        self._unparsed = b""
        self._head = RequestHead(is_arriving=False)
        self._requests.clear()
        if self.current is not None:
            self.current.body.discard()
            self.current.headers = {}
        if self._task is not None:
            self._task.cancel()
        self.abort()

    # Timeouts.

    def seconds_since(self, moment: float) -> float:
        return self._server.loop.time() - moment

    @property
    def idle_since(self) -> float | None:
        """The time at which the connection became idle, or None while a request is in progress."""
        return self._idle_since if self.current is None else None

    @property
    def silent_since(self) -> float | None:
        """The time at which data was last received, or None while the client waits for a response."""
        is_waiting = self.current is None or not self.current.body.is_complete
        return self._received_at if is_waiting else None

    @property
    def unsent_bytes(self) -> int:
        """Bytes in the transport's write buffer."""
        return self.transport.get_write_buffer_size()

    def is_stuck(self, now: float, seconds: float) -> bool:
        """Return whether there is buffered output and none of it has been sent for `seconds`."""
        return self._judged_at >= self._progress.stalled_since(self.unsent_bytes, now) + seconds

    def tick(self, now: float) -> None:
        """Enforce the timeouts. Called about once a second.

        This compares a time with `since + limit`, because `time - since` can round to just below the limit.
        """
        limits = self.limits
        judged_at = self._ticked_at
        self._judged_at = judged_at
        self._ticked_at = now
        self._progress.stalled_since(self.unsent_bytes, now)  # records when the last progress was made
        if self._closed_at is not None:
            if self.unsent_bytes:
                self._closed_at = now
            elif judged_at >= self._closed_at + limits.closing_seconds:
                self.transport.abort()
        elif self.current is not None:
            read_since = self.current.body.read_since
            if read_since is not None and judged_at >= read_since + limits.body_seconds:
                self.current.body.fail(BodyTooSlow("the request body did not arrive in time"))
        elif self._head_since is not None and judged_at >= self._head_since + limits.head_seconds:
            self.transport.abort()
        self._server.memory.check(self)
