"""On a cold database, a thread fetches the rows that the next step reads, and few others."""

from collections import Counter
from functools import partial

import pytest

from etcdpy.proto.rpc_pb2 import RangeRequest
from etcdpy.state.mvcc import Store
from etcdpy.state.mvcc.key_lookups import FIRST_VALUES_MAX, KeyLookups
from etcdpy.state.mvcc.scrub import CrossCheck
from etcdpy.storage.backend import Bucket
from etcdpy.storage.backend.budget import StepBudget
from etcdpy.storage.backend.reader import PIECE_ROWS_MIN
from tests.state.mvcc.spying import INDEX, KEY, LINKS, Spy

pytestmark = [pytest.mark.land, pytest.mark.patches]

KEYS = [b"k%03d" % number for number in range(150)]


@pytest.fixture
def store(disk):
    """`KEYS` at revision 2. Then key `hN` is put N times, `h7` has a lease, and `h4` is deleted."""
    disk.store = Store(Spy(disk.backend), segment_keys_max=32)
    disk.put_all(KEYS)
    for number in range(1, 8):
        disk.put_all([b"h%d" % later for later in range(number, 7)])
        disk.put(b"h7", lease=-1)
    disk.delete(b"h4")
    cool(disk.store)
    return disk.store


def cool(store):
    store.backend.flush_sync()
    store.backend.is_cold = True
    store.backend.take()


def fetch(store, lookups):
    """Run a fetch, and return its view. It must yield often, so that it can be interrupted."""
    with store.backend.view() as target:
        view, done = Spy(target), 0
        for _ in lookups(view):
            assert len(view.lookups) - done <= 8
            done = len(view.lookups)
        assert len(view.lookups) == done
    return view


def fetch_keys(store, lookups, **budget):
    return fetch(store, partial(lookups.fetch, StepBudget(**budget)))


def test_a_write_finds_exactly_its_rows_fetched(store):
    for number in range(8):
        key, lookups = b"h%d" % number, KeyLookups()
        for is_written in (False, True, False):
            lookups.add(key, b"", with_values=False, is_written=is_written)
        txn = store.begin()
        txn.put(key, b"", -1)
        txn.end()
        assert fetch_keys(store, lookups).lookups == store.backend.lookups
        store.backend.take()


@pytest.mark.parametrize("with_values", [False, True])
def test_a_compare_and_a_revocation_fetch_their_keys(store, with_values):
    lookups = KeyLookups()
    for range_end in (b"h7", b"", b"h4"):
        lookups.add(b"h3", range_end, with_values=with_values)
    assert buckets_of(fetch_keys(store, lookups)) == Counter({INDEX: 1, KEY: (3 + 1 + 1) * with_values})
    lookups.add_revoke(-1, with_values=with_values)
    assert buckets_of(fetch_keys(store, lookups)) == Counter(
        {INDEX: 1, KEY: with_values, Bucket.ATTACHMENTS: 1}
    )


def buckets_of(view):
    return Counter(bucket for bucket, _ in view.lookups)


def test_a_fetch_ends_with_its_budget_and_the_next_one_continues(store):
    for budget in ({"rows_max": 70}, {"bytes_max": 70 * len(store.get(KEYS[0]))}):
        lookups, counts = KeyLookups(), []
        lookups.add(b"k", b"\0", with_values=True)
        for key in KEYS:
            lookups.add(key, b"", with_values=True)
        while not lookups.is_done:
            counts.append(buckets_of(fetch_keys(store, lookups, **budget))[KEY])
        assert counts == [70, 70, 70, 70, 20]
    lookups = KeyLookups()
    for key in (b"missing", b"h1", b"h2"):
        lookups.add(key, b"", with_values=False)
    assert len(fetch_keys(store, lookups, bytes_max=1).lookups) == 3


def test_the_first_step_of_a_read_is_fetched(store):
    lookups = KeyLookups()
    for limit, rows, values in [
        (0, PIECE_ROWS_MIN, FIRST_VALUES_MAX),
        (1, 2, 1),
        (99, 100, FIRST_VALUES_MAX),
    ]:
        for with_values in (False, True):
            lookups.add_read(b"k", b"l", 0, limit, with_values=with_values)
            view = fetch_keys(store, lookups)
            assert (len(view.scanned), len(view.lookups)) == (rows, values * with_values)
    for key, revision in [(b"h7", 1), (b"h7", 5), (b"h7", 6), (b"h4", 0), (b"missing", 3)]:
        lookups.add_read(key, b"", revision, 0, with_values=True)
        store.range(key, revision=revision)
        assert fetch_keys(store, lookups).take() == store.backend.take()


def read_cold(store, may_put_off=True, **fields):
    """Read a range as the server does. Return its fetches after the first, and the rows they missed."""
    request, lookups, fetches = RangeRequest(key=b"k", range_end=b"l", **fields), KeyLookups(), []
    lookups.add_read(b"k", b"l", request.revision, request.limit, with_values=False)
    first, missed = fetch_keys(store, lookups).take(), set()
    store.backend.fetch = lambda _queue, lookups, _done: not fetches.append(fetch(store, lookups).take())
    reader = store.open_range(request)
    if may_put_off:
        reader.may_put_off = True
    while not reader.at_end:
        reader.read()
        missed |= store.backend.take().difference(first, *fetches)
        assert reader.is_put_off == reader.fetch(print)
        assert not reader.is_put_off
    assert reader.count == len(KEYS)
    return fetches, missed


@pytest.mark.parametrize(
    "fields", [{}, {"keys_only": True}, {"revision": 2}, {"count_only": True}, {"limit": 25}]
)
def test_a_list_reads_only_fetched_rows(disk, store, monkeypatch, fields):
    monkeypatch.setattr("etcdpy.state.mvcc.index_scan.FETCHED_ROWS_MIN", PIECE_ROWS_MIN)
    disk.put_all(KEYS[::3])
    cool(store)
    store.rows_max = 16
    fetches, missed = read_cold(store, **fields)
    assert not missed
    scans = [count for rows in fetches if (count := sum(bucket == INDEX for bucket, _ in rows))]
    assert len(scans) <= 3
    assert max(scans) <= PIECE_ROWS_MIN


def test_few_cached_or_warm_records_are_not_fetched(store):
    def fetched_records(**options):
        return sum(bucket == KEY for rows in read_cold(store, **options)[0] for bucket, _ in rows)

    assert [fetched_records(limit=limit) for limit in (4, 9, 9)] == [0, 5, 0]
    assert read_cold(store, limit=200, keys_only=True)[0] == []
    assert read_cold(store, may_put_off=False, limit=50)[0] == []
    store.backend.is_cold = False
    assert read_cold(store)[0] == []


@pytest.mark.parametrize("is_cold", [False, True])
def test_a_compaction_reads_only_what_it_has_just_fetched(disk, store, is_cold):
    disk.delete(b"k", b"l")
    disk.put(b"last")
    cool(store)
    store.backend.is_cold = is_cold
    store.compact(store.revision)
    fetched, fetches = set(), 0
    while store.compactor.step(100):
        assert store.backend.take() <= fetched or not is_cold
        if store.compactor.unfetched is not None:
            store.backend.flush_sync()
            fetched, fetches = fetch(store, store.compactor.unfetched).take(), fetches + 1
    # Two passes over two pages of links, three over their four batches of records, and one scan of records.
    assert fetches == (2 * 2 + 3 * 4 + 1) * is_cold
    assert store.compactor.unfetched is None
    assert len(list(store.backend.items(KEY))) == store.counts.total


def test_a_scrub_reads_what_it_has_just_fetched(disk, store):
    disk.delete(b"k010", b"l")
    disk.compact(2)
    cool(store)
    check, fetched = CrossCheck(store.backend, store.backend.explain, 1000, adds_sums=True), set()
    for _ in check.steps():
        assert store.backend.take() == fetched
        fetched = fetch(store, check.unfetched).take() if check.unfetched else set()
    assert check.rows == sum(store.backend.entries(bucket) for bucket in (KEY, INDEX, LINKS, Bucket.SUMS))


def test_a_scrub_and_its_fetches_read_few_large_records_at_once(disk, monkeypatch):
    monkeypatch.setattr("etcdpy.state.mvcc.scrub.PAGE_BYTES", 2500)
    disk.put_all(KEYS[:12], bytes(1000))
    store = Store(Spy(disk.backend))
    cool(store)
    check, rows = CrossCheck(store.backend, store.backend.explain, 1000), 0
    for _ in check.steps():
        assert check.rows - rows <= 3
        assert not check.unfetched or buckets_of(fetch(store, check.unfetched))[KEY] <= 3
        rows = check.rows
    assert rows == 2 * 12
