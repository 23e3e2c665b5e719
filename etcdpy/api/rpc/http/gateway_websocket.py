"""The JSON gateway over WebSocket, which lets browsers use bidirectional streams.

The client's text messages, concatenated, form the request stream. Each text message from the server is one
response. Browsers cannot set headers on a WebSocket, so the token may also be sent as the subprotocol that
follows `Bearer`, or in the `token` cookie. An RPC with a single request starts at the first message, whereas
etcd waits until the client closes the connection.
"""

import asyncio
from typing import Any

from etcdpy.api.rpc.grpc.errors import Code, RpcError
from etcdpy.api.rpc.grpc.router import RpcType
from etcdpy.api.rpc.http.gateway_json import JsonSplitter, MalformedJson
from etcdpy.net.http1.messages import Request, Response
lazy from etcdpy.api.rpc.http.gateway import Gateway, Route
lazy from etcdpy.api.rpc.http.gateway_call import GatewayCall
lazy from etcdpy.net.http1.http1_request import Http1Request
lazy from etcdpy.net.http1.websocket import WebSocket

BEARER = "Bearer"
COOKIE = "token"
PING_S = 30.0
# How long to wait for the client's close frame.
CLOSE_S = 2.0


def browser_token(request: Request) -> str | None:
    """Return the token from the sub-protocol or the cookie, as a value for `Authorization`."""
    names = [name.strip() for name in request.headers.get("sec-websocket-protocol", "").split(",")]
    if len(names) == 2 and names[0] == BEARER:
        return f"{BEARER} {names[1]}"
    for cookie in request.headers.get("cookie", "").split(";"):
        name, _, value = cookie.strip().partition("=")
        if name == COOKIE and value:
            return f"{BEARER} {value}"
    return None


class WebSocketCall:
    """Runs one RPC over a WebSocket connection."""

    def __init__(self, gateway: Gateway, route: Route, call: GatewayCall) -> None:
        self._gateway = gateway
        self._route = route
        self._call = call
        self._first_message: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        self._has_sent = False

    async def run(self, request: Http1Request) -> Response | None:
        """Run the RPC until it ends or the client disconnects."""
        socket = WebSocket(request, self._gateway.message_bytes_max, PING_S, CLOSE_S)
        if not socket.accept((BEARER,)):
            return Response(400, "Bad Request\n")
        reader = asyncio.create_task(self._read(socket))
        try:
            if self._route.method.kind is RpcType.BIDI_STREAM:
                self._gateway.start_call(self._route, self._call, b"")
            else:
                waits: list[asyncio.Future[Any]] = [reader, self._first_message]
                await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
                if self._first_message.done():
                    self._gateway.start_call(self._route, self._call, self._first_message.result())
            await self._write(socket)
            await socket.close()
        finally:
            self._call.cancel()
            reader.cancel()
            await asyncio.gather(reader, return_exceptions=True)
        return None

    async def _read(self, socket: WebSocket) -> None:
        splitter = JsonSplitter(self._gateway.message_bytes_max)
        try:
            async for piece in socket.messages():
                for text in splitter.feed(piece):
                    await self._pass_message(self._gateway.decode_request(self._route, text))
                first = self._first_message.result() if self._first_message.done() else b""
                socket.kept_bytes = splitter.held_bytes + len(piece) + len(first)
        except MalformedJson as error:
            self._call.abort(RpcError(Code.INVALID_ARGUMENT, str(error)))
        except RpcError as error:
            self._call.abort(error)
        finally:
            self._call.cancel()

    async def _pass_message(self, data: bytes) -> None:
        if self._route.method.kind is RpcType.BIDI_STREAM:
            await self._call.wait_readable()
            self._call.receive(data)
        elif not self._first_message.done():
            self._first_message.set_result(data)

    async def _write(self, socket: WebSocket) -> None:
        call = self._call
        is_unary = self._route.method.kind is RpcType.UNARY
        try:
            while True:
                messages = call.take_messages()
                for message in messages:
                    slices = await self._gateway.encode_response(self._route, call, message)
                    if not is_unary:
                        slices[0] = b'{"result":' + slices[0]
                        slices[-1] += b"}"
                    await socket.send(*slices)
                    self._has_sent = True
                if messages:
                    call.mark_written(messages)
                elif call.closed:
                    break
                else:
                    await call.wait_for_output()
            if call.status.code not in (Code.OK, Code.CANCELED):
                text = self._gateway.encode_error(call.status)
                await socket.send(b'{"error":%b}' % text if self._has_sent else text)
        except ConnectionError:
            call.cancel()  # the client has disconnected
