"""A small batch waits for its flush, but its records count toward the size at once."""

import random
from typing import TYPE_CHECKING

import pytest

from etcdpy.state.mvcc.records import encode_revision
from etcdpy.storage.backend import Backend, Bucket
from etcdpy.storage.backend.flush_schedule import SMALL_BATCH_BYTES, SMALL_BATCH_ENTRIES, SMALL_BATCH_WAIT_S

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.land


@pytest.fixture
def backend(tmp_path: Path):
    """An idle backend at the time 100."""
    backend = Backend.open(tmp_path / "db", sync=False, small_batch_wait_s=SMALL_BATCH_WAIT_S)
    assert not backend.should_flush(100)
    yield backend
    backend.close()


def write(backend: Backend, size: int = 100) -> None:
    index = backend.consistent_index + 1
    backend.put_record(encode_revision(index), bytes(size))
    backend.put(Bucket.INDEX, b"key", encode_revision(index))
    backend.set_consistent(index, 1)


def flush_times(backend: Backend, size: int, step_s: float, steps: int) -> list[float]:
    """Write one record in each step. Return the times of the flushes."""
    times = []
    for step in range(1, steps + 1):
        write(backend, size)
        if backend.should_flush(100 + step * step_s):
            backend.flush()
            backend._schedule.record_write(0)  # the pause must not depend on the real clock
            times.append(step * step_s)
    return times


def test_few_writes_are_flushed_every_two_seconds(backend: Backend) -> None:
    assert flush_times(backend, 100, 0.125, 50) == [2, 4, 6]


def test_a_mebibyte_is_flushed_earlier(backend: Backend) -> None:
    assert flush_times(backend, SMALL_BATCH_BYTES // 4, 0.125, 10) == [0.5, 1]


def test_large_writes_share_a_flush_for_the_whole_interval(backend: Backend) -> None:
    assert flush_times(backend, SMALL_BATCH_BYTES, 1 / 32, 9) == [0.125, 0.25]


def test_a_write_after_a_pause_waits_too(backend: Backend) -> None:
    assert not backend.should_flush(200)
    write(backend)
    assert not backend.should_flush(201)
    assert backend.should_flush(202)


@pytest.mark.parametrize(
    "bucket", [Bucket.META, Bucket.MEMBERS, Bucket.AUTH_USERS, Bucket.ALARM, Bucket.V2, Bucket.SUMS]
)
def test_rare_changes_do_not_wait(backend: Backend, bucket: Bucket) -> None:
    backend.delete(bucket, b"name")
    assert backend.should_flush(100.125)


def test_many_entries_do_not_wait_even_if_they_change_nothing(backend: Backend) -> None:
    backend.set_consistent(SMALL_BATCH_ENTRIES - 1, 1)
    assert not backend.should_flush(100.125)
    backend.set_consistent(SMALL_BATCH_ENTRIES, 1)
    assert backend.should_flush(100.25)


def test_many_operations_do_not_wait(backend: Backend) -> None:
    for number in range(10_000):
        backend.delete(Bucket.INDEX, b"%d" % number)
    assert backend.should_flush(100.01)


def test_nothing_waits_while_space_is_short(backend: Backend) -> None:
    backend.is_space_short = True
    assert flush_times(backend, 100, 0.125, 2) == [0.125, 0.25]


def test_nothing_waits_once_the_file_was_removed(backend: Backend) -> None:
    write(backend)
    backend.path.unlink()
    assert backend.should_flush(100.125)
    backend.abandon()


def test_a_flush_does_not_change_the_size_of_new_records(tmp_path: Path) -> None:
    reports, rng = [], random.Random(1)
    backend = Backend.open(tmp_path / "db", sync=False, call_soon=reports.append)
    sizes = [backend.quota_bytes]
    for _ in range(5):
        for is_frozen in (True, False):
            for _ in range(20):
                write(backend, rng.choice((10, 500, 2100, 20_000)))
                if rng.random() < 0.3:
                    sizes.append(backend.quota_bytes)
            if is_frozen:
                backend.flush()
        sizes.append(backend.quota_bytes)
        backend.flush_sync()
        assert backend.live_bytes == backend.database.tally.peak_bytes == sizes[-1]
    assert sizes == sorted(sizes)
    backend.close()


def test_only_a_defragmentation_takes_back_a_record_that_was_never_flushed(backend: Backend) -> None:
    write(backend, 50_000)
    size = backend.quota_bytes
    backend.delete(Bucket.KEY, encode_revision(1))
    backend.flush_sync()
    assert backend.live_bytes < 50_000 < size == backend.quota_bytes
    backend.defragment(lambda error: None)
    assert backend.quota_bytes == backend.live_bytes


def test_a_defragmentation_counts_unflushed_records_once(backend: Backend) -> None:
    write(backend, 50_000)
    backend.flush_sync()
    write(backend, 50_000)
    size, errors = backend.quota_bytes, []
    backend.defragment(errors.append)
    assert (errors, backend.quota_bytes) == ([None], size)


@pytest.mark.parametrize("changed", [[0], [511], [512], [700, 701], [5, 1300, 2999], [3000]], ids=str)
@pytest.mark.parametrize("value", [b"new", None])
def test_long_scans_see_waiting_changes(backend: Backend, changed: list[int], value: bytes | None) -> None:
    for number in range(3000):
        backend.put(Bucket.INDEX, b"%04d" % number, b"%d" % number)
    backend.flush_sync()
    for number in changed:
        if value is None:
            backend.delete(Bucket.INDEX, b"%04d" % number)
        else:
            backend.put(Bucket.INDEX, b"%04d" % number, value)
    found, position = [], b""
    while position is not None:
        values, position = backend.value_page(Bucket.INDEX, position, None, 512)
        found += values
    assert found == [stored for _, stored in backend.items(Bucket.INDEX)]
