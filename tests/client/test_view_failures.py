"""Views while something goes wrong: a restore, compaction, members that fail, tokens that expire."""

import contextlib
import queue
from dataclasses import replace

import pytest

from etcdpy.client import Client, EtcdError, PermissionDenied, Settings, Tls, op, prefix
from etcdpy.client.recipes import discovery
from etcdpy.client.sync_async import run_sync
from etcdpy.client.transport import retry
from etcdpy.client.view import follower as view_follower
from etcdpy.client.view import session as view_session
from etcdpy.client.watch.stream import ReceivedBatch, Stage
from etcdpy.testing.ports import free_ports
from etcdpy.testing.servers import Servers
from tests.client.loop_thread import connector
from tests.client.restoring import restore
from tests.support.programs import old_kind
from tests.support.proxies import GrpcProxy
from tests.support.relay import Relay
from tests.support.waiting import eventually

pytestmark = pytest.mark.release

WAIT_S = 30


@pytest.fixture
def connect_both():
    """Function that connects a blocking client and one for asyncio, with the arguments of `Client`."""
    with connector("sync") as blocking, connector("asyncio") as asynchronous:
        yield lambda *args, **kwargs: [
            connect(*args, timeout=WAIT_S, **kwargs) for connect in (blocking, asynchronous)
        ]


def stored(client, keys):
    return {kv.key: kv.value for kv in client.get(keys)}


def wait_for(views, revision):
    for view in views:
        view.wait_for_revision(revision)


def test_restore_is_reported_as_changes(either_servers, connect_both, tmp_path):
    """Some views reconnect before the cluster has passed their revision, some at it, and some after."""
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(either_servers.cluster(1))
        admin = stack.enter_context(cluster.client(timeout=WAIT_S))
        admin.txn(then=[op.put("a/same", "0"), op.put("a/deleted", "0"), op.put("a/twin", "0")])
        admin.save_snapshot(tmp_path / "backup")
        admin.txn(then=[op.delete("a/deleted"), op.put("a/added", "lost")])
        twin_revision = admin.put("a/twin", "lost").header.revision
        groups = []
        for port in free_ports(3):
            relay = stack.enter_context(Relay(port, cluster.members[0].client_port))
            views = [client.view(prefix("a/")) for client in connect_both(f"127.0.0.1:{port}")]
            groups.append((relay, [(view, view.changes()) for view in views]))
            relay.delay_s = lambda _: None
        restore(cluster, tmp_path / "backup", is_etcd=bool(either_servers._command))

        def check_reconnection(twin, revision):
            relay, views = groups.pop()
            eventually(lambda: not any(view.is_connected for view, _ in views))
            for view, _ in views:
                with pytest.raises(TimeoutError, match="not connected"):
                    view.wait_for_revision(revision, 0)
            relay.delay_s = lambda _: 0
            for view, changes in views:
                view.wait_for_revision(revision)
                assert (view.snapshot(), view.revision) == (stored(admin, prefix("a/")), revision)
                assert sorted((one.key, one.previous, one.value) for one in changes.next(0)) == [
                    (b"a/added", b"lost", None),
                    (b"a/deleted", None, b"0"),
                    (b"a/twin", b"lost", twin),
                ]
            return [view for view, _ in views]

        views = check_reconnection(b"0", admin.get("a/twin").header.revision)
        admin.put("other", "")
        assert admin.put("a/twin", "anew").header.revision == twin_revision
        views += check_reconnection(b"anew", twin_revision)
        views += check_reconnection(b"anew", admin.put("other", "").header.revision)
        wait_for(views, admin.put("a/later", "1").header.revision)
        assert [view.snapshot() for view in views] == [stored(admin, prefix("a/"))] * 6


def test_list_does_not_mix_two_histories(candidate_servers, server, monkeypatch):
    """Between two pages, the endpoint begins to lead to a store with equal revisions and other values."""
    monkeypatch.setattr(view_session, "FIRST_PAGE_KEYS", 1)
    (port,) = free_ports(1)
    with candidate_servers.single() as restored, Relay(port, server.port) as relay:
        for one, value in ((server, "old"), (restored, "new")):
            with one.client() as client:
                client.txn(then=[op.put("a/1", value), op.put("a/2", value)])
        with Client(f"127.0.0.1:{port}", timeout=WAIT_S) as client:
            call = client._caller.call

            async def call_then_switch(*args, **kwargs):
                response = await call(*args, **kwargs)
                relay.target_port = restored.port
                server.kill()
                return response

            client._caller.call = call_then_switch
            assert client.view(prefix("a/")) == {b"a/1": b"new", b"a/2": b"new"}


def test_restore_behind_a_proxy_is_noticed(candidate_servers, candidate, tmp_path):
    with candidate_servers.cluster(1) as cluster, cluster.client(timeout=WAIT_S) as admin:
        admin.put("k", "old")
        admin.save_snapshot(tmp_path / "backup")
        admin.put("k", "lost")
        with GrpcProxy(candidate, tmp_path, cluster.endpoints) as proxy, Client(proxy.endpoint) as client:
            view = client.view("k")
            restore(cluster, tmp_path / "backup", is_etcd=False)
            eventually(lambda: view["k"] == b"old")
            view.wait_for_revision(admin.put("k", "new").header.revision)
            assert view["k"] == b"new"


def test_first_list_ends_although_each_page_is_followed_by_a_compaction(either_server, monkeypatch):
    monkeypatch.setattr(view_session, "FIRST_PAGE_KEYS", 1)
    with either_server.client(timeout=WAIT_S) as client, either_server.client(timeout=WAIT_S) as other:
        other.txn(then=[op.put(f"c/{number}", "0") for number in range(20)])
        call, revisions = client._caller.call, []

        async def call_then_compact(*args, **kwargs):
            response = await call(*args, **kwargs)
            value = str(len(revisions) + 1)
            revisions.append(other.txn(then=[op.put("c/0", value), op.put("c/9", value)]).header.revision)
            other.compact(revisions[-1])
            return response

        client._caller.call = call_then_compact
        view = client.view(prefix("c/"))
        assert len({value for key, value in view.items() if key in (b"c/0", b"c/9")}) == 1
        eventually(lambda: view == stored(other, prefix("c/")))
        assert len(revisions) >= 3


def test_view_that_falls_behind_a_compaction_lists_again(either_server):
    with either_server.client(timeout=WAIT_S) as client, client.view(prefix("d/")) as view:
        stream = view._follower._session.stream
        stream._buffered_events_max = 0
        pop_batch, stream.pop_batch = stream.pop_batch, lambda _: None
        for key in ("d/1", "d/2", "d/3", "d/4"):
            revision = client.put(key, "").header.revision
            eventually(lambda: view._follower._session._watch.stage is Stage.PAUSED)
        client.compact(revision, physical=True)
        stream.pop_batch = pop_batch
        eventually(lambda: view.revision == revision)
        assert (len(view), view._follower._session.stream is stream) == (4, False)


def test_view_whose_events_arrive_too_late_lists_again(shared_server, monkeypatch):
    """An event arrives only after a later write and a check of the member; the next one never does."""
    monkeypatch.setattr(view_session, "LAG_S_MAX", -1)
    with shared_server.client(timeout=WAIT_S) as client, client.view("late") as view:
        session, held = view._follower._session, queue.Queue()
        deliver, session.stream._deliver = session.stream._deliver, lambda *batch: held.put(batch)
        client.put("late", "1")
        client.put("late", "2")
        run_sync(session.check_member())
        watch, batch = held.get(timeout=WAIT_S)
        with session.stream.lock:
            deliver(watch, ReceivedBatch(batch.events[0].kv.mod_revision, batch.events[:1]))
        eventually(lambda: view.get("late") == b"2" and view.is_connected)


@pytest.mark.parametrize(
    "change", [op.put("s/1", "new"), op.put("s/2", "added"), op.delete("s/1")], ids=["put", "add", "delete"]
)
def test_view_whose_watch_is_silent_lists_again(either_server, monkeypatch, change):
    """The stream works and reports progress, but drops events."""
    monkeypatch.setattr(view_session, "LAG_S_MAX", 0.05)
    monkeypatch.setattr(view_session, "COMPARISON_PAUSE_FACTOR", 0)
    with either_server.client(timeout=WAIT_S) as client:
        client.txn(then=[op.put("s/1", "old"), op.delete("s/2")])
        client._caller.settings = replace(client._caller.settings, keepalive_time=0.1)  # not for the channel
        view = client.view(prefix("s/"))
        view._follower._session.stream._handle_events = lambda *_: None
        view.wait_for_revision(client.run(change).header.revision)
        eventually(lambda: view == stored(client, prefix("s/")) and view.is_connected)


def test_quiet_view_in_a_busy_cluster_keeps_its_watch(either_server, monkeypatch):
    monkeypatch.setattr(view_session, "LAG_S_MAX", WAIT_S)
    monkeypatch.setattr(view_session, "COMPARISON_PAUSE_FACTOR", 0)
    with either_server.client(timeout=WAIT_S) as client:
        client.put("quiet/1", "not a number")
        client._caller.settings = replace(client._caller.settings, keepalive_time=0.1)  # not for the channel
        view = client.view(prefix("quiet/"), decode=int)
        session = view._follower._session
        for change in (op.put("quiet/2", "1"), op.delete("quiet/2")):
            client.run(change)
            revision = client.put("other", "").header.revision
            eventually(lambda: session._compared_revision >= revision)  # noqa: B023
        assert view._follower._session is session


@pytest.mark.parametrize(
    "change", [op.put("0", ""), op.delete("2"), op.put("3+", ""), op.put("9", "")], ids=range(4)
)
def test_large_view_is_compared_in_slices(either_server, monkeypatch, change):
    monkeypatch.setattr(view_session, "LAG_S_MAX", 0.05)
    monkeypatch.setattr(view_session, "COMPARISON_PAUSE_FACTOR", 0)
    monkeypatch.setattr(view_session, "COMPARISON_KEYS_MAX", 2)
    monkeypatch.setattr(view_session, "_CHECK_INTERVAL_S_MIN", 0.005)
    with either_server.client(timeout=WAIT_S) as client:
        client.delete(prefix("large/"))
        client._caller.settings = replace(client._caller.settings, keepalive_time=0.01)  # not for the channel
        large, counts = client.namespace("large/"), []
        large.txn(then=[op.put(key, "old") for key in "12345"])
        call = large._caller.call

        async def record_comparisons(rpc, request, **options):
            response = await call(rpc, request, **options)
            counts.extend([response.count] if getattr(request, "min_mod_revision", 0) else [])
            return response

        large._caller.call = record_comparisons
        view = large.view(prefix(""))
        session, revision = view._follower._session, client.put("other", "").header.revision
        eventually(lambda: session._compared_revision == revision)
        assert counts == [2, 2, 1]
        session.stream._handle_events = lambda *_: None
        large.run(change)
        eventually(lambda: view == stored(large, prefix("")))


def test_list_and_watch_come_from_one_cluster(shared_server, server):
    """The client moves to an endpoint of another cluster between the watch and the list."""
    with server.client() as other, shared_server.client() as first:
        while other.put("whose", "second").header.revision < first.get("whose").header.revision:
            pass
        with Client([shared_server.endpoint, server.endpoint], timeout=WAIT_S) as client:
            caller = client._caller
            call, left = caller.call, caller.current_endpoint

            def move_then_call(*args, **kwargs):
                caller.mark_failed(left)
                return call(*args, **kwargs)

            caller.call = move_then_call
            view = client.view("whose")
            assert (view["whose"], view._follower._session.stream.endpoint.text) == (
                b"second",
                server.endpoint,
            )


@pytest.mark.parametrize("error", [OSError("ca.pem is missing"), RuntimeError("can't start new thread")])
def test_view_and_registration_outlive_local_errors(shared_server, monkeypatch, error):
    monkeypatch.setattr(retry, "REFUSAL_PAUSE_S_MAX", 0.01)
    monkeypatch.setattr(discovery, "PAUSE_MAX_S", 0.01)
    settings = Settings(endpoints=shared_server.endpoint, timeout=WAIT_S, keepalive_time=600)  # no checks
    with Client(settings=settings) as client, Client(settings=settings) as other:
        registration, service = client.register("local", "a:1"), client.discover("local")
        failed = []

        async def fail(rpc, request, *_, **__):
            failed.append("view" if request.range_end else "registration")
            raise error

        client._caller.call = fail
        service._follower._session.stream.reopen()
        other.delete(registration.key)
        eventually(lambda: {"view", "registration"} <= set(failed))
        del client._caller.call
        eventually(lambda: other.get(registration.key))
        service.wait_for_revision(other.get(registration.key).header.revision)
        assert service.addresses == ["a:1"]
        registration.close()


def test_frozen_member_is_left_and_a_lost_leader_is_reported(either_servers, connect_both):
    settings = Settings(keepalive_time=5, keepalive_timeout=1)
    with either_servers.cluster(3) as cluster:
        leader = cluster.leader()
        frozen, other = (member for member in cluster.members if member is not leader)
        clients = connect_both([frozen.endpoint, leader.endpoint], settings=settings)
        views = [client.view("k") for client in clients]
        with Client(leader.endpoint, timeout=WAIT_S) as admin:
            cluster.pause(frozen)
            eventually(lambda: admin.within(2).put("k", "1"))
            wait_for(views, admin.get("k").header.revision)
            cluster.pause(other)
            eventually(lambda: all(not view.is_connected and view.connection_error for view in views))
            assert [view["k"] for view in views] == [b"1", b"1"]
            cluster.resume(frozen)
            cluster.resume(other)
            eventually(lambda: admin.within(2).put("k", "2"))
            eventually(lambda: all(view.is_connected and view["k"] == b"2" for view in views))


def test_view_outlives_its_token_and_its_permission(either_servers, connect_both, monkeypatch):
    monkeypatch.setattr(retry, "REFUSAL_PAUSE_S_MAX", 0.01)
    monkeypatch.setattr(view_follower, "STALL_S", 0.05)
    with either_servers.single("--bcrypt-cost=4") as server, server.client() as anonymous:
        for name in ("root", "reader"):
            anonymous.user_add(name, "secret")
            anonymous.role_add(name)
            anonymous.user_grant_role(name, name)
        anonymous.role_grant_permission("reader", "read", prefix("a/"))
        anonymous.auth_enable()
        (root, _), readers = (
            connect_both(server.endpoint, user=one, password="secret") for one in ("root", "reader")
        )
        for reader in readers:
            with pytest.raises(PermissionDenied):
                reader.view(prefix(""))
        views = [reader.view(prefix("a/")) for reader in readers]
        root.user_change_password("reader", "secret")  # ends the user's tokens
        wait_for(views, root.put("other", "").header.revision)
        root.user_revoke_role("reader", "reader")
        server.kill()
        server.start()
        eventually(lambda: all(isinstance(view.connection_error, PermissionDenied) for view in views))
        root.user_grant_role("reader", "reader")
        wait_for(views, root.put("a/1", "1").header.revision)
        assert [(view.snapshot(), view.connection_error) for view in views] == [({b"a/1": b"1"}, None)] * 2


def test_missing_certificate_fails_at_the_call(tmp_path):
    client = Client("https://127.0.0.1:1", tls=Tls(ca=tmp_path / "missing.pem"), timeout=None)
    with client, pytest.raises(EtcdError, match=r"missing\.pem"):
        client.view("k")


@pytest.mark.explore
def test_progress_of_old_etcd_is_not_trusted(monkeypatch):
    monkeypatch.setattr(view_follower, "STALL_S", 0.01)
    monkeypatch.delattr(view_session.WatchStream, "request_progress")
    with Servers(old_kind().command).single() as server, server.client(timeout=WAIT_S) as client:
        view = client.view("k")
        revision = client.put("other", "").header.revision
        view.wait_for_revision(revision)
        assert view.revision == revision
