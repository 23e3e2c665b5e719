"""The WebSocket server's pings."""

from __future__ import annotations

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


async def echo(request):
    socket = WebSocket(request, 100, ping_seconds=0.001, close_seconds=1)
    assert socket.accept(())
    async for message in socket.messages():
        await socket.send(message.decode())


@on_both_loops
async def test_client_that_answers_no_ping_stays_connected():
    async with serving(echo) as server:
        peer = await server.connect()
        peer.write(get("/", *UPGRADE))
        await peer.reader.readuntil(b"\r\n\r\n")
        assert await peer.reader.readexactly(10) == 5 * PING
        peer.write(b"\x81\x82\0\0\0\0hi")
        assert (await peer.reader.readuntil(b"hi")).replace(PING, b"") == b"\x81\x02hi"
