"""Committed entries are read from the files of a log, and held files are not removed."""

from contextlib import closing

import pytest

from etcdpy.proto import raft_pb2
from etcdpy.storage.wal import EntryUnavailable, Log, RealFiles, SnapshotRecord
from etcdpy.storage.wal.committed_reader import CommittedReader
from etcdpy.storage.wal.log import HELD_SEGMENTS_MAX

pytestmark = pytest.mark.land

FILES = RealFiles(unsafe_no_fsync=True)


def entries(low, high, term, size=100):
    return [
        raft_pb2.Entry(Index=index, Term=term, Data=bytes(size)).SerializeToString()
        for index in range(low, high + 1)
    ]


def append(log, low, high, term, size=100):
    for index, data in enumerate(entries(low, high, term, size), low):
        log.append([(index, data)], None, sync=False)


def read(log, low, high, committed):
    return list(CommittedReader(FILES, log.directory).read(low, high, committed))


@pytest.fixture
def log(tmp_path):
    with closing(Log.create(tmp_path / "wal", b"m", segment_bytes=1000, segments_max=1, files=FILES)) as log:
        yield log


def test_replaced_entries_are_left_out(log):
    append(log, 1, 30, 1)
    append(log, 5, 20, 2)
    append(log, 19, 40, 3)
    expected = entries(1, 4, 1) + entries(5, 18, 2) + entries(19, 40, 3)
    for low in range(1, 41):
        assert read(log, low, 40, (40, 3)) == expected[low - 1 :]


def test_a_reader_continues_with_later_entries_of_any_size(log):
    reader = CommittedReader(FILES, log.directory)
    append(log, 1, 10, 1)
    assert list(reader.read(2, 3, (8, 1))) == entries(2, 3, 1)
    append(log, 9, 12, 2, size=300_000)
    assert list(reader.read(8, 12, (12, 2))) == entries(8, 8, 1) + entries(9, 12, 2, size=300_000)


@pytest.mark.parametrize("index", [6, 10, 15])
def test_entries_before_a_received_snapshot_are_not_read(log, index):
    append(log, 1, 10, 1)
    log.append_snapshot_record(SnapshotRecord(index, 2, b""))
    append(log, index + 1, 20, 2)
    assert read(log, index + 1, 20, (20, 2)) == entries(index + 1, 20, 2)
    with pytest.raises(EntryUnavailable):
        read(log, 5, 20, (20, 2))


def test_entries_before_a_snapshot_of_the_member_itself_are_read(log):
    append(log, 1, 10, 1)
    log.append_snapshot_record(SnapshotRecord(6, 1, b""))
    append(log, 11, 20, 2)
    assert read(log, 5, 11, (20, 2)) == entries(5, 10, 1) + entries(11, 11, 2)


def test_nothing_is_read_without_the_committed_entry(log):
    append(log, 1, 10, 1)
    with pytest.raises(EntryUnavailable, match="no entry 10 of term 2"):
        read(log, 1, 5, (10, 2))


def test_held_entries_are_kept_up_to_a_limit(log):
    log.held_index = 20
    append(log, 1, 60, 1)
    log.release_to(60)
    assert read(log, 20, 60, (60, 1)) == entries(20, 60, 1)
    with pytest.raises(EntryUnavailable):
        read(log, 1, 60, (60, 1))
    last = 60 + 10 * HELD_SEGMENTS_MAX
    append(log, 61, last, 1)
    log.release_to(last)
    assert len(list(log.directory.iterdir())) == 1
