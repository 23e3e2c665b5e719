"""The callbacks of the HTTP/2 engine."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from etcdpy.http2.headers import RequestHeaders


class Handler(Protocol):
    """Callbacks for events. They may call the engine's sending methods, but must not raise."""

    def on_headers(self, stream_id: int, headers: RequestHeaders, end_stream: bool) -> None:
        """A new request has started; with `end_stream` it has no body."""

    def on_request(self, stream_id: int, headers: RequestHeaders, data: bytes) -> None:
        """A new request has arrived with its whole body. Replaces `on_headers` and the only `on_data`."""

    def on_data(self, stream_id: int, data: bytes, end_stream: bool) -> None:
        """The next part of the body has arrived. The last one may be empty."""

    def on_trailers(self, stream_id: int, trailers: tuple[tuple[str, str], ...]) -> None:
        """The request has ended with these trailers."""

    def on_reset(self, stream_id: int, code: int) -> None:
        """The stream has ended early, by a reset, an error of the peer, or the end of the connection."""

    def on_writable(self, stream_id: int) -> None:
        """The queue of a stream has shrunk to `Limits.writable_bytes` after it was longer."""
