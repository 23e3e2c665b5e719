"""etcd accepts URLs that Python's sockets reject with other exceptions than OSError. None may escape."""

import asyncio

import pytest

from etcdpy.api.peer.initial_cluster import resolve_url
from etcdpy.client import Client, EtcdError
from etcdpy.client.transport.routes import TunneledTls
from etcdpy.commands import cli
from etcdpy.net.http1.client import HttpClient
from etcdpy.net.srv_records import DnsResolver, LookupFailed
from tests.support.waiting import eventually

pytestmark = pytest.mark.land

HOST = "etcd-0..svc"


@pytest.mark.parametrize("address", [f"{HOST}:2380", "127.0.0.1:99999"])
def test_request_to_a_peer(address):
    async def request():
        client = HttpClient()
        try:
            await client.request("GET", f"http://{address}", "/", seconds=5)
        finally:
            await client.close()

    with pytest.raises(OSError, match=r"lookup etcd-0|invalid port"):
        asyncio.run(request())


def test_advertised_url():
    with pytest.raises(OSError, match="lookup etcd-0"):
        resolve_url(f"http://{HOST}:2380")


def test_target_of_a_srv_record():
    with pytest.raises(LookupFailed, match="lookup etcd-0"):
        asyncio.run(DnsResolver().address(HOST, 2380))


def test_endpoint_of_the_gateway(capfd):
    assert cli.run_command(["gateway", "start", f"--endpoints={HOST}:2379", "--listen-addr=127.0.0.1:0"]) == 1
    assert f"host: {HOST}" in "".join(capfd.readouterr())


def test_endpoint_with_tls():
    def error_text():
        with pytest.raises(EtcdError) as caught:
            client.get("a")
        return str(caught.value)

    with Client(f"https://{HOST}:2379", tls=TunneledTls(), timeout=0.5) as client:
        eventually(lambda: "invalid host name" in error_text())
