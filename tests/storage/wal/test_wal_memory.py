"""Recovery reads a segment in blocks, and decides as if it had read the whole file."""

import errno
import tracemalloc
from contextlib import nullcontext

import pytest

from etcdpy.storage.wal import Log, RealFiles, SnapshotRecord
from etcdpy.storage.wal.errors import CorruptRecord, UnreadableSegment
from etcdpy.storage.wal.later_append import has_later_append
from etcdpy.storage.wal.log import snapshot_records
from etcdpy.storage.wal.record import WINDOW_BYTES, RecordKind, RecordReader, encode_record
from tests.storage.wal.conftest import Writer

pytestmark = pytest.mark.land

SEGMENT_BYTES = 8 << 20


@pytest.mark.release
@pytest.mark.parametrize("damage", ["none", "torn", "hole", "length"])
def test_recovery_holds_no_whole_segment_in_memory(tmp_path, damage):
    files = RealFiles(unsafe_no_fsync=True)
    writer = Writer(Log.create(tmp_path, b"who", segment_bytes=SEGMENT_BYTES, files=files))
    for _ in range(150):
        writer.batch(1, size=100_000)
    snapshot = SnapshotRecord(149, 1, b"")
    writer.log.append_snapshot_record(snapshot)
    writer.batch(3, size=100_000)
    writer.log.close()
    path = max(tmp_path.glob("*.wal"))
    starts = [start for start, kind, _ in RecordReader(path.read_bytes(), None) if kind is RecordKind.ENTRY]
    offset, data = {
        "none": (0, b""),
        "torn": (starts[-3] + 1024, bytes(1024)),
        "hole": (starts[0] + 1024, bytes(1024)),
        "length": (starts[0] + 2, b"\x70"),
    }[damage]
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(data)
    original = path.read_bytes()

    tracemalloc.start()
    try:
        with pytest.raises(CorruptRecord) if damage in ("hole", "length") else nullcontext():
            assert snapshot_records(tmp_path)[-1] == snapshot
            log, recovered = Log.open(tmp_path, snapshot, segment_bytes=SEGMENT_BYTES, files=files)
            log.close()
            assert recovered.encoded == writer.promised[149 : 150 if damage == "torn" else None]
        assert tracemalloc.get_traced_memory()[1] < SEGMENT_BYTES // 4
    finally:
        tracemalloc.stop()
    if damage == "torn":
        assert recovered.discarded.copy.read_bytes() == original


def test_records_are_read_and_found_across_the_end_of_a_window(disk, directory):
    for size in range(WINDOW_BYTES - 160, WINDOW_BYTES + 40, 4):
        writer = Writer(Log.create(directory / str(size), b"who", segment_bytes=1 << 19, files=disk))
        writer.batch(1, size=size)
        writer.batch(4, size=size)
        writer.log.close()
        for _ in range(2):  # the first recovery rewrites the last append
            log, recovered = Log.open(directory / str(size), SnapshotRecord(), segment_bytes=4096, files=disk)
            log.close()
            assert recovered.encoded == writer.promised

        state, crc = encode_record(RecordKind.STATE, Writer.state(1, 0), 0)
        entry, _ = encode_record(RecordKind.ENTRY, Writer.entry(1)[1], crc)
        assert has_later_append(bytes(size // 8 * 8) + state + entry, 0, 0, 0)


def test_a_short_read_before_a_bad_block_is_not_the_end_of_the_file(disk, directory):
    writer = Writer(Log.create(directory, b"who", segment_bytes=1 << 14, files=disk))
    writer.batch(1, size=8000)
    writer.log.close()

    def read_at(path, offset, size):
        if offset >= 4096:
            raise OSError(errno.EIO, "bad block")
        return disk.read(path)[offset : min(offset + size, 4096)]

    disk.read_at = read_at
    with pytest.raises(UnreadableSegment):
        Log.open(directory, SnapshotRecord(), files=disk)
