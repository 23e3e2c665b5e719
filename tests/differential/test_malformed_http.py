"""Malformed HTTP requests: etcd and etcdpy return the same statuses and bodies."""

import socket
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

import pytest

from tests.support.programs import system_etcd_kind
from tests.support.scrape import fetch
from tests.support.server import Server, pair

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from tests.support.programs import Kind

pytestmark = pytest.mark.land


SECONDS_MAX = 10.0
FLAGS = ("--host-whitelist=good.example,127.0.0.1",)


@pytest.fixture(scope="module")
def servers(
    reference: Kind, candidate: Kind, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[tuple[Server, Server]]:
    with pair(reference, candidate, tmp_path_factory.mktemp("requests"), FLAGS) as both:
        yield both


def send(port: int, request: bytes) -> tuple[bytes, bytes]:
    """Send a request. Return head and body of the response, or empty bytes if there is none."""
    response = b""
    with socket.create_connection(("127.0.0.1", port), SECONDS_MAX) as peer:
        peer.sendall(request)
        try:
            while piece := peer.recv(65536):
                response += piece
        except ConnectionResetError:
            pass  # Go closes the connection before it has read the whole request
    head, _, body = response.partition(b"\r\n\r\n")
    return head, body


def status_of(head: bytes) -> int:
    return int(head.split(b" ", 2)[1])


def health(*fields: bytes, line: bytes = b"GET /health HTTP/1.1") -> bytes:
    return b"\r\n".join([line, *fields, b"Connection: close", b"", b""])


HOST = b"Host: 127.0.0.1"
REQUESTS: dict[str, bytes] = {
    "host with a space": health(b"Host: a b"),
    "host with a path": health(b"Host: a/b"),
    "host with a user": health(b"Host: u@good.example"),
    "host with a non-ASCII character": health(b"Host: a\xff"),
    "no host": health(),
    "two hosts": health(HOST, HOST),
    "unknown host": health(b"Host: bad.example"),
    "empty host": health(b"Host: "),
    "host with two colons": health(b"Host: a:b:c"),
    "invalid port": health(b"Host: good.example:x"),
    "unknown host in the request line": health(HOST, line=b"GET http://bad.example/health HTTP/1.1"),
    "known host in the request line": health(b"Host: bad", line=b"GET http://good.example/health HTTP/1.1"),
    "no host in HTTP/1.0": health(line=b"GET /health HTTP/1.0"),
    "invalid escape": health(HOST, line=b"GET /%zz HTTP/1.1"),
    "incomplete escape": health(HOST, line=b"GET /health%4 HTTP/1.1"),
    "invalid escape in the query": health(HOST, line=b"GET /health?%zz HTTP/1.1"),
    "path without a slash": health(HOST, line=b"GET health HTTP/1.1"),
    "header without a colon": health(HOST, b"nonsense"),
    "invalid content length": health(HOST, b"Content-Length: x", line=b"POST /v3/kv/range HTTP/1.1"),
}


@pytest.mark.release
@pytest.mark.parametrize("name", REQUESTS)
def test_malformed_requests_have_equal_responses(servers: tuple[Server, Server], name: str) -> None:
    (their_head, their_body), (our_head, our_body) = (
        send(server.client_port, REQUESTS[name]) for server in servers
    )
    assert status_of(our_head) == status_of(their_head)
    assert our_body == their_body
    if status_of(our_head) == 400:
        assert our_head.split(b" ", 2)[2].split(b"\r\n")[0] == their_head.split(b" ", 2)[2].split(b"\r\n")[0]


@pytest.mark.release
def test_every_byte_in_the_host_header(servers: tuple[Server, Server]) -> None:
    """The host is either unknown (421) or malformed (400). CR and LF would end the header."""
    requests = [health(b"Host: a%cb" % byte) for byte in range(256) if byte not in b"\r\n"]

    def statuses(server: Server) -> list[int]:
        with ThreadPoolExecutor(8) as pool:
            return [
                status_of(head)
                for head, _ in pool.map(lambda request: send(server.client_port, request), requests)
            ]

    theirs, ours = (statuses(server) for server in servers)
    assert ours == theirs
    assert set(ours) == {400, 421}


@pytest.mark.parametrize(
    "path", ["/health", "/metrics", "/nothing", "/v3/kv/range", "/version", "/debug/vars"]
)
def test_responses_have_no_server_header(servers: tuple[Server, Server], path: str) -> None:
    for server in servers:
        assert "server" not in fetch(server.endpoint, path).headers
    bad, _ = send(servers[1].client_port, health())
    assert b"\r\nServer:" not in bad


@pytest.mark.parametrize("path", ["/members", "/raft/probing", "/nothing"])
def test_peer_responses_have_no_server_header(servers: tuple[Server, Server], path: str) -> None:
    for server in servers:
        assert "server" not in fetch(f"127.0.0.1:{server.peer_port}", path).headers


LEVELS: list[tuple[str, bytes]] = [
    ("PUT", b'{"Level":"DEBUG"}'),
    ("PUT", b'{"Level":"info"}'),
    ("PUT", b'{"Level":"loud"}'),
    ("PUT", b'{"Level":""}'),
    ("PUT", b"no json"),
    ("GET", b""),
]


def level_request(method: str, body: bytes) -> bytes:
    line = b"%s /config/local/log HTTP/1.1" % method.encode()
    return health(HOST, b"Content-Length: %d" % len(body), line=line) + body


def test_log_level_is_changed_as_in_3_4(candidate: Kind, tmp_path: Path) -> None:
    older = system_etcd_kind()
    if older is None:
        pytest.skip("needs an etcd 3.4")
    with (
        Server(older, tmp_path / "older") as theirs,
        Server(candidate, tmp_path / "ours", ["--enable-pprof"]) as ours,
    ):
        for method, body in LEVELS:
            request = level_request(method, body)
            (their_head, their_body), (our_head, our_body) = (
                send(server.client_port, request) for server in (theirs, ours)
            )
            assert (status_of(our_head), our_body) == (status_of(their_head), their_body), (method, body)


def test_log_level_is_fixed_without_profiling(servers: tuple[Server, Server]) -> None:
    for server in servers:
        head, body = send(server.client_port, level_request("PUT", b'{"Level":"debug"}'))
        assert (status_of(head), body) == (404, b"404 page not found\n")
