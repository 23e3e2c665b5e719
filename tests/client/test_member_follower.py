"""With `follow_members`, a client adds the URLs that lead to its cluster and keeps the given endpoints."""

import asyncio
import threading

import grpc
import pytest

from etcdpy.client import AsyncClient, Client, NotSent, Settings, Tls
from etcdpy.client.sync_async import run_sync
from etcdpy.client.transport.caller import Caller
from etcdpy.client.transport.member_follower import MemberFollower
from etcdpy.client.transport.sync_transport import SyncTransport
from etcdpy.proto import rpc_pb2 as pb
from tests.support.waiting import eventually, wait_until

pytestmark = pytest.mark.land


class FakeCluster(SyncTransport):
    """A transport without sockets. `ids` has the cluster id of each host that can be reached."""

    def __init__(self, given, ids, **settings):
        settings = Settings(endpoints=given, **settings)
        super().__init__(settings)
        self.ids, self.asked, self.retired = ids, [], []
        self.caller = Caller(settings, self)
        self.follower = MemberFollower(self.caller, 1)

    def advertise(self, *urls, learner="http://learner:1"):
        """Let the follower read a member list, and return the endpoints."""
        self.members = [pb.Member(clientURLs=urls), pb.Member(clientURLs=[learner], isLearner=True)]
        run_sync(self.follower._update())
        return self.caller.endpoints

    async def send(self, endpoint, rpc, request, timeout, metadata):
        self.asked.append(endpoint.host)
        if endpoint.host not in self.ids:
            raise NotSent("refused", grpc.StatusCode.UNAVAILABLE)
        header = pb.ResponseHeader(cluster_id=self.ids[endpoint.host])
        return pb.MemberListResponse(header=header, members=self.members)

    def retire(self, endpoint):
        self.retired.append(endpoint.host)


def test_members_come_and_go_and_the_given_endpoints_stay(one_round):
    fake = FakeCluster("given:1", {"given": 7, "a": 7, "learner": 7})
    assert fake.advertise("http://given:1", "http://a:1", "http://b:1") == ("given:1", "http://a:1")
    fake.ids["b"] = 7
    assert fake.advertise("http://a:1", "http://b:1") == ("given:1", "http://a:1", "http://b:1")
    del fake.ids["given"]
    assert fake.advertise("http://b:1", "no endpoint") == ("http://b:1", "given:1")
    assert fake.retired == ["b", "a"]


def test_url_of_another_cluster_is_asked_once_and_never_used(caplog):
    fake = FakeCluster("given:1", {"given": 7, "other": 8})
    assert fake.advertise("http://other:1") == fake.advertise("http://other:1") == ("given:1",)
    assert fake.asked.count("other") == 1
    assert "http://other:1 is not used: it leads to another cluster" in caplog.text


@pytest.mark.parametrize(
    ("given", "tls", "url"),
    [
        ("https://given:1", None, "http://a:1"),
        ("given:1", Tls(), "http://a:1"),
        ("given:1", None, "http://localhost:2379"),
        ("given:1", None, "http://127.0.0.1:2379"),
        ("given:1", None, "http://[::]:2379"),
        ("given:1", None, "unix:///run/etcd"),
    ],
)
def test_url_without_tls_or_of_this_machine_is_not_even_asked(given, tls, url):
    fake = FakeCluster(given, {"given": 7}, tls=tls)
    assert (fake.advertise(url), fake.asked) == ((given,), ["given"])


@pytest.mark.parametrize("interval", [0, -1, True, "60", float("nan")])
def test_interval_is_a_positive_number(interval):
    with pytest.raises((TypeError, ValueError), match="`follow_members` is a"):
        Settings(follow_members=interval)


def followers():
    return [thread for thread in threading.enumerate() if thread.name == "etcd-client-members"]


@pytest.mark.release
def test_both_clients_outlive_their_only_given_member(either_servers):
    async def main(cluster):
        given = cluster.followers()[0]
        settings = Settings(endpoints=given.endpoint, follow_members=0.05, timeout=30)
        with Client(settings=settings) as blocking, Client(given.endpoint) as plain:
            async with AsyncClient(settings=settings) as client:
                assert not followers()  # a server may still fork
                eventually(lambda: plain.put("k", "v"))
                await client.get("k")
                blocking.get("k")
                await wait_until(lambda: len(client.endpoints) == len(blocking.endpoints) == 3)
                cluster.kill(given)
                assert (await client.get("k")).value == blocking.get("k").value == b"v"
                assert given.endpoint in client.endpoints
                assert plain.endpoints == (given.endpoint,)

    with either_servers.cluster(3) as cluster:
        asyncio.run(main(cluster))
    eventually(lambda: not followers())
