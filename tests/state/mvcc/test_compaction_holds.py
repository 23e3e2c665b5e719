"""What delays a compaction, what ends such a delay, and the compaction of a replay."""

from itertools import permutations
from typing import TYPE_CHECKING

import pytest

from etcdpy.proto.rpc_pb2 import RangeRequest
from etcdpy.state.mvcc import Compacted
from etcdpy.state.mvcc.bulk_compaction import remove_replaced_records
from etcdpy.storage.backend import Bucket
from tests.support.model import StoreModel

if TYPE_CHECKING:
    from tests.state.mvcc.conftest import Disk

pytestmark = pytest.mark.land


def test_only_responses_at_older_revisions_hold_up_a_compaction(disk: Disk) -> None:
    store, compactor = disk.store, disk.store.compactor
    for name in ("old", "new"):
        disk.put(b"a")
        store.open_range(RangeRequest(key=b"a")).serve(name)
    store.hold(1)
    assert not compactor.is_held
    store.compact(3)
    assert (sorted(compactor.responses()), compactor.responses(only_holding=True)) == (
        ["new", "old"],
        ["old"],
    )
    compactor.break_holds()
    assert (compactor.responses(), compactor.is_held) == (["new"], False)


@pytest.mark.parametrize("order", list(permutations((2, 3, 4))))
def test_queued_compactions_remove_nothing_that_a_hold_needs(disk: Disk, order: tuple[int, ...]) -> None:
    store = disk.store
    holds = {}
    for revision in (2, 3, 4, 5):
        disk.put(b"a")
        holds[revision] = store.hold(revision)
    for revision in (3, 4, 5):
        store.compact(revision)
    for revision in order:
        holds.pop(revision).release()
        for _ in range(50):
            store.compactor.step()
        assert len(list(disk.backend.items(Bucket.KEY))) == 6 - min(holds)


@pytest.mark.parametrize("revision", [2, 3, 4, 5])
def test_a_hold_keeps_the_previous_values_of_later_events(disk: Disk, revision: int) -> None:
    events = [*disk.put(b"a", b"1"), *disk.put(b"a", b"2"), *disk.delete(b"a"), *disk.put(b"a", b"3")]
    disk.store.hold(1)
    disk.store.compact(revision)
    disk.store.compactor.step()
    assert list(map(disk.store.held_previous, events)) == [None, events[0].kv, events[1].kv, None]


def test_nothing_is_removed_during_a_snapshot(disk: Disk) -> None:
    disk.put(b"a")
    disk.put(b"a")
    disk.store.compact(3)
    disk.store.compactor.pauses += 1
    assert all(disk.store.compactor.step() for _ in range(20))
    assert len(list(disk.backend.items(Bucket.KEY))) == 2


def test_a_hash_fails_once_its_hold_is_broken(disk: Disk) -> None:
    store = disk.store
    disk.put(b"a")
    disk.put(b"a")
    disk.compact(2)
    jobs = [store.compactor.hash_job(2, 10), store.hash_kv_job(3)]
    store.compact(3)
    store.compactor.break_holds()
    for job in jobs:
        with pytest.raises(Compacted):
            job.step()


def test_the_hash_of_a_compaction_is_known_after_its_first_request(disk: Disk) -> None:
    hashes = disk.store.compactor.hashes
    for revision in (2, 3):
        disk.put(b"a")
        disk.compact(revision)
    assert (hashes.known(1), hashes.known(2)) == (None, None)
    assert disk.store.hash_kv(2) == hashes.known(2)
    hashes.drop_digests(3)
    assert hashes.comparable_revisions == [2]


@pytest.mark.parametrize("revision", [4, 7, 8])
def test_a_bulk_compaction_leaves_the_records_of_a_usual_one(disk: Disk, revision: int) -> None:
    model, flushes = StoreModel(), []
    for is_put in (True, False, True, True, False, True, True):
        for target in (disk, model):
            target.put(b"a", b"v") if is_put else target.delete(b"a")
        model.commit()
    model.compact_revision = revision
    remove_replaced_records(disk.backend, revision, lambda: flushes.append(disk.backend.flush_sync()))
    assert dict(disk.backend.items(Bucket.KEY)) == model.records()
    assert (disk.backend.entries(Bucket.LINKS), len(flushes)) == (model.revision - revision, 2)


class CountedHolds(set):
    searches = 0

    def __iter__(self):
        self.searches += 1
        return super().__iter__()


@pytest.mark.patches
def test_the_steps_of_a_compaction_search_the_holds_again_only_after_an_older_one(disk: Disk) -> None:
    store, compactor = disk.store, disk.store.compactor
    holds = compactor._holds = CountedHolds()
    for _ in range(30):
        disk.put(b"a")
    store.compact(30)
    for _ in range(10):
        store.hold(30)
        assert compactor.step(1)
    assert holds.searches == 1
    older = store.hold(29)
    assert [compactor.is_held, compactor.is_held] == [True, True]
    older.release()
    assert not compactor.is_held
