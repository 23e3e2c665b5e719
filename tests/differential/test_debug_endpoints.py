"""Endpoints of `--enable-pprof`, and CORS headers of streamed responses: etcdpy compared with etcd."""

import http.client
from typing import TYPE_CHECKING

import pytest

from tests.support.programs import built_kind
from tests.support.scrape import fetch
from tests.support.server import Server, pair

if TYPE_CHECKING:
    from collections.abc import Iterator

    from tests.support.programs import Kind

pytestmark = pytest.mark.land


Servers = tuple[Server, Server]

ORIGIN = "http://a.example:80"
OTHER_ORIGIN = "http://b.example"
# Without the second flag, etcdpy refuses pages of the other origin.
CORS_FLAGS = (f"--cors={ORIGIN}", "--host-whitelist=127.0.0.1,b.example")
FLAGS = ("--enable-pprof", *CORS_FLAGS)
PROFILES = ("cmdline", "goroutine", "heap?seconds=1", "threadcreate", "profile?seconds=1")
SECONDS_MAX = 60


@pytest.fixture(scope="module")
def servers(reference: Kind, candidate: Kind, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Servers]:
    with pair(reference, candidate, tmp_path_factory.mktemp("debug"), FLAGS) as both:
        yield both


@pytest.fixture(scope="module")
def v2_servers(candidate: Kind, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Servers]:
    flags = ("--enable-v2", *CORS_FLAGS)
    with pair(built_kind("3.5"), candidate, tmp_path_factory.mktemp("v2"), flags) as both:
        yield both


@pytest.mark.release
@pytest.mark.parametrize("name", PROFILES)
def test_profiles(servers: Servers, name: str) -> None:
    """Both servers have the same paths.

    The profiles of etcd are binary files for Go's tools, ours are text.
    """
    theirs = raw(servers[0], "GET", f"/debug/pprof/{name}")
    ours = fetch(servers[1].endpoint, f"/debug/pprof/{name}")
    assert (theirs.status, ours.status) == (200, 200)
    assert ours.text
    assert ours.headers["content-type"] == "text/plain; charset=utf-8"


def test_profiles_describe_the_server(servers: Servers) -> None:
    ours = servers[1].endpoint
    assert str(servers[1].data_directory) in fetch(ours, "/debug/pprof/cmdline").text
    assert "MainThread" in fetch(ours, "/debug/pprof/goroutine").text


def test_the_index(servers: Servers) -> None:
    theirs, ours = (fetch(server.endpoint, "/debug/pprof/") for server in servers)
    assert theirs.headers["content-type"] == ours.headers["content-type"] == "text/html; charset=utf-8"
    for name in PROFILES:
        kind = name.partition("?")[0]
        for page in (theirs, ours):
            assert f"'{kind}" in page.text or f'"{kind}' in page.text, kind


@pytest.mark.parametrize("path", ["/debug/pprof/nothing", "/debug/pprof", "/debug/pprof/heap/x"])
def test_unknown_profiles_are_not_found(servers: Servers, path: str) -> None:
    theirs, ours = (raw(server, "GET", path) for server in servers)
    assert ours.status == theirs.status


def raw(
    server: Server, method: str, path: str, body: str | None = None, **headers: str
) -> http.client.HTTPResponse:
    """Return the response without its body, which may be an endless stream."""
    connection = http.client.HTTPConnection(server.endpoint, timeout=SECONDS_MAX)
    connection.request(method, path, body, headers)
    response = connection.getresponse()
    connection.close()
    return response


V2_STREAMS = (
    ("GET", "/v2/keys/w?wait=true", None),
    ("GET", "/v2/keys/w?wait=true&stream=true&recursive=true", None),
)
STREAMS = (
    ("POST", "/v3/watch", '{"create_request":{"key":"dw=="}}'),
    ("POST", "/v3/lease/keepalive", '{"ID":5}'),
)


@pytest.mark.parametrize(("method", "path", "body"), STREAMS)
@pytest.mark.parametrize("origin", [ORIGIN, OTHER_ORIGIN])
def test_cors_headers_of_streams(
    servers: Servers, method: str, path: str, body: str | None, origin: str
) -> None:
    check_cors(servers, method, path, body, origin)


@pytest.mark.release
@pytest.mark.parametrize(("method", "path", "body"), V2_STREAMS)
@pytest.mark.parametrize("origin", [ORIGIN, OTHER_ORIGIN])
def test_cors_headers_of_v2_waits(
    v2_servers: Servers, method: str, path: str, body: str | None, origin: str
) -> None:
    check_cors(v2_servers, method, path, body, origin)


def check_cors(servers: Servers, method: str, path: str, body: str | None, origin: str) -> None:
    theirs, ours = (raw(server, method, path, body, Origin=origin) for server in servers)
    assert (ours.status, theirs.status) == (200, 200)
    for name in ("Origin", "Methods", "Headers"):
        header = f"Access-Control-Allow-{name}"
        assert ours.getheader(header) == theirs.getheader(header)
    assert ours.getheader("Access-Control-Allow-Origin") == (ORIGIN if origin == ORIGIN else None)
    assert ours.getheader("Content-Type") == theirs.getheader("Content-Type")
    assert ours.getheader("Transfer-Encoding") == theirs.getheader("Transfer-Encoding") == "chunked"
