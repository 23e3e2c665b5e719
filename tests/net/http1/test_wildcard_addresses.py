"""`0.0.0.0` and `[::]` serve IPv4 and IPv6 on every listener. The servers run in a network namespace."""

import contextlib
import subprocess
import sys

import pytest

from etcdpy.testing.namespaces import Namespace
from tests.support.networks import needs_namespaces
from tests.support.programs import clean_environment

pytestmark = [pytest.mark.land, needs_namespaces]

PROBE = """
import socket, sys
for port in sys.argv[1:]:
    for family, host in (socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::1"):
        if socket.socket(family).connect_ex((host, int(port))) == 0:
            print(host, port)
"""
# A kernel that was built or started without IPv6.
WITHOUT_IPV6 = """
import errno, sys
def refuse(event, arguments):
    if event == "socket.__new__" and arguments[1] == 10:
        raise OSError(errno.EAFNOSUPPORT, "Address family not supported by protocol")
sys.addaudithook(refuse)
"""
MAIN = "from etcdpy.commands.cli import main\nmain()"


@pytest.fixture
def namespace():
    with contextlib.closing(Namespace()) as created:
        created.run("ip", "link", "set", "lo", "up")
        yield created


def reached(namespace, directory, arguments, ready, ports, prelude=""):
    """Start a server, and return the addresses of loopback at which it accepts connections."""
    command = [*namespace.command, sys.executable, "-c"]
    options = {"cwd": directory, "env": clean_environment(), "stderr": subprocess.PIPE, "text": True}
    with subprocess.Popen([*command, prelude + MAIN, *arguments], **options) as server:
        try:
            assert any(ready in line for line in server.stderr)
            return subprocess.check_output([*command, PROBE, *map(str, ports)], text=True).splitlines()
        finally:
            server.kill()


def member(*client_urls):
    return [
        f"--listen-client-urls={','.join(client_urls)}",
        "--advertise-client-urls=http://127.0.0.1:1",
        "--listen-client-http-urls=http://[::]:2",
        "--listen-metrics-urls=http://0.0.0.0:3",
        "--listen-peer-urls=http://[::]:4",
    ], "ready to serve client requests"


def both(*ports):
    return [f"{host} {port}" for port in ports for host in ("127.0.0.1", "::1")]


@pytest.mark.release
def test_member_serves_both_families(namespace, tmp_path):
    separate = ("http://0.0.0.0:5", "http://[::]:5", "http://0.0.0.0:6", "http://[::1]:6")
    started = member("http://0.0.0.0:1", *separate, "http://127.0.0.1:7")
    assert reached(namespace, tmp_path, *started, range(1, 8)) == [*both(1, 2, 3, 4, 5, 6), "127.0.0.1 7"]


@pytest.mark.release
@pytest.mark.parametrize("prelude", ["", WITHOUT_IPV6], ids=["disabled", "absent"])
def test_member_serves_ipv4_on_a_machine_without_ipv6(namespace, tmp_path, prelude):
    namespace.run("sh", "-c", "echo 1 > /proc/sys/net/ipv6/conf/all/disable_ipv6")
    found = reached(namespace, tmp_path, *member("http://0.0.0.0:1"), range(1, 5), prelude)
    assert found == [f"127.0.0.1 {port}" for port in range(1, 5)]


@pytest.mark.release
@pytest.mark.parametrize(
    ("command", "address", "ready"),
    [("gateway", "0.0.0.0:1", "ready to proxy"), ("grpc-proxy", "[::]:1", "started gRPC proxy")],
)
def test_proxies_serve_both_families(namespace, tmp_path, command, address, ready):
    assert reached(namespace, tmp_path, [command, "start", f"--listen-addr={address}"], ready, [1]) == both(1)


def test_free_port_is_the_same_in_both_families(namespace):
    namespace.run(
        sys.executable,
        "-c",
        "import asyncio\n"
        "from etcdpy.net.http1.listening import bind\n"
        "first, second = asyncio.run(bind(asyncio.Protocol, '0.0.0.0', 0)).sockets\n"
        "assert first.getsockname()[1] == second.getsockname()[1]",
    )
