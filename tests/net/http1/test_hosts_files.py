"""Listening on a name works with the `/etc/hosts` files that machines have."""

import asyncio
import socket
import sys
from importlib import import_module

import pytest

from etcdpy.api.listen_urls import bind_url
from etcdpy.config.settings import Config
from etcdpy.net.http1.listening import bind, close_listeners, is_local, start_listeners
from etcdpy.state.cluster.urls import Url
from etcdpy.testing.ports import free_ports

LOOP_CLASS = asyncio.ProactorEventLoop if sys.platform == "win32" else import_module("uvloop").Loop
HAS_IPV6 = is_local(socket.AF_INET6, ("::1", 0))


def listen(hosts, port, lines):
    """Listen on `hosts`, where `localhost` has one address for each of `lines`. Return the addresses."""

    class Loop(LOOP_CLASS):
        async def getaddrinfo(self, host, port, **options):
            return [
                (socket.AF_INET6 if ":" in one else socket.AF_INET, socket.SOCK_STREAM, 0, "", (one, port))
                for one in (lines if host == "localhost" else [host])
            ]

    async def scenario():
        servers = []
        try:
            for host in hosts:
                server = await bind(asyncio.Protocol, host, port, set(hosts) - {host})
                servers.append(server)
            await start_listeners(servers)
            return [one.getsockname()[0] for server in servers for one in server.sockets]
        finally:
            await close_listeners(servers)

    with asyncio.Runner(loop_factory=Loop) as runner:
        return runner.run(scenario())


@pytest.mark.parametrize("other", ["127.0.0.1", "::ffff:127.0.0.1", "fe80::1"])
def test_a_further_line_for_localhost_does_no_harm(other):
    assert listen(["localhost"], *free_ports(1), [other, "127.0.0.1"]) == ["127.0.0.1"]


@pytest.mark.skipif(not HAS_IPV6, reason="this machine has no ::1")
def test_a_name_leaves_its_second_address_to_the_url_that_names_it():
    assert listen(["localhost", "::1"], *free_ports(1), ["::1", "127.0.0.1"]) == ["127.0.0.1", "::1"]


def test_the_error_names_an_address_that_is_taken():
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        with pytest.raises(OSError, match=f"listen tcp 127.0.0.1:{port}: bind: address already in use"):
            listen(["127.0.0.1"], port, [])


@pytest.mark.skipif(not HAS_IPV6, reason="this machine has no ::1")
def test_a_name_does_without_a_second_address_that_is_taken():
    (port,) = free_ports(1)
    with socket.create_server(("::1", port), family=socket.AF_INET6):
        assert listen(["localhost"], port, ["::1", "127.0.0.1"]) == ["127.0.0.1"]


def test_the_error_names_the_path_of_a_socket(tmp_path):
    binding = bind_url(asyncio.Protocol, Url.parse("unix:///missing/etcd.sock"), Config.for_test(tmp_path))
    with pytest.raises(OSError, match=r"listen unix /missing/etcd\.sock: bind: no such file"):
        asyncio.run(binding)
