"""HashKV gives the values of etcd 3.6.5 for the same history, also during and after compactions."""

import tracemalloc
from typing import TYPE_CHECKING

import pytest

from etcdpy.state.mvcc import Compacted, FutureRevision, HashKV
from etcdpy.state.mvcc.hash import STEP_ROWS, run_job
from etcdpy.state.mvcc.record_pages import PAGE_BYTES
from etcdpy.storage.backend import Bucket

if TYPE_CHECKING:
    from tests.state.mvcc.conftest import Disk

pytestmark = pytest.mark.land

HASH_BY_REVISION = {1: 1084519789, 2: 3305255506, 3: 2020292994, 4: 3153096970, 5: 1967179850}
AFTER_COMPACTION_AT_4 = 2007788419


@pytest.fixture
def history(disk: Disk) -> Disk:
    disk.put(b"foo", b"bar")
    disk.put(b"foo", b"baz")
    disk.delete(b"foo")
    disk.put(b"a", b"1")
    return disk


def test_hash_of_an_empty_store(disk: Disk) -> None:
    assert disk.store.hash_kv() == HashKV(HASH_BY_REVISION[1], -1, 1)


def test_hash_at_every_revision(history: Disk) -> None:
    for revision, value in HASH_BY_REVISION.items():
        assert history.store.hash_kv(revision) == HashKV(value, -1, revision)
    assert history.store.hash_kv() == HashKV(HASH_BY_REVISION[5], -1, 5)


def test_hash_at_a_negative_revision_covers_only_the_bucket_name(history: Disk) -> None:
    assert history.store.hash_kv(-3).hash == HASH_BY_REVISION[1]


@pytest.mark.parametrize("limit", [1, 2, 1000])
def test_hash_after_a_compaction_at_a_deletion(history: Disk, limit: int) -> None:
    history.compact(4, limit)
    assert history.store.hash_kv(5) == HashKV(AFTER_COMPACTION_AT_4, 4, 5)
    with pytest.raises(Compacted):
        history.store.hash_kv(3)
    with pytest.raises(FutureRevision):
        history.store.hash_kv(6)


def test_hash_during_a_compaction_equals_the_one_after_it(history: Disk) -> None:
    history.store.compact(4)
    assert history.store.hash_kv(5).hash == AFTER_COMPACTION_AT_4
    while history.store.compactor.step(1):
        assert history.store.hash_kv(5).hash == AFTER_COMPACTION_AT_4


def test_hash_of_a_compaction_without_remaining_keys_is_not_compared(disk: Disk) -> None:
    disk.put(b"foo", b"bar")
    disk.compact(2)
    disk.delete(b"foo")
    computed = disk.store.hash_kv(3)
    disk.compact(3)
    remembered = disk.store.hash_kv(3)
    assert (computed.compact_revision, computed.revision) == remembered[1:]
    assert computed.hash != remembered.hash, "etcd has both values"
    assert disk.store.compactor.hashes.comparable_revisions == [2]


def test_compaction_hash_is_remembered_until_restart(history: Disk) -> None:
    history.compact(4)
    assert history.store.hash_kv(4) == HashKV(HASH_BY_REVISION[4], -1, 4)
    # A new hash leaves out the tombstone at the compacted revision, and there is no other record.
    assert history.reopen().hash_kv(4) == HashKV(HASH_BY_REVISION[1], 4, 4)


def test_ten_compaction_hashes_are_remembered(disk: Disk) -> None:
    for revision in range(2, 14):
        disk.put(b"a")
        disk.compact(revision)
    assert disk.store.hash_kv(4).compact_revision == 3
    with pytest.raises(Compacted):
        disk.store.hash_kv(3)


def test_second_scheduled_compaction_computes_the_same_hash(history: Disk) -> None:
    history.store.compact(3)
    expected = history.store.hash_kv(5)
    history.store.compact(5)
    while history.store.compactor.step(1):
        pass
    assert expected.compact_revision == 3
    assert history.store.hash_kv(5) == expected


def test_hash_with_an_empty_keep_set_includes_all_records(disk: Disk) -> None:
    """etcd leaves out replaced records only if some record is kept. A different hash would raise an alarm."""
    disk.put(b"a", b"1")
    disk.put(b"a", b"2")
    disk.delete(b"a")
    disk.put(b"b", b"1")
    disk.delete(b"b")
    everything = disk.store.hash_kv(4).hash
    disk.store.compact(3)
    assert disk.store.hash_kv(4).hash == everything
    while disk.store.compactor.step(1):
        pass
    assert disk.store.hash_kv(4).hash != everything


def test_hash_does_not_depend_on_the_progress_of_a_compaction(history: Disk) -> None:
    for number in range(20):
        history.put(b"key%d" % (number % 3), b"%d" % number)
        if number % 5 == 0:
            history.delete(b"key%d" % (number % 2))
    history.store.compact(20)
    expected = history.store.hash_kv(22)
    while history.store.compactor.step(1):
        assert history.store.hash_kv(22) == expected


def test_hash_job_ignores_later_writes(history: Disk) -> None:
    for number in range(2 * STEP_ROWS):
        history.put(b"%d" % (number % 700), b"before")
    revision = history.store.revision
    expected = history.store.hash_kv(revision)
    job = history.store.hash_kv_job(revision)
    assert job.step()
    history.delete(b"", b"\x00")
    history.store.compact(history.store.revision)
    assert history.store.compactor.step(10_000)
    assert history.store.compactor.is_held
    history.backend.flush_sync()
    while job.step():
        pass
    assert job.result == expected
    job.close()
    assert not history.store.compactor.is_held


@pytest.mark.release
def test_a_step_of_a_hash_reads_few_large_records(disk: Disk) -> None:
    for number in range(160):
        disk.put(b"%d" % number, bytes(PAGE_BYTES // 16))
    disk.backend.flush_sync()
    tracemalloc.start()
    try:
        run_job(disk.store.hash_kv_job(0))
        assert tracemalloc.get_traced_memory()[1] < 4 * PAGE_BYTES
    finally:
        tracemalloc.stop()


def test_only_hashes_at_older_revisions_delay_a_compaction(history: Disk) -> None:
    history.store.compact(3)
    jobs = [history.store.hash_kv_job(5) for _ in range(2)]
    assert not history.store.compactor.is_held
    history.store.compact(4)
    jobs.append(history.store.hash_kv_job(5))
    while not history.store.compactor.is_held:
        assert history.store.compactor.step(1)
    for job in jobs[:2]:
        job.close()
    while history.store.compactor.step(1):
        assert not history.store.compactor.is_held


def test_hash_covers_etcds_buckets_without_the_consistent_index(history: Disk) -> None:
    before = history.store.hash()
    history.backend.set_consistent(12, 3)
    assert history.store.hash() == before
    history.backend.put(Bucket.MEMBERS, b"1", b"{}")
    changed = history.store.hash()
    assert changed != before
    history.backend.put(Bucket.INDEX, b"ours", b"only")
    assert history.store.hash() == changed
