"""What the store remembers between requests never changes an answer.

It keeps the entries and ranges that the check of a write has read, and the counts of segments, spans and
pages. The same few requests recur here, so that all of them are in use while the keys change, a write is
staged, a compaction runs or the store is reopened.
"""

from random import Random
from typing import TYPE_CHECKING

import pytest

from etcdpy.proto.rpc_pb2 import RangeRequest
from etcdpy.state.mvcc import KeyMeta, RangeReader, Store, WriteTxn
from etcdpy.storage.backend import Backend, Bucket
from tests.support.model import Change, StoreModel
from tests.support.tiers import sized

if TYPE_CHECKING:
    from tests.state.mvcc.conftest import Disk

pytestmark = pytest.mark.land

# No key fits between the two of a pair, so a page that ends with the first is followed by the second.
KEYS = [b"%02d" % number + suffix for number in range(32) for suffix in (b"", b"\0")]
# The requests of one round are for this many adjacent keys.
NEAR_KEYS = 6


@pytest.mark.parametrize("seed", range(sized(4, 100)))
def test_answers_equal_the_model(disk: Disk, seed: int) -> None:
    clients = Clients(disk.backend, Random(seed), [2, 4, 8, 2048][seed % 4])
    for _ in range(120):
        clients.run_round()
    clients.finish_reads()
    while clients.store.compactor.step():
        pass
    assert dict(disk.backend.items(Bucket.KEY)) == clients.model.records()


@pytest.mark.parametrize("fields", [{}, {"sort_order": "DESCEND"}, {"min_mod_revision": 3}], ids=str)
def test_a_page_leaves_no_wrong_count_for_the_keys_after_any_of_its_own(disk: Disk, fields: dict) -> None:
    disk.put_all(KEYS[:4])
    disk.put_all(KEYS[4:12])
    reader = disk.store.open_range(RangeRequest(key=b"0", range_end=b"z", revision=3, limit=3, **fields))
    while not reader.at_end:
        reader.read(bytes_max=1)
    counts = [disk.store.range(key + b"\0", b"z", count_only=True).count for key in KEYS[:12]]
    assert counts == list(range(11, -1, -1))


def test_a_cold_file_is_checked_only_by_a_caller_that_may_block(disk: Disk) -> None:
    disk.backend.is_cold = True
    assert [disk.store.can_write(b"a", may_block=may_block) for may_block in (False, True)] == [False, True]


def test_checks_of_writes_that_are_never_applied_take_limited_memory(disk: Disk) -> None:
    store = disk.store
    assert store.can_write(b"k" * 100_000)
    assert not store.checked_entries
    assert all(store.can_write(b"%d" % number) for number in range(5000))
    assert len(store.checked_entries) < 2500


def meta_of(kv: Change | None) -> KeyMeta | None:
    return None if kv is None else KeyMeta(kv.create_revision, kv.mod_revision, kv.version, kv.lease)


class Read:
    """A Range request in progress, and the keys that it has to find."""

    def __init__(self, reader: RangeReader, limit: int, live: list[Change]) -> None:
        self._reader = reader
        self._kvs: list[bytes] = []
        self._expected = [kv.encode() for kv in live[:limit]], len(live)

    def step(self) -> bool:
        """Run one step, and return whether there are more."""
        self._kvs += self._reader.read()
        if self._reader.at_end:
            self._reader.close()
            assert (self._kvs, self._reader.count) == self._expected
        return not self._reader.at_end

    def finish(self) -> None:
        while self.step():
            pass


class Clients:
    """Sends random requests to a store and to the model."""

    def __init__(self, backend: Backend, rng: Random, segment_keys_max: int) -> None:
        self.backend = backend
        self.rng = rng
        self.segment_keys_max = segment_keys_max
        self.model = StoreModel()
        self.reads: list[Read] = []
        self.near = KEYS
        self.open()

    def open(self) -> None:
        self.finish_reads()
        self.store = Store(self.backend, segment_keys_max=self.segment_keys_max, rows_max=5)

    def finish_reads(self) -> None:
        while self.reads:
            self.reads.pop().finish()

    def run_round(self) -> None:
        rng, store = self.rng, self.store
        if rng.random() < 0.4:
            first = rng.randrange(len(KEYS) - NEAR_KEYS + 1)
            self.near = KEYS[first : first + NEAR_KEYS]
        self.backend.is_cold = rng.random() < 0.15  # a count then skips no segment or span
        self.serve()
        self.write(is_staged=rng.random() < 0.3)
        if rng.random() < 0.1 and store.revision - 2 > max(store.compact_revision, 0):
            self.model.compact_revision = store.revision - rng.randrange(3)
            store.compact(self.model.compact_revision)
        for _ in range(5):
            store.compactor.step(20)
        if rng.random() < 0.05:
            self.open()

    def serve(self) -> None:
        """Do what a member does between two entries, and between the steps of one."""
        rng, store, model = self.rng, self.store, self.model
        # Many of the writes that are checked are applied later, or never.
        assert store.can_write(rng.choice(self.near), may_block=True)
        assert not store.has_bad_entry(rng.choice(self.near), expects_miss=rng.random() < 0.5)
        self.check_short_range(store, model.revision)
        self.reads = [read for read in self.reads if read.step()]
        past = max(model.revision - rng.randrange(4), model.compact_revision, 1)
        for read in (self.open_read(store, 0, model.revision), self.open_read(store, past, past)):
            self.reads.append(read) if rng.random() < 0.2 else read.finish()

    def open_read(self, source: Store | WriteTxn, revision: int, visible: int | None) -> Read:
        rng = self.rng
        start = rng.choice([KEYS[0], rng.choice(self.near)])
        end = rng.choice([b"\0", rng.choice(self.near)])
        limit = rng.choice([0, 0, 1])
        request = RangeRequest(key=start, range_end=end, revision=revision, limit=limit, count_only=not limit)
        return Read(source.open_range(request), limit, self.model.range(start, end, visible))

    def check_short_range(self, source: Store | WriteTxn, visible: int | None) -> None:
        start, end = self.rng.choice(self.near[:2]), self.near[4]
        metas = source.short_range(start, end)
        assert metas in (None, [(kv.key, meta_of(kv)) for kv in self.model.range(start, end, visible)])

    def write(self, *, is_staged: bool) -> None:
        rng, store, model = self.rng, self.store, self.model
        txn = store.begin()
        keys = rng.sample(self.near, rng.randint(1, len(self.near)))
        if rng.random() < 0.3:  # a Txn may pause after its compares
            assert txn.current(keys[0]) == meta_of(model.get(keys[0]))
            assert store.can_write(keys[0], may_block=True)
        if is_staged:
            self.backend.flush_sync()
            store.begin_staging()
        for key in keys:
            for compared in rng.choice([[], [key], [rng.choice(self.near)]]):
                assert txn.current(compared) == meta_of(model.get(compared))
            if rng.random() < 0.2:
                self.check_short_range(txn, None)
            self.change(txn, key)
            if is_staged and rng.random() < 0.4:
                self.open_read(txn, 0, None).finish()
                store.switch_view()
                self.serve()
                store.switch_view()
        if is_staged:
            store.end_staging()
        txn.end()
        model.commit()
        assert store.revision == model.revision
        for key in self.near:
            assert store.current(key) == meta_of(model.get(key))

    def change(self, txn: WriteTxn, key: bytes) -> None:
        rng, model = self.rng, self.model
        draw = rng.random()
        if draw < 0.75:
            lease = rng.choice([0, 5])
            txn.put(key, b"v", lease)
            model.put(key, b"v", lease)
        elif draw < 0.9:
            assert txn.delete_key(key) == (model.get(key) is not None)
            model.delete(key)
        else:
            end = rng.choice(self.near)
            assert txn.delete_range(key, end) == len(model.range(key, end))
            model.delete(key, end)
