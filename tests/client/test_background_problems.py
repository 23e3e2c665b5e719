"""Views, watches, leases and the follower of members report when they stop working, and work again."""

import pytest

from etcdpy.client import LeaseNotFound, Settings, prefix
from etcdpy.client.transport import persistent_stream
from etcdpy.client.view import follower
from etcdpy.testing.ports import free_ports
from tests.client.loop_thread import connector
from tests.support.relay import Relay
from tests.support.waiting import eventually

pytestmark = pytest.mark.land

WAIT_S = 30
VIEW = "the view of 'key'"


def parts(client):
    return {problem.what for problem in client.problems()}


def logged(caplog, what):
    return [text.removeprefix(f"{what}: ") for text in caplog.messages if text.startswith(f"{what}: ")]


def set_grace(monkeypatch, seconds):
    for module in (follower, persistent_stream):
        monkeypatch.setattr(module, "BLIP_S", seconds)


@pytest.fixture
def relay(shared_server):
    with Relay(*free_ports(1), int(shared_server.endpoint.rpartition(":")[2])) as relay:
        yield relay


@pytest.fixture
def client(shared_server):
    with shared_server.client(timeout=WAIT_S) as client:
        yield client


def cut(relay):
    relay.delay_s = lambda _: None
    relay.end_refused()


def mend(relay):
    relay.delay_s = lambda _: 0


def test_outage_is_listed_and_logged_once_until_it_ends_or_the_part_is_closed(
    relay, connect_running, monkeypatch, caplog
):
    set_grace(monkeypatch, 0)
    client = connect_running(relay.endpoint, timeout=WAIT_S)
    kept = [client.view("key"), client.watch("key"), client.lease(600)]
    closed = [client.view("other"), client.watch("key", prev_kv=True)]
    names = {VIEW, "the watches", "the renewals of leases"}
    cut(relay)
    eventually(lambda: parts(client) == {*names, "the view of 'other'", "the watches with previous values"})
    for part in closed:
        part.close()
    assert parts(client) == names
    mend(relay)
    eventually(lambda: all(logged(caplog, name)[1:] == ["works again"] for name in names))
    assert client.problems() == []
    assert kept[-1].is_held


def test_blip_is_not_logged(relay, client, monkeypatch, caplog):
    set_grace(monkeypatch, 3600)
    with connector("sync") as connect:
        user = connect(relay.endpoint, timeout=WAIT_S)
        view = user.view("key")
        watch = user.watch("key")
        cut(relay)
        eventually(lambda: view.connection_error and user._watch_stream.last_error)
        assert user.problems() == []
        mend(relay)
        view.wait_for_revision(client.put("key", "after").header.revision)
        assert watch.next_batch(WAIT_S).events[0].value == b"after"
    assert caplog.messages == []


def test_invalid_value_is_a_problem_until_it_is_replaced_or_deleted(client, caplog):
    client.put("number/a", "secret")
    with client.view(prefix("number/"), decode=int) as view:
        view.wait_for_revision(client.put("number/b", "secret").header.revision)
        (problem,) = client.problems()
        assert problem.why == "cannot decode the value of b'number/a': ValueError (invalid keys: 2)"
        view.wait_for_revision(client.put("number/a", "1").header.revision)
        assert "number/b" in client.problems()[0].why
        view.wait_for_revision(client.delete("number/b").header.revision)
        assert client.problems() == []
    assert len(caplog.messages) == 2
    assert "secret" not in caplog.text


@pytest.mark.parametrize("handling", ["check", "wait_lost", "release", "revoke", "forget"])
def test_lost_lease_is_a_problem_until_the_program_handles_it(client, handling):
    lease = client.lease(600)
    client._lease_stream.mark_gone(lease.id)
    assert parts(client) == {f"lease {lease.id:x}"}
    if handling == "forget":
        del lease
    elif handling == "check":
        with pytest.raises(LeaseNotFound):
            lease.check()
    else:
        getattr(lease, handling)()
    assert client.problems() == []


def test_lease_that_the_program_ends_or_looks_after_is_no_problem(client, caplog):
    revoked, looked_after, left_at_close = (client.lease(600) for _ in range(3))
    client.revoke(revoked)
    looked_after.on_lost(lambda: None)
    client._lease_stream.mark_gone(looked_after.id)
    assert client.problems() == []
    client.close()
    assert left_at_close.is_lost
    assert caplog.messages == []


def test_follower_of_members_reports_an_outage(server):
    with server.client(timeout=0.2, settings=Settings(follow_members=0.01)) as client:
        client.within(WAIT_S).get("key")
        server.pause()
        try:
            eventually(lambda: parts(client) == {"following the members"})
        finally:
            server.resume()
        eventually(lambda: not client.problems())


@pytest.mark.release
@pytest.mark.parametrize("mishap", ["silent link", "lost quorum"])
def test_view_reports_what_breaks_no_connection(either_servers, mishap):
    with (
        either_servers.cluster(2) as cluster,
        Relay(*free_ports(1), cluster.members[0].client_port) as relay,
        connector("sync") as connect,
    ):
        client = connect(relay.endpoint, timeout=None)
        view = client.view("key")
        if mishap == "silent link":
            relay.hold_responses(True)
        else:
            cluster.kill(cluster.members[1])
        eventually(lambda: parts(client) == {VIEW})
        if mishap == "silent link":
            relay.hold_responses(False)
        else:
            cluster.start_member(cluster.members[1])
        eventually(lambda: view.is_connected and not client.problems())


def test_callback_that_raises_is_a_problem_until_it_returns_or_ends(shared_server, connect_running, caplog):
    client = connect_running(shared_server.endpoint, timeout=WAIT_S)
    what = "a callback of b'pool'"
    with client.config("pool", dict, default={}) as settings:
        unsubscribe = settings.on_change(lambda data: int(data["size"]))
        settings.save({"size": "secret"})
        eventually(lambda: parts(client) == {what})
        settings.save({"size": 1})
        eventually(lambda: logged(caplog, what) == ["it has raised ValueError", "works again"])
        settings.save({})
        eventually(client.problems)
        unsubscribe()
        eventually(lambda: not client.problems())
