"""Compaction in steps, with crashes after any of them, checked record by record."""

from typing import TYPE_CHECKING

import pytest

from etcdpy.state.mvcc import Compacted, FutureRevision
from etcdpy.storage.backend import Bucket
from tests.support.store_rows import Revision, decode_revision

if TYPE_CHECKING:
    from tests.state.mvcc.conftest import Disk

LONG = b"long" * 500


def write_history(disk: Disk) -> None:
    disk.put(b"a")  # 2
    disk.put(b"b")  # 3
    disk.put(b"a")  # 4
    disk.delete(b"b")  # 5
    disk.put(LONG)  # 6
    disk.put(LONG)  # 7
    disk.put(b"b")  # 8
    disk.put(b"c")  # 9
    disk.delete(b"c")  # 10
    disk.put(b"a")  # 11
    disk.delete(b"\x00", b"\x00")  # 12: a, b, long


def records(disk: Disk) -> list[Revision]:
    return [decode_revision(key) for key, _ in disk.backend.items(Bucket.KEY)]


@pytest.mark.parametrize(
    ("revision", "kept"),
    [
        (3, [2, 3, 4, 5, 6, 7, 8, 9, 10, 11]),
        (4, [3, 4, 5, 6, 7, 8, 9, 10, 11]),
        (5, [4, 5, 6, 7, 8, 9, 10, 11]),
        (6, [4, 6, 7, 8, 9, 10, 11]),
        (7, [4, 7, 8, 9, 10, 11]),
        (9, [4, 7, 8, 9, 10, 11]),
        (10, [4, 7, 8, 10, 11]),
        (11, [7, 8, 11]),
        (12, []),
    ],
)
@pytest.mark.parametrize("limit", [1, 3, 1000])
def test_compaction_keeps_the_newest_record_of_each_key(
    disk: Disk, revision: int, kept: list[int], limit: int
) -> None:
    write_history(disk)
    disk.compact(revision, limit)
    tombstones = [Revision(12, sub) for sub in range(3)]
    assert records(disk) == [Revision(main) for main in kept] + tombstones


def test_the_next_compaction_removes_a_tombstone_and_its_index_entry(disk: Disk) -> None:
    write_history(disk)
    disk.compact(12)
    assert len(list(disk.backend.items(Bucket.INDEX))) == 3
    disk.put(b"z")
    disk.compact(13)
    assert records(disk) == [Revision(13)]
    assert [key for key, _ in disk.backend.items(Bucket.INDEX)] == [b"z"]
    assert list(disk.backend.items(Bucket.LINKS)) == []


@pytest.mark.land
@pytest.mark.parametrize("flushed_steps", range(22))
@pytest.mark.parametrize("lost_steps", [0, 2])
@pytest.mark.parametrize(
    ("revision", "kept"), [(10, [4, 7, 8, 10, 11]), (11, [7, 8, 11])], ids=["delete", "put"]
)
def test_compaction_resumes_after_a_crash_at_any_step(
    disk: Disk, flushed_steps: int, lost_steps: int, revision: int, kept: list[int]
) -> None:
    write_history(disk)
    disk.store.compact(revision)
    for _ in range(flushed_steps):
        disk.store.compactor.step(2)
    disk.backend.flush()
    for _ in range(lost_steps):
        disk.store.compactor.step(2)
    store = disk.crash()
    assert store.compact_revision == revision
    assert store.compactor.is_pending == (store.compactor.finished_revision < revision)
    while store.compactor.step(1):
        pass
    assert records(disk) == [Revision(main) for main in kept] + [Revision(12, sub) for sub in range(3)]
    assert store.compactor.finished_revision == revision
    linked = [decode_revision(row) for row, _ in disk.backend.items(Bucket.LINKS)]
    assert linked == [record for record in records(disk) if record.main > revision]
    assert not disk.reopen().compactor.is_pending


def test_each_step_removes_neighbouring_records(disk: Disk) -> None:
    """Otherwise each flush would write pages all over the file."""
    for stride in (1, 37):
        for number in range(100):
            disk.put(b"%d" % (number * stride % 100))
    disk.store.compact(disk.store.revision)
    while disk.store.compactor.step(10):
        left = records(disk)
        assert left == [Revision(main) for main in range(left[0].main, 202)]
    assert len(records(disk)) == 100


def test_writes_between_compaction_steps(disk: Disk) -> None:
    write_history(disk)
    disk.store.compact(12)
    more = True
    while more:
        disk.put(b"b")
        disk.delete(b"b")
        disk.put(b"a")
        more = disk.store.compactor.step(1)
    newer = [Revision(main) for main in range(13, disk.store.revision + 1)]
    assert records(disk) == [*(Revision(12, sub) for sub in range(3)), *newer]
    assert disk.store.range(b"a", b"\x00", revision=13).count == 1


def test_compaction_at_an_invalid_revision_is_refused(disk: Disk) -> None:
    with pytest.raises(Compacted):
        disk.store.compact(-1)
    with pytest.raises(FutureRevision):
        disk.store.compact(2)
    disk.compact(0)
    with pytest.raises(Compacted):
        disk.store.compact(0)
    disk.put(b"a")
    disk.compact(2)
    assert disk.store.range(b"a", revision=2).count == 1
    with pytest.raises(Compacted):
        disk.store.range(b"a", revision=1)


def test_scheduled_compactions_run_in_order(disk: Disk) -> None:
    write_history(disk)
    disk.store.compact(4)
    disk.store.compact(9)
    assert disk.store.compact_revision == 9
    while disk.store.compactor.step(1):
        pass
    assert disk.store.compactor.finished_revision == 9
    assert records(disk)[0] == Revision(4)


def test_compaction_keeps_a_key_deleted_and_put_at_its_revision(disk: Disk) -> None:
    disk.put(b"a", b"old")
    txn = disk.store.begin()
    txn.delete_range(b"a")
    txn.put(b"a", b"new")
    txn.end()
    disk.compact(3)
    assert disk.store.range(b"a", revision=3).count == 1
    assert records(disk) == [Revision(3, 1)]
