"""The request, body and response objects that handlers use, shared by HTTP/1.1 and HTTP/2."""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterable, Mapping
from copy import copy
from io import BytesIO
from typing import Any, Final, NoReturn
from urllib.parse import parse_qs, unquote

from mypy_extensions import mypyc_attr

from etcdpy.foundation.addresses import join_host_port
from etcdpy.net.http1.limits import BODY_STEP_BYTES

type Handler = Callable[[Request], Awaitable[Response | None]]

TEXT: Final = "text/plain; charset=utf-8"
# Approximate memory of the objects of a header field.
FIELD_BYTES: Final = 192
# Body pieces are joined up to this size, because each object takes more memory than a few bytes.
JOINED_BYTES_MAX: Final = 1024


@mypyc_attr(native_class=False)
class BodyError(Exception):
    """The request body cannot be read. `status` is sent if the handler does not catch the error."""

    status = 400


@mypyc_attr(native_class=False)
class BodyTooLarge(BodyError):
    """The body is larger than the handler accepts. The argument is its size."""

    status = 413

    def __str__(self) -> str:
        return "request body too large"


@mypyc_attr(native_class=False)
class BodyTooSlow(BodyError):
    """The body did not arrive in time."""

    status = 408


class Response:
    """A complete response."""

    __slots__ = ("body", "headers", "status")

    def __init__(
        self,
        status: int = 200,
        body: bytes | str = b"",
        content_type: str = TEXT,
        headers: Mapping[str, str] | None = None,
    ) -> None:
        self.status = status
        self.body = body.encode() if isinstance(body, str) else body
        self.headers: dict[str, str] = {"Content-Type": content_type} if body else {}
        if headers:
            self.headers.update(headers)


class Body:
    """A request body, which can be read while it is still arriving.

    Args:
        length: the value of Content-Length, or None if the length is unknown.
        on_wait: called when the handler waits for more bytes.
    """

    __slots__ = (
        "_error",
        "_on_wait",
        "_pieces",
        "_waiter",
        "buffered_bytes",
        "is_complete",
        "kept_bytes",
        "length",
        "read_since",
    )

    def __init__(self, length: int | None, on_wait: Callable[[], None]) -> None:
        self.length = length
        self.is_complete = False
        self.buffered_bytes = 0
        self.kept_bytes = 0
        """The bytes that the handler has read and still holds. A caller of `read_some` must set this."""
        self.read_since: float | None = None
        """Event loop time at which the handler began to wait for the next `BODY_STEP_BYTES`."""
        self._on_wait = on_wait
        self._pieces: list[bytes] = []
        self._error: Exception | None = None
        self._waiter: asyncio.Future[None] | None = None

    # Methods called by the connection.

    def feed(self, data: bytes) -> None:
        if self._pieces and len(self._pieces[-1]) + len(data) <= JOINED_BYTES_MAX:
            self._pieces[-1] += data
        else:
            self._pieces.append(data)
        self.buffered_bytes += len(data)
        self._wake()

    def end(self) -> None:
        """Mark the body as complete."""
        self.is_complete = True
        self._wake()

    def fail(self, error: Exception) -> None:
        """Make the handler's reads raise `error`, unless the body is already complete."""
        if not self.is_complete and self._error is None:
            self._error = error
            self._wake()

    def discard(self) -> None:
        """Free the unread bytes of a closed connection. Reads fail, even if the body was complete."""
        self._pieces.clear()
        self.buffered_bytes = 0
        self.is_complete = False
        self.fail(ConnectionResetError("the connection was closed"))

    def _wake(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    # Methods called by the handler.

    async def read_some(self) -> bytes:
        """Wait for data, and return all bytes received since the last call. Return b"" at the end.

        Raises:
            BodyError: the body is malformed or incomplete.
            ConnectionError: the client has disconnected.
        """
        while not self._pieces:
            if self._error is not None:
                raise copy(self._error)  # raise a copy: a stored traceback would form a reference cycle
            if self.is_complete:
                return b""
            self._waiter = asyncio.get_running_loop().create_future()
            self._on_wait()
            await self._waiter
        data = self._pieces[0] if len(self._pieces) == 1 else b"".join(self._pieces)
        self._pieces.clear()
        self.buffered_bytes = 0
        return data

    async def read(self, size_max: int) -> bytes:
        """Return the whole body.

        Raises:
            BodyTooLarge: the body has more than `size_max` bytes.
            BodyTooSlow: the body arrives more slowly than `HttpLimits.body_seconds` allows.
            BodyError, ConnectionError: see `read_some`.
        """
        if self.length is not None and self.length > size_max:
            self._fail_too_large(self.length)
        if self.is_complete and self.buffered_bytes <= size_max:
            self.kept_bytes = self.buffered_bytes
            return await self.read_some()
        self.read_since = asyncio.get_running_loop().time()
        whole = BytesIO()
        size = 0
        while data := await self.read_some():
            whole.write(data)
            if size % BODY_STEP_BYTES + len(data) >= BODY_STEP_BYTES:
                self.read_since = asyncio.get_running_loop().time()
            size += len(data)
            self.kept_bytes = size
            data = b""  # keep no copy while waiting for more
            if size > size_max:
                self._fail_too_large(size)
        self.read_since = None
        return whole.getvalue()

    def _fail_too_large(self, size: int) -> NoReturn:
        self.fail(BodyTooLarge(size))
        raise BodyTooLarge(size)

    @property
    def has_failed(self) -> bool:
        """Whether reading the body has failed, so that the rest of it will not be read."""
        return self._error is not None


@mypyc_attr(allow_interpreted_subclasses=True)
class Request(ABC):
    """An HTTP request, with methods for sending its response. Each HTTP version has a subclass.

    Attributes:
        headers: the first value of each header, keyed by lower-case name.
        transport: the connection's transport, which provides addresses and certificates.
        extra_headers: headers added to any response to this request.
        status: the response status, or 0 until the response has started.
        on_half_close: called when the client has closed its side of the connection, or the whole connection.
    """

    __slots__ = (
        "body",
        "extra_headers",
        "headers",
        "method",
        "on_half_close",
        "path",
        "query_string",
        "raw_path",
        "status",
        "target",
        "transport",
    )

    def __init__(
        self,
        method: str,
        target: str,
        headers: dict[str, str],
        body: Body,
        transport: asyncio.BaseTransport | None,
    ) -> None:
        self.method = method
        self.target = target
        self.headers = headers
        self.body = body
        self.transport = transport
        rest = target
        if not target.startswith("/") and "://" in target:
            rest = "/" + target.partition("://")[2].partition("/")[2]
        self.raw_path, _, self.query_string = rest.partition("?")
        self.path = unquote(self.raw_path) if "%" in self.raw_path else self.raw_path
        self.extra_headers: Mapping[str, str] = {}
        self.status = 0
        self.on_half_close: Callable[[], object] | None = None

    @property
    def query(self) -> dict[str, list[str]]:
        """The parsed query parameters."""
        return parse_qs(self.query_string, keep_blank_values=True) if self.query_string else {}

    @property
    def host(self) -> str:
        """The requested host.

        A URL in the request line takes precedence over the Host header (RFC 9112, section 3.2.2).
        """
        if self.target.startswith("/") or "://" not in self.target:
            return self.headers.get("host", "")
        return self.target.partition("://")[2].partition("/")[0]

    def get_extra_info(self, name: str) -> Any:
        """Return information about the connection, like `asyncio.BaseTransport.get_extra_info`."""
        return None if self.transport is None else self.transport.get_extra_info(name)

    @property
    def has_unread_input(self) -> bool:
        """Whether the server is behind in reading a connection that can cancel single requests."""
        return False

    @property
    def waited_s(self) -> float:
        """How long ago, at least, the client sent this request."""
        return 0.0

    @property
    def is_abandoned(self) -> bool:
        """Whether the client no longer waits for the response."""
        return self.transport is not None and self.transport.is_closing()

    @property
    def is_secure(self) -> bool:
        """Whether the connection uses TLS."""
        return self.get_extra_info("sslcontext") is not None

    @property
    def is_from_browser(self) -> bool:
        """Whether a web page may have caused this request, and may be able to read the response.

        A page's GET to its own origin has no Origin header. It does have Accept-Language, which a page cannot
        remove. Node's `fetch` sends that too, but adds Sec-Fetch-Mode. Browsers add that header only over TLS
        and for `localhost` or a loopback address, where the origin cannot be another site.
        Chromium's headless shell sends no language, but its User-Agent, which a page cannot change, names it.
        """
        headers = self.headers
        is_browser = "accept-language" in headers or "HeadlessChrome/" in headers.get("user-agent", "")
        return "origin" in headers or (is_browser and "sec-fetch-mode" not in headers)

    @property
    def remote(self) -> str:
        """IP address of the client, empty for a unix socket."""
        peer = self.get_extra_info("peername")
        return str(peer[0]) if isinstance(peer, tuple) else ""

    @property
    def peer(self) -> str:
        """Address and port of the client, for logs."""
        peer = self.get_extra_info("peername")
        return join_host_port(peer[0], peer[1]) if isinstance(peer, tuple) else "unix"

    def reply(self, response: Response) -> None:
        """Send a complete response."""
        self.status = response.status
        self._send_head(response.status, {**response.headers, **self.extra_headers}, response.body)

    async def start_response(self, headers: Mapping[str, str]) -> None:
        """Start a successful response whose body is sent in pieces."""
        self.status = 200
        self._send_head(200, {**headers, **self.extra_headers}, None)

    async def write(self, *pieces: bytes) -> None:
        """Send pieces of the body, then wait until the write buffer has drained."""
        self.send(*pieces)
        await self.drain()

    async def write_in_parts(self, parts: list[bytes]) -> None:
        """Like `write`, for one large piece split into parts. Yields to the event loop between parts."""
        for part in parts:
            self.send(part)  # do not drain yet: the limits on unread data count only what has been written
            await asyncio.sleep(0)
        await self.drain()

    @abstractmethod
    def _send_head(self, status: int, headers: Mapping[str, str], body: bytes | None) -> None:
        """Send the status, headers and body. `body` is None if the body will be streamed."""

    @abstractmethod
    def send(self, *pieces: bytes) -> None:
        """Send pieces of the body. HTTP/1.1 sends each one as a chunk."""

    @abstractmethod
    def end(self) -> None:
        """End a response that was sent in pieces."""

    @abstractmethod
    def abort(self) -> None:
        """Abort the response so that the client can detect that it is incomplete."""

    @abstractmethod
    async def drain(self) -> None:
        """Wait until most of the response has been sent.

        Raises:
            ConnectionError: the client has disconnected.
        """


def head_bytes(target: str, fields: Iterable[tuple[str, str]]) -> int:
    """Return the approximate memory of a request's target and headers, with the copies that handlers make."""
    copies = 6 if "%" in target else 2  # a decoded character takes up to four bytes
    size = copies * len(target)
    for name, value in fields:
        size += 2 * (len(name) + len(value)) + FIELD_BYTES
    return size


async def run_handler(request: Request, handler: Handler, report: Callable[[Exception], None]) -> None:
    """Run the handler of a request and send its response. Unexpected exceptions are passed to `report`."""
    try:
        response = await handler(request)
        if response is not None:
            request.reply(response)
        elif request.status:
            request.end()
        else:
            request.abort()
        await request.drain()
    except ConnectionError:
        request.abort()  # the client has disconnected
    except BodyError as error:
        _fail(request, Response(error.status, f"{error}\n"))
    except Exception as fault:  # noqa: BLE001  # one request fails, the server goes on
        report(fault)
        _fail(request, Response(500, "Internal Server Error\n"))


def _fail(request: Request, response: Response) -> None:
    if request.status:
        request.abort()
    else:
        request.reply(response)
