"""Which web pages may use the ports of a member and of the gRPC proxy."""

import asyncio
from contextlib import closing
from http.client import HTTPSConnection
from types import SimpleNamespace

import aiohttp
import pytest

from etcdpy.api.rpc.http.http_router import HttpRouter
from etcdpy.api.rpc.http.web_pages import WebPages
from etcdpy.config.settings import Config
from etcdpy.config.sources import load
from etcdpy.net.http1.messages import Response
from etcdpy.testing.ports import free_ports
from tests.api.rpc.http2_client import HttpClient
from tests.support.pki import Authority
from tests.support.programs import candidate_kind
from tests.support.proxies import GrpcProxy
from tests.support.scrape import fetch
from tests.support.server import Server

pytestmark = pytest.mark.land

FOREIGN = {"Origin": "https://other.example"}
REFUSED = (
    "web pages from https://other.example may not use this server; "
    "--cors=https://other.example:443 allows it\n"
)
UPGRADE = {
    "Connection": "Upgrade",
    "Upgrade": "websocket",
    "Sec-WebSocket-Version": "13",
    "Sec-WebSocket-Key": "A" * 22 + "==",
}
BROWSER = {"Accept-Language": "en"}


def is_allowed(origin, host, *flags, is_secure=False):
    request = SimpleNamespace(method="POST", headers={"origin": origin}, host=host, is_secure=is_secure)
    return WebPages(load(list(flags), {}, [])).check(request) is None


def watch_over_websocket(url, origin, host):
    """Return the status of the handshake, after checking that an accepted connection works."""

    async def connect():
        async with (
            aiohttp.ClientSession() as session,
            session.ws_connect(f"{url}/v3/watch", origin=origin, headers={"Host": host}) as socket,
        ):
            await socket.send_json({"create_request": {"key": "aw=="}})
            assert (await socket.receive_json(timeout=30))["result"]["created"]
            return 101

    try:
        return asyncio.run(connect())
    except aiohttp.WSServerHandshakeError as error:
        return error.status


@pytest.fixture(scope="module")
def metrics_endpoint():
    return f"127.0.0.1:{free_ports(1)[0]}"


@pytest.fixture(scope="module")
def server(tmp_path_factory, metrics_endpoint):
    flags = ("--enable-v2", "--enable-pprof", f"--listen-metrics-urls=http://{metrics_endpoint}")
    with Server(candidate_kind("etcdpy"), tmp_path_factory.mktemp("server"), flags) as running:
        yield running


@pytest.mark.parametrize(
    ("origin", "host", "flag", "expected"),
    [
        ("https://other.example", "10.0.0.1:2379", "", False),
        ("null", "10.0.0.1:2379", "", False),
        ("", "10.0.0.1:2379", "", False),
        ("http://10.0.0.2:2379", "10.0.0.1:2379", "", False),
        ("http://10.0.0.1:8080", "10.0.0.1:2379", "", False),
        ("http://wiki", "etcd:2379", "", False),
        ("http://localhost:3000", "10.0.0.1:2379", "", True),
        # The member's own pages, also at a published port of a container.
        ("http://10.0.0.1:12379", "10.0.0.1:12379", "", True),
        ("http://[fd00::1]:2379", "[fd00::1]:2379", "", True),
        ("http://etcd:2379", "ETCD:2379", "", True),
        ("ws://etcd", "etcd:80", "", True),
        ("10.0.0.1:2379", "10.0.0.1:2379", "", True),
        ("10.0.0.2:2379", "10.0.0.1:2379", "", False),
        ("null", "null", "", False),
        (
            "http://m1.example:12379",
            "m1.example:12379",
            "--advertise-client-urls=http://M1.example:2379",
            True,
        ),
        (
            "http://m1.example:8080",
            "m1.example:2379",
            "--advertise-client-urls=http://m1.example:2379",
            False,
        ),
        # DNS rebinding.
        ("http://other.example:2379", "other.example:2379", "", False),
        ("http://10.0.0.1.other.example:2379", "10.0.0.1.other.example:2379", "", False),
        ("https://other.example:2379", "other.example:2379", "", False),
        # Flags.
        ("null", "10.0.0.1:2379", "--cors=*", True),
        ("https://app.example", "10.0.0.1:2379", "--cors=https://App.example:443", True),
        ("http://app.example", "10.0.0.1:2379", "--cors=https://app.example:443", False),
        ("http://app.example", "10.0.0.1:2379", "--cors=http://app.example:8080", False),
        ("http://app.example", "10.0.0.1:2379", "--cors=", False),
        ("http://app.example", "10.0.0.1:2379", "--host-whitelist=app.example", True),
        ("http://app.example", "10.0.0.1:2379", "--host-whitelist=other.example", False),
        ("http://app.example", "10.0.0.1:2379", "--host-whitelist=", False),
    ],
)
def test_pages_without_tls(origin, host, flag, expected):
    assert is_allowed(origin, host, *filter(None, [flag])) is expected


@pytest.mark.parametrize(
    ("origin", "host", "expected"),
    [
        ("https://etcd.example:2379", "etcd.example:2379", True),
        ("https://etcd.example", "etcd.example", True),
        ("http://etcd.example", "etcd.example", False),
        ("https://other.example:2379", "etcd.example:2379", False),
    ],
)
def test_pages_with_tls(origin, host, expected):
    assert is_allowed(origin, host, is_secure=True) is expected


def test_an_embedding_program_can_list_origins():
    pages = WebPages(Config(cors=("https://app.example:443",)))
    request = SimpleNamespace(method="POST", headers={"origin": "https://app.example"})
    assert pages.check(request) is None


@pytest.mark.release
@pytest.mark.parametrize(
    "path",
    ["/v3/kv/put", "/v3beta/kv/put", "/v2/keys/k", "/v2/members", "/console/usage", "/config/local/log"],
)
def test_every_route_of_the_client_port_refuses_other_sites(server, path):
    for method in ("GET", "POST", "PUT", "OPTIONS"):
        page = fetch(server.endpoint, path, method, FOREIGN)
        assert (page.status, page.text) == (403, REFUSED)
        assert "access-control-allow-origin" not in page.headers


def test_other_sites_are_refused_over_http2():
    async def handle(request):
        return Response(200, "served")

    async def status(*fields):
        client = HttpClient(HttpRouter({"/x": handle}, WebPages(Config())).handle)
        client.send_request(*fields)
        return (await client.response()).headers[":status"]

    assert asyncio.run(status(("origin", "https://other.example"))) == "403"
    assert asyncio.run(status(("origin", "http://node"))) == "200"


def test_the_metrics_port_and_the_peer_port_refuse_other_sites(server, metrics_endpoint):
    assert fetch(metrics_endpoint, "/metrics", headers=FOREIGN).status == 403
    assert fetch(metrics_endpoint, "/metrics", headers=BROWSER).status == 200
    peer = f"127.0.0.1:{server.peer_port}"
    assert fetch(peer, "/leases", "POST", FOREIGN).status == 401
    assert fetch(peer, "/members", headers=BROWSER | {"Host": "other.example"}).status == 401
    assert fetch(peer, "/members").status == 200


def test_cve_2018_1099_a_rebound_page_cannot_get_v2_keys(server):
    """A page sends no Origin with a GET to its own origin."""
    host = {"Host": "other.example:2379"}
    assert fetch(server.endpoint, "/v2/keys/", headers=host | BROWSER).status == 403
    node = {"Accept-Language": "*", "Sec-Fetch-Mode": "cors"}
    for headers in (BROWSER, host, host | node):
        assert fetch(server.endpoint, "/v2/keys/", headers=headers).status == 200


def test_a_browser_caches_no_response_that_other_sites_may_read(server):
    assert "access-control-allow-origin" not in fetch(server.endpoint, "/v2/keys/", headers=BROWSER).headers
    local = BROWSER | {"Origin": "http://localhost:3000"}
    assert fetch(server.endpoint, "/v2/keys/", headers=local).headers["access-control-allow-origin"] == "*"


@pytest.mark.parametrize(
    ("origin", "host", "status"),
    [
        ("http://10.0.0.1:2379", "10.0.0.1:2379", 101),
        ("http://etcd-client:2379", "etcd-client:2379", 101),
        ("http://other.example", "10.0.0.1:2379", 403),
        ("http://other.example:2379", "other.example:2379", 403),
    ],
)
def test_websocket_clients_that_send_an_origin(server, origin, host, status):
    assert watch_over_websocket(f"http://{server.endpoint}", origin, host) == status


@pytest.mark.release
def test_websocket_clients_that_send_an_origin_over_tls(candidate, tmp_path):
    authority = Authority(tmp_path / "certificates")
    server = Server(candidate, tmp_path / "server")
    server.use_tls(*authority.server().server_flags)
    with server:
        for origin, status in (("https://etcd", 101), ("http://etcd", 101), ("https://other", 403)):
            headers = UPGRADE | {"Origin": f"{origin}.example:2379", "Host": "etcd.example:2379"}
            with closing(HTTPSConnection(server.endpoint, context=authority.trust(), timeout=30)) as client:
                client.request("GET", "/v3/watch", headers=headers)
                assert client.getresponse().status == status


@pytest.mark.release
def test_the_grpc_proxy(server, candidate, tmp_path):
    flags = ["--cors=https://app.example:443", "--advertise-client-url=proxy.example:23790"]
    with GrpcProxy(candidate, tmp_path, [server.endpoint], flags) as proxy:
        url = f"http://{proxy.endpoint}"
        assert fetch(proxy.endpoint, "/v3/kv/range", "POST", FOREIGN).text == REFUSED
        assert watch_over_websocket(url, "https://app.example", proxy.endpoint) == 101
        assert watch_over_websocket(url, "http://proxy.example:23790", "proxy.example:23790") == 101
