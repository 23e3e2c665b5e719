"""Locks, elections and retried transactions through both clients, on etcd and etcdpy."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

import pytest

from etcdpy.client import (
    AsyncClient,
    AsyncTransaction,
    Client,
    Conflict,
    DeadlineExceeded,
    LeaseNotFound,
    NotHeld,
    Transaction,
    op,
    prefix,
    rpcs,
)
from etcdpy.client.recipes import transaction as transactions
from tests.support.waiting import eventually, wait_until

if TYPE_CHECKING:
    from collections.abc import Iterator

    from etcdpy.testing.servers import Etcd

TIMEOUT_S = 30.0


@pytest.fixture(autouse=True)
def no_rechecks(monkeypatch: pytest.MonkeyPatch) -> None:
    """A waiter that misses its event must not be saved by the periodic check."""
    monkeypatch.setattr("etcdpy.client.recipes.waiting_line.RECHECK_S", 3600)


@pytest.fixture
def sync_client(either_server: Etcd) -> Iterator[Client]:
    with Client(either_server.endpoint) as client:
        client.delete(prefix(""))
        yield client


def start_thread(target: object) -> threading.Thread:
    thread = threading.Thread(target=target, daemon=True)  # type: ignore[arg-type]
    thread.start()
    return thread


def is_waiting(entry) -> bool:
    """Return whether a lock or election watches an older key."""
    return entry._claim is not None and entry._claim.watch is not None and not entry.is_held


# Locks.


def test_lock_is_held_by_one_thread_at_a_time(sync_client: Client) -> None:
    def work(_: int) -> None:
        for _ in range(5):
            with sync_client.lock("only") as lock:
                # Other threads run during both calls, so a second holder would cause a lost update.
                count = int(sync_client.get("count").value or b"0")
                sync_client.put("count", str(count + 1))
                assert lock.is_held

    earlier_leases = set(sync_client.leases())
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(work, range(4)))
    assert sync_client.get("count").value == b"20"
    assert sync_client.get(prefix("only/")).count == 0
    assert set(sync_client.leases()) <= earlier_leases


def test_held_lock_cannot_be_acquired_until_it_is_released(sync_client: Client) -> None:
    with sync_client.lock("taken") as first:
        second = sync_client.lock("taken")
        assert not second.acquire(timeout=0.1)
        assert not second.is_held
        assert sync_client.get(prefix("taken/")).count == 1
        assert sync_client.txn(first.condition, op.put("guarded", "1")).succeeded
        condition, revision = first.condition, first.revision
        with pytest.raises(NotHeld):
            first.acquire()
    assert not sync_client.txn(condition, op.put("guarded", "2")).succeeded
    assert second.acquire(timeout=TIMEOUT_S)
    assert second.revision > revision
    second.release()
    with pytest.raises(NotHeld):
        second.release()


def test_next_waiter_gets_the_lock_when_the_holder_loses_its_lease(sync_client: Client) -> None:
    first = sync_client.lock("lost")
    assert first.acquire()
    got = threading.Event()
    second = sync_client.lock("lost")
    thread = start_thread(lambda: second.acquire() and got.set())
    eventually(lambda: is_waiting(second) or got.is_set())
    assert not got.is_set()
    sync_client.revoke(int(first.key.rpartition(b"/")[2], 16))
    assert got.wait(TIMEOUT_S)
    assert second._turn_revision > second.revision  # `etcdpyctl lock` exports it as ETCD_LOCK_REV
    thread.join(TIMEOUT_S)
    second.release()


def test_waiting_for_a_lock_fails_when_the_lease_is_lost(sync_client: Client) -> None:
    with sync_client.lock("waiting"), sync_client.lease(600) as lease:
        waiter = sync_client.lock("waiting", lease=lease)
        caught: list[BaseException] = []

        def wait() -> None:
            try:
                waiter.acquire()
            except LeaseNotFound as error:
                caught.append(error)

        thread = start_thread(wait)
        eventually(lambda: is_waiting(waiter) or waiter.is_held)
        sync_client.revoke(lease)
        thread.join(TIMEOUT_S)
        assert len(caught) == 1


def test_lock_excludes_locks_of_the_lock_service(sync_client: Client) -> None:
    """The Lock service, which `etcdctl lock` and other clients use, writes the same keys."""
    service_key = sync_client.call(
        rpcs.LOCK, rpcs.LOCK.request(name=b"shared", lease=sync_client.grant(30))
    ).key
    lock = sync_client.lock("shared")
    assert not lock.acquire(timeout=0.1)
    sync_client.call(rpcs.UNLOCK, rpcs.UNLOCK.request(key=service_key))
    assert lock.acquire(timeout=TIMEOUT_S)
    with pytest.raises(DeadlineExceeded):
        sync_client.call(
            rpcs.LOCK, rpcs.LOCK.request(name=b"shared", lease=sync_client.grant(600)), timeout=0.2
        )
    lock.release()


def test_async_lock_is_exclusive_and_can_be_cancelled(either_server: Etcd) -> None:
    async def scenario() -> None:
        async with AsyncClient(either_server.endpoint) as client:
            inside, most = 0, 0

            async def work() -> None:
                nonlocal inside, most
                async with client.lock("only"):
                    inside += 1
                    most = max(most, inside)
                    await client.put("inside", str(inside))
                    inside -= 1

            await asyncio.gather(*(work() for _ in range(10)))
            assert most == 1
            async with client.lock("taken"):
                other = client.lock("taken")
                assert not await other.acquire(timeout=0.05)
                waiting = asyncio.create_task(other.acquire())
                await wait_until(lambda: other.key)
                waiting.cancel()
                with pytest.raises(asyncio.CancelledError):
                    await waiting
            assert (await client.get(prefix("taken/"))).count == 0

    asyncio.run(asyncio.wait_for(scenario(), 30))


# Elections.


def test_leadership_passes_to_the_next_candidate(sync_client: Client) -> None:
    first, second = sync_client.election("boss"), sync_client.election("boss")
    assert first.leader() is None
    seen: list[bytes] = []
    first_seen, last_seen = threading.Event(), threading.Event()

    def observe() -> None:
        for kv in first.observe():
            seen.append(kv.value)
            first_seen.set()
            if kv.value == b"two":
                last_seen.set()
                return

    observer = start_thread(observe)
    assert first.campaign("one")
    assert first_seen.wait(TIMEOUT_S)
    thread = start_thread(lambda: second.campaign("two"))
    eventually(lambda: is_waiting(second) or second.is_held)
    assert not second.is_held
    leader = second.leader()
    assert leader is not None
    assert (leader.value, leader.key) == (b"one", first.key)
    first.proclaim("uno")
    first.resign()
    thread.join(TIMEOUT_S)
    assert second.is_held
    assert last_seen.wait(TIMEOUT_S)
    observer.join(TIMEOUT_S)
    assert seen == [b"one", b"uno", b"two"]
    with pytest.raises(NotHeld):
        first.proclaim("again")
    assert not first.campaign("late", timeout=0.05)
    sync_client.delete(second.key)
    with pytest.raises(NotHeld):
        second.proclaim("gone")
    second.resign()


def test_observer_that_is_behind_sees_every_proclaimed_value(
    sync_client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    watch = sync_client._watch

    def late_watch(*arguments, **options):
        for value in ("two", "three"):  # these arrive in one response
            election.proclaim(value)
        return watch(*arguments, **options)

    with sync_client.election("boss") as election:
        assert election.campaign("one")
        monkeypatch.setattr(sync_client, "_watch", late_watch)
        leaders = election.observe()
        assert [next(leaders).value for _ in range(2)] == [b"one", b"two"]
        leaders.close()


def test_async_leadership_passes_to_the_next_candidate(either_server: Etcd) -> None:
    async def scenario() -> None:
        async with AsyncClient(either_server.endpoint) as client, client.election("boss") as first:
            assert await first.campaign("one")
            second = client.election("boss")
            waiting = asyncio.create_task(second.campaign("two"))
            async for kv in second.observe():
                if kv.value == b"one":
                    await wait_until(lambda: is_waiting(second) or waiting.done())
                    assert not waiting.done()
                    await first.resign()
                else:
                    assert kv.value == b"two"
                    break
            assert await waiting
            await second.resign()
            assert await second.leader() is None

    asyncio.run(asyncio.wait_for(scenario(), 30))


# Transactions.


def test_transaction_is_retried_after_a_conflict(sync_client: Client) -> None:
    sync_client.put("count", "0")
    attempts, first_reads = [], threading.Barrier(4)

    def add(txn: Transaction) -> int:
        attempts.append(1)
        count = int(txn.get("count") or b"0") + 1
        if len(attempts) <= 4:
            first_reads.wait(TIMEOUT_S)  # all threads have read the same value
        txn.put("count", str(count))
        assert txn.get("count") == b"%d" % count
        return count

    threads = [start_thread(lambda: [sync_client.transact(add) for _ in range(10)]) for _ in range(4)]
    for thread in threads:
        thread.join(TIMEOUT_S)
    assert sync_client.get("count").value == b"40"
    assert len(attempts) > 40


def test_transaction_reads_one_revision_and_its_own_writes(sync_client: Client) -> None:
    sync_client.put("a", "1")
    sync_client.put("b", "1")

    def move(txn: Transaction) -> tuple[bytes | None, bytes | None, bytes | None]:
        a = txn.get("a")
        if a == b"1":
            sync_client.txn((), [op.put("a", "2"), op.put("b", "2")])
        b = txn.get("b")
        txn.delete("b")
        txn.put("c", "new")
        return a, b, txn.get("b")

    assert sync_client.transact(move) == (b"2", b"2", None)
    assert sync_client.get("c").value == b"new"
    assert sync_client.get("b").kv is None


def test_every_read_of_a_transaction_has_the_revision_of_the_first(sync_client: Client) -> None:
    def read(txn: Transaction) -> list[bytes | None]:
        first = txn.get("a")
        sync_client.txn((), [op.put(key, "new") for key in "abc"])
        return [first, txn.get("b"), txn.get("c")]

    assert sync_client.transact(read) == [None, None, None]


def test_transaction_fails_after_too_many_conflicts(sync_client: Client) -> None:
    def conflicting(txn: Transaction) -> None:
        txn.get("x")
        sync_client.put("x", "")
        txn.put("x", "mine")

    with pytest.raises(Conflict, match=str(transactions.ATTEMPTS_MAX)):
        sync_client.transact(conflicting)


def test_async_transaction_is_retried_after_a_conflict(either_server: Etcd) -> None:
    async def scenario() -> None:
        async with AsyncClient(either_server.endpoint) as client:
            await client.delete("count")

            async def add(txn: AsyncTransaction) -> None:
                txn.put("count", str(int(await txn.get("count") or b"0") + 1))

            await asyncio.gather(*(client.transact(add) for _ in range(8)))
            assert (await client.get("count")).value == b"8"

    asyncio.run(asyncio.wait_for(scenario(), 30))
