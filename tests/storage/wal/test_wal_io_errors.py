"""The log after an fsync or a read has failed with EIO."""

import random
from typing import TYPE_CHECKING
from unittest.mock import Mock

import pytest

from etcdpy.proto import raft_pb2
from etcdpy.storage.wal import Log, SnapshotFiles, SnapshotRecord
from etcdpy.storage.wal.errors import LogFailed, MissingSegment, UnreadableSegment, WalError
from tests.simulation.disk import SimDisk
from tests.storage.wal.conftest import Writer
from tests.support.bad_sector import fail_with_eio

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.land

SEGMENT_BYTES = 8192


@pytest.mark.parametrize("syncs", range(14))
@pytest.mark.parametrize("failed_starts", [0, 1])
def test_what_a_start_reads_after_a_failed_fsync_survives_a_power_cut(
    directory: Path, syncs: int, failed_starts: int
) -> None:
    disk = SimDisk()
    log = Log.create(directory, b"who", segment_bytes=SEGMENT_BYTES, files=disk)
    disk.syncs_left, disk.fails_syncs = syncs, True

    def write_until_failure() -> None:
        while True:
            Writer(log).batch(2, size=700)

    with pytest.raises(LogFailed):
        write_until_failure()
    log.close()
    for _ in range(failed_starts):
        with pytest.raises(LogFailed):
            Log.open(directory, SnapshotRecord(), segment_bytes=SEGMENT_BYTES, files=disk)
    disk.syncs_left = None
    log, recovered = Log.open(directory, SnapshotRecord(), segment_bytes=SEGMENT_BYTES, files=disk)
    writer = Writer(log)
    writer.batch(1)
    for seed in range(4):
        after = disk.after_crash(random.Random(seed))
        _, found = Log.open(directory, SnapshotRecord(), segment_bytes=SEGMENT_BYTES, files=after)
        assert found.encoded == recovered.encoded + writer.promised


def test_a_failed_fsync_is_also_repeated_in_a_segment_without_entries(directory: Path) -> None:
    for votes in range(1, 20):  # one of them is the first to reach a new sector
        disk = SimDisk()
        log = Log.create(directory, b"who", segment_bytes=1024, files=disk)
        while not log.is_full:
            Writer(log).batch(1, size=700)
        for term in range(2, votes + 2):
            log.append([], Writer.state(term, 0), sync=True)
        disk.syncs_left, disk.fails_syncs = 0, True
        with pytest.raises(LogFailed):
            log.append([], Writer.state(99, 0), sync=True)
        log.close()
        disk.syncs_left = None
        Log.open(directory, SnapshotRecord(), segment_bytes=1024, files=disk)
        after = disk.after_crash(random.Random(1))
        _, found = Log.open(directory, SnapshotRecord(), segment_bytes=1024, files=after)
        assert (found.hard_state.term, found.discarded) == (99, None)


def test_a_start_rewrites_only_the_end_of_the_log(
    disk: SimDisk, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    log = Log.create(directory, b"who", segment_bytes=1 << 17, files=disk)
    for _ in range(50):
        Writer(log).batch(1, size=1000)
    log.close()
    monkeypatch.setattr(disk, "pwrite", pwrite := Mock(wraps=disk.pwrite))
    Log.open(directory, SnapshotRecord(), segment_bytes=1 << 17, files=disk)
    assert min(call.args[2] for call in pwrite.call_args_list) > 49_000


def test_an_unreadable_segment_is_named(
    disk: SimDisk, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    Log.create(directory, b"who", segment_bytes=SEGMENT_BYTES, files=disk).close()
    monkeypatch.setattr(disk, "read_at", fail_with_eio)
    with pytest.raises(UnreadableSegment, match=r"0\.wal: the disk cannot read .* `etcdpyutl recover"):
        Log.open(directory, SnapshotRecord(), files=disk)
    monkeypatch.setattr(disk, "read_at", Mock(side_effect=PermissionError(13, "Permission denied")))
    with pytest.raises(PermissionError):
        Log.open(directory, SnapshotRecord(), files=disk)


def test_an_unreadable_snapshot_file_gives_way_to_an_older_one(
    disk: SimDisk, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    files, read = SnapshotFiles(directory, files=disk), disk.read
    _, newer = (
        files.save(raft_pb2.Snapshot(metadata=raft_pb2.SnapshotMetadata(index=index, term=1)))
        for index in (1, 2)
    )
    monkeypatch.setattr(disk, "read", lambda path: fail_with_eio() if path == newer else read(path))
    assert [snapshot.metadata.index for snapshot in files.valid_snapshots()] == [1]
    with pytest.raises(WalError, match=f"{newer}: .*Input/output"), files.naming_skipped_file():
        raise MissingSegment(directory, "the log begins later")
    monkeypatch.setattr(disk, "read", read)
    assert [snapshot.metadata.index for snapshot in files.valid_snapshots()] == [2, 1]
