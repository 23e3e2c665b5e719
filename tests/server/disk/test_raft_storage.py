"""What the jobs of `RaftStorage` write, and in which order."""

import errno
import threading
from pathlib import Path
from unittest.mock import Mock, call

import pytest

from etcdpy.proto import raft_pb2
from etcdpy.raft import codec
from etcdpy.raft.messages import ConfState, Entry, HardState, Ready, Snapshot
from etcdpy.server.disk.log_writer import LogWriter, RaftStorage
from etcdpy.storage.wal import SnapshotFailed, SnapshotRecord

pytestmark = [pytest.mark.land, pytest.mark.patches]

STATE = HardState(2, 1, 7)
ENCODED = codec.encode_hard_state(STATE)
ENTRY = Entry(2, 8, encoded=b"entry")
ENTRIES = [(8, ENTRY.encoded)]
SNAPSHOT = Snapshot(7, 2, ConfState([1]))
STORED = raft_pb2.Snapshot.FromString(codec.encode_snapshot(SNAPSHOT))
RECORD = SnapshotRecord(7, 2, STORED.metadata.conf_state.SerializeToString())
SAVE = [call.files.save(STORED), call.log.append_snapshot_record(RECORD)]
RELEASE = [call.log.release_to(7), call.files.purge(5)]


@pytest.fixture
def disk():
    return Mock()


@pytest.fixture
def storage(disk):
    return RaftStorage(disk.log, disk.files, snapshots_max=5)


def test_a_commit_index_waits_for_the_next_entries_and_each_append_ends_with_a_state(storage, disk):
    assert storage.save_job(Ready(hard_state=STATE)) is None
    assert storage.save_job(Ready()) is None
    for state in (ENCODED, disk.log.hard_state):
        job = storage.save_job(Ready(entries=[ENTRY]))
        job()
        disk.log.append.assert_called_with(ENTRIES, state, sync=True)
        job.begin()
        disk.log.append.assert_called_with(ENTRIES, state, sync=False)


def test_a_waiting_state_never_replaces_a_later_vote(storage, disk):
    storage.save_job(Ready(hard_state=HardState(1, 0, 7)))
    storage.save_job(Ready(hard_state=STATE, must_sync=True))()
    storage.close()
    assert disk.mock_calls == [call.log.append([], ENCODED, sync=True), call.log.close()]


def test_closing_saves_the_commit_index(storage, disk):
    storage.save_job(Ready(hard_state=STATE))
    storage.close()
    assert disk.mock_calls == [call.log.append([], ENCODED, sync=False), call.log.close()]


def test_a_snapshot_is_stored_and_committed_before_the_log_is_released(storage, disk):
    storage.save_job(Ready(hard_state=STATE))
    storage.snapshot_job(STORED, disk.skipped)()
    assert disk.mock_calls == [*SAVE, call.log.append([], ENCODED, sync=True), *RELEASE]
    assert storage.snapshot_index == 7


def test_only_a_snapshot_without_room_is_skipped_and_its_commit_index_is_saved(storage, disk):
    disk.files.save.side_effect = [
        SnapshotFailed(Path("snap"), OSError(n, "")) for n in (errno.ENOSPC, errno.EIO)
    ]
    storage.save_job(Ready(hard_state=STATE))
    storage.snapshot_job(STORED, disk.skipped)()
    assert disk.mock_calls == [SAVE[0], call.log.append([], ENCODED, sync=True), call.skipped()]
    with pytest.raises(SnapshotFailed):
        storage.snapshot_job(STORED, disk.skipped)()


def test_a_received_snapshot_replaces_the_entries(storage, disk):
    storage.save_job(Ready(hard_state=STATE, snapshot=SNAPSHOT))()
    assert disk.mock_calls == [
        *SAVE,
        call.log.forget_entries(),
        call.log.append([], ENCODED, sync=True),
        *RELEASE,
    ]


def test_a_writer_that_is_never_closed_lets_the_process_exit():
    before = set(threading.enumerate())
    writer = LogWriter(Mock())
    started = set(threading.enumerate()) - before
    writer.close()
    assert [thread.daemon for thread in started if thread.name == "etcdpy-wal"] == [True]
