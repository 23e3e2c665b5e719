"""Entries are read back from an open log: the last one written for each index, in bounded steps."""

import random

import pytest

from etcdpy.proto.raft_pb2 import Entry, HardState
from etcdpy.storage.wal import EntryUnavailable, Log, RealFiles, SnapshotRecord
from etcdpy.storage.wal.entry_reader import RUN_BYTES

pytestmark = pytest.mark.land


@pytest.fixture
def log(tmp_path):
    files = RealFiles(unsafe_no_fsync=True)
    log = Log.create(tmp_path / "wal", b"metadata", segment_bytes=2 * RUN_BYTES, segments_max=1, files=files)
    yield log
    log.close()


def append(log, first, datas):
    log.append(list(enumerate(datas, first)), b"state", sync=False)


def read(log, low, high):
    reader, found = log.entry_reader(), []
    while low + len(found) <= high:
        step = reader.read(low + len(found), high, 7)
        assert len(step) <= 7
        found += step
    return found


@pytest.mark.parametrize("seed", range(5))
def test_the_last_entry_written_for_each_index_is_read(log, seed):
    rng, expected = random.Random(seed), []
    for _ in range(80):
        if rng.random() < 0.3:
            del expected[max(len(expected) - rng.randrange(12), 0) :]
        sizes = rng.choices((10, 5000, RUN_BYTES + 1), (50, 50, 1), k=rng.randrange(1, 12))
        datas = [rng.randbytes(size) for size in sizes]
        append(log, len(expected) + 1, datas)
        expected += datas
    for low in (1, *rng.sample(range(1, len(expected)), 5)):
        high = rng.randint(low, len(expected))
        assert read(log, low, high) == expected[low - 1 : high]


@pytest.mark.parametrize("snapshot_term", [1, 2], ids=["own snapshot", "received snapshot"])
def test_a_reopened_log_reads_the_entries_after_its_snapshot(log, snapshot_term):
    def write(first, last, term):
        datas = [Entry(Term=term, Index=index, Data=bytes(30_000)) for index in range(first, last + 1)]
        datas = [entry.SerializeToString() for entry in datas]
        for index, data in enumerate(datas, first):
            log.append([(index, data)], HardState(term=term, commit=1).SerializeToString(), sync=False)
        return datas

    snapshot = SnapshotRecord(5, snapshot_term, b"")
    write(1, 10, 1)
    log.append_snapshot_record(snapshot)
    expected = write(6, 40, 2)[:24] + write(30, 50, 3)
    log.close()
    log, _ = Log.open(log.directory, snapshot)
    expected += write(51, 52, 3)
    for low in range(6, 53):
        assert read(log, low, 52) == expected[low - 6 :]
    with pytest.raises(EntryUnavailable, match="entry 5 is not in the log"):
        read(log, 5, 6)
    log.close()


def test_entries_before_a_received_snapshot_are_not_read(log):
    append(log, 1, [b"replaced"] * 5)
    log.forget_entries()
    append(log, 4, [b"new"])
    assert read(log, 4, 4) == [b"new"]
    with pytest.raises(EntryUnavailable, match="entry 3 is not in the log"):
        read(log, 3, 4)


def test_entries_of_removed_segments_are_not_read(log):
    for index in (1, 2):
        append(log, index, [bytes(2 * RUN_BYTES)])
    log.release_to(2)
    assert read(log, 2, 2) == [bytes(2 * RUN_BYTES)]
    with pytest.raises(EntryUnavailable, match="entry 1 is not in the log"):
        read(log, 1, 2)


def test_a_damaged_entry_is_not_read(log):
    append(log, 1, [b"correct"])
    (path,) = log.directory.glob("*.wal")
    path.write_bytes(path.read_bytes().replace(b"correct", b"damaged"))
    with pytest.raises(EntryUnavailable, match="CRC"):
        read(log, 1, 1)
