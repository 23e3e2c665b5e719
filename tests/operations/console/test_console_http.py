"""The HTTP responses below `/console/`, and which web pages may use a member."""

import asyncio
import json
import time
from base64 import b64encode
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, NamedTuple

import pytest

import etcdpy.operations.console
from etcdpy.config.sources import load
from etcdpy.config.validation import check
from etcdpy.config.value_types import ConfigError
from etcdpy.operations.console import pages
from etcdpy.operations.console.console import Console
from tests.api.rpc.fakes import FakeMember
from tests.support.console import enable_auth, read_token

if TYPE_CHECKING:
    from collections.abc import Iterator

    from etcdpy.client import Client
    from etcdpy.testing.servers import Etcd, Servers

pytestmark = pytest.mark.land

STATIC = Path(etcdpy.operations.console.__file__).parent / "static"
REFUSED = "web pages from {} may not use this server; --cors={} allows it\n"


class Page(NamedTuple):
    """A response. The names of `headers` are in lower case."""

    status: int
    headers: dict[str, str]
    body: bytes


def send(etcd: Etcd, method: str, path: str, body: object = None, **headers: str) -> Page:
    """Send a request with exactly this path. `body` is sent as JSON, unless it is bytes."""
    connection = HTTPConnection(etcd.host, etcd.port, timeout=60)
    data = body if isinstance(body, bytes) or body is None else json.dumps(body).encode()
    connection.request(method, path, data, headers)
    response = connection.getresponse()
    page = Page(
        response.status, {name.lower(): value for name, value in response.getheaders()}, response.read()
    )
    connection.close()
    return page


@pytest.fixture(scope="module")
def server(etcd_servers: Servers) -> Iterator[Etcd]:
    """A server for all tests that do not need flags."""
    with etcd_servers.single() as etcd:
        yield etcd


# Files.


@pytest.mark.release
def test_every_file_has_its_type_and_the_security_headers(server: Etcd) -> None:
    types = {".html": "text/html", ".css": "text/css", ".js": "text/javascript", ".svg": "image/svg+xml"}
    for path in (one for one in STATIC.rglob("*") if one.is_file()):
        page = send(server, "GET", f"/console/{path.relative_to(STATIC).as_posix()}")
        assert (page.status, page.body) == (200, path.read_bytes()), path
        assert page.headers["content-type"].startswith(types[path.suffix])
        assert {name.lower(): value for name, value in pages.HEADERS.items()}.items() <= page.headers.items()
        assert not [name for name in page.headers if name.startswith("access-control-")]


def test_files_of_other_types_are_ignored(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Editors leave such files in a working copy."""
    for name in ("main.js", ".main.js.swp"):
        (tmp_path / name).touch()
    monkeypatch.setattr(pages, "_STATIC", tmp_path)
    monkeypatch.setattr(pages, "_pages", pages._pages.__wrapped__)  # without the cache
    assert [pages.find_page(name).status for name in ("main.js", ".main.js.swp")] == [200, 404]


def test_start_page(server: Etcd) -> None:
    page = send(server, "GET", "/console/")
    assert page.body == send(server, "GET", "/console/index.html").body
    head = send(server, "HEAD", "/console/")
    assert (head.status, head.body) == (200, b"")
    assert head.headers["content-length"] == str(len(page.body))
    assert send(server, "GET", "/console").headers["location"] == "console/"


def test_browsers_are_led_from_the_root_to_the_console(server: Etcd) -> None:
    page = send(server, "GET", "/", Accept="text/html,application/xhtml+xml;q=0.9,*/*;q=0.8")
    assert (page.status, page.headers["location"]) == (307, "console/")
    assert send(server, "GET", "/", Accept="*/*").status == 404
    assert send(server, "POST", "/", Accept="text/html").status == 404


@pytest.mark.parametrize(
    "path",
    [
        "nothing",
        "keys",
        "keys/",
        "../console.py",
        "..%2fconsole.py",
        "%2e%2e/pages.py",
        "//etc/passwd",
        "%00",
    ],
)
def test_only_the_files_of_the_console_are_served(server: Etcd, path: str) -> None:
    page = send(server, "GET", f"/console/{path}")
    while page.status == 307:
        page = send(server, "GET", page.headers["location"])
    assert page.status == 404


# Calls.


@pytest.mark.parametrize(
    ("method", "name", "body", "status"),
    [
        ("PUT", "versions", b"{}", 405),
        ("POST", "nothing", b"{}", 404),
        ("POST", "members/1/kv/put", b"{}", 404),
        ("POST", "members/1/maintenance/status", b"{}", 404),
        ("POST", "top", b"[", 400),
        ("POST", "top", b'{"duration_ms":60000,"depth":2,"separator":"Lw=="}', 400),
        ("POST", "usage", b"[", 400),
        ("POST", "usage", b'{"separator":"Lw==","depth":-1}', 400),
        ("POST", "versions", b"", 400),
        ("POST", "versions", b"[]", 400),
        ("POST", "versions", b"{}", 400),
        ("POST", "versions", b'{"key":5}', 400),
        ("POST", "versions", b'{"key":"%"}', 400),
        ("POST", "versions", b'{"key":"aw==","before":"x"}', 400),
        ("POST", "versions", b'{"key":"aw==","before":1e999}', 400),
        ("POST", "versions", b"[" * 100_000, 400),
        ("POST", "versions", b" " * (1 << 21), 413),
    ],
)
def test_wrong_calls(server: Etcd, method: str, name: str, body: bytes, status: int) -> None:
    assert send(server, method, f"/console/{name}", body).status == status


def test_versions_are_listed_in_pages(etcd: Etcd, etcd_client: Client) -> None:
    for number in range(60):
        etcd_client.put("key", f"{number}")
    etcd_client.delete("key")

    def versions(before: str) -> tuple[list[tuple[str, str]], str]:
        request = {"key": b64encode(b"key").decode(), "before": before}
        answer = json.loads(send(etcd, "POST", "/console/versions", request).body)
        return [(one["revision"], one["version"]) for one in answer["versions"]], answer["next"]

    newest, before = versions("0")
    assert newest == [("62", "0"), *((str(revision), str(revision - 1)) for revision in range(61, 12, -1))]
    oldest, end = versions(before)
    assert oldest == [(str(revision), str(revision - 1)) for revision in range(12, 1, -1)]
    assert end == "0"
    assert versions("-1") == versions(str(1 << 70)) == versions("0")


@pytest.mark.etcd("--bcrypt-cost=4")
def test_calls_need_the_rights_of_a_user(etcd: Etcd, etcd_client: Client) -> None:
    enable_auth(etcd_client)
    allowed, secret = ({"key": b64encode(key).decode()} for key in (b"/allowed/a", b"secret"))
    for name in ("activity", "findings", "top", "usage", "versions", "members/1/maintenance/status"):
        page = send(etcd, "POST", f"/console/{name}", allowed)
        assert json.loads(page.body)["message"] == "etcdserver: user name is empty"
    token = read_token(HTTPConnection(etcd.host, etcd.port, timeout=60), "alice")
    assert send(etcd, "POST", "/console/activity", {}, Authorization=token).status == 200
    assert send(etcd, "POST", "/console/versions", allowed, Authorization=token).status == 200
    page = send(etcd, "POST", "/console/versions", secret, Authorization=token)
    assert (page.status, json.loads(page.body)["message"]) == (403, "etcdserver: permission denied")


# Which members have the console.


@pytest.mark.parametrize(
    ("flags", "has_console"),
    [
        ([], True),
        (["--listen-client-urls=http://[::1]:2379,http://127.0.0.2:2379,unix:///tmp/etcd.sock"], True),
        (["--listen-client-urls=http://0.0.0.0:2379"], False),
        (["--listen-client-urls=http://127.0.0.1:2379,https://10.0.0.7:2379"], True),
        (["--listen-client-http-urls=http://10.0.0.7:2380"], False),
        (["--listen-client-urls=http://0.0.0.0:2379", "--enable-console"], True),
        (["--enable-console=false"], False),
        (["--enable-grpc-gateway=false"], False),
    ],
)
def test_default_of_enable_console(flags: list[str], has_console: bool) -> None:
    assert load([*flags, "--advertise-client-urls=http://127.0.0.1:2379"], {}, []).has_console is has_console


def test_the_console_needs_the_gateway() -> None:
    with pytest.raises(ConfigError, match="--enable-console needs --enable-grpc-gateway"):
        check(load(["--enable-console", "--enable-grpc-gateway=false"], {}, []))


@pytest.mark.etcd("--enable-console=false")
def test_without_console(etcd: Etcd) -> None:
    for path in ("/", "/console/", "/console/main.js"):
        page = send(etcd, "GET", path, Accept="text/html")
        assert page.status == 404
        assert b"--enable-console" in page.body
    assert send(etcd, "GET", "/").body == b"404 page not found\n"


# Web pages of other sites.


def test_pages_of_other_sites_are_refused(server: Etcd) -> None:
    for path in ("/v3/kv/range", "/console/activity", "/health"):
        for origin, flag in (
            ("https://evil.example", "https://evil.example:443"),
            ("http://127.0.0.1.evil.example:8080", "http://127.0.0.1.evil.example:8080"),
            ("null", "*"),
            ("http://[::1", "*"),
        ):
            for method in ("GET", "POST", "OPTIONS"):
                page = send(server, method, path, {"key": "aw=="}, Origin=origin)
                assert (page.status, page.body.decode()) == (403, REFUSED.format(origin, flag))
    for origin in (server.url, "http://localhost:3000", "http://app.localhost", "http://[::1]:80"):
        assert send(server, "POST", "/v3/kv/range", {"key": "aw=="}, Origin=origin).status == 200


def test_cve_2018_1099_a_name_of_another_site_does_not_show_the_console(server: Etcd) -> None:
    """With DNS rebinding, the page and the console would have the same origin."""
    page = send(server, "GET", "/console/", Host=f"evil.example:{server.port}")
    origin = f"http://evil.example:{server.port}"
    assert (page.status, page.body.decode()) == (403, REFUSED.format(origin, origin))
    assert send(server, "GET", "/console/", Host=f"localhost:{server.port}").status == 200


def request(**attributes: object) -> Any:
    """Return a request of a web page from `https://app.example` to a member on loopback."""
    headers = {"origin": "https://app.example"}
    defaults = {"remote": "127.0.0.1", "host": "127.0.0.1:2379", "is_secure": False, "headers": headers}
    defaults["peer"] = "127.0.0.1:50000"
    return SimpleNamespace(**defaults | attributes)


async def status_of(given: Any, *flags: str) -> int:
    """Return the status with which a console answers a request."""
    console = Console(load(list(flags), {}, []), FakeMember(), time.time_ns)
    given.body = SimpleNamespace(read=lambda _: asyncio.sleep(0, b"{}"))
    response = await console.routes()["/" if given.path == "/" else "/console/"](given)
    assert response is not None
    return response.status


@pytest.mark.parametrize(
    ("method", "path", "status"),
    [("GET", "/", 307), ("GET", "/console/", 200), ("POST", "/console/activity", 200)],
)
@pytest.mark.patches  # compiled code takes no stand-in for a request
def test_other_machines_get_the_console_only_with_the_flag(method: str, path: str, status: int) -> None:
    given = partial(request, method=method, path=path, query_string="", headers={"accept": "text/html"})
    assert asyncio.run(status_of(given(remote="127.0.0.1"))) == status
    assert asyncio.run(status_of(given(remote=""))) == status  # a unix socket
    assert asyncio.run(status_of(given(remote="10.0.0.8"))) == 404
    assert asyncio.run(status_of(given(remote="10.0.0.8"), "--enable-console")) == status


@pytest.mark.etcd("--cors=https://console.example:8443")
@pytest.mark.parametrize("host", ["console.example:8443", "console.example", "127.0.0.1:2379"])
def test_the_console_works_behind_a_reverse_proxy_with_cors(etcd: Etcd, host: str) -> None:
    """The proxy ends TLS, and sends the browser's host, that host without its port, or the member's."""
    assert send(etcd, "GET", "/console/", Host=host).status == 200
    for path in ("/console/activity", "/v3/kv/range"):
        call = partial(send, etcd, "POST", path, {"key": "aw=="}, Host=host)
        assert call(Origin="https://console.example:8443").status == 200
        assert call(Origin="https://other.example:8443").status == 403


def test_a_reverse_proxy_on_another_machine_gets_the_files_under_any_name() -> None:
    given = request(remote="10.0.0.7", host="upstream.example", method="GET", path="/console/", headers={})
    assert asyncio.run(status_of(given, "--enable-console")) == 200
