"""Compactions leave the records, and have the hashes, of one that reads all records as etcd's does."""

from itertools import count, pairwise
from random import Random
from typing import TYPE_CHECKING

import pytest
from google_crc32c import extend

from etcdpy.proto.wire.key_values import key_of
from etcdpy.state.mvcc import Compacted, HashKV, Store
from etcdpy.state.mvcc.compaction import FINISHED, SCHEDULED
from etcdpy.state.mvcc.key_index import forget
from etcdpy.state.mvcc.record_import import import_records
from etcdpy.state.mvcc.record_pages import PAGE_BYTES
from etcdpy.state.mvcc.records import REVISION_BYTES, encode_main, encode_revision, is_tombstone, main_of
from etcdpy.storage.backend import Backend, Bucket
from tests.support.tiers import sized

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

pytestmark = pytest.mark.land


Row = tuple[bytes, bytes]
KEYS = [b"a", b"b", b"c", b"d", b"e", b"long" * 200]


def scan_all(records: list[Row], previous: int, revision: int) -> tuple[list[Row], HashKV]:
    """Return the records that survive a compaction, and its hash, by etcd's definitions."""
    old = [row for row in records if main_of(row[0]) <= revision]
    newest = {key_of(data): record for record, data in old}
    keep = {one for one in newest.values() if not is_tombstone(one) or main_of(one) == revision}
    value = extend(0, b"key")
    for record, data in old:
        is_skipped = main_of(record) <= previous and keep and record not in keep
        if not is_skipped and not (main_of(record) == previous and is_tombstone(record)):
            value = extend(value, record + data)
    return [row for row in old if row[0] in keep] + records[len(old) :], HashKV(value, previous, revision)


class History:
    """A store with random writes, and the records that it has to have."""

    def __init__(self, directory: Path) -> None:
        self.rng = Random(0)
        self.expected: list[Row] = []
        self._paths = (directory / str(number) for number in count())
        self.store = Store(self._new_backend())

    def _new_backend(self) -> Backend:
        return Backend.open(next(self._paths), map_bytes=1 << 28, sync=False)

    def records(self) -> list[Row]:
        return list(self.store.backend.items(Bucket.KEY))

    def write(self, transactions: int) -> None:
        rng, start = self.rng, encode_main(self.store.revision + 1)
        for _ in range(transactions):
            txn = self.store.begin()
            for _ in range(rng.choice((1, 1, 3))):
                if rng.random() < 0.6:
                    txn.put(rng.choice(KEYS), rng.randbytes(rng.randrange(9)), rng.choice((0, 0, 7)))
                else:
                    txn.delete_range(*rng.choice(((rng.choice(KEYS),), (rng.choice(KEYS),), (b"a", b"z"))))
            txn.end()
        self.expected += self.store.backend.items(Bucket.KEY, start)

    def schedule(self) -> HashKV:
        """Write, and schedule a compaction at a random revision. Return its hash."""
        previous = self.store.compact_revision
        while self.store.revision <= max(previous, 1):
            self.write(1)
        self.write(self.rng.randrange(8))
        revision = self.rng.randint(max(previous, 0) + 1, self.store.revision)
        self.store.compact(revision)
        self.expected, found = scan_all(self.expected, previous, revision)
        return found

    def step(self, steps: int) -> None:
        for _ in range(steps):
            self.store.compactor.step(self.rng.choice((1, 2, 5)))
            if self.rng.random() < 0.2:
                self.store.backend.flush()

    def finish(self) -> None:
        while self.store.compactor.is_pending:
            self.step(1)
        backend = self.store.backend
        assert self.records() == self.expected
        assert {key for key, _ in backend.items(Bucket.INDEX)} == {key_of(row[1]) for row in self.expected}
        assert not list(backend.items(Bucket.LINKS, b"", encode_main(self.store.compact_revision + 1)))

    def reopen(self) -> None:
        self.store.backend.abandon()
        self.store = Store(Backend.open(self.store.backend.path, map_bytes=1 << 28, sync=False))

    def import_from(self, records: list[Row]) -> None:
        """Continue with a store that is imported from these records, at the same state of compaction."""
        old, backend = self.store.backend, self._new_backend()
        for name in (SCHEDULED, FINISHED):
            if (value := old.get(Bucket.META, name)) is not None:
                backend.put(Bucket.META, name, value)
        old.abandon()
        import_records(backend, records, {7})
        self.store = Store(backend)

    def half_scanned(self) -> tuple[bytes, list[Row]]:
        """Return a random position of a compaction that reads all records, and those it has removed."""
        end = encode_main(self.rng.randint(0, self.store.compact_revision + 1))
        return end, [row for row in self.records() if row[0] < end and row not in self.expected]


@pytest.fixture
def history(tmp_path: Path) -> Iterator[History]:
    history = History(tmp_path)
    yield history
    history.store.backend.abandon()


def crash(history: History) -> None:
    history.store.backend.flush()
    history.step(history.rng.randrange(15))
    history.reopen()


def restart(history: History) -> None:
    history.step(history.rng.randrange(15))
    history.store.compactor.restart()


def import_ours(history: History) -> None:
    history.step(history.rng.randrange(15))
    history.import_from(history.records())


def import_etcds(history: History) -> None:
    _, removed = history.half_scanned()
    history.import_from([row for row in history.records() if row not in removed])


def stop_an_earlier_release(history: History) -> None:
    end, removed = history.half_scanned()
    backend = history.store.backend
    for record, data in removed:
        forget(backend, key_of(data), record[:REVISION_BYTES])
        backend.delete(Bucket.KEY, record)
    for revision, _ in list(backend.items(Bucket.LINKS, b"", end)):
        backend.delete(Bucket.LINKS, revision)
    backend.flush()
    history.reopen()


@pytest.mark.parametrize("interrupt", [crash, restart, stop_an_earlier_release, import_ours, import_etcds])
def test_an_interrupted_compaction_leaves_the_same_records(history: History, interrupt) -> None:
    for _ in range(sized(60, 3000)):
        for _ in range(history.rng.choice((1, 1, 2))):
            history.schedule()
        interrupt(history)
        later = history.schedule() if history.rng.random() < 0.5 else None
        history.finish()
        if later is not None:
            assert history.store.hash_kv(later.revision) == later


def test_a_restore_that_marks_its_revision_compacted_is_compacted(history: History) -> None:
    history.schedule()
    history.finish()
    history.write(40)
    bump = (encode_revision(1000), b"")
    history.store.backend.put(Bucket.META, SCHEDULED, bump[0])
    history.import_from([*history.records(), bump])
    while history.store.compactor.step():
        pass
    assert history.records() == [*scan_all(history.expected, -1, 1000)[0], bump]
    assert history.store.hash_kv(1000).compact_revision == 1000


@pytest.mark.parametrize("digests_max", [500_000, 600, 8])
def test_the_hash_of_a_compaction_is_etcds_or_missing(history: History, digests_max: int) -> None:
    """With little memory for digests, a hash may be missing, but it never has another value."""
    store, rng = history.store, history.rng
    store.rows_max = 3
    store.compactor.hashes.digests_max = digests_max
    hashes: list[HashKV] = []
    found, rounds = 0, sized(200, 2000)
    for _ in range(rounds):
        hashes.append(history.schedule())
        history.step(rng.randrange(30))
        finished = [one for one in hashes[-30:] if one.revision <= store.compactor.finished_revision]
        if not finished or rng.random() < 0.5:
            continue
        wanted = rng.choice(finished[-rng.choice((1, 10)) :])
        if store.compactor.hashes.find(wanted.revision) is None:
            assert digests_max < 500_000
        else:
            assert store.hash_kv(wanted.revision) == wanted
            found += 1
    history.finish()
    assert found > (rounds // 40 if digests_max == 500_000 else 5)  # few digests soon cover no compaction


def put_keys(store: Store, keys: range, value: bytes = b"v") -> None:
    for number in keys:
        txn = store.begin()
        txn.put(b"%06d" % number, value)
        txn.end()


def steps_of_compaction(store: Store, limit: int) -> int:
    store.compact(store.revision)
    return 1 + sum(1 for _ in iter(lambda: store.compactor.step(limit), False))


def test_a_compaction_does_not_read_the_keys_that_were_not_written_again(history: History) -> None:
    store = history.store
    put_keys(store, range(3000))
    for _ in range(2):
        put_keys(store, range(0, 3000, 150))
        survivors, expected = scan_all(history.records(), store.compact_revision, store.revision)
        assert steps_of_compaction(store, 10) < 15
        assert history.records() == survivors
        assert store.hash_kv(store.revision) == expected
        store.backend.flush()


def test_a_compaction_that_removes_too_much_for_digests_has_its_hash(history: History) -> None:
    store = history.store
    store.compactor.hashes.digests_max = 100
    put_keys(store, range(200))
    for _ in range(2):
        put_keys(store, range(50, 150))
        previous = store.compact_revision
        _, expected = scan_all(history.records(), previous, store.revision)
        steps_of_compaction(store, 10)
    assert store.hash_kv(store.revision) == expected
    with pytest.raises(Compacted):
        store.hash_kv(previous)


@pytest.mark.parametrize("limit", [3, 1000])
def test_a_compaction_follows_a_falling_limit_and_has_its_hash(history, limit):
    store = history.store
    store.compactor.hashes.digests_max = 600
    for _ in range(2):
        put_keys(store, range(300), bytes(PAGE_BYTES // 50))
    survivors, expected = scan_all(history.records(), store.compact_revision, store.revision)
    store.compact(store.revision)
    counts = [0]
    while store.compactor.step(3 if counts[-1] else limit):
        counts.append(store.metrics.compacted_records)
    assert {after - before for before, after in pairwise(sorted(set(counts))[2:-1])} == {3}
    assert history.records() == survivors
    assert store.hash_kv(store.revision) == expected


def test_a_step_reads_few_large_records(history: History) -> None:
    store = history.store
    for _ in range(2):
        put_keys(store, range(8), bytes(PAGE_BYTES // 2))
    store.compact(store.revision)
    while not store.metrics.compacted_records:
        store.compactor.step(1000)
    assert store.metrics.compacted_records == 2


def test_a_compaction_waits_for_the_hash_of_the_one_before(history: History) -> None:
    history.write(30)
    expected = history.schedule()
    history.finish()
    compactor = history.store.compactor
    job = compactor.hash_job(expected.revision, 1)
    history.schedule()
    assert compactor.is_held
    while job.step():
        history.step(1)
    job.close()
    assert job.result == expected
    history.finish()


def test_a_compaction_that_leaves_only_the_record_of_a_bump_is_not_compared(tmp_path):
    """Its hash differs from that of a member that has not compacted yet."""
    backend = Backend.open(tmp_path / "db", sync=False)
    txn = Store(backend).begin()
    txn.put(b"a", b"v")
    txn.end()
    backend.put(Bucket.KEY, encode_revision(100), b"")
    backend.put(Bucket.META, SCHEDULED, encode_revision(100))
    store = Store(backend)
    txn = store.begin()
    txn.delete_range(b"a")
    txn.end()
    store.compact(101)
    while store.compactor.step():
        pass
    assert 101 not in store.compactor.hashes.comparable_revisions
    backend.close()
