"""Tests of the HTTP/1.1 client: connection pool, timeouts, malformed responses, streams and uploads."""

import asyncio
import contextlib
from typing import TYPE_CHECKING

import pytest

from etcdpy.net.http1.client import RESPONSE_BYTES_MAX, ClientResponse, HttpClient, HttpError
from etcdpy.net.http1.messages import Response
from tests.api.rpc.listening import on_both_loops
from tests.net.http1.echoing import SECONDS, echo
from tests.net.http1.serving import serving
from tests.support.streams import StreamServer
from tests.support.waiting import wait_until

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Mapping
    from pathlib import Path

    from etcdpy.net.http1.messages import Request


class FixedResponseServer(StreamServer):
    """A server that sends the same bytes on each connection."""

    def __init__(self, response: bytes, *, is_closed: bool = True) -> None:
        super().__init__(self._respond)
        self._response = response
        self._is_closed = is_closed
        self.connections = 0

    async def _respond(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.connections += 1
        await reader.readuntil(b"\r\n\r\n")
        writer.write(self._response)
        if not self._is_closed:
            await reader.read()


@on_both_loops
async def test_idle_connections_are_reused() -> None:
    async with serving(echo) as server:
        client = HttpClient()
        for number in range(5):
            response = await client.request("POST", server.url, f"/{number}", b"body", seconds=SECONDS)
            assert (response.status, response.headers["x-path"], response.body) == (
                200,
                f"/{number}",
                b"body",
            )
        assert len(server.http.connections) == 1
        # After the server has closed it, the request is repeated on a new connection.
        for connection in server.http.connections:
            connection.abort()
        assert (await client.request("GET", server.url, "/", seconds=SECONDS)).status == 200
        several = (client.request("GET", server.url, "/", seconds=SECONDS) for _ in range(20))
        assert {response.status for response in await asyncio.gather(*several)} == {200}
        await client.close()
        await wait_until(lambda: not server.http.connections)


@pytest.mark.parametrize(("method", "copies"), [("GET", 2), ("POST", 1), ("PUT", 1), ("DELETE", 1)])
def test_only_a_get_is_repeated_when_its_response_is_lost(method: str, copies: int) -> None:
    received = []

    async def lose_second_response(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(asyncio.IncompleteReadError):
            while True:
                received.append((await reader.readuntil(b"\r\n\r\n")).split()[1])
                if len(received) == 2:
                    return
                writer.write(b"HTTP/1.1 204 No Content\r\n\r\n")

    async def test() -> None:
        server = StreamServer(lose_second_response)
        url = await server.start()
        client = HttpClient()
        await client.request(method, url, "/first", seconds=SECONDS)
        with pytest.raises(ConnectionError) if copies == 1 else contextlib.nullcontext():
            await client.request(method, url, "/second", seconds=SECONDS)
        assert received.count(b"/second") == copies
        await client.close()
        await server.stop()

    asyncio.run(test())


@on_both_loops
async def test_request_over_unix_socket(socket_dir: Path) -> None:
    async with serving(echo) as server:
        path = str(socket_dir / "socket")
        listener = await asyncio.get_running_loop().create_unix_server(server.http, path)
        client = HttpClient()
        response = await client.request("GET", f"unix://{path}", "/a", seconds=SECONDS)
        assert response.headers["x-path"] == "/a"
        await client.close()
        listener.close()


@pytest.mark.parametrize(
    ("response_bytes", "error"),
    [
        (b"", "closed the connection"),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nabc", "closed the connection"),
        (b"nonsense\r\n\r\n", "malformed response"),
        (b"HTTP/1.1 200 OK\r\nX: " + bytes(100_000), "malformed response"),
        (b"HTTP/1.1 200 OK\r\nX: " + b"x" * 100_000, "too large"),
        (b"HTTP/1.1 200 OK\r\n\r\n" + bytes(RESPONSE_BYTES_MAX + 1), "too large"),
    ],
)
def test_malformed_or_incomplete_response_raises(response_bytes: bytes, error: str) -> None:
    async def test() -> None:
        server = FixedResponseServer(response_bytes)
        url = await server.start()
        client = HttpClient()
        with pytest.raises(ConnectionError, match=error):
            await client.request("GET", url, "/", seconds=SECONDS)
        assert server.connections == 1
        await client.close()
        await server.stop()

    asyncio.run(test())


def test_response_may_end_with_the_connection_or_follow_a_continue() -> None:
    async def test() -> None:
        for response_bytes in (
            b"HTTP/1.0 200 OK\r\n\r\nbody",
            b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nbody",
        ):
            server = FixedResponseServer(response_bytes)
            client = HttpClient()
            assert await client.request("GET", await server.start(), "/", seconds=SECONDS) == ClientResponse(
                200, {"content-length": "4"} if b"Continue" in response_bytes else {}, b"body"
            )
            await client.close()
            await server.stop()

    asyncio.run(test())


@on_both_loops
async def test_timeout_and_refused_connection_raise() -> None:
    client = HttpClient()
    server = FixedResponseServer(b"", is_closed=False)
    url = await server.start()
    with pytest.raises(TimeoutError, match="no response from"):
        await client.request("GET", url, "/", seconds=0.1)
    await server.stop()
    address = url.removeprefix("http://")
    with pytest.raises(ConnectionError, match=f"^dial tcp {address}: connect: connection refused$"):
        await client.request("GET", url, "/", seconds=SECONDS)
    await client.close()


@on_both_loops
async def test_missing_unix_socket_raises(socket_dir: Path) -> None:
    client = HttpClient()
    with pytest.raises(ConnectionError, match=r"^dial unix .*: connect: no such file or directory$"):
        await client.request("GET", f"unix://{socket_dir}/none", "/", seconds=SECONDS)
    await client.close()


def fail(data: bytes) -> None:
    raise ValueError(f"cannot read {data!r}")


@on_both_loops
async def test_stream_passes_bytes_to_the_callback_until_it_ends() -> None:
    async def stream(request: Request) -> Response | None:
        if request.path == "/refused":
            return Response(404, "no such stream\n")
        if request.path == "/short":
            return Response(200, "arrives with its end")
        await request.start_response({"X-Kind": "numbers"})
        for number in range(100):
            await request.write(b"%d," % number)
        if request.path == "/silent":
            request.on_half_close = request.abort
            await asyncio.Event().wait()
        return None

    async with serving(stream) as server:
        client = HttpClient()
        received: list[bytes] = []

        def on_headers(headers: Mapping[str, str]) -> Callable[[bytes], None] | None:
            assert headers["x-kind"] == "numbers"
            return received.append

        response = await client.stream(server.url, "/", {}, on_headers, silence_seconds=SECONDS)
        assert response.status == 200
        assert b"".join(received) == b"".join(b"%d," % number for number in range(100))
        assert (
            await client.stream(server.url, "/refused", {}, on_headers, silence_seconds=SECONDS)
        ).status == 404
        with pytest.raises(TimeoutError, match=r"nothing received for 0\.1 s"):
            await client.stream(server.url, "/silent", {}, on_headers, silence_seconds=0.1)
        for path in ("/", "/short"):
            with pytest.raises(ValueError, match="cannot read"):
                await client.stream(server.url, path, {}, lambda headers: fail, silence_seconds=SECONDS)
        ended = await client.stream(server.url, "/silent", {}, lambda headers: None, silence_seconds=SECONDS)
        assert (ended.status, ended.body) == (200, b"")
        await client.close()
        await wait_until(lambda: not server.http.tasks)


@on_both_loops
async def test_upload_stops_when_the_server_rejects_it() -> None:
    pieces_sent = 0

    async def body() -> AsyncIterator[bytes]:
        nonlocal pieces_sent
        for _ in range(1000):
            pieces_sent += 1
            yield bytes(100_000)

    async def handler(request: Request) -> Response:
        if request.path == "/refused":
            return Response(403, "no")
        size = 0
        while data := await request.body.read_some():
            size += len(data)
        return Response(200, str(size))

    async with serving(handler) as server:
        client = HttpClient()
        for path, status in (("/", 200), ("/refused", 403)):
            pieces_sent = 0
            response = await client.upload(
                server.url, path, body(), 100_000_000, {}, piece_seconds=SECONDS, response_seconds=SECONDS
            )
            assert response.status == status
            assert (response.body == b"100000000") == (status == 200)
        assert pieces_sent < 1000, "the whole body was sent although the server had responded"
        await client.close()


def test_http_error_is_a_connection_error() -> None:
    assert issubclass(HttpError, ConnectionError)
