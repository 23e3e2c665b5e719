"""Rules of a transaction that the model cannot reach, such as two writes of one key."""

from typing import TYPE_CHECKING

import pytest
from google_crc32c import extend

from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.proto.rpc_pb2 import RangeRequest
from etcdpy.state.mvcc import Compacted
from etcdpy.storage.backend import Bucket

if TYPE_CHECKING:
    from tests.state.mvcc.conftest import Disk

pytestmark = pytest.mark.land


def test_the_digest_is_the_one_that_members_of_other_releases_compute(disk: Disk) -> None:
    txn = disk.store.begin()
    txn.put(b"a", b"1")
    txn.delete_key(b"a")
    txn.end()
    digest = 2
    for _, data in disk.backend.items(Bucket.KEY):
        digest = digest * 1_000_003 + extend(0, data)
    assert disk.store.digest == digest % 2**32


@pytest.mark.parametrize("existed", [False, True])
def test_a_second_write_sees_the_first_and_reports_the_value_before_both(disk: Disk, existed: bool) -> None:
    store = disk.store
    disk.put(b"a")
    disk.put(b"a") if existed else disk.delete(b"a")
    before, txn = store.get(b"a"), store.begin()
    assert (txn.current(b"a") is not None) == existed
    txn.put(b"a", b"1")
    txn.put(b"a", b"2")
    assert KeyValue.FromString(txn.get(b"a")).version == 2 + 2 * existed
    assert [txn.delete_key(b"a"), txn.delete_key(b"a"), txn.delete_range(b"a")] == [True, False, 0]
    events = [*txn.end(), *store.events_between(4, 4)]
    assert {(store.previous(one), store.held_previous(one), one.lease) for one in events} == {
        (before, before, 0)
    }
    assert [one.mod_revision for one in store.events_between(3, 3)] == [3]


def test_dropped_events_leave_narrow_spans(disk: Disk) -> None:
    disk.put_all([b"a", b"b", b"c", b"d"])
    disk.delete(b"b")
    txn = disk.store.begin()
    assert list(txn.deleting(b"a", b"d", False)) == [(b"a", b""), (b"", b""), (b"c", b"")]
    txn.put(b"z", b"")
    for events_max in (3, 2):
        txn.drop_events(events_max)
        assert (txn.has_dropped_events, txn.key_spans()) == (events_max == 2, [(b"a", b"c"), (b"z", b"z")])


def test_spans_cover_the_keys_of_all_steps_in_any_order(disk: Disk) -> None:
    disk.put_all([b"a", b"b", b"c", b"x"])
    txn = disk.store.begin()
    for keys in ([b"b", b"c", b"a"], [b"x"]):
        for key in keys:
            txn.delete_key(key)
        txn.drop_events(0)
    assert txn.key_spans() == [(b"a", b"c"), (b"x", b"x")]


def test_a_read_holds_its_own_revision_or_the_default(disk: Disk) -> None:
    store = disk.store
    disk.put(b"a")
    for revision, default, count in [(0, 1, 0), (-1, 1, 0), (1, 2, 0), (2, 1, 1)]:
        assert store.open_range(RangeRequest(key=b"a", revision=revision), default).count == count
    store.compact(2)
    assert store.compactor.is_held
    with pytest.raises(Compacted):
        store.hash_kv(1)
