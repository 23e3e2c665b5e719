"""A write whose response is lost, or that a member applies late, takes effect at most once."""

import asyncio
import contextlib

import grpc
import pytest

from etcdpy.client import EtcdError, Settings, Unavailable, prefix, rpcs
from etcdpy.client.recipes import lock_queue
from etcdpy.commands.proxy.grpc import members
from etcdpy.commands.proxy.grpc.cluster import ClusterClient
from etcdpy.config.logs.logger import Logger
from etcdpy.testing.ports import free_ports
from tests.support.proxies import Gateway, GrpcProxy
from tests.support.relay import Relay
from tests.support.waiting import wait_until

pytestmark = pytest.mark.land

TTL_S = 600


@pytest.fixture
def other(shared_server):
    with shared_server.client() as client:
        client.delete(prefix(""))
        yield client


def hold_back(client, monkeypatch, *more_rpcs):
    """Time out the client's first write and all `more_rpcs`. Return a list that receives that write."""
    send, held = client._transport.send, []

    async def hold(endpoint, rpc, request, *arguments):
        if rpc in (rpcs.PUT, rpcs.TXN) and not held:
            held.extend((rpc, request))
        elif rpc not in more_rpcs:
            return await send(endpoint, rpc, request, *arguments)
        raise Unavailable("etcdserver: request timed out", grpc.StatusCode.UNAVAILABLE)

    monkeypatch.setattr(client._transport, "send", hold)
    return held


@pytest.mark.release
@pytest.mark.parametrize(
    ("connect", "proxy_kind"),
    [("sync", None), ("asyncio", None), ("sync", Gateway), ("sync", GrpcProxy)],
    indirect=["connect"],
)
def test_put_whose_connection_ends_before_the_response_is_not_repeated(
    connect, other, shared_server, candidate, tmp_path, proxy_kind
):
    """Neither grpcio, the client nor a proxy sends it to the second endpoint."""

    def cut_at_the_response(data):
        if b"previous value" in data:
            relay.rewrite = bytes
            raise ConnectionResetError
        return data

    with contextlib.ExitStack() as stack:
        relay = stack.enter_context(Relay(free_ports(1)[0], shared_server.port))
        relay.rewrite = cut_at_the_response
        endpoints = [f"127.0.0.1:{relay.port}", f"localhost:{relay.port}"]
        if proxy_kind is not None:
            endpoints = [stack.enter_context(proxy_kind(candidate, tmp_path, endpoints)).endpoint]
        client = connect(endpoints)
        client.put("k", "previous value")
        with pytest.raises(EtcdError) as caught:
            client.put("k", "new", prev_kv=True)
        assert caught.value.maybe_applied
        assert client.get("k").kv.version == 2


def test_late_write_does_not_take_a_registration_from_its_successor(other, shared_server, monkeypatch):
    with shared_server.client() as client:
        held = hold_back(client, monkeypatch)
        with client.register("web", "old:1", name="a"), other.register("web", "new:1", name="a"):
            successor = other.get("web/a").kv
            other.call(*held)
            assert (other.get("web/a").kv, successor.version) == (successor, 2)


def test_late_write_does_not_attach_the_key_of_a_proxy_to_an_abandoned_lease(
    other, shared_server, monkeypatch
):
    async def scenario():
        async with ClusterClient(Settings(endpoints=(shared_server.endpoint,))) as client:
            held = hold_back(client, monkeypatch, rpcs.LEASE_REVOKE)
            # As at a deadline, the first write is not repeated with its own lease.
            monkeypatch.setattr(client._caller, "_prepare_retry", give_up)
            registration = members.ProxyRegistration("a:1", b"proxies", TTL_S)
            keeping = asyncio.create_task(registration.keep(client, Logger.silent()))
            await wait_until(lambda: other.get("proxies/a:1").kv)
            registered = other.get("proxies/a:1").kv
            other.call(*held)
            assert other.get("proxies/a:1").kv == registered
            keeping.cancel()

    async def give_up(error, *_):
        raise error

    monkeypatch.setattr(members, "RETRY_S", 0)
    asyncio.run(scenario())


def test_campaign_does_not_publish_the_value_of_a_late_earlier_one(other, shared_server, monkeypatch):
    async def is_too_slow(*_):
        pass

    monkeypatch.setattr(lock_queue.QueueEntry, "_undo_late_writes", is_too_slow)
    with shared_server.client() as client, client.lease(TTL_S) as lease:
        held, election = hold_back(client, monkeypatch), client.election("name", lease=lease)
        assert election.campaign("old")
        election.resign()
        other.call(*held)
        assert election.campaign("new")
        assert election.leader().value == b"new"
