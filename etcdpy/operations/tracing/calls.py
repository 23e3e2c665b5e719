"""`Call` wrappers that forward everything to the wrapped call and end their spans at the right time."""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence

from google.protobuf.message import DecodeError
from opentelemetry.trace import Span, StatusCode

from etcdpy.api.rpc.grpc.call import Call
from etcdpy.api.rpc.grpc.errors import CALLER_CANCELED, CALLER_DEADLINE, Code, RpcError
from etcdpy.api.rpc.grpc.request_decoding import decode_request
from etcdpy.proto import rpc_pb2 as pb

type StartSpan = Callable[[str, dict[str, str | int | bool]], Span]

# Status codes that count as server errors. All other codes leave the span status unset.
SERVER_ERRORS = frozenset(
    {
        Code.UNKNOWN,
        Code.DEADLINE_EXCEEDED,
        Code.UNIMPLEMENTED,
        Code.INTERNAL,
        Code.UNAVAILABLE,
        Code.DATA_LOSS,
    }
)


class TracedCall(Call):
    """A call wrapper that ends its span when the RPC ends.

    Attributes:
        span: the parent of spans that start during the RPC.
    """

    def __init__(self, call: Call, span: Span) -> None:
        super().__init__(call.path, call.metadata, call.peer, call.deadline, call.client)
        self.counts = call.counts
        self.observation = call.observation
        self.flow = call.flow
        self.login = call.login
        self.span = span
        self._call = call
        self._has_ended = False
        self._abort_error: RpcError | None = None
        call.on_message = self.receive
        call.on_half_close = self._half_close
        call.on_cancel = self._cancel
        call.on_writable = self._resume

    def ended(self, error: RpcError | None) -> None:
        """End the span. Called once, before the call ends."""
        self.span.end()

    def _end(self, error: RpcError | None = None) -> None:
        if not self._has_ended:
            self._has_ended = True
            self._call.counts = self.counts  # the router swaps the counters for malformed requests
            self.ended(error)
            # Break the reference cycles between the call and the service.
            self.on_message = None
            self.on_half_close = None
            self.on_cancel = None
            self.on_writable = None

    # Callbacks from the wrapped call.

    def receive(self, data: bytes) -> None:
        """Pass a client message to the service."""
        if self.on_message is not None:
            self.on_message(data)

    def _half_close(self) -> None:
        if self.on_half_close is not None:
            self.on_half_close()

    def _resume(self) -> None:
        if self.on_writable is not None:
            self.on_writable()

    def _cancel(self) -> None:
        on_cancel = self.on_cancel
        is_late = self.deadline is not None and asyncio.get_running_loop().time() >= self.deadline
        self._end(self._abort_error or (CALLER_DEADLINE if is_late else CALLER_CANCELED))
        if on_cancel is not None:
            on_cancel()

    # Methods called by the service.

    def reply(self, message: bytes) -> None:
        self._end()
        self._call.reply(message)

    def reply_parts(self, head: bytes, parts: Sequence[bytes], size: int) -> None:
        self._end()
        self._call.reply_parts(head, parts, size)

    def start_long_reply(self, size: int) -> None:
        self._call.start_long_reply(size)

    def continue_long_reply(self, parts: Sequence[bytes]) -> None:
        self._call.continue_long_reply(parts)

    @property
    def supports_long_reply(self) -> bool:
        return self._call.supports_long_reply

    @property
    def speaks_grpc(self) -> bool:
        return self._call.speaks_grpc

    def memory_of_long_reply(self, size: int) -> int:
        return self._call.memory_of_long_reply(size)

    def memory_of(self, size: int, part: object) -> int:
        return self._call.memory_of(size, part)

    def send(self, message: bytes) -> None:
        self._call.send(message)

    def send_parts(self, parts: Sequence[bytes]) -> None:
        self._call.send_parts(parts)

    def send_joinable(self, message: bytes) -> None:
        self._call.send_joinable(message)

    def finish(self) -> None:
        self._end()
        self._call.finish()

    def fail(self, error: RpcError) -> None:
        self._end(error)
        self._call.fail(error)

    def abort(self, error: RpcError) -> None:
        self._abort_error = error
        self._call.abort(error)

    def pause_reading(self) -> None:
        self._call.pause_reading()

    def resume_reading(self) -> None:
        self._call.resume_reading()

    @property
    def pending_bytes(self) -> int:
        return self._call.pending_bytes

    @property
    def closed(self) -> bool:
        return self._call.closed

    @property
    def has_unread_input(self) -> bool:
        return self._call.has_unread_input

    @property
    def is_abandoned(self) -> bool:
        return self._call.is_abandoned

    @property
    def certificate_name(self) -> str | None:
        return self._call.certificate_name


class ServerCall(TracedCall):
    """A client RPC with its top-level span, which records the RPC status."""

    def ended(self, error: RpcError | None) -> None:
        """Set the status and end the span."""
        code = Code.OK if error is None else error.code
        if error is not None and code in SERVER_ERRORS:
            self.span.set_status(StatusCode.ERROR, error.message)
        name = "CANCELLED" if code is Code.CANCELED else code.name
        self.span.set_attribute("rpc.response.status_code", name)
        self.span.end()


class KeepAliveCall(TracedCall):
    """A keep-alive stream with one span per renewal. Responses are sent in request order."""

    def __init__(self, call: Call, span: Span, start_span: StartSpan) -> None:
        super().__init__(call, span)
        self._start_span = start_span
        self._renewals: deque[Span] = deque()

    def receive(self, data: bytes) -> None:
        """Start the span of a renewal."""
        try:
            request = decode_request(pb.LeaseKeepAliveRequest, data)
        except DecodeError:
            pass  # the service will fail the RPC
        else:
            self._renewals.append(self._start_span("lease_renew", {"id": request.ID}))
        super().receive(data)

    def send(self, message: bytes) -> None:
        """End the span of the oldest renewal."""
        self._renewals.popleft().end()
        super().send(message)

    def ended(self, error: RpcError | None) -> None:
        """End the span of the failed renewal. Later renewals are not traced, since etcd never starts them."""
        if self._renewals:
            self._renewals.popleft().end()


class WatchCall(TracedCall):
    """A watch stream with one span per watch. A span ends when its watch is canceled or the stream ends."""

    def __init__(self, call: Call, span: Span, start_span: StartSpan) -> None:
        super().__init__(call, span)
        self._start_span = start_span
        self._new: Span | None = None
        """The span of a watch whose creation is not confirmed yet."""
        self._watches: dict[int, Span] = {}

    def receive(self, data: bytes) -> None:
        """Start or end the span of a watch. This relies on the service responding synchronously."""
        try:
            request = decode_request(pb.WatchRequest, data)
        except DecodeError:
            request = pb.WatchRequest()  # the service will fail the RPC
        if request.HasField("create_request"):
            self._new = self._start_span("watch", watch_attributes(request.create_request))
        super().receive(data)
        self._new = None
        if request.HasField("cancel_request"):
            span = self._watches.pop(request.cancel_request.watch_id, None)
            if span is not None:
                span.end()

    def send(self, message: bytes) -> None:
        """Keep the span of a created watch. As in etcd, a rejected watch's span is never exported."""
        if self._new is not None:
            response = pb.WatchResponse.FromString(message)
            if response.created and not response.canceled:
                self._watches[response.watch_id] = self._new
        super().send(message)

    def ended(self, error: RpcError | None) -> None:
        """End the spans of all watches."""
        for span in self._watches.values():
            span.end()


def watch_attributes(request: pb.WatchCreateRequest) -> dict[str, str | int | bool]:
    return {
        "key": text(request.key or b"\0"),
        "range_end": "" if request.range_end == b"\0" else text(request.range_end),
        "start_rev": request.start_revision,
        "progress_notify": request.progress_notify,
        "prev_kv": request.prev_kv,
        "fragment": request.fragment,
    }


def text(key: bytes) -> str:
    """Decode a key for use as a span attribute, replacing invalid bytes.

    OTLP strings must be UTF-8. etcd loses a whole batch of spans if one contains invalid bytes.
    """
    return key.decode("utf-8", "replace")
