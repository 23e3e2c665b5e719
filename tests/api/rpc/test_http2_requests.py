"""HTTP requests over HTTP/2: what handlers receive, and how their responses are sent."""

import asyncio
from typing import TYPE_CHECKING, Any

import pytest

from etcdpy.api.rpc.grpc.call import WRITABLE_BYTES
from etcdpy.api.rpc.port.http2_requests import BUFFERED_BYTES
from etcdpy.net.http1.messages import Response
from etcdpy.net.http2 import ErrorCode, Limits
from tests.api.rpc.harness import run_async
from tests.api.rpc.http2_client import HttpClient, run_handlers
from tests.net.http2 import wire

if TYPE_CHECKING:
    from etcdpy.net.http1.messages import Request

pytestmark = pytest.mark.land


@run_async
async def test_handler_receives_path_query_and_headers() -> None:
    async def handler(request: Request) -> Response:
        assert (request.method, request.path, request.query) == ("GET", "/a b", {"serializable": ["true"]})
        assert (request.headers["accept"], request.host, request.raw_path) == ("*/*", "node", "/a%20b")
        assert await request.body.read_some() == b""
        return Response(200, "hello", headers={"X-Own": "1"})

    client = HttpClient(handler)
    client.send_request(("accept", "*/*"), path="/a%20b?serializable=true")
    response = await client.response()
    assert response.headers == {
        ":status": "200",
        "content-type": "text/plain; charset=utf-8",
        "x-own": "1",
        "content-length": "5",
    }
    assert (bytes(response.data), response.is_ended, client.faults) == (b"hello", True, [])


@run_async
async def test_request_bodies_are_received_and_limited() -> None:
    async def handler(request: Request) -> Response:
        return Response(200, b"<%b>" % await request.body.read(14))

    client = HttpClient(handler)
    whole = client.send_request(("content-length", "5"), method="PUT", end=False)
    client.grpc.body(whole, b"12")
    client.grpc.body(whole, b"345", end=True)
    assert (await client.response(whole)).data == b"<12345>"
    pieces = client.send_request(method="POST", end=False)
    for piece in (b"some", b"thing else"):
        client.grpc.body(pieces, piece)
        await run_handlers()
    trailers = wire.encode_static([("x-sum", "1")])
    client.grpc.send(wire.frame(wire.HEADERS, wire.END_HEADERS | wire.END_STREAM, pieces, trailers))
    assert (await client.response(pieces)).data == b"<something else>"
    too_large = client.send_request(method="POST", end=False)
    client.grpc.body(too_large, bytes(15))
    response = await client.response(too_large)
    assert (response.headers[":status"], bytes(response.data)) == ("413", b"request body too large\n")


@run_async
async def test_response_to_head_has_no_body() -> None:
    async def handler(request: Request) -> Response:
        return Response(200, "hello")

    client = HttpClient(handler)
    client.send_request(method="HEAD")
    response = await client.response()
    assert (response.trailers["content-length"], response.data, response.is_ended) == ("5", b"", True)


@run_async
async def test_response_is_sent_as_it_is_written() -> None:
    more = asyncio.Event()

    async def handler(request: Request) -> None:
        await request.start_response({"Content-Type": "text/plain"})
        await request.write(b"hello")
        await more.wait()
        await request.write(b" ", b"world")

    client = HttpClient(handler)
    client.send_request()
    assert bytes((await client.response()).data) == b"hello"
    more.set()
    response = await client.response()
    assert (bytes(response.data), response.is_ended) == (b"hello world", True)


@run_async
async def test_failing_handler_sends_500_or_resets_the_stream() -> None:
    async def handler(request: Request) -> None:
        if request.path == "/later":
            await request.start_response({})
            await request.write(b"he")
        raise ValueError("a fault")

    client = HttpClient(handler)
    at_once, later = client.send_request(), client.send_request(path="/later")
    assert (await client.response(at_once)).headers[":status"] == "500"
    assert (await client.response(later)).reset == ErrorCode.INTERNAL_ERROR
    assert (len(client.faults), client.grpc.engine.open_streams) == (2, 0)


@pytest.mark.parametrize("when", ["request", "response", "connection"])
def test_handler_is_cancelled_when_the_client_disconnects(when: str) -> None:
    @run_async
    async def test() -> None:
        cancelled = []

        async def handler(request: Request) -> None:
            try:
                if when == "response":
                    await request.start_response({})
                    await request.write(bytes(1000))
                await request.body.read_some()
            except asyncio.CancelledError:
                cancelled.append(request)
                await request.write(b"ignored")
                raise

        client = HttpClient(handler)
        stream_id = client.send_request(method="POST", end=False)
        await run_handlers()
        if when == "connection":
            client.grpc.engine.connection_lost()
        else:
            client.grpc.reset(stream_id)
        await run_handlers()
        assert (len(cancelled), client.http.tasks, client.faults) == (1, set(), [])

    test()


@run_async
async def test_handler_waits_for_a_slow_client() -> None:
    written = []

    async def handler(request: Request) -> None:
        await request.start_response({})
        for _ in range(10):
            await request.write(bytes(WRITABLE_BYTES))
            written.append(WRITABLE_BYTES)

    client = HttpClient(handler, window=0)
    stream_id = client.send_request()
    await client.response()
    assert sum(written) < 65_535 + 2 * WRITABLE_BYTES
    client.grpc.send_window_update(0, 10 * WRITABLE_BYTES)
    while not (response := await client.response(stream_id)).is_ended:
        pass
    assert len(response.data) == 10 * WRITABLE_BYTES


@run_async
async def test_window_stays_closed_while_the_handler_does_not_read() -> None:
    may_read = asyncio.Event()

    async def handler(request: Request) -> Response:
        await may_read.wait()
        return Response(200, str(len(await request.body.read(1_000_000))))

    def windows() -> list[Any]:
        return [one.number for one in client.grpc.control if one.kind == wire.WINDOW_UPDATE and one.stream_id]

    client = HttpClient(
        handler, limits=Limits(stream_window_bytes=2 * BUFFERED_BYTES, writable_bytes=WRITABLE_BYTES)
    )
    stream_id = client.send_request(method="POST", end=False)
    for _ in range(2 * BUFFERED_BYTES // 8192):
        client.grpc.body(stream_id, bytes(8192))
    await client.response()
    given = sum(windows())
    assert given <= BUFFERED_BYTES + 8192
    may_read.set()
    await client.response()
    assert sum(windows()) == 2 * BUFFERED_BYTES
    client.grpc.body(stream_id, b"", end=True)
    assert (await client.response()).data == str(2 * BUFFERED_BYTES).encode()


@run_async
async def test_grpc_and_http_requests_share_a_connection() -> None:
    async def handler(request: Request) -> Response:
        return Response()

    client = HttpClient(handler)
    client.send_request()
    assert client.grpc.call().status == (0, "")
    assert (await client.response()).is_ended


@run_async
async def test_grpc_web_is_refused_with_415() -> None:
    async def handler(request: Request) -> Response:
        raise AssertionError("not called")

    client = HttpClient(handler)
    response = client.grpc.call(content_type="application/grpc-web")
    assert (response.trailers[":status"], client.http.tasks) == ("415", set())
