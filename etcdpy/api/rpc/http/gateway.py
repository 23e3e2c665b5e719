"""The JSON gateway, which serves etcd's gRPC methods as POST requests under `/v3/`.

Each request becomes an in-process `Call` on the gRPC router, so the gateway and gRPC share services and
checks. Behaviour and error bodies match etcd 3.6; `docs/compatibility.md` lists the differences from 3.5.

A unary response is one JSON object. A response stream is chunked, with one `{"result":...}` line per message.
A request stream is a sequence of JSON objects, and the client receives responses while it is still sending.
Unread responses count as `pending_bytes`, and backpressure applies as it does in gRPC.
"""

import asyncio
import json
from collections.abc import Iterator
from functools import partial
from time import perf_counter
from typing import TYPE_CHECKING, Any, Final

from etcdpy.api.rpc.grpc.errors import Code, RpcError, message_too_large
from etcdpy.api.rpc.grpc.request_headers import parse_timeout
from etcdpy.api.rpc.grpc.router import Method, Router, RpcType
from etcdpy.api.rpc.http.gateway_call import WHOLE_MESSAGE_COPIES, GatewayCall
from etcdpy.api.rpc.http.gateway_json import (
    STEP_BYTES,
    JsonSplitter,
    MalformedJson,
    decode,
    encode_in_steps,
    to_json,
)
from etcdpy.api.rpc.http.gateway_range import RangeJson
from etcdpy.api.rpc.http.gateway_routes import ROUTES
from etcdpy.api.rpc.http.gateway_websocket import WebSocketCall, browser_token
from etcdpy.api.rpc.http.multiplexed import client_of
from etcdpy.net.http1.http1_request import Http1Request
from etcdpy.net.http1.messages import BodyTooLarge, Request, Response
from etcdpy.net.http1.responses import JSON
from etcdpy.proto import election_pb2, lock_pb2, rpc_pb2
from etcdpy.server.interfaces.scheduler import SLICE_S

if TYPE_CHECKING:
    from google.protobuf.descriptor import FileDescriptor
    from google.protobuf.message import Message

PREFIX: Final = "/v3/"
# The path prefix that etcd used before 3.4. We still serve it.
OLD_PREFIX: Final = "/v3beta/"
# Allowed JSON bytes per protobuf byte. Base64 adds a third, and some clients add line breaks.
JSON_PER_BYTE: Final = 2
# Maximum number of JSON values per message, estimated by counting commas. Each value takes about a
# microsecond to parse. A Txn within the usual limits contains fewer than a tenth as many values.
VALUES_MAX: Final = 100_000
# A large `--max-txn-ops` raises that limit. A Txn has three lists, whose items have at most 16 fields each.
VALUES_PER_TXN_OP: Final = 3 * 16
# Maximum bytes of JSON produced in one scheduler step.
SLICE_BYTES: Final = 256 * 1024
# If a streamed response fails, we write an error text and abort the connection. The abort discards the write
# buffer, which may still hold that text. So this many spaces follow the text, to push it out of the buffer.
ERROR_PADDING_BYTES: Final = 96 * 1024
# Watchers of the same keys get the same messages. A route keeps this many short ones with their JSON.
KEPT_LINES_MAX: Final = 128
KEPT_MESSAGE_BYTES_MAX: Final = 4096

HTTP_STATUS: Final = {
    Code.OK: 200,
    Code.CANCELED: 499,
    Code.UNKNOWN: 500,
    Code.INVALID_ARGUMENT: 400,
    Code.DEADLINE_EXCEEDED: 504,
    Code.NOT_FOUND: 404,
    Code.ALREADY_EXISTS: 409,
    Code.PERMISSION_DENIED: 403,
    Code.RESOURCE_EXHAUSTED: 429,
    Code.FAILED_PRECONDITION: 400,
    Code.ABORTED: 409,
    Code.OUT_OF_RANGE: 400,
    Code.UNIMPLEMENTED: 501,
    Code.INTERNAL: 500,
    Code.UNAVAILABLE: 503,
    Code.DATA_LOSS: 500,
    Code.UNAUTHENTICATED: 401,
}

_FROM_GRPC: Final = {"Grpc-Metadata-Content-Type": "application/grpc"}
# By default, nginx holds a response back until its buffer is full, so a watch would seem to hang.
_STREAM_HEADERS: Final = {"Content-Type": JSON, **_FROM_GRPC, "X-Accel-Buffering": "no"}
_METADATA_PREFIX: Final = "grpc-metadata-"
# Standard HTTP headers are passed on with a prefix, so that they are not mistaken for gRPC metadata.
_HTTP_HEADERS: Final = frozenset(
    (
        *("accept", "accept-charset", "accept-language", "accept-ranges", "authorization", "cache-control"),
        *("content-type", "cookie", "date", "expect", "from", "host", "if-match", "if-modified-since"),
        *("if-none-match", "if-schedule-tag-match", "if-unmodified-since", "max-forwards", "origin"),
        *("pragma", "referer", "user-agent", "via", "warning"),
    )
)


class Route:
    """A gateway route: a gRPC method with its request and response types."""

    def __init__(self, method: Method, request_type: type[Message], response_type: type[Message]) -> None:
        self.method = method
        self.request_type = request_type
        self.response_type = response_type
        self._lines: dict[bytes, bytes] = {}

    def line_of(self, message: bytes) -> bytes:
        """Return the line for a message of a stream. The message must have at most `STEP_BYTES`."""
        line = self._lines.get(message)
        if line is None:
            line = b'{"result":%b}\n' % to_json(self.response_type, message)
            if len(message) <= KEPT_MESSAGE_BYTES_MAX:
                if len(self._lines) >= KEPT_LINES_MAX:
                    self._lines.clear()
                self._lines[message] = line
        return line


class Gateway:
    """The JSON gateway, which serves requests under `/v3/`."""

    def __init__(self, router: Router, receive_bytes_max: int, txn_ops_max: int = 0) -> None:
        self._router = router
        self._values_max = max(VALUES_MAX, VALUES_PER_TXN_OP * txn_ops_max)
        self._receive_bytes_max = receive_bytes_max
        self.message_bytes_max = JSON_PER_BYTE * receive_bytes_max
        self._routes = dict(_routes(router))

    @property
    def paths(self) -> list[str]:
        return list(self._routes)

    def serves(self, path: str) -> bool:
        """Return whether a path belongs to the gateway."""
        return path.startswith((PREFIX, OLD_PREFIX))

    async def handle(self, request: Request) -> Response | None:
        """Run the RPC for an HTTP request and send its response."""
        path = request.path
        if path.startswith(OLD_PREFIX):
            path = PREFIX + path.removeprefix(OLD_PREFIX)
        route = self._routes.get(path)
        if route is None:
            return rpc_error_response(RpcError(Code.NOT_FOUND, "Not Found"))
        if isinstance(request, Http1Request) and request.is_upgrade:
            return await self._handle_websocket(request, route)
        if request.method != "POST":
            return rpc_error_response(RpcError(Code.UNIMPLEMENTED, "Method Not Allowed"))
        try:
            timeout_s = _parse_timeout(request.headers)
        except RpcError as error:
            return rpc_error_response(error)
        call = self._new_call(request, route, metadata_of(request.headers))
        try:
            data = b""
            if route.method.kind is not RpcType.BIDI_STREAM:
                try:
                    data = await self._receive(request, route, call)
                except RpcError as error:
                    return rpc_error_response(error)
            if timeout_s is not None:
                call.deadline = asyncio.get_running_loop().time() + timeout_s - request.waited_s
            call.start_deadline()
            # A half-close may be a disconnect, so a watch or a lock must not wait forever after it.
            request.on_half_close = call.cancel_soon
            if route.response_type is rpc_pb2.RangeResponse:
                call.range_json = RangeJson()
            if not call.closed:
                self.start_call(route, call, data)
            if route.method.kind is RpcType.UNARY:
                return await self._respond_unary(request, route, call)
            call.copies = WHOLE_MESSAGE_COPIES
            return await self._respond_stream(request, route, call)
        finally:
            call.release()

    def _new_call(self, request: Request, route: Route, metadata: dict[str, str]) -> GatewayCall:
        """Create the `GatewayCall` for an HTTP request."""
        client = client_of(request, self._router.backpressure)
        call = GatewayCall(route.method.path, metadata, request.peer, None, client)
        call.connection = request.transport
        call.http_request = request
        return call

    async def _receive(self, request: Request, route: Route, call: GatewayCall) -> bytes:
        """Read the request body and return it as a serialized protobuf message. Raises RpcError."""
        body = request.body
        size_max = self.message_bytes_max
        if not body.is_complete and (body.length or 0) <= size_max:
            await call.wait_to_receive(size_max if body.length is None else body.length)
        try:
            data = self.decode_request(route, await body.read(size_max))
        except BodyTooLarge as error:
            raise message_too_large(error.args[0], size_max) from None
        call.received(len(data))
        return data

    def start_call(self, route: Route, call: GatewayCall, data: bytes) -> None:
        """Invoke the service."""
        version = call.metadata.get("client-api-version")
        call.counts = self._router.metrics.counts(route.method, version)
        if self._router.clock is not None:
            call.clock = self._router.clock
        self._router.start(route.method, call, data)

    async def _handle_websocket(self, request: Http1Request, route: Route) -> Response | None:
        metadata = metadata_of(request.headers)
        token = browser_token(request)
        if token is not None:
            metadata.setdefault("authorization", token)
        call = self._new_call(request, route, metadata)
        call.copies = WHOLE_MESSAGE_COPIES
        try:
            return await WebSocketCall(self, route, call).run(request)
        finally:
            call.release()

    def decode_request(self, route: Route, text: bytes) -> bytes:
        """Convert a request from JSON to protobuf bytes. Raises RpcError."""
        if text.count(b",") > self._values_max:
            raise RpcError(Code.INVALID_ARGUMENT, f"a message may have {self._values_max} values at most")
        message = route.request_type()
        try:
            decode(text, message)
        except MalformedJson as error:
            raise _invalid_argument(error) from None
        data = message.SerializeToString()
        if len(data) > self._receive_bytes_max:
            raise message_too_large(len(data), self._receive_bytes_max)
        return data

    async def encode_response(self, route: Route, call: GatewayCall, message: bytes) -> list[bytes]:
        """Convert a response from protobuf bytes to slices of JSON."""
        if len(message) <= STEP_BYTES:
            return [to_json(route.response_type, message)]
        steps = encode_in_steps(route.response_type, message, 0, len(message))
        pieces: list[bytes] = []
        is_last = False
        while not is_last:
            piece, is_last = await self._next_slice(call, steps, len(message))
            if piece:
                pieces.append(piece)
        return pieces

    def _next_slice(
        self, call: GatewayCall, steps: Iterator[bytes], size: int
    ) -> asyncio.Future[tuple[bytes, bool]]:
        """Encode a slice of JSON, which may be empty, in a scheduler step. The result is (slice, is_last)."""
        encoded: asyncio.Future[tuple[bytes, bool]] = asyncio.get_running_loop().create_future()
        call.client.add_step(self._router.work, partial(_encode_slice, steps, encoded), size)
        return encoded

    def encode_error(self, status: RpcError) -> bytes:
        """Return an error as JSON."""
        return _status_body(status)

    async def _respond_unary(self, request: Request, route: Route, call: GatewayCall) -> Response | None:
        while not call.closed and not call.is_converted:
            await call.wait_for_output()
        if call.is_converted:
            await _write_converted(request, call)
            return None
        status = call.status
        if status.code is not Code.OK:
            return rpc_error_response(status)
        (message,) = call.take_messages()
        if len(message) <= STEP_BYTES:
            return Response(200, to_json(route.response_type, message), JSON, _FROM_GRPC)
        steps = encode_in_steps(route.response_type, message, 0, len(message))
        is_last = False
        while not is_last:
            piece, is_last = await self._next_slice(call, steps, len(message))
            if not piece:
                continue
            if not request.status:
                if is_last:
                    return Response(200, piece, JSON, _FROM_GRPC)
                await request.start_response({"Content-Type": JSON, **_FROM_GRPC})
            await request.write(piece)
        return None

    async def _respond_stream(self, request: Request, route: Route, call: GatewayCall) -> Response | None:
        reader = None
        if route.method.kind is RpcType.BIDI_STREAM:
            reader = asyncio.create_task(self._read_stream(request, route, call))
        try:
            return await self._write_stream(request, route, call)
        finally:
            if reader is not None and reader.cancel():
                await asyncio.gather(reader, return_exceptions=True)

    async def _write_stream(self, request: Request, route: Route, call: GatewayCall) -> Response | None:
        while True:
            messages = call.take_messages()
            if messages:
                if not request.status:
                    await request.start_response(_STREAM_HEADERS)
                await self._write_results(request, route, call, messages)
                call.mark_written(messages)
            elif call.closed:
                break
            else:
                await call.wait_for_output()
        status = call.status
        last = b"" if status.code is Code.OK else b'{"error":%b}\n' % _status_body(status)
        if not request.status:
            return Response(HTTP_STATUS[status.code], last, JSON)
        if last:
            await request.write(last)
        return None

    async def _write_results(
        self, request: Request, route: Route, call: GatewayCall, messages: list[bytes]
    ) -> None:
        """Write one JSON line per stream message, batching short lines into a single write."""
        lines: list[bytes] = []
        for message in messages:
            if len(message) <= STEP_BYTES:
                lines.append(route.line_of(message))
                continue
            slices = await self.encode_response(route, call, message)
            if len(slices) == 1:
                lines.append(b'{"result":%b}\n' % slices[0])
                continue
            if lines:
                request.send(*lines)
                lines = []
            await request.write_in_parts([b'{"result":', *slices, b"}\n"])
        if lines:
            await request.write(*lines)

    async def _read_stream(self, request: Request, route: Route, call: GatewayCall) -> None:
        """Read the client's request stream and pass each message to the service.

        A malformed first message fails the RPC. A later malformed message is treated as the end of the
        stream.
        """
        splitter = JsonSplitter(self.message_bytes_max)
        has_received = False
        try:
            while not call.closed:
                chunk = await request.body.read_some()
                if not chunk:
                    if not splitter.is_empty:
                        raise MalformedJson("unexpected EOF")
                    break
                request.body.kept_bytes = splitter.held_bytes + 2 * len(chunk)
                for text in splitter.feed(chunk):
                    data = self.decode_request(route, text)
                    await call.wait_readable()
                    has_received = True
                    call.receive(data)
                    # One message per iteration of the event loop. After the last one, a pause would split the
                    # response to a keep-alive into two writes.
                    if request.body.buffered_bytes or not (request.body.is_complete and splitter.is_empty):
                        await asyncio.sleep(0)
                chunk = b""  # keep no copy while waiting for more
                request.body.kept_bytes = splitter.held_bytes
        except (MalformedJson, RpcError) as error:
            if not has_received:
                call.abort(error if isinstance(error, RpcError) else _invalid_argument(error))
                return
        call.half_close()


async def _write_converted(request: Request, call: GatewayCall) -> None:
    """Stream a large Range response as JSON. On failure, write the error and abort the response.

    The status 200 has been sent. So the body is left invalid and unterminated, which no client can miss.
    """
    await request.start_response({"Content-Type": JSON, **_FROM_GRPC})
    while not call.closed or call.status.code is Code.OK:
        if pieces := call.take_messages():
            await request.write(*pieces)
            call.mark_written(pieces)
        elif call.closed:
            return
        else:
            await call.wait_for_output()
    await request.write(b'\n{"error":%b}\n' % _status_body(call.status), b" " * ERROR_PADDING_BYTES)
    raise ConnectionAbortedError(call.status.message)


def _encode_slice(steps: Iterator[bytes], encoded: asyncio.Future[tuple[bytes, bool]]) -> None:
    """Encode the next JSON slice and resolve `encoded` with (slice, is_last), unless it is cancelled."""
    if encoded.done():
        return
    pieces: list[bytes] = []
    size = 0
    until = perf_counter() + SLICE_S
    try:
        for piece in steps:
            pieces.append(piece)
            size += len(piece)
            if size >= SLICE_BYTES or perf_counter() >= until:
                encoded.set_result((b"".join(pieces), False))
                return
        encoded.set_result((b"".join(pieces), True))
    except Exception as error:  # noqa: BLE001  # raised in the task of the request
        encoded.set_exception(error)


def metadata_of(headers: dict[str, str]) -> dict[str, str]:
    """Convert HTTP headers, keyed by lower-case name, into gRPC metadata."""
    metadata: dict[str, str] = {}
    for name, value in headers.items():
        if name == "authorization":
            metadata.setdefault(name, value)
        if name.startswith(_METADATA_PREFIX):
            metadata.setdefault(name.removeprefix(_METADATA_PREFIX), value)
        elif name in _HTTP_HEADERS:
            metadata.setdefault(f"grpcgateway-{name}", value)
    return metadata


def _parse_timeout(headers: dict[str, str]) -> float | None:
    text = headers.get("grpc-timeout")
    if text is None:
        return None
    timeout_s = parse_timeout(text)
    if timeout_s is None:
        raise RpcError(Code.INVALID_ARGUMENT, f"invalid grpc-timeout: {text}")
    return timeout_s or None  # as in etcd, zero means no timeout


def _invalid_argument(error: MalformedJson) -> RpcError:
    return RpcError(Code.INVALID_ARGUMENT, str(error))


def rpc_error_response(status: RpcError) -> Response:
    """Return the HTTP response for a failed RPC's status."""
    headers = {"WWW-Authenticate": status.message} if status.code is Code.UNAUTHENTICATED else None
    return Response(HTTP_STATUS[status.code], _status_body(status), JSON, headers)


def _status_body(status: RpcError) -> bytes:
    fields: dict[str, Any] = {"code": int(status.code), "message": status.message}
    return json.dumps(fields, ensure_ascii=False, separators=(",", ":")).encode("utf-8", "replace")


def _routes(router: Router) -> Iterator[tuple[str, Route]]:
    files: tuple[FileDescriptor, ...] = (rpc_pb2.DESCRIPTOR, lock_pb2.DESCRIPTOR, election_pb2.DESCRIPTOR)
    services: dict[str, Any] = {
        service.full_name: service for file in files for service in file.services_by_name.values()
    }
    for grpc_path, paths in ROUTES.items():
        service_name, _, method_name = grpc_path[1:].partition("/")
        types = services[service_name].methods_by_name[method_name]
        method = router.method(grpc_path)
        assert method is not None, f"no service has {grpc_path}"
        route = Route(method, types.input_type._concrete_class, types.output_type._concrete_class)
        for path in paths:
            yield PREFIX + path, route
