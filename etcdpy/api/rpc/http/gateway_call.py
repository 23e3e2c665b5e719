"""An RPC over the JSON gateway. The service's responses are queued here until they are written."""

import asyncio
import time
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from io import BytesIO
from typing import TYPE_CHECKING, Final

from etcdpy.api.rpc.grpc.backpressure import SMALL_BYTES, Client, Need
from etcdpy.api.rpc.grpc.call import WRITABLE_BYTES, Call
from etcdpy.api.rpc.grpc.errors import CALLER_CANCELED, CALLER_DEADLINE, Code, RpcError
from etcdpy.api.rpc.http.gateway_range import RangeJson
from etcdpy.foundation.collector import drop_tracebacks
from etcdpy.net.hang_ups import HALF_CLOSED_S
from etcdpy.proto.wire.parts import total_size

if TYPE_CHECKING:
    from etcdpy.net.http1.messages import Request

# Queued stream messages are batched into one write until they reach this size.
WRITE_BYTES_MAX: Final = 256 * 1024
# Memory multiplier for stream and WebSocket messages: each is held as protobuf, as text and as encoded text.
WHOLE_MESSAGE_COPIES: Final = 4
_OK: Final = RpcError(Code.OK, "")


class GatewayCall(Call):
    """An RPC over the JSON gateway.

    The service uses the methods of `Call`. The gateway uses the remaining methods, and must call `release` at
    the end.

    Attributes:
        copies: the memory that a message occupies until it is written, as a multiple of its size.
        range_json: set for a Range RPC, to convert a large response to JSON incrementally.
    """

    __slots__ = (
        "_has_output",
        "_has_request_ended",
        "_long_reply",
        "_outgoing",
        "_outgoing_bytes",
        "_output_waiter",
        "_readable",
        "_request_bytes",
        "_reserved_bytes",
        "_status",
        "_timer",
        "clock",
        "connection",
        "copies",
        "http_request",
        "range_json",
    )

    def __init__(
        self,
        path: str,
        metadata: dict[str, str],
        peer: str,
        deadline: float | None,
        client: Client | None = None,
    ) -> None:
        super().__init__(path, metadata, peer, deadline, client)
        self.copies = 1
        self.range_json: RangeJson | None = None
        self._reserved_bytes = 0
        self._request_bytes = 0
        self._outgoing: deque[bytes] = deque()
        self._outgoing_bytes = 0
        self._long_reply: BytesIO | RangeJson | None = None  # buffers or converts a large response
        self._has_output = False
        self._output_waiter: asyncio.Future[None] | None = None
        self._readable: asyncio.Event | None = None  # exists while reading is paused
        self._has_request_ended = False
        self._status: RpcError | None = None
        self._timer: asyncio.TimerHandle | None = None
        # The clock that `started_at` was read from.
        self.clock: Callable[[], float] = time.perf_counter
        self.connection: asyncio.BaseTransport | None = None
        self.http_request: Request | None = None

    # Methods called by the service.

    def reply(self, message: bytes) -> None:
        """Queue the response of a unary RPC and end the RPC."""
        if self.started_at:
            self.response = message
            self.response_bytes = len(message)
        self.send(message)
        self.finish()

    def send(self, message: bytes) -> None:
        """Queue one message."""
        if self._status is None:
            self.counts.sent(len(message))
            if (traffic := self.client.shared.traffic) is not None:
                traffic.sent(self, len(message))
            self._queue(message)

    def _queue(self, message: bytes) -> None:
        self._outgoing.append(message)
        self._outgoing_bytes += len(message)
        self._reserve(self.copies * self._outgoing_bytes)
        self._announce_output()

    @property
    def supports_long_reply(self) -> bool:
        """Always True, so that large ranges are read incrementally."""
        return True

    @property
    def speaks_grpc(self) -> bool:
        """Always False, because messages are converted to JSON."""
        return False

    def memory_of(self, size: int, part: object) -> int:
        """Return the memory needed for a message and its copies. Gateway RPCs share no buffers."""
        return self.copies * size

    def memory_of_long_reply(self, size: int) -> int:
        """Return the memory needed for the whole response, or 0 if it is converted incrementally."""
        return self.copies * size if self.range_json is None else 0

    def _reserve(self, total: int) -> None:
        # Cap the reservation: a huge message must get through eventually without starving other clients.
        total = min(total, self.client.shared.short_bytes)
        self.client.reserve(total - self._reserved_bytes)
        self._reserved_bytes = total

    def start_long_reply(self, size: int) -> None:
        """Start a large response. It is either converted to JSON incrementally or buffered in full."""
        self.response_bytes = size
        if self.range_json is None:
            self._long_reply = BytesIO()
            self._reserve(self.copies * size)
        else:
            self.counts.sent(size)
            self._long_reply = self.range_json
            self.copies = 2  # the second copy is in the transport's buffer

    def continue_long_reply(self, parts: Sequence[bytes]) -> None:
        """Add the next bytes of the response started by `start_long_reply`."""
        if isinstance(self._long_reply, BytesIO):
            self._long_reply.writelines(parts)
        elif self._long_reply is not None and not self.closed and (chunk := b"".join(parts)):
            if (traffic := self.client.shared.traffic) is not None:
                traffic.sent(self, len(chunk))
            self._queue(self._long_reply.convert(chunk))

    def finish(self) -> None:
        """End the call with status OK, after all queued messages."""
        if isinstance(self._long_reply, BytesIO):
            self.send(self._long_reply.getvalue())
        elif self._long_reply is not None and not self.closed:
            self._queue(self._long_reply.end())
        self._end(_OK)

    def fail(self, error: RpcError) -> None:
        """End the call with an error, after all queued messages."""
        if self._status is None:
            drop_tracebacks(error)
            self._end(error)

    def _end(self, status: RpcError) -> None:
        if self._status is None:
            self._status = status
            if not self.is_converted:
                self._long_reply = None
            self.client.shared.stop_receiving(self)
            # Break the reference cycles between the call and the service.
            self.on_message = None
            self.on_half_close = None
            self.on_cancel = None
            self.on_writable = None
            self.http_request = None
            error = None if status.code is Code.OK else status
            if (traffic := self.client.shared.traffic) is not None:
                traffic.ended(self, error, 0)
            self._count(status.code)
            if self.observation is not None:
                self.observation.ended(error)
            self.resume_reading()
            self._announce_output()
            if self._timer is not None:
                self._timer.cancel()

    def _count(self, code: Code) -> None:
        if code is Code.OK:
            self.counts.replied += 1
        else:
            self.counts.failed[code] += 1
        if self.started_at:
            self.counts.ended(self, self.clock() - self.started_at)

    def pause_reading(self) -> None:
        """Stop reading messages from the client."""
        if self._readable is None:
            self._readable = asyncio.Event()

    def resume_reading(self) -> None:
        """Resume reading messages from the client."""
        if self._readable is not None:
            self._readable.set()
            self._readable = None

    @property
    def transport(self) -> asyncio.BaseTransport | None:
        return self.connection

    @property
    def pending_bytes(self) -> int:
        """Bytes of messages that have not been written yet."""
        return self._outgoing_bytes

    @property
    def closed(self) -> bool:
        """Whether the call has ended."""
        return self._status is not None

    @property
    def has_unread_input(self) -> bool:
        return self.http_request is not None and self.http_request.has_unread_input

    @property
    def is_abandoned(self) -> bool:
        """Whether the call has ended, or the client has given up its HTTP request."""
        return self.closed or (self.http_request is not None and self.http_request.is_abandoned)

    # Methods called by the gateway.

    @property
    def status(self) -> RpcError:
        """The final gRPC status. Only valid once the call is closed."""
        assert self._status is not None, f"{self.path} has not ended"
        return self._status

    @property
    def is_converted(self) -> bool:
        """Whether incremental conversion has started. The queue then holds JSON fragments."""
        return isinstance(self._long_reply, RangeJson)

    def start_deadline(self) -> None:
        """Start the deadline timer, or fail the call immediately if the deadline has passed."""
        if self.deadline is not None:
            loop = asyncio.get_running_loop()
            if self.deadline <= loop.time():
                self.fail(CALLER_DEADLINE)
            else:
                self._timer = loop.call_at(self.deadline, self.abort, CALLER_DEADLINE)

    def cancel(self) -> None:
        """End the call because the client has disconnected. Ignored if it has ended already."""
        self.abort(CALLER_CANCELED)

    def cancel_soon(self) -> None:
        """End the call after the time for which a client is served once it has closed its side."""
        asyncio.get_running_loop().call_later(HALF_CLOSED_S, self.cancel)

    def release(self) -> None:
        """End the call if it has not ended, and release its memory."""
        self.cancel()
        self._outgoing.clear()
        self._outgoing_bytes = 0
        self._reserve(0)
        self.client.shared.request_bytes -= self._request_bytes
        self._request_bytes = 0
        if self.client.engine is None:  # an HTTP/1.1 `Client` has only this call
            self.client.drop_ended_calls()
        else:
            self.client.free_spare_slots()

    async def wait_to_receive(self, size: int) -> None:
        """Wait until the memory budget admits a request of `size` bytes, or until the call ends."""
        client = self.client
        if size <= SMALL_BYTES:
            return
        if client.admits(Need.REQUEST, size):
            self._start_receiving(size)
        else:
            self.pause_reading()
            client.wait(self, Need.REQUEST, size, partial(self._start_receiving, size))
            await self.wait_readable()

    def _start_receiving(self, size: int) -> None:
        self.client.shared.start_receiving(self, size)
        self.resume_reading()

    def received(self, size: int) -> None:
        """Replace the memory reserved for the request with its actual size, now that it has arrived."""
        self.client.shared.stop_receiving(self)
        self.client.shared.request_bytes += size
        self._request_bytes += size

    def abort(self, error: RpcError) -> None:
        """End the call with an error raised by the transport rather than by the service."""
        self._end_request()
        super().abort(error)

    def receive(self, data: bytes) -> None:
        """Pass a message from the client to the service."""
        if not self.closed and self.on_message is not None:
            self.counts.received += 1
            self.counts.received_bytes += len(data)
            if (traffic := self.client.shared.traffic) is not None:
                traffic.received(self, data)
            self.on_message(data)

    def half_close(self) -> None:
        """Notify the service that the client has finished sending messages."""
        self._end_request()
        if not self.closed and self.on_half_close is not None:
            self.on_half_close()

    def _end_request(self) -> None:
        """Count the end of a request stream as one received message in the metrics, like `Http2Call`."""
        if not self.closed and not self._has_request_ended:
            self._has_request_ended = True
            self.counts.received += 1

    async def wait_for_output(self) -> None:
        """Wait until a message is queued or the call has ended."""
        if not self._has_output:
            self._output_waiter = asyncio.get_running_loop().create_future()
            await self._output_waiter
        self._has_output = False

    def _announce_output(self) -> None:
        self._has_output = True
        waiter, self._output_waiter = self._output_waiter, None
        if waiter is not None and not waiter.done():
            waiter.set_result(None)

    async def last_message(self) -> bytes:
        """Wait until the call has ended, and return its last message. Raises RpcError."""
        while not self.closed:
            await self.wait_for_output()
        if self.status.code is not Code.OK:
            raise RpcError(self.status.code, self.status.message)
        return self._outgoing[-1]

    async def wait_readable(self) -> None:
        """Wait while reading is paused."""
        if self._readable is not None:
            await self._readable.wait()

    def take_messages(self) -> list[bytes]:
        """Dequeue messages for one write. They count as pending until `mark_written` is called."""
        messages: list[bytes] = []
        size = 0
        while self._outgoing and size < WRITE_BYTES_MAX:
            messages.append(self._outgoing.popleft())
            size += len(messages[-1])
        return messages

    def mark_written(self, messages: list[bytes]) -> None:
        """Subtract written messages from the pending bytes, and notify the service if it may send again."""
        bytes_before = self._outgoing_bytes
        self._outgoing_bytes -= total_size(messages)
        self._reserve(self.copies * self._outgoing_bytes)
        is_drained = self._outgoing_bytes <= WRITABLE_BYTES < bytes_before
        if is_drained and self.on_writable is not None and not self.closed:
            self.on_writable()
