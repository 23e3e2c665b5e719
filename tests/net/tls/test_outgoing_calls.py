"""A server's own calls through grpcio get the verdict of our verifier: --join, discovery, console, proxy."""

import asyncio
import contextlib
import socket
import ssl
from types import SimpleNamespace

import pytest
from cryptography import x509

from etcdpy.api.peer.discovery import Registry
from etcdpy.api.rpc.grpc.errors import RpcError
from etcdpy.client import AsyncClient, EtcdError
from etcdpy.commands.commandline.parser import parse_flags
from etcdpy.commands.proxy import grpc_proxy
from etcdpy.config.settings import Config
from etcdpy.net.http1.client import HttpClient
from etcdpy.operations.console.member_calls import MemberCalls
from etcdpy.operations.join.cluster_api import ClusterApi
from etcdpy.state.cluster.urls import Url
from tests.api.peer.tls_port import FakeLog
from tests.net.tls import table
from tests.net.tls.handshakes import presenting

pytestmark = pytest.mark.land

LOCALHOST = (x509.DNSName("localhost"),)


async def join(url, ca, log):
    config = Config(join=(Url.parse(url),), join_cacert=ca)
    api = ClusterApi(config, "", log)
    try:
        await api.list_members(config.join)
    finally:
        await api.close()


async def discovery(url, ca, log):
    registry = Registry(Config(discovery_endpoints=(url,), discovery_cacert=ca), log)
    try:
        await registry.size()
    finally:
        await registry.close()


async def console(url, ca, log):
    member = SimpleNamespace(member_list=lambda: [SimpleNamespace(ID=1, clientURLs=[url])])
    calls = MemberCalls(Config(trusted_ca_file=ca), member)
    try:
        with contextlib.suppress(RpcError):
            await calls.forward("1", "maintenance/status", b"{}", None)
    finally:
        await calls.close()


async def proxy(url, ca, log):
    _, options = parse_flags(grpc_proxy.FLAGS, [f"--cacert={ca}", "--strict-certificates"])
    settings = grpc_proxy.read_settings(options, grpc_proxy.read_port(options), (url,))
    async with AsyncClient(settings=settings.cluster) as client:
        with contextlib.suppress(EtcdError):
            await client.get("k")


async def peer_without_files(url, ca, log):
    client = HttpClient()
    try:
        with contextlib.suppress(OSError):
            await client.request("GET", url, "/version", seconds=30)
    finally:
        await client.close()


def sends_data(call, case, directory):
    """Return whether a caller sends anything to a server with this certificate after the first handshake."""
    context = presenting(case, is_server=True)
    context.set_alpn_protocols(["h2", "http/1.1"])

    # A server of asyncio would leak a retry that it accepts while it closes, so this takes one connection.
    def serve(listener):
        connection, _ = listener.accept()
        connection.settimeout(30)
        try:
            with context.wrap_socket(connection, server_side=True) as secured:
                return bool(secured.recv(1))
        except ssl.SSLError, ConnectionError:
            return False

    async def main():
        with socket.create_server(("127.0.0.1", 0)) as listener:
            listener.settimeout(30)
            first = asyncio.create_task(asyncio.to_thread(serve, listener))
            url = f"https://localhost:{listener.getsockname()[1]}"
            task = asyncio.create_task(call(url, str(case.write(directory)[2]), FakeLog()))
            await asyncio.wait([first, task], return_when=asyncio.FIRST_COMPLETED)
            task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await task
            return await first

    return asyncio.run(main())


@pytest.fixture(autouse=True)
def without_probe_and_short_timeouts(monkeypatch):
    """`--join` first opens a connection without TLS, to see whether anything listens."""
    monkeypatch.setattr("etcdpy.operations.join.cluster_api._connect", lambda url: asyncio.sleep(0))
    monkeypatch.setattr("etcdpy.operations.join.cluster_api.LIST_TIMEOUT_S", 30)
    monkeypatch.setattr("etcdpy.operations.console.member_calls.STATUS_S", 30)


@pytest.mark.parametrize("call", [join, discovery, console, proxy, peer_without_files])
def test_a_caller_refuses_a_flaw(call, tmp_path, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    monkeypatch.setenv("SSL_CERT_DIR", "")
    assert sends_data(call, table.case(names=LOCALHOST), tmp_path)
    assert not sends_data(call, table.case(subject=table.name("localhost"), names=None), tmp_path)
