"""The counted size follows the records of a database, whatever else is in its file."""

import random
from typing import TYPE_CHECKING

import pytest

from etcdpy.state.mvcc.records import encode_revision
from etcdpy.storage.backend import Backend, Bucket
from etcdpy.storage.backend.environment import open_environment
from etcdpy.storage.backend.tally import EMPTY_BYTES

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.land


def fill(backend: Backend, sizes: list[int], first: int = 0) -> None:
    for number, size in enumerate(sizes, first):
        backend.put(Bucket.KEY, encode_revision(number), bytes(size))
    backend.flush_sync()


def remove(backend: Backend, numbers: range) -> None:
    for number in numbers:
        backend.delete(Bucket.KEY, encode_revision(number))
    backend.flush_sync()


@pytest.fixture
def backend(tmp_path: Path):
    backend = Backend.open(tmp_path / "db", sync=False)
    yield backend
    backend.close()


def test_derived_buckets_and_free_pages_do_not_count(backend: Backend) -> None:
    fill(backend, [100] * 1000)
    counted, view, rng = backend.quota_bytes, backend.view(), random.Random(1)
    for _ in range(20):
        for bucket in (Bucket.INDEX, Bucket.LINKS, Bucket.ATTACHMENTS):
            for _ in range(50):
                backend.put(bucket, rng.randbytes(rng.choice((90, 900))), bytes(40))
        backend.flush_sync()
    view.close()
    assert backend.quota_bytes == backend.live_bytes == counted
    assert backend.size_bytes > 10 * counted


def test_leases_count(backend: Backend) -> None:
    for number in range(5000):
        backend.put(Bucket.LEASE, number.to_bytes(8), bytes(14))
    backend.flush_sync()
    assert backend.quota_bytes > 5000 * 22


def test_removed_records_count_until_a_defragmentation(backend: Backend) -> None:
    fill(backend, [100] * 2000)
    full = backend.quota_bytes
    remove(backend, range(0, 2000, 2))  # no page becomes free
    assert backend.quota_bytes == full
    assert backend.live_bytes - EMPTY_BYTES == pytest.approx((full - EMPTY_BYTES) / 2, rel=0.01)
    live = backend.live_bytes
    backend.defragment(lambda error: None)
    assert backend.quota_bytes == backend.live_bytes == live


def test_the_count_does_not_drift_while_other_records_come_and_go(backend: Backend) -> None:
    fill(backend, [100] * 1000)
    before, rng = backend.live_bytes, random.Random(1)
    for first in range(1000, 5000, 100):
        fill(backend, [rng.choice((10, 2100, 10_000)) for _ in range(100)], first)
        remove(backend, range(first, first + 100))
    assert 0.8 * before < backend.live_bytes <= 1.02 * before


@pytest.mark.parametrize("is_defragmented", [False, True])
def test_a_restart_keeps_both_sizes(backend: Backend, is_defragmented: bool) -> None:
    fill(backend, [100, 3000] * 100)
    remove(backend, range(50))
    if is_defragmented:
        backend.defragment(lambda error: None)
    sizes = backend.quota_bytes, backend.live_bytes
    backend.abandon()
    again = Backend.open(backend.path)
    assert (again.quota_bytes, again.live_bytes) == sizes
    again.close()


def test_appended_records_count_like_flushed_ones(backend: Backend, tmp_path: Path) -> None:
    fill(backend, [300] * 100)
    other = Backend.open(tmp_path / "other", sync=False)
    other.append(Bucket.KEY, list(backend.items(Bucket.KEY)))
    assert other.quota_bytes == backend.quota_bytes
    other.close()


def test_records_are_counted_again_after_a_release_without_the_tally_has_changed_them(
    backend: Backend,
) -> None:
    fill(backend, [1000] * 300)
    small = backend.live_bytes
    backend.close()
    env = open_environment(backend.path, 1 << 28, sync=False)
    records = env.open_db(b"key")
    with env.begin(records, write=True) as txn:
        for number in range(300):  # their number stays the same
            txn.delete(encode_revision(number))
            txn.put(encode_revision(300 + number), bytes(4000))
    env.close()
    again = Backend.open(backend.path)
    assert again.quota_bytes == again.live_bytes > 2.5 * small
    again.close()


def test_a_put_after_a_large_entry_is_no_measure_for_its_rows(backend: Backend) -> None:
    backend.begin_staging()
    backend.switch_view()
    for number in range(5000):
        backend.put(Bucket.KEY, encode_revision(1, number), bytes(50))
    backend.switch_view()
    backend.switch_view()
    backend.end_staging()
    backend.put(Bucket.KEY, encode_revision(2), bytes(100_000))
    estimate, before = backend.growth_bytes, backend.size_bytes
    backend.flush_sync()
    assert estimate == pytest.approx(backend.size_bytes - before, rel=0.2)
