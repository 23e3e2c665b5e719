"""Removing old segments early leaves a log that opens, whichever removal is the last before a crash."""

import pytest

from etcdpy.proto import raft_pb2
from etcdpy.storage.wal import Log, RealFiles, SnapshotRecord
from etcdpy.storage.wal.segment import list_segments

pytestmark = pytest.mark.land

SNAPSHOT = SnapshotRecord(25, 1, raft_pb2.ConfState(voters=[1]).SerializeToString())


class Crash(Exception):
    pass


class CrashingFiles(RealFiles):
    removals_left = -1

    def remove(self, path):
        if self.removals_left == 0:
            raise Crash
        self.removals_left -= 1
        super().remove(path)


def write_log(directory, files, segments_max=100):
    log = Log.create(directory, b"member", segment_bytes=1000, segments_max=segments_max, files=files)
    for index in range(1, 41):
        entry = raft_pb2.Entry(Term=1, Index=index, Data=bytes(200)).SerializeToString()
        log.append([(index, entry)], raft_pb2.HardState(term=1, commit=index).SerializeToString(), sync=False)
    assert not log.can_trim(0), "without a snapshot, a start reads everything"
    log.append_snapshot_record(SNAPSHOT)
    log.release_to(SNAPSHOT.index)
    return log


@pytest.mark.parametrize("removals", range(4))
def test_a_start_after_a_crash_has_all_entries_and_finishes_the_removal(tmp_path, removals):
    log = write_log(tmp_path / "wal", files := CrashingFiles(unsafe_no_fsync=True))
    files.removals_left = removals
    with pytest.raises(Crash):
        log.trim(0)
    log.close()
    for can_trim in (True, False):
        log, recovered = Log.open(tmp_path / "wal", SNAPSHOT, segment_bytes=1000)
        assert [entry.Index for entry in recovered.entries] == list(range(26, 41))
        assert log.can_trim(0) == can_trim
        log.trim(0)
        log.close()


def test_segments_with_kept_entries_stay(tmp_path):
    log = write_log(tmp_path / "wal", files := RealFiles(unsafe_no_fsync=True))
    for kept in range(1, 26):
        log.trim(kept)
        first, second, *_ = list_segments(files, tmp_path / "wal")
        assert first.first_index <= kept < second.first_index
    log.close()


def test_a_log_without_a_limit_is_not_trimmed(tmp_path):
    log = write_log(tmp_path / "wal", RealFiles(unsafe_no_fsync=True), segments_max=0)
    assert not log.can_trim(0)
    log.close()
