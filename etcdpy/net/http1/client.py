"""An HTTP/1.1 client for requests to peers, with a connection pool, timeouts and streamed responses.

It is written by hand, on the parser that the server uses too. `http.client` blocks, and aiohttp added 230 ms
to each start of a member. Raft's streams also need what such libraries do not offer: a callback that gets the
bytes as they arrive, without a task switch for each message.
"""

import asyncio
import ssl
from collections import Counter, defaultdict, deque
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import suppress
from functools import partial
from math import inf
from typing import Any, NamedTuple

from httptools import HttpParserError, HttpResponseParser

from etcdpy.foundation.systems.sockets import check_unix_sockets, connect_timeout, error_reason
from etcdpy.net.dialing import dial
from etcdpy.net.http1.flow_control import FlowControl
from etcdpy.net.http1.listening import enable_keepalive
from etcdpy.net.tls.alerts import explain
lazy from etcdpy.net.tls.contexts import ReloadingContext
lazy from etcdpy.net.tls.settings import Setup

# A callback that receives the response headers and returns a callback for the body bytes.
type OnHeaders = Callable[[Mapping[str, str]], Callable[[bytes], None] | None]

CONNECT_SECONDS = 2.0
# The time that a stream gets to read its socket once more before it fails for silence.
LAST_READ_SECONDS = 0.002
RESPONSE_BYTES_MAX = 16 * 1024 * 1024
HEAD_BYTES_MAX = 64 * 1024
# An etcd leader takes one forwarded lease renewal per request, and HTTP/1.1 runs one request at a time on a
# connection. A smaller pool would close most connections after each burst of renewals, and dial them again
# for the next. So it keeps as many per server as `api.peer.forwarded_calls` may use at once.
IDLE_CONNECTIONS_MAX = 1024
# Idle connections beyond this number are closed after `IDLE_SECONDS` without use.
IDLE_CONNECTIONS_MIN = 8
IDLE_SECONDS = 10.0
# HTTP methods without side effects, which are safe to retry (RFC 9110, section 9.2.1).
SAFE_METHODS = frozenset({"GET"})


class HttpError(ConnectionError):
    """The response is not valid HTTP, or too large."""


class ClientResponse(NamedTuple):
    """A complete response. Header names are in lower case."""

    status: int
    headers: Mapping[str, str]
    body: bytes

    @property
    def text(self) -> str:
        """The body as text, for logging error responses."""
        return self.body.decode("utf-8", "replace").strip()


class HttpClient:
    """Sends requests to URLs with the schemes http, https, unix and unixs.

    Args:
        tls: TLS context for https and unixs; the default trusts the system's certificate authorities.
        local_address: local address of the connections.
    """

    def __init__(self, tls: ssl.SSLContext | None = None, local_address: str | None = None) -> None:
        self._tls = tls
        self._local_address = local_address
        self._idle: defaultdict[str, deque[_ClientConnection]] = defaultdict(deque)
        self._failed_urls: set[str] = set()
        self._dials: Counter[str] = Counter()
        self._open: dict[_ClientConnection, None] = {}  # an ordered set keeps simulations deterministic
        self._streams: list[_ClientConnection] = []

    async def request(
        self,
        method: str,
        url: str,
        path: str,
        body: bytes = b"",
        headers: Mapping[str, str] | None = None,
        *,
        seconds: float,
        bytes_max: int | None = None,
    ) -> ClientResponse:
        """Send a request and return the complete response.

        `bytes_max` limits the response size and defaults to `RESPONSE_BYTES_MAX`. If a pooled connection
        closes without a response, the server may or may not have handled the request. Only a GET is retried
        in that case, because a POST may carry a client's write.

        Raises:
            OSError: the request failed, or no response arrived within `seconds` (TimeoutError).
        """
        data = _head(method, url, path, headers or {}, len(body)) + body
        try:
            async with asyncio.timeout(seconds):
                while True:
                    connection, is_new = await self._connect(url)
                    try:
                        response = await connection.request(data, bytes_max or RESPONSE_BYTES_MAX)
                        self._failed_urls.discard(url)
                        return response
                    except ConnectionError:
                        if is_new or connection.status or method not in SAFE_METHODS:
                            raise
                    finally:
                        self._release(url, connection)
        except OSError as error:
            self._failed_urls.add(url)
            if isinstance(error, TimeoutError) and not str(error):
                raise TimeoutError(f"no response from {url}{path} within {seconds:g} s") from error
            raise

    @property
    def transports(self) -> list[asyncio.Transport]:
        """All open connections."""
        return [connection.transport for connection in self._open]

    def has_failed(self, url: str) -> bool:
        """Return whether the last `request` to a URL got no response."""
        return url in self._failed_urls

    def spare_connections(self, url: str) -> int:
        """Return the number of idle connections to a URL, minus the number currently being opened."""
        return len(self._idle[url]) - self._dials[url]

    def has_idle_connection(self, url: str) -> bool:
        """Return whether a request to a URL would need no new connection."""
        return any(not connection.transport.is_closing() for connection in self._idle[url])

    def postpone_timeouts(self, before: float) -> None:
        """Restart the streams' timers that would fire before this time, so that they wake nothing in vain."""
        for connection in self._streams:
            if connection.silence_check_at < before:
                connection.check_silence()

    async def upload(
        self,
        url: str,
        path: str,
        body: AsyncIterator[bytes],
        size: int,
        headers: Mapping[str, str],
        *,
        piece_seconds: float,
        response_seconds: float,
    ) -> ClientResponse:
        """POST a large body of `size` bytes.

        Raises:
            OSError: the body could not be sent, or there was no response.
        """
        connection, _ = await self._connect(url, is_new=True)
        try:
            connection.expect_response(None)
            connection.transport.write(_head("POST", url, path, headers, size))
            async for piece in body:
                if connection.completed.done():
                    break  # the server has rejected the request before the end of the body
                connection.transport.write(piece)
                async with asyncio.timeout(piece_seconds):
                    await connection.drain()
            async with asyncio.timeout(response_seconds):
                await connection.completed
            return connection.response()
        finally:
            connection.abort()

    async def stream(
        self,
        url: str,
        path: str,
        headers: Mapping[str, str],
        on_headers: OnHeaders,
        *,
        silence_seconds: float,
    ) -> ClientResponse:
        """Send a GET request and pass the streamed response body to a callback as it arrives.

        Args:
            on_headers: called with the headers of a 200 response. Returns the callback for the body bytes, or
                None to end the stream. An exception in either callback ends the stream and is raised here.
            silence_seconds: the stream fails if the server sends nothing for this long.

        Raises:
            OSError: the stream was interrupted.
        """
        connection, _ = await self._connect(url, is_new=True)
        self._streams.append(connection)
        try:
            connection.expect_response(on_headers)
            connection.transport.write(_head("GET", url, path, headers, 0))
            await connection.wait_completed(silence_seconds)
            return connection.response()
        finally:
            self._streams.remove(connection)
            connection.abort()

    async def _connect(self, url: str, *, is_new: bool = False) -> tuple[_ClientConnection, bool]:
        idle = self._idle[url]
        while idle and not is_new:
            connection = idle.pop()
            if not connection.transport.is_closing():
                return connection, False
        self._dials[url] += 1
        try:
            async with asyncio.timeout(connect_timeout(CONNECT_SECONDS)):
                return await self._dial(url), True
        except TimeoutError as error:
            raise TimeoutError(f"dial {_dial_address(url)}: i/o timeout") from error
        except ssl.SSLError:
            raise
        except OSError as error:
            kind = ConnectionRefusedError if isinstance(error, ConnectionRefusedError) else ConnectionError
            raise kind(f"dial {_dial_address(url)}: {_error_text(error)}") from error
        finally:
            self._dials[url] -= 1

    async def _dial(self, url: str) -> _ClientConnection:
        loop = asyncio.get_running_loop()
        scheme, _, address = url.partition("://")
        options: dict[str, Any] = {}
        host, _, port = address.rpartition(":")
        host = host.strip("[]")
        if scheme in ("https", "unixs"):
            self._tls = self._tls or await asyncio.to_thread(_default_context)  # blocks on file I/O
            options = {"ssl": self._tls, "server_hostname": host or "localhost"}
        if scheme.startswith("unix"):
            check_unix_sockets()
            _, protocol = await loop.create_unix_connection(
                lambda: _ClientConnection(self._open), address, **options
            )
            return protocol
        create = partial(loop.create_connection, lambda: _ClientConnection(self._open), **options)
        opened: tuple[object, _ClientConnection]
        opened = await dial(create, host, int(port), local_address=self._local_address)
        return opened[1]

    def _release(self, url: str, connection: _ClientConnection) -> None:
        """Return a connection to the pool, or close it if it is not reusable or the pool is full."""
        idle = self._idle[url]
        if connection.is_reusable and len(idle) < IDLE_CONNECTIONS_MAX:
            idle.append(connection)
            unused_since = connection.received_at - IDLE_SECONDS
            while len(idle) > IDLE_CONNECTIONS_MIN and idle[0].received_at < unused_since:
                idle.popleft().abort()
        else:
            connection.abort()

    async def close(self) -> None:
        for connection in list(self._open):
            connection.abort()
        await asyncio.sleep(0)  # the event loop calls `connection_lost` in its next iteration


class _ClientConnection(FlowControl):
    """A client connection, which carries one request at a time."""

    def __init__(self, opened: dict[_ClientConnection, None]) -> None:
        self._opened = opened
        self._loop = asyncio.get_running_loop()
        self.transport: asyncio.Transport
        self._parser: HttpResponseParser
        self.completed: asyncio.Future[None]
        self.status = 0
        self.is_reusable = False
        self.silence_check_at = inf
        self._silence_seconds = inf
        self._silence_timer: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport  # type: ignore[assignment]  # uvloop's transports derive from nothing
        self._opened[self] = None
        # While we wait for a response, only TCP keepalive can detect that the server's machine is gone.
        if (connection := transport.get_extra_info("socket")) is not None:
            with suppress(OSError):  # a Unix socket, or already closed
                enable_keepalive(connection)

    async def request(self, data: bytes, bytes_max: int) -> ClientResponse:
        """Send a complete request and return the response."""
        self.expect_response(None)
        self._bytes_max = bytes_max
        self.transport.write(data)
        await self.completed
        return self.response()

    def expect_response(self, on_headers: OnHeaders | None) -> None:
        """Prepare for the response to a request."""
        self._parser = HttpResponseParser(self)
        self._on_headers = on_headers
        self._on_bytes: Callable[[bytes], None] | None = None
        self._headers: dict[str, str] = {}
        self._pieces: list[bytes] = []
        self._size = 0
        self._bytes_max = RESPONSE_BYTES_MAX
        self.received_at = self._loop.time()
        self.completed = self._loop.create_future()
        self._error: BaseException | None = None
        self.status = 0
        self.is_reusable = False

    def response(self) -> ClientResponse:
        """Return the complete response, or raise the error that interrupted it."""
        if self._error is not None:
            try:
                raise self._error
            finally:
                self._error = None  # break a reference cycle through the traceback
        return ClientResponse(self.status, self._headers, b"".join(self._pieces))

    # Parser callbacks.

    def on_header(self, name: bytes, value: bytes) -> None:
        self._headers.setdefault(name.decode("latin-1").lower(), value.decode("latin-1").strip())

    def on_headers_complete(self) -> None:
        self.status = self._parser.get_status_code()
        if self.status == 200 and self._on_headers is not None:
            self._on_bytes = self._on_headers(self._headers)
            if self._on_bytes is None:
                self._complete()

    def on_body(self, data: bytes) -> None:
        if not self.completed.done():
            self._pieces.append(data)

    def on_message_complete(self) -> None:
        if self.status >= 200:
            self._deliver()  # deliver before completing, so that a callback error becomes the result
            self.is_reusable = self._parser.should_keep_alive()
            self._complete()
        else:
            self._headers = {}  # "100 Continue"
            self.status = 0

    # Event loop callbacks.

    def data_received(self, data: bytes) -> None:
        self.received_at = self._loop.time()
        if self.completed.done():
            self.is_reusable = False
            self.abort()
            return
        try:
            self._parser.feed_data(data)
            if self._on_bytes is not None:
                self._deliver()
                return
        except HttpParserError as error:
            cause = error.__context__
            self._complete(HttpError(f"malformed response: {error}") if cause is None else cause)
            return
        except Exception as error:  # noqa: BLE001  # raised again where the stream is awaited
            self._complete(error)
            return
        self._size += len(data)
        if self._size > self._bytes_max or (not self.status and self._size > HEAD_BYTES_MAX):
            self._complete(HttpError("the response is too large"))

    def _deliver(self) -> None:
        """Pass the body bytes received so far to the stream's callback."""
        if self._on_bytes is not None and self._pieces:
            pieces, self._pieces = self._pieces, []
            self._on_bytes(pieces[0] if len(pieces) == 1 else b"".join(pieces))

    def _complete(self, error: BaseException | None = None) -> None:
        if self.completed.done():
            return
        if error is not None:
            self.is_reusable = False
            self._error = error
        self.completed.set_result(None)

    def abort(self) -> None:
        """Close immediately."""
        if self in self._opened:  # asyncio's transports cannot be aborted after they have been closed
            self.transport.abort()

    def connection_lost(self, error: Exception | None) -> None:
        self._opened.pop(self, None)
        self.resume_writing()
        self.is_reusable = False
        if hasattr(self, "completed"):
            self._complete_at_close(error)
            del self._parser  # break the reference cycle with the parser

    def _complete_at_close(self, error: Exception | None) -> None:
        has_length = "content-length" in self._headers or "transfer-encoding" in self._headers
        if self.status and not has_length and error is None:
            self._complete()  # a response without a length ends when the connection closes
        elif isinstance(error, ssl.SSLError):
            # In TLS 1.3, a server rejects our certificate only after our side of the handshake is complete.
            self._complete(ssl.SSLError(1, f"tls: {explain(error)}"))
        else:
            self._complete(error or ConnectionResetError("the server closed the connection"))

    async def wait_completed(self, seconds: float) -> None:
        """Wait for the end of the response. It fails with TimeoutError if nothing arrives for `seconds`."""
        self._silence_seconds = seconds
        self.check_silence()
        try:
            await self.completed
        finally:
            self._cancel_silence_timer()

    def check_silence(self) -> None:
        """Fail the response if the server has been silent for too long. Otherwise restart the timer."""
        self._cancel_silence_timer()
        seconds = self._silence_seconds
        self.silence_check_at = self.received_at + seconds
        left = self.silence_check_at - self._loop.time()
        if left > 0:
            self._silence_timer = self._loop.call_later(left, self.check_silence)
        else:
            # After a pause of this process, timers can run before the sockets are read.
            self._silence_timer = self._loop.call_later(LAST_READ_SECONDS, self._time_out, self.received_at)

    def _time_out(self, received_at: float) -> None:
        if self.received_at > received_at:
            self.check_silence()
        else:
            self._complete(TimeoutError(f"nothing received for {self._silence_seconds:g} s"))

    def _cancel_silence_timer(self) -> None:
        if self._silence_timer is not None:
            self._silence_timer.cancel()
            self._silence_timer = None


def _dial_address(url: str) -> str:
    scheme, _, address = url.partition("://")
    return f"{'unix' if scheme.startswith('unix') else 'tcp'} {address}"


def _error_text(error: OSError) -> str:
    """Return why a connection failed. Operating system errors use Go's wording."""
    if error.errno is None or error.errno < 0:  # name resolution failed
        return error.strerror or str(error)
    return f"connect: {error_reason(error).lower()}"


def _head(method: str, url: str, path: str, headers: Mapping[str, str], size: int) -> bytes:
    host = "localhost" if url.startswith("unix") else url.partition("://")[2]
    lines = [f"{method} {path} HTTP/1.1", f"Host: {host}"]
    lines += [f"{name}: {value}" for name, value in headers.items()]
    if size or method == "POST":
        lines.append(f"Content-Length: {size}")
    text = "\r\n".join(lines)
    assert text.count("\n") == len(lines) - 1, "a header field with a line end"
    return f"{text}\r\n\r\n".encode("latin-1")


def _default_context() -> ssl.SSLContext:
    """Return a TLS context that trusts the system's CAs. It is strict because it cannot log warnings."""
    return ReloadingContext(Setup(is_server=False))
