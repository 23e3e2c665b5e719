"""Segments whose records have valid CRCs: which sequences are recovered, read and kept.

`test_wal_later_append` explains the notation.
"""

from contextlib import nullcontext
from typing import TYPE_CHECKING

import pytest

from etcdpy.proto import raft_pb2, wal_pb2
from etcdpy.storage.wal import Log, SnapshotRecord, WalError
from etcdpy.storage.wal.committed_reader import CommittedReader
from etcdpy.storage.wal.entry_reader import EntryUnavailable
from etcdpy.storage.wal.errors import CorruptRecord
from etcdpy.storage.wal.log import HELD_SEGMENTS_MAX
from etcdpy.storage.wal.record import RecordKind
from etcdpy.storage.wal.segment import SegmentName, contiguous_end
from tests.storage.wal.conftest import Writer
from tests.storage.wal.segments import DIRECTORY, PATH, Segment, encode, recover

if TYPE_CHECKING:
    from tests.simulation.disk import SimDisk

pytestmark = pytest.mark.land

TERM_MAX = 1 << 48


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        ("m s0", "does not start with a CRC record"),
        ("c s0 m", "must have METADATA"),
        ("c", "header of the segment is incomplete"),
        ("c m s0 e1.1 e3.1", "entry 3 follows 1"),
        ("c m s0 e1.1 e2.2 e3.1", "term 1 at index 3 follows 2"),
        ("c m s0 e0.1", "not a raft entry"),
        ("c m s0 e1.0", "not a raft entry"),
        (f"c m s0 e1.{TERM_MAX} e2.{TERM_MAX + 1}", "not a raft entry: index 2"),
        (f"c m s0 h{TERM_MAX}.0.0 h{TERM_MAX + 1}.0.0", f"hard state of term {TERM_MAX + 1}"),
        ("c m s0 h0.0.0 h2.0.0 h1.0.0", "term 1 after term 2"),
        ("c m s0 e1.1 e2.2 h1.0.0", "term 1 after term 2"),
    ],
)
def test_impossible_sequences_are_refused(words: str, reason: str) -> None:
    with pytest.raises(WalError, match=reason):
        recover(encode(words))


@pytest.mark.parametrize(
    ("kind", "body", "reason"),
    [
        (
            RecordKind.ENTRY,
            raft_pb2.Entry(Type=1, Term=2, Index=1).SerializeToString(),
            "change without data",
        ),
        (RecordKind.ENTRY, b"\x08\x07\x10\x02\x18\x01", "not a raft entry"),
        (RecordKind.STATE, b"?", "not a .*HardState"),
        (RecordKind.METADATA, b"other", "different logs"),
        (RecordKind.SNAPSHOT, wal_pb2.Snapshot(index=1).SerializeToString(), "without index or term"),
        (RecordKind.SNAPSHOT, wal_pb2.Snapshot(term=1).SerializeToString(), "without index or term"),
    ],
)
def test_incomplete_records_are_refused(kind: RecordKind, body: bytes, reason: str) -> None:
    segment = Segment()
    segment.add(kind, body)
    with pytest.raises(CorruptRecord, match=f"offset {segment.synced_bytes}: .*{reason}"):
        recover(segment.data)


def test_the_fields_of_an_entry_may_have_any_order() -> None:
    segment = Segment()
    bodies = [b"\x18\x01\x10\x02", b"\x08\x01\x18\x02\x10\x02\x22\x01c"]
    for body in bodies:
        segment.add(RecordKind.ENTRY, body)
    assert recover(segment.data).encoded == bodies


def test_the_first_later_snapshot_is_reported() -> None:
    assert recover(encode("c m s0 e1.1 s1.1 e2.1 s2.1")).next_snapshot.index == 1


def read_first(disk: SimDisk, data: bytes, committed: tuple[int, int]) -> list[bytes]:
    disk.make_directory(DIRECTORY)
    disk.write(PATH, data)
    return list(CommittedReader(disk, DIRECTORY).read(1, 1, committed))


@pytest.mark.parametrize(
    ("words", "is_committed"),
    [
        ("e1.1 e2.2 e3.2 s2.2 e4.5", True),
        ("e1.1 e2.2 e3.3 s1.1 s2.2 s3.3 e4.5", True),
        ("e1.1 e2.1 e3.3 e2.2 e3.2 s3.2 e4.5", True),
        ("e1.1 e2.2 e3.2 s2.4 e3.4 e4.5", False),
        ("e1.1 e2.2 e2.3 s1.4 e2.4 e3.4 e4.5", False),
        ("e1.1 e2.2 s3.2 e4.5", False),
        ("e1.1 e2.2 s3.2 e3.2 e4.5", True),  # a crash prevented its installation, and the log continued
    ],
)
def test_entries_before_a_snapshot_of_another_term_are_not_committed(
    disk: SimDisk, words: str, is_committed: bool
) -> None:
    data = encode(f"c m s0 {words}")
    if is_committed:
        assert read_first(disk, data, (4, 5)) == [Writer.entry(1)[1]]
    else:
        with pytest.raises(EntryUnavailable):
            read_first(disk, data, (4, 5))


def test_damage_before_the_committed_entry_is_named(disk: SimDisk) -> None:
    with pytest.raises(EntryUnavailable, match="cannot read"):
        read_first(disk, encode("c m e1.1 x e2.1"), (2, 1))
    segment = Segment()
    segment.add(RecordKind.ENTRY, b"\xff")
    with pytest.raises(EntryUnavailable, match="cannot be decoded"):
        read_first(disk, segment.put(1).data, (1, 2))


def test_segments_before_a_gap_are_ignored() -> None:
    names = [SegmentName(sequence, 0) for sequence in (0, 1, 3, 4, 5)]
    assert [contiguous_end(names[:end]) for end in (0, 2, 3, 5)] == [[], names[:2], names[2:3], names[2:]]


def test_a_snapshot_keeps_later_entries_only_if_it_is_of_their_log(disk: SimDisk) -> None:
    disk.make_directory(DIRECTORY)
    for words, indexes in [("e2.2 e3.3 s2.2", [3]), ("e2.1 e3.3 s2.2", []), ("e2.2 e3.3 e2.2 s2.2", [])]:
        disk.write(PATH, encode(f"c m s0 e1.1 {words}"))
        log, recovered = Log.open(DIRECTORY, SnapshotRecord(2, 2), segment_bytes=512, files=disk)
        assert [entry.Index for entry in recovered.entries] == indexes
        with nullcontext() if indexes else pytest.raises(EntryUnavailable):
            log.entry_reader().read(3, 3, 9)
        log.close()


def test_the_terms_of_replaced_entries_do_not_count() -> None:
    recovered = recover(encode("c m s0 h1.7.0 e1.1 e2.3 e3.3 e2.1 e3.2"))
    assert recovered.hard_state == raft_pb2.HardState(term=2, vote=0, commit=0)


def test_a_corrected_term_is_written_to_the_log(disk: SimDisk) -> None:
    disk.make_directory(DIRECTORY)
    disk.write(PATH, encode("c m s0 h1.7.0 e1.2"))
    log, _ = Log.open(DIRECTORY, SnapshotRecord(), segment_bytes=512, files=disk)
    assert log.hard_state == Writer.state(2, 0, vote=0)


def test_a_held_index_keeps_its_segment_up_to_the_limit(disk: SimDisk) -> None:
    writer = Writer(Log.create(DIRECTORY, b"who", segment_bytes=256, segments_max=1, files=disk))
    writer.log.held_index = 4
    for appends, kept in [(3 + HELD_SEGMENTS_MAX, HELD_SEGMENTS_MAX), (1, 1), (1, 1)]:
        for _ in range(appends):
            writer.batch(1, size=256)
        writer.log.release_to(writer.log.last_index)
        assert len(disk.list_directory(DIRECTORY)) == kept
