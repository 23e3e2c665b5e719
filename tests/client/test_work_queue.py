"""Work queues: order, returned items, fencing, requests without a response, and cancellation."""

import asyncio
import itertools
from concurrent.futures import ThreadPoolExecutor

import pytest

from etcdpy.client import (
    Conflict,
    DeadlineExceeded,
    EtcdError,
    InvalidArgument,
    NotHeld,
    compare,
    op,
    prefix,
    rpcs,
)
from etcdpy.client.transport import async_transport
from tests.client import queue_faults
from tests.client.queue_faults import (
    TIMEOUT_S,
    TTL_S,
    both_leases,
    drain,
    intercept,
    lose_response,
    no_response,
    revoke_unnoticed,
)
from tests.support.tiers import sized
from tests.support.waiting import eventually

pytestmark = pytest.mark.land

client = queue_faults.client


@pytest.fixture
def queue(client):
    return client.queue("q", ttl=TTL_S, retry_delay=0)


# Delivery.


@pytest.mark.release
@both_leases
def test_items_come_in_order_and_return_to_the_front(client, is_lease_given):
    queue = client.queue("q", ttl=TTL_S, lease=client.lease(TTL_S) if is_lease_given else None, retry_delay=0)
    queue.put("a")
    queue.put_many(["b", "", b"\xff"])
    first, second = queue.get(), queue.get()
    assert (first.value, second.value, queue.size()) == (b"a", b"b", 4)
    with pytest.raises(ZeroDivisionError), second:
        raise ZeroDivisionError
    first.release()
    assert not first.is_held
    with queue.get() as again:
        assert (again.id, again.deliveries, again.is_held) == (first.id, 2, True)
        assert again.revision > first.revision
        assert not client.txn(first.condition, op.put("k", "")).succeeded
    assert drain(queue) == [b"b", b"", b"\xff"]
    assert [kv.key for kv in client.get(prefix("q")) if b"/added/" not in kv.key] == [b"q.queue/cursor"]


def test_former_worker_can_neither_finish_nor_write(client, queue):
    queue.put("a")
    former = queue.get()
    eventually(lambda: client._lease_stream._last_response_at)  # a later renewal would reveal the loss
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(queue.get, TIMEOUT_S)
        revoke_unnoticed(client, former._claim.lease.id)
        item = waiting.result()
    assert not client.txn(former.condition, op.put("result", "former")).succeeded
    with pytest.raises(NotHeld) as caught:
        former.done(op.put("result", "former"))
    assert (caught.value.maybe_applied, former.is_held, client.get("result").kv) == (False, False, None)
    item.done(op.put("result", "second"))
    assert (client.get("result").value, queue.size()) == (b"second", 0)


def test_block_that_has_lost_its_item_raises(queue, clock):
    queue.put("a")
    with pytest.raises(DeadlineExceeded), queue.get():
        clock.advance(TTL_S)
    assert queue.size() == 1


def test_block_does_not_finish_an_item_whose_done_has_failed(client, queue):
    queue.put("a")
    with queue.get() as item:
        with pytest.raises(Conflict):
            item.done(op.put("k", ""), when=compare.exists("missing"))
        with pytest.raises(InvalidArgument):
            item.done([op.put("k", ""), op.put("k", "")])
        assert item.is_held
    assert (client.get("k").kv, drain(queue)) == (None, [b"a"])


def test_waiting_workers_are_served_in_order(client, queue):
    with ThreadPoolExecutor(3) as threads:
        waiting = []
        for _ in range(3):
            waiting.append(threads.submit(queue.get, TIMEOUT_S))
            eventually(lambda: client.get(prefix("q.queue/line/")).count == len(waiting))
        with pytest.raises(TimeoutError, match="no item"):
            queue.get(0.01)
        queue.put_many(["a", "b", "c"])
        assert [one.result().value for one in waiting] == [b"a", b"b", b"c"]


def test_later_holder_has_the_higher_revision_although_it_has_waited_longer(client, queue, either_server):
    revisions = []

    def overtake(send):
        with either_server.client() as other:
            item = other.queue("q", ttl=TTL_S).get(0)
            revisions.append(item.revision)
            item.release()
        return send()

    queue.put("a")
    intercept(client, b"/owner", overtake)
    with queue.get(TIMEOUT_S) as item:
        assert item.revision > revisions[0]


def test_idle_worker_watches_instead_of_polling(client, queue, monkeypatch):
    watch = client._watch

    def put_and_watch(*arguments, **options):
        queue.put("a")
        return watch(*arguments, **options)

    monkeypatch.setattr(client, "_watch", put_and_watch)
    assert queue.get(TIMEOUT_S).value == b"a"


def test_async_block_finishes_its_item_unless_it_raises(either_server, queue):
    async def main():
        async with either_server.async_client() as own:
            with pytest.raises(ZeroDivisionError):
                async with own.queue("q", retry_delay=0).get():
                    raise ZeroDivisionError
            async with own.queue("q").get(0) as item:
                return item.value, item.deliveries

    queue.put_many(["a", "b"])
    assert asyncio.run(asyncio.wait_for(main(), TIMEOUT_S)) == (b"a", 2)
    assert drain(queue) == [b"b"]


def test_empty_batch_writes_nothing(client, queue):
    queue.put_many([])
    assert client.get(prefix("")).count == 0


def test_similar_names_do_not_mix(client):
    names = ["q", "q/items", "q.queue", "qq", "q/"]
    for name in names:
        client.queue(name).put(name)
    assert client.lock("q.").acquire(0)
    assert client.semaphore("q", 1).acquire(0)
    assert [drain(client.queue(name)) for name in names] == [[name.encode()] for name in names]


def test_recipes_stay_inside_a_namespace(client):
    lease = client.lease(TTL_S)
    one, other = client.namespace("one/"), client.namespace("other/")
    queue = one.queue("q", lease=lease)
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(queue.get, TIMEOUT_S)
        eventually(lambda: client.get(prefix("one/q.queue/line/")).count)
        other.queue("q").put("foreign")
        queue.put_many(["a", "b"])
        waiting.result().done(op.put("result", "a"))
        with one.semaphore("s", 1, lease=lease) as holder, other.semaphore("s", 1, lease=lease):
            waiter = one.semaphore("s", 1)
            waiting = threads.submit(waiter.acquire, TIMEOUT_S)
            eventually(lambda: waiter._claim.watch)
            assert one.txn(holder.condition, op.put("guarded", "")).succeeded
        assert waiting.result()
    assert (client.get("one/result").value, drain(client.queue("one/q"))) == (b"a", [b"b"])
    assert {kv.key.partition(b"/")[0] for kv in client.get(prefix(""))} == {b"one", b"other"}


def test_item_that_was_deleted_by_hand_is_skipped(client, queue):
    queue.put_many(["a", "b"])
    item = queue.get()
    item.release()
    client.delete(item.key)
    assert drain(queue) == [b"b"]


# Slow and repeated requests.


@pytest.mark.parametrize("moment", ["after the next item is done", "while a worker takes the next item"])
def test_slow_put_is_not_passed_over(client, queue, moment):
    delivered = []

    def overtake(send):
        client.put("k", "")  # the next id has a higher revision
        queue.put("quick")
        if moment == "while a worker takes the next item":
            intercept(client, b"/owner", lambda take: send() and take())
        delivered.extend(drain(queue))
        return send()

    intercept(client, b"/added/", overtake)
    queue.put("slow")
    assert sorted(delivered + drain(queue)) == [b"quick", b"slow"]


def test_put_without_a_response_adds_its_item_once(client, queue):
    delivered, requests = [], []

    def deliver_and_lose_response(send):
        requests.append(send)
        send()
        delivered.extend(drain(queue))
        raise no_response()

    intercept(client, b"/added/", deliver_and_lose_response)
    queue.put("a")
    requests[0]()
    assert (delivered, queue.size()) == ([b"a"], 0)


def test_put_survives_the_end_of_the_receipts_unless_it_needs_one(client, queue):
    def end_receipts():
        revoke_unnoticed(client, client._lease_stream.receipts.id)

    queue.put("a")
    end_receipts()
    queue.put("b")
    intercept(client, b"/added/", lambda send: lose_response(lambda: (send(), end_receipts())))
    with pytest.raises(EtcdError) as caught:
        queue.put("c")
    assert (caught.value.maybe_applied, drain(queue)) == (True, [b"a", b"b", b"c"])


@both_leases
def test_get_and_done_without_a_response_take_effect_once(client, is_lease_given):
    queue = client.queue("q", ttl=TTL_S, lease=client.lease(TTL_S) if is_lease_given else None, retry_delay=0)
    queue.put_many(["a", "b"])
    intercept(client, b"/owner", lose_response)
    item = queue.get()
    intercept(client, b"result", lose_response)
    item.done(op.put("result", item.value))
    result = client.get("result").kv
    assert (item.deliveries, result.value, result.version, drain(queue)) == (1, b"a", 1, [b"b"])
    with pytest.raises(NotHeld) as caught:
        item.done()
    assert not caught.value.maybe_applied


def test_done_says_when_its_outcome_is_unknown(client, queue, clock):
    queue.put("a")
    item = queue.get()
    intercept(client, b"/owner", lambda send: lose_response(lambda: (send(), clock.advance(TTL_S))))
    with pytest.raises(DeadlineExceeded) as caught:
        item.done()
    assert caught.value.maybe_applied


@pytest.mark.release
@both_leases
def test_task_that_is_cancelled_at_any_call_keeps_no_item(client, either_server, monkeypatch, is_lease_given):
    monkeypatch.setattr(async_transport, "SHIELDED_WAIT_S", TIMEOUT_S)

    async def work(queue):
        async with queue.get() as item:
            await item.done(op.put("result", item.value))

    async def is_cancelled_at(call_number):
        async with either_server.async_client() as own:
            lease = await own.lease(TTL_S) if is_lease_given else None
            send, calls = own._transport.send, itertools.count(1)

            def cancel():
                if task.cancel():
                    asyncio.get_running_loop().call_soon(cancel)

            async def cancelling_send(*arguments):
                response = await send(*arguments)
                if next(calls) == call_number:
                    cancel()
                    await asyncio.sleep(0)
                return response

            own._transport.send = cancelling_send
            task = asyncio.create_task(work(own.queue("q", ttl=TTL_S, lease=lease)))
            await asyncio.wait([task])
        return task.cancelled()

    queue = client.queue("q", lease=client.lease(TTL_S))
    for call_number in itertools.count(1):
        queue.put("a")
        is_cancelled = asyncio.run(asyncio.wait_for(is_cancelled_at(call_number), TIMEOUT_S))
        assert client.delete("result").deleted + len(drain(queue)) == 1, f"cancelled at call {call_number}"
        if not is_cancelled:
            break
    assert call_number > 6


def test_get_can_run_as_a_task(either_server, client):
    async def main():
        async with either_server.async_client() as own:
            queue = own.queue("q", ttl=TTL_S)
            cancelled = asyncio.create_task(queue.get())
            cancelled.cancel()
            waiting = asyncio.create_task(queue.get())
            await queue.put("a")
            async with await waiting as item:
                return item.value, cancelled.cancelled()

    assert asyncio.run(asyncio.wait_for(main(), TIMEOUT_S)) == (b"a", True)


# Size.


def test_long_queue_is_read_only_near_the_cursor(client):
    queue, count = client.queue("q", lease=client.lease(TTL_S)), sized(2_000, 100_000)
    for start in range(0, count, 100):
        queue.put_many(str(number) for number in range(start, start + 100))
    assert queue.size() == count
    kept = queue.get()
    send, searches = client._transport.send, []

    async def recording_send(endpoint, rpc, request, *arguments):
        response = await send(endpoint, rpc, request, *arguments)
        if rpc is rpcs.RANGE and b"/items/" in request.key:
            searches.append((request.key, response.count, len(response.kvs)))
        return response

    client._transport.send = recording_send
    previous = kept
    for number in range(1, sized(5, 500)):
        with queue.get() as item:
            assert item.value == b"%d" % number
        ((start, counted, returned),) = searches
        assert (start, counted <= 1600, returned <= 2) == (previous.key, True, True)
        previous = item
        searches.clear()


@pytest.mark.parametrize(
    ("call", "error", "text"),
    [
        (lambda client: client.queue(""), ValueError, "empty"),
        (lambda client: client.queue("q.queue/items"), ValueError, "reserved"),
        (lambda client: client.queue("q", ttl="5"), TypeError, "`ttl`"),
        (lambda client: client.queue("q").put_many("abc"), TypeError, "use `put`"),
        (lambda client: client.queue("q").put_many(["a"] * 101), ValueError, "at most 100"),
        (lambda client: client.queue("q").get("1"), TypeError, "`timeout`"),
    ],
)
def test_wrong_arguments_fail_at_the_call(client, call, error, text):
    with pytest.raises(error, match=text):
        call(client)
    assert client.get(prefix("")).count == 0


@pytest.mark.parametrize("is_response_lost", [False, True])
def test_key_in_the_line_is_reused_unless_a_delayed_write_may_create_it(client, queue, is_response_lost):
    queue.put_many(["a", "b"])
    with client.watch(prefix("q.queue/line/"), only="put") as watch:
        if is_response_lost:
            intercept(client, b"/line/", lose_response)
        assert drain(queue) == [b"a", b"b"]
        first, second = itertools.islice(watch, 2)
    assert (first.kv.key != second.kv.key) == is_response_lost
