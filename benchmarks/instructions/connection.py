"""A gRPC client that sends calls in batches and waits for all responses of a batch before the next one.

A batch arrives in one read, so the member does the same work in each run, however busy the machine is. The
requests are encoded as by etcd's Go client, each with another `grpc-timeout`.
"""

import random
import socket
from collections import deque
from typing import TYPE_CHECKING

import hpack

from etcdpy.net.http2 import PREFACE, frames
from etcdpy.net.http2.hpack import Encoder

if TYPE_CHECKING:
    import ssl
    from collections.abc import Sequence

    from google.protobuf.message import Message

WAIT_S = 120
# The timeout of a call is a little less than this, in milliseconds.
TIMEOUT_MS = 99_999_999
# More than a connection receives in a run.
WINDOW_BYTES = 1 << 30
PREFIX_BYTES = 5


class CallFailed(Exception):
    """The member has answered with an error."""


class Connection:
    """One HTTP/2 connection to a member on this machine."""

    def __init__(self, port: int, tls: ssl.SSLContext | None = None) -> None:
        plain = socket.create_connection(("127.0.0.1", port), WAIT_S)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._socket = plain if tls is None else tls.wrap_socket(plain, server_hostname="127.0.0.1")
        self._input = self._socket.makefile("rb")
        self._scheme = "http" if tls is None else "https"
        self._encoder, self._decoder = Encoder(), hpack.Decoder()
        self._random = random.Random(1)
        self._stream_id = -1
        self._arrived: deque[bytes | None] = deque()
        self._bodies: dict[int, bytearray] = {}
        self._output = [
            PREFACE,
            frames.encode_settings({frames.SETTING_INITIAL_WINDOW_SIZE: WINDOW_BYTES}),
            frames.encode_window_update(0, WINDOW_BYTES),
        ]
        self._flush()
        self._read_frame()  # the member's settings

    def close(self) -> None:
        """Close the connection."""
        self._input.close()
        self._socket.close()

    def call(self, path: str, requests: Sequence[Message]) -> list[bytes]:
        """Make unary calls at once, and return their responses in the order of arrival."""
        self.open(path, requests, ends=True)
        responses: list[bytes] = []
        for _ in requests:
            while (message := self._next()) is not None:
                responses.append(message)
        return responses

    def open(self, path: str, requests: Sequence[Message], *, ends: bool = False) -> list[int]:
        """Start one stream for each request, and return their ids."""
        stream_ids = []
        for request in requests:
            self._stream_id += 2
            stream_ids.append(self._stream_id)
            block = self._encoder.encode(self._headers(path))
            self._output.append(
                frames.encode_frame(frames.HEADERS, frames.FLAG_END_HEADERS, self._stream_id, block)
            )
            data = request.SerializeToString()
            body = b"\0" + len(data).to_bytes(4, "big") + data
            flags = frames.FLAG_END_STREAM if ends else 0
            self._output.append(frames.encode_frame(frames.DATA, flags, self._stream_id, body))
        self._flush()
        return stream_ids

    def receive(self) -> bytes:
        """Return the next message of any open stream."""
        message = self._next()
        if message is None:
            raise CallFailed("the member has ended a stream")
        return message

    def cancel(self, stream_ids: Sequence[int]) -> None:
        """Reset streams, together with the next requests."""
        for stream_id in stream_ids:
            self._bodies.pop(stream_id, None)
            self._output.append(frames.encode_rst_stream(stream_id, 8))

    def _headers(self, path: str) -> list[tuple[str, str]]:
        return [
            (":method", "POST"),
            (":scheme", self._scheme),
            (":path", path),
            (":authority", "127.0.0.1:2379"),
            ("content-type", "application/grpc"),
            ("user-agent", "grpc-go/1.76.0"),
            ("te", "trailers"),
            ("grpc-timeout", f"{TIMEOUT_MS - int(self._random.expovariate(1 / 100))}m"),
            ("client-api-version", "3.7.0"),
        ]

    def _flush(self) -> None:
        # With TLS, each record would otherwise be a packet of its own.
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 1)
        self._socket.sendall(b"".join(self._output))
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 0)
        self._output.clear()

    def _next(self) -> bytes | None:
        """Return the next message, or None for the successful end of a stream."""
        while not self._arrived:
            self._read_frame()
        return self._arrived.popleft()

    def _read_frame(self) -> None:
        header = self._input.read(frames.HEADER_BYTES)
        if len(header) < frames.HEADER_BYTES:
            raise CallFailed("the member has closed the connection")
        high, low, frame_type, flags, stream_id = frames.FRAME_HEADER.unpack(header)
        payload = self._input.read(high << 16 | low)
        if frame_type == frames.DATA:
            self._take_data(stream_id, payload)
        elif frame_type == frames.HEADERS:
            fields = dict(self._decoder.decode(payload))
            if flags & frames.FLAG_END_STREAM:
                if fields["grpc-status"] != "0":
                    raise CallFailed(fields["grpc-message"])
                self._bodies.pop(stream_id, None)
                self._arrived.append(None)
        elif frame_type in (frames.SETTINGS, frames.PING) and not flags & frames.FLAG_ACK:
            answer = payload if frame_type == frames.PING else b""
            self._output.append(frames.encode_frame(frame_type, frames.FLAG_ACK, 0, answer))
            self._flush()

    def _take_data(self, stream_id: int, data: bytes) -> None:
        body = self._bodies.setdefault(stream_id, bytearray())
        body += data
        while len(body) >= (end := PREFIX_BYTES + int.from_bytes(body[1:PREFIX_BYTES], "big")):
            self._arrived.append(bytes(body[PREFIX_BYTES:end]))
            del body[:end]
