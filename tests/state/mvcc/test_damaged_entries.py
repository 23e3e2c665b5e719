"""Reads through an index entry that has wrong numbers, or points to the intact record of another key."""

from typing import TYPE_CHECKING

import pytest

from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.proto.rpc_pb2 import RangeRequest
from etcdpy.state.mvcc import CorruptStore
from etcdpy.state.mvcc.key_index import LEASED_BYTES
from etcdpy.state.mvcc.records import encode_revision
from etcdpy.state.mvcc.values import check_ascending
from etcdpy.storage.backend import BackendCorrupt, Bucket
from tests.state.mvcc.damaging import change_file, flip, misdirect

if TYPE_CHECKING:
    from tests.state.mvcc.conftest import Disk

pytestmark = pytest.mark.land


@pytest.mark.parametrize("other", [b"a1", b"a", b"c1", b"c" * 200])
@pytest.mark.parametrize("key", [b"b1", b"b2", b"b3"])
def test_a_list_returns_no_key_from_outside_its_range(disk: Disk, key: bytes, other: bytes) -> None:
    misdirect(disk, key, other)
    for request in (
        RangeRequest(key=b"b", range_end=b"c"),
        RangeRequest(key=b"b", range_end=b"c", sort_order="DESCEND"),
        RangeRequest(key=b"b", range_end=b"c", sort_target="VALUE", keys_only=True),
        RangeRequest(key=key),
    ):
        with pytest.raises(BackendCorrupt, match=r"another key's record|does not match its record"):
            disk.store.open_range(request).read_all()


def test_no_previous_value_is_that_of_another_key(disk: Disk) -> None:
    misdirect(disk, b"b2", b"c")
    store = disk.store
    with pytest.raises(BackendCorrupt):
        list(store.check_values(b"b", b"c"))
    with pytest.raises(BackendCorrupt):
        list(store.begin().deleting(b"b2", b"", True))
    disk.put(b"b4")
    (event,) = disk.delete(b"b4")
    disk.backend.put(Bucket.LINKS, encode_revision(store.revision), disk.backend.get(Bucket.INDEX, b"c"))
    for read in (store.held_previous, lambda _: store.get_at(b"b4", store.revision - 1)):
        with pytest.raises(BackendCorrupt):
            read(event)


@pytest.mark.parametrize("version", [1, 2, 5, 6])
@pytest.mark.parametrize("is_being_read", [False, True])
def test_a_stale_entry_does_not_bring_back_a_compacted_value(disk, version, is_being_read):
    for key in [b"a", b"b", b"c"] + [b"d"] * version:
        disk.put(key)
        disk.store.get(key)
    stale_entry = disk.backend.get(Bucket.INDEX, b"d")
    reader = disk.store.open_range(RangeRequest(key=b"d", range_end=b"z")) if is_being_read else None
    disk.put(b"d")
    disk.store.compact(disk.store.revision)
    if reader is not None:
        reader.read_all()
    while disk.store.compactor.step():
        pass
    disk.backend.put(Bucket.INDEX, b"d", stale_entry)
    with pytest.raises(BackendCorrupt):
        disk.store.get(b"d")


def test_a_compaction_during_a_check_of_values_is_not_damage(disk: Disk) -> None:
    disk.put(b"a")
    disk.put(b"b")
    steps = disk.store.check_values(b"a", b"z")
    next(steps)
    disk.put(b"b")
    disk.store.compact(disk.store.revision)
    while disk.store.compactor.step():
        pass
    assert list(steps) == [1]


@pytest.mark.parametrize(
    "keys",
    [
        (b"a", b"a"),
        (b"a" * 128, b"a" * 128),
        (b"b", b"aa"),
        (b"b" * 128, b"a" * 256),
        (b"a", b"c", b"b"),
        (b"a", b"z"),
    ],
)
def test_a_list_has_no_key_twice_out_of_order_or_at_its_end(keys: tuple[bytes, ...]) -> None:
    with pytest.raises(BackendCorrupt):
        check_ascending([KeyValue(key=key).SerializeToString() for key in keys], b"a", b"z")


def test_a_list_returns_no_key_of_its_range_twice(disk: Disk) -> None:
    misdirect(disk, b"b2", b"b1")
    with pytest.raises(BackendCorrupt):
        disk.store.range(b"b", b"c")


def test_no_number_of_a_damaged_entry_is_used(disk: Disk) -> None:
    store = disk.store
    txn = store.begin()
    txn.put(b"a", b"", 5)
    txn.put(b"b", b"", 5)  # its entry differs from that of `a` in one bit
    txn.end()
    disk.delete(b"b")
    assert not any(map(store.has_bad_entry, [b"a", b"b", b"missing"]))
    entry = disk.backend.get(Bucket.INDEX, b"a")
    store.checks_compares = True
    store.checked_entries.clear()
    for damaged in [entry[:20], entry + b"x", *(flip(place)(entry) for place in range(LEASED_BYTES))]:
        disk.backend.put(Bucket.INDEX, b"a", damaged)
        assert store.has_bad_entry(b"a")
        for read in (
            store.current,
            store.begin().current,
            lambda key: store.range(key, keys_only=True),
            lambda key: store.range(key, b"z", keys_only=True),
            lambda key: store.open_range(RangeRequest(key=key, range_end=b"z", keys_only=True)).read_metas(),
        ):
            with pytest.raises(BackendCorrupt, match="does not match its record"):
                read(b"a")


@pytest.mark.parametrize("versions", [1, 2])
@pytest.mark.parametrize("raised_by", [1, 1 << 40])
@pytest.mark.parametrize("bucket", [Bucket.INDEX, Bucket.LINKS])
def test_a_raised_revision_hides_no_key_from_a_read_of_the_past(disk, bucket, raised_by, versions):
    store = disk.store
    for _ in range(versions):
        disk.put(b"a")
    past, row = store.revision, b"a"
    disk.put(b"b")
    if bucket == Bucket.LINKS:
        disk.put(b"a")
        row = encode_revision(store.revision)
    assert store.range(b"a", b"z", revision=past).count == 1
    raised = encode_revision(past + raised_by)
    disk.backend.put(bucket, row, raised + disk.backend.get(bucket, row)[len(raised) :])
    for read in (
        lambda: store.get_at(b"a", past),
        lambda: store.range(b"a", revision=past),
        lambda: store.range(b"a", b"z", revision=past),
    ):
        with pytest.raises(BackendCorrupt):
            read()


@pytest.mark.parametrize("change", ["put", "delete"])
def test_a_true_entry_needs_no_link(disk, change):
    """An imported file may lack the earlier records of a key."""
    disk.put(b"a")
    getattr(disk, change)(b"a")
    disk.backend.delete(Bucket.LINKS, encode_revision(3))
    assert disk.store.get_at(b"a", 1) is None


def test_an_entry_is_believed_if_its_record_is_damaged(disk: Disk) -> None:
    disk.put(b"victim")
    change_file(disk, b"\n\x06victim", b"\n\x06victor")
    assert not disk.store.has_bad_entry(b"victim")
    assert disk.store.current(b"victim").version == 1


def test_the_empty_record_of_a_restore_is_no_value(disk: Disk) -> None:
    disk.put(b"a")
    disk.backend.put(Bucket.KEY, encode_revision(2), b"")
    with pytest.raises(BackendCorrupt):
        disk.store.range(b"", b"z")


def test_a_count_of_the_wrong_length_is_refused(disk: Disk) -> None:
    disk.backend.put(Bucket.COUNTS, b"\0", b"1")
    with pytest.raises(CorruptStore, match="a count of 1 bytes"):
        disk.reopen()
