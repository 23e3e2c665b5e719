"""How much the readers of a log read, and the metrics of its writes."""

from itertools import count
from typing import TYPE_CHECKING
from unittest.mock import Mock

import pytest

from etcdpy.proto import raft_pb2
from etcdpy.storage.wal import Log
from etcdpy.storage.wal.committed_reader import CommittedReader
from etcdpy.storage.wal.entry_reader import RUN_BYTES, EntryUnavailable, Runs
from etcdpy.storage.wal.segment import SegmentName
from etcdpy.storage.wal.snapshot_files import SnapshotFiles
from tests.storage.wal.conftest import Writer

if TYPE_CHECKING:
    from pathlib import Path

    from tests.simulation.disk import SimDisk

pytestmark = pytest.mark.land


def test_a_run_ends_at_its_size_at_a_replaced_entry_or_at_a_gap() -> None:
    runs, segment = Runs(), SegmentName(0, 0)
    for index, offset in enumerate([100, 99 + RUN_BYTES, 100 + RUN_BYTES], 1):
        runs.add(index, index, segment, offset, 0)
    assert [runs.find(index, 9)[0].first for index in (1, 2, 3)] == [1, 1, 3]
    runs.add(2, 3, segment, 200 + RUN_BYTES, 0)
    assert [runs.find(index, 9)[0].first for index in (1, 2, 3)] == [1, 2, 2]
    runs.add(5, 5, segment, 300 + RUN_BYTES, 0)
    with pytest.raises(EntryUnavailable):
        runs.find(3, 9)


def test_committed_entries_are_searched_once_and_read_in_blocks(disk: SimDisk, directory: Path) -> None:
    writer = Writer(Log.create(directory, b"who", segment_bytes=4096, files=disk))
    writer.batch(6)
    reader = CommittedReader(disk, directory)
    list(reader.read(1, 1, (5, 1)))
    disk.read_at = Mock(wraps=disk.read_at)
    assert (list(reader.read(2, 5, (5, 1))), disk.read_at.call_count) == (writer.promised[1:5], 1)
    assert list(reader.read(6, 6, (6, 1))) == writer.promised[5:]


@pytest.mark.patches
def test_writes_and_fsyncs_are_timed(disk: SimDisk, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for module in ("log", "snapshot_files"):
        monkeypatch.setattr(f"etcdpy.storage.wal.{module}.perf_counter", count(100.0).__next__)
    log = Log.create(directory, b"who", segment_bytes=4096, files=disk)
    room, metrics = log.segment_room[0], log.metrics
    log.append([], None, sync=True)
    log.append([Writer.entry(1)], None, sync=False)
    log.end_sync(0.5, None)
    log.append([Writer.entry(2)], None, sync=False)
    log.close()
    log.close()
    assert (metrics.writes_s.sum, metrics.syncs_s.sum) == (2, 1.5)
    assert metrics.written_bytes == room - log.segment_room[0]
    snapshots = SnapshotFiles(directory, files=disk)
    snapshots.save(raft_pb2.Snapshot(metadata={"index": 1, "term": 1}))
    assert [getattr(snapshots.metrics, name).sum for name in ("encodes_s", "syncs_s", "saves_s")] == [1, 1, 4]
