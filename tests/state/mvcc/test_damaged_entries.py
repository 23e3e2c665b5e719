"""Reads through an index entry that points to the intact record of another key."""

from typing import TYPE_CHECKING

import pytest

from etcdpy.proto.rpc_pb2 import RangeRequest
from etcdpy.storage.backend import BackendCorrupt, Bucket

if TYPE_CHECKING:
    from tests.state.mvcc.conftest import Disk


def misdirect(disk: "Disk", key: bytes, other: bytes) -> None:
    """Give one of the keys b1 to b3 the entry of `other`, whose value is cached."""
    for one in (b"b1", b"b2", b"b3", other):
        disk.put(one)
    disk.store.get(other)
    disk.backend.put(Bucket.INDEX, key, disk.backend.get(Bucket.INDEX, other) or b"")


@pytest.mark.parametrize("other", [b"a1", b"a", b"c1", b"c" * 200])
@pytest.mark.parametrize("key", [b"b1", b"b2", b"b3"])
def test_a_list_returns_no_key_from_outside_its_range(disk: "Disk", key: bytes, other: bytes) -> None:
    misdirect(disk, key, other)
    for request in (
        RangeRequest(key=b"b", range_end=b"c"),
        RangeRequest(key=b"b", range_end=b"c", sort_order="DESCEND"),
        RangeRequest(key=b"b", range_end=b"c", sort_target="VALUE", keys_only=True),
        RangeRequest(key=key),
    ):
        with pytest.raises(BackendCorrupt, match="another key's record"):
            disk.store.open_range(request).read_all()


def test_no_previous_value_is_that_of_another_key(disk: "Disk") -> None:
    misdirect(disk, b"b2", b"c")
    store = disk.store
    with pytest.raises(BackendCorrupt):
        list(store.check_values(b"b", b"c"))
    txn = store.begin()
    assert list(txn.deleting(b"b2", b"", True)) == [(b"b2", b"")]
    assert isinstance(txn.read_error, BackendCorrupt)
    (event,) = txn.end()
    for read in (store.previous, store.held_previous, lambda _: store.get_at(b"b2", store.revision - 1)):
        with pytest.raises(BackendCorrupt, match="another key's record"):
            read(event)


def test_a_compaction_during_a_check_of_values_is_not_damage(disk: "Disk") -> None:
    disk.put(b"a")
    disk.put(b"b")
    steps = disk.store.check_values(b"a", b"z")
    next(steps)
    disk.put(b"b")
    disk.store.compact(disk.store.revision)
    while disk.store.compactor.step():
        pass
    assert list(steps) == [1]
