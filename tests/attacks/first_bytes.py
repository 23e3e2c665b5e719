"""What attacking connections send first: requests, streams and the beginnings of TLS handshakes."""

import ssl

import pytest

from tests.api.rpc.grpc_wire import MemoryClient
from tests.api.rpc.listening import WATCH
from tests.net.http2 import wire

POST = b"POST /v3/watch HTTP/1.1\r\nHost: 127.0.0.1\r\n"
UPGRADE = (
    b"GET /v3/watch HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
    b"Sec-WebSocket-Key: a\r\nSec-WebSocket-Version: 13\r\n\r\n"
)


def client_hello() -> bytes:
    """Return the first message of a TLS handshake."""
    outgoing = ssl.MemoryBIO()
    handshake = ssl.create_default_context().wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname="localhost")
    with pytest.raises(ssl.SSLWantReadError):
        handshake.do_handshake()
    return outgoing.read()


def streams(count: int, extra: bytes = b"") -> bytes:
    """Return a connection's first bytes, with watch streams whose header blocks end with `extra`."""
    block = MemoryClient.headers_frame(1, [], WATCH)[9:] + extra
    frames = (wire.frame(wire.HEADERS, wire.END_HEADERS, 2 * one + 1, block) for one in range(count))
    return wire.PREFACE_AND_SETTINGS + b"".join(frames)


LOADS = {
    "idle_streams": streams(50),
    "long_names": streams(6, b"\0\x7f\x81\x7c" + b"n" * 16_000 + b"\1v"),
    "unfinished_block": streams(1)
    + wire.frame(wire.HEADERS, 0, 3, bytes(16_000))
    + (wire.frame(wire.CONTINUATION, 0, 3, bytes(16_000)) * 4)[:-1],
    "unfinished_head": POST + b"".join(b"x%d: %b\r\n" % (one, b"v" * 200) for one in range(300)),
    "unfinished_json": POST + b'Content-Length: 999999\r\n\r\n{"' + b"a" * 100_000,
    "unfinished_websocket": UPGRADE + (b"\x02\xfe\xff\xff" + bytes(4 + 0xFFFF)),
}
HANDSHAKES = {"hello": client_hello(), "partial_hello": b"\x16\3\1\0\6\1\2\0\0\3\3"}
