"""Long jobs use the limit of each step, and do not exceed it."""

from typing import TYPE_CHECKING
from unittest.mock import Mock

import pytest

from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.proto.rpc_pb2 import RangeRequest
from etcdpy.state.mvcc import Store, compaction_hash, record_import
from etcdpy.state.mvcc.index_scan import IndexScan
from etcdpy.state.mvcc.range_count import RangeCount
from etcdpy.state.mvcc.record_pages import record_pages
from etcdpy.state.mvcc.records import encode_main, encode_revision
from etcdpy.storage.backend import Bucket, checksums
from tests.state.mvcc.spying import Spy

if TYPE_CHECKING:
    from collections.abc import Callable

    from tests.state.mvcc.conftest import Disk

pytestmark = [pytest.mark.land, pytest.mark.patches]

KEYS = [b"%04d" % number for number in range(1100)]


@pytest.fixture
def store(disk: Disk) -> Store:
    disk.store = Store(Spy(disk.backend), segment_keys_max=8)
    return disk.store


def work_of_steps(store: Store, step: Callable[[], bool]) -> list[tuple[int, int, int]]:
    """Return the scanned rows, the lookups and the removed records of each step."""
    work, has_more = [], True
    while has_more:
        store.backend.take()
        store.metrics.compacted_records = 0
        has_more = step()
        work.append((len(store.backend.scanned), len(store.backend.lookups), store.metrics.compacted_records))
    return work


@pytest.mark.parametrize("digests_max", [0, 24])
def test_a_compaction_works_in_windows_of_pages(disk: Disk, store: Store, digests_max: int) -> None:
    for _ in range(2):
        disk.put_all(KEYS[:12])
    store.compactor.hashes.digests_max = digests_max
    store.compact(3)
    steps = [
        (scanned, removed) for scanned, _, removed in work_of_steps(store, lambda: store.compactor.step(3))
    ]
    scan, removal = [(3, 0)], [(0, 3)]
    preparation = scan * (4 if digests_max else 4 + 8)  # the links, and the records if digests do not fit
    windows = [*scan * 3, *removal * 3, *scan * 3, *scan, *removal, *scan]
    assert steps[: len(preparation + windows)] == preparation + windows


def test_a_compaction_gives_up_its_hash_rather_than_read_many_records(disk: Disk, store: Store) -> None:
    store.compactor.hashes.digests_max = 0
    for keys, has_hash in [(KEYS[:7], True), (KEYS[7:15], False)]:
        disk.put_all(keys)
        disk.put(keys[0])
        disk.compact(store.revision)
        assert (store.compactor.hashes.find(store.revision) is not None) == has_hash


@pytest.mark.parametrize("cause", ["slow_disk", "large keys"])
def test_each_phase_of_a_compaction_ends_a_costly_step(
    disk: Disk, store: Store, request, monkeypatch, cause: str
) -> None:
    disk.put_all([key * 100 for key in KEYS[:20]])
    disk.delete(b"0", b"\0")
    disk.put(b"last")
    if cause == "slow_disk":
        request.getfixturevalue(cause)
    else:
        monkeypatch.setattr("etcdpy.state.mvcc.compaction.PAGE_BYTES", 1000)
    store.compact(4)
    _, lookups, removed = zip(*work_of_steps(store, store.compactor.step), strict=True)
    assert (sum(removed), max(removed)) == (40, 3)
    assert max(lookups) <= 3 * 3


@pytest.mark.parametrize(("bytes_max", "digests"), [(9999, 4), (50, 2)])
def test_a_hash_reads_few_records_and_digests_in_a_step(
    disk: Disk, store: Store, monkeypatch, bytes_max: int, digests: int
) -> None:
    for _ in range(3):
        disk.put_all(KEYS[:12])
    disk.delete(KEYS[0], KEYS[10])
    store.rows_max, expected = 4, store.hash_kv(4)
    disk.compact(4)
    assert max(work_of_steps(store, store.hash_kv_job(5).step))[0] <= 2 * 4
    monkeypatch.setattr(compaction_hash, "PAGE_BYTES", bytes_max)
    job = store.compactor.hash_job(4, 4)
    steps = [scanned for scanned, _, _ in work_of_steps(store, job.step)]
    assert (job.result, max(steps), len(steps)) == (expected, 4, 36 // 4 + 24 // digests + 1)
    assert work_of_steps(store, store.compactor.hash_job(4, 4).step) == [(0, 0, 0)]


def read_scan(store: Store, scan: IndexScan, rows_max: int) -> list[tuple[int, int]]:
    steps = []
    while not scan.at_end:
        steps.append((len(scan.read(rows_max, store.next_revision)[1]), scan.rows))
    return steps


def test_the_pages_of_a_scan_start_small_and_grow(disk: Disk) -> None:
    disk.put_all(KEYS)
    for first_rows, sizes in [(0, [64, 64, 64, 64, 256, 500, 88]), (10, [10, 40, 160, 500, 390])]:
        scan = IndexScan(disk.backend, disk.store.next_revision, b"", None, first_rows=first_rows)
        assert read_scan(disk.store, scan, 500) == [(size, size) for size in sizes]


def test_a_scan_at_an_older_revision_counts_its_links(disk: Disk, request) -> None:
    disk.put_all(KEYS[:7])
    disk.put_all(KEYS[:6])
    assert read_scan(disk.store, IndexScan(disk.backend, encode_main(3), b"", None), 4) == [
        (1, 5),
        (3, 3),
        (1, 4),
        (2, 1),
    ]
    request.getfixturevalue("slow_disk")
    assert read_scan(disk.store, IndexScan(disk.backend, encode_main(3), b"", None), 99) == [(3, 99), (4, 99)]


def test_pages_of_records_adapt_to_their_size(disk: Disk, monkeypatch) -> None:
    disk.put_all(KEYS[:200], bytes(86))  # records of 100 bytes
    for page_bytes, sizes in [(99_999, [16, 64, 100, 20]), (5050, [16, 50, 50, 50]), (1, [16, 1, 1, 1])]:
        monkeypatch.setattr("etcdpy.state.mvcc.record_pages.PAGE_BYTES", page_bytes)
        assert list(map(len, record_pages(disk.backend, b"", encode_main(3), 100)))[:4] == sizes


@pytest.mark.parametrize(
    ("revisions", "keys", "records", "entries"), [(10, 1, 10, 0), (11, 1, 0, 40), (1, 30, 15, 40)]
)
def test_a_count_scans_the_index_if_many_records_are_newer(
    disk: Disk, store: Store, monkeypatch, revisions: int, keys: int, records: int, entries: int
) -> None:
    monkeypatch.setattr("etcdpy.state.mvcc.range_count.CHANGE_COST", 4)
    disk.put_all(KEYS[:40])
    for _ in range(revisions):
        disk.put_all(KEYS[:keys], bytes(4096))
    store = Store(store.backend, segment_keys_max=8)  # after a start, no segment is known to be unchanged
    store.backend.take()
    count, rows = RangeCount(store.backend, store.counts, store.next_revision, encode_main(3), b"", None), []
    while not count.is_done:
        rows.append(count.step(5, store.next_revision))
    assert [bucket for bucket, _ in store.backend.scanned] == [Bucket.KEY] * records + [
        Bucket.INDEX
    ] * entries
    assert (count.total, sum(rows[: records // 5])) == (40, 2 * records)


def test_a_long_read_or_a_sort_does_not_fill_the_value_cache(disk: Disk, store: Store, monkeypatch) -> None:
    monkeypatch.setattr("etcdpy.state.mvcc.range_reader.CACHED_BYTES_MAX", 5000)
    disk.put_all(KEYS[:12], bytes(1000))
    store.open_range(RangeRequest(key=b"0", range_end=b"1", sort_target="VALUE", keys_only=True)).read_all()
    store.rows_max = 1
    for lookups in (12, 7, 2):
        store.backend.take()
        store.range(b"0", b"1")
        assert len(store.backend.lookups) == lookups


@pytest.mark.parametrize(("value_bytes", "batches"), [(0, [4, 4, 1]), (86, [3, 3, 3])])
def test_an_import_writes_in_batches_and_decodes_usual_puts_itself(
    disk: Disk, monkeypatch, value_bytes: int, batches: list[int]
) -> None:
    for name, value in [("BATCH_ROWS", 4), ("BATCH_BYTES", 300), ("KeyValue", None)]:
        monkeypatch.setattr(record_import, name, value)
    kvs = [
        KeyValue(key=key, value=bytes(value_bytes), create_revision=2, mod_revision=2, version=1)
        for key in KEYS[:9]
    ]
    records = [(encode_revision(2, sub), kv.SerializeToString()) for sub, kv in enumerate(kvs)]
    disk.backend.append, progress = Mock(wraps=disk.backend.append), []
    record_import.import_records(disk.backend, records, (), progress.append, segment_keys_max=6)
    calls = [one.args[:2] for one in disk.backend.append.mock_calls]
    assert [len(rows) for bucket, rows in calls if rows and bucket == Bucket.KEY] == progress[:3] == batches
    assert [len(rows) for bucket, rows in calls if rows and bucket == Bucket.INDEX] == [4, 4, 1]
    assert [int.from_bytes(count) for _, count in disk.backend.items(Bucket.COUNTS)] == [3, 3, 3]


@pytest.mark.parametrize("batch_bytes", [201, 300])
def test_an_import_sums_each_record_once_and_fills_its_batches(disk: Disk, monkeypatch, batch_bytes) -> None:
    crc = Mock(wraps=checksums._crc)
    monkeypatch.setattr(checksums, "_crc", crc)
    monkeypatch.setattr(record_import, "BATCH_BYTES", batch_bytes)
    kvs = [KeyValue(key=b"%0100d" % n, create_revision=2, mod_revision=2, version=1) for n in range(10)]
    records = [(encode_revision(2, sub), kv.SerializeToString()) for sub, kv in enumerate(kvs)]
    disk.backend.append = Mock(wraps=disk.backend.append)
    record_import.import_records(disk.backend, records, (), segment_keys_max=4)
    assert crc.call_count == len(records)
    calls = [one.args[:2] for one in disk.backend.append.mock_calls]
    assert [len(rows) for bucket, rows in calls if bucket == Bucket.INDEX] == [3, 3, 3, 1]
    assert [len(rows) for bucket, rows in calls if bucket == Bucket.COUNTS] == [4, 1]
    assert list(disk.backend.items(Bucket.KEY)) == records


def test_an_estimate_does_not_look_ahead_of_a_large_page(disk: Disk, store: Store) -> None:
    disk.put_all(KEYS)
    store.rows_max = 512
    store.backend.take()
    store.open_range(RangeRequest(key=b"0", range_end=b"2", limit=700)).estimate_size([])
    assert len(store.backend.scanned) == 512


def test_a_sort_without_a_limit_scans_merges_and_returns_each_key_once(disk: Disk, store: Store) -> None:
    disk.put_all(KEYS[:50])
    store.rows_max = 10
    reader, rows = store.open_range(RangeRequest(key=b"0", range_end=b"1", sort_order="DESCEND")), 0
    while not reader.at_end:
        reader.read()
        rows += reader.rows
    assert rows == 3 * 50
