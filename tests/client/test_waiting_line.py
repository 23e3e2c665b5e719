"""What all recipes share: closing the client, deleted keys, `is_lost` and `wait_lost`, and failing calls."""

import asyncio
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing

import grpc
import pytest

from etcdpy.client import Closed, DeadlineExceeded, NotHeld, Unavailable, op, prefix, rpcs
from etcdpy.client.recipes import waiting_line
from tests.support.waiting import eventually, wait_until

pytestmark = pytest.mark.land

TTL_S = 600
WAIT_S = 30
KINDS = ["lock", "election", "semaphore", "queue"]


@pytest.fixture
def other(shared_server, monkeypatch):
    monkeypatch.setattr(waiting_line, "REMOVAL_WAIT_S", WAIT_S)
    with shared_server.client(timeout=WAIT_S) as client:
        client.delete(prefix(""))
        yield client


def enter(client, kind, **options):
    """Wait for a turn, and return the owner's object and the method that gives it up."""
    if kind == "queue":
        item = client.queue("q", ttl=TTL_S, retry_delay=0, **options).get()
        return item, item.release
    entry = getattr(client, kind)(kind, *([1] if kind == "semaphore" else []), ttl=TTL_S, **options)
    assert entry.campaign("") if kind == "election" else entry.acquire()
    return entry, entry.resign if kind == "election" else entry.release


def leave_lost(kind, leave):
    if kind in ("queue", "election"):  # these give up whatever is left
        leave()
        return
    with pytest.raises(NotHeld, match="was lost"):
        leave()


def leased_keys(client):
    return {kv.key for kv in client.get(prefix("")) if kv.lease and b"/added/" not in kv.key}


@pytest.mark.release
@pytest.mark.parametrize("is_lease_given", [False, True])
def test_close_frees_the_places_of_waiters_and_nothing_else(
    shared_server, other, connect_running, is_lease_given
):
    client = connect_running(shared_server.endpoint, timeout=WAIT_S)
    lease = client.lease(TTL_S)
    other.put("leased", "", lease=lease.id)
    client.register("service", "a:1", ttl=TTL_S)
    other.queue("q").put("a")
    for kind in KINDS:
        enter(client, kind)
    held = leased_keys(other)
    options = {"lease": getattr(lease, "inner", lease)} if is_lease_given else {}
    with ThreadPoolExecutor(len(KINDS)) as threads:
        waiters = [threads.submit(enter, client, kind, **options) for kind in KINDS]
        eventually(lambda: len(leased_keys(other) - held) == len(KINDS))
        client.close()
        assert {key for key in leased_keys(other) if b"/left/" not in key} == held
        assert [type(one.exception(WAIT_S)) for one in waiters] == [Closed] * len(KINDS)
    with pytest.raises(Closed):
        enter(client, "queue")


def test_close_waits_for_a_slow_removal(shared_server, other, monkeypatch):
    wait_removed = waiting_line.Claim.wait_removed
    may_remove = threading.Event()

    async def delay(_claim):
        may_remove.wait(WAIT_S)

    async def end_delay_and_wait(claim, timeout):
        if timeout:
            may_remove.set()
        return await wait_removed(claim, timeout)

    holder, _ = enter(other, "lock")
    client = shared_server.client(timeout=WAIT_S)
    waiter = client.lock("lock", ttl=TTL_S)
    monkeypatch.setattr(waiter, "_before_removal", delay)
    monkeypatch.setattr(waiting_line.Claim, "wait_removed", end_delay_and_wait)
    with ThreadPoolExecutor(1) as threads:
        threads.submit(waiter.acquire)
        eventually(lambda: any(claim.watch for claim in list(client._claims.waiting)))
        client.close()
        keys = leased_keys(other)
        may_remove.set()
    assert keys == {holder.key}


def test_signal_handler_can_close_the_client_of_the_waiter_that_it_interrupts(
    shared_server, other, monkeypatch
):
    monkeypatch.setattr(waiting_line, "WAIT_S_MAX", 5)
    client, lock = shared_server.client(timeout=WAIT_S), other.lock("lock", ttl=TTL_S)
    lock.acquire()
    waiter = client.lock("lock", ttl=TTL_S)

    def interrupt():
        # A handler that interrupts the holder of a stream's lock delays the removal until `close` gives up.
        eventually(lambda: waiter._claim.watch._state.changed._condition._waiters)
        with client._watch_stream.lock:
            pass
        signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)

    previous = signal.signal(signal.SIGUSR1, lambda *_: client.close())
    try:
        with ThreadPoolExecutor(1) as threads, pytest.raises(Closed):  # noqa: PT012
            threads.submit(interrupt)
            waiter.acquire(WAIT_S)
    finally:
        signal.signal(signal.SIGUSR1, previous)
    assert leased_keys(other) == {lock.key}


def test_close_ends_although_the_places_cannot_be_freed(server, monkeypatch):
    monkeypatch.setattr(waiting_line, "REMOVAL_WAIT_S", 0.05)
    client = server.client(timeout=None)
    with ThreadPoolExecutor(1) as threads:
        waiter = threads.submit(enter, client, "queue")
        eventually(lambda: any(claim.watch for claim in list(client._claims.waiting)))
        server.pause()
        client.close()
        server.resume()
        assert isinstance(waiter.exception(WAIT_S), Closed)


@pytest.mark.release
@pytest.mark.parametrize("kind", KINDS)
def test_owners_report_a_loss(shared_server, other, connect_running, clock, kind):
    client = connect_running(shared_server.endpoint, timeout=WAIT_S)
    other.queue("q").put("a")
    with ThreadPoolExecutor(1) as threads:
        entry, leave = enter(client, kind)
        assert (entry.is_lost, entry.wait_lost(0)) == (False, False)
        waiting = threads.submit(entry.wait_lost)
        leave()
        assert (waiting.result(WAIT_S), entry.is_lost, entry.wait_lost()) == (False, False, False)
        entry, leave = enter(client, kind)
        waiting = threads.submit(entry.wait_lost)
        clock.advance(TTL_S)
        assert (waiting.result(WAIT_S), entry.is_lost) == (True, True)
        leave_lost(kind, leave)
        assert (entry.is_lost, entry.wait_lost()) == (True, True)


def delete_leased(client, key, *, is_written_again):
    """Delete a key and keep its lease. A key that is written again has lost its place all the same."""
    old = client.get(key).kv
    client.delete(key)
    if is_written_again:
        client.put(key, old.value, lease=old.lease)


@pytest.mark.release
@pytest.mark.parametrize("is_written_again", [False, True])
@pytest.mark.parametrize("kind", KINDS)
def test_waiter_whose_key_was_deleted_does_not_get_its_turn(shared_server, other, kind, is_written_again):
    other.queue("q").put("a")
    _, leave = enter(other, kind)
    held = leased_keys(other)
    with ThreadPoolExecutor(1) as threads, shared_server.client(timeout=WAIT_S) as client:
        waiter = threads.submit(enter, client, kind)
        eventually(lambda: leased_keys(other) - held)
        (key,) = leased_keys(other) - held
        delete_leased(other, key, is_written_again=is_written_again)
        leave()
        with pytest.raises(NotHeld, match="was deleted while it was in the queue"):
            waiter.result(WAIT_S)


@pytest.mark.parametrize("kind", KINDS)
def test_key_that_is_deleted_before_any_wait_gives_no_turn(other, monkeypatch, kind):
    other.queue("q").put("a")
    create_key = waiting_line.LineEntry._create_key

    async def create_and_lose(entry, claim, *arguments):
        await create_key(entry, claim, *arguments)
        other.delete(claim.key)

    monkeypatch.setattr(waiting_line.LineEntry, "_create_key", create_and_lose)
    with pytest.raises(NotHeld, match="was deleted"):
        enter(other, kind)


def test_waiter_whose_key_was_not_written_does_not_wait(other, monkeypatch):
    waiter = other.semaphore("semaphore", 1, ttl=TTL_S)
    monkeypatch.setattr(waiter, "_new_entry_name", lambda: b"name")
    monkeypatch.setattr(waiter, "_read", lambda *_: pytest.fail("it looks for its place without a revision"))
    other.put("semaphore.semaphore/left/name", "")
    with pytest.raises(NotHeld, match="was deleted"):
        waiter.acquire(0)


@pytest.mark.release
@pytest.mark.parametrize("is_written_again", [False, True])
@pytest.mark.parametrize("kind", KINDS)
def test_owner_whose_key_was_deleted_writes_nothing(other, kind, is_written_again):
    other.queue("q").put("a")
    entry, leave = enter(other, kind, lease=other.lease(TTL_S))
    (key,) = leased_keys(other)
    assert other.txn(entry.condition, op.put("fenced", "")).succeeded
    delete_leased(other, key, is_written_again=is_written_again)
    assert not other.txn(entry.condition, op.put("fenced", "")).succeeded
    if kind == "queue":
        with pytest.raises(NotHeld):
            entry.done()
        return
    if kind == "election":
        with pytest.raises(NotHeld):
            entry.proclaim("value")
        assert (entry.is_held, entry.is_lost) == (False, True)
    leave_lost(kind, leave)
    assert (key in leased_keys(other)) == is_written_again


@pytest.mark.parametrize("rpc", [rpcs.LEASE_GRANT, rpcs.LEASE_REVOKE], ids=["grant", "revoke"])
@pytest.mark.parametrize(
    "error",
    [
        Unavailable("etcdserver: leader changed", grpc.StatusCode.UNAVAILABLE),
        DeadlineExceeded("Deadline Exceeded", grpc.StatusCode.DEADLINE_EXCEEDED),
    ],
    ids=["leader changed", "no response"],
)
def test_recipes_repeat_the_calls_for_their_own_leases(other, monkeypatch, rpc, error):
    other.queue("q").put("a")
    send, calls = other._transport.send, []

    async def fail_each_first_attempt(endpoint, sent, *arguments):
        if sent is rpc:
            calls.append(sent)
            if len(calls) % 2:
                raise Unavailable(error.text, error.code)
        return await send(endpoint, sent, *arguments)

    monkeypatch.setattr(other._transport, "send", fail_each_first_attempt)
    for kind in KINDS:
        enter(other, kind)[1]()
    assert (len(calls), leased_keys(other)) == (2 * len(KINDS), set())


def test_waiter_whose_watch_is_silent_gets_its_turn(shared_server, other, monkeypatch):
    monkeypatch.setattr(waiting_line, "RECHECK_S", 0.05)

    async def main():
        async with shared_server.async_client(timeout=WAIT_S) as client:
            client._watch_stream._handle_events = lambda *_: None
            waiter = asyncio.create_task(client.queue("q").get(WAIT_S))
            await wait_until(client._watch_stream.is_needed)
            other.queue("q").put("a")
            return (await waiter).value

    assert asyncio.run(main()) == b"a"


def test_observer_whose_watch_is_silent_sees_the_next_leader(shared_server, other, monkeypatch):
    monkeypatch.setattr(waiting_line, "RECHECK_S", 0.05)

    async def main(election):
        async with shared_server.async_client(timeout=WAIT_S) as client, asyncio.timeout(WAIT_S):
            client._watch_stream._handle_events = lambda *_: None
            async with aclosing(client.election("e").observe()) as leaders:
                first = await anext(leaders)
                election.proclaim("second")
                return first.value, (await anext(leaders)).value

    with other.election("e") as election:
        election.campaign("first")
        assert asyncio.run(main(election)) == (b"first", b"second")
