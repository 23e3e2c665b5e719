"""Clients whose endpoints lead to a replaced cluster, and views that start without a quorum."""

import contextlib

import grpc
import pytest

from etcdpy.client import Client, CompactedError, EtcdError, NoLeader, NotSent, Settings, Unavailable, prefix
from etcdpy.client.transport import cluster_choice
from etcdpy.proto import rpc_pb2 as pb
from tests.support.waiting import eventually

pytestmark = pytest.mark.release

WAIT_S = 30


@pytest.fixture
def sites(either_servers, monkeypatch):
    """Two clusters. The second has the higher revision, as after a recovery."""
    monkeypatch.setattr(cluster_choice, "SILENCE_S", 0.2)
    with either_servers.single() as old, either_servers.single() as new:
        for server, name, writes in ((old, "old", 1), (new, "new", 20)):
            with server.client() as client:
                for _ in range(writes):
                    client.put("site", name)
        yield old, new


def connect_to(connect, *servers, **arguments):
    return connect([server.endpoint for server in servers], timeout=WAIT_S, **arguments)


def fail_over(client):
    """Make the client try its next endpoint, as after one lost response."""
    client._caller.mark_failed(client._caller.current_endpoint)


def has_key(server, key):
    with server.client() as client:
        return bool(client.get(key))


def move(client, source):
    """Use a cluster, and then the other one while the first is down."""
    client.get("site")
    source.kill()
    found = client.get("site").value
    source.start()
    # The channel retries in the background. A later request must not pass only because it is still down.
    eventually(lambda: client.at(source.endpoint).get("site"))
    return found


@pytest.mark.parametrize("first", ["old", "new"])
def test_replaced_cluster_gets_no_request_while_its_successor_responds(sites, connect_running, first):
    """The successor has the lower revision if it was restored without a bump."""
    replaced, successor = sites if first == "old" else sites[::-1]
    client = connect_to(connect_running, replaced, successor)
    name = move(client, replaced)
    assert name != first.encode()
    fail_over(client)
    client.put("after", "")
    assert (has_key(replaced, "after"), has_key(successor, "after")) == (False, True)
    if isinstance(client, Client):  # the adapter for asyncio cannot iterate over a generator
        fail_over(client)
        assert [kv.value for kv in client.stream("site")] == [name]
    fail_over(client)
    with client.view("site") as view:
        assert view["site"] == name
    fail_over(client)
    with client.watch("site") as watch:
        client.put("site", "again")
        assert watch.next_batch(WAIT_S).events[0].value == b"again"


def test_client_goes_back_if_no_other_cluster_responds_and_returns_later(sites, connect_running):
    old, new = sites
    client = connect_to(connect_running, old, new)
    move(client, old)
    new.kill()
    assert client.get("site").value == b"old"
    client.put("back", "")
    assert has_key(old, "back")
    with client.view("site") as view:
        new.start()
        eventually(lambda: client.get("site").value == b"new" and view["site"] == b"new")


def test_restart_of_the_new_cluster_sends_no_write_to_the_old_one(sites, connect_running, monkeypatch):
    old, new = sites
    client = connect_to(connect_running, old, new)
    move(client, old)
    monkeypatch.setattr(cluster_choice, "SILENCE_S", 3600)
    new.kill()
    with contextlib.suppress(EtcdError):  # a write on the broken connection would have an unknown outcome
        client.within(0.3).get("site")
    with pytest.raises(NotSent):
        client.within(0.3).put("after", "")
    assert not has_key(old, "after")


def test_write_to_an_older_cluster_that_was_never_seen_is_not_acknowledged(sites, connect_running):
    old, new = sites
    client = connect_to(connect_running, new, old)
    client.get("site")
    fail_over(client)
    with pytest.raises(Unavailable, match="does not serve cluster") as raised:
        client.put("stray", "")
    assert raised.value.maybe_applied
    assert client.get("site").value == b"new"
    assert client.at(old.endpoint).get("site").value == b"old"


def test_cluster_far_behind_is_refused_while_its_successor_restarts(sites, connect_running, monkeypatch):
    monkeypatch.setattr(cluster_choice, "REPLACED_REVISIONS", 10)
    old, new = sites
    client = connect_to(connect_running, new, old)
    client.get("site")
    new.kill()
    with pytest.raises(EtcdError):
        client.within(2).get("site")
    new.start()
    eventually(lambda: client.get("site").value == b"new")


def test_second_restore_is_followed_while_a_member_without_a_leader_responds(monkeypatch):
    """The client learns of the third cluster only by a probe, and its revision is below the second's."""
    clusters = {f"127.0.0.1:{number}": number for number in (1, 2, 3)}
    revisions = {1: 10, 2: 30, 3: 20}

    def header(endpoint):
        cluster = clusters[endpoint.text]
        return pb.ResponseHeader(cluster_id=cluster, revision=revisions[cluster])

    async def respond(endpoint, rpc, request, timeout, metadata, *, needs_leader=True):
        if clusters[endpoint.text] != 3 and needs_leader:
            raise NoLeader("etcdserver: no leader", grpc.StatusCode.UNAVAILABLE)
        return rpc.response(header=header(endpoint))

    def probe(*arguments):
        return respond(*arguments, needs_leader=("hasleader", "true") in arguments[-1])

    with Client(list(clusters), timeout=WAIT_S) as client:
        caller = client._caller
        for endpoint in map(caller.find_endpoint, list(clusters)[:2]):
            caller.clusters._record(endpoint, header(endpoint))
        monkeypatch.setattr(caller.transport, "send", respond)
        monkeypatch.setattr(caller, "first_response", probe)
        assert client.get("site").header.cluster_id == 3


def test_watch_leaves_a_cluster_that_is_replaced(sites, connect_running):
    old, new = sites
    client = connect_to(connect_running, old, new)
    with client.watch("site") as watch, old.client() as straggler, new.client() as writer:
        fail_over(client)
        writer.compact(client.get("site").header.revision)
        straggler.put("site", "lost")
        with pytest.raises(CompactedError):
            watch.next_batch(WAIT_S)


# etcd lets a token from a longer log time out, instead of rejecting it.
@pytest.mark.parametrize("either_servers", ["candidate"], indirect=True)
def test_login_does_not_hide_the_new_cluster(sites, connect_running):
    old, new = sites
    for server in sites:
        with server.client() as admin:
            admin.user_add("root", "secret")
            admin.user_grant_role("root", "root")
            admin.auth_enable()
    client = connect_to(connect_running, new, old, user="root", password="secret")
    client.get("site")
    fail_over(client)
    assert client.get("site").value == b"new"


def test_view_starts_without_a_quorum_on_request(either_servers, connect_running):
    with either_servers.cluster(2) as cluster:
        kept, lost = cluster.members
        with Client(kept.endpoint) as admin:
            admin.put("app/a", "1")
            admin.put("web/1", '{"Addr": "10.0.0.1:80"}')
        patient = connect_running(kept.endpoint, settings=Settings(dial_timeout=WAIT_S))
        with patient.view(prefix("app/"), allow_stale=True) as view:
            assert (view.is_stale, view.is_connected) == (False, True)
        cluster.kill(lost)
        client = connect_running(kept.endpoint, timeout=WAIT_S, settings=Settings(dial_timeout=0.5))
        with pytest.raises(EtcdError):
            client.within(0.3).view(prefix("app/"))
        view = client.view(prefix("app/"), allow_stale=True)
        assert (view["app/a"], view.is_stale, view.is_connected) == (b"1", True, False)
        assert client.discover("web", allow_stale=True).addresses == ["10.0.0.1:80"]
        cluster.start_member(lost)
        view.wait_connected()
        view.wait_for_revision(client.put("app/a", "2").header.revision)
        assert (view["app/a"], view.is_stale) == (b"2", False)
