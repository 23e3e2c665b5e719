"""`election.client` in a leader's task: its writes and waits end with the leadership."""

import asyncio
import queue
from concurrent.futures import ThreadPoolExecutor

import pytest

from etcdpy.client import BulkWriteError, Closed, NotHeld, compare, op, prefix
from etcdpy.client.recipes import leader_task
from tests.client.loop_thread import OnLoop, unwrapped
from tests.support.waiting import eventually

pytestmark = pytest.mark.land

WAIT_S = 30


@pytest.fixture
def admin(either_server):
    with either_server.client(timeout=WAIT_S) as client:
        client.delete(prefix(""))
        yield client.namespace("app/")


@pytest.fixture
def lead(either_server, admin, connect_running):
    """A function that wins an election, and returns the handle of its task and `election.client`."""
    client = connect_running(either_server.endpoint, timeout=WAIT_S).namespace("app/")
    copies = queue.SimpleQueue()

    def task(election, stop=None):
        copies.put(OnLoop(election.client, client._loop) if stop is None else election.client)
        return asyncio.Event().wait() if stop is None else stop.wait()

    return lambda: (client.while_leader("job", task, ttl=600), copies.get(timeout=WAIT_S))


def test_writes_have_their_usual_results_until_the_key_is_gone(lead, admin, monkeypatch):
    async def notice_nothing(*_):
        pass

    monkeypatch.setattr(leader_task.BaseLeaderTask, "_watch_key", notice_nothing)
    _, own = lead()
    inner = own.namespace("in/")
    assert inner.put("k", "1").header.revision == admin.get("in/k").kv.mod_revision
    assert inner.put("k", "2", prev_kv=True).prev_kv.key == b"k"
    failed = inner.txn(compare.missing("k"), op.put("k", "3"), op.get("k"))
    assert (failed.succeeded, failed.results[0].value, failed.header.revision > 0) == (False, b"2", True)
    assert inner.put_many({str(number): "" for number in range(128)}).revision == failed.header.revision + 1
    assert inner.delete(prefix("")).deleted == 129
    jobs = own.queue("jobs")
    jobs.put("order")
    item = jobs.get()

    revision = admin.delete(prefix("job/")).header.revision
    for write in (
        lambda: inner.put("k", "late"),
        lambda: own.delete(prefix("")),
        lambda: own.txn((), op.put("k", "late")),
        lambda: own.txn(compare.exists("k"), (), op.put("k", "late")),
        lambda: jobs.put("late"),
        item.done,
    ):
        with pytest.raises(NotHeld, match="leadership"):
            write()
    with pytest.raises(BulkWriteError, match="0 written, 2 not, 0 unknown"):
        own.put_many({"a": "", "b": ""})
    assert own.get("k").header.revision == revision


@pytest.mark.parametrize("how", ["deposed", pytest.param("closed", marks=pytest.mark.release)])
def test_waits_end_when_the_task_must_stop(lead, admin, how):
    handle, own = lead()
    unread = own.watch("orders")
    admin.put("orders", "unread")
    eventually(lambda: unread._state.batches)
    own.view("orders", decode=int)
    own.config("orders.json", dict, default={})
    admin.put("orders.json", "{")
    eventually(lambda: sum("orders" in problem.what for problem in own.problems()) == 2)
    own.register("primary", "a:1", ttl=600)
    lease = unwrapped(own.lease(600))
    waits = [
        own.watch("idle").next_batch,
        own.view("idle").changes().next,
        own.queue("jobs", lease=lease).get,
    ]
    with ThreadPoolExecutor() as pool:
        futures = [pool.submit(wait, WAIT_S) for wait in waits]
        eventually(lambda: admin.get(prefix("jobs.queue/line/")))
        if how == "closed":
            handle.close()
        else:
            admin.delete(prefix("job/"))
    assert [isinstance(future.exception(), Closed | NotHeld) for future in futures] == [True] * 3
    for wait in (unread.next_batch, lambda: own.watch("new"), own.lock("free").acquire):
        with pytest.raises(Closed, match="must stop"):
            wait()
    eventually(lambda: not any("orders" in problem.what for problem in own.problems()))
    eventually(lambda: not admin.get(prefix("jobs.queue/line/")) and not admin.get(prefix("primary/")))


def test_closed_task_leaves_its_watch_and_can_still_write(either_server, caplog, monkeypatch):
    monkeypatch.setattr(leader_task, "SETTLE_S", WAIT_S)
    is_watching = queue.SimpleQueue()

    def task(election, stop):
        try:
            watch = election.client.watch("orders")
            is_watching.put(True)
            list(watch)
        finally:
            election.client.put("farewell", "saved")

    with either_server.client(timeout=WAIT_S) as client:
        with client.while_leader("last", task):
            is_watching.get(timeout=WAIT_S)
        assert (client.get("farewell").value, caplog.messages) == (b"saved", [])


def test_inner_task_ends_with_the_outer_one(shared_server):
    inner = queue.SimpleQueue()

    def task(election, stop):
        inner.put(election.client.while_leader("inner", lambda election, stop: stop.wait()))
        stop.wait()

    with shared_server.client(timeout=WAIT_S) as client:
        with client.while_leader("outer", task):
            handle = inner.get(timeout=WAIT_S)
            eventually(lambda: handle.is_leader)
        eventually(lambda: not client.get(prefix("inner/")))


def test_task_group_is_cancelled_before_its_watches_end(shared_server, caplog):
    async def main():
        is_watching = asyncio.Event()

        async def follow(election):
            watch = await election.client.watch("orders")
            is_watching.set()
            await watch.next_batch()

        async def task(election):
            async with asyncio.TaskGroup() as group:
                group.create_task(follow(election))

        async with shared_server.async_client(timeout=WAIT_S) as client, client.while_leader("group", task):
            await is_watching.wait()

    asyncio.run(main())
    assert caplog.messages == []
