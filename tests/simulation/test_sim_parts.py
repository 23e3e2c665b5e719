"""The simulated clock, disk and backend behave like the real ones, also when they fail."""

import random
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from etcdpy.state.mvcc.records import encode_revision
from etcdpy.storage.backend import Backend, Bucket
from tests.simulation.backend import MemoryBackend
from tests.simulation.clock import SimClock
from tests.simulation.database import Database
from tests.simulation.disk import SECTOR_BYTES, PowerLost, SimDisk

pytestmark = pytest.mark.patches  # the simulator puts its own disk under the member

PATH = Path("/directory/file")
# Methods that only a real database file needs.
NOT_SIMULATED = frozenset(
    {
        "open",
        "append",
        "flush_in_parts",
        "close",
        "abandon",
        "view",
        "open_readers",
        "observe_file",
        "entries",
        "sync",
        "defragment",
        # Only a defragmentation calls these.
        "fail",
        "switch_to",
        # No simulated flush finds the volume full.
        "retry_flush",
        "stop_waiting",
        # No earlier release writes to a simulated database.
        "complete_sums",
    }
)


def test_events_are_ordered_by_time_and_then_by_scheduling() -> None:
    clock = SimClock()
    seen: list[str] = []
    for delay, name in ((2.0, "late"), (1.0, "first"), (1.0, "second"), (0.0, "now")):
        clock.later(delay, seen.append, name)
    while len(clock):
        handler, argument = clock.next()
        handler(argument)
    assert seen == ["now", "first", "second", "late"]
    assert clock.now == 2.0


# The disk.


def disk_with_file(content: bytes) -> tuple[SimDisk, int]:
    disk = SimDisk()
    disk.make_directory(PATH.parent)
    descriptor = disk.open(PATH, create=True)
    disk.pwrite(descriptor, content, 0)
    disk.fdatasync(descriptor)
    disk.sync_directory(PATH.parent)
    return disk, descriptor


def test_synced_data_survives_every_crash() -> None:
    disk, _ = disk_with_file(b"synced" * 500)
    for seed in range(20):
        assert disk.after_crash(random.Random(seed)).read(PATH) == b"synced" * 500


def test_unsynced_sectors_have_old_or_new_content_after_a_crash() -> None:
    disk, descriptor = disk_with_file(bytes(4 * SECTOR_BYTES))
    disk.pwrite(descriptor, b"n" * 4 * SECTOR_BYTES, 0)
    patterns = set()
    for seed in range(60):
        content = disk.after_crash(random.Random(seed)).read(PATH)
        sectors = [content[start : start + SECTOR_BYTES] for start in range(0, len(content), SECTOR_BYTES)]
        assert set(sectors) <= {bytes(SECTOR_BYTES), b"n" * SECTOR_BYTES}
        patterns.add(tuple(sector[0] for sector in sectors))
    assert len(patterns) > 8


def test_an_interrupted_sync_may_or_may_not_be_durable() -> None:
    disk, descriptor = disk_with_file(bytes(SECTOR_BYTES))
    disk.syncs_left = 1
    disk.fdatasync(descriptor)
    disk.pwrite(descriptor, b"n" * SECTOR_BYTES, 0)
    with pytest.raises(PowerLost):
        disk.fdatasync(descriptor)
    contents = {disk.after_crash(random.Random(seed)).read(PATH) for seed in range(20)}
    assert contents == {bytes(SECTOR_BYTES), b"n" * SECTOR_BYTES}


@pytest.mark.parametrize("synced", [True, False])
def test_a_rename_is_lost_unless_its_directory_was_synced(synced: bool) -> None:
    disk, _ = disk_with_file(b"x")
    target = PATH.with_name("other")
    disk.rename(PATH, target)
    if synced:
        disk.sync_directory(PATH.parent)
    names = {tuple(disk.after_crash(random.Random(seed)).list_directory(PATH.parent)) for seed in range(20)}
    assert names == ({("other",)} if synced else {("other",), ("file",)})


def test_a_crash_releases_locks() -> None:
    disk, descriptor = disk_with_file(b"x")
    assert disk.lock(descriptor)
    assert not disk.lock(disk.open(PATH))
    again = disk.after_crash(random.Random(1))
    assert again.lock(again.open(PATH))


def test_a_full_disk_writes_a_part_of_the_data() -> None:
    disk, descriptor = disk_with_file(b"12345")
    disk.allow(0, short_write_bytes=2)
    assert disk.pwrite(descriptor, b"abcde", 0) == 2
    with pytest.raises(OSError, match="No space left"):
        disk.pwrite(descriptor, b"cde", 2)
    assert disk.read(PATH) == b"ab345"


# The backend.


def memory_backend(database: Database | None = None, queue: list[Any] | None = None) -> MemoryBackend:
    submit = (lambda commit: commit()) if queue is None else queue.append
    return MemoryBackend(database or Database(), submit, lambda key, value: None)


def test_the_simulated_backend_has_all_methods_of_the_real_one() -> None:
    real = {name for name in dir(Backend) if not name.startswith("_")} - NOT_SIMULATED
    assert real <= set(dir(memory_backend())), sorted(real - set(dir(memory_backend())))


KEYS = st.sampled_from([b"a", b"ab", b"b", b"c\x00", b"d"])
STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("put"), KEYS, st.binary(max_size=3)),
        st.tuples(st.just("delete"), KEYS),
        st.tuples(st.just("flush")),
        st.tuples(st.just("scan"), KEYS, st.none() | KEYS),
        st.tuples(st.just("floor"), KEYS, KEYS),
    ),
    max_size=30,
)


@settings(derandomize=True, max_examples=25, deadline=None)
@given(STEPS)
def test_the_simulated_backend_returns_the_same_as_the_real_one(
    tmp_path_factory: pytest.TempPathFactory, steps: list[tuple[Any, ...]]
) -> None:
    real = Backend.open(tmp_path_factory.mktemp("backend") / "db", map_bytes=1 << 28)
    simulated = memory_backend()
    bucket = Bucket.LEASE
    try:
        for name, *arguments in steps:
            answers = [answer_of(backend, bucket, name, arguments) for backend in (real, simulated)]
            assert answers[0] == answers[1], (name, arguments)
    finally:
        real.close()


def answer_of(backend: Any, bucket: int, name: str, arguments: list[Any]) -> Any:
    if name == "flush":
        return backend.flush()
    if name == "scan":
        start, end = arguments
        if end is not None and end < start:
            return None
        return (
            list(backend.items(bucket, start, end)),
            backend.value_page(bucket, start, end, 1000)[0],
            backend.get(bucket, start),
            backend.get_many(bucket, [start, b"nobody"]),
            backend.last(bucket),
        )
    if name == "floor":
        start, end = sorted(arguments)
        return backend.floor(bucket, start, end)
    return getattr(backend, name)(bucket, *arguments)


def test_unflushed_records_count_toward_the_quota_as_in_the_real_backend(tmp_path: Path) -> None:
    def trends(backend: Any) -> list[tuple[int, ...]]:
        """Return whether each step raises (1) or lowers (-1) the live size and the size for the quota."""
        first, second = encode_revision(2), encode_revision(3)
        steps = [
            lambda: backend.put_record(first, bytes(100)),
            backend.flush_sync,
            lambda: backend.put_record(second, bytes(100)),
            lambda: backend.delete(Bucket.KEY, first),
            backend.flush_sync,
        ]
        result = []
        for step in steps:
            before = backend.live_bytes, backend.quota_bytes
            step()
            after = backend.live_bytes, backend.quota_bytes
            result.append(tuple((new > old) - (new < old) for old, new in zip(before, after, strict=True)))
        return result

    real = Backend.open(tmp_path / "db", map_bytes=1 << 28)
    try:
        assert trends(memory_backend()) == trends(real) == [(1, 1), (0, 0), (1, 1), (0, 0), (-1, 0)]
    finally:
        real.close()


def test_flushed_data_and_its_index_survive_a_crash() -> None:
    database = Database()
    backend = memory_backend(database)
    backend.put(Bucket.LEASE, b"1", b"flushed")
    backend.set_consistent(7, 2)
    backend.flush()
    backend.put(Bucket.LEASE, b"2", b"lost")
    backend.set_consistent(8, 2)
    again = memory_backend(database)
    assert (again.consistent_index, again.consistent_term) == (7, 2)
    assert dict(again.items(Bucket.LEASE)) == {b"1": b"flushed"}


def test_a_flush_contains_only_earlier_writes() -> None:
    database, done = Database(), list[int]()
    queue: list[Any] = []
    backend = memory_backend(database, queue)
    backend.put(Bucket.LEASE, b"1", b"x")
    backend.set_consistent(1, 1)
    backend.flush(lambda error: done.append(1))
    backend.put(Bucket.LEASE, b"2", b"y")
    backend.set_consistent(2, 1)
    backend.flush(lambda error: done.append(2))
    assert (database.index, done) == (0, [])
    queue.pop(0)()
    assert (database.index, done, sorted(database.buckets[Bucket.LEASE])) == (1, [1], [b"1"])
    queue.pop(0)()
    assert (database.index, done, sorted(database.buckets[Bucket.LEASE])) == (2, [1, 2], [b"1", b"2"])
