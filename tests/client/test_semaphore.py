"""Semaphores: the limit, the order, and what a release costs."""

import asyncio

import grpc
import pytest

from etcdpy.client import NotHeld, Unavailable, op, prefix, rpcs
from tests.support.waiting import wait_until

pytestmark = pytest.mark.land

TTL_S = 600
TIMEOUT_S = 30.0


@pytest.fixture
def client(either_server):
    with either_server.client() as client:
        client.delete(prefix(""))
        yield client


@pytest.fixture
def run(client, either_server):
    """Function that runs a scenario with an asyncio client."""

    async def with_client(scenario):
        async with either_server.async_client() as own:
            await scenario(own)

    return lambda scenario: asyncio.run(asyncio.wait_for(with_client(scenario), TIMEOUT_S))


async def join_line(semaphore):
    """Return a task that holds a permit or waits for one."""
    task = asyncio.create_task(semaphore.acquire())
    await wait_until(lambda: task.done() or semaphore._claim.watch._state.was_created)
    return task


@pytest.mark.release
@pytest.mark.parametrize("is_lease_given", [False, True], ids=["own leases", "one lease"])
def test_limit_and_fenced_writes(client, is_lease_given):
    lease = client.lease(TTL_S) if is_lease_given else None
    first, second, third = (client.semaphore("s", 2, ttl=TTL_S, lease=lease) for _ in range(3))
    with first, second:
        assert not third.acquire(0)
        assert not client.txn(third.condition, op.put("k", "")).succeeded
        with pytest.raises(NotHeld, match="already"):
            first.acquire()
        former = second.condition
        assert client.txn(former, op.put("k", "")).succeeded
        second.release()
        assert third.acquire(0)
        assert (first.is_held, second.is_held, third.is_held) == (True, False, True)
        assert not client.txn(former, op.put("k", "")).succeeded
    with pytest.raises(NotHeld):
        first.release()
    third.release()
    assert client.get(prefix("s")).count == 0


def test_limit_of_every_holder_is_respected(client):
    with client.semaphore("s", 2), client.semaphore("s", 5):
        assert not client.semaphore("s", 5).acquire(0)
    with client.semaphore("s", 5), client.semaphore("s", 5):
        assert not client.semaphore("s", 2).acquire(0)
        assert client.semaphore("s", 5).acquire(0)


def test_async_block_holds_a_permit(run):
    async def scenario(client):
        async with client.semaphore("s", 1, ttl=TTL_S):
            assert not await client.semaphore("s", 1).acquire(0)
        assert await client.semaphore("s", 1).acquire(0)

    run(scenario)


def test_key_without_a_limit_takes_one_permit(client):
    client.put("s.semaphore/line/by-hand", "no number")
    with client.semaphore("s", 2):
        assert not client.semaphore("s", 2).acquire(0)


def test_similar_names_do_not_mix(client):
    for name in ("a/b", "a", "a/line", "a.semaphore", "ab"):
        assert client.semaphore(name, 1).acquire(0)
    assert client.lock("a.").acquire(0)


def test_waiters_are_served_in_order_whoever_leaves(run):
    async def scenario(client):
        line = [client.semaphore("s", 2, ttl=TTL_S) for _ in range(8)]
        tasks = [await join_line(one) for one in line]

        async def expect_holders(*numbers):
            await asyncio.gather(*(tasks[number] for number in numbers))
            assert not await client.semaphore("s", 2).acquire(0)
            assert [number for number, one in enumerate(line) if one.is_held] == list(numbers)

        for number in (2, 4, 5):
            tasks[number].cancel()
            await asyncio.wait([tasks[number]])
        await expect_holders(0, 1)
        await line[1].release()
        await expect_holders(0, 3)
        await client.revoke(line[0]._claim.lease.id)
        await expect_holders(3, 6)
        await line[6].release()
        await expect_holders(3, 7)

    run(scenario)


def test_release_makes_only_the_next_waiter_read(run):
    async def scenario(client):
        lease = await client.lease(TTL_S)
        line = [client.semaphore("s", 3, lease=lease) for _ in range(12)]
        tasks = [await join_line(one) for one in line]
        send, reads = client._transport.send, []

        async def recording_send(endpoint, rpc, *arguments):
            response = await send(endpoint, rpc, *arguments)
            if rpc is rpcs.RANGE:
                reads.append(len(response.kvs))
            return response

        client._transport.send = recording_send
        await line[2].release()
        await tasks[3]
        assert reads == [1, 2, 1]  # the released key; then the other holders, and the waiter's own key
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)

    run(scenario)


def test_delayed_write_does_not_take_a_permit_after_the_release(client, monkeypatch):
    send, delayed = client._transport.send, []

    async def delay_first(endpoint, rpc, request, *arguments):
        if rpc is rpcs.TXN and not delayed:
            delayed.append(request)
            raise Unavailable("no response", grpc.StatusCode.DEADLINE_EXCEEDED)
        return await send(endpoint, rpc, request, *arguments)

    monkeypatch.setattr(client._transport, "send", delay_first)
    with client.lease(TTL_S) as lease:
        with client.semaphore("s", 1, lease=lease):
            pass
        client.call(rpcs.TXN, delayed[0])
        assert client.semaphore("s", 1, lease=lease).acquire(0)
    assert client.get(prefix("s")).count == 0


@pytest.mark.parametrize(
    ("call", "error", "text"),
    [
        (lambda client: client.semaphore("s", 0), ValueError, "`limit`"),
        (lambda client: client.semaphore("s", 1.5), TypeError, "`limit`"),
        (lambda client: client.semaphore("", 1), ValueError, "empty"),
        (lambda client: client.semaphore("a.semaphore/line/", 1), ValueError, "reserved"),
        (lambda client: client.semaphore("s", 1, ttl=0.5), TypeError, "`ttl`"),
        (lambda client: client.lock("s", lease=7), TypeError, "`lease`"),
        (lambda client: client.lock("s").acquire("1"), TypeError, "`timeout`"),
        (lambda client: client.semaphore("s", 1).acquire(float("nan")), ValueError, "`timeout`"),
    ],
)
def test_wrong_arguments_fail_at_the_call(client, call, error, text):
    with pytest.raises(error, match=text):
        call(client)
