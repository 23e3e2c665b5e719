"""`HTTPS_PROXY`, and warnings about other connection settings that have no effect."""

import base64
import contextlib
import select
import socket
import socketserver
import subprocess
import threading

import pytest

from etcdpy.client import Client, Settings, Tls
from etcdpy.client.settings import Endpoint
from etcdpy.client.transport.routes import TunneledTls
from etcdpy.commands.commandline.parser import parse
from etcdpy.commands.ctl.client import open_client
from etcdpy.commands.ctl.commands import ROOT
from etcdpy.net.web_proxy import has_proxy
from etcdpy.operations.doctor.connection import diagnose
from etcdpy.operations.doctor.sockets import Dialer
from etcdpy.testing.ports import free_ports
from tests.client.tls_server import make_tls_server
from tests.support.programs import ETCDPYCTL

pytestmark = pytest.mark.land

LOGIN = base64.b64encode(b"ann:a/b")


class Bastion(socketserver.BaseRequestHandler):
    """Connects each client that has the login to the one server behind it."""

    def handle(self):
        head = self.request.recv(4096)
        if not head.startswith(b"CONNECT 0.0.0.0:") or LOGIN not in head:
            self.request.sendall(b"HTTP/1.1 407 Proxy Authentication Required\r\n\r\n")
            return
        with contextlib.suppress(OSError), socket.create_connection(self.server.inner) as inner:
            self.request.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
            others = {inner: self.request, self.request: inner}
            while data := (ready := select.select(others, (), ())[0][0]).recv(65536):
                others[ready].sendall(data)


@pytest.fixture(autouse=True)
def without_proxy(monkeypatch):
    for name in ("HTTPS_PROXY", "https_proxy", "NO_PROXY", "no_proxy"):
        monkeypatch.delenv(name, raising=False)


@pytest.fixture
def authority(candidate, tmp_path, monkeypatch):
    """Run a server behind the proxy in `HTTPS_PROXY`, and yield its CA."""
    secured = make_tls_server(candidate, tmp_path)
    with secured.server, socketserver.ThreadingTCPServer(("127.0.0.1", 0), Bastion) as proxy:
        proxy.daemon_threads = True
        proxy.inner = ("127.0.0.1", secured.server.client_port)
        threading.Thread(target=proxy.serve_forever, args=(0.05,)).start()
        monkeypatch.setenv("HTTPS_PROXY", f"ann:a%2Fb@127.0.0.1:{proxy.server_address[1]}")
        yield secured.authority
        proxy.shutdown()


@pytest.mark.release
def test_proxy_is_used_only_with_the_flag(authority):
    endpoint = f"https://0.0.0.0:{free_ports(1)[0]}"  # a closed port of this machine, but not loopback

    def put(*flags):
        command = [*ETCDPYCTL, f"--endpoints={endpoint}", "--insecure-skip-tls-verify", *flags]
        return subprocess.run([*command, "put", "a", "1"], capture_output=True, text=True, check=False)

    assert "HTTPS_PROXY has no effect without --proxy-from-env" in put("--command-timeout=1s").stderr
    assert put("--proxy-from-env", "--command-timeout=30s", "--dial-timeout=30s").stdout == "OK\n"
    for kind in (Tls, TunneledTls):
        tls = kind(ca=authority.ca, server_name="localhost")
        settings = Settings(endpoints=(endpoint,), tls=tls, proxy_from_env=True)
        with Client(settings=settings) as client:
            client.put("a", "2")
    assert diagnose(Dialer.like_client(settings, Endpoint.parse(endpoint), 30)) is None


def test_exceptions_are_those_of_go(monkeypatch):
    monkeypatch.setenv("https_proxy", "127.0.0.1:1")
    monkeypatch.setenv("NO_PROXY", "A.test, .b.test,c.test:80,d.test:2379,10.0.0.0/8,[fd00::1]:2379")
    direct = ("", "localhost", "127.0.0.9", "a.test", "x.a.test", "x.b.test", "d.test", "10.1.1.1", "fd00::1")
    proxied = ["xa.test", "b.test", "c.test", "192.0.2.1"]
    assert [host for host in (*direct, *proxied) if has_proxy(host, 2379)] == proxied


@pytest.mark.parametrize("value", ["socks5://a:MARKER@b", "a:MARKER%40@b", "a:MARKER/@b", "http://"])
def test_unusable_proxy_is_refused_without_its_password(monkeypatch, value):
    monkeypatch.setenv("HTTPS_PROXY", value)
    with pytest.raises(ValueError, match="HTTPS_PROXY must be") as raised:
        Settings(proxy_from_env=True)
    assert "MARKER" not in str(raised.value)


@pytest.mark.parametrize(
    "flags",
    [
        "",
        "--password=a",
        "--user=a:b --auth-jwt-token=c",
        "--discovery-srv-name=a",
        "--insecure-skip-tls-verify --endpoints=http://127.0.0.1:1",
        "--proxy-from-env",
    ],
)
def test_flag_without_effect_causes_a_warning(capfd, flags):
    open_client(parse(ROOT, ["get", "a", *flags.split()]).options, authenticate=False).close()
    assert capfd.readouterr().err.count("no effect") == bool(flags)
