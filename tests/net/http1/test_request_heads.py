"""Requests with bare LF or raw UTF-8 are served as by Go's server, and cannot hide other requests."""

import asyncio
import re

import pytest

from tests.api.rpc.listening import on_both_loops, run_with_timeout
from tests.net.http1.serving import CLOSE, echo, get, post, serving

CHUNKED = get("/c", "Transfer-Encoding: chunked", method="POST")
# It looks like a head, and must arrive unchanged.
BODY = "GET /é HTTP/1.1\n\n\r\n\r\n".encode()


def with_lf(head):
    return head.replace(b"\r\n", b"\n")


def bodies(response):
    parts = re.split(rb"HTTP/1\.[01] (?=\d{3} )", response)[1:]
    return [part.partition(b"\r\n\r\n")[2] for part in parts]


@on_both_loops
async def test_heads_are_accepted_and_bodies_unchanged_in_pieces_of_any_size():
    requests = [
        with_lf(get("/grün?q=€", "X-Name: é")),
        with_lf(get("/b", f"Content-Length: {len(BODY)}", method="POST")) + BODY,
        b"\r\n" + with_lf(CHUNKED) + b"%x\r\n%b\r\n0\r\n\r\n" % (len(BODY), BODY),
        with_lf(get("/u", "Connection: Upgrade", "Upgrade: h2c", "Content-Length: 1", method="POST")) + b"\n",
        post(BODY, path="/é"),
        b"GET /last HTTP/1.0\n\n",
    ]
    data = b"".join(requests)
    async with serving(echo) as server:
        for size in (1, 2, 3, 5, 47, len(data)):
            peer = await server.connect()
            for start in range(0, len(data), size):
                peer.write(data[start : start + size])
                await asyncio.sleep(0)
            assert bodies(await peer.read_to_end()) == [
                b"GET /gr%C3%BCn?q=%E2%82%AC ",
                b"POST /b " + BODY,
                b"POST /c " + BODY,
                b"POST /u \n",
                b"POST /%C3%A9 " + BODY,
                b"GET /last ",
            ]


@pytest.mark.parametrize(
    ("first", "answer"),
    [
        (get("/a", "X: y\nContent-Length: 0"), b"GET /a "),
        (b"GET /a HTTP/1.1\r\nHost: x\r\n\n", b"GET /a "),
        (get("/a", "X: y\rContent-Length: 0"), b"400"),
        (CHUNKED + b"1\na\r\n0\r\n\r\n", b"400"),
        (CHUNKED + b"1;x\na\r\n0\r\n\r\n", b"400"),
        (CHUNKED + b"1\r\na\n0\r\n\r\n", b"400"),
        (CHUNKED + b"0\r\n\n", b"400"),
        (with_lf(get("/", "Content-Length: 5", "Transfer-Encoding: chunked")) + b"0\r\n\r\n", b"400"),
        (with_lf(get("/", "X: y", " Content-Length: 5")), b"400"),
        (get("/", "Transfer-Encoding: gzip, chunked") + b"0\r\n\r\n", b"501"),
        (get("/", "Transfer-Encoding: identity", "Transfer-Encoding: chunked") + b"0\r\n\r\n", b"501"),
        (get("/", "Connection: Upgrade", "Upgrade: h2c", "Transfer-Encoding: gzip"), b"501"),
        (
            b"GET /a HTTP/1.0\r\nConnection: keep-alive\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
            b"GET /a ",
        ),
    ],
)
def test_no_request_is_served_after_an_ambiguous_one(first, answer):
    async def test():
        async with serving(echo) as server:
            response = await server.send(first + get("/hidden", CLOSE))
            assert len(bodies(response)) == 1
            assert answer in response
            assert not server.errors

    asyncio.run(run_with_timeout(test()))
