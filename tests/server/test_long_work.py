"""Long work and work that many clients request at once: hashes, snapshots, slow reads."""

from __future__ import annotations

import asyncio
import gc
from typing import TYPE_CHECKING, Any

import pytest

from etcdpy import embed
from etcdpy.client import AsyncClient
from etcdpy.mvcc import Compacted, Store
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.background.compaction import COMPACTION_HOLD_S_MAX
from etcdpy.server.errors import TooManyRequests
from etcdpy.server.snapshots import SNAPSHOT_FILES_MAX, SnapshotExpired, SnapshotReader, SnapshotWriter
from tests.support.waiting import wait_until
from tests.support.worker import ImmediateWorker

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    from etcdpy.embed import Server

    Test = Callable[[Server, AsyncClient], Coroutine[Any, Any, None]]


def with_member(test: Test) -> Callable[[], None]:
    """Run the test with a member in this process and a client."""

    async def scenario() -> None:
        async with (
            asyncio.timeout(60),
            embed.member() as server,
            AsyncClient(server.client_urls[0].removeprefix("http://")) as client,
        ):
            await test(server, client)

    return lambda: asyncio.run(scenario())


def result_of(call: Callable[[Callable[[Any, Exception | None], None]], None]) -> asyncio.Future[Any]:
    """Return a future with the result of a function that calls `done(result, error)`."""
    future: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
    call(lambda result, error: future.set_result(result) if error is None else future.set_exception(error))
    return future


def open_snapshots(server: Server, count: int) -> list[asyncio.Future[SnapshotReader]]:
    return [result_of(server.api.open_snapshot) for _ in range(count)]


def written_snapshots(server: Server) -> int:
    return server.member.state.backend.metrics.snapshots_s.count


@with_member
async def test_hashing_leaves_no_open_readers(server: Server, client: AsyncClient) -> None:
    gc.disable()
    try:
        for number in range(300):
            await client.put("key", str(number))
            await result_of(lambda done: server.api.hash_kv(0, done))
            await result_of(server.api.hash)
    finally:
        gc.enable()
    readers = server.member.state.backend.open_readers
    assert readers == 1


@with_member
async def test_concurrent_hash_requests_have_the_same_result(server: Server, client: AsyncClient) -> None:
    for number in range(200):
        await client.put(str(number), "value")
    hashes = await asyncio.gather(*(result_of(lambda done: server.api.hash_kv(0, done)) for _ in range(500)))
    assert len(set(hashes)) == 1
    assert hashes[0].revision == server.member.state.store.revision


@with_member
async def test_a_thousand_snapshot_requests_write_at_most_two_files(
    server: Server, client: AsyncClient
) -> None:
    await client.put("key", "value")
    before = written_snapshots(server)
    files = await asyncio.gather(*open_snapshots(server, 1000))
    assert written_snapshots(server) - before <= 2
    contents = {files[0].read(1 << 20), files[-1].read(1 << 20)}
    for file in files:
        assert file.read(1 << 20) in contents or file in (files[0], files[-1])
        file.close()


@with_member
async def test_an_idle_snapshot_is_removed_for_a_new_one(server: Server, client: AsyncClient) -> None:
    kept = []
    for number in range(SNAPSHOT_FILES_MAX):
        await client.put("key", str(number))
        kept += await asyncio.gather(*open_snapshots(server, 1))
    with pytest.raises(TooManyRequests):
        await open_snapshots(server, 1)[0]
    clock = server.member.clock
    server.member.clock = lambda: clock() + 60
    kept[0].read(10)
    (fresh,) = await asyncio.gather(*open_snapshots(server, 1))
    assert kept[0].read(10)
    with pytest.raises(SnapshotExpired):
        kept[1].read(10)
    for file in (*kept, fresh):
        file.close()


@with_member
async def test_snapshots_for_followers_are_not_limited_and_do_not_count_for_clients(
    server: Server, client: AsyncClient
) -> None:
    maker = SnapshotWriter(server.member, server.config.data_dir, ImmediateWorker())

    async def snapshot(*, is_for_follower: bool) -> SnapshotReader:
        await client.put("key", "another state")
        file = await result_of(lambda done: maker.make(done, is_for_follower=is_for_follower))
        assert isinstance(file, SnapshotReader)
        return file

    files = [await snapshot(is_for_follower=False) for _ in range(SNAPSHOT_FILES_MAX)]
    files += [await snapshot(is_for_follower=True) for _ in range(2 * SNAPSHOT_FILES_MAX)]
    with pytest.raises(TooManyRequests):
        await snapshot(is_for_follower=False)
    for file in files:
        assert len(file.read(file.size_bytes)) == file.size_bytes
        file.close()
    (await snapshot(is_for_follower=False)).close()


@with_member
async def test_a_compaction_waits_for_a_read_for_a_limited_time(server: Server, client: AsyncClient) -> None:
    for number in range(100):
        await client.put(f"{number:03}", "old")
    store = server.member.state.store
    quick, slow = (store.open_range(pb.RangeRequest(key=b"\0", range_end=b"\0")) for _ in range(2))
    for number in range(100):
        await client.put(f"{number:03}", "new")
    await client.compact(store.revision)
    kvs: list[bytes] = []
    while not quick.at_end:
        kvs += quick.read()
        await asyncio.sleep(0)
    assert len(kvs) == 100
    assert all(b"old" in kv for kv in kvs)
    quick.close()
    assert store.compactor.is_pending
    clock = server.member.clock
    server.member.clock = lambda: clock() + 2 * COMPACTION_HOLD_S_MAX
    await wait_until(lambda: not store.compactor.is_pending)
    with pytest.raises(Compacted):
        slow.read()


@with_member
async def test_a_compaction_does_not_wait_for_a_read_if_the_database_is_nearly_full(
    server: Server, client: AsyncClient
) -> None:
    state = server.member.state
    await client.put("key", "old")
    unread = state.store.open_range(pb.RangeRequest(key=b"\0", range_end=b"\0"))
    await client.put("key", "new")
    state.quota.limit_bytes = state.backend.size_in_use_bytes
    await client.compact(state.store.revision, physical=True)
    with pytest.raises(Compacted):
        unread.read()


@with_member
async def test_a_hash_at_the_current_revision_does_not_use_the_hash_of_a_compaction(
    server: Server, client: AsyncClient
) -> None:
    """A member stores the hashes of compactions in memory only, so a restarted member would differ."""
    for number in range(10):
        await client.put("key", str(number))
    store = server.member.state.store
    await client.compact(store.revision)
    await wait_until(lambda: not store.compactor.is_pending)
    remembered = await result_of(lambda done: server.api.hash_kv(store.revision, done))
    computed = await result_of(lambda done: server.api.hash_kv(0, done))
    assert (remembered.compact_revision, computed.compact_revision) == (-1, store.revision)
    store.backend.flush_sync()
    assert Store(store.backend).hash_kv() == computed
