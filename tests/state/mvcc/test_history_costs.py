"""Later versions and tombstones add little to the rows that a read visits, and do not change its result."""

from contextlib import closing
from random import Random
from typing import TYPE_CHECKING

import pytest

from etcdpy.proto.rpc_pb2 import RangeRequest
from etcdpy.proto.wire.key_values import key_of
from etcdpy.state.mvcc import Store
from etcdpy.state.mvcc.range_count import RECORDS_MAX
from etcdpy.storage.backend import Bucket
from tests.state.mvcc.spying import Spy

if TYPE_CHECKING:
    from tests.state.mvcc.conftest import Disk

pytestmark = [pytest.mark.land, pytest.mark.patches]

KEYS = [b"k%04d" % number for number in range(4000)]


def rows_of(rows: list[tuple[int, bytes]], bucket: Bucket) -> int:
    return sum(found == bucket for found, _ in rows)


@pytest.mark.parametrize("limit", [0, 10], ids=["count", "first page"])
@pytest.mark.parametrize("txn_keys", [100, 4000])
def test_a_count_of_rewritten_keys_follows_no_links_and_checks_few_records(disk: Disk, limit, txn_keys):
    spy = Spy(disk.backend)
    disk.store = store = Store(spy, segment_keys_max=64, rows_max=256)
    disk.put_all(KEYS)
    for first in range(0, len(KEYS), txn_keys):
        disk.put_all(KEYS[first : first + txn_keys])
    spy.take()
    assert store.range(b"k", b"l", revision=2, limit=limit, count_only=not limit).count == len(KEYS)
    assert rows_of(spy.lookups, Bucket.LINKS) <= limit + 1
    assert rows_of(spy.scanned, Bucket.KEY) <= RECORDS_MAX
    assert rows_of(spy.scanned, Bucket.INDEX) < 200


@pytest.mark.parametrize("cause", ["restart", "new keys"])
def test_a_count_that_has_to_scan_follows_no_links_of_updated_keys(disk: Disk, cause):
    spy = Spy(disk.backend)
    disk.store = Store(spy, segment_keys_max=64)
    disk.put_all(KEYS)
    new_keys = [key + b"+" for key in KEYS[::20]] if cause == "new keys" else []
    disk.put_all(KEYS + new_keys)
    store = Store(spy, segment_keys_max=64) if cause == "restart" else disk.store
    spy.take()
    assert store.range(b"k", b"l", revision=2, count_only=True).count == len(KEYS)
    assert rows_of(spy.lookups, Bucket.LINKS) == len(new_keys)


@pytest.mark.parametrize("deletions", [1, 400])
def test_a_count_of_deleted_keys_follows_no_links_of_tombstones(disk: Disk, deletions):
    spy = Spy(disk.backend)
    disk.store = store = Store(spy, segment_keys_max=64)
    disk.put_all(KEYS)
    size = len(KEYS) // deletions
    for first in range(0, len(KEYS), size):
        disk.delete(KEYS[first], KEYS[first + size - 1] + b"+")
    disk.put_all(KEYS[::400])
    spy.take()
    assert store.range(b"k", b"l", revision=2, count_only=True).count == len(KEYS)
    # A key that was created again has two links, and the second is looked up again to check it.
    assert rows_of(spy.lookups, Bucket.LINKS) <= 3 * len(KEYS[::400])


def test_a_count_omits_the_deleted_keys_that_were_created_later(disk: Disk):
    disk.store = Store(disk.backend, segment_keys_max=8)
    disk.put_all(KEYS[:100:2])
    disk.put_all(KEYS[1:100:20])
    disk.delete(b"k", b"l")
    disk.put_all([key + b"+" for key in KEYS[:100]])  # splits the segment that has all tombstones
    for store in (disk.store, Store(disk.backend, segment_keys_max=8)):
        counts = [store.range(b"k", b"l", revision=at, count_only=True).count for at in (2, 3, 4)]
        assert counts == [50, 55, 0]


def test_a_count_is_right_after_a_restart_and_beside_a_staged_write(disk: Disk):
    disk.store = Store(disk.backend, segment_keys_max=4)
    disk.put_all(KEYS[:40])
    disk.delete(KEYS[10], KEYS[20])
    for _ in range(9):
        disk.put_all(KEYS[:10])
    disk.store = store = Store(disk.backend, segment_keys_max=4)
    revision = store.revision
    disk.delete(KEYS[39])
    for _ in range(9):
        disk.put_all(KEYS[:10])
    disk.backend.flush_sync()
    txn = store.begin()
    store.begin_staging()
    txn.delete_range(KEYS[22], KEYS[35])
    for _ in range(2):
        counts = [store.range(b"k", b"l", revision=at, count_only=True).count for at in (2, 3, revision)]
        assert counts == [40, 30, 30]
        store.switch_view()


def test_counts_at_older_revisions_are_right_while_segments_split_and_merge(disk: Disk):
    disk.store = store = Store(disk.backend, segment_keys_max=4, rows_max=3)
    random, keys, history = Random(1), KEYS[:100], {1: set()}

    def write():
        live = history[store.revision]
        first = random.randrange(len(keys))
        chosen = keys[first : first + random.randrange(1, 8)]
        if random.random() < 0.7:
            disk.put_all(chosen)
            history[store.revision] = live.union(chosen)
        else:
            disk.delete(chosen[0], chosen[-1] + b"\0")
            history[store.revision] = live.difference(chosen)

    for _ in range(400):
        write()
        start, end = random.choice(keys), random.choice((random.choice(keys), b"l", b"\0"))
        revision = max(store.revision - random.randrange(12), 1)
        request = RangeRequest(key=start, range_end=end, revision=revision, count_only=True)
        with closing(store.open_range(request)) as reader:
            while not reader.at_end:
                if random.random() < 0.1:
                    write()
                reader.read()
        assert reader.count == sum(start <= key and (key < end or end == b"\0") for key in history[revision])


def test_a_count_needs_no_scan_if_few_of_many_keys_have_changed(disk: Disk):
    spy = Spy(disk.backend)
    disk.store = store = Store(spy, segment_keys_max=64, rows_max=64)
    disk.put_all(KEYS)
    disk.put_all([*KEYS[::50], b"k2000+", b"k2001+"])
    disk.delete(KEYS[1000], KEYS[1070])
    spy.take()
    assert store.range(b"k", b"l", revision=2, count_only=True).count == len(KEYS)
    assert rows_of(spy.scanned, Bucket.INDEX) < 200


def test_a_later_change_at_the_border_of_a_segment_is_counted_once(disk: Disk):
    disk.store = store = Store(disk.backend, segment_keys_max=4)
    disk.put_all(KEYS[:100])
    for place in range(40, 60):
        disk.delete(KEYS[place])
        disk.put(KEYS[place])
        for revision, count in ((store.revision - 2, 1), (store.revision - 1, 0)):
            up_to = store.range(b"k", KEYS[place] + b"+", revision=revision, count_only=True)
            from_on = store.range(KEYS[place], b"l", revision=revision, count_only=True)
            assert (up_to.count, from_on.count) == (place + count, 99 - place + count)


@pytest.mark.parametrize("is_cold", [False, True])
@pytest.mark.parametrize("keys", [10, 100])
def test_a_count_omits_a_key_that_comes_and_goes_after_its_start(disk: Disk, keys, is_cold):
    disk.store = store = Store(disk.backend, segment_keys_max=4)
    disk.put_all(KEYS[:keys])
    disk.put(b"k0008+")
    disk.backend.is_cold = is_cold
    reader = store.open_range(RangeRequest(key=b"k", range_end=b"l", revision=2, count_only=True))
    disk.delete(b"k0008+")
    reader.read_all()
    assert reader.count == keys


@pytest.mark.parametrize("segment_keys", [4, 2048])
def test_counts_are_right_at_every_revision_and_inside_a_txn(disk: Disk, segment_keys):
    disk.store = store = Store(disk.backend, segment_keys_max=segment_keys, rows_max=7)
    random, live, readers, counts = Random(1), set(), [], {}
    request = RangeRequest(key=b"k", range_end=b"l", count_only=True)
    for _ in range(60):
        txn = store.begin()
        for key in random.choices(KEYS[:20], k=4):
            if random.random() < 0.7:
                txn.put(key, b"", random.randrange(2))
                live.add(key)
            else:
                txn.delete_key(key)
                live.discard(key)
            readers.append((txn.open_range(request), len(live)))
        txn.end()
        counts[store.revision] = len(live)
    for reader, expected in readers:
        reader.read_all()
        assert reader.count == expected
    assert {at: store.range(b"k", b"l", revision=at, count_only=True).count for at in counts} == counts


@pytest.mark.parametrize("fields", [{}, {"limit": 1}, {"keys_only": True}])
def test_the_head_of_a_queue_is_found_without_its_old_tombstones(disk: Disk, fields):
    spy = Spy(disk.backend)
    disk.store = store = Store(spy, rows_max=256)
    disk.put_all(KEYS)
    disk.delete(b"k", KEYS[3990])
    store.range(b"k", b"l", **fields)
    for head in range(3990, 4000):
        spy.take()
        assert key_of(store.range(b"k", b"l", **fields).kvs[0]) == KEYS[head]
        assert rows_of(spy.scanned, Bucket.INDEX) < 600
        disk.delete(KEYS[head])


def test_lists_over_tombstones_are_right_beside_writes(disk: Disk, monkeypatch):
    for module in ("index_scan", "range_count"):
        monkeypatch.setattr(f"etcdpy.state.mvcc.{module}.SPAN_ROWS", 3)
    disk.store = store = Store(disk.backend, segment_keys_max=16, rows_max=5)
    random, keys, live = Random(1), KEYS[:120], set()
    disk.put_all(keys)
    disk.delete(b"k", b"l")
    history = {store.revision: set()}

    def write():
        if len(live) < random.randrange(6):
            live.add(key := random.choice(keys))
            disk.put(key)
        elif live:
            live.remove(key := random.choice(sorted(live)))
            disk.delete(key)
        history[store.revision] = set(live)

    for _ in range(600):
        write()
        start, end = random.choice(keys), random.choice((random.choice(keys), b"l", b"\0"))
        revision = random.choice((0, 0, random.choice(list(history))))
        present = history[revision or store.revision]
        expected = sorted(key for key in present if start <= key and (key < end or end == b"\0"))
        request = RangeRequest(key=start, range_end=end, revision=revision, limit=random.randrange(3))
        kvs = []
        with closing(store.open_range(request)) as reader:
            while not reader.at_end:
                if random.random() < 0.05:
                    write()
                kvs += reader.read()
        assert (list(map(key_of, kvs)), reader.count) == (expected[: request.limit or None], len(expected))
