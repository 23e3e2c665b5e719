"""The WebSocket server's pings and frames."""

import asyncio

import pytest

from etcdpy.net.http1.websocket import WebSocket
from tests.api.rpc.listening import on_both_loops
from tests.net.http1.serving import get, serving

UPGRADE = (
    "Connection: Upgrade",
    "Upgrade: websocket",
    "Sec-WebSocket-Version: 13",
    "Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==",
)
PING = b"\x89\x00"
PONG = b"\x8a\x00"


async def echo(request):
    socket = WebSocket(request, 100, ping_seconds=0.001, close_seconds=1)
    assert socket.accept(())
    async for message in socket.messages():
        await socket.send(message)


@on_both_loops
async def test_client_that_answers_no_ping_stays_connected():
    async with serving(echo) as server:
        peer = await server.connect()
        peer.write(get("/", *UPGRADE))
        await peer.reader.readuntil(b"\r\n\r\n")
        assert await peer.reader.readexactly(10) == 5 * PING
        peer.write(b"\x81\x82\0\0\0\0hi")
        assert (await peer.reader.readuntil(b"hi")).replace(PING, b"") == b"\x81\x02hi"


@pytest.mark.parametrize(
    ("size", "header"),
    [(125, "817d"), (126, "817e007e"), (65_535, "817effff"), (65_536, "817f0000000000010000")],
)
@on_both_loops
async def test_message_in_parts_is_one_frame_that_no_pong_interrupts(size, header):
    parts = ["ü".encode(), *[b"x"] * 100, b"y" * (size - 102)]
    frame = bytes.fromhex(header) + b"".join(parts)

    async def handler(request):
        socket = WebSocket(request, 100, ping_seconds=60, close_seconds=1)
        assert socket.accept(())
        await asyncio.gather(socket.send(*parts), anext(socket.messages(), None))

    async with serving(handler) as server:
        peer = await server.connect()
        peer.write(get("/", *UPGRADE))
        await peer.reader.readuntil(b"\r\n\r\n")
        assert await peer.reader.readexactly(2) == frame[:2]
        peer.write(b"\x89\x80\0\0\0\0")
        assert await peer.reader.readexactly(len(frame)) == frame[2:] + PONG
