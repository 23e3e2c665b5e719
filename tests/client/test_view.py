"""Views while the cluster works: reads, changes, waiting, decoding and arguments."""

import asyncio
import json
import queue
import threading

import pytest

from etcdpy.client import (
    AsyncClient,
    Client,
    Closed,
    DeadlineExceeded,
    InvalidValue,
    NotSent,
    ResourceExhausted,
    Settings,
    View,
    between,
    op,
    prefix,
)
from etcdpy.client.view import changes as view_changes
from etcdpy.client.view import follower as view_follower
from etcdpy.client.view import session as view_session
from etcdpy.testing.ports import free_ports
from tests.client.loop_thread import unwrapped
from tests.support.waiting import eventually

WAIT_S = 30


@pytest.fixture
def client(connect_running, either_server):
    client = connect_running(either_server.endpoint, timeout=WAIT_S)
    client.delete(prefix(""))
    return client


@pytest.fixture
def blocking(shared_server):
    with Client(shared_server.endpoint, timeout=WAIT_S) as client:
        client.delete(prefix(""))
        yield client


def write(client, view, *operations):
    """Write in one transaction, wait until the view shows it, and return the revision."""
    revision = client.txn(then=operations).header.revision
    view.wait_for_revision(revision)
    return revision


def described(changes):
    return [(one.type, one.key, one.value, one.previous) for one in changes]


def test_view_is_a_mapping_that_follows_the_store(client):
    client.txn(then=[op.put("a/2", "[2]"), op.put("a/1", "null"), op.put("b", "outside")])
    with client.view(prefix("a/"), decode=json.loads) as view:
        mapping = unwrapped(view)
        assert list(mapping.items()) == [(b"a/1", None), (b"a/2", [2])]
        assert (mapping["a/2"], mapping[b"a/2"], mapping.get("a/1", 7), mapping.get("b", 7)) == (
            [2],
            [2],
            None,
            7,
        )
        assert ("a/1" in mapping, "b" in mapping, 5 in mapping, view.is_connected) == (
            True,
            False,
            False,
            True,
        )
        before = view.snapshot()
        revision = write(client, view, op.delete("a/1"), op.put("a/0", "0"))
        assert (list(mapping), len(mapping), view.revision) == ([b"a/0", b"a/2"], 2, revision)
        assert view.snapshot().kv("a/0") == client.get("a/0").kv
        assert before == {b"a/1": None, b"a/2": [2]}
        with pytest.raises(KeyError, match="a/1"):
            mapping["a/1"]
    assert (mapping, view.is_connected) == ({b"a/0": 0, b"a/2": [2]}, False)
    with pytest.raises(Closed, match="the view is closed"):
        view.wait_for_revision(1)


def test_waits_for_a_revision_that_changed_no_key_without_listing_again(client, monkeypatch):
    with client.view("only") as view:
        monkeypatch.setattr(view_follower, "STALL_S", 3600)
        revision = write(client, view, op.put("other", "1"))
        assert (view.revision, view.snapshot()) == (revision, {})
        with pytest.raises(TimeoutError, match=f"at revision {revision} instead of {revision + 1} and conn"):
            view.wait_for_revision(revision + 1, 0.01)


def test_waits_for_a_revision_where_progress_is_not_reported(blocking, monkeypatch):
    monkeypatch.setattr(view_follower, "STALL_S", 0.01)
    monkeypatch.setattr(view_session.ViewStream, "request_progress", lambda _: None)
    with blocking.view(prefix("a/")) as view, view.changes() as changes:
        assert write(blocking, view, op.put("other", "1")) == view.revision
        write(blocking, view, op.put("a/1", "1"))
        assert described(changes.next(0)) == [("put", b"a/1", b"1", None)]


def test_iterator_reports_each_change_and_ends_with_the_view(client):
    client.put("a/old", "0")
    view = client.view(prefix("a/"), decode=int)
    changes, with_present = view.changes(), view.changes(initial=True)
    assert described(with_present.next(0)) == [("put", b"a/old", 0, None)]
    with pytest.raises(TimeoutError):
        changes.next(0)
    first = write(client, view, op.put("a/k", "1"), op.delete("a/old"))
    second = write(client, view, op.put("a/k", "2"))
    view.close()
    (found,) = changes
    assert described(found) == [
        ("put", b"a/k", 1, None),
        ("delete", b"a/old", None, 0),
        ("put", b"a/k", 2, 1),
    ]
    assert [one.revision for one in found] == [first, first, second]
    assert (found.revision, found.snapshot) == (second, {b"a/k": 2})


def test_view_and_discovery_stay_in_their_namespace(client, monkeypatch):
    monkeypatch.setattr(view_session, "FIRST_PAGE_KEYS", 1)
    client.txn(then=[op.put(key, "0") for key in ("a", "n/1", "n/2", "n0", "web/outside")])
    inside = client.namespace("n/")
    with inside.view(prefix("")) as view, inside.discover("web") as service:
        assert view.snapshot() == {b"1": b"0", b"2": b"0"}
        write(client, view, op.delete("n/1"), op.put("z", "1"))
        with inside.register("web", "a:1"):
            eventually(lambda: list(view.keys()) == [b"2", b"web/a:1"] and service.addresses == ["a:1"])
            assert client.get("n/web/a:1").kv is not None


def test_closing_the_client_ends_its_views(client):
    view = client.view("k")
    changes = view.changes()
    client.close()
    assert not view.is_connected
    for call in (lambda: list(changes), view.wait_connected, lambda: client.view("k")):
        with pytest.raises(Closed, match="the client is closed"):
            call()


def test_reader_that_is_far_behind_gets_the_differences(blocking, monkeypatch):
    monkeypatch.setattr(view_changes, "BACKLOG_BYTES_MAX", 2000)
    blocking.txn(then=[op.put("a/same", "0"), op.put("a/gone", "0"), op.put("a/k", "0")])
    with blocking.view(prefix("a/"), decode=int) as view:
        changes = view.changes()
        write(blocking, view, op.put("a/brief", "0"))
        for number in range(1, 10):
            write(blocking, view, op.put("a/k", str(number)))
        write(blocking, view, op.delete("a/brief"), op.delete("a/gone"))
        assert described(changes.next(0)) == [("put", b"a/k", 9, 0), ("delete", b"a/gone", None, 0)]
        del changes
        eventually(lambda: not view._follower.readers)


def test_value_that_cannot_be_decoded_does_not_stop_the_others(client, caplog):
    client.txn(then=[op.put("a/bad", "{"), op.put("a/good", "1")])
    with client.view(prefix("a/"), decode=json.loads) as view:
        assert (view["a/good"], list(view.errors)) == (1, [b"a/bad"])
        assert "cannot decode the value of b'a/bad': JSONDecodeError" in caplog.text
        with pytest.raises(InvalidValue) as missing:
            view["a/bad"]
        assert isinstance(missing.value.__cause__, json.JSONDecodeError)
        changes = view.changes()
        write(client, view, op.put("a/bad", "2"), op.put("a/good", b"\xff"), op.put("a/new", "3"))
        found = changes.next(0)
        assert described(found) == [
            ("put", b"a/bad", 2, None),
            ("invalid", b"a/good", None, 1),
            ("put", b"a/new", 3, None),
        ]
        assert view.errors == {b"a/good": found.changes[1].error}
        assert (len(view.snapshot()), view.snapshot().kv("a/good").value) == (3, b"\xff")


def test_callbacks_that_raise_or_block_harm_nothing_else(blocking, caplog):
    release, slow, quick = threading.Event(), queue.Queue(), queue.Queue()

    def raising(changes):
        quick.put(changes.snapshot["k"])
        raise ValueError("of the callback")

    with blocking.view("k") as view:
        view.on_change(lambda changes: (slow.put(changes), release.wait(WAIT_S)))
        stop = view.on_change(raising)
        for value in (b"1", b"2", b"3"):
            write(blocking, view, op.put("k", value))
            assert quick.get(timeout=WAIT_S) == value
            eventually(lambda: slow.qsize() == 1)
        stop()
        write(blocking, view, op.put("k", "4"))
        release.set()
        assert [[one.value for one in slow.get(timeout=WAIT_S)] for _ in "12"] == [[b"1"], [b"2", b"3", b"4"]]
    assert quick.empty()
    assert "ValueError: of the callback" in caplog.text


def test_coroutine_callbacks_are_awaited_apart_from_each_other(blocking, caplog):
    async def run():
        seen = asyncio.Queue()

        async def raising(changes):
            await seen.put(changes.snapshot["k"])
            raise ValueError("of the callback")

        async def cancelled(changes):
            await seen.put(changes.snapshot["k"])
            future = asyncio.Future()
            future.cancel()
            await future

        async with AsyncClient(blocking.endpoints) as client, client.view("k") as view:
            view.on_change(lambda _: asyncio.Event().wait())
            view.on_change(raising)
            view.on_change(cancelled)
            for value in (b"1", b"2"):
                await client.put("k", value)
                assert [await seen.get(), await seen.get()] == [value, value]

    asyncio.run(asyncio.wait_for(run(), WAIT_S))
    assert "ValueError: of the callback" in caplog.text


def test_callback_may_close_the_client(blocking):
    async def run():
        client, closed = AsyncClient(blocking.endpoints), asyncio.Event()

        async def close(_):
            await client.close()
            closed.set()

        (await client.view("k")).on_change(close)
        blocking.put("k", "")
        assert await asyncio.wait_for(closed.wait(), WAIT_S)

    asyncio.run(run())


def test_copies_and_iterations_have_one_revision(blocking):
    """A transaction is applied in the middle of each copy, at the latest when the second key is read."""
    keys = ["a/1", "a/2", "a/3"]
    with blocking.view(prefix("a/"), decode=int) as view:
        write(blocking, view, *(op.put(key, "0") for key in keys))
        snapshot, rounds = view.snapshot, iter(range(1, 100))

        def snapshot_then_write():
            found, number = snapshot(), next(rounds)
            write(blocking, view, *(op.put(key, str(number)) for key in keys))
            return found

        view.snapshot = snapshot_then_write
        for copy in (dict(view), {**view}, dict(view.items())):
            assert (len(copy), len(set(copy.values()))) == (3, 1)
        listed = list(view.keys())
        del view.snapshot
        assert view[listed[0]] == int(blocking.get("a/1").value)


@pytest.mark.parametrize("earlier", [dict, lambda view: {**view}, View.keys, list])
def test_look_up_is_current_whatever_its_call_site_has_done_before(blocking, earlier):
    def run(function, *arguments):
        return function(*arguments)

    with blocking.view("a") as view:
        write(blocking, view, op.put("a", "old"))
        run(earlier, view)
        write(blocking, view, op.put("a", "new"))
        assert (run(view.__getitem__, b"a"), view._copies) == (b"new", {})


def test_last_good_value_is_kept_until_the_key_is_deleted(client):
    client.txn(then=[op.put("a/kept", "1"), op.put("a/never", "x"), op.put("a/gone", "1")])
    with client.view(prefix("a/"), decode=int, keep_last_good=True) as view:
        for value in ("2", "typo", "worse"):
            client.put("a/kept", value)
        client.delete("a/gone")
        write(client, view, op.put("a/gone", "typo"))
        assert view["a/kept"] == 2
        for key in ("a/gone", "a/never"):
            with pytest.raises(InvalidValue):
                view[key]
        assert sorted(view.errors) == [b"a/gone", b"a/kept", b"a/never"]
        with view.changes(initial=True) as changes:
            assert ("invalid", b"a/kept", 2, None) in described(changes.next(0))
        write(client, view, op.put("a/kept", "3"))
        assert (view["a/kept"], b"a/kept" in view.errors) == (3, False)


def test_last_good_value_may_arrive_together_with_the_typo(blocking, monkeypatch):
    monkeypatch.setattr("etcdpy.client.view.session.LAG_S_MAX", WAIT_S)
    with blocking.view("k", decode=int, keep_last_good=True) as view:
        stream = view._follower._session.stream
        deliver, held = stream._deliver, []
        stream._deliver = lambda *batch: held.append(batch)
        blocking.put("k", "1")
        revision = blocking.put("k", "typo").header.revision
        eventually(lambda: held and held[-1][1].revision == revision)
        with stream.lock:
            for batch in held:
                deliver(*batch)
        view.wait_for_revision(revision)
        assert (view["k"], list(view.errors)) == (1, [b"k"])


def test_last_good_value_survives_a_new_list(blocking):
    blocking.put("k", "1")
    with blocking.view("k", decode=int, keep_last_good=True) as view:
        stream = view._follower._session.stream
        stream._handle_events = lambda *_: None
        blocking.put("k", "typo")
        stream.reopen()
        eventually(lambda: view.errors)
        assert view == {b"k": 1}


def test_text_keys(client):
    client.txn(then=[op.put("a/é", "1"), op.put(b"a/\xff", "2"), op.put("a/bad", "x")])
    with client.view(prefix("a/"), decode=int, text_keys=True) as view, view.changes() as changes:
        assert json.loads(json.dumps(list(unwrapped(view)))) == ["a/bad", "a/é", "a/\udcff"]
        assert (view[b"a/\xff"], view["a/\udcff"], list(view.errors)) == (2, 2, ["a/bad"])
        client.txn(then=[op.delete("a/é"), op.put("a/new", "3")])
        assert [one.key for one in changes.next(WAIT_S)] == ["a/é", "a/new"]


@pytest.mark.release
def test_revision_above_the_limit_appears_at_once(client, connect_running, caplog):
    client = connect_running(client.endpoints, settings=Settings(max_message_bytes=2_500_000))
    # A deletion has only its key.
    keys = [f"a/{number:0500000}" for number in range(6)]
    for key in keys:
        client.put(key, "")
    with client.view(prefix("a/")) as view, view.changes() as changes:
        client.delete(prefix("a/"))
        found = changes.next(WAIT_S)
    assert (len(found.changes), len(found.snapshot)) == (len(keys), 0)
    assert "not connected" not in caplog.text


def test_pages_fit_the_limit_of_responses(blocking):
    expected = {b"a/%03d" % number: b"x" * 1000 for number in range(120)}
    blocking.txn(then=[op.put(key, value) for key, value in expected.items()])
    with Client(blocking.endpoints, settings=Settings(max_message_bytes=10_000)) as client:
        assert client.view(prefix("a/")) == expected
        blocking.put("a/large", b"x" * 20_000)
        with pytest.raises(ResourceExhausted):
            client.view(prefix("a/"))


def test_unreachable_cluster_fails_at_the_call(connect_running):
    client = connect_running(f"127.0.0.1:{free_ports(1)[0]}", timeout=0.2)
    with pytest.raises((NotSent, DeadlineExceeded)):  # the second if no attempt has ended yet
        client.view("k")


async def asynchronous(_):
    pass


@pytest.mark.parametrize("kind", [Client, AsyncClient])
@pytest.mark.parametrize(
    ("keys", "decode", "error", "text"),
    [
        (["a", "b"], None, TypeError, "a key or a range.* not list"),
        ("", None, ValueError, "the key is empty"),
        (between("b", "a"), None, ValueError, "the range is empty"),
        ("k", "json", TypeError, "`decode` is a function, not str"),
        ("k", lambda key, value: value, TypeError, "`decode` is called with one argument"),
        ("k", asynchronous, TypeError, "cannot be a coroutine function"),
    ],
)
def test_wrong_arguments_of_view_fail_at_the_call(kind, keys, decode, error, text):
    with pytest.raises(error, match=text):
        kind("127.0.0.1:1").view(keys, decode=decode)


def test_wrong_arguments_of_methods_fail_at_the_call(blocking):
    with blocking.view("k") as view:
        for call, error, text in [
            (lambda: view.wait_for_revision(blocking.put("k", "")), TypeError, "not PutResult"),
            (lambda: view.wait_for_revision(-1), ValueError, "negative"),
            (lambda: view.wait_connected("1"), TypeError, "`timeout` is a number"),
            (lambda: view.changes().next(float("nan")), ValueError, "`timeout` is a number"),
            (lambda: view.on_change(lambda: None), TypeError, "one argument, the change set"),
            (lambda: view.on_change(asynchronous), TypeError, "needs an AsyncClient"),
        ]:
            with pytest.raises(error, match=text):
                call()
