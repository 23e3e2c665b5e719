"""Which cluster a client uses while its recovered one is silent. The endpoints are simulated."""

import grpc
import pytest

from etcdpy.client import Client, EtcdError, NotSent, Unavailable
from etcdpy.client.transport import cluster_choice
from etcdpy.proto import rpc_pb2 as pb
from tests.support.waiting import eventually

OLD = pb.ResponseHeader(cluster_id=1, revision=500)
RECOVERED = pb.ResponseHeader(cluster_id=2, revision=100_000_500)
EMPTY = pb.ResponseHeader(cluster_id=3, revision=1)
RESTORED = pb.ResponseHeader(cluster_id=4, revision=100_000_400)


@pytest.fixture
def hosts():
    """The cluster that each host serves. The others are down."""
    return {"a": RECOVERED}


@pytest.fixture(params=["direct", "proxied"])
def client(request, hosts, monkeypatch):
    """A client that has used the recovered cluster at `a`. A proxy's watches have no cluster id."""

    async def respond(endpoint, rpc, message, timeout, metadata):
        if (header := hosts.get(endpoint.host)) is None:
            raise NotSent("refused", grpc.StatusCode.UNAVAILABLE)
        is_hidden = request.param == "proxied" and isinstance(message, pb.WatchRequest)
        return rpc.response(header=None if is_hidden else header)

    monkeypatch.setattr(cluster_choice, "SILENCE_S", 0.01)
    with Client("a:1,b:1,c:1", timeout=30) as client:
        monkeypatch.setattr(client._caller.transport, "send", respond)
        monkeypatch.setattr(client._caller, "first_response", respond)
        client.get("key")
        yield client


def test_replaced_cluster_is_refused_however_long_its_successor_is_silent(client, hosts):
    hosts.clear()
    hosts.update(b=OLD, c=OLD)
    clusters = client._caller.clusters
    while clusters._surveys < 3:
        with pytest.raises(EtcdError):
            client.within(0.05).put("key", "lost")
    hosts["a"] = RECOVERED
    assert client.get("key").header.cluster_id == RECOVERED.cluster_id


@pytest.mark.parametrize("client", ["direct"], indirect=True)
def test_refusal_names_the_way_out(client, hosts):
    hosts.clear()
    hosts["b"] = OLD
    client._caller.set_endpoints(["b:1", "a:1"])
    with pytest.raises(Unavailable, match="if that cluster was given up, restart this client"):
        client.put("key", "lost")


@pytest.mark.parametrize("successor", [OLD, EMPTY], ids=["gone back", "rebuilt"])
def test_cluster_that_takes_over_an_endpoint_is_used(client, hosts, successor):
    """One of the recovered cluster's hosts never returns."""
    hosts["b"] = hosts.pop("a")
    client.get("key")
    hosts.update(a=successor, c=successor)
    del hosts["b"]
    eventually(lambda: client.put("key", "").header.cluster_id == successor.cluster_id)


def test_cluster_that_is_slightly_behind_is_used_at_other_endpoints(client, hosts):
    hosts.clear()
    hosts["b"] = RESTORED
    eventually(lambda: client.put("key", "").header.cluster_id == RESTORED.cluster_id)


def test_refusal_returns_with_the_recovered_cluster(client, hosts):
    hosts.update(a=OLD, b=OLD)
    eventually(lambda: client.get("key").header.cluster_id == OLD.cluster_id)
    hosts["a"] = RECOVERED
    client._caller.set_endpoints(["a:1", "b:1"])
    eventually(lambda: client.get("key").header.cluster_id == RECOVERED.cluster_id)
    del hosts["a"]
    with pytest.raises(EtcdError):
        client.within(0.1).put("key", "lost")
