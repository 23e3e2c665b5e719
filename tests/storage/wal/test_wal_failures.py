"""What a failed operation leaves behind: no open file, no partial record, and a log that refuses writes."""

import errno
from typing import TYPE_CHECKING
from unittest.mock import Mock

import pytest
from google_crc32c import extend

from etcdpy.proto import raft_pb2, snap_pb2
from etcdpy.storage.wal import Log, SnapshotRecord
from etcdpy.storage.wal.entry_reader import EntryUnavailable
from etcdpy.storage.wal.errors import (
    CorruptSnapshot,
    LockedDirectory,
    LogFailed,
    MissingSnapshotRecord,
    SnapshotFailed,
)
from etcdpy.storage.wal.snapshot_files import SnapshotFiles, decode_snapshot
from tests.storage.wal.conftest import Writer
from tests.storage.wal.segments import DIRECTORY, PATH

if TYPE_CHECKING:
    from pathlib import Path

    from tests.simulation.disk import SimDisk

pytestmark = pytest.mark.land

SNAPSHOT = raft_pb2.Snapshot(metadata={"index": 20, "term": 20})


@pytest.fixture
def log(disk: SimDisk) -> Log:
    return Log.create(DIRECTORY, b"who", segment_bytes=4096, files=disk)


def reopen(disk: SimDisk, index: int = 0):
    return Log.open(DIRECTORY, SnapshotRecord(index), segment_bytes=4096, files=disk)


def test_a_failed_fsync_of_the_caller_ends_the_log(disk: SimDisk, log: Log) -> None:
    assert log.hard_state is None
    log.append([Writer.entry(1)], None, sync=False)
    with pytest.raises(LogFailed, match=PATH.name):
        log.end_sync(0.0, OSError(errno.EIO, "failed"))
    operations = disk.operations
    with pytest.raises(LogFailed):
        log.append([Writer.entry(2)], None, sync=True)
    with pytest.raises(LogFailed):
        log.append_snapshot_record(SnapshotRecord())
    log.close()
    assert disk.operations == operations


def test_an_append_is_synced_before_the_next_is_written(disk: SimDisk, log: Log) -> None:
    for index in (1, 2):
        log.append([Writer.entry(index)], None, sync=False)
    durable = disk.root.names[DIRECTORY.name].names[PATH.name].durable
    assert [Writer.entry(index)[1] in durable for index in (1, 2)] == [True, False]


def test_a_partial_write_is_removed_at_once(disk: SimDisk, log: Log) -> None:
    disk.allow(0, short_write_bytes=20)
    with pytest.raises(LogFailed):
        Writer(log).batch(1)
    log.close()
    disk.allow(None)
    assert reopen(disk)[1].discarded is None


def test_a_failed_start_leaves_no_file_open(disk: SimDisk, log: Log) -> None:
    with pytest.raises(LockedDirectory):
        reopen(disk)
    log.close()
    with pytest.raises(MissingSnapshotRecord):
        reopen(disk, 1)
    disk.lock = Mock(side_effect=OSError(errno.ENOLCK, "no locks"))
    with pytest.raises(OSError, match="lock"):
        reopen(disk)
    assert not disk._open


def test_a_reader_does_not_wait_for_entries_that_a_file_has_lost(disk: SimDisk, log: Log) -> None:
    empty = disk.read(PATH)
    Writer(log).batch(1)
    disk.write(PATH, empty)
    with pytest.raises(EntryUnavailable, match="ends before entry 1"):
        log.entry_reader().read(1, 1, 9)


def test_a_failed_snapshot_leaves_no_file(disk: SimDisk, directory: Path) -> None:
    disk.allow(2)
    with pytest.raises(SnapshotFailed, match="No space left"):
        SnapshotFiles(directory, files=disk).save(SNAPSHOT)
    assert (disk.list_directory(directory), disk._open) == ([], {})


def test_a_snapshot_replaces_a_longer_unfinished_file(disk: SimDisk, directory: Path) -> None:
    snapshots = SnapshotFiles(directory, files=disk)
    disk.write(directory / f"tmp.{snapshots.save(SNAPSHOT).name}", b"?" * 99)
    snapshots.save(SNAPSHOT)
    assert list(snapshots.valid_snapshots()) == [SNAPSHOT]


def test_a_lack_of_permission_is_not_taken_for_damage(disk: SimDisk, log: Log, directory: Path) -> None:
    snapshots = SnapshotFiles(directory, files=disk)
    snapshots.save(SNAPSHOT)
    log.close()
    disk.read = Mock(side_effect=PermissionError(errno.EACCES, "denied"))
    disk.read_at = disk.read
    with pytest.raises(PermissionError):
        list(snapshots.valid_snapshots())
    with pytest.raises(PermissionError):
        reopen(disk)


def test_a_start_durably_clears_a_torn_write_and_syncs_the_names(disk: SimDisk, log: Log) -> None:
    log.close()
    clean, directory = disk.read(PATH), disk.root.names[DIRECTORY.name]
    disk.write(PATH, clean[:1024] + b"torn")
    directory.durable = {}
    reopen(disk)
    assert (disk.read(PATH), directory.durable[PATH.name].durable) == (clean, None)


def test_a_log_in_a_mount_point_has_nothing_of_an_earlier_attempt(disk: SimDisk) -> None:
    disk.make_directory(DIRECTORY)
    disk.write(DIRECTORY / "1.tmp", b"?" * 600)
    directory = disk.root.names[DIRECTORY.name]
    Log.create(DIRECTORY, b"who", segment_bytes=4096, files=disk).close()
    assert list(directory.durable) == [PATH.name]
    assert reopen(disk)[1].discarded is None


def test_a_snapshot_with_a_valid_crc_may_still_be_garbage() -> None:
    for fields, reason in [
        ({"crc": 1}, "empty"),
        ({"data": b"?"}, "no CRC"),
        ({"data": b"?", "crc": extend(0, b"?")}, "not a snapshot"),
    ]:
        with pytest.raises(CorruptSnapshot, match=reason):
            decode_snapshot(PATH, snap_pb2.snapshot(**fields).SerializeToString())
