"""Receiving a snapshot: while it arrives, from several senders, and on a nearly full volume."""

import asyncio
import mmap
import os
import tempfile
from contextlib import suppress

import pytest

from etcdpy.api.peer.snapshot_uploads import SnapshotUploads
from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.raft.messages import ConfState, Snapshot
from etcdpy.server.interfaces.extension import Extension
from etcdpy.server.snapshots import BadSnapshot, ReceivedDatabases, incoming
from etcdpy.state.cluster.member import MemberRecord
from etcdpy.state.cluster.membership import Membership
from etcdpy.state.cluster.v2_format import ClusterState, dump_store
from etcdpy.state.mvcc.records import encode_revision
from etcdpy.storage import bolt
from etcdpy.storage.backend import Backend, Bucket
from etcdpy.storage.backend.volume import Volume
from tests.support.inprocess import cluster, isolate, leader_of, outrun, put, run
from tests.support.waiting import wait_until

pytestmark = pytest.mark.land

HEAD = Snapshot(7, 1, ConfState([1]), b"")
LEASE = -9  # a client may choose any ID
RECORDS = [
    (
        encode_revision(n),
        KeyValue(key=b"%d" % n, value=b"v" * (n % 5 * 3000), lease=LEASE).SerializeToString(),
    )
    for n in range(2, 1500)
]


def snapshot_of(records, page_bytes=4096, index=HEAD.index):
    """Return a file as a member sends it, and the first page of its records."""
    builder = bolt.DatabaseBuilder(page_bytes)
    pages = [builder.add([(LEASE.to_bytes(8, "big", signed=True), b"")]), builder.end_bucket(b"lease")]
    pages += [builder.add([(b"user", bytes(5000))]), builder.end_bucket(b"authUsers")]
    pages += [builder.add([(b"consistent_index", index.to_bytes(8, "big"))]), builder.end_bucket(b"meta")]
    records_page = builder.next_page
    pages += [builder.add(records), builder.end_bucket(b"key"), builder.finish()]
    return builder.layout.encode() + b"".join(pages), records_page


def assert_stored(directory, records):
    path = ReceivedDatabases(directory).path(HEAD.index)
    assert list(directory.iterdir()) == [path]
    backend = Backend.open(path)
    assert list(backend.items(Bucket.KEY)) == records
    assert (backend.entries(Bucket.ATTACHMENTS), backend.entries(Bucket.AUTH_USERS)) == (len(records), 1)
    backend.close()


def uploads_to(directory):
    return SnapshotUploads(ReceivedDatabases(directory), Extension)


async def chunks(data, before_the_last=None):
    starts = range(0, len(data), 100_001)
    for start in starts:
        if before_the_last is not None and start == starts[-1]:
            await before_the_last()
        yield data[start : start + starts.step]


async def half_is_converted(directory, data):
    await wait_until(lambda: sum(file.stat().st_size for file in directory.glob("tmp.*.db")) > len(data) // 2)


def test_records_are_converted_while_they_arrive(tmp_path):
    data, page = snapshot_of(RECORDS)
    run(uploads_to(tmp_path).store(1, HEAD, chunks(data, lambda: half_is_converted(tmp_path, data)), page))
    assert_stored(tmp_path, RECORDS)


@pytest.mark.parametrize("records", [[], RECORDS[3:4], RECORDS[:2]])
@pytest.mark.parametrize("is_named", [False, True])
def test_few_records_are_found_with_and_without_their_page(tmp_path, records, is_named):
    data, page = snapshot_of(records)
    run(uploads_to(tmp_path).store(1, HEAD, chunks(data), page if is_named else None))
    assert_stored(tmp_path, records)


@pytest.mark.parametrize(("page_error", "missing_bytes"), [(0, 1), (0, 50_000), (1, 0), (-2, 0), (5, 0)])
def test_a_short_file_or_a_wrong_page_is_refused(tmp_path, page_error, missing_bytes):
    data, page = snapshot_of(RECORDS[:50])
    with pytest.raises(BadSnapshot):
        run(uploads_to(tmp_path).store(1, HEAD, chunks(data[: len(data) - missing_bytes]), page + page_error))
    assert not list(tmp_path.iterdir())


def test_a_database_with_an_entry_after_its_snapshot_is_refused(tmp_path):
    """The member would apply that entry twice."""
    data, page = snapshot_of(RECORDS[:2], index=HEAD.index + 1)
    with pytest.raises(BadSnapshot, match="the database is at index 8, the snapshot at 7"):
        run(uploads_to(tmp_path).store(1, HEAD, chunks(data), page))
    assert not list(tmp_path.iterdir())


def test_the_members_and_the_index_come_from_the_raft_snapshot(tmp_path):
    """The database of etcd 3.5 may lack members, and its index may be lower."""
    members = ClusterState({1: MemberRecord(1, ("http://10.0.0.1:2380",))}, frozenset({2}))
    head = Snapshot(HEAD.index, HEAD.term, HEAD.conf_state, dump_store(members))
    data, page = snapshot_of(RECORDS[:2], index=HEAD.index - 1)
    (tmp_path / f"tmp.{HEAD.index:016x}.snap.db").write_bytes(b"left by a crash")
    run(uploads_to(tmp_path).store(1, head, chunks(data), page))
    backend = Backend.open(ReceivedDatabases(tmp_path).path(HEAD.index))
    found = Membership(backend).state(), backend.consistent_index
    backend.close()
    assert found == (members, HEAD.index)


def test_an_installation_keeps_later_databases_and_a_start_keeps_none(tmp_path):
    """Raft may already have accepted the later snapshot, and another one may still be converted."""
    received = ReceivedDatabases(tmp_path)
    kept = {received.path(0x1B), tmp_path / f"tmp.{received.path(0x1C).name}", tmp_path / "db"}
    for path in (received.path(0x19), received.path(0x1A), *kept):
        path.touch()
    received.clean(0x1A)
    assert set(tmp_path.iterdir()) == kept
    received.clean()
    assert list(tmp_path.iterdir()) == [tmp_path / "db"]


def test_an_interrupted_upload_ends_its_conversion_and_leaves_nothing(tmp_path):
    data, page = snapshot_of(RECORDS)

    async def disconnect():
        await half_is_converted(tmp_path, data)
        raise ConnectionResetError

    async def scenario():
        with pytest.raises(ConnectionResetError):
            await uploads_to(tmp_path).store(1, HEAD, chunks(data, disconnect), page)
        await wait_until(lambda: not list(tmp_path.iterdir()))

    run(scenario())


def test_a_complete_upload_does_not_wait_for_the_conversion_of_a_slow_one(tmp_path):
    (data, page), (other, _) = snapshot_of(RECORDS), snapshot_of(RECORDS[:5])

    async def scenario():
        uploads, resumed = uploads_to(tmp_path), asyncio.Event()
        slow = asyncio.create_task(uploads.store(1, HEAD, chunks(data, resumed.wait), page))
        await half_is_converted(tmp_path, data)
        await uploads.store(2, HEAD, chunks(other), page)
        resumed.set()
        with pytest.raises(OSError, match="aborted"):
            await slow

    run(scenario())
    assert_stored(tmp_path, RECORDS[:5])


def frees_parts_of_files(directory):
    with tempfile.TemporaryFile(dir=directory, buffering=0) as file, suppress(OSError, AttributeError):
        size = file.write(b"x" * (1 << 16))
        before = os.fstat(file.fileno()).st_blocks
        with mmap.mmap(file.fileno(), size) as data:
            data.madvise(mmap.MADV_REMOVE)
        return os.fstat(file.fileno()).st_blocks < before
    return False


def allocated_bytes(status):
    return 512 * status.st_blocks if hasattr(status, "st_blocks") else status.st_size


def convert_on_volume(directory, monkeypatch, share, page_bytes=4096):
    """Receive and convert on a volume of `share` times the size of the received file."""
    received, (data, page), unnamed = ReceivedDatabases(directory), snapshot_of(RECORDS, page_bytes), []

    def volume_of(path):
        files = [*map(os.fstat, unnamed), *(file.stat() for file in directory.iterdir())]
        total = int(share * len(data))
        return Volume(0, total, total - sum(map(allocated_bytes, files)))

    monkeypatch.setattr(incoming, "volume_of", volume_of)
    with received.open_staging(page) as staging:
        unnamed.append(staging._file.fileno())
        staging.write(data)
        staging.end()
        received.convert(staging, HEAD, Extension)


@pytest.mark.parametrize("page_bytes", [1024, 4096])
def test_the_received_file_is_freed_while_it_is_converted(tmp_path, monkeypatch, page_bytes):
    if not frees_parts_of_files(tmp_path):
        pytest.skip("needs a file system that frees parts of a file")
    convert_on_volume(tmp_path, monkeypatch, 1.7, page_bytes)
    assert_stored(tmp_path, RECORDS)


def test_a_conversion_that_would_fill_the_volume_fails_and_leaves_nothing(tmp_path, monkeypatch):
    monkeypatch.setattr(incoming, "ROOMY_RATIO", 0)
    with pytest.raises(OSError, match=r"no room for the snapshot in .* more must be free"):
        convert_on_volume(tmp_path, monkeypatch, 1.7)
    assert not list(tmp_path.iterdir())


def test_a_member_without_room_refuses_snapshots_until_there_is_some(tmp_path, monkeypatch):
    volume = Volume(0, 1 << 40, incoming.RESERVE_BYTES_MAX + 1000)

    async def scenario():
        async with cluster(tmp_path, snapshot_count=10, snapshot_catchup_entries=2) as servers:
            leader = leader_of(servers)
            lagging = next(server for server in servers if server is not leader)
            isolate(servers, lagging)
            for number in range(40):
                await put(leader, b"key", b"%d" % number)
            await outrun(leader, lagging)
            monkeypatch.setattr(incoming, "volume_of", lambda path: volume)
            isolate(servers, lagging, heal=True)
            transfers = lagging.peers.transport.metrics.peer(leader.member.member_id).received_snapshots
            await wait_until(lambda: transfers.failed)
            assert lagging.member.state.store.revision < 40
            assert not lagging.member.is_stopped
            monkeypatch.undo()
            await wait_until(lambda: lagging.member.state.store.revision > 40)

    run(scenario())
