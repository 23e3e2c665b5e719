"""The database file: opening, errors, flushes, sizes and long keys."""

import errno
import gc
import os
import queue
from contextlib import closing
from typing import TYPE_CHECKING
from unittest.mock import patch

import lmdb
import pytest

from etcdpy.storage.backend import Backend, BackendClosed, BackendCorrupt, BackendError, BackendFull, Bucket
from etcdpy.storage.backend.committer import Committer
from etcdpy.storage.backend.errors import BackendLocked, VolumeFull
from etcdpy.storage.backend.reader import PIECE_BYTES_MAX, PIECE_ROWS_MAX

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

pytestmark = pytest.mark.land

MAP_BYTES = 1 << 28


class Loop:
    """Collects the callbacks of the committer thread. The test runs them."""

    def __init__(self) -> None:
        self.reports: queue.SimpleQueue[Callable[[], None]] = queue.SimpleQueue()

    def call_soon(self, report: Callable[[], None]) -> None:
        self.reports.put(report)

    def run_one(self) -> None:
        self.reports.get(timeout=60)()


@pytest.fixture
def loop() -> Loop:
    return Loop()


@pytest.fixture
def threaded(tmp_path: Path, loop: Loop) -> Iterator[Backend]:
    backend = Backend.open(tmp_path / "db", map_bytes=MAP_BYTES, call_soon=loop.call_soon)
    yield backend
    backend.abandon()


def test_a_file_can_be_opened_only_once(tmp_path: Path) -> None:
    backend = Backend.open(tmp_path / "db")
    with pytest.raises(BackendLocked):
        Backend.open(tmp_path / "db")
    backend.close()
    Backend.open(tmp_path / "db").close()


def test_a_file_that_is_not_a_database_is_refused(tmp_path: Path) -> None:
    (tmp_path / "db").write_bytes(b"\x00garbage" * 2000)
    with pytest.raises(BackendCorrupt):
        Backend.open(tmp_path / "db")
    # The failed attempt has let go of the file.
    (tmp_path / "db").unlink()
    Backend.open(tmp_path / "db").close()


def test_a_malformed_consistent_index_is_refused(tmp_path: Path) -> None:
    backend = Backend.open(tmp_path / "db")
    backend.put(Bucket.META, b"consistent_index", b"12345")
    backend.close()
    with pytest.raises(BackendCorrupt):
        Backend.open(tmp_path / "db")
    with pytest.raises(BackendCorrupt):
        Backend.open(tmp_path / "db")


def test_the_default_map_uses_no_disk_space(tmp_path: Path) -> None:
    backend = Backend.open(tmp_path / "db")
    backend.put(Bucket.META, b"a", b"b")
    backend.flush_sync()
    assert (tmp_path / "db").stat().st_size < 1 << 20
    backend.close()


def test_a_map_that_is_too_large_for_the_system_is_halved(tmp_path: Path) -> None:
    backend = Backend.open(tmp_path / "db", map_bytes=1 << 60)
    map_bytes = backend.database.env.info()["map_size"]
    backend.close()
    assert map_bytes in [1 << bits for bits in range(28, 60)]


def test_a_full_map_fails_the_flush_and_every_later_one(tmp_path: Path) -> None:
    failures: list[BackendError] = []
    backend = Backend.open(tmp_path / "db", map_bytes=1 << 18, on_failure=failures.append)
    backend.put(Bucket.META, b"kept", b"1")
    backend.flush_sync()
    backend.put(Bucket.KEY, b"big", b"x" * (1 << 19))
    errors: list[BackendError | None] = []
    backend.flush(errors.append)
    with pytest.raises(BackendFull):
        backend.flush_sync()
    assert [type(failure) for failure in failures] == [BackendFull]
    assert errors == failures
    assert not backend.should_flush(1e9)
    backend.close()
    backend = Backend.open(tmp_path / "db", map_bytes=1 << 18)
    assert backend.get(Bucket.META, b"kept") == b"1"
    assert backend.get(Bucket.KEY, b"big") is None
    backend.close()


def test_a_failure_in_the_thread_is_reported(tmp_path: Path, loop: Loop) -> None:
    failures: list[BackendError] = []
    backend = Backend.open(
        tmp_path / "db", map_bytes=1 << 18, call_soon=loop.call_soon, on_failure=failures.append
    )
    backend.put(Bucket.KEY, b"big", b"x" * (1 << 19))
    errors: list[BackendError | None] = []
    backend.flush(errors.append)
    backend.flush(errors.append)
    loop.run_one()
    assert len(failures) == 1
    assert errors == 2 * failures
    assert backend.get(Bucket.KEY, b"big") is not None
    backend.close()


def test_the_thread_reports_any_exception_and_continues(loop: Loop) -> None:
    def fail() -> None:
        raise MemoryError

    failures: list[BackendError | None] = []
    committer = Committer(loop.call_soon)
    committer.submit(fail, failures.append)
    loop.run_one()
    assert "MemoryError" in str(failures[0])
    committer.close()


def test_done_is_called_when_all_writes_so_far_are_on_disk(threaded: Backend, loop: Loop) -> None:
    done: list[tuple[str, BackendError | None]] = []
    threaded.put(Bucket.LEASE, b"a", b"1")
    threaded.flush(lambda error: done.append(("first", error)))
    threaded.put(Bucket.LEASE, b"b", b"2")
    threaded.flush(lambda error: done.append(("second", error)))
    threaded.flush(lambda error: done.append(("third", error)))
    assert threaded.is_flushing
    loop.run_one()
    assert done == [("first", None)]
    loop.run_one()
    assert done == [("first", None), ("second", None), ("third", None)]
    with threaded.view() as view:
        assert list(view.items(Bucket.LEASE)) == [(b"a", b"1"), (b"b", b"2")]


def test_flush_sync_does_not_wait_for_the_event_loop(threaded: Backend, loop: Loop) -> None:
    done: list[BackendError | None] = []
    threaded.put(Bucket.LEASE, b"a", b"1")
    threaded.flush(done.append)
    threaded.put(Bucket.LEASE, b"b", b"2")
    threaded.flush(done.append)
    threaded.flush_sync()
    assert threaded.pending_operations == 0
    loop.run_one()
    loop.run_one()
    assert done == [None, None]


def test_a_flush_whose_failure_flush_sync_has_met_reports_it_too(tmp_path: Path, loop: Loop) -> None:
    backend = Backend.open(tmp_path / "db", map_bytes=1 << 18, call_soon=loop.call_soon)
    backend.put(Bucket.KEY, b"big", b"x" * (1 << 19))
    errors: list[BackendError | None] = []
    backend.flush(errors.append)
    with pytest.raises(BackendFull):
        backend.flush_sync()
    loop.run_one()
    assert errors == [backend.failure]
    backend.close()


@pytest.mark.parametrize("end", [Backend.retire, Backend.abandon])
def test_every_flush_and_defragmentation_ends_with_the_backend(
    threaded: Backend, loop: Loop, end: Callable[[Backend], None]
) -> None:
    errors: list[BackendError | None] = []
    threaded.put(Bucket.LEASE, b"a", b"1")
    for start in (threaded.flush, threaded.defragment):
        start(errors.append)
        start(errors.append)
    end(threaded)
    threaded.flush(errors.append)
    loop.run_one()
    loop.run_one()
    assert [type(error) for error in errors] == 5 * [BackendClosed]


def test_a_flush_is_due_after_the_interval_or_enough_operations(tmp_path: Path) -> None:
    backend = Backend.open(tmp_path / "db", batch_interval_s=5, batch_operations_max=3)
    assert not backend.should_flush(100)
    backend.put(Bucket.LEASE, b"a", b"1")
    assert not backend.should_flush(104)
    assert backend.should_flush(105)
    backend.flush()
    backend.put(Bucket.LEASE, b"a", b"1")
    backend.put(Bucket.LEASE, b"b", b"1")
    backend.delete(Bucket.KEY, b"c")
    assert backend.should_flush(106)
    backend.flush()
    backend.set_consistent(4, 2)
    assert not backend.should_flush(107)
    assert backend.should_flush(111)
    backend.flush()
    assert not backend.should_flush(120)
    backend.close()


def test_the_consistent_index_is_flushed_with_the_writes_before_it(tmp_path: Path) -> None:
    backend = Backend.open(tmp_path / "db")
    assert (backend.consistent_index, backend.consistent_term) == (0, 0)
    backend.put(Bucket.LEASE, b"a", b"1")
    backend.set_consistent(10, 2)
    backend.flush()
    backend.put(Bucket.LEASE, b"b", b"1")
    backend.set_consistent(11, 3)
    assert (backend.consistent_index, backend.consistent_term) == (11, 3)
    backend.abandon()
    backend = Backend.open(tmp_path / "db")
    assert (backend.consistent_index, backend.consistent_term) == (10, 2)
    assert backend.get(Bucket.LEASE, b"b") is None
    assert backend.get(Bucket.META, b"consistent_index") == (10).to_bytes(8, "big")
    backend.close()


def test_sizes_equal_those_of_the_file(tmp_path: Path) -> None:
    backend = Backend.open(tmp_path / "db", map_bytes=MAP_BYTES)
    for number in range(2000):
        backend.put(Bucket.LEASE, b"%d" % number, b"x" * 1000)
    backend.flush_sync()
    full = backend.size_bytes
    assert 2_000_000 < backend.size_in_use_bytes <= full
    assert abs(full - (tmp_path / "db").stat().st_size) < 1 << 16
    for number in range(2000):
        backend.delete(Bucket.LEASE, b"%d" % number)
    backend.flush_sync()
    assert backend.size_bytes >= full
    assert backend.size_in_use_bytes < 1 << 18
    backend.close()


def test_free_pages_of_commits_do_not_count_towards_the_quota(tmp_path: Path) -> None:
    backend = Backend.open(tmp_path / "db", map_bytes=MAP_BYTES)
    for number in range(50):
        for bucket in (Bucket.KEY, Bucket.INDEX, Bucket.COUNTS, Bucket.META):
            backend.put(bucket, b"%d" % number, b"x" * 20)
        backend.flush_sync()
    assert backend.size_bytes > 1 << 16 > backend.quota_bytes
    backend.put(Bucket.KEY, b"large", bytes(1 << 18))
    backend.flush_sync()
    assert backend.quota_bytes > 1 << 18
    backend.close()


def test_keys_with_lengths_around_the_limits_keep_their_order(tmp_path: Path) -> None:
    backend = Backend.open(tmp_path / "db", map_bytes=MAP_BYTES)
    lengths = [1, 479, 480, 481, 511, 512, 959, 960, 961, 10_000, 1_500_000]
    for length in lengths:
        backend.put(Bucket.AUTH_ROLES, b"r" * length, b"%d" % length)
    backend.flush_sync()
    assert [len(key) for key, _ in backend.items(Bucket.AUTH_ROLES)] == lengths
    assert [value for _, value in backend.items(Bucket.AUTH_ROLES)] == [b"%d" % length for length in lengths]
    for length in lengths:
        assert backend.get(Bucket.AUTH_ROLES, b"r" * length) == b"%d" % length
        backend.delete(Bucket.AUTH_ROLES, b"r" * length)
    backend.flush_sync()
    assert list(backend.items(Bucket.AUTH_ROLES)) == []
    assert backend.size_in_use_bytes < 1 << 18
    backend.close()


def test_ten_thousand_keys_can_share_a_long_prefix(tmp_path: Path) -> None:
    backend = Backend.open(tmp_path / "db", map_bytes=MAP_BYTES)
    prefix = b"\xff" * 600
    keys = sorted(prefix + number.to_bytes(2, "little") for number in range(10_000))
    for key in keys:
        backend.put(Bucket.INDEX, key, b"")
    backend.flush_sync()
    assert [key for key, _ in backend.items(Bucket.INDEX)] == keys
    middle = [key for key, _ in backend.items(Bucket.INDEX, keys[5000], keys[5010])]
    assert middle == keys[5000:5010]
    assert backend.value_page(Bucket.INDEX, keys[5000], None, 5) == ([b""] * 5, keys[5004] + b"\0")
    backend.close()


@pytest.mark.parametrize(("prefix_bytes", "count", "rows_max"), [(600, 1000, 50), (100_000, 20, 6)])
def test_a_page_of_keys_with_one_long_prefix_is_bounded(tmp_path, prefix_bytes, count, rows_max):
    backend = Backend.open(tmp_path / "db", map_bytes=MAP_BYTES, sync=False)
    keys = [b"k" * prefix_bytes + number.to_bytes(2, "big") for number in range(count)]
    for key in keys:
        backend.put(Bucket.INDEX, key, b"")
    backend.flush_sync()
    found, position = [], b""
    while position is not None:
        rows, position = backend.page(Bucket.INDEX, position, None, 50)
        assert len(rows) <= rows_max
        found += [key for key, _ in rows]
    assert found == keys
    backend.close()


@pytest.mark.parametrize(
    ("bucket", "count", "value_bytes"),
    [(Bucket.INDEX, PIECE_ROWS_MAX + 1, 0), (Bucket.KEY, 3, PIECE_BYTES_MAX // 2)],
    ids=["many rows", "large records"],
)
def test_a_page_with_fewer_rows_than_requested_may_not_be_the_last(tmp_path, bucket, count, value_bytes):
    keys = [b"%04d" % number for number in range(count)]
    with closing(Backend.open(tmp_path / "db", map_bytes=MAP_BYTES, sync=False)) as backend:
        backend.append(bucket, [(key, bytes(value_bytes)) for key in keys])
        found, position = [], b""
        while position is not None:
            rows, position = backend.page(bucket, position, None, 2 * count)
            found += [key for key, _ in rows]
        assert found == [key for key, _ in backend.items(bucket)] == keys


def test_a_batch_that_took_long_is_followed_by_a_longer_pause(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    backend = Backend.open(tmp_path / "db", batch_interval_s=0.1, batch_operations_max=3)
    times = iter([0.0, 0.05, 0.0, 0.001, 0.0, 0.001])
    monkeypatch.setattr("etcdpy.storage.backend.backend.perf_counter", lambda: next(times))
    backend.put(Bucket.LEASE, b"a", b"1")
    assert backend.should_flush(100)
    backend.flush()
    for key in (b"a", b"b", b"c"):
        backend.put(Bucket.LEASE, key, b"2")
    assert not backend.should_flush(100.15), "a twentieth of a second of work, four times that of rest"
    assert backend.should_flush(100.25)
    backend.flush()
    backend.put(Bucket.LEASE, b"a", b"3")
    assert backend.should_flush(100.4)
    backend.close()


def test_closing_a_view_frees_its_reader_slot_at_once(tmp_path: Path) -> None:
    """LMDB has 126 slots, so they must not wait for garbage collection."""
    backend = Backend.open(tmp_path / "db", map_bytes=MAP_BYTES)
    backend.put(Bucket.KEY, b"a", b"1")
    backend.put(Bucket.KEY, b"b", b"2")
    backend.flush_sync()

    class Job:
        """Has a reference cycle, like a scan in progress."""

        def __init__(self) -> None:
            self.view = backend.view()
            self.rows = self._scan()
            next(self.rows)

        def _scan(self) -> Iterator[object]:
            for rows in self.view.pieces(Bucket.KEY, b"", None, 1):
                yield from rows

    gc.disable()
    try:
        for _ in range(300):
            Job().view.close()
    finally:
        gc.enable()
    backend.flush_sync()
    assert backend.get(Bucket.KEY, b"a") == b"1"
    backend.close()


def test_a_large_batch_is_written_in_parts_and_freed_by_the_thread(threaded: Backend, loop: Loop) -> None:
    keys = [b"%06d" % (number * 7919 % 100_003) for number in range(100_003)]
    for key in keys:
        threaded.put(Bucket.INDEX, key, key)
    threaded.delete(Bucket.INDEX, keys.pop())
    assert len(list(threaded.items(Bucket.INDEX))) == len(keys)
    threaded.flush()
    assert (threaded.open_operations, threaded.pending_operations > len(keys)) == (0, True)
    loop.run_one()  # the flush
    loop.run_one()  # freeing the batch
    assert list(threaded.items(Bucket.INDEX)) == [(key, key) for key in sorted(keys)]


@pytest.mark.patches
@pytest.mark.parametrize("end", [Backend.retry_flush, Backend.retire, Backend.stop_waiting])
def test_a_flush_may_wait_for_room(threaded: Backend, loop: Loop, end: Callable[[Backend], None]) -> None:
    errors: list[BackendError | None] = []
    threaded.waits_for_room = True
    threaded.put(Bucket.LEASE, b"deleted", b"")
    with patch("etcdpy.storage.backend.backend.write_batch", side_effect=VolumeFull):
        threaded.flush(errors.append)
        loop.run_one()
    assert not errors
    threaded.delete(Bucket.LEASE, b"deleted")
    later = [(b"%05d" % number, b"") for number in range(5000)]  # enough to be shelved
    for key, value in later:
        threaded.put(Bucket.LEASE, key, value)
    threaded.set_consistent(7, 1)
    threaded.flush_before_staging(errors.append)
    assert (errors.pop(), threaded.open_operations) == (None, 0)
    assert list(threaded.items(Bucket.LEASE)) == later
    end(threaded)
    threaded.retry_flush()
    loop.run_one()
    assert errors == [threaded.failure]
    assert (threaded.failure is None) == (end is Backend.retry_flush)
    with threaded.view() as view:
        stored = list(view.items(Bucket.LEASE)), view.get(Bucket.META, b"consistent_index")
    assert stored == (([], None) if threaded.failure else (later, (7).to_bytes(8)))


def fill_disk(backend: Backend, loop: Loop, done: Callable[[BackendError | None], None]) -> None:
    """Let a flush find the disk full, so that it waits."""
    backend.waits_for_room = True
    with patch("etcdpy.storage.backend.backend.write_batch", side_effect=VolumeFull):
        backend.flush_unless_full(done)
        loop.run_one()


@pytest.mark.patches
def test_a_disk_counts_as_full_only_until_the_flush_is_retried(threaded: Backend, loop: Loop) -> None:
    errors: list[BackendError | None] = []
    threaded.flush_unless_full(errors.append)
    loop.run_one()
    assert errors.pop() is None
    fill_disk(threaded, loop, errors.append)
    threaded.flush_unless_full(errors.append)
    assert [type(error) for error in errors] == [VolumeFull, VolumeFull]
    threaded.retry_flush()
    # The committer has the frozen batch again, so nothing may be added to it.
    threaded.put(Bucket.LEASE, b"a", b"1")
    threaded.flush_before_staging(errors.append)
    threaded.stop_waiting()
    assert (errors[2:], threaded.failure) == ([], None)
    loop.run_one()
    loop.run_one()
    assert (errors[2:], threaded.lack_of_room, threaded.entries(Bucket.LEASE)) == ([None], None, 1)


@pytest.mark.patches
def test_records_that_wait_for_room_count_once(threaded: Backend, loop: Loop) -> None:
    threaded.put_record(b"a", bytes(50_000))
    fill_disk(threaded, loop, lambda error: None)
    threaded.put_record(b"b", bytes(50_000))
    threaded.flush_before_staging(lambda error: None)
    waiting_bytes = threaded.live_bytes
    threaded.retry_flush()
    loop.run_one()
    assert waiting_bytes == threaded.live_bytes > 100_000


def test_a_failed_read_during_a_flush_counts_no_record_twice(threaded: Backend, loop: Loop) -> None:
    threaded.put_record(b"a", bytes(50_000))
    threaded.flush()
    report = loop.reports.get(timeout=60)
    threaded.explain(lmdb.CorruptedError("a page is damaged"))
    assert threaded.entries(Bucket.KEY) == 1, "the new read transaction has the frozen batch"
    assert 50_000 < threaded.quota_bytes < 100_000
    report()


@pytest.mark.patches
def test_a_backend_closes_on_a_full_disk(threaded: Backend, loop: Loop) -> None:
    fill_disk(threaded, loop, lambda error: None)
    threaded.close()
    assert isinstance(threaded.failure, BackendClosed)


def test_nothing_is_flushed_or_staged_after_writing_has_stopped(threaded: Backend) -> None:
    errors: list[BackendError | None] = []
    threaded.put(Bucket.LEASE, b"a", b"1")
    threaded.stop_writing()
    threaded.flush_before_staging(errors.append)
    assert [type(error) for error in errors] == [BackendError]
    threaded.close()
    with closing(Backend.open(threaded.path)) as again:
        assert again.get(Bucket.LEASE, b"a") is None


def test_a_late_report_does_not_end_the_next_flush(threaded: Backend, loop: Loop) -> None:
    threaded.flush()
    threaded.flush_sync()
    threaded.put(Bucket.LEASE, b"a", b"1")
    threaded.flush()
    loop.run_one()
    assert (threaded.is_flushing, threaded.get(Bucket.LEASE, b"a")) == (True, b"1")


@pytest.mark.parametrize("number", [errno.ESTALE, errno.ENOENT], ids=["an error", "an outdated cache"])
def test_a_failed_stat_leaves_the_database_in_place(tmp_path: Path, number: int) -> None:
    path = tmp_path / "db"
    backend = Backend.open(path)
    backend.put(Bucket.META, b"key", b"kept")
    backend.close()
    real_stat = os.stat

    def stat(asked, **options):
        if os.fspath(asked) == str(path):
            raise OSError(number, os.strerror(number), str(path))
        return real_stat(asked, **options)

    with patch("os.stat", stat), pytest.raises(OSError, match="db"):
        Backend.open(path)
    backend = Backend.open(path)
    assert backend.get(Bucket.META, b"key") == b"kept"
    backend.close()
