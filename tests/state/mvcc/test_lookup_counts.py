"""Short ranges, compactions and deletes read no more than they need."""

import pytest

from etcdpy.proto.rpc_pb2 import RangeRequest
from etcdpy.state.mvcc import Store, checked_ranges
from etcdpy.storage.backend import reader
from tests.state.mvcc.spying import INDEX, KEY, Spy

pytestmark = [pytest.mark.land, pytest.mark.patches]

KEYS = [b"%04d" % number for number in range(500)]


@pytest.fixture
def store(disk):
    disk.store = Store(Spy(disk.backend))
    disk.put_all(KEYS)
    disk.backend.flush_sync()
    return disk.store


def lookups(store, bucket):
    return sum(found == bucket for found, _ in store.backend.lookups)


@pytest.mark.parametrize("fields", [{"count_only": True}, {"keys_only": True}, {}])
def test_a_short_range_reads_one_row_beyond_its_end(disk, store, monkeypatch, fields):
    sizes = []

    def read_rows(*arguments, read=reader._read_rows):
        rows = read(*arguments)
        sizes.append(len(rows))
        return rows

    monkeypatch.setattr(reader, "_read_rows", read_rows)
    assert Store(disk.backend).range(KEYS[10], KEYS[13], **fields).count == 3
    assert sizes[-1:] == [4]


def test_the_count_of_a_short_range_is_not_cached(store):
    assert store.range(KEYS[10], KEYS[13], count_only=True).count == 3
    assert store.counts.spans.next_span(KEYS[10], None) == (None, None)


@pytest.mark.parametrize("size", [1, 3, 15, 40])
def test_a_short_range_has_the_keys_that_a_reader_finds(disk, store, size):
    disk.delete(KEYS[11])
    disk.put(KEYS[12], lease=7)
    start, end = KEYS[10], KEYS[10 + size]
    metas = store.open_range(RangeRequest(key=start, range_end=end, keys_only=True)).read_metas()
    assert store.short_range(start, end) == (metas if size < 16 else None)


def test_a_txn_does_not_read_a_checked_range_again(store):
    metas = store.short_range(KEYS[10], KEYS[13])
    store.backend.take()
    assert store.begin().short_range(KEYS[10], KEYS[13]) == metas
    assert not store.backend.take()
    assert store.metrics.ranges == 1


@pytest.mark.parametrize("is_own_write", [False, True])
def test_a_checked_range_is_read_again_after_a_write(store, is_own_write):
    store.short_range(KEYS[10], KEYS[13])
    txn = store.begin()
    txn.delete_key(KEYS[11])
    if not is_own_write:
        txn.end()
        txn = store.begin()
    assert [key for key, _ in txn.short_range(KEYS[10], KEYS[13])] == [KEYS[10], KEYS[12]]


@pytest.mark.parametrize("excess", [0, 1])
def test_checked_ranges_take_limited_memory(store, excess):
    keys_and_start = 5 * (len(KEYS[0]) + checked_ranges._ITEM_BYTES)
    end = KEYS[13].ljust(checked_ranges.BYTES_MAX - keys_and_start + excess, b"\0")
    metas = store.short_range(KEYS[10], end)
    assert len(metas) == 4
    assert store.checked_ranges.take(store.revision, KEYS[10], end) == (None if excess else metas)


@pytest.mark.parametrize("deletes", [False, True])
def test_a_compaction_reads_each_end_of_a_link_once(disk, store, deletes):
    """A tombstone is read again for its own removal, after one miss for the first of the series."""
    if deletes:
        disk.delete(b"0", b"1")
    else:
        disk.put_all(KEYS)
    disk.put(b"last")
    store.backend.take()
    disk.compact(store.revision)
    assert lookups(store, KEY) == (3 * len(KEYS) + 1 if deletes else 2 * len(KEYS))


def test_a_delete_returns_the_values_that_its_check_has_read(store):
    store.backend.take()
    list(store.check_values(b"0", b"1"))
    deleted = list(store.begin().deleting(b"0", b"1", True))
    assert [key for key, kv in deleted if key in kv] == KEYS
    assert (lookups(store, KEY), lookups(store, INDEX)) == (len(KEYS), 0)


def test_a_check_of_values_does_not_fill_the_cache(store, monkeypatch):
    monkeypatch.setattr("etcdpy.state.mvcc.store.CACHED_BYTES_MAX", 500)
    list(store.check_values(b"0", b"1"))
    store.backend.take()
    store.range(b"0", b"1")
    assert lookups(store, KEY) == len(KEYS) - 3
