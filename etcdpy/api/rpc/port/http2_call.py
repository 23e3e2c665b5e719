"""One gRPC call on an HTTP/2 stream: turns DATA into messages, and responses and statuses into frames.

Every RPC creates one of these objects, so it has to be cheap. A call therefore has no task or queue of its
own, and a unary response is three frames with pre-encoded headers and trailers.
"""

from typing import TYPE_CHECKING, Final

from etcdpy.api.rpc.grpc.backpressure import SMALL_BYTES, Need
from etcdpy.api.rpc.grpc.call import Call
from etcdpy.api.rpc.grpc.call_metrics import UNCOUNTED
from etcdpy.api.rpc.grpc.errors import (
    CALLER_CANCELED,
    CALLER_DEADLINE,
    REPLY_BYTES_MAX,
    Code,
    RpcError,
    Unprocessed,
    reply_too_large,
    to_rpc_error,
)
from etcdpy.api.rpc.grpc.message_reader import PREFIX_BYTES, MessageReader
from etcdpy.api.rpc.grpc.router import RpcType
from etcdpy.api.rpc.port.abandoned_calls import UNCOUNTED_STREAM_BYTES_MAX, Remains
from etcdpy.api.rpc.port.redirection import redirect
from etcdpy.api.rpc.port.trailers import failure_trailers
from etcdpy.net.http2 import ErrorCode, prepare_headers
from etcdpy.server.interfaces.errors import TooManyRequests

if TYPE_CHECKING:
    from asyncio import Transport
    from collections.abc import Sequence

    from etcdpy.api.rpc.grpc.request_headers import Route
    from etcdpy.api.rpc.port.http2_calls import GrpcConnection

# Each piece of data costs time in the HTTP/2 engine, so the stream messages of one event loop iteration are
# passed to it as one batch. A batch of this size is passed on immediately.
BATCH_BYTES: Final = 16 * 1024
LARGE_REPLY_BYTES: Final = 16 * 1024
# One read from the socket can contain thousands of small request messages. A scheduler step delivers at most
# this many of one stream, so that other clients are served in between.
MESSAGES_PER_STEP: Final = 8

# gRPC puts five bytes before each message: 0 for uncompressed, and the size. These are the prefixes of short
# messages, by size, so that most replies need not encode one.
_PREFIXES: Final = [size.to_bytes(PREFIX_BYTES, "big") for size in range(1024)]
_RESPONSE: Final = prepare_headers([(":status", "200"), ("content-type", "application/grpc")])
_OK: Final = prepare_headers([("grpc-status", "0"), ("grpc-message", "")])

TOO_MANY_REQUEST_BYTES: Final = RpcError(
    Code.RESOURCE_EXHAUSTED, "grpc: pending requests use too much memory, try again later"
)

_REFUSALS: Final = (TOO_MANY_REQUEST_BYTES.message, to_rpc_error(TooManyRequests()).message)

# States of the request stream. The end of the stream may arrive while the call is paused, and is delivered
# only once. A non-streaming request counts as delivered as soon as its message reaches the handler.
_NOT_ENDED: Final = 0
_ENDED: Final = 1
_DELIVERED: Final = 2

# A message that is larger than its stream's window arrives only if we enlarge the window. We do that after
# its memory is reserved, so until then it waits at the client. These are the states of such a message.
_NO_LARGE_MESSAGE: Final = 0
_AWAITS_MEMORY: Final = 1
_HAS_MEMORY: Final = 2


class Http2Call(Call):
    """A call on an HTTP/2 stream."""

    __slots__ = (
        "_batch",
        "_batch_bytes",
        "_closed",
        "_connection",
        "_is_working",
        "_joinable",
        "_receiving",
        "_remains",
        "_request_state",
        "_sent_headers",
        "_unsent_bytes",
        "is_paused",
        "reader",
        "request_bytes",
        "route",
        "stream_id",
    )

    def __init__(
        self,
        connection: GrpcConnection,
        stream_id: int,
        path: str,
        route: Route,
        peer: str,
        *,
        is_whole: bool = False,
    ) -> None:
        """Create a call. `is_whole` means that the whole request has arrived and the caller delivers it."""
        self.path = path
        self.metadata = route.metadata
        self.peer = peer
        self.client = connection.client
        self.deadline = None
        self.on_message = None
        self.on_half_close = None
        self.on_cancel = None
        self.on_writable = None
        # The metrics count a call only once its handler is invoked, which replaces `UNCOUNTED`.
        self.counts = route.counts if is_whole else UNCOUNTED
        self.started_at = 0.0
        self.request = b""
        self.response = None
        self.response_bytes = 0
        self.observation = None
        self.flow = None
        self.login = None
        self.route = route
        self.stream_id = stream_id
        self.reader: MessageReader | None = None
        """Buffers undelivered request data: a partial message, or all data received while paused."""
        # This call's part of `GrpcConnection.request_bytes`. `_end` subtracts exactly this.
        self.request_bytes = 0
        self.is_paused = False
        self._connection = connection
        self._batch: list[bytes] | None = None
        self._batch_bytes = 0
        self._joinable: bytes | None = None  # the last message from `send_joinable`
        self._closed = False
        self._request_state = _DELIVERED if is_whole else _NOT_ENDED
        self._is_working = False
        """Whether a scheduler step is pending to deliver the next messages."""
        self._receiving = _NO_LARGE_MESSAGE
        self._remains: Remains | None = None  # set by `_abandon`; releases its count when the call is freed
        self._sent_headers = False
        self._unsent_bytes = 0
        """Bytes remaining in a long reply whose length prefix has already been sent."""

    # Receiving the request.

    def feed(self, data: bytes) -> None:
        """Add request body data, and deliver the next message if it is complete."""
        if self._request_state == _DELIVERED or not data:
            return  # like grpc-go, ignore extra messages in a unary request
        reader = self.reader
        if reader is None:
            reader = MessageReader(self._connection.receive_bytes_max, self.route.encoding)
            self.reader = reader
        reader.feed(data)
        self._set_request_bytes(reader.size)
        if not self.is_paused and not self._is_working:
            self._deliver_next()

    def _set_request_bytes(self, size: int) -> None:
        """Update the memory accounting for this request, and abort the call if it exceeds the budget."""
        more = self.route.size + size - self.request_bytes
        self.request_bytes += more
        if not self._connection.add_request_bytes(more):
            self.abort(TOO_MANY_REQUEST_BYTES)

    def _deliver_next(self) -> None:
        """Deliver at most one uncompressed message immediately, and leave the rest to the scheduler.

        A few bytes of input can cause a lot of work, either as many messages or through compression. Doing
        all of it here would keep the event loop from the other clients.
        """
        if self._deliver_messages(1, inflate=False):
            self._is_working = True
            self._connection.engine.windows.pause_reading(self.stream_id)
            self._connection.work.run(self._work, self.client)

    def _work(self) -> None:
        """Deliver the next few request messages. This is one scheduler step."""
        if self._deliver_messages(MESSAGES_PER_STEP, inflate=True):
            self._connection.work.add(self._work, self.client)
        else:
            self._is_working = False
            self._continue_reading()

    def _deliver_messages(self, count: int, *, inflate: bool) -> bool:
        """Deliver at most `count` messages. Return whether another complete message is ready."""
        try:
            while not self.is_paused and not self._closed:
                reader = self.reader
                if reader is None:
                    return False
                if not reader.has_message:
                    if not self._receiving:
                        self._request_memory(reader)
                    return False
                if self._receiving:
                    self._stop_receiving()
                if not count or (reader.is_compressed and not inflate):
                    return True
                count -= 1
                message = reader.take()
                size = reader.size
                if not size:
                    self.reader = None
                self._set_request_bytes(size)
                if message is not None and not self._closed:
                    self.deliver(message)
        except RpcError as error:
            self.abort(error)
        return False

    def _request_memory(self, reader: MessageReader) -> None:
        """Reserve memory for a large message, waiting if needed, and then let the client send the rest."""
        size = reader.size + reader.missing_bytes
        engine = self._connection.engine
        if size <= min(engine.windows.first_window, SMALL_BYTES):
            return
        self._receiving = _AWAITS_MEMORY
        if self.client.admits(Need.REQUEST, size):
            self._start_receiving()
        else:
            engine.windows.pause_reading(self.stream_id)
            self.client.wait(self, Need.REQUEST, size, self._start_receiving)

    def _start_receiving(self) -> None:
        reader = self.reader
        connection = self._connection
        # The whole message may have arrived while the call waited for memory.
        if self._receiving == _AWAITS_MEMORY and reader is not None:
            self._receiving = _HAS_MEMORY
            connection.shared.start_receiving(self, reader.size + reader.missing_bytes)
            if reader.size + reader.missing_bytes > connection.engine.windows.first_window:
                connection.engine.windows.expect(self.stream_id, reader.missing_bytes)
            self._continue_reading()

    def _stop_receiving(self) -> None:
        was_waiting = self._receiving == _AWAITS_MEMORY
        self._receiving = _NO_LARGE_MESSAGE
        self._connection.shared.stop_receiving(self)
        if was_waiting and not self.is_paused and not self._is_working:
            self._connection.engine.windows.resume_reading(self.stream_id)

    def deliver(self, message: bytes) -> None:
        """Pass a request message to the handler."""
        method = self.route.method
        assert method is not None, self.path
        if method.kind is not RpcType.BIDI_STREAM:
            if self._request_state == _DELIVERED:
                return
            self._request_state = _DELIVERED
            self.reader = None
            self._set_request_bytes(len(message))
            if not self._closed:
                self.counts = self.route.counts
                self._connection.router.start(method, self, message)
        elif self.on_message is not None:
            self.counts.received += 1
            self.counts.received_bytes += len(message)
            if (traffic := self._connection.shared.traffic) is not None:
                traffic.received(self, message)
            self.on_message(message)

    def half_close(self) -> None:
        """Handle the end of the request stream, after any buffered messages have been delivered."""
        if self._request_state or self._closed:
            return
        self._request_state = _ENDED
        if not self.is_paused and not self._is_working:
            self._deliver_end()

    def _deliver_end(self) -> None:
        self._count_end_of_messages()
        self._request_state = _DELIVERED
        method = self.route.method
        assert method is not None, self.path
        if self.reader is not None:
            code = Code.INTERNAL if method.kind is RpcType.BIDI_STREAM else Code.UNKNOWN
            self.abort(RpcError(code, "unexpected EOF"))
        elif method.kind is not RpcType.BIDI_STREAM:
            self.abort(RpcError(Code.INTERNAL, "grpc: the request message is missing"))
        elif self.on_half_close is not None:
            self.on_half_close()

    def cancel(self) -> None:
        """End the call because the client has cancelled it or disconnected."""
        if not self._closed:
            on_cancel = self.on_cancel
            self._count_end_of_messages()
            self._count_failure(None)
            self._abandon()
            self._end(CALLER_CANCELED)
            if on_cancel is not None:
                on_cancel()

    def expire(self) -> None:
        """End the call because its deadline has passed."""
        self.abort(CALLER_DEADLINE)

    def abort(self, error: RpcError) -> None:
        """End the call with an error that did not come from the service."""
        if not self._closed:
            self._count_end_of_messages()
            self._abandon()
        Call.abort(self, error)

    def _abandon(self) -> None:
        """Keep counting the request while its service may still be working on it.

        A cancelled call frees its stream at once, but its proposal or read lives on. A client that keeps
        sending and cancelling requests would otherwise escape the limits on streams and memory.
        """
        method = self.route.method
        if method is None or self.counts is UNCOUNTED:
            return
        if method.kind is not RpcType.BIDI_STREAM or self.route.size > UNCOUNTED_STREAM_BYTES_MAX:
            self._remains = Remains(
                self._connection, self.request_bytes, is_unary=method.kind is RpcType.UNARY
            )

    def pause_reading(self) -> None:
        """Stop delivering request messages. The client can send until the stream's window is full."""
        if not self.is_paused:
            self.is_paused = True
            self._connection.engine.windows.pause_reading(self.stream_id)

    def resume_reading(self) -> None:
        """Deliver the messages that were buffered while paused, then resume reading."""
        if self.is_paused:
            self.is_paused = False
            if not self._is_working:
                self._deliver_next()
                self._continue_reading()

    def _continue_reading(self) -> None:
        """Reopen the stream's window, unless the call is paused or still delivering buffered messages."""
        if self.is_paused or self._is_working or self._closed:
            return
        if self._receiving != _AWAITS_MEMORY:
            self._connection.engine.windows.resume_reading(self.stream_id)
        self._connection.schedule_flush()
        if self._request_state == _ENDED:
            self._deliver_end()

    # Sending the response.

    def reply(self, message: bytes) -> None:
        """Send the response of a unary RPC and end the call."""
        if self._closed:
            return
        connection = self._connection
        counts = self.counts
        size = len(message)
        if size > REPLY_BYTES_MAX:
            self.fail(reply_too_large(size))
            return
        counts.replied += 1
        counts.reply_bytes += size
        self.response_bytes = size
        if self.started_at:
            self.response = message
        engine = connection.engine
        prefix = _PREFIXES[size] if size < len(_PREFIXES) else size.to_bytes(PREFIX_BYTES, "big")
        if size <= LARGE_REPLY_BYTES:
            engine.sender.send_response(self.stream_id, _RESPONSE, prefix + message, _OK)
            self._end()
            connection.schedule_flush()
            return
        engine.sender.send_headers(self.stream_id, _RESPONSE)
        engine.sender.send_data(self.stream_id, (prefix, message))  # avoids copying the message
        engine.sender.send_headers(self.stream_id, _OK, end_stream=True)
        self._end()
        connection.schedule_flush()
        self.client.note_reply(size)
        connection.port.enforce_response_limit()

    def reply_parts(self, head: bytes, parts: Sequence[bytes], size: int) -> None:
        """Send a unary response without joining its parts first, and end the call."""
        if self._closed:
            return
        connection = self._connection
        counts = self.counts
        engine = self._connection.engine
        length = len(head) + size
        if length > REPLY_BYTES_MAX:
            self.fail(reply_too_large(length))
            return
        counts.replied += 1
        counts.reply_bytes += length
        self.response_bytes = length
        engine.sender.send_headers(self.stream_id, _RESPONSE)
        engine.sender.send_many_parts(self.stream_id, b"\0" + length.to_bytes(4, "big") + head, parts, size)
        engine.sender.send_headers(self.stream_id, _OK, end_stream=True)
        self._end()
        connection.schedule_flush()

    @property
    def supports_long_reply(self) -> bool:
        """Always True: HTTP/2 can send a message in any number of DATA frames."""
        return True

    def start_long_reply(self, size: int) -> None:
        """Send the response headers and the length prefix of a unary response."""
        self._sent_headers = True
        self._connection.engine.sender.send_headers(self.stream_id, _RESPONSE)
        self.counts.reply_bytes += size
        self.response_bytes = size
        self._unsent_bytes = PREFIX_BYTES + size
        self.continue_long_reply([b"\0" + size.to_bytes(4, "big")])

    def continue_long_reply(self, parts: Sequence[bytes]) -> None:
        """Send the next parts of the response started by `start_long_reply`."""
        if not self._closed:
            size = sum(map(len, parts))
            self._unsent_bytes -= size
            if (traffic := self._connection.shared.traffic) is not None:
                traffic.sent(self, size)
            self._connection.engine.sender.send_data(self.stream_id, parts)
            self._connection.schedule_flush()

    def send(self, message: bytes) -> None:
        """Add a stream message to the batch for this event loop iteration."""
        if self._closed:
            return
        batch = self._batch
        if batch is None:
            batch = self._start_batch()
        size = len(message)
        batch.append(_PREFIXES[size] if size < len(_PREFIXES) else size.to_bytes(PREFIX_BYTES, "big"))
        batch.append(message)
        self._batch_bytes += size + PREFIX_BYTES
        if self._batch_bytes >= BATCH_BYTES:
            self.flush_batch()

    def send_parts(self, parts: Sequence[bytes]) -> None:
        """Add a stream message to the current batch without joining its parts."""
        if self._closed:
            return
        size = sum(map(len, parts))
        if size > REPLY_BYTES_MAX:
            self.abort(reply_too_large(size))
            return
        batch = self._batch
        if batch is None:
            batch = self._start_batch()
        self.counts.extra_pieces += len(parts) - 1
        batch += (b"\0" + size.to_bytes(4, "big"), *parts)
        self._batch_bytes += size + PREFIX_BYTES
        if self._batch_bytes >= BATCH_BYTES:
            self.flush_batch()

    def send_joinable(self, message: bytes) -> None:
        """Append to the last message of the batch if that is joinable too, or else add a new one.

        This is for messages whose concatenation is a valid message, such as the watch packs for our gRPC
        proxy. Each message costs the proxy time, so fewer messages help it keep up.
        """
        batch = self._batch
        if batch is not None and batch[-1] is self._joinable:
            earlier = batch.pop()
            batch.pop()  # its length prefix
            self._batch_bytes -= PREFIX_BYTES + len(earlier)
            message = earlier + message
        self._joinable = message
        self.send(message)

    def _start_batch(self) -> list[bytes]:
        batch: list[bytes] = []
        self._batch = batch
        self._connection.batching_calls.append(self)
        self._connection.schedule_flush()
        return batch

    def flush_batch(self) -> None:
        """Pass the batched messages to the engine, joining small ones into a single frame."""
        batch, self._batch = self._batch, None
        size, self._batch_bytes = self._batch_bytes, 0
        if batch is None:
            return
        self.counts.batch_pieces += len(batch)
        self.counts.batch_bytes += size
        if (traffic := self._connection.shared.traffic) is not None:
            traffic.sent(self, size)
        engine = self._connection.engine
        if not self._sent_headers:
            self._sent_headers = True
            engine.sender.send_headers(self.stream_id, _RESPONSE)
        # Join small batches, because each part costs time in the engine. Large batches are not worth copying.
        engine.sender.send_data(self.stream_id, b"".join(batch) if size <= 2 * BATCH_BYTES else batch)

    def finish(self) -> None:
        """End the call with status OK, after all previously sent messages."""
        if self._closed:
            return
        if self._unsent_bytes:
            self._reset()
            return
        self.flush_batch()
        self.counts.replied += 1
        if not self._sent_headers:
            self._connection.engine.sender.send_headers(self.stream_id, _RESPONSE)
        self._connection.engine.sender.send_headers(self.stream_id, _OK, end_stream=True)
        self._end()
        self._connection.schedule_flush()

    def fail(self, error: RpcError) -> None:
        """End the call with an error. If nothing has been sent yet, this is a Trailers-Only response."""
        if self._closed:
            return
        self.flush_batch()
        self._count_failure(error.code)
        if error.code is Code.RESOURCE_EXHAUSTED and error.message in _REFUSALS:
            self._connection.port.report_refusal(self.client, error.message)
        if isinstance(error, Unprocessed) and not self._sent_headers:
            redirect(self, self.stream_id, error, self._connection.engine, self._connection.clock())
        else:
            trailers = failure_trailers(error.code, error.message, self._sent_headers)
            self._connection.engine.sender.send_headers(self.stream_id, trailers, end_stream=True)
        self._end(error)
        self._connection.schedule_flush()

    def _reset(self) -> None:
        """Reset the stream to abort a partly sent message.

        If we sent the status OK instead, some clients would treat the partial message as complete.
        """
        self._count_failure(Code.INTERNAL)
        self._connection.engine.sender.reset_stream(self.stream_id, ErrorCode.INTERNAL_ERROR)
        self._end(RpcError(Code.INTERNAL, "the response is incomplete"))
        self._connection.schedule_flush()

    def _count_end_of_messages(self) -> None:
        """Count the end of a request stream as one more message, as go-grpc-prometheus does."""
        method = self.route.method
        if method is not None and method.kind is RpcType.BIDI_STREAM and self._request_state != _DELIVERED:
            self.counts.received += 1

    def _count_failure(self, code: Code | None) -> None:
        """Count a failed call. `code` is None if the client has cancelled it."""
        self.counts.failed[Code.CANCELED if code is None else code] += 1

    def _end(self, error: RpcError | None = None) -> None:
        """Mark the call as closed and release its resources."""
        connection = self._connection
        if (traffic := connection.shared.traffic) is not None:
            # `_sent_headers` is set only for a response that was sent, and counted, in several parts.
            traffic.ended(self, error, 0 if self._sent_headers else self.response_bytes)
        if self.started_at:
            clock = connection.router.clock
            if clock is not None:
                self.counts.ended(self, clock() - self.started_at)
        self._closed = True
        # Break the reference cycles between call and service. Otherwise thousands of short streams would be
        # left to the garbage collector, which stops the whole process.
        self.on_message = None
        self.on_half_close = None
        self.on_cancel = None
        self.on_writable = None
        self._batch = None
        self._batch_bytes = 0
        self.reader = None
        connection.request_bytes -= self.request_bytes
        connection.shared.request_bytes -= self.request_bytes
        if self._receiving:
            connection.shared.stop_receiving(self)
        try:
            del connection.calls[self.stream_id]  # compiled, `pop` is a slow method call
        except KeyError:
            pass
        if self.deadline is not None:
            connection.deadlines.discard(self)
        if self.observation is not None:
            self.observation.ended(error)

    def memory_of(self, size: int, part: object) -> int:
        """Return the memory that queuing `part` adds: `size`, or 0 if some connection has queued it already.

        Many watchers can receive the same bytes object, and it takes memory only once.
        """
        return 0 if self.client.memory.holds(part) else size

    @property
    def pending_bytes(self) -> int:
        """Bytes in the current batch and in the engine's send queue for this stream."""
        return self._batch_bytes + self._connection.engine.sender.pending_bytes(self.stream_id)

    @property
    def closed(self) -> bool:
        """Whether the call has ended."""
        return self._closed

    @property
    def has_unread_input(self) -> bool:
        return self._connection.has_unread_input

    @property
    def is_abandoned(self) -> bool:
        """Whether the call or its connection has ended."""
        return self._closed or self._connection.has_hung_up

    @property
    def certificate_name(self) -> str | None:
        """Common name in the client's certificate."""
        return self._connection.certificate_name

    @property
    def transport(self) -> Transport | None:
        """The client's connection."""
        return self._connection.transport
