"""A watch of one key from an old revision reads that key's records, not the store's history."""

import random
from contextlib import suppress

import pytest

from etcdpy.state.mvcc import Store
from etcdpy.state.mvcc.records import encode_revision
from etcdpy.state.mvcc.scrub import CrossCheck
from etcdpy.state.mvcc.watch import WatchHub
from etcdpy.storage.backend import Backend, BackendCorrupt, Bucket
from tests.state.mvcc_watch.conftest import finish

pytestmark = pytest.mark.land

KEYS = [b"a", b"ab", b"c" * 600]


@pytest.fixture
def store(tmp_path):
    backend = Backend.open(tmp_path / "db")
    yield Store(backend)
    backend.close()


def write(store, *keys, delete=b""):
    txn = store.begin()
    for key in keys:
        txn.put(key, b"%d" % store.revision)
    if delete:
        txn.delete_range(delete, b"")
    txn.end()


def read(store, start, end, key=b""):
    return [
        (event.key, event.mod_revision, event.type, event.kv, event.create)
        for event in store.events_between(start, end, key)
    ]


@pytest.mark.parametrize("seed", range(6))
def test_the_events_of_a_key_equal_those_in_the_whole_history(store, seed):
    rng = random.Random(seed)
    for _ in range(6):
        for _ in range(60):
            write(store, *rng.sample(KEYS, rng.randrange(3)), delete=rng.choice([b""] * 9 + KEYS))
        if rng.random() < 0.5:
            store.compact(rng.randint(max(store.compact_revision, 1) + 1, store.revision))
            while store.compactor.step(10) and rng.random() < 0.9:
                pass
        for key in [*KEYS, b"absent"] * 10:
            start = rng.randint(max(store.compact_revision + 1, 1), store.revision + 1)
            end = rng.randint(start - 1, store.revision)
            assert read(store, start, end, key) == [row for row in read(store, start, end) if row[0] == key]


@pytest.mark.parametrize("compacts", [False, True])
def test_the_steps_follow_the_versions_of_the_key(store, sink, compacts):
    for number in range(6000):
        write(store, b"other" if number % 600 else b"a")
    if compacts:
        store.compact(2)
    hub = WatchHub(store)
    hub.watch(b"a", start_revision=2, watch_id=1, sink=sink)
    hub.watch(b"absent", b"absent\0", 2, watch_id=2, sink=sink)
    for _ in range(2 + compacts):
        hub.catch_up()
    assert hub.synced_watchers == 2
    revisions = [event.kv.mod_revision for _, response in sink.responses[1] for event in response.events]
    assert revisions == list(range(2, 6002, 600))


def test_a_key_with_many_versions_is_read_in_steps(store, sink):
    for _ in range(3000):
        write(store, b"a")
    hub = WatchHub(store)
    hub.watch(b"a", start_revision=2, watch_id=1, sink=sink)
    hub.watch(b"a", b"b", 2, watch_id=2, sink=sink)
    finish(hub)
    for responses in (sink.responses[1], sink.responses[2]):
        assert len(responses) >= 3
        assert [event.kv.version for _, one in responses for event in one.events] == list(range(1, 3001))


def test_a_pass_for_one_key_serves_no_watcher_of_a_range_that_begins_with_it(store, sink):
    keys = [b"a", b"a\0", b"ab"]
    write(store, *keys)
    for _ in range(400):
        write(store, b"other")
    hub = WatchHub(store)
    for watch_id, range_end in enumerate([b"b", b"a\0\0", b"a\0", b""]):
        hub.watch(b"a", range_end, 2, watch_id=watch_id, sink=sink)
    finish(hub)
    assert [sink.keys(watch_id)[0][1] for watch_id in range(4)] == [keys, keys[:2], keys[:1], keys[:1]]


def assert_nothing_is_hidden(store, start):
    expected = [row for row in read(store, start, store.revision) if row[0] == b"a"]
    with suppress(BackendCorrupt):
        assert [row for row in read(store, start, store.revision, b"a") if row[0] == b"a"] == expected


@pytest.mark.parametrize("revision", range(4, 20, 2))
@pytest.mark.parametrize("damage", ["missing", "leads to another key"])
def test_a_damaged_link_hides_no_event(store, revision, damage):
    for _ in range(9):
        write(store, b"a")
        write(store, b"b")
    link = encode_revision(revision)
    row = store.backend.get(Bucket.LINKS, link)
    if damage == "missing":
        store.backend.delete(Bucket.LINKS, link)
    else:
        store.backend.put(Bucket.LINKS, link, encode_revision(3) + row[len(link) :])
    assert_nothing_is_hidden(store, 2)


@pytest.mark.parametrize("start", [2, 6, 10])
@pytest.mark.parametrize("revision", range(5, 13))
def test_an_entry_that_leads_to_an_older_version_hides_no_event(store, revision, start):
    for _ in range(10):
        write(store, b"a")
    bucket, name = (Bucket.INDEX, b"a") if revision > 11 else (Bucket.LINKS, encode_revision(revision))
    older = encode_revision(revision - 3)
    store.backend.put(bucket, name, older + store.backend.get(bucket, name)[len(older) :])
    assert_nothing_is_hidden(store, start)


def test_a_missing_link_hides_no_earlier_life_of_a_key(store):
    write(store, b"a")
    write(store, delete=b"a")
    write(store, b"a")
    store.backend.delete(Bucket.LINKS, encode_revision(store.revision))
    assert_nothing_is_hidden(store, 2)


def write_lives(store, count):
    """Create, change and delete `a` so many times, among other writes. Return the tombstones' revisions."""
    deleted = []
    for _ in range(count):
        write(store, b"a")
        write(store, b"a", b"b")
        write(store, delete=b"a")
        deleted.append(store.revision)
        write(store, b"b")
    return deleted


def lead_to_tombstone(store, bucket, name, revision):
    wrong = encode_revision(revision) + b"t"
    row = store.backend.get(bucket, name)
    assert row[len(wrong) - 1 :].startswith(b"t")
    store.backend.put(bucket, name, wrong + row[len(wrong) :])


@pytest.mark.parametrize(("life", "older"), [(1, 0), (2, 0), (2, 1)])
def test_a_link_that_leads_to_an_older_tombstone_hides_no_event(store, life, older):
    deleted = write_lives(store, 4)
    lead_to_tombstone(store, Bucket.LINKS, encode_revision(deleted[life] + 2), deleted[older])
    for start in range(2, store.revision):
        assert_nothing_is_hidden(store, start)


def test_the_scrubber_finds_an_index_entry_that_leads_to_an_older_tombstone(store):
    deleted = write_lives(store, 2)
    lead_to_tombstone(store, Bucket.INDEX, b"a", deleted[0])
    check = CrossCheck(store.backend, store.backend.explain, 3, adds_sums=False)
    assert {finding.key for findings in check.steps() for finding in findings} == {b"a"}
