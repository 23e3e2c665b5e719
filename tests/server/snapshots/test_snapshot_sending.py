"""Snapshots that are encoded while they are read: what may happen meanwhile, and when they are aborted."""

import asyncio
from types import SimpleNamespace
from unittest.mock import Mock, patch

import pytest

from etcdpy.api.rpc.grpc.errors import Code
from etcdpy.api.rpc.services.maintenance import Maintenance
from etcdpy.client import EtcdError, prefix
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.interfaces.errors import Stopped, TooManyRequests
from etcdpy.server.repair.damage_guard import Guard
from etcdpy.server.snapshots import paused_compaction, sending, stream
from etcdpy.server.snapshots.stream import SnapshotAborted
from etcdpy.storage import bolt
from etcdpy.storage.backend import ETCD_BUCKETS, NAMES, Bucket
from tests.api.rpc.fakes import RecordingCall
from tests.server.running_member import result_of, with_member
from tests.storage.bolt.status import check_whole
from tests.support.waiting import wait_until

pytestmark = pytest.mark.land

ROWS_MAX = 8


async def fill(server, client, count=40, value=b"v" * 1000):
    """Write keys that a snapshot reads in many steps."""
    server.member.state.store.rows_max = ROWS_MAX
    await asyncio.gather(*(client.put(f"{number:03}", value) for number in range(count)))


async def settle(server):
    """Wait for the last entry that the member proposes itself."""
    await wait_until(lambda: server.member.state.membership.cluster_version is not None)


def open_snapshot(server, **kind):
    return result_of(lambda done: server._runtime.snapshots.open(done, **kind))


def read_rest(reader, beginning=b""):
    data = beginning + reader.read(reader.size_bytes)
    reader.close()
    assert len(data) == reader.size_bytes
    file = bolt.BoltFile(data)
    check_whole(file)
    return {name: dict(file.items(name)) for name in file.buckets()}


def stored(server):
    backend = server.member.state.backend
    backend.flush_sync()
    return {NAMES[bucket]: dict(backend.items(bucket)) for bucket in ETCD_BUCKETS}


def assert_same(found, expected):
    for name in (b"confState", b"storageVersion"):
        found[b"meta"].pop(name, None)
        expected[b"meta"].pop(name, None)
    assert found == expected


def advance(server, seconds):
    clock = server.member.clock
    server.member.clock = lambda: clock() + seconds
    for snapshot in server._runtime.snapshots._open:
        snapshot._clock = server.member.clock


def check(server):
    """Do now what a timer does while snapshots are open."""
    server._runtime.snapshots._check()


def leave_room(server, share):
    state = server.member.state
    state.backend.flush_sync()
    state.quota.limit_bytes = int(state.backend.live_bytes / (1 - share))


async def paused_compaction_of(server, client, **kind):
    """Return a snapshot for which a compaction waits."""
    await fill(server, client)
    reader = await open_snapshot(server, **kind)
    await fill(server, client)
    await client.compact(server.member.state.store.revision)
    check(server)
    return reader


@with_member
async def test_a_name_that_bbolt_cannot_store_fails_only_the_snapshot(server, client):
    """A member of an earlier release may propose it."""
    name = "r" * 40_000
    server.member.propose_internal("auth_role_add", pb.AuthRoleAddRequest(name=name))
    await client.put("after", "the role")
    with pytest.raises(SnapshotAborted, match=r"40000 bytes.*delete the user or role"):
        await open_snapshot(server)
    await client.role_delete(name)
    assert not read_rest(await open_snapshot(server))[b"authRoles"]


@with_member
async def test_only_names_that_fit_into_a_snapshot_are_accepted(server, client):
    longest = "\xe9" * 16_384
    for add in (client.role_add, lambda name: client.user_add(name, None)):
        await add(longest)
        with pytest.raises(EtcdError, match="name is longer than 32768 bytes"):
            await add(longest + "x")
    found = read_rest(await open_snapshot(server))
    assert list(found[b"authRoles"]) == list(found[b"authUsers"]) == [longest.encode()]


@with_member
async def test_a_snapshot_has_the_state_of_its_start_whatever_happens_later(server, client):
    await settle(server)
    state = server.member.state
    await fill(server, client)
    await fill(server, client)
    lease = await client.grant(100)
    expected, index = stored(server), server.member.applied_index
    reader = await open_snapshot(server)
    beginning = reader.read(20_000)
    assert state.backend.open_readers == 1
    await client.revoke(lease)
    await client.delete(prefix("0"))
    await client.compact(state.store.revision)
    await client.defragment()
    await fill(server, client)
    assert state.store.compactor.step()
    assert reader.head.index == index
    assert_same(read_rest(reader, beginning), expected)
    await wait_until(lambda: not state.store.compactor.is_pending)


@with_member
async def test_a_half_done_compaction_pauses_until_the_last_record_is_encoded(server, client):
    store = server.member.state.store
    for _ in range(3):
        await fill(server, client)
    store.compact(store.revision)
    store.backend.flush_sync()
    while not store.metrics.compacted_records:
        store.compactor.step(ROWS_MAX)
    opened, expected = open_snapshot(server), stored(server)
    assert 40 < len(expected[b"key"]) < 120
    reader = await opened
    for _ in range(100):
        assert store.compactor.step()
    data = reader.read(reader.size_bytes)
    await wait_until(lambda: not store.compactor.is_pending)
    assert dict(bolt.BoltFile(data).items(b"key")) == expected[b"key"]


@with_member
async def test_a_snapshot_has_nothing_of_a_staged_entry(server, client):
    await settle(server)
    await fill(server, client)
    store = server.member.state.store
    expected = stored(server)[b"key"]
    txn = store.begin()
    store.begin_staging()
    txn.delete_range(b"0", b"1")
    store.switch_view()
    reader = await open_snapshot(server)
    store.switch_view()
    store.end_staging()
    txn.end()
    assert len(stored(server)[b"key"]) == 80
    assert read_rest(reader)[b"key"] == expected


@with_member
async def test_a_step_reads_few_rows_and_few_bytes(server, client):
    await settle(server)
    await fill(server, client)
    await fill(server, client, 4, bytes(stream.STEP_BYTES))
    await asyncio.gather(*(client.grant(100) for _ in range(10 * ROWS_MAX)))
    expected = stored(server)
    snapshot = stream.OpenSnapshot(
        server.member.state.store, server.member.clock, Guard(), is_for_followers=False
    )
    assert len(list(snapshot.prepare(stream.CopiedRows()))) >= 10 + 5 + 4
    assert max(map(len, snapshot.pieces())) < 3 * stream.STEP_BYTES
    assert_same(read_rest(stream.SnapshotReader(snapshot)), expected)


@with_member
async def test_changed_records_never_make_a_complete_file(server, client):
    await fill(server, client)
    reader = await open_snapshot(server)
    backend = server.member.state.backend
    backend.delete(Bucket.KEY, backend.last(Bucket.KEY)[0])
    backend.flush_sync()
    with pytest.raises(SnapshotAborted, match="records have changed"):
        reader.read(reader.size_bytes)


@with_member
async def test_a_thousand_requests_share_two_snapshots(server, client):
    await client.put("key", "value")
    readers = await asyncio.gather(*(open_snapshot(server) for _ in range(1000)))
    state = server.member.state
    assert state.backend.metrics.snapshots_s.count == state.store.compactor.pauses == 2
    assert len(read_rest(readers[0])[b"key"]) == len(read_rest(readers[-1])[b"key"]) == 1
    for reader in readers:
        reader.close()
    assert not state.store.compactor.pauses


@with_member
async def test_only_clients_are_limited_and_an_idle_one_makes_way(server, client):
    await fill(server, client)
    follower = await open_snapshot(server, is_for_follower=True)
    kept = [await open_snapshot(server) for _ in range(sending.SNAPSHOTS_MAX)]
    with pytest.raises(TooManyRequests):
        await open_snapshot(server)
    assert read_rest(await open_snapshot(server, is_for_follower=True))
    advance(server, 2 * paused_compaction.IDLE_S_MAX)
    beginning = kept[0].read(10)
    assert read_rest(await open_snapshot(server))
    assert read_rest(kept[0], beginning)
    with pytest.raises(SnapshotAborted, match="another one is requested"):
        kept[1].read(10)
    assert read_rest(follower)
    for reader in kept:
        reader.close()
    assert not server.member.state.store.compactor.pauses

    await client.role_add("r" * 5000)
    await open_snapshot(server)
    with patch.object(sending, "COPIED_BYTES_MAX", 1), pytest.raises(TooManyRequests):
        await open_snapshot(server)


@with_member
async def test_a_shared_snapshot_has_the_extension_and_the_compacted_revision(server, client):
    await client.put("kept", "value")
    await client.put("deleted", "value")
    await client.delete("deleted")
    store = server.member.state.store
    await client.compact(store.revision, physical=True)
    store.backend.delete(Bucket.KEY, store.backend.last(Bucket.KEY)[0])  # as older releases of etcd do
    readers = await asyncio.gather(*(open_snapshot(server, needs_extension=n == 1) for n in range(3)))
    assert readers[1]._snapshot.has_extension
    assert readers[1].revision == store.revision


@with_member
async def test_a_full_database_aborts_nothing_while_no_compaction_is_due(server, client):
    await fill(server, client)
    leave_room(server, 0)
    reader = await open_snapshot(server)
    advance(server, 3600)
    check(server)
    assert len(read_rest(reader)[b"key"]) == 40


@with_member
async def test_a_compaction_waits_as_long_as_the_receiver_reads(server, client):
    reader = await paused_compaction_of(server, client)
    for _ in range(10):
        advance(server, paused_compaction.IDLE_S_MAX / 2)
        check(server)
        assert reader.read(1000)
    advance(server, paused_compaction.IDLE_S_MAX)
    await wait_until(lambda: not server.member.state.store.compactor.is_pending)
    with pytest.raises(SnapshotAborted, match="not read for 30 s"):
        reader.read(reader.size_bytes)


@with_member
async def test_a_client_is_told_that_its_snapshot_was_aborted_for_the_quota(server, client):
    await fill(server, client, 4, bytes(1 << 20))
    call = RecordingCall()
    call.is_writable = False
    Maintenance(server.api).snapshot(call, b"")
    await wait_until(lambda: call.queued)
    leave_room(server, 0.04)
    await client.compact(server.member.state.store.revision, physical=True)
    call.is_writable = True
    call.flush()
    await wait_until(lambda: call.closed)
    assert call.error.code == Code.RESOURCE_EXHAUSTED
    assert "snapshot was aborted: the database is close to its quota" in str(call.error)
    await client.put("still", "writable")


@with_member
async def test_a_follower_that_reads_is_not_aborted_for_room(server, client):
    reader = await paused_compaction_of(server, client, is_for_follower=True)
    leave_room(server, 0)
    reader.read(10)
    check(server)
    assert server.member.state.store.compactor.pauses
    advance(server, paused_compaction.FOLLOWER_IDLE_S_MAX)
    check(server)
    with pytest.raises(SnapshotAborted, match="close to its quota"):
        reader.read(reader.size_bytes)


@with_member
async def test_a_snapshot_is_aborted_when_half_of_the_volumes_room_is_gone(server, client):
    reader = await paused_compaction_of(server, client)
    volumes = server._runtime.background.space.volumes
    server._runtime.snapshots._paused = None  # it has noted the room of the real volume
    for writable in (100 << 20, 60 << 20):
        volumes.writable_bytes = writable
        check(server)
        assert server.member.state.store.compactor.pauses
    volumes.writable_bytes = 50 << 20
    check(server)
    with pytest.raises(SnapshotAborted, match="volume is filling up"):
        reader.read(reader.size_bytes)


@with_member
async def test_overlapping_snapshots_let_a_compaction_run_but_no_follower_waits_for_a_client(server, client):
    first = await paused_compaction_of(server, client)
    assert len(read_rest(await open_snapshot(server))[b"key"]) == 80
    advance(server, paused_compaction.OVERLAP_S_MAX + 1)
    first.read(10)
    second = open_snapshot(server)
    assert len(read_rest(await open_snapshot(server, is_for_follower=True))[b"key"]) == 80
    assert not second.done()
    first.close()
    assert len(read_rest(await second)[b"key"]) == 40


@with_member
async def test_a_long_compaction_and_snapshots_take_turns(server, client):
    server._runtime.background.compactions._is_sleeping = True  # so it does not end
    first = await paused_compaction_of(server, client)
    advance(server, paused_compaction.TURN_S + 1)
    check(server)
    first.close()
    second = open_snapshot(server)
    check(server)
    assert not server.member.state.store.compactor.pauses
    advance(server, paused_compaction.TURN_S + 1)
    assert len(read_rest(await second)[b"key"]) == 80


@with_member
async def test_a_snapshot_from_the_leader_aborts_open_and_unfinished_ones(server, client):
    await fill(server, client)
    reader = await open_snapshot(server)
    backend, sender = server.member.state.backend, server._runtime.snapshots
    job = sender._job
    sender._job = SimpleNamespace(wake=lambda: (sender._step(), sender.state_replaced()))
    unfinished = open_snapshot(server)
    with pytest.raises(SnapshotAborted, match="replaced"):
        await unfinished
    with pytest.raises(SnapshotAborted, match="replaced"):
        reader.read(reader.size_bytes)
    assert backend.open_readers == 1
    sender._job = job
    assert read_rest(await open_snapshot(server))


@with_member
async def test_waiting_callers_fail_when_the_member_stops(server, client):
    opened = [open_snapshot(server), open_snapshot(server)]
    server.member.stop()
    assert [type(error) for error in await asyncio.gather(*opened, return_exceptions=True)] == [Stopped] * 2


@pytest.mark.parametrize(
    ("before", "now", "is_aborted"),
    [(90, 21, False), (90, 19, True), (30, 16, False), (30, 14, True), (8, 6, False), (6, 4, True)],
)
def test_a_compaction_gets_priority_as_the_free_percent_of_the_quota_shrink(before, now, is_aborted):
    state = Mock(quota=Mock(limit_bytes=100), backend=Mock(live_bytes=100 - before))
    state.store.compactor.pauses = 1
    paused = paused_compaction.PausedCompaction(state, lambda: None, 0.0)
    state.backend.live_bytes = 100 - now
    assert bool(paused.reason_to_abort(Mock(read_at=0.0, is_for_followers=False), 0.0)) == is_aborted
    assert paused.goes_first(is_for_followers=False) == (now < 20)


def test_the_log_is_kept_during_a_transfer_and_shortly_after_it():
    transfers = [sending.SnapshotTransfers(*state) for state in [(1, 0.0), (0, 99.0), (0, 0.0)]]
    assert [one.needs_log(100.0) for one in transfers] == [True, True, False]
