"""An HTTP/1.1 request: frames the response and decides whether the connection is kept open after it."""

import asyncio
import time
from collections.abc import Mapping
from functools import lru_cache
from http import HTTPStatus
from typing import TYPE_CHECKING, Final

from etcdpy.net.hang_ups import has_given_up, reception, waited_s
from etcdpy.net.http1.messages import Body, Request, head_bytes

if TYPE_CHECKING:
    from etcdpy.net.http1.connection import ServerConnection

PHRASES: Final = {int(status): status.phrase for status in HTTPStatus}
_REQUEST_BYTES: Final = 1024
_WITHOUT_BODY: Final = frozenset((101, 204, 304))


class Http1Request(Request):
    """A request received on an HTTP/1.1 connection."""

    __slots__ = (
        "_connection",
        "_sent_after",
        "body_bytes_left",
        "discarded_bytes",
        "has_response",
        "head_bytes",
        "is_http10",
        "is_upgrade",
        "keep_alive",
        "must_continue",
    )

    def __init__(
        self,
        connection: ServerConnection,
        method: str,
        target: str,
        headers: dict[str, str],
        sent_after: float,
        *,
        keep_alive: bool,
    ) -> None:
        length = headers.get("content-length")
        body = Body(None if length is None else int(length), connection.receive_body)
        super().__init__(method, target, headers, body, connection.transport)
        self._connection = connection
        self._sent_after = sent_after
        self.head_bytes = _REQUEST_BYTES + head_bytes(target, headers.items())
        """The approximate memory of this request without its body."""
        self.body_bytes_left = body.length or 0
        """The number of body bytes not yet parsed. Zero or negative for a chunked body."""
        self.discarded_bytes = 0
        """Bytes of the body that the handler did not read before it responded."""
        self.is_http10 = False
        self.keep_alive = keep_alive
        """Whether the connection stays open after the response."""
        self.is_upgrade = False
        """Whether the client requested a WebSocket upgrade."""
        self.has_response = False
        """Whether the response is complete. The request body may still be arriving."""
        self.must_continue = headers.get("expect", "").lower() == "100-continue"
        """Whether the client is waiting for "100 Continue" before it sends the body."""

    @property
    def waited_s(self) -> float:
        return waited_s(reception(self.transport), self._connection.seconds_since(self._sent_after))

    @property
    def is_abandoned(self) -> bool:
        """Whether the client no longer waits for the response. The event loop may not have noticed yet."""
        connection = self._connection
        transport = connection.transport
        if self.is_upgrade or self.is_secure:  # these have no half-close
            return transport.is_closing() or reception(transport).has_ended
        age_s_max = connection.seconds_since(self._sent_after)
        if has_given_up(transport, age_s_max, self.head_bytes + self.body.kept_bytes):
            connection.has_given_up = True
        return connection.has_given_up

    def upgrade(self, headers: Mapping[str, str]) -> None:
        """Send a 101 response to switch protocols. Afterwards, read from `body` and send with `write_raw`."""
        self.status = 101
        self._connection.write(self._head(101, headers))

    def write_raw(self, data: bytes) -> None:
        """Send bytes after an `upgrade`."""
        self._connection.write(data)

    def take_transport(self) -> asyncio.Transport:
        """Hand the transport over to a handler that writes a long stream itself.

        The handler must frame its data as chunks unless `is_http10`, and detect a client that stops reading.
        """
        self._connection.checks_stalls = False
        return self._connection.transport

    def _send_head(self, status: int, headers: Mapping[str, str], body: bytes | None) -> None:
        if not self.body.is_complete and (
            self.must_continue
            or self.body.has_failed
            or (self.body.length or 0) > self._connection.limits.discarded_bytes_max
        ):
            self.keep_alive = False
        if self._connection.is_stopping:
            self.keep_alive = False
        fields = dict(headers)
        if status not in _WITHOUT_BODY:
            if body is not None:
                fields["Content-Length"] = str(len(body))
            elif self.is_http10:
                self.keep_alive = False
            else:
                fields["Transfer-Encoding"] = "chunked"
        if not self.keep_alive:
            fields["Connection"] = "close"
        elif self.is_http10:
            fields["Connection"] = "keep-alive"
        head = self._head(status, fields)
        self._connection.write(head + body if body and self._has_body else head)

    def _head(self, status: int, fields: Mapping[str, str]) -> bytes:
        version = "1.0" if self.is_http10 else "1.1"
        date = _date(time.time_ns() // 1_000_000_000)
        lines = [f"HTTP/{version} {status} {PHRASES.get(status, 'Unknown')}", f"Date: {date}"]
        lines += [f"{name}: {value}" for name, value in fields.items()]
        text = "\r\n".join(lines)
        assert text.count("\n") == len(lines) - 1, "a header field with a line end"
        return f"{text}\r\n\r\n".encode("latin-1", "replace")

    @property
    def _has_body(self) -> bool:
        return self.method != "HEAD" and self.status not in _WITHOUT_BODY

    def send(self, *pieces: bytes) -> None:
        if not self._has_body:
            return
        if self.is_http10:
            self._connection.write(b"".join(pieces))
        else:
            self._connection.write(
                b"".join([b"%x\r\n%b\r\n" % (len(piece), piece) for piece in pieces if piece])
            )

    async def write_in_parts(self, parts: list[bytes]) -> None:
        """Send the parts as one chunk."""
        if not self._has_body:
            return
        if not self.is_http10:
            parts = [b"%x\r\n" % sum(map(len, parts)), *parts, b"\r\n"]
        for part in parts:
            self._connection.write(part)
            await asyncio.sleep(0)
        await self.drain()

    def end(self) -> None:
        if self._has_body and not self.is_http10:
            self._connection.write(b"0\r\n\r\n")

    def abort(self) -> None:
        """Close the connection immediately."""
        self._connection.abort()

    async def drain(self) -> None:
        await self._connection.drain()


@lru_cache(maxsize=1)
def _date(second: int) -> str:
    """Format a Unix time for the `Date` header. The cache limits formatting to once per second."""
    return time.strftime("%a, %d %b %Y %H:%M:%S GMT", time.gmtime(second))
