"""A log under random appends, new leaders, snapshots and restarts, compared with a list of entries."""

import random
from pathlib import Path

import pytest

from etcdpy.storage.wal import Log, SnapshotRecord
from etcdpy.storage.wal.committed_reader import CommittedReader
from etcdpy.storage.wal.entry_reader import EntryUnavailable
from etcdpy.storage.wal.log import snapshot_records
from etcdpy.storage.wal.record import RecordReader
from etcdpy.storage.wal.segment import list_segments
from tests.simulation.disk import SimDisk
from tests.storage.wal.conftest import Writer
from tests.storage.wal.segments import CONF_STATE, DIRECTORY
from tests.support.tiers import sized

pytestmark = pytest.mark.land

SEGMENT_BYTES, SEGMENTS_MAX = 512, 3


@pytest.mark.parametrize("seed", range(sized(6, 200)))
def test_log_equals_the_model(seed: int) -> None:
    rng = random.Random(seed)
    machine = LogMachine(rng)
    changes = [
        machine.append,
        machine.change_leader,
        machine.commit_some,
        machine.take_snapshot,
        machine.receive_snapshot,
        machine.trim,
        machine.restart,
    ]
    for change in rng.choices(changes, [6, 3, 3, 2, 1, 1, 2], k=45):
        change()
        machine.check_files()
        machine.check_readers()
    machine.log.close()
    assert not machine.disk._open


class LogMachine:
    def __init__(self, rng: random.Random) -> None:
        self.rng, self.disk = rng, SimDisk()
        if rng.getrandbits(1):
            self.disk.make_directory(DIRECTORY)
        self.term = self.commit = self.last = 1
        self.terms = {1: 1}  # by index
        self.snapshot = SnapshotRecord()
        self.opened_at = 1  # the log's own reader has only later entries
        self.log = Log.create(DIRECTORY, b"who", [Writer.entry(1)], self.state, **self.options)
        self.committed_reader = CommittedReader(self.disk, DIRECTORY)
        self.check_files()

    @property
    def options(self) -> dict:
        return {"segment_bytes": SEGMENT_BYTES, "segments_max": SEGMENTS_MAX, "files": self.disk}

    @property
    def state(self) -> bytes:
        return Writer.state(self.term, self.commit)

    @property
    def starts(self) -> list[int]:
        return [name.first_index for name in list_segments(self.disk, DIRECTORY)]

    def entries(self, low: int, high: int) -> list[bytes]:
        return [Writer.entry(index, self.terms[index])[1] for index in range(low, high + 1)]

    def append(self) -> None:
        indexes = range(self.last + 1, self.last + self.rng.randint(2, 5))
        self.terms |= dict.fromkeys(indexes, self.term)
        self.last = indexes[-1]
        state = None if self.log.hard_state == self.state else self.state
        syncs, segments = bool(self.rng.getrandbits(1)), len(self.starts) + self.log.is_full
        self.log.append([Writer.entry(index, self.term) for index in indexes], state, sync=syncs)
        if not syncs:
            self.disk.fdatasync(self.log.begin_sync())
            self.log.end_sync(0.0, None)
        assert len(self.starts) == segments
        operations = self.disk.operations
        self.log.sync()
        assert self.disk.operations == operations

    def change_leader(self) -> None:
        self.term += 1
        self.last = self.rng.randint(self.commit, self.last)
        self.append()

    def commit_some(self) -> None:
        self.commit = self.rng.randint(self.commit, self.last)
        self.log.append([], self.state, sync=True)

    def take_snapshot(self) -> None:
        if self.commit > self.snapshot.index:
            self.snapshot = SnapshotRecord(self.commit, self.terms[self.commit], CONF_STATE)
            self.log.append_snapshot_record(self.snapshot)
            self.release()

    def receive_snapshot(self) -> None:
        self.term += 1
        self.opened_at = self.commit = self.last = self.last + self.rng.randint(self.commit == self.last, 2)
        self.snapshot, self.terms = SnapshotRecord(self.last, self.term, CONF_STATE), {}
        self.log.append_snapshot_record(self.snapshot)
        self.log.forget_entries()
        self.log.append([], self.state, sync=True)
        self.release()

    def release(self) -> None:
        segments = len(self.starts)
        self.log.held_index = self.snapshot.index if self.term % 2 else 0  # needed anyway
        self.log.release_to(self.snapshot.index)
        assert len(self.starts) >= min(segments, SEGMENTS_MAX)
        assert len(self.starts) <= SEGMENTS_MAX or self.starts[1] > self.snapshot.index

    def trim(self) -> None:
        before, can_trim = self.starts, self.log.can_trim(0)
        self.log.trim(0)
        assert can_trim == (self.starts != before)
        assert self.log.releasing_index == [*self.starts, 0][1]

    def restart(self) -> None:
        self.disk = self.disk.after_crash(self.rng)
        assert snapshot_records(DIRECTORY, files=self.disk)[-1] == self.snapshot
        self.log, recovered = Log.open(DIRECTORY, self.snapshot, **self.options)
        self.opened_at = self.snapshot.index
        self.committed_reader = CommittedReader(self.disk, DIRECTORY)
        assert recovered.encoded == self.entries(self.snapshot.index + 1, self.last)
        assert (recovered.metadata, recovered.hard_state.SerializeToString()) == (b"who", self.state)
        assert (recovered.discarded, recovered.next_snapshot) == (None, None)

    def check_files(self) -> None:
        """Everything is synced, and the log knows where its records end."""
        directory = self.disk.root.durable[DIRECTORY.name]
        assert directory.names == directory.durable
        assert all(file.durable is None for file in directory.names.values())
        records = RecordReader(self.disk.read(Path(DIRECTORY, max(directory.names))), None)
        list(records)
        assert len(records.data) == max(records.offset, SEGMENT_BYTES)
        assert self.log.segment_room == (SEGMENT_BYTES - records.offset, SEGMENT_BYTES)
        assert self.log.is_full == (records.offset >= SEGMENT_BYTES)
        assert (self.log.last_index, self.log.hard_state) == (self.last, self.state)

    def check_readers(self) -> None:
        reader = self.log.entry_reader()
        for index in (self.opened_at, self.last + 1):
            with pytest.raises(EntryUnavailable, match="not in the log"):
                reader.read(index, index, 99)
        first = max(self.opened_at + 1, self.starts[0])
        for _ in range(2 if first <= self.commit else 0):
            low, high = sorted(self.rng.choices(range(first, self.commit + 1), k=2))
            found: list[bytes] = []
            while low + len(found) <= high:
                found += reader.read(low + len(found), high, self.rng.randint(1, 4))
            assert found == self.entries(low, high)
            assert (
                list(self.committed_reader.read(low, high, (self.commit, self.terms[self.commit]))) == found
            )
