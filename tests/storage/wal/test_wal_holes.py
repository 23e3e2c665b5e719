"""A hole before a later append is refused, and whatever a power cut leaves is accepted."""

import random

import pytest

from etcdpy.server.disk.log_writer import LogWrite
from etcdpy.storage.wal import Log, SnapshotRecord
from etcdpy.storage.wal.errors import CorruptRecord
from etcdpy.storage.wal.record import RecordKind, RecordReader
from etcdpy.storage.wal.recovery import DiscardedTail
from tests.simulation.disk import SECTOR_BYTES, PowerLost, SimDisk
from tests.storage.wal.conftest import Writer
from tests.storage.wal.segments import CONF_STATE, DIRECTORY, PATH, SEGMENT_BYTES, Segment, recover
from tests.support.tiers import sized


def zeroed(data: bytes, start: int, size: int = SECTOR_BYTES) -> bytes:
    return data[:start] + bytes(size) + data[start + size :]


@pytest.mark.parametrize("value_bytes", [10, 700])
@pytest.mark.parametrize("hole_bytes", [8, 512, 4096])
@pytest.mark.parametrize("is_garbage", [False, True])
def test_a_hole_before_later_appends_is_refused(value_bytes: int, hole_bytes: int, is_garbage: bool) -> None:
    segment = Segment().put(6000 // (value_bytes + 60), value_bytes)
    starts = [*range(0, len(segment.data) - hole_bytes, SECTOR_BYTES)]
    starts += [start for start, _, _ in RecordReader(segment.data, None)][:20]
    data = segment.put(9 + 1000 // value_bytes, value_bytes).data
    for start in starts:
        filling = random.Random(start).randbytes(hole_bytes) if is_garbage else bytes(hole_bytes)
        with pytest.raises(CorruptRecord):
            recover(data[:start] + filling + data[start + hole_bytes :] + bytes(1000))


@pytest.mark.parametrize("second", ["zeros", "garbage", "end of file"])
def test_a_second_fault_does_not_hide_a_hole(second: str) -> None:
    data = zeroed(Segment().put(40).data, 1024)
    for start in range(2048, len(data), SECTOR_BYTES):
        rest = data[start + SECTOR_BYTES :]
        ends = {"zeros": bytes(SECTOR_BYTES) + rest, "garbage": b"?" * SECTOR_BYTES + rest}
        with pytest.raises(CorruptRecord):
            recover(data[:start] + ends.get(second, b""))


@pytest.mark.parametrize("later", ["entry", "commit", "start", "snapshot"])
def test_one_later_record_is_enough(later: str) -> None:
    segment = Segment().put(1, 300)
    start = len(segment.data)
    segment.put(1, 1500)
    assert recover(zeroed(segment.data, start, 1024 - start)).encoded == segment.entries[:1]
    if later == "entry":
        segment.add_entry(b"")
    elif later == "snapshot":
        segment.add_entry(b"")
        segment.add(RecordKind.SNAPSHOT, SnapshotRecord(1, 2, CONF_STATE).encode())
    else:
        segment.commit += later == "commit"
        segment.add_state()
    with pytest.raises(CorruptRecord, match="hole"):
        recover(zeroed(segment.data, start, 1024 - start))


def test_a_hole_among_votes_is_refused() -> None:
    segment = Segment()
    for _ in range(60):
        segment.term += 1
        segment.add_state()
    with pytest.raises(CorruptRecord):
        recover(zeroed(segment.data, 512))


def test_a_hole_that_hides_a_snapshot_of_the_leader_is_refused() -> None:
    segment = Segment().put(4)
    assert 512 < len(segment.data) < 900
    segment.add(RecordKind.SNAPSHOT, SnapshotRecord(1_000_000, 2, CONF_STATE).encode())
    segment.last_index = 1_000_000
    with pytest.raises(CorruptRecord):
        recover(zeroed(segment.put(10).data, 512))


def test_a_member_ends_each_append_with_a_hard_state(disk: SimDisk) -> None:
    log = Log.create(DIRECTORY, b"who", [], Writer.state(1, 0), segment_bytes=SEGMENT_BYTES, files=disk)
    for index in range(1, 20):
        LogWrite(log, [Writer.entry(index, size=100)], None)()
    with pytest.raises(CorruptRecord):
        recover(zeroed(disk.read(PATH), 512))


def test_the_discarded_tail_is_described() -> None:
    segment = Segment().put(1)
    start = len(segment.data)
    data = zeroed(segment.put(1, 2000).data, 512)
    copy = PATH.with_name(PATH.name + ".broken")
    assert recover(data + bytes(99)).discarded == DiscardedTail(
        PATH, start, len(data.rstrip(b"\0")) - start, copy
    )
    assert recover(segment.data).discarded is None


@pytest.mark.parametrize("shift", range(8))
@pytest.mark.parametrize("lost", [0, 1])
def test_a_value_that_continues_the_log_is_no_later_append(shift: int, lost: int) -> None:
    """Either the entry's header gives the value's length, or the real hard state contradicts the value."""
    segment = Segment().put(3)
    future = Segment().put(30).data[segment.synced_bytes :]
    segment.commit = segment.last_index
    segment.add_entry(b"x" * shift + future)
    segment.add_state()
    start = max(lost * SECTOR_BYTES, segment.synced_bytes)
    torn = zeroed(segment.data, start, SECTOR_BYTES - start % SECTOR_BYTES)
    assert recover(torn).encoded == segment.entries[:3]


def some_value(rng: random.Random, segment: Segment) -> bytes:
    """Return zeros, noise, or a part of a log, at any alignment. No such part could be the next records."""
    size = rng.choice((0, 30, 400, 2500))
    source = rng.choice(("zeros", "noise", "own log", "other log"))
    if source in ("zeros", "noise"):
        return bytes(size) if source == "zeros" else rng.randbytes(size)
    if source == "own log":
        data = segment.data[: segment.synced_bytes]
    else:
        data = (
            Segment(term=rng.randint(1, segment.synced_term), vote=8, first_index=rng.choice((1, 9000)))
            .put(20)
            .data
        )
    start = rng.choice((0, rng.randrange(len(data)), max(len(data) - size, 0)))
    return b"x" * rng.randrange(8) + data[start : start + size]


def write_until_fsync(rng: random.Random, segment: Segment) -> list[int]:
    """Write what etcd may write between two fsyncs. Return the length of the file after each write."""
    lengths = [len(segment.data)]
    for _ in range(min(rng.choice((0, 1, 50)), segment.last_index - segment.commit)):
        segment.commit += 1
        segment.add_state()
        lengths.append(len(segment.data))
    if rng.random() < 0.1 and segment.commit:
        segment.add(RecordKind.SNAPSHOT, SnapshotRecord(segment.commit, 2, CONF_STATE).encode())
        return [*lengths, len(segment.data)]
    old = (segment.term, segment.commit)
    segment.term += rng.random() < 0.2
    count = rng.choice((0, 1, 3, 40))
    for _ in range(count):
        segment.add_entry(some_value(rng, segment) if count < 40 else b"v")
    if count and rng.random() < 0.3:
        segment.commit = rng.randint(segment.commit, segment.last_index)
    if old != (segment.term, segment.commit):
        segment.add_state()
    return [*lengths, len(segment.data)]


@pytest.mark.land
def test_no_power_cut_makes_a_start_fail() -> None:
    """Each sector has the content that it had after any one of the unsynced writes."""
    discarded = 0
    for seed in range(sized(300, 30_000)):
        rng, segment = random.Random(seed), Segment()
        for _ in range(rng.randint(1, 5)):
            segment.sync()
            lengths = write_until_fsync(rng, segment)
        for _ in range(4):
            data, share = b"", rng.choice((0.1, 0.5))
            for start in range(0, lengths[-1], SECTOR_BYTES):
                length = rng.choice(lengths[:-1]) if rng.random() < share else lengths[-1]
                data += segment.data[start : min(start + SECTOR_BYTES, length)].ljust(SECTOR_BYTES, b"\0")
            try:
                recovered = recover(data[: rng.choice((len(data), rng.randint(lengths[0], len(data))))])
            except CorruptRecord as error:
                pytest.fail(f"seed {seed}: {error}")
            kept = max(len(recovered.encoded), segment.synced_entries)
            assert recovered.encoded == segment.entries[:kept], seed
            discarded += recovered.discarded is not None
    assert discarded > 300


def test_no_series_of_power_cuts_makes_a_start_fail() -> None:
    """The power also fails during starts, new segments and new terms, and after appends without an fsync."""
    corrected = 0
    for seed in range(sized(40, 3000)):
        rng, disk = random.Random(seed), SimDisk()
        Log.create(DIRECTORY, b"who", segment_bytes=8192, files=disk).close()
        promised: list[bytes] = []
        promised_term = 0
        for _ in range(8):
            disk.syncs_left = rng.randrange(12)
            try:
                log, recovered = Log.open(DIRECTORY, SnapshotRecord(), segment_bytes=8192, files=disk)
                written = recovered.encoded
                assert written[: len(promised)] == promised, seed
                saved = recovered.hard_state
                term = 0 if saved is None else saved.term
                assert term >= promised_term, seed
                if saved is not None:
                    assert all(entry.Term <= term for entry in recovered.entries), seed
                    corrected += not saved.vote  # each hard state below has a vote
                while True:
                    last, sync = log.last_index, rng.random() < 0.5
                    sizes = rng.choices((10, 900), k=rng.randrange(4))
                    is_new_term = not term or rng.random() < 0.5
                    term += is_new_term
                    entries = [Writer.entry(last + step, term, size) for step, size in enumerate(sizes, 1)]
                    state = Writer.state(term, last) if is_new_term or rng.random() < 0.5 else None
                    log.append(entries, state, sync=sync)
                    written += [entry for _, entry in entries]
                    if sync:
                        promised = list(written)
                        promised_term = term
            except PowerLost:
                disk = disk.after_crash(rng)
    assert corrected > 3
