"""After crashes and full disks all synced entries are there, and damage is never taken for a torn write."""

import random
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from etcdpy.proto import raft_pb2
from etcdpy.raft.codec import decode_entries
from etcdpy.raft.messages import EntryType
from etcdpy.storage.wal import Log, SnapshotRecord, WalError, exists, snapshot_records
from etcdpy.storage.wal.errors import CorruptRecord, LogExists, LogFailed
from etcdpy.storage.wal.record import RecordKind, RecordReader, encode_record
from tests.support.tiers import examples, sized

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

pytestmark = pytest.mark.land


START = SnapshotRecord()
SEGMENT_BYTES = 8192
CONF_STATE = raft_pb2.ConfState(voters=[1, 2, 3], auto_leave=False).SerializeToString()


def reopen(disk: Any, directory: Path, mark: SnapshotRecord = START) -> Any:
    log, recovered = Log.open(directory, mark, segment_bytes=SEGMENT_BYTES, files=disk)
    log.close()
    return recovered


def encoded(recovered: Any) -> list[bytes]:
    return [entry.SerializeToString() for entry in recovered.entries]


def newest(disk: Any, directory: Path) -> Path:
    names: list[str] = disk.list_directory(directory)
    return directory / max(name for name in names if name.endswith(".wal"))


LENGTH_256 = (256).to_bytes(8, "little")


def records_end(data: bytes) -> int:
    """Return the end of the last record, whose last bytes may be zeros."""
    reader = RecordReader(data, None)
    return max((reader.offset for _ in reader), default=0)


@pytest.fixture
def written(disk: Any, directory: Path, writer_type: Any) -> Any:
    """A log of three batches. `ends` has the offset after each."""
    log = Log.create(directory, b"who we are", segment_bytes=SEGMENT_BYTES, files=disk)
    writer = writer_type(log)
    writer.ends, writer.promised_at = [], []
    for count in (2, 1, 3):
        writer.batch(count)
        writer.ends.append(records_end(disk.read(newest(disk, directory))))
        writer.promised_at.append(len(writer.promised))
    log.append_snapshot_record(SnapshotRecord(2, 1, CONF_STATE))
    log.close()
    writer.content = disk.read(newest(disk, directory))
    writer.end = records_end(writer.content)
    return writer


def test_a_truncated_file_keeps_all_earlier_batches(disk: Any, directory: Path, written: Any) -> None:
    path = newest(disk, directory)
    for cut in range(96, written.end):
        disk.write(path, written.content[:cut])
        recovered = reopen(disk, directory)
        kept = encoded(recovered)
        assert kept == written.promised[: len(kept)], cut
        whole_batches = sum(end <= cut for end in written.ends)
        if whole_batches:
            assert len(kept) >= written.promised_at[whole_batches - 1], cut
        data = disk.read(path)
        reader = RecordReader(data, None)
        ends = [reader.offset for _ in reader]
        assert not any(data[ends[-1] :]), cut
        # The last record may be the hard state, written once more.
        assert data[: ends[-2]] == written.content[: ends[-2]], cut
        assert len(data) == SEGMENT_BYTES


def test_a_truncated_file_is_copied_before_the_repair(disk: Any, directory: Path, written: Any) -> None:
    path = newest(disk, directory)
    torn = written.content[: written.ends[1] + 20]
    disk.write(path, torn)
    recovered = reopen(disk, directory)
    assert recovered.discarded.copy == path.with_name(path.name + ".broken")
    assert disk.read(recovered.discarded.copy) == torn
    assert reopen(disk, directory).discarded is None


def test_a_repaired_log_can_be_continued(disk: Any, directory: Path, written: Any, writer_type: Any) -> None:
    path = newest(disk, directory)
    for cut in range(written.ends[0], written.end, 7):
        disk.write(path, written.content[:cut])
        log, recovered = Log.open(directory, START, segment_bytes=SEGMENT_BYTES, files=disk)
        kept = encoded(recovered)
        writer = writer_type(log)
        writer.batch(2)
        log.close()
        assert encoded(reopen(disk, directory)) == kept + writer.promised


@pytest.mark.release
def test_every_flipped_bit_is_refused(disk: Any, directory: Path, written: Any) -> None:
    path = newest(disk, directory)
    for position in range(written.end):
        for bit in range(8):
            damaged = bytearray(written.content)
            damaged[position] ^= 1 << bit
            disk.write(path, bytes(damaged))
            with pytest.raises(WalError) as refused:
                reopen(disk, directory)
            assert str(path) in str(refused.value) or str(directory) in str(refused.value)
            assert disk.read(path) == damaged, "nothing was changed"
            assert disk.list_directory(directory) == [path.name]


def test_an_entry_of_joint_consensus_is_refused(disk: Any, directory: Path, writer_type: Any) -> None:
    log = Log.create(directory, b"who we are", segment_bytes=SEGMENT_BYTES, files=disk)
    entry = raft_pb2.Entry(Type=raft_pb2.EntryConfChangeV2, Term=1, Index=1, Data=b"\x08\x00")
    log.append([(1, entry.SerializeToString())], writer_type.state(1, 1, 0), sync=True)
    log.close()
    with pytest.raises(CorruptRecord, match="entry 1 is a ConfChangeV2; joint consensus is not supported"):
        reopen(disk, directory)


# The first three have each term and each vote once.
TERMS_AND_VOTES = [((1, 2, 5)[(n + n // 3) % 3], (0, 1, 0x8E9E05C52164694D)[n % 3]) for n in range(9)]


@pytest.mark.release
@pytest.mark.parametrize("type_", [None, raft_pb2.EntryNormal])
@pytest.mark.parametrize(("term", "vote"), TERMS_AND_VOTES[: sized(3, 9)])
@pytest.mark.parametrize("last", ["entry", "state"])
def test_a_damaged_kind_of_a_record_is_found(
    disk: Any, directory: Path, writer_type: Any, type_: Any, term: int, vote: int, last: str
) -> None:
    """An entry without data and a hard state have the same fields, and the CRC does not cover the kind.
    etcd 3.7 writes normal entries without a type.
    """
    log = Log.create(directory, b"who we are", segment_bytes=SEGMENT_BYTES, files=disk)
    for index in (1, 2, 3):
        leads = raft_pb2.Entry(Type=type_, Term=term, Index=index)
        log.append([(index, leads.SerializeToString())], writer_type.state(term, index - 1, vote), sync=True)
    if last == "entry":
        log.append([writer_type.entry(4, term, 0)], None, sync=True)
    log.close()
    path = newest(disk, directory)
    content = disk.read(path)
    for position in range(records_end(content)):
        for bit in range(8):
            damaged = bytearray(content)
            damaged[position] ^= 1 << bit
            disk.write(path, bytes(damaged))
            with pytest.raises(WalError):
                reopen(disk, directory)
            try:
                snapshot_records(directory, files=disk)
            except WalError:
                pass


def test_a_hard_state_without_a_vote_is_not_taken_for_an_entry(
    disk: Any, directory: Path, writer_type: Any
) -> None:
    """As an entry, it would replace the first entry by a configuration change."""
    log = Log.create(directory, b"who we are", segment_bytes=SEGMENT_BYTES, files=disk)
    log.append([writer_type.entry(1, 2)], writer_type.state(2, 1, vote=0), sync=True)
    log.close()
    path = newest(disk, directory)
    content = disk.read(path)
    reader = RecordReader(content, None)
    at = max(
        start for start, kind in ((reader.start, reader.kind) for _ in reader) if kind is RecordKind.STATE
    )
    kind_at = content.index(bytes([0x08, RecordKind.STATE]), at)
    disk.write(path, content[: kind_at + 1] + bytes([RecordKind.ENTRY]) + content[kind_at + 2 :])
    with pytest.raises(CorruptRecord, match="not a raft entry"):
        reopen(disk, directory)


def test_entries_without_a_type_are_normal_entries(disk: Any, directory: Path) -> None:
    """etcd 3.7 sends and writes entries like this."""
    log = Log.create(directory, b"who we are", segment_bytes=SEGMENT_BYTES, files=disk)
    written = [raft_pb2.Entry(Term=2, Index=1), raft_pb2.Entry(Term=2, Index=2, Data=b"request")]
    log.append([(entry.Index, entry.SerializeToString()) for entry in written], None, sync=True)
    log.close()
    recovered = reopen(disk, directory)
    assert recovered.entries == written
    assert {entry.type for entry in decode_entries(recovered.encoded)} == {EntryType.NORMAL}


@settings(derandomize=True, max_examples=examples(200), deadline=None)
@given(data=st.data())
def test_a_flipped_bit_among_zeros_is_not_taken_for_a_torn_write(
    data: st.DataObject, request: pytest.FixtureRequest
) -> None:
    """Values with many zeros look like missing sectors. Records before a later write were synced."""
    disk, writer_type = type(request.getfixturevalue("disk"))(), request.getfixturevalue("writer_type")
    directory = request.getfixturevalue("directory")
    log = Log.create(directory, b"who", segment_bytes=1 << 17, files=disk)
    path = newest(disk, directory)
    synced = 0
    for index in range(1, 20):
        encoded_entry = raft_pb2.Entry(
            Type=raft_pb2.EntryNormal, Term=1, Index=index, Data=bytes(index * 100)
        ).SerializeToString()
        log.append([(index, encoded_entry)], writer_type.state(1, index - 1), sync=True)
        if index == 17:
            synced = records_end(disk.read(path))
    log.close()
    damaged = bytearray(disk.read(path))
    damaged[data.draw(st.integers(0, synced - 1))] ^= 1 << data.draw(st.integers(0, 7))
    disk.write(path, bytes(damaged))
    with pytest.raises(WalError):
        reopen(disk, directory)


def test_damaged_crc_of_a_record_with_zeros_is_not_taken_for_a_torn_write(
    disk: Any, directory: Path, writer_type: Any
) -> None:
    """The next record does not match the damaged CRC, but the records after it show a later write."""
    log = Log.create(directory, b"who", segment_bytes=1 << 17, files=disk)
    path = newest(disk, directory)
    for index in range(1, 4):
        if index == 2:
            entry_start = records_end(disk.read(path))
        entry = raft_pb2.Entry(Type=raft_pb2.EntryNormal, Term=1, Index=index, Data=bytes(2000))
        log.append([(index, entry.SerializeToString())], writer_type.state(1, index - 1), sync=True)
    log.close()
    intact = disk.read(path)
    crc_start = entry_start + 8 + 3  # after the length field, the kind, and the tag of the CRC
    for position in range(crc_start, crc_start + 4):
        damaged = bytearray(intact)
        damaged[position] ^= 1
        disk.write(path, bytes(damaged))
        with pytest.raises(WalError):
            reopen(disk, directory)


def test_a_flipped_bit_in_the_zeros_loses_nothing(disk: Any, directory: Path, written: Any) -> None:
    path = newest(disk, directory)
    for position in range(written.end, SEGMENT_BYTES, 37):
        damaged = bytearray(written.content)
        damaged[position] ^= 0x10
        disk.write(path, bytes(damaged))
        if position // 512 == written.end // 512:
            with pytest.raises(CorruptRecord, match=f"offset {written.end}"):
                reopen(disk, directory)
        else:
            assert encoded(reopen(disk, directory)) == written.promised


def test_the_error_for_damage_has_file_offset_and_remedy(disk: Any, directory: Path, written: Any) -> None:
    path = newest(disk, directory)
    damaged = bytearray(written.content)
    damaged[written.ends[0] + 30] ^= 1
    disk.write(path, bytes(damaged))
    with pytest.raises(CorruptRecord) as refused:
        reopen(disk, directory)
    assert (refused.value.path, refused.value.offset) == (path, written.ends[0])
    assert str(path) in str(refused.value)
    assert f"offset {written.ends[0]}" in str(refused.value)
    assert "If the other members have a quorum, move this member's data away" in str(refused.value)
    assert "Otherwise, run `etcdpyutl recover" in str(refused.value)
    with pytest.raises(CorruptRecord):
        snapshot_records(directory, files=disk)


def test_damage_in_an_older_segment_is_refused_even_at_its_end(
    disk: Any, directory: Path, writer_type: Any
) -> None:
    log = Log.create(directory, b"who", segment_bytes=2048, files=disk)
    for _ in range(12):
        writer_type(log).batch(1, size=500)
    log.close()
    older = directory / disk.list_directory(directory)[0]
    whole = disk.read(older)
    for damaged in (whole[:-1], whole[:-8], whole[: len(whole) // 2], whole + b"x", b"", bytes(2048)):
        disk.write(older, damaged)
        with pytest.raises(CorruptRecord):
            reopen(disk, directory)


def test_a_lost_sector_is_a_torn_write(disk: Any, directory: Path, writer_type: Any) -> None:
    """For all sets of missing sectors, synced batches are kept, and a prefix of the unsynced one at most."""
    log = Log.create(directory, b"who", segment_bytes=SEGMENT_BYTES, files=disk)
    writer = writer_type(log)
    writer.batch(2, size=300)
    path = newest(disk, directory)
    before = disk.read(path)
    log.append([writer.entry(index, 1, 600) for index in (3, 4, 5)], writer.state(1, 2), sync=True)
    log.close()
    after = disk.read(path)
    sectors = [start for start in range(0, SEGMENT_BYTES, 512) if before[start:][:512] != after[start:][:512]]
    assert 4 <= len(sectors) <= 6
    for lost in range(1, 1 << len(sectors)):
        torn = bytearray(after)
        for bit, start in enumerate(sectors):
            if lost >> bit & 1:
                torn[start : start + 512] = before[start : start + 512]
        disk.write(path, bytes(torn))
        recovered = reopen(disk, directory)
        assert encoded(recovered)[:2] == writer.promised
        assert [entry.Index for entry in recovered.entries] == list(range(1, len(recovered.entries) + 1))


def test_a_missing_sector_from_before_the_last_start_is_damage(
    disk: Any, directory: Path, writer_type: Any
) -> None:
    log = Log.create(directory, b"x", segment_bytes=SEGMENT_BYTES, files=disk)
    state = raft_pb2.HardState(term=1, vote=1, commit=1).SerializeToString()
    entry = raft_pb2.Entry(Type=raft_pb2.EntryNormal, Term=1, Index=1, Data=b"v" * 2000)
    log.append([(1, entry.SerializeToString())], state, sync=True)
    log.close()
    path = newest(disk, directory)
    before = disk.read(path)
    lost = bytearray(before)
    lost[1024:1536] = bytes(512)
    disk.write(path, bytes(lost))
    assert reopen(disk, directory).entries == [], "nobody can tell that it was synced"
    disk.write(path, before)
    assert len(reopen(disk, directory).entries) == 1
    seen = bytearray(disk.read(path))
    seen[1024:1536] = bytes(512)
    disk.write(path, bytes(seen))
    with pytest.raises(CorruptRecord):
        reopen(disk, directory)


def log_whose_next_length_ends_a_sector(
    disk: Any, directory: Path, writer_type: Any
) -> tuple[Log, Path, Any]:
    """Return a log, its file and its writer. The length of the next record is the last field in a sector."""
    log = Log.create(directory, b"who", segment_bytes=SEGMENT_BYTES, files=disk)
    path, writer = newest(disk, directory), writer_type(log)
    writer.batch(1)
    while records_end(disk.read(path)) % 512 != 504:
        log.append([], writer.state(1, 1), sync=True)
    return log, path, writer


def test_a_missing_head_of_a_record_before_a_later_write_is_damage(
    disk: Any, directory: Path, writer_type: Any
) -> None:
    """The length field is the last one in its sector, and the next sector is missing."""
    log, path, writer = log_whose_next_length_ends_a_sector(disk, directory, writer_type)
    head = records_end(disk.read(path)) + 8
    writer.batch(1, size=1500)
    writer.batch(1)
    log.close()
    content = bytearray(disk.read(path))
    content[head : head + 512] = bytes(512)
    disk.write(path, bytes(content))
    with pytest.raises(CorruptRecord):
        reopen(disk, directory)


@pytest.mark.parametrize("size", [39, 40, 64, 300, 1500])
def test_a_lost_sector_that_held_only_a_length_field(
    disk: Any, directory: Path, writer_type: Any, size: int
) -> None:
    """The field is the last one in its sector. This sector is missing, and all later ones are on disk."""
    log, path, writer = log_whose_next_length_ends_a_sector(disk, directory, writer_type)
    before = disk.read(path)
    log.append([writer.entry(2, 1, size), writer.entry(3)], writer.state(1, 1), sync=True)
    log.close()
    after = disk.read(path)
    lost = records_end(before) // 512 * 512
    disk.write(path, after[:lost] + before[lost : lost + 512] + after[lost + 512 :])
    assert encoded(reopen(disk, directory)) == writer.promised


def test_a_length_field_alone_in_its_sector_that_lost_a_bit(
    disk: Any, directory: Path, writer_type: Any
) -> None:
    """The field is zero because of damage: a later write follows, so the record was synced."""
    log, path, writer = log_whose_next_length_ends_a_sector(disk, directory, writer_type)
    reader = RecordReader(disk.read(path), None)
    assert list(reader)
    field = reader.offset
    entries = (writer.entry(2, 1, size) for size in range(512))
    entry = next(
        one
        for one in entries
        if encode_record(RecordKind.ENTRY, one[1], reader.crc or 0)[0][:8] == LENGTH_256
    )
    log.append([entry], writer.state(1, 1), sync=True)
    log.append([writer.entry(3)], writer.state(1, 2), sync=True)
    log.close()
    content = bytearray(disk.read(path))
    assert content[field : field + 8] == LENGTH_256
    content[field + 1] ^= 1
    disk.write(path, bytes(content))
    with pytest.raises(CorruptRecord):
        reopen(disk, directory)


def test_commits_beyond_the_last_entry_are_refused(disk: Any, directory: Path, writer_type: Any) -> None:
    log = Log.create(directory, b"who", segment_bytes=SEGMENT_BYTES, files=disk)
    log.append([writer_type.entry(1)], writer_type.state(1, 5), sync=True)
    log.close()
    with pytest.raises(WalError, match="up to 5 were committed but the log ends at 1"):
        reopen(disk, directory)


@pytest.mark.parametrize("is_overwritten", [True, False])
def test_replaced_entries_do_not_reappear_after_a_snapshot(
    disk: Any, directory: Path, writer_type: Any, is_overwritten: bool
) -> None:
    """With a last entry of an old term, a member would vote for candidates that lack committed entries."""
    log = Log.create(directory, b"who", segment_bytes=SEGMENT_BYTES, files=disk)
    writer = writer_type(log)
    writer.batch(6, term=3)
    if is_overwritten:
        log.append([writer.entry(4, term=7)], writer.state(7, 4), sync=True)
    mark = SnapshotRecord(4, 7, CONF_STATE)  # of a snapshot from the leader, if nothing was overwritten
    log.append_snapshot_record(mark)
    following = writer.entry(5, term=7)
    log.append([following], writer.state(7, 4), sync=True)
    log.append_snapshot_record(mark)
    log.close()
    assert encoded(reopen(disk, directory, mark)) == [following[1]]


def test_entries_after_an_own_snapshot_are_kept(disk: Any, directory: Path, writer_type: Any) -> None:
    log = Log.create(directory, b"who", segment_bytes=SEGMENT_BYTES, files=disk)
    writer = writer_type(log)
    writer.batch(6)
    mark = SnapshotRecord(4, 1, CONF_STATE)
    log.append_snapshot_record(mark)
    log.close()
    assert encoded(reopen(disk, directory, mark)) == writer.promised[4:]


def work(disk: Any, directory: Path, writer_type: Any, promised: list[bytes]) -> None:
    """Use all operations: new segments, unsynced appends, a snapshot record, a purge, a restart."""
    log = Log.create(directory, b"who", segment_bytes=2048, segments_max=2, files=disk)
    try:
        writer = writer_type(log)
        writer.promised = promised
        for turn in range(8):
            # Not synced by itself; the next batch may have to finish a segment that ends with it.
            log.append([], writer.state(1, log.last_index), sync=False)
            writer.batch(1 + turn % 3, size=200 + 100 * turn)
        log.append_snapshot_record(SnapshotRecord(6, 1, CONF_STATE))
        log.release_to(6)
        writer.batch(2)
    finally:
        log.close()


def survivors(disk: Any, directory: Path) -> list[bytes] | None:
    """Return all entries after the newest snapshot record, or None without a log."""
    if not exists(directory, files=disk):
        return None
    marks = snapshot_records(directory, files=disk) or [START]
    recovered = reopen(disk, directory, marks[-1])
    return [b""] * marks[-1].index + encoded(recovered)


def check_promises(found: list[bytes] | None, promised: list[bytes]) -> None:
    if found is None:
        assert not promised
        return
    assert len(found) >= len(promised)
    for position, (kept, expected) in enumerate(zip(found, promised, strict=False)):
        assert kept in (b"", expected), position


def count_operations(disk: Any, directory: Path, writer_type: Any) -> int:
    disk.allow(None)
    work(disk, directory, writer_type, [])
    return int(disk.operations)


@pytest.mark.parametrize("short_write_bytes", [0, 1, 100])
def test_a_full_disk_at_any_operation_loses_nothing_synced(
    directory: Path, disk: Any, writer_type: Any, short_write_bytes: int
) -> None:
    operations = count_operations(disk, directory, writer_type)
    assert operations > 40
    for allowed in range(operations):
        full = type(disk)()
        full.make_directory(directory.parent)
        full.allow(allowed, short_write_bytes=short_write_bytes)
        promised: list[bytes] = []
        with pytest.raises((LogFailed, OSError), match="No space left on device"):
            work(full, directory, writer_type, promised)
        full.allow(None)
        check_promises(survivors(full, directory), promised)


@settings(derandomize=True, max_examples=examples(200), deadline=None)
@given(data=st.data())
def test_a_crash_at_any_operation_loses_nothing_synced(
    data: st.DataObject, request: pytest.FixtureRequest
) -> None:
    disk_type, writer_type = type(request.getfixturevalue("disk")), request.getfixturevalue("writer_type")
    directory = request.getfixturevalue("directory")
    crashing = disk_type()
    crashing.make_directory(directory.parent)
    crashing.allow(data.draw(st.integers(0, 70)), short_write_bytes=data.draw(st.sampled_from([0, 300, 900])))
    promised: list[bytes] = []
    try:
        work(crashing, directory, writer_type, promised)
    except LogFailed, OSError:
        pass
    after = crashing.after_crash(random.Random(data.draw(st.integers(0, 1 << 16))))
    found = survivors(after, directory)
    check_promises(found, promised)
    # What the first start saw, the second sees too.
    assert survivors(after.after_crash(random.Random(0)), directory) == found


def test_after_a_full_disk_the_log_refuses_everything(disk: Any, directory: Path, writer_type: Any) -> None:
    log = Log.create(directory, b"who", segment_bytes=SEGMENT_BYTES, files=disk)
    writer = writer_type(log)
    writer.batch(2)
    disk.allow(0)
    with pytest.raises(LogFailed, match="No space left on device") as refused:
        writer.batch(1)
    assert str(newest(disk, directory)) in str(refused.value)
    assert "restart this member" in str(refused.value)
    disk.allow(None)
    for attempt in (
        lambda: writer.batch(1),
        lambda: log.append([], writer.state(1, 0), sync=False),
        lambda: log.append_snapshot_record(SnapshotRecord(1, 1, CONF_STATE)),
    ):
        with pytest.raises(LogFailed, match="No more entries are accepted"):
            attempt()
    log.close()
    assert encoded(reopen(disk, directory)) == writer.promised


@contextmanager
def write_without_memory(disk: Any, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Let the writes in the body fail for lack of memory, and check that the error reaches the caller."""

    def run_out_of_memory(*_arguments: object) -> int:
        raise MemoryError

    with monkeypatch.context() as patch:
        patch.setattr(disk, "pwrite", run_out_of_memory)
        with pytest.raises(MemoryError):
            yield


def test_a_write_that_ran_out_of_memory_does_not_damage_the_log(
    disk: Any, directory: Path, writer_type: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A member that stops after such an error still appends its last commit index."""
    log = Log.create(directory, b"who", segment_bytes=SEGMENT_BYTES, files=disk)
    writer = writer_type(log)
    writer.batch(2)
    with write_without_memory(disk, monkeypatch):
        log.append([writer.entry(3)], writer.state(1, 2), sync=True)
    with write_without_memory(disk, monkeypatch):
        log.append_snapshot_record(SnapshotRecord(5, 1, CONF_STATE))
    assert log.last_index == 2
    log.append([], writer.state(1, 2), sync=False)
    log.close()
    recovered = reopen(disk, directory)
    assert (encoded(recovered), recovered.hard_state.commit) == (writer.promised, 2)


def test_a_new_segment_has_no_hard_state_that_was_not_written(
    disk: Any, directory: Path, writer_type: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    log = Log.create(directory, b"who", segment_bytes=SEGMENT_BYTES, files=disk)
    writer = writer_type(log)
    writer.batch(2)
    with write_without_memory(disk, monkeypatch):
        log.append([writer.entry(index) for index in (3, 4, 5)], writer.state(1, 5), sync=True)
    log.append([writer.entry(3, size=SEGMENT_BYTES)], None, sync=True)
    log.append([writer.entry(4)], None, sync=True)
    log.close()
    recovered = reopen(disk, directory)
    assert (len(recovered.entries), recovered.hard_state.commit) == (4, 0)


def test_a_failed_creation_can_be_repeated(disk: Any, directory: Path) -> None:
    for allowed in range(30):
        full = type(disk)()
        full.make_directory(directory.parent)
        full.allow(allowed)
        try:
            Log.create(directory, b"who", segment_bytes=SEGMENT_BYTES, files=full).close()
        except LogFailed, OSError:
            full.allow(None)
            try:
                Log.create(directory, b"who", segment_bytes=SEGMENT_BYTES, files=full).close()
            except LogExists:
                pass
            assert reopen(full, directory).metadata == b"who"
        else:
            assert allowed > 5
            return
    pytest.fail("thirty operations are not enough to make a log")
