"""The range reader: what it holds between its steps, and the work of its steps."""

from typing import TYPE_CHECKING

import pytest

from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.proto.rpc_pb2 import RangeRequest
from etcdpy.state.mvcc import Compacted, FutureRevision, Store
from etcdpy.state.mvcc.values import STEP_BYTES
from etcdpy.storage.backend import Bucket
from tests.simulation.backend import MemoryBackend
from tests.simulation.database import Database

if TYPE_CHECKING:
    from etcdpy.state.mvcc import RangeReader
    from tests.state.mvcc.conftest import Disk

ALL = b"\0"


def open_range(store: Store, key: bytes = ALL, **fields) -> RangeReader:
    return store.open_range(RangeRequest(key=key, range_end=ALL, **fields))


def read_all(pages: RangeReader) -> list[bytes]:
    kvs: list[bytes] = []
    while not pages.at_end:
        kvs += pages.read()
    return kvs


def test_no_database_reader_is_open_between_chunks(disk: Disk) -> None:
    for number in range(300):
        disk.put(b"%03d" % number)
    disk.backend.flush_sync()
    readers = disk.backend.open_readers
    readings = [open_range(disk.store) for _ in range(150)]
    for pages in readings:
        pages.read(10)
    assert disk.backend.open_readers == readers
    for _ in range(10):
        disk.put(b"x")
        disk.backend.flush_sync()
    assert all(len(read_all(pages)) == 290 for pages in readings)


def test_read_with_a_broken_hold_fails_as_compacted(disk: Disk) -> None:
    for number in range(50):
        disk.put(b"%03d" % number)
    pages = open_range(disk.store)
    later = open_range(disk.store)
    pages.read(10)
    disk.put(b"000")
    disk.store.compact(disk.store.revision)
    current = open_range(disk.store)
    disk.store.compactor.break_holds()
    for given_up in (pages, later):
        with pytest.raises(Compacted):
            given_up.read()
    while disk.store.compactor.step():
        pass
    assert len(read_all(current)) == 50


def test_invalid_revision_is_refused_and_delays_no_compaction(disk: Disk) -> None:
    disk.put(b"a")
    disk.put(b"a")
    disk.compact(3)
    for revision, error in ((2, Compacted), (4, FutureRevision)):
        with pytest.raises(error):
            open_range(disk.store, revision=revision)
    disk.put(b"a")
    disk.store.compact(4)
    assert not disk.store.compactor.is_held


ROWS_MAX = 16


class CountingBackend(MemoryBackend):
    """Counts links as touched rows too, and the key-values that are read."""

    values = 0

    def get(self, bucket: int, key: bytes) -> bytes | None:
        self.touched_rows += bucket == Bucket.LINKS
        self.values += bucket == Bucket.KEY
        return super().get(bucket, key)


def write(store: Store, numbers, value: bytes | None = b"v") -> int:
    """Put keys, or delete them, in one revision, and return that."""
    txn = store.begin()
    for number in numbers:
        if value is None:
            txn.delete_range(b"%04d" % number)
        else:
            txn.put(b"%04d" % number, value)
    txn.end()
    return store.revision


@pytest.fixture
def store() -> Store:
    backend = CountingBackend(Database(), lambda job: job(), lambda key, value: None)
    return Store(backend, segment_keys_max=ROWS_MAX, rows_max=ROWS_MAX)


def read_bounded(store: Store, **fields) -> tuple[list[int], int]:
    """Return the keys and the count of a range, and check the rows of each step."""
    store.backend.touched_rows = store.backend.values = 0
    reader, kvs = open_range(store, **fields), []
    while not reader.at_end:
        kvs += reader.read()
        assert store.backend.touched_rows <= 2 * ROWS_MAX
        store.backend.touched_rows = 0
    return [int(KeyValue.FromString(kv).key) for kv in kvs], reader.count


@pytest.mark.patches
def test_tombstones_count_as_work(store: Store) -> None:
    write(store, range(400))
    write(store, range(3, 399), None)
    assert read_bounded(store) == ([0, 1, 2, 399], 4)
    assert read_bounded(store, limit=1) == ([0], 4)
    assert read_bounded(store, key=b"0005", limit=2) == ([399], 1)
    assert read_bounded(store, key=b"0001", count_only=True) == ([], 3)
    assert read_bounded(store, sort_order="DESCEND", limit=1) == ([399], 4)


@pytest.mark.patches
def test_links_count_as_work(store: Store) -> None:
    first = write(store, range(40))
    for _ in range(30):
        write(store, range(40))
    assert read_bounded(store, revision=first) == (list(range(40)), 40)
    assert read_bounded(store, revision=first, count_only=True) == ([], 40)


@pytest.mark.parametrize("changes", [5, 300])
@pytest.mark.patches
def test_count_at_an_older_revision_leaves_out_later_changes(store: Store, changes: int) -> None:
    first = write(store, range(0, 800, 2))
    write(store, [101, 101, *range(201, 201 + changes)])
    write(store, [100, 101, 700], None)
    write(store, [100])
    assert read_bounded(store, key=b"0003", revision=first, limit=1) == ([4], 398)


@pytest.mark.patches
def test_put_among_tombstones_splits_a_segment_in_steps(store: Store) -> None:
    write(store, range(300))
    write(store, range(300), None)
    for number in range(300, 600):
        store.backend.touched_rows = 0
        write(store, [number, 599 - number] if number % 20 == 0 else [number])
        assert store.backend.touched_rows <= ROWS_MAX
    assert store.counts.segments > 10
    reopened = Store(store.backend)
    for start in range(0, 600, 7):
        key = b"%04d" % start
        assert reopened.range(key, ALL, count_only=True).count == len(store.range(key, ALL).kvs)


@pytest.mark.patches
def test_sorted_list_with_a_limit_reads_only_its_values(store: Store) -> None:
    write(store, range(300))
    write(store, [250, 7])
    found = read_bounded(store, sort_target="MOD", sort_order="DESCEND", limit=4)
    assert (found, store.backend.values) == (([7, 250, 0, 1], 300), 4)


@pytest.mark.parametrize("target", ["KEY", "VALUE"])
@pytest.mark.patches
def test_step_reads_few_large_values(store: Store, target: str) -> None:
    write(store, range(6), b"v" * (STEP_BYTES // 2))
    reader, kvs = open_range(store, sort_target=target), []
    while not reader.at_end:
        store.backend.values = 0
        kvs += reader.read()
        assert store.backend.values <= 4
    assert len(kvs) == 6


def test_range_may_end_in_any_page(disk: Disk) -> None:
    store = Store(disk.backend)
    write(store, range(600))
    disk.backend.flush_sync()
    for keys in (63, 64, 65, 255, 256, 257, 512, 513):
        found = store.range(b"0000", b"%04d" % keys).kvs
        assert [int(KeyValue.FromString(kv).key) for kv in found] == list(range(keys))


def test_staged_writes_are_seen_only_by_their_transaction(disk: Disk) -> None:
    store = Store(disk.backend, segment_keys_max=4, rows_max=3)
    write(store, range(30))
    disk.backend.flush_sync()
    txn = store.begin()
    store.begin_staging()
    txn.delete_range(b"0000", b"0020")
    inside = txn.open_range(RangeRequest(key=ALL, range_end=ALL, limit=2))
    txn.delete_range(b"0020", b"0025")
    store.switch_view()
    outside = open_range(store, limit=5)
    assert outside.read() == []
    assert store.range(ALL, ALL, limit=1).count == 30
    store.switch_view()
    store.end_staging()
    txn.end()
    for reader, first, count in ((inside, b"0020", 10), (outside, b"0000", 30)):
        assert (KeyValue.FromString(reader.read_all()[0]).key, reader.count) == (first, count)
