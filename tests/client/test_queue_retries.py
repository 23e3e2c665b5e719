"""Work queues with items that fail: delays, dead letters, and workers of releases that know neither."""

import asyncio
import bisect
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from etcdpy.client import Client, Closed, DeadLetter, EtcdError, ResourceExhausted, Settings, prefix, rpcs
from etcdpy.client.recipes import queue_item, waiting_line, work_queue
from etcdpy.client.recipes.queue_retries import RetryPolicy
from tests.client.queue_faults import (
    TIMEOUT_S,
    TTL_S,
    both_leases,
    client,  # noqa: F401 - a fixture
    drain,
    intercept,
    lose_response,
    no_response,
    revoke_unnoticed,
)
from tests.support.waiting import eventually

pytestmark = pytest.mark.land

# ruff: noqa: F811 - the imported fixture is an argument


@pytest.fixture
def wall(monkeypatch):
    """The wall clock of the workers, which only the test moves."""
    wall = SimpleNamespace(now_s=2_000_000_000, monotonic=time.monotonic)
    wall.time_ns = lambda: wall.now_s * 10**9
    monkeypatch.setattr(queue_item, "time", wall)
    return wall


def fail(queue):
    with pytest.raises(ZeroDivisionError), queue.get(0) as item:
        raise ZeroDivisionError("no database")
    return item


@pytest.mark.release
@both_leases
def test_failing_item_waits_ever_longer_while_others_go_on(client, wall, is_lease_given):
    lease = client.lease(TTL_S) if is_lease_given else None
    queue = client.queue("q", ttl=TTL_S, lease=lease, retry_delay=100, max_deliveries=4)
    queue.put("bad")
    for delay_s in (100, 200, 400):
        assert fail(queue).value == b"bad"
        wall.now_s += delay_s - 1
        queue.put("good")
        assert (drain(queue), queue.size(), queue.dead_letters()) == ([b"good"], 1, [])
        wall.now_s += 1
    item = fail(queue)
    assert queue.dead_letters() == [DeadLetter(item.id, b"bad", 4, "ZeroDivisionError: no database")]
    assert (drain(queue), queue.size(), client.get(prefix("q.queue/slots/")).count) == ([], 0, 0)


def test_finished_item_leaves_no_lease_of_a_delay(client):
    queue = client.queue("q", lease=client.lease(TTL_S), retry_delay=100)
    queue.put("good")
    before = set(client.leases())
    queue.get(0).done()
    assert set(client.leases()) <= before


def test_delays_have_a_limit():
    assert [RetryPolicy(0.5).delay_s(count) for count in (1, 3, 14, 10**6)] == [0.5, 2, 3600, 3600]
    assert RetryPolicy(86_400).delay_s(5) == 86_400


def test_waiting_worker_gets_an_item_when_its_delay_ends(client, monkeypatch):
    """Neither the end of the delay's lease nor a periodic read wakes it."""
    monkeypatch.setattr(waiting_line, "RECHECK_S", TTL_S)
    grant = client._grant
    monkeypatch.setattr(client, "_grant", lambda _, id, **options: grant(TTL_S, id, **options))
    queue = client.queue("q", retry_delay=0.1)
    queue.put("a")
    queue.get().release()
    assert queue.get(TIMEOUT_S).deliveries == 2


def test_dead_letters_are_listed_retried_and_deleted(client, monkeypatch):
    monkeypatch.setattr(work_queue, "_PAGE_LETTERS", 2)
    queue, values = client.queue("q", max_deliveries=1), [b"a\nb", b"", b"\xff"]
    queue.put_many(values)
    for _ in values:
        fail(queue)
    queue.put_many(["later", "last"])
    queue.get().done()
    first, second, third = queue.dead_letters()
    assert [first.value, second.value, third.value] == values
    assert [queue.retry_dead_letter(first), queue.retry_dead_letter(first.id)] == [True, False]
    assert [queue.delete_dead_letter(second.id), queue.delete_dead_letter(second)] == [True, False]
    with queue.get(0) as item:
        assert (item.id, item.value, item.deliveries) == (first.id, b"a\nb", 1)
    assert (drain(queue), queue.dead_letters()) == ([b"last"], [third])


def test_item_that_kills_its_workers_becomes_a_dead_letter(client):
    queue = client.queue("q", ttl=TTL_S, retry_delay=100, max_deliveries=2)
    queue.put_many(["poison", "good"])
    for _ in range(2):
        item = queue.get(0)
        revoke_unnoticed(client, item._claim.lease.id)
    assert (drain(queue), queue.dead_letters()) == ([b"good"], [DeadLetter(item.id, b"poison", 2, "")])


@pytest.mark.release
@pytest.mark.parametrize("end", ["exception", "crash"])
def test_largest_items_become_dead_letters_that_can_be_retried(either_servers, end):
    with either_servers.single("--max-request-bytes=4000") as server, server.client() as client:
        queue = client.queue("q", ttl=TTL_S, max_deliveries=1)

        def is_refused(size):
            try:
                client.queue("p").put(b"x" * size)
            except EtcdError:
                return True
            return False

        largest = bisect.bisect_left(range(4000), True, key=is_refused) - 3  # request ids vary in length
        values = [b"x" * (largest - less) for less in (0, 2000, 50, 100, 150, 200, 250, 1100, 1200)]
        for value in values:
            queue.put(value)
            if end == "crash":
                revoke_unnoticed(client, queue.get(0)._claim.lease.id)
            else:
                fail(queue)
        queue.put("good")
        assert (drain(queue), drain(client.queue("q")), queue.size()) == ([b"good"], [], 0)
        letters = queue.dead_letters()
        error = "" if end == "crash" else "ZeroDivisionError: no database"
        assert [(one.value, one.deliveries, one.error) for one in letters] == [
            (one, 1, error) for one in values
        ]
        assert [queue.delete_dead_letter(letters[0]) for _ in range(2)] == [True, False]
        assert [queue.retry_dead_letter(one) for one in letters] == [False] + [True] * (len(values) - 1)
        assert (queue.size(), drain(queue), queue.dead_letters()) == (len(values) - 1, values[1:], [])
        assert client.get(prefix("q.queue/slots/")).count == 0


def test_worker_buries_an_item_that_is_larger_than_its_own_requests(client, either_server):
    """Meanwhile another worker has read that the item is free. It must not take the dead letter."""
    queue = client.queue("q", ttl=TTL_S)
    queue.put(b"x" * 3000)
    with Client(either_server.endpoint, settings=Settings(max_request_bytes=2000)) as small:
        limited = small.queue("q", ttl=TTL_S, max_deliveries=1)
        revoke_unnoticed(client, limited.get(0)._claim.lease.id)

        def bury_first(send):
            assert drain(limited) == []
            return send()

        intercept(client, b"/owner", bury_first)
        assert drain(queue) == []
    assert ([len(one.value) for one in queue.dead_letters()], queue.size()) == ([3000], 0)
    client.delete(prefix("q.queue/items/"))
    assert queue.size() == 0


def test_item_that_a_worker_cannot_receive_counts_as_failed(client, either_server):
    queue = client.queue("q", ttl=TTL_S, max_deliveries=1)
    queue.put_many([b"c" * 3000, b"d" * 3000, b"e" * 3000, "good"])
    revoke_unnoticed(client, queue.get(0)._claim.lease.id)  # the first item has no delivery left
    with Client(either_server.endpoint, settings=Settings(max_message_bytes=2000)) as small:
        for policy in ({"max_deliveries": 1}, {"retry_delay": 0}, {"retry_delay": 3600}):
            with pytest.raises(ResourceExhausted, match=r"the item .* exceeds `max_message_bytes`"):
                small.queue("q", ttl=TTL_S, **policy).get(0)
        assert drain(small.queue("q", ttl=TTL_S)) == [b"good"]
    crashed, refused = queue.dead_letters()
    assert (crashed.value, refused.value, refused.deliveries) == (b"c" * 3000, b"d" * 3000, 1)
    assert "max_message_bytes" in refused.error
    assert queue.retry_dead_letter(refused)
    assert (drain(queue), queue.size()) == ([b"d" * 3000], 1)  # the third item is delayed


def test_former_worker_cannot_bury_an_item(client):
    queue = client.queue("q", ttl=TTL_S, max_deliveries=1)
    queue.put("a")
    former = queue.get()
    eventually(lambda: client._lease_stream._last_response_at)  # a later renewal would reveal the loss
    revoke_unnoticed(client, former._claim.lease.id)
    item = client.queue("q", ttl=TTL_S).get(0)
    former.release()
    assert (queue.dead_letters(), queue.size()) == ([], 1)
    item.done()


@both_leases
def test_second_copy_of_a_burial_does_nothing(client, is_lease_given):
    queue = client.queue("q", lease=client.lease(TTL_S) if is_lease_given else None, max_deliveries=1)
    queue.put("a")

    def bury_and_retry(send):
        send()
        assert queue.retry_dead_letter(*queue.dead_letters())
        raise no_response()

    intercept(client, b"/dead/", bury_and_retry)
    fail(queue)
    assert (queue.dead_letters(), drain(queue)) == ([], [b"a"])


@pytest.mark.parametrize("handle", [lose_response, lambda _: lose_response(list)], ids=["applied", "lost"])
def test_delay_survives_a_request_without_a_response(client, handle):
    queue = client.queue("q", retry_delay=TTL_S)
    queue.put("a")
    intercept(client, b"/delay", handle)
    fail(queue)
    assert (drain(queue), queue.size()) == ([], 1)


def test_item_that_is_retried_between_the_reads_of_a_worker_is_not_passed_over(client, monkeypatch):
    queue = client.queue("q", ttl=TTL_S, max_deliveries=1)
    queue.put_many(["a", "b"])
    held, send = queue.get(), client._transport.send

    async def retry_before_the_search(endpoint, rpc, request, *arguments):
        if rpc is rpcs.RANGE and b"/items/" in request.key:
            client._transport.send = send
            held.release()
            assert queue.retry_dead_letter(held.id)
        return await send(endpoint, rpc, request, *arguments)

    client._transport.send = retry_before_the_search
    assert drain(queue) == [b"a", b"b"]


def test_deliveries_to_workers_without_retries_do_not_count(client, wall):
    plain, queue = client.queue("q", retry_delay=0), client.queue("q", retry_delay=100, max_deliveries=2)
    queue.put_many(["a", "b"])
    fail(queue)
    wall.now_s += 100
    plain.get(0).done()  # the record of its attempts stays in the slot that the next item gets
    for _ in range(3):
        fail(plain)
    assert fail(queue).deliveries == 4
    wall.now_s += 100
    fail(queue)
    assert [(one.value, one.deliveries) for one in queue.dead_letters()] == [(b"b", 5)]
    assert client.get(prefix("q.queue/attempts/")).count == 0


@pytest.mark.release
@both_leases
@pytest.mark.parametrize("cause", ["close", "interrupt"])
def test_item_that_no_program_has_seen_does_not_become_a_dead_letter(
    client, either_server, monkeypatch, is_lease_given, cause
):
    monkeypatch.setattr(waiting_line, "REMOVAL_WAIT_S", TIMEOUT_S)
    queue = client.queue("q", max_deliveries=1)
    queue.put("a")
    with either_server.client() as own:

        def end_get(send):
            response = send()
            if cause == "interrupt":
                raise KeyboardInterrupt
            own.close()
            return response

        intercept(own, b"/owner", end_get)
        lease = own.lease(TTL_S) if is_lease_given else None
        with pytest.raises(Closed if cause == "close" else KeyboardInterrupt):
            own.queue("q", ttl=TTL_S, lease=lease, max_deliveries=1).get()
    assert (drain(queue), queue.dead_letters()) == ([b"a"], [])


def test_cancelled_task_delays_its_item(client, either_server, monkeypatch):
    monkeypatch.setattr(waiting_line, "REMOVAL_WAIT_S", TIMEOUT_S)

    async def main():
        async with either_server.async_client() as own:
            queue = own.queue("q", retry_delay=TTL_S)
            await queue.put("a")
            with pytest.raises(TimeoutError):
                async with queue.get(), asyncio.timeout(0):
                    await asyncio.Future()
            return await queue.dead_letters()

    assert (asyncio.run(main()), drain(client.queue("q")), client.queue("q").size()) == ([], [], 1)


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"retry_delay": -1}, ValueError),
        ({"retry_delay": float("inf")}, ValueError),
        ({"retry_delay": True}, ValueError),
        ({"retry_delay": "1"}, TypeError),
        ({"max_deliveries": 0}, ValueError),
        ({"max_deliveries": 2.5}, TypeError),
        ({"max_deliveries": True}, TypeError),
    ],
)
def test_wrong_options_fail_at_the_call(client, options, error):
    with pytest.raises(error, match=next(iter(options))):
        client.queue("q", **options)


# Workers that do not wait.


def test_ready_item_is_taken_although_a_dead_worker_is_first_in_the_line(client):
    queue = client.queue("q")
    client.put("q.queue/line/dead", "", lease=client.grant(TTL_S))
    queue.put_many(["a", "b"])
    assert (queue.get(0.01).value, drain(queue)) == (b"a", [b"b"])


def test_competing_workers_time_out_only_when_no_item_is_ready(client):
    queue, start = client.queue("q", lease=client.lease(TTL_S)), threading.Barrier(4)
    queue.put_many(map(str, range(20)))

    def work(_):
        start.wait()
        return drain(queue), queue.size()

    with ThreadPoolExecutor(4) as threads:
        taken, left = zip(*threads.map(work, range(4)), strict=True)
    assert sorted(int(value) for values in taken for value in values) == list(range(20))
    assert max(left) < 4  # those that the others hold
