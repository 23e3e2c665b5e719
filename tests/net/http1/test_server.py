"""Tests of the HTTP/1.1 server on real sockets: framing, order of responses, timeouts and limits."""

import asyncio
import gzip
import socket
from typing import TYPE_CHECKING

import pytest

from etcdpy.net.http1.limits import BODY_STEP_BYTES
from etcdpy.net.http1.messages import Body, BodyError, BodyTooLarge, Response
from tests.api.rpc.listening import USUAL_LOOP, on_both_loops, run_with_timeout
from tests.net.http1.serving import CLOSE, MIB, body_of, echo, get, post, serving
from tests.support.waiting import wait_until

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.net.http1.messages import Request

DAY_S = 86_400


# Requests and responses.


@on_both_loops
async def test_pipelined_requests_get_responses_in_order() -> None:
    async with serving(echo) as server:
        requests = [get("/1"), post(b"body", path="/2"), get("/3"), get("/4", CLOSE), get("/5")]
        response = await server.send(b"".join(requests))
        bodies = [part.partition(b"\r\n\r\n")[2] for part in response.split(b"HTTP/1.1 200 OK\r\n")[1:]]
        assert bodies == [b"GET /1 ", b"POST /2 body", b"GET /3 ", b"GET /4 "]


@on_both_loops
async def test_requests_are_parsed_from_pieces_of_any_size() -> None:
    chunked = (
        get("/c", "Transfer-Encoding: chunked", method="POST")
        + b"3\r\nabc\r\n4;x=y\r\ndefg\r\n0\r\nX-Sum: 1\r\n\r\n"
    )
    requests = post(b"body", path="/b") + chunked + get("/e", CLOSE)
    async with serving(echo) as server:
        for size in (1, 2, 7, 50):
            peer = await server.connect()
            for start in range(0, len(requests), size):
                peer.write(requests[start : start + size])
                await asyncio.sleep(0)
            response = await peer.read_to_end()
            assert [response.count(one) for one in (b"POST /b body", b"POST /c abcdefg", b"GET /e ")] == [
                1,
                1,
                1,
            ]


@on_both_loops
async def test_http10_clients_get_unchunked_responses() -> None:
    async def stream(request: Request) -> None:
        await request.start_response({"X-Own": "1"})
        await request.write(b"one", b"two")

    async with serving(stream) as server:
        response = await server.send(get(version="1.0"))
        assert response.startswith(b"HTTP/1.0 200 OK\r\n")
        assert b"Transfer-Encoding" not in response
        assert body_of(response) == b"onetwo"
        assert body_of(await server.send(get("/", CLOSE))) == b"3\r\none\r\n3\r\ntwo\r\n0\r\n\r\n"
    async with serving(echo) as server:
        kept = await server.send(
            get("/1", "Connection: keep-alive", version="1.0") + get("/2", version="1.0")
        )
        assert (kept.count(b"200 OK"), kept.count(b"Connection: keep-alive")) == (2, 1)


@on_both_loops
async def test_head_response_has_a_length_and_no_body() -> None:
    async with serving(echo) as server:
        response = await server.send(get("/", CLOSE, method="HEAD"))
        assert b"Content-Length: 7\r\n" in response
        assert body_of(response) == b""


@on_both_loops
async def test_100_continue_is_sent_when_the_handler_reads_the_body() -> None:
    async with serving(echo) as server:
        peer = await server.connect()
        peer.write(get("/", "Content-Length: 2", "Expect: 100-continue", CLOSE, method="POST"))
        assert await peer.read(25) == b"HTTP/1.1 100 Continue\r\n\r\n"
        peer.write(b"ab")
        assert body_of(await peer.read_to_end()) == b"POST / ab"

    async def refuse(request: Request) -> Response:
        return Response(403, "no")

    async with serving(refuse) as server:
        response = await server.send(get("/", "Content-Length: 2", "Expect: 100-continue", method="POST"))
        assert response.startswith(b"HTTP/1.1 403 Forbidden\r\n")
        assert b"Connection: close\r\n" in response


@on_both_loops
async def test_unsupported_upgrade_is_handled_as_ordinary_request() -> None:
    """`curl --http2` sends one with every request."""
    upgrade = (
        "Connection: Upgrade, HTTP2-Settings",
        "Upgrade: h2c",
        "HTTP2-Settings: AAMAAABkAAQCAAAAAAIAAAAA",
    )
    async with serving(echo) as server:
        chunked = get("/c", *upgrade, "Transfer-Encoding: chunked", method="POST") + b"2\r\ncd\r\n0\r\n\r\n"
        response = await server.send(
            get("/a", *upgrade) + post(b"body", *upgrade, path="/b") + chunked + get("/d", CLOSE)
        )
        for one in (b"GET /a ", b"POST /b body", b"POST /c cd", b"GET /d "):
            assert one in response


@on_both_loops
async def test_bodies_are_not_decompressed() -> None:
    body = gzip.compress(bytes(MIB))
    sizes = []

    async def handler(request: Request) -> Response:
        sizes.append(len(await request.body.read(MIB)))
        return Response()

    async with serving(handler) as server:
        await server.send(post(body, "Content-Encoding: gzip", CLOSE))
        assert sizes == [len(body)]


@pytest.mark.parametrize(
    ("request_bytes", "status_line"),
    [
        (b"\0\1\2\3\r\n\r\n", b"400 Bad Request"),
        (b"GET / HTTP/1.1\r\n\r\n", b"400 Bad Request: missing required Host header"),
        (get("/", "Host: y"), b"400 Bad Request"),
        (get("/", "Content-Length: 1", "Content-Length: 2"), b"400 Bad Request"),
        (get("/", "Transfer-Encoding: gzip", method="POST"), b"501 Not Implemented"),
        (get("/", "X-Large: " + "x" * 100_000), b"431 Request Header Fields Too Large"),
        (get("/" + "x" * 100_000), b"431 Request Header Fields Too Large"),
        (get("/", "Transfer-Encoding: chunked", method="POST") + b"zz\r\n", b"400 Bad Request"),
    ],
)
def test_malformed_request_gets_an_error_response(request_bytes: bytes, status_line: bytes) -> None:
    @on_both_loops
    async def test() -> None:
        async with serving(echo) as server:
            response = await server.send(get("/first") + request_bytes + get("/last"))
            first, second = response.split(b"HTTP/1.1 ")[1:]
            assert b"GET /first" in first
            assert second.split(b"\r\n")[0] == status_line
            assert b"Connection: close\r\n" in second
            assert not server.errors

    test(USUAL_LOOP)  # type: ignore[call-arg]  # the decorator adds the name


@on_both_loops
async def test_handler_exception_fails_only_its_request() -> None:
    async def handler(request: Request) -> Response:
        if request.path == "/later":
            await request.start_response({})
            await request.write(b"half")
        raise ValueError("a fault")

    async with serving(handler) as server:
        assert b"500 Internal Server Error" in await server.send(get("/", CLOSE))
        assert not (await server.send(get("/later"))).endswith(b"0\r\n\r\n")
        assert len(server.errors) == 2


@pytest.mark.filterwarnings("error::DeprecationWarning")  # see `use_current_throw` in setup.py
@on_both_loops
async def test_disconnect_cancels_the_request_without_an_error_report() -> None:
    ended: list[str] = []

    async def handler(request: Request) -> None:
        await request.start_response({})
        try:
            while True:
                await request.write(bytes(100_000))
        finally:
            ended.append(request.path)

    async with serving(handler) as server:
        for number in range(3):
            peer = await server.connect()
            peer.write(get(f"/{number}"))
            await peer.read(500_000)
            peer.abort()
        await wait_until(lambda: len(ended) == 3)
        await wait_until(lambda: not server.http.tasks)
        assert (server.errors, server.http.connections) == ([], {})


@on_both_loops
async def test_close_waits_for_current_requests() -> None:
    may_respond = asyncio.Event()

    async def handler(request: Request) -> Response:
        await may_respond.wait()
        return Response(200, "whole")

    async with serving(handler) as server:
        idle, busy = await server.connect(), await server.connect()
        busy.write(get())
        await wait_until(lambda: server.http.tasks and len(server.http.connections) == 2)
        stopping = asyncio.create_task(server.http.close(10.0))
        assert await idle.read_to_end() == b""
        may_respond.set()
        assert body_of(await busy.read_to_end()) == b"whole"
        await stopping


# Limits.


@on_both_loops
async def test_slow_heads_time_out_and_idle_connections_stay() -> None:
    async with serving(echo) as server:
        slow, kept = await server.connect(), await server.connect()
        slow.write(get()[:-2])
        await kept.http_request(get())
        await wait_until(lambda: len(server.http.connections) == 2)
        limits = server.http.limits
        await server.tick_after_start(limits.head_seconds - 1)
        assert len(server.http.connections) == 2
        await server.pass_time_until(lambda: len(server.http.connections) == 1, limits.head_seconds)
        assert await slow.read_to_end() == b""
        assert (await kept.http_request(get()))[0] == 200
        await server.pass_time(DAY_S)
        assert (await kept.http_request(get()))[0] == 200


@on_both_loops
@pytest.mark.parametrize("missing", [2, 12], ids=["body", "head"])
async def test_pause_of_the_server_counts_towards_no_timeout(missing: int) -> None:
    async with serving(echo) as server:
        peer, request = await server.connect(), post(b"whole")
        await peer.http_request(get() + request[:-missing])
        (connection,) = server.http.connections
        await wait_until(lambda: missing > 2 or (connection.current and connection.current.body.read_since))
        server.http.tick(server.http.loop.time() + DAY_S)
        assert (await peer.http_request(request[-missing:]))[0] == 200


class StoppedClockLoop(asyncio.SelectorEventLoop):
    """An event loop whose clock shows a time at which adding and subtracting a timeout rounds down."""

    def time(self) -> float:
        return 1000.004


def test_timeout_expires_exactly_at_its_deadline() -> None:
    """The clock of uvloop counts milliseconds, so it often stands still between an event and a tick."""

    async def scenario() -> None:
        async with serving(echo) as server:
            now, seconds = server.http.loop.time(), server.http.limits.head_seconds
            assert (now + seconds) - now < seconds
            peer = await server.connect()
            await peer.http_request(get() + get()[:-2])
            await server.pass_time(seconds)
            assert all(one.transport.is_closing() for one in server.http.connections)
            assert await peer.read_to_end() == b""

    with asyncio.Runner(loop_factory=StoppedClockLoop) as runner:
        runner.run(run_with_timeout(scenario()))


@on_both_loops
async def test_slow_body_gets_408() -> None:
    async with serving(echo, body_seconds=20.0) as server:
        peer = await server.connect()
        peer.write(post(b"", path="/a").replace(b"Length: 0", b"Length: 9") + b"part")
        await wait_until(lambda: server.http.tasks)
        await server.tick_after_start(server.http.limits.body_seconds - 1)
        assert server.http.tasks
        await server.pass_time_until(lambda: not server.http.tasks, server.http.limits.body_seconds + 1)
        assert (await peer.read_to_end()).startswith(b"HTTP/1.1 408 Request Timeout\r\n")


@on_both_loops
async def test_body_timeout_begins_again_after_each_step_but_not_for_a_trickle() -> None:
    body = Body(None, lambda: None)
    reading = asyncio.create_task(body.read(MIB))
    await asyncio.sleep(0)
    for size, is_progress in [
        (1, False),
        (BODY_STEP_BYTES - 2, False),
        (1, True),
        (1, False),
        (99_999, True),
    ]:
        body.read_since = -1.0
        body.feed(bytes(size))
        await wait_until(lambda: not body.buffered_bytes)
        assert (body.read_since > -1.0) == is_progress
    body.end()
    assert len(await reading) == BODY_STEP_BYTES + 100_000


@on_both_loops
async def test_large_body_is_rejected_before_it_is_received() -> None:
    async with serving(echo) as server:
        peer = await server.connect()
        peer.write(get("/", f"Content-Length: {MIB + 1}", method="POST"))
        response = await peer.read_to_end()
        assert response.startswith(b"HTTP/1.1 413 ")
        assert b"Connection: close" in response
        # Without a Content-Length, the received bytes are counted.
        chunk = b"10000\r\n" + bytes(0x10000) + b"\r\n"
        response = await server.send(get("/", "Transfer-Encoding: chunked", method="POST") + 17 * chunk)
        assert response.startswith(b"HTTP/1.1 413 ")


@on_both_loops
async def test_unread_body_is_discarded_or_closes_the_connection() -> None:
    async def ignore(request: Request) -> Response:
        return Response(200, "no")

    async with serving(ignore) as server:
        response = await server.send(post(bytes(100_000)) + get("/", CLOSE))
        assert response.count(b"200 OK") == 2
        response = await server.send(post(bytes(MIB)) + get("/", CLOSE))
        assert response.count(b"200 OK") == 1


@on_both_loops
async def test_unread_body_is_discarded_even_if_it_has_filled_the_buffer() -> None:
    may_respond = asyncio.Event()

    async def ignore(request: Request) -> Response:
        await may_respond.wait()
        return Response(200, "no")

    async with serving(ignore) as server:
        peer = await server.connect()
        requests = post(bytes(100_000)) + get("/", CLOSE)
        peer.write(requests[:1000])
        await wait_until(lambda: server.http.tasks)
        peer.write(requests[1000:])
        (connection,) = server.http.connections
        await wait_until(lambda: connection.current.body.buffered_bytes >= connection.limits.buffered_bytes)
        may_respond.set()
        assert (await asyncio.wait_for(peer.read_to_end(), 30)).count(b"200 OK") == 2


@on_both_loops
async def test_socket_is_not_read_while_the_handler_does_not_read() -> None:
    may_read = asyncio.Event()

    async def handler(request: Request) -> Response:
        await may_read.wait()
        return await echo(request)

    async with serving(handler) as server:
        peer = await server.connect()
        peer.write(get("/", f"Content-Length: {MIB}", CLOSE, method="POST") + bytes(MIB))
        await wait_until(lambda: server.http.tasks)
        for _ in range(20):
            await asyncio.sleep(0.001)
        (connection,) = server.http.connections
        assert connection.current is not None
        assert connection.current.body.buffered_bytes < 100_000
        may_read.set()
        assert len(body_of(await peer.read_to_end())) == MIB + len(b"POST / ")


@on_both_loops
async def test_flood_of_pipelined_requests_does_not_starve_other_clients() -> None:
    """Another client is served after a few requests of the flood, not after all of them."""
    served: list[str] = []

    async def handler(request: Request) -> Response:
        served.append(request.path)
        return Response()

    async with serving(handler) as server:
        flood, other = await server.connect(), await server.connect()
        await other.http_request(get("/before"))
        flood.write(get("/flood") * 20_000)
        await wait_until(lambda: "/flood" in served)
        before = len(served)
        await other.http_request(get("/other"))
        assert served.index("/other") - before < 1000
        assert len(served) < 20_000


async def connect_with_small_buffer(port: int) -> socket.socket:
    """Connect with a small receive buffer, so that unread responses stay in the server."""
    raw = socket.socket()
    raw.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    raw.setblocking(False)
    await asyncio.get_running_loop().sock_connect(raw, ("127.0.0.1", port))
    return raw


async def large(request: Request) -> Response:
    return Response(200, bytes(8 * MIB))


@on_both_loops
async def test_client_that_does_not_read_holds_one_response_and_stays_connected() -> None:
    async with serving(large) as server:
        raw = await connect_with_small_buffer(int(server.url.rpartition(":")[2]))
        with raw:
            await asyncio.get_running_loop().sock_sendall(raw, get() * 100)
            await wait_until(lambda: server.http.connections)
            (connection,) = server.http.connections
            await wait_until(lambda: connection.unsent_bytes > MIB)
            await asyncio.sleep(0.05)
            assert connection.unsent_bytes < 9 * MIB, "more than one response is buffered"
            await server.tick_after_start(1.0)
            await server.pass_time(DAY_S)
            assert not connection.transport.is_closing()


@on_both_loops
async def test_connections_are_closed_when_too_many_bytes_are_unsent() -> None:
    async with serving(large, unsent_bytes_max=20 * MIB) as server:
        clients = [await connect_with_small_buffer(int(server.url.rpartition(":")[2])) for _ in range(6)]
        for raw in clients:
            await asyncio.get_running_loop().sock_sendall(raw, get())
        await wait_until(lambda: sum(one.unsent_bytes > MIB for one in server.http.connections) == 6)
        await asyncio.sleep(0.05)
        await server.pass_time(1.0)
        seconds = 2.0 + server.http.limits.closing_seconds
        await server.pass_time_until(lambda: len(server.http.connections) < 6, seconds)
        assert sum(one.unsent_bytes for one in server.http.connections) <= 20 * MIB
        for raw in clients:
            raw.close()


@on_both_loops
async def test_new_connections_replace_silent_ones() -> None:
    async with serving(echo, connections_max=5) as server:
        idle = [await server.connect() for _ in range(5)]
        idle[0].write(get("/", "Content-Length: 5", method="POST") + b"half")
        await wait_until(lambda: len(server.http.connections) == 5 and server.http.tasks)
        for _ in range(3):
            peer = await server.connect()
            assert (await peer.http_request(get()))[0] == 200
        assert len(server.http.connections) == 5
        await wait_until(lambda: sum(peer.reader.at_eof() for peer in idle) == 3)


# Body.


def run(test: Callable[[Body], object]) -> None:
    async def main() -> None:
        await test(Body(None, lambda: None))  # type: ignore[misc]

    asyncio.run(main())


def test_failed_body_raises_its_error() -> None:
    async def test(body: Body) -> None:
        body.feed(b"some")
        body.fail(BodyError("unexpected EOF"))
        assert await body.read_some() == b"some"
        with pytest.raises(BodyError, match="unexpected EOF"):
            await body.read_some()

    run(test)


def test_received_body_is_checked_against_the_limit() -> None:
    async def test(body: Body) -> None:
        body.feed(b"12345")
        body.end()
        with pytest.raises(BodyTooLarge):
            await body.read(4)

    run(test)
