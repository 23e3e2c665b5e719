"""The callbacks of the HTTP/2 engine."""

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.net.http2.headers import RequestHeaders


class Handler(Protocol):
    """Callbacks for HTTP/2 events. They may call the engine's sending methods, but must not raise."""

    def on_headers(self, stream_id: int, headers: RequestHeaders, end_stream: bool) -> None:
        """Called when a request starts. If `end_stream` is true, the request has no body."""

    def on_request(self, stream_id: int, headers: RequestHeaders, data: bytes) -> None:
        """Called instead of `on_headers` and `on_data` when a request arrives with its whole body."""

    def on_data(self, stream_id: int, data: bytes, end_stream: bool) -> None:
        """Called with the next chunk of the request body. The last chunk may be empty."""

    def on_trailers(self, stream_id: int, trailers: tuple[tuple[str, str], ...]) -> None:
        """Called when a request ends with trailers."""

    def on_reset(self, stream_id: int, code: int) -> None:
        """Called when a stream ends early because of a reset, a protocol error or a closed connection."""

    def on_writable(self, stream_id: int) -> None:
        """Called when a stream's send queue has drained back down to `Limits.writable_bytes`."""


class BoundHandler:
    """Caches the methods of a `Handler`, because calls through a Protocol are slow in compiled code."""

    def __init__(self, handler: Handler) -> None:
        self.on_headers: Callable[[int, RequestHeaders, bool], None] = handler.on_headers
        self.on_request: Callable[[int, RequestHeaders, bytes], None] = handler.on_request
        self.on_data: Callable[[int, bytes, bool], None] = handler.on_data
        self.on_trailers: Callable[[int, tuple[tuple[str, str], ...]], None] = handler.on_trailers
        self.on_reset: Callable[[int, int], None] = handler.on_reset
        self.on_writable: Callable[[int], None] = handler.on_writable

    def detach(self) -> None:
        """Ignore all further events. This breaks the reference cycle between the engine and its handler."""
        self.on_headers = ignore
        self.on_request = ignore
        self.on_data = ignore
        self.on_trailers = ignore
        self.on_reset = ignore
        self.on_writable = ignore


def ignore(*arguments: object) -> None:
    """Do nothing. This replaces the frame handlers and callbacks once the connection is closed."""
