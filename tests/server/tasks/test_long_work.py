"""Long work and work that many clients request at once: hashes, slow reads."""

import asyncio
import gc
from typing import TYPE_CHECKING

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.tasks.compaction_holds import HOLD_S_MAX
from etcdpy.state.mvcc import Compacted, Store
from tests.server.running_member import result_of, with_member
from tests.support.waiting import wait_until

if TYPE_CHECKING:
    from etcdpy.client import AsyncClient
    from etcdpy.embed import Server

pytestmark = pytest.mark.land


@pytest.mark.release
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
    # No await until the hold has ended: the member's own tick would take the invented time back.
    holds, now = server._runtime.background.compactions._holds, server.member.clock()
    assert holds.must_wait()
    for second in range(1, int(HOLD_S_MAX) + 2):
        holds.tick(now + second)
    assert not holds.must_wait()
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
    state.quota.limit_bytes = state.backend.live_bytes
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
