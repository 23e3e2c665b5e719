"""`Client.from_env` reads etcdctl's variables, and `srv_endpoints` the SRV records of a domain."""

import asyncio
import os

import pytest

from etcdpy.client import (
    AsyncClient,
    AuthFailed,
    BadEndpoint,
    Client,
    Settings,
    Tls,
    Unavailable,
    srv_endpoints,
)
from etcdpy.client.transport import srv
from etcdpy.net.srv_records import BlockingResolver
from tests.support.dns_server import dns_server
from tests.support.pki import Authority

pytestmark = pytest.mark.land

RECORDS = {
    "_etcd-client._tcp.example.test.": ["1 0 2 b.example.test.", "0 0 1 a.example.test."],
    "_etcd-client-ssl._tcp.example.test.": ["0 0 3 c.example.test."],
    "_etcd-client-two._tcp.example.test.": ["0 0 4 d.example.test."],
}


@pytest.fixture
def variables(monkeypatch):
    """A function that sets variables by the rest of their names, and removes all others of etcdctl."""

    def set_only(**values):
        for name in [name for name in os.environ if name.startswith("ETCDCTL_")]:
            monkeypatch.delenv(name)
        for name, value in values.items():
            monkeypatch.setenv(f"ETCDCTL_{name}", str(value))

    set_only()
    return set_only


def read(**given):
    return Client.from_env(**given)._caller.settings


def with_dns(table, job):
    """Run a blocking function beside a DNS server, whose address it receives."""

    async def run():
        async with dns_server(table) as resolver:
            return await asyncio.to_thread(job, resolver._server)

    return asyncio.run(run())


@pytest.mark.parametrize("form", ["{}", "{}\r", " {} "])
def test_variables_become_settings_also_from_environment_files(variables, form):
    values = {
        "ENDPOINTS": "a:1, https://b:2",
        "COMMAND_TIMEOUT": "1m",
        "DIAL_TIMEOUT": "500ms",
        "KEEPALIVE_TIME": "2s",
        "KEEPALIVE_TIMEOUT": "7s",
        "MAX_REQUEST_BYTES": "1000",
        "MAX_RECV_BYTES": "0",
        "AUTH_JWT_TOKEN": "t",
        "USER": "ignored beside a token",
        "INSECURE_SKIP_TLS_VERIFY": "true",
        "API": "3",
    }
    variables(**{name: form.format(value) for name, value in values.items()})
    assert read() == Settings(
        endpoints=("a:1", "https://b:2"),
        timeout=60,
        dial_timeout=0.5,
        keepalive_time=10,
        keepalive_timeout=7,
        max_request_bytes=1000,
        token="t",
        tls=Tls(verify=False),
    )


def test_missing_and_empty_variables_leave_the_defaults(variables):
    assert read() == Settings()
    variables(ENDPOINTS="", USER="\r", PASSWORD="\r", COMMAND_TIMEOUT="")
    assert read() == Settings()
    assert isinstance(AsyncClient.from_env(), AsyncClient)


def test_quotes_and_a_byte_order_mark_are_named(variables, monkeypatch):
    variables(USER='"root:secret"')
    with pytest.raises(ValueError, match="ETCDCTL_USER has quotes around it"):
        read()
    monkeypatch.setenv("\ufeffETCDCTL_ENDPOINTS", "a:1")
    with pytest.raises(ValueError, match="ETCDCTL_ENDPOINTS starts with a byte order mark"):
        read()


@pytest.mark.parametrize(
    ("values", "given", "expected"),
    [
        ({"USER": "u:p:q"}, {}, ("u", "p:q")),
        ({"USER": "u:x", "PASSWORD": "p"}, {}, ("u:x", "p")),
        ({"USER": "u:"}, {}, ("u", "")),
        ({"PASSWORD": "p"}, {}, (None, None)),
        ({"USER": "u"}, {"password": "p"}, ("u", "p")),
        ({"USER": "u", "PASSWORD": "p", "AUTH_JWT_TOKEN": "t"}, {"user": "v"}, ("v", "p")),
        ({"USER": "u:p"}, {"user": None}, (None, None)),
    ],
)
def test_user_and_password(variables, values, given, expected):
    variables(**values)
    settings = read(**given)
    assert (settings.user, settings.password, settings.token) == (*expected, None)


def test_arguments_take_precedence(variables):
    variables(ENDPOINTS="ftp://a", COMMAND_TIMEOUT="soon", CACERT="missing.pem", DIAL_TIMEOUT="1s")
    assert read(endpoints="b:2", timeout=None, tls=None) == Settings(
        endpoints=("b:2",), timeout=None, dial_timeout=1
    )
    variables()
    with pytest.raises(TypeError, match="timout"):
        read(timout=1)


@pytest.mark.parametrize(
    ("values", "kind", "text"),
    [
        ({"DIAL_TIMEOUT": "5"}, ValueError, "ETCDCTL_DIAL_TIMEOUT: time: missing unit"),
        ({"COMMAND_TIMEOUT": "0"}, ValueError, "ETCDCTL_COMMAND_TIMEOUT: .* not positive"),
        ({"INSECURE_TRANSPORT": "no"}, ValueError, "ETCDCTL_INSECURE_TRANSPORT: .* invalid syntax"),
        ({"ENDPOINTS": "ftp://a"}, BadEndpoint, "ETCDCTL_ENDPOINTS: .* scheme"),
        ({"ENDPOINTS": ","}, BadEndpoint, "ETCDCTL_ENDPOINTS: ',' names no endpoint"),
        ({"USER": "u"}, ValueError, "set ETCDCTL_PASSWORD"),
        ({"CERT": "me.pem"}, ValueError, "must both be present"),
        ({"CACERT": "missing.pem"}, FileNotFoundError, "open missing.pem: no such file"),
    ],
)
def test_invalid_variable_is_an_error_with_its_cause(variables, values, kind, text):
    variables(**values)
    with pytest.raises(kind, match=text):
        read()


def test_certificates_are_read(variables, tmp_path):
    authority = Authority(tmp_path)
    ours = authority.client("me")
    variables(CACERT=authority.ca, CERT=ours.cert, KEY=ours.key)
    assert read().tls == Tls(ca=str(authority.ca), cert=str(ours.cert), key=str(ours.key))


def test_certificates_beside_plain_endpoints_are_refused_only_with_a_secret(variables, tmp_path):
    authority = Authority(tmp_path)
    ours = authority.client("me")
    plain = {"ENDPOINTS": "http://127.0.0.1:1", "CACERT": authority.ca}
    for more in ({}, {"CERT": ours.cert, "KEY": ours.key}):
        variables(**plain | more)
        with Client.from_env() as client:
            assert client.endpoints == ("http://127.0.0.1:1",)
    for more in (
        {"USER": "u:p"},
        {"AUTH_JWT_TOKEN": "t"},
        {"INSECURE_TRANSPORT": "false"},
        {"ENDPOINTS": "http://127.0.0.1:1,127.0.0.1:2"},
    ):
        variables(**plain | more)
        with pytest.raises(BadEndpoint, match="has no TLS"):
            Client.from_env()


def test_a_failed_login_names_the_cr_of_a_windows_file(variables, candidate_servers):
    with candidate_servers.single("--bcrypt-cost=4") as server:
        variables(ENDPOINTS=server.endpoint)
        with Client.from_env() as client:
            client.user_add("root", "secret")
            client.user_grant_role("root", "root")
            client.auth_enable()
        variables(ENDPOINTS=server.endpoint, USER="root:secret\r")
        with Client.from_env() as client, pytest.raises(AuthFailed, match="password has a line end"):
            client.user_list()


def test_srv_records_give_endpoints():
    def check(address):
        secure = ("https://c.example.test:3",)
        assert srv_endpoints("example.test", dns_server=address) == secure
        assert srv_endpoints("example.test", https_only=True, dns_server=address) == secure
        assert srv_endpoints("example.test", name="two", dns_server=address) == ("http://d.example.test:4",)
        with pytest.raises(Unavailable, match="not for https"):
            srv_endpoints("example.test", name="two", https_only=True, dns_server=address)
        with pytest.raises(Unavailable, match=r"_etcd-client\._tcp\.other\.test: no such host"):
            srv_endpoints("other.test", dns_server=address)
        with pytest.raises(ValueError, match="is not a domain"):
            srv_endpoints("https://example.test", dns_server=address)

    with_dns(RECORDS, check)


@pytest.mark.release
def test_domain_in_the_environment_is_looked_up(variables, monkeypatch, shared_server):
    port = shared_server.endpoint.rpartition(":")[2]
    table = {**RECORDS, "_etcd-client-real._tcp.example.test.": [f"0 0 {port} 127.0.0.1."]}

    async def write_inside_a_loop():
        async with AsyncClient.from_env() as client:
            await client.put("found", "by DNS")

    def check(address):
        monkeypatch.setattr(srv, "BlockingResolver", lambda _: BlockingResolver(address))
        variables(DISCOVERY_SRV="example.test", INSECURE_DISCOVERY="false", ENDPOINTS="a:1")
        assert read() == Settings(endpoints="https://c.example.test:3", tls=Tls(server_name="example.test"))
        variables(DISCOVERY_SRV="example.test", DISCOVERY_SRV_NAME="real")
        asyncio.run(write_inside_a_loop())

    with_dns(table, check)
    with shared_server.client() as client:
        assert client.get("found").value == b"by DNS"
