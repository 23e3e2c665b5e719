"""Leases, locks and leaderships under failing callbacks, shared objects, cancellation and frozen members."""

import asyncio
import contextlib
import gc
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import Mock

import grpc
import pytest

from etcdpy.client import (
    AsyncClient,
    DeadlineExceeded,
    EtcdError,
    NoSpace,
    NotHeld,
    ResourceExhausted,
    Settings,
    Unavailable,
    op,
    prefix,
    rpcs,
)
from etcdpy.client.recipes import lock_queue, waiting_line
from etcdpy.client.sync_async import run_sync
from etcdpy.client.transport import async_transport
from etcdpy.proto import rpc_pb2 as pb
from tests.support.waiting import eventually, wait_until

pytestmark = pytest.mark.land

TTL_S = 600
TIMEOUT_S = 30.0

both_recipes = pytest.mark.parametrize("recipe", ["lock", "election"])
both_leases = pytest.mark.parametrize("is_lease_given", [False, True], ids=["own lease", "given lease"])


def enter(entry, timeout=None):
    return entry.acquire(timeout) if hasattr(entry, "acquire") else entry.campaign("value", timeout)


def leave(entry):
    return entry.release() if hasattr(entry, "release") else entry.resign()


def run(scenario):
    asyncio.run(asyncio.wait_for(scenario, TIMEOUT_S))


@pytest.fixture
def client(shared_server, monkeypatch):
    monkeypatch.setattr(async_transport, "SHIELDED_WAIT_S", TIMEOUT_S)
    with shared_server.client() as client:
        client.delete(prefix(""))
        yield client


# Callbacks.


@pytest.mark.release
def test_callbacks_that_raise_or_block_disturb_nothing(client, clock, caplog):
    def logged_errors():  # asyncio logs about the tasks of earlier tests whenever they are collected
        return {one.exc_info[0] for one in caplog.records if one.name == "etcdpy.client"}

    unblock, called = threading.Event(), threading.Event()
    lost = client.lease(60)
    for callback in (lambda: 1 / 0, sys.exit, unblock.wait, lambda: client.put("k", "v") and called.set()):
        lost.on_lost(callback)
    kept = client.lease(TTL_S)
    clock.advance(60)
    try:
        assert called.wait(TIMEOUT_S)
        for _ in range(3):
            eventually(clock.advance_to_renewal(kept))
        assert (lost.is_held, kept.is_held) == (False, True)
        eventually(lambda: logged_errors() == {ZeroDivisionError, SystemExit})
    finally:
        unblock.set()


def test_async_callback_that_raises_disturbs_nothing(shared_server, clock):
    async def scenario():
        errors, called = [], asyncio.Event()
        asyncio.get_running_loop().set_exception_handler(lambda _, found: errors.append(found["exception"]))
        async with shared_server.async_client() as client:
            lost, kept = await client.lease(60), await client.lease(TTL_S)
            lost.on_lost(lambda: 1 / 0)
            lost.on_lost(called.set)
            clock.advance(60)
            await called.wait()
            for _ in range(3):
                await wait_until(clock.advance_to_renewal(kept))
            assert [type(one) for one in errors] == [ZeroDivisionError]

    run(scenario())


# The clock.


@both_recipes
def test_nothing_is_held_after_the_event_loop_was_blocked(client, shared_server, clock, recipe):
    async def scenario():
        async with shared_server.async_client() as client:
            entry = getattr(client, recipe)("name", ttl=TTL_S)
            assert await enter(entry)
            clock.advance(TTL_S)
            assert not entry.is_held
            with pytest.raises(DeadlineExceeded):
                entry.check()

    run(scenario())


@both_recipes
@pytest.mark.parametrize("end", ["revoke", "revoke by id"])
def test_nothing_is_held_or_awaited_after_its_lease_has_ended(client, recipe, end):
    lease = client.lease(TTL_S)
    owner, waiter = (getattr(client, recipe)(name, lease=lease) for name in ("free", "taken"))
    assert enter(owner)
    with client.lock("taken", ttl=TTL_S), ThreadPoolExecutor() as threads:
        waiting = threads.submit(enter, waiter, TIMEOUT_S)
        eventually(lambda: waiter._claim.watch)
        assert not client.txn(waiter.condition, op.put("k", "v")).succeeded
        client.revoke(lease.id) if end == "revoke by id" else getattr(lease, end)()
        assert not owner.is_held
        with pytest.raises(EtcdError, match="lease"):
            waiting.result()


@both_recipes
@pytest.mark.parametrize("end", ["time", "revoke", "revoke by id"])
def test_a_released_lease_holds_locks_for_the_rest_of_its_ttl(client, clock, recipe, end):
    lease = client.lease(TTL_S)
    lease.release()
    entry = getattr(client, recipe)("name", lease=lease)
    assert enter(entry)
    for _ in range(3):
        clock.advance(TTL_S / 2)
        client.keep_alive_once(lease)
    entry.check()
    ends = {
        "time": lambda: clock.advance(TTL_S),
        "revoke": lease.revoke,
        "revoke by id": lambda: client.revoke(lease.id),
    }
    ends[end]()
    assert not entry.is_held


def test_a_wait_ends_with_the_ttl_of_a_released_lease(client, clock):
    lease = client.lease(60)
    waiter = client.lock("name", lease=lease)
    with client.lock("name", ttl=TTL_S), ThreadPoolExecutor() as threads:
        waiting = threads.submit(waiter.acquire, TIMEOUT_S)
        eventually(lambda: waiter._claim and waiter._claim.watch)
        lease.release()
        clock.advance(60)
        with pytest.raises(DeadlineExceeded):
            waiting.result()


@both_recipes
def test_a_lost_owner_does_not_free_its_successor_with_the_same_lease(client, clock, recipe):
    lease = client.lease(TTL_S)
    old = getattr(client, recipe)("name", lease=lease)
    assert enter(old)
    clock.advance(TTL_S)
    new = getattr(client, recipe)("name", lease=client.keep_alive(lease.id))
    assert enter(new)
    with pytest.raises(NotHeld) if recipe == "lock" else contextlib.nullcontext():
        leave(old)
    assert not enter(getattr(client, recipe)("name", ttl=TTL_S), 0.2)
    assert (old.is_held, new.is_held) == (False, True)


def test_a_new_lease_with_the_same_id_does_not_continue_the_old_one(client):
    old = client.lease(TTL_S)
    lock = client.lock("name", lease=old)
    assert lock.acquire()
    eventually(lambda: client._lease_stream._last_response_at)  # no renewal is on its way
    client.call(rpcs.LEASE_REVOKE, rpcs.LEASE_REVOKE.request(ID=old.id))
    with client.lease(TTL_S, id=old.id) as new:
        assert (lock.is_held, old.is_held, new.is_held) == (False, False, True)


# Shared objects.


@both_recipes
def test_second_task_with_the_same_object_is_refused(client, shared_server, recipe):
    async def scenario():
        async with shared_server.async_client() as client:
            entry = getattr(client, recipe)("name", ttl=TTL_S)
            first, second = await asyncio.gather(enter(entry), enter(entry), return_exceptions=True)
            assert (first, type(second), entry.is_held) == (True, NotHeld, True)
            await leave(entry)
            assert (await client.get(prefix("name/"))).count == 0

    run(scenario())


@both_recipes
def test_only_one_of_several_threads_with_the_same_object_enters(client, recipe):
    entry, barrier = getattr(client, recipe)("name", ttl=TTL_S), threading.Barrier(4)

    def work(_):
        barrier.wait()
        with contextlib.suppress(NotHeld):
            return enter(entry, 5)

    with ThreadPoolExecutor(4) as threads:
        assert sorted(threads.map(work, range(4)), key=bool) == [None, None, None, True]
    leave(entry)
    assert client.get(prefix("name/")).count == 0


def test_two_objects_with_the_same_lease_do_not_both_hold_the_lock(client):
    with client.lease(TTL_S) as lease:
        second = client.lock("name", lease=lease)
        with client.lock("name", lease=lease) as first:
            with pytest.raises(NotHeld, match="already with lease"):
                second.acquire()
            assert client.txn(first.condition, op.put("k", "v")).succeeded
        assert second.acquire()


def test_resigning_ends_the_campaign_of_another_thread(client):
    election = client.election("name", ttl=TTL_S)
    with client.lock("name", ttl=TTL_S), ThreadPoolExecutor() as threads:
        campaign = threads.submit(election.campaign, "value", TIMEOUT_S)
        eventually(lambda: election.key)
        election.resign()
        with pytest.raises(NotHeld):
            campaign.result()
        assert client.get(prefix("name/")).count == 1


# Keys that must not stay.


@pytest.mark.release
@both_recipes
@both_leases
def test_task_that_is_cancelled_at_any_call_leaves_no_key(client, shared_server, recipe, is_lease_given):
    """The task is cancelled before the n-th call and again at every step of the loop, until it has ended."""

    async def hold(entry):
        async with contextlib.AsyncExitStack() as stack:
            await stack.enter_async_context(entry)
            if recipe == "election":
                await enter(entry)

    async def is_cancelled_at(call_number):
        async with shared_server.async_client() as own:
            lease = await own.lease(TTL_S) if is_lease_given else None
            send, calls = own._transport.send, []

            def cancel():
                if task.cancel():
                    asyncio.get_running_loop().call_soon(cancel)

            async def counting_send(*arguments):
                calls.append(arguments)
                if len(calls) == call_number:
                    cancel()
                    await asyncio.sleep(0)
                return await send(*arguments)

            own._transport.send = counting_send
            task = asyncio.create_task(hold(getattr(own, recipe)("name", ttl=TTL_S, lease=lease)))
            await asyncio.wait([task])
        assert client.get(prefix("name/")).count == 0, f"cancelled at call {call_number}"
        return task.cancelled()

    async def scenario():
        call_number = 1
        while await is_cancelled_at(call_number):
            call_number += 1
        assert call_number > 4

    run(scenario())


def test_task_that_is_cancelled_during_its_write_ends_after_the_removal(client, shared_server, monkeypatch):
    monkeypatch.setattr(waiting_line, "REMOVAL_WAIT_S", TIMEOUT_S)

    async def scenario():
        async with shared_server.async_client() as own:
            send = own._transport.send

            async def cancel_after_the_write(endpoint, rpc, *arguments):
                response = await send(endpoint, rpc, *arguments)
                if rpc is rpcs.TXN:
                    task.cancel()
                    await own.get("k")
                return response

            own._transport.send = cancel_after_the_write
            task = asyncio.create_task(own.lock("name", ttl=TTL_S).acquire())
            await asyncio.wait([task])
            assert (task.cancelled(), client.get(prefix("name/")).count) == (True, 0)

    run(scenario())


def test_key_is_removed_when_asyncio_cancels_all_tasks_on_exit(client, shared_server):
    async def hold(held):
        async with shared_server.async_client() as own, own.lock("name", ttl=TTL_S):
            held.set()
            await asyncio.Event().wait()

    async def main():
        held = asyncio.Event()
        tasks.append(asyncio.create_task(hold(held)))
        await held.wait()

    tasks = []
    run(main())
    assert client.get(prefix("name/")).count == 0


def test_failed_release_with_a_given_lease_is_repeated(client, monkeypatch):
    send, failures = client._transport.send, [Unavailable("timed out", grpc.StatusCode.DEADLINE_EXCEEDED)]

    async def fail_once(endpoint, rpc, *arguments):
        if failures and rpc in (rpcs.TXN, rpcs.DELETE_RANGE):
            raise failures.pop()
        return await send(endpoint, rpc, *arguments)

    with client.lease(TTL_S) as lease:
        lock = client.lock("name", lease=lease)
        assert lock.acquire()
        revision = lock.revision
        monkeypatch.setattr(client._transport, "send", fail_once)
        with pytest.raises(Unavailable) as caught:
            lock.release()
        assert caught.value.maybe_applied
        assert lock.acquire(TIMEOUT_S)
        assert lock.revision > revision


# Slow and failed calls.


@pytest.mark.parametrize("failing", [rpcs.TXN, rpcs.RANGE], ids=["write", "read"])
def test_waiter_keeps_its_place_when_a_call_times_out(client, monkeypatch, failing):
    send, failures = client._transport.send, [Unavailable("timed out", grpc.StatusCode.DEADLINE_EXCEEDED)]

    async def lose_one_response(endpoint, rpc, *arguments):
        response = await send(endpoint, rpc, *arguments)
        if failures and rpc is failing:
            raise failures.pop()
        return response

    before = client.put("k", "").header.revision
    monkeypatch.setattr(client._transport, "send", lose_one_response)
    with client.lock("name", ttl=TTL_S) as lock:
        assert (lock.revision, failures) == (before + 1, [])


@both_recipes
def test_key_that_a_delayed_write_creates_after_the_release_is_removed(client, monkeypatch, recipe):
    send, delayed = client._transport.send, []

    async def delay_first(endpoint, rpc, request, *arguments):
        if rpc is rpcs.TXN and not delayed:
            delayed.append(request)
            raise Unavailable("timed out", grpc.StatusCode.DEADLINE_EXCEEDED)
        return await send(endpoint, rpc, request, *arguments)

    monkeypatch.setattr(client._transport, "send", delay_first)
    with client.lease(TTL_S) as lease:
        entry = getattr(client, recipe)("name", lease=lease)
        for _ in range(2):
            assert enter(entry, TIMEOUT_S)
            assert not client.lock("name", ttl=TTL_S).acquire(0.02)
            leave(entry)
        assert client.call(rpcs.TXN, delayed[0]).succeeded
        assert client.lock("name", ttl=TTL_S).acquire(TIMEOUT_S)


def fail_transactions(client, monkeypatch, errors):
    """Let the next transactions raise the errors in this list, for as long as it has any."""
    send = client._transport.send

    async def failing_send(endpoint, rpc, *arguments):
        if rpc is not rpcs.TXN or not errors:
            return await send(endpoint, rpc, *arguments)
        raise errors.pop(0)

    monkeypatch.setattr(client._transport, "send", failing_send)
    monkeypatch.setattr(waiting_line, "RETRY_PAUSE_S", 0)


def timed_out():
    return Unavailable("timed out", grpc.StatusCode.DEADLINE_EXCEEDED)


def test_free_lock_is_taken_without_waiting_although_two_members_fail(client, monkeypatch):
    fail_transactions(
        client, monkeypatch, [Unavailable("reset", grpc.StatusCode.UNAVAILABLE) for _ in range(2)]
    )
    assert client.lock("name", ttl=TTL_S).acquire(0)


@pytest.fixture
def guards(client, monkeypatch):
    """The coroutines that would look for delayed writes in the background. They are not started."""
    start, found = client._transport.run_in_background, []
    monkeypatch.setattr(
        client._transport,
        "run_in_background",
        lambda coroutine, name: found.append(coroutine) if name == "late-write" else start(coroutine, name),
    )
    yield found
    for coroutine in found:
        coroutine.close()


def test_lock_whose_object_was_dropped_is_not_taken_for_a_delayed_write(client, monkeypatch, guards):
    async def time_is_up(self, claim, *arguments):
        raise NotHeld("the test ends the guard")

    fail_transactions(client, monkeypatch, [timed_out()])
    with client.lease(TTL_S) as lease:
        with client.lock("name", lease=lease):
            pass
        assert client.lock("name", lease=lease).acquire(0)
        gc.collect()
        monkeypatch.setattr(lock_queue.QueueEntry, "_wait_for_event", time_is_up)
        run_sync(guards[0])
        assert client.get(prefix("name/")).count == 1


def test_one_guard_serves_all_delayed_writes_of_a_key(client, monkeypatch, guards):
    errors = []
    fail_transactions(client, monkeypatch, errors)
    with client.lease(TTL_S) as lease:
        for _ in range(3):
            errors.append(timed_out())
            with client.lock("name", lease=lease):
                pass
    assert len(guards) == 1


def test_delayed_write_gets_a_new_guard_after_the_last_has_ended(client, monkeypatch, guards):
    monkeypatch.setattr(lock_queue, "LATE_WRITE_S_MAX", 0)
    fail_transactions(client, monkeypatch, errors := [])
    with client.lease(TTL_S) as lease:
        for number in range(2):
            errors.append(timed_out())
            with client.lock("name", lease=lease):
                pass
            assert len(guards) == number + 1
            run_sync(guards[number])


def test_failed_release_is_repeated_only_while_the_lease_is_held(client, clock, monkeypatch):
    lock = client.lock("name", lease=client.lease(TTL_S))
    assert lock.acquire()
    claim = lock._claim
    clock.advance(TTL_S)
    fail_transactions(client, monkeypatch, errors := [timed_out(), timed_out()])
    with pytest.raises(NotHeld):
        lock.release()
    eventually(lambda: claim.is_removed)
    assert len(errors) == 1


def test_release_with_an_own_lease_leaves_no_work_in_the_background(client, monkeypatch):
    start = Mock(wraps=client._transport.run_in_background)
    monkeypatch.setattr(client._transport, "run_in_background", start)
    with client.lock("name", ttl=TTL_S):
        pass
    assert "unlock" not in [call.args[1] for call in start.call_args_list]


@pytest.mark.parametrize("recipe", ["lock", "semaphore", "queue"])
def test_key_whose_write_has_exceeded_the_quota_is_removed(client, monkeypatch, guards, recipe):
    """The write that exceeds the quota is applied. After it, the cluster accepts only deletions."""
    send = client._transport.send

    async def exceed_quota(endpoint, rpc, *arguments):
        response = await send(endpoint, rpc, *arguments)
        if rpc is not rpcs.TXN:
            return response
        client._transport.send = send
        client.call(rpcs.ALARM, pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, **alarm))
        raise grpc.aio.AioRpcError(
            grpc.StatusCode.RESOURCE_EXHAUSTED, None, None, "etcdserver: mvcc: database space exceeded"
        )

    alarm = {"memberID": client.get("k").header.member_id, "alarm": pb.NOSPACE}
    with client.lease(TTL_S) as lease:
        request = {
            "lock": client.lock("name", lease=lease).acquire,
            "semaphore": client.semaphore("name", 1, lease=lease).acquire,
            "queue": client.queue("name", lease=lease).get,
        }[recipe]
        client._transport.send = exceed_quota
        try:
            with pytest.raises(NoSpace):
                request()
            assert (client.get(prefix("name")).count, guards) == (0, [])
        finally:
            client.call(rpcs.ALARM, pb.AlarmRequest(action=pb.AlarmRequest.DEACTIVATE, **alarm))


def test_item_returns_although_an_overloaded_member_has_refused_its_release(client, monkeypatch):
    def overloaded():
        text = "etcdserver: too many requests"
        return grpc.aio.AioRpcError(grpc.StatusCode.RESOURCE_EXHAUSTED, None, None, text)

    with client.lease(TTL_S) as lease:
        queue = client.queue("name", lease=lease)
        queue.put("a")
        item = queue.get()
        fail_transactions(client, monkeypatch, errors := [overloaded() for _ in range(3)])
        with pytest.raises(ResourceExhausted):
            item.release()
        eventually(lambda: not errors)
        assert queue.get(TIMEOUT_S).deliveries == 2


def test_lease_is_held_although_its_grant_has_waited_for_the_cluster(client, clock, monkeypatch):
    send = client._transport.send

    async def slow_send(*arguments):
        clock.advance(TTL_S)
        return await send(*arguments)

    monkeypatch.setattr(client._transport, "send", slow_send)
    assert client.lease(TTL_S).is_held


# A frozen member. Two servers with equal contents stand for two members.


@pytest.fixture
def spare(candidate_servers):
    with candidate_servers.single() as server:
        yield server


@pytest.mark.release
def test_lease_moves_from_a_frozen_member_before_it_expires(server, spare, clock):
    with spare.client() as other:
        other.grant(TTL_S, id=7)
    settings = Settings(endpoints=(server.endpoint, spare.endpoint), keepalive_time=TTL_S)

    async def scenario():
        async with AsyncClient(settings=settings) as client:
            lease = await client.lease(TTL_S, id=7)
            await wait_until(lambda: client._lease_stream._last_response_at)
            server.pause()
            clock.advance_to_renewal(lease)
            await wait_until(lambda: client._lease_stream._sent_at)
            await wait_until(clock.advance_to_renewal(lease))
            assert (lease.is_held, client.endpoints[0]) == (True, spare.endpoint)

    run(scenario())


@pytest.mark.release
def test_watch_moves_from_a_frozen_member_after_the_keepalive_timeout(server, spare):
    endpoints = (server.endpoint, spare.endpoint)

    async def scenario():
        settings = Settings(endpoints=endpoints, keepalive_time=0.2, keepalive_timeout=0.5)
        async with AsyncClient(settings=settings) as client, client.watch("k", start_revision=1) as watch:
            server.pause()
            assert (await anext(watch)).value == b"v"

    with spare.client() as other:
        other.put("k", "v")
    run(scenario())
