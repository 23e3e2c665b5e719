"""The server side of a WebSocket connection, built on `wsproto` and an HTTP/1.1 request."""

import asyncio
import struct
from base64 import b64encode
from collections.abc import AsyncIterator
from contextlib import suppress
from hashlib import sha1

from wsproto.connection import Connection, ConnectionState, ConnectionType
from wsproto.events import BytesMessage, CloseConnection, Ping, Pong, TextMessage
from wsproto.utilities import LocalProtocolError, RemoteProtocolError

lazy from etcdpy.net.http1.http1_request import Http1Request

_KEY_SUFFIX = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11"  # RFC 6455, section 1.3
_FINAL_TEXT = 0x81
TOO_LARGE = 1009


class WebSocket:
    """One WebSocket connection.

    Args:
        message_bytes_max: a client that sends a larger message is disconnected.
        ping_seconds: a client that is silent for this time gets a ping.
        close_seconds: how long to wait for the client's close frame.
    """

    def __init__(
        self, request: Http1Request, message_bytes_max: int, ping_seconds: float, close_seconds: float
    ) -> None:
        self._request = request
        self._message_bytes_max = message_bytes_max
        self._ping_seconds = ping_seconds
        self._close_seconds = close_seconds
        self._protocol = Connection(ConnectionType.SERVER)
        self._closed = asyncio.Event()
        self._writing = asyncio.Lock()
        self.kept_bytes = 0
        """The bytes of earlier messages that the caller still holds. The caller sets this."""

    def accept(self, protocols: tuple[str, ...]) -> bool:
        """Complete the handshake, choosing the first subprotocol offered that is also in `protocols`.

        Return False without sending anything if the request is not a valid handshake.
        """
        headers = self._request.headers
        key = headers.get("sec-websocket-key", "")
        if not key or headers.get("sec-websocket-version") != "13" or self._request.method != "GET":
            return False
        # RFC 6455 requires SHA-1.
        digest = b64encode(sha1(key.encode("latin-1") + _KEY_SUFFIX).digest()).decode()
        fields = {"Upgrade": "websocket", "Connection": "Upgrade", "Sec-WebSocket-Accept": digest}
        offered = [name.strip() for name in headers.get("sec-websocket-protocol", "").split(",")]
        chosen = next((name for name in offered if name in protocols), None)
        if chosen is not None:
            fields["Sec-WebSocket-Protocol"] = chosen
        self._request.upgrade(fields)
        return True

    async def messages(self) -> AsyncIterator[bytes]:
        """Yield the client's messages until one side closes. Text is encoded as UTF-8."""
        message = bytearray()
        body = self._request.body
        while (data := await self._receive()) is not None:
            body.kept_bytes += len(data)
            try:
                self._protocol.receive_data(data or None)
                for event in self._protocol.events():
                    if isinstance(event, Ping):
                        await self._send_control(event.response())
                        await self._request.drain()
                    elif isinstance(event, CloseConnection):
                        self._closed.set()
                        await self._send_control(event.response())
                        return
                    elif isinstance(event, TextMessage | BytesMessage):
                        message += event.data.encode() if isinstance(event, TextMessage) else event.data
                        if len(message) > self._message_bytes_max:
                            await self._send_control(CloseConnection(TOO_LARGE))
                            return
                        if event.message_finished:
                            yield bytes(message)
                            message.clear()
                    del event  # keep no copies while waiting for more
                del data
                body.kept_bytes = self.kept_bytes + len(message)
            except RemoteProtocolError as error:
                if isinstance(error.event_hint, CloseConnection):
                    await self._send_control(CloseConnection(error.event_hint.code))
                return

    async def _receive(self) -> bytes | None:
        """Return the next bytes, or None if the client has disconnected.

        Pings keep a reverse proxy from closing a quiet connection. They need no answer, because some
        libraries answer only while their caller reads, and TCP notices a client that is gone.
        """
        while True:
            try:
                async with asyncio.timeout(self._ping_seconds):
                    return await self._request.body.read_some() or None
            except TimeoutError:
                if self._protocol.state is not ConnectionState.OPEN:
                    return None
                await self._send_control(Ping())

    async def send(self, *parts: bytes) -> None:
        """Send parts of UTF-8 as one text message, then wait until the write buffer has drained.

        Some clients, such as Vitastor's, take each frame for a whole message. So a message is one frame, as
        in etcd. `wsproto` would need all of it in one step, so the frame is written here, part by part.

        Raises:
            ConnectionError: the WebSocket is closed.
        """
        size = sum(map(len, parts))
        async with self._writing:
            if self._protocol.state is not ConnectionState.OPEN:
                raise ConnectionResetError("the WebSocket is closed")
            self._request.write_raw(_text_header(size) + parts[0])
            for part in parts[1:]:
                await asyncio.sleep(0)
                self._request.write_raw(part)
        await self._request.drain()

    async def _send_control(self, event: Ping | Pong | CloseConnection) -> None:
        """Send a control frame after the frame that is being written, unless the WebSocket is closed."""
        async with self._writing:
            with suppress(LocalProtocolError):
                self._request.write_raw(self._protocol.send(event))

    async def close(self, code: int = 1000) -> None:
        """Send a close frame and wait for the client's reply. Another task must keep reading `messages`."""
        await self._send_control(CloseConnection(code))
        try:
            async with asyncio.timeout(self._close_seconds):
                await self._closed.wait()
        except TimeoutError:
            pass


def _text_header(size: int) -> bytes:
    """Return the header of an unmasked, final text frame (RFC 6455, section 5.2)."""
    if size < 126:
        return struct.pack(">BB", _FINAL_TEXT, size)
    if size <= 0xFFFF:
        return struct.pack(">BBH", _FINAL_TEXT, 126, size)
    return struct.pack(">BBQ", _FINAL_TEXT, 127, size)
