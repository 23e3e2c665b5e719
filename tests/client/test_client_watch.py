"""Watches through both clients, on etcd and etcdpy."""

import asyncio
import threading
from typing import TYPE_CHECKING

import pytest

from etcdpy.client import (
    AsyncClient,
    Client,
    Closed,
    CompactedError,
    InvalidArgument,
    NotSent,
    WatchEnded,
    between,
    op,
    prefix,
)

if TYPE_CHECKING:
    from collections.abc import Iterator

    from etcdpy.testing.servers import Etcd

TIMEOUT_S = 60.0


@pytest.fixture
def sync_client(either_server: Etcd) -> Iterator[Client]:
    with Client(either_server.endpoint) as client:
        client.delete(prefix(""))
        yield client


def test_events_arrive_in_order_with_previous_values(sync_client: Client) -> None:
    with sync_client.watch(prefix("w/"), prev_kv=True) as watch:
        sync_client.put("w/1", "a")
        sync_client.put("other", "b")
        sync_client.put("w/1", "c")
        sync_client.delete("w/1")
        events = [next(watch) for _ in range(3)]
    assert [(one.type, one.key, one.value) for one in events] == [
        ("put", b"w/1", b"a"),
        ("put", b"w/1", b"c"),
        ("delete", b"w/1", b""),
    ]
    assert [one.prev_kv.value if one.prev_kv else None for one in events] == [None, b"a", b"c"]
    assert not watch.is_open
    assert list(watch) == []


def test_watch_from_an_old_revision_continues_with_new_events(sync_client: Client) -> None:
    first = sync_client.put("k", "1").header.revision
    sync_client.put("k", "2")
    with sync_client.watch("k", start_revision=first) as watch:
        assert [next(watch).value, next(watch).value] == [b"1", b"2"]
        assert watch.revision == first + 1
        sync_client.put("k", "3")
        assert next(watch).value == b"3"


@pytest.mark.parametrize("count", range(6))
def test_resumed_watch_loses_nothing_wherever_the_first_one_stops(sync_client: Client, count: int) -> None:
    start = sync_client.put("k/0", "").header.revision
    sync_client.txn((), [op.put(f"k/{number}", "") for number in (1, 2, 3)])
    sync_client.put("k/4", "")
    sync_client.put("k/5", "")
    with sync_client.watch(prefix("k/"), start_revision=start) as watch:
        assert [next(watch).key for _ in range(count)] == [b"k/%d" % number for number in range(count)]
    assert watch.resume_revision == watch.revision + 1
    with sync_client.watch(prefix("k/"), start_revision=watch.resume_revision) as resumed:
        assert next(resumed).key == b"k/%d" % (1 if count in (2, 3) else count)


def test_batch_has_the_events_that_an_iteration_has_left(sync_client: Client) -> None:
    with sync_client.watch(prefix("k/")) as watch:
        revision = sync_client.txn((), [op.put(f"k/{number}", "") for number in range(3)]).header.revision
        assert next(watch).key == b"k/0"
        assert [one.key for one in watch.next_batch(TIMEOUT_S).events] == [b"k/1", b"k/2"]
        assert watch.resume_revision == revision + 1


def test_events_of_a_txn_are_one_batch(sync_client: Client) -> None:
    with sync_client.watch(prefix("")) as watch:
        result = sync_client.txn((), [op.put("a", "1"), op.put("b", "2"), op.delete("none")])
        batch = watch.next_batch(TIMEOUT_S)
        assert batch.revision == result.header.revision
        assert [one.key for one in batch.events] == [b"a", b"b"]


def test_watch_can_be_limited_to_puts_or_deletions(sync_client: Client) -> None:
    with sync_client.watch("k", only="put") as puts, sync_client.watch("k", only="delete") as deletions:
        sync_client.put("k", "1")
        sync_client.delete("k")
        sync_client.put("k", "2")
        assert [next(puts).value for _ in range(2)] == [b"1", b"2"]
        assert next(deletions).type == "delete"


def test_requested_progress_is_a_batch_without_events(sync_client: Client) -> None:
    with sync_client.watch("k") as watch:
        revision = sync_client.put("other", "1").header.revision
        watch.request_progress()
        batch = watch.next_batch(TIMEOUT_S)
        assert (batch.revision, batch.events) == (revision, [])
        # Older servers can send this notification before events, so a resumed watch must not rely on it.
        assert (watch.revision, watch.resume_revision) == (revision, revision)


def test_watch_from_a_compacted_revision_fails(sync_client: Client) -> None:
    first = sync_client.put("k", "1").header.revision
    last = sync_client.put("k", "2").header.revision
    sync_client.compact(last)
    watch = sync_client.watch("k", start_revision=first)
    with pytest.raises(CompactedError) as caught:
        next(watch)
    assert caught.value.compact_revision == last


def test_waiting_for_events_times_out(sync_client: Client) -> None:
    with sync_client.watch("k") as watch, pytest.raises(TimeoutError):
        watch.next_batch(0.05)


def test_watch_of_an_empty_range_ends(sync_client: Client) -> None:
    with pytest.raises(WatchEnded), sync_client.watch(between("b", "a")) as watch:
        watch.next_batch(TIMEOUT_S)


def test_many_watches_share_one_stream(sync_client: Client) -> None:
    watches = [sync_client.watch(f"k{number}") for number in range(50)]
    sync_client.txn((), [op.put(f"k{number}", str(number)) for number in range(50)])
    assert [next(watch).value for watch in watches] == [b"%d" % number for number in range(50)]
    for watch in watches:
        watch.close()
    # The stream is closed with its last watch. The next watch opens a new one.
    with sync_client.watch("k") as watch:
        sync_client.put("k", "1")
        assert next(watch).value == b"1"


def test_large_responses_are_complete(sync_client: Client) -> None:
    first = sync_client.put("big", bytes(1_000_000)).header.revision
    for _ in range(3):
        sync_client.put("big", bytes(1_000_000))
    with sync_client.watch("big", start_revision=first) as watch:
        assert [len(next(watch).value) for _ in range(4)] == [1_000_000] * 4


def test_closing_a_watch_ends_its_iteration(sync_client: Client) -> None:
    watch = sync_client.watch("k")
    threading.Timer(0.05, watch.close).start()
    assert list(watch) == []


def test_closing_the_client_interrupts_its_watches(either_server: Etcd) -> None:
    client = Client(either_server.endpoint)
    watch = client.watch("k")
    threading.Timer(0.05, client.close).start()
    with pytest.raises(Closed):
        next(watch)


def test_watch_without_a_reachable_endpoint_fails() -> None:
    with Client("127.0.0.1:1", timeout=0.3) as client, pytest.raises(NotSent):
        client.watch("k")


def test_async_watches_deliver_events_and_progress(either_server: Etcd) -> None:
    async def scenario() -> None:
        async with AsyncClient(either_server.endpoint) as client:
            await client.delete(prefix(""))
            async with client.watch(prefix("w/")) as watch, client.watch("other") as other:
                await client.put("w/1", "a")
                await client.put("other", "b")
                assert (await anext(watch)).value == b"a"
                assert (await other.next_batch(TIMEOUT_S)).events[0].value == b"b"
                with pytest.raises(TimeoutError):
                    await watch.next_batch(0.05)
                watch.request_progress()
                assert (await watch.next_batch(TIMEOUT_S)).events == []
            assert not watch.is_open
            watch = await client.watch("k")
            asyncio.get_running_loop().call_later(0.05, lambda: asyncio.ensure_future(watch.close()))
            assert [event async for event in watch] == []

    asyncio.run(asyncio.wait_for(scenario(), 30))


def test_other_calls_can_fail_while_a_watch_is_open(sync_client: Client) -> None:
    with sync_client.watch("k"), pytest.raises(InvalidArgument):
        sync_client.put("", "x")
