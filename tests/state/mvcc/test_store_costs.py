"""What the store reports about its work: metrics, estimates of responses, and the memory of reads."""

from typing import TYPE_CHECKING

import pytest

from etcdpy.proto.rpc_pb2 import RangeRequest
from etcdpy.state.mvcc import Store
from etcdpy.state.mvcc.metrics import StoreMetrics
from etcdpy.state.mvcc.range_count import CHANGE_COST, PAGE_KEY_BYTES_MAX, PAGED_LISTS_MAX, PageCounts
from etcdpy.state.mvcc.records import encode_revision
from etcdpy.state.mvcc.values import CACHE_ENTRY_BYTES, Values
from etcdpy.storage.backend import Bucket

if TYPE_CHECKING:
    from tests.state.mvcc.conftest import Disk

pytestmark = pytest.mark.land

KEYS = [b"k%04d" % number for number in range(1500)]
# What counting, sorting and returning a row add to an estimate.
COUNTED, SORTED, RETURNED = 16, 200, 32


def open_list(store: Store, **fields):
    return store.open_range(RangeRequest(**{"key": b"k", "range_end": b"l", **fields}))


@pytest.mark.parametrize(
    ("operation", "counts"),
    [
        (lambda txn: txn.put(b"a", b"xy"), (0, 1, 3, 0)),
        (lambda txn: txn.delete_key(b"a"), (0, 0, 0, 1)),
        (lambda txn: txn.delete_range(b"a", b"z"), (0, 0, 0, 1)),
        (lambda txn: txn.get(b"a"), (1, 0, 0, 0)),
        (lambda txn: txn.current(b"a"), (1, 0, 0, 0)),
        (lambda txn: txn.open_range(RangeRequest(key=b"a")), (1, 0, 0, 0)),
    ],
)
def test_operations_are_counted_and_two_make_a_transaction(disk: Disk, operation, counts) -> None:
    for checks, operations, txns in [(1, 1, 0), (2, 0, 1), (0, 2, 1), (2, 2, 2)]:
        metrics = StoreMetrics()
        txn = Store(disk.backend, metrics=metrics).begin()
        for _ in range(checks):
            operation(txn)
        txn.finish_checks()
        for _ in range(operations):
            operation(txn)
        txn.end()
        assert [metrics.ranges, metrics.puts, metrics.put_bytes, metrics.deletes] == [
            (checks + operations) * count for count in counts
        ]
        assert metrics.txns == txns


def test_previous_values_and_compacted_records_are_counted(disk: Disk) -> None:
    disk.put(b"a")
    txn = disk.store.begin()
    txn.current(b"a")
    list(txn.deleting(b"a", b"", True))
    txn.end()
    disk.compact(3)
    metrics = disk.store.metrics
    assert (metrics.ranges, metrics.txns, metrics.compacted_records) == (2, 1, 1)


def test_the_estimate_of_a_short_list_is_exact_for_equal_values(disk: Disk) -> None:
    disk.put_all(KEYS[:40], bytes(100))
    store = Store(disk.backend, rows_max=8)
    size = len(store.get(KEYS[0]))
    row = size + RETURNED
    for fields, expected in [
        ({}, 40 * row),
        ({"limit": 20}, 20 * row),
        ({"limit": 50}, 40 * row),
        ({"keys_only": True}, 40 * (len(b"k") + RETURNED)),
        ({"sort_order": "DESCEND", "limit": 5}, 40 * SORTED + 5 * row),
        ({"sort_order": "DESCEND", "range_end": KEYS[3]}, 3 * (SORTED + row)),
        ({"sort_target": "MOD", "limit": 20}, 40 * SORTED + 20 * row),
        ({"key": KEYS[0], "range_end": b""}, row),
        ({"key": b"k9"}, 0),
        ({"count_only": True}, 0),
    ]:
        assert open_list(store, **fields).estimate_size([]) == expected, fields
    reader, kvs = open_list(store), []
    while not reader.at_end:
        kvs += reader.read(5)
        rows = reader.rows_in_memory
        assert reader.estimate_size(kvs) == len(kvs) * size + (40 - len(kvs)) * row
        assert reader.rows_in_memory == rows


def test_the_estimate_of_a_long_list_uses_the_counts_and_a_sample(disk: Disk) -> None:
    disk.store = store = Store(disk.backend, segment_keys_max=64)
    disk.put_all(KEYS)
    disk.put_all(KEYS[300::10], bytes(3000))
    disk.put(b"other")
    estimate, size = open_list(store).estimate_size([]), sum(map(len, open_list(store).read_all()))
    assert size < estimate < 2.2 * size
    assert open_list(store, limit=10).estimate_size([]) < 1000
    assert open_list(store, count_only=True, revision=2).estimate_size([]) == 2 * CHANGE_COST * COUNTED


@pytest.mark.parametrize("limit", [0, 25])
def test_a_sorted_list_knows_how_many_keys_are_left(disk: Disk, limit: int) -> None:
    disk.put_all(KEYS[:40])
    reader, kvs = open_list(Store(disk.backend, rows_max=10), sort_order="DESCEND", limit=limit), []
    while not reader.at_end:
        kvs += reader.read(3)
        if kvs:
            assert reader.keys_left == (limit or 40) - len(kvs)


def test_no_key_is_left_after_a_single_key_with_a_limit(disk: Disk) -> None:
    disk.put_all(KEYS[:1])
    reader = open_list(disk.store, key=KEYS[0], range_end=b"", limit=1)
    assert len(reader.read_all()) == 1
    assert reader.keys_left == 0


@pytest.mark.parametrize(("limit", "left_min", "left_max"), [(0, 800, 997), (25, 22, 22)])
def test_the_keys_left_of_a_scan_come_from_the_counts(disk: Disk, limit, left_min, left_max) -> None:
    disk.store = store = Store(disk.backend, rows_max=10, segment_keys_max=64)
    disk.put_all(KEYS[:1000])
    reader = open_list(store, limit=limit)
    assert len(reader.read(3)) == 3
    assert left_min <= reader.keys_left <= left_max


def test_an_estimate_samples_no_value_beyond_the_limit(disk: Disk) -> None:
    disk.put_all(KEYS[2:9], bytes(3000))
    for _ in range(2):
        disk.put_all(KEYS[:2])
    assert open_list(Store(disk.backend, rows_max=2), revision=3, limit=1).estimate_size([]) < 100


def test_an_estimate_leaves_damage_to_the_read(disk: Disk) -> None:
    disk.put(b"k1")
    disk.backend.delete(Bucket.KEY, encode_revision(2))
    assert open_list(disk.store).estimate_size([]) == 0


def test_sorting_needs_memory_for_about_twice_the_limit(disk: Disk) -> None:
    disk.put_all(KEYS[:100])
    store = Store(disk.backend, rows_max=10)
    assert open_list(store).sorted_bytes == 0
    item_bytes = 114
    for limit, kept_max in [(0, 100), (1, 3), (4, 12), (15, 40)]:
        reader = open_list(store, sort_order="DESCEND", limit=limit)
        sizes = [reader.sorted_bytes]
        while not reader.at_end:
            reader.read()
            sizes.append(reader.sorted_bytes)
            assert reader.rows <= 10
        assert (sizes[0], sizes[-1]) == (0, (limit or 100) * item_bytes)
        assert max(sizes) <= kept_max * item_bytes
        reader.rewind()
        assert reader.sorted_bytes == sizes[-1]
        reader.read_all()
        reader.rewind(keeps_order=False)
        assert reader.sorted_bytes == 0
    single = open_list(store, key=KEYS[0], range_end=KEYS[1], sort_order="DESCEND")
    single.read_all()
    assert single.sorted_bytes == item_bytes


def test_a_count_visits_only_the_ends_of_its_range_and_later_changes(disk: Disk) -> None:
    disk.store = store = Store(disk.backend, segment_keys_max=8)
    disk.put_all(KEYS[:200])
    for key in KEYS[:12]:
        disk.delete(key) if key < KEYS[6] else disk.put(key + b"+")
    for revision, count, rows_max in [(0, 200, 16), (2, 200, 16 + 2 * 12)]:
        reader = open_list(store, count_only=True, revision=revision)
        reader.read()
        assert (reader.at_end, reader.count) == (True, count)
        assert 0 < reader.rows <= rows_max


def test_the_next_page_of_a_list_is_not_counted_again(disk: Disk) -> None:
    disk.put_all(KEYS[:50])
    for revision, limit, rows in [(0, 1, 49), (2, 1, 2), (2, 5, 6)]:
        open_list(disk.store, revision=revision, limit=limit).read_all()
        reader = open_list(disk.store, key=KEYS[limit - 1] + b"\0", revision=2, limit=limit)
        reader.read_all()
        assert (reader.count, reader.rows) == (50 - limit, rows)


def test_few_counts_of_pages_are_kept() -> None:
    counts, keys = PageCounts(), KEYS[: PAGED_LISTS_MAX + 1]
    end = bytes(PAGE_KEY_BYTES_MAX - len(keys[0]))
    for key in [*keys, b"longer"]:
        counts.remember(key, end, b"", 1)
    assert [key for key in [*keys, b"longer"] if counts.get(key + b"\0", end, b"")] == keys[1:]


def test_the_value_cache_accounts_for_what_it_keeps(disk: Disk) -> None:
    disk.put_all(KEYS[:9])
    entries = [entry for _, entry in disk.backend.items(Bucket.INDEX)]
    size = len(disk.store.get(KEYS[0])) + CACHE_ENTRY_BYTES
    values, cached = Values(disk.backend, 4 * size), []
    values.read_many(entries, kept=False)
    for entry in entries:
        assert [values.read(entry), values.read(entry)] == values.read_many([entry, entry])
        cached.append(len(entries) - len(values.uncached_records(entries)))
    assert (cached, values.added_bytes) == ([1, 2, 3, 4, 2, 3, 4, 2, 3], 9 * size)


@pytest.mark.patches
@pytest.mark.usefixtures("slow_disk")
def test_a_chunk_ends_after_a_wait_for_the_disk(disk: Disk) -> None:
    disk.put_all(KEYS[:9])
    assert len(open_list(disk.store).read()) == 3


def test_checks_of_values_and_counts_of_rows_include_tombstones(disk: Disk) -> None:
    disk.put_all([b"a", b"b", b"c", b"d"], bytes(8192))
    disk.delete(b"b")
    steps = disk.store.check_values(b"a", b"z")
    assert [next(steps), next(steps)] == [3, 1]
    assert [disk.store.count_rows(b"a", b"z", rows_max) for rows_max in (1, 3, 9)] == [1, 3, 4]
    disk.delete(b"c")
    disk.put(b"d")
    disk.compact(disk.store.revision)
    assert list(steps) == [1, 1]


@pytest.mark.parametrize("lease", [-1, -2, 1, 2])
def test_the_keys_of_a_lease_are_read_in_pages(disk: Disk, lease: int) -> None:
    for other in (-2, -1, 1, 2):
        for name in (b"a", b"b", b"c"):
            disk.put(name if other == lease else b"%b%d" % (name, other), lease=other)
    keys, position = disk.store.attached_page(lease, b"", 2)
    assert (keys, disk.store.attached_page(lease, position, 2)) == ([b"a", b"b"], ([b"c"], None))
