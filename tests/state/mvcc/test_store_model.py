"""The store compared with the model in `tests.support.model`.

The machine writes, compacts, flushes and crashes. After a crash it opens the database again and replays the
lost operations as the log would. Every revision that is not compacted must always read the same.
A large write runs in steps. Until it ends, reads and cached lists must show none of its changes.
"""

import random
from contextlib import closing
from itertools import groupby, permutations
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING

import pytest

from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.proto.rpc_pb2 import RangeRequest
from etcdpy.state.mvcc import Compacted, FutureRevision, KeyMeta, Store, WriteTxn
from etcdpy.state.mvcc.record_import import import_records
from etcdpy.storage.backend import Backend, Bucket
from tests.support.model import StoreModel, is_in_range
from tests.support.store_rows import comparable
from tests.support.tiers import sized
lazy from etcdpy.state.mvcc.records import Event

if TYPE_CHECKING:
    from collections.abc import Iterator

    from tests.state.mvcc.conftest import Disk

LONG = b"k" * 480
KEY_LIST = [
    b"\x00",
    b"a",
    b"a\x00",
    b"b",
    b"\xff",
    b"k" * 440,
    b"k" * 441,
    LONG,
    LONG + b"\x00",
    LONG + b"\xff" * 600,
    LONG * 25 + b"z",
]
RANGE_END_LIST = [*KEY_LIST, b"", b"\x00", b"a\xff", LONG + b"\x01", LONG * 25]
# Half of the choices are two keys, because only keys with a history have something to compact.
KEYS = [*KEY_LIST, *[b"a"] * 4, *[KEY_LIST[-1]] * 2]
LEASES = [0, 0, 0, 5, -5]
# The lists that clients repeat: key, range end, limit and whether they omit the values.
LISTS = [
    (b"\x00", b"\x00", 0, False),
    (b"a", b"b", 0, False),
    (b"a\x00", b"l", 2, True),
    (b"b", b"", 0, False),
    (b"b", b"a", 0, False),
    (b"l", b"\x00", 1, False),
]
# A write in steps drops its events when it has more than this many.
ROWS_MAX = 3

# Creating hundreds of databases on a busy disk takes minutes.
MEMORY = next((path for path in ("/dev/shm",) if Path(path).is_dir()), None)


@pytest.mark.land
@pytest.mark.parametrize("seed", range(sized(6, 30)))
def test_store_equals_the_model(seed: int) -> None:
    rng = random.Random(seed)
    with closing(StoreMachine(rng, ROWS_MAX if seed % 3 else 1024)) as machine:
        changes = [machine.write, machine.write, machine.delete_many, machine.compact]
        changes += [machine.finish_compaction, machine.flush, machine.crash]
        for _ in range(5):
            for change in rng.sample(changes, len(changes)):
                change()
                machine.check_current_state()
                machine.check_history()


def test_digest_tells_different_histories_apart(disk: Disk) -> None:
    """Members compare their digests, so each key, value and lease counts, and so does their order."""
    disk.put(b"a")
    disk.put(b"b")
    disk.reopen()
    operations = [("delete_key", b"a"), ("delete_key", b"b"), ("put", b"c", b"1"), ("put", b"d", b"1")]
    txns = [*permutations(operations, 1), *permutations(operations, 2)]
    txns += [[("put", b"c", b"2")], [("put", b"c", b"1", 5)]]
    digests = set()
    for writes in txns * 2:
        txn = disk.crash().begin()
        for name, *arguments in writes:
            getattr(txn, name)(*arguments)
        txn.end()
        digests.add(disk.store.digest)
    assert len(digests) == len(txns)


class StoreMachine:
    """Random operations on one store."""

    def __init__(self, rng: random.Random, rows_max: int) -> None:
        self.rng = rng
        self.rows_max = rows_max
        self.directory = TemporaryDirectory(dir=MEMORY)
        self.path = Path(self.directory.name) / "db"
        self.log: list[tuple] = []
        self.events: list[Event] = []
        self.model = StoreModel()
        self.open()

    def open(self) -> None:
        self.backend = Backend.open(self.path, map_bytes=1 << 28)
        # With two keys in a segment, counts cross all kinds of borders.
        self.store = Store(self.backend, segment_keys_max=2, rows_max=self.rows_max)

    def close(self) -> None:
        self.backend.abandon()
        self.directory.cleanup()

    # Operations.

    def write(self) -> None:
        for _ in range(self.rng.randint(1, 5)):
            self.txn(self.operations(self.rng.randint(1, 3)), in_steps=self.rng.random() < 0.2)

    def delete_many(self) -> None:
        """Create most keys, and delete more than `ROWS_MAX` of them in steps."""
        keys = self.rng.sample(KEY_LIST, len(KEY_LIST) - 1)
        self.txn([self.put_operation(key) for key in keys], in_steps=self.rng.random() < 0.3)
        delete = ("delete", self.rng.choice(KEY_LIST[:4]), self.rng.choice([b"\x00", b"l"]))
        self.txn([delete, *self.operations(self.rng.randint(0, 2))], in_steps=True)

    def operations(self, count: int) -> list[tuple]:
        rng = self.rng
        return [
            self.put_operation(key) if rng.random() < 0.6 else ("delete", key, self.range_end())
            for key in rng.choices(KEYS, k=count)
        ]

    def put_operation(self, key: bytes) -> tuple:
        return "put", key, self.rng.randbytes(self.rng.randint(0, 3)), self.rng.choice(LEASES)

    def range_end(self) -> bytes:
        return self.rng.choice(RANGE_END_LIST) if self.rng.random() < 0.7 else b""

    def txn(self, operations: list[tuple], *, in_steps: bool) -> None:
        # A txn puts each key once and deletes none that it has put. The server refuses other ones.
        seen: set[bytes] = set()
        allowed = []
        for operation in operations:
            if operation[0] == "put" and operation[1] not in seen:
                seen.add(operation[1])
                allowed.append(operation)
            elif operation[0] == "delete" and not any(is_in_range(key, *operation[1:]) for key in seen):
                allowed.append(operation)
        self.log.append(("txn", allowed))
        digest = self.store.digest
        txn = self.apply_in_steps(allowed) if in_steps else self.apply_at_once(allowed)
        events = txn.end()
        self.backend.set_consistent(len(self.log), 1)
        before = self.model.revision
        for name, *arguments in allowed:
            getattr(self.model, name)(*arguments)
        changed = [change.key for change in self.model.commit()]
        assert txn.revision == self.model.revision
        assert (self.store.digest != digest) == bool(changed)
        if txn.has_dropped_events:
            assert len(changed) > self.rows_max
        else:
            assert [event.key for event in events] == changed
        spans = txn.key_spans()
        assert all(any(first <= key <= last for first, last in spans) for key in changed)
        self.check_events(events, before)
        self.events += events
        self.check_cached_lists()

    def apply_at_once(self, operations: list[tuple]) -> WriteTxn:
        txn = self.store.begin()
        compared = self.rng.choice(operations)[1]
        assert txn.current(compared) == self.store.current(compared)
        for name, key, *arguments in operations:
            if name == "put":
                txn.put(key, *arguments)
                assert KeyValue.FromString(txn.get(key)).value == arguments[0]
            else:
                (range_end,) = arguments
                count = self.store.range(key, range_end, count_only=True).count
                assert (txn.delete_range(key, range_end) if range_end else txn.delete_key(key)) == count
                assert self.store.range(key, range_end).kvs == []
        return txn

    def apply_in_steps(self, operations: list[tuple]) -> WriteTxn:
        """Stage the writes as the server does, and read the public view between them."""
        self.backend.flush()
        txn = self.store.begin()
        self.store.begin_staging()
        for _ in self.steps(txn, operations):
            if self.rng.random() < 0.4:
                self.store.switch_view()
                self.check_current_state()
                self.store.switch_view()
        self.store.end_staging()
        return txn

    def steps(self, txn: WriteTxn, operations: list[tuple]) -> Iterator[None]:
        for name, *arguments in operations:
            if name == "put":
                txn.put(*arguments)
                yield
            else:
                for key, previous in txn.deleting(*arguments, with_values=True):
                    assert previous == (self.model.get(key).encode() if key else b"")
                    yield

    def check_events(self, events: list[Event], before: int) -> None:
        for event in events:
            key = KeyValue.FromString(event.kv).key
            old, new = self.model.get(key, before), self.model.get(key, before + 1)
            assert event.key == key
            assert event.mod_revision == before + 1
            if event.type == 0 and new is not None:
                assert event.kv == new.encode()
                assert event.lease == new.lease
                assert event.create == (new.create_revision == before + 1)
            previous = self.store.previous(event)
            assert previous == self.store.held_previous(event) == (None if event.create else old.encode())

    def compact(self) -> None:
        with pytest.raises(FutureRevision):
            self.store.compact(self.model.revision + 1)
        with pytest.raises(Compacted):
            self.store.compact(self.model.compact_revision)
        revision = min(
            self.rng.randint(self.model.compact_revision, self.model.revision + 2), self.model.revision
        )
        if revision > self.model.compact_revision:
            self.log.append(("compact", revision))
            self.store.compact(revision)
            self.backend.set_consistent(len(self.log), 1)
            self.model.compact_revision = revision
            for event in self.events:
                assert (self.store.previous(event) is None) == (
                    event.create or event.mod_revision <= revision
                )
            for _ in range(self.rng.randint(0, 4)):
                self.store.compactor.step(2)

    def finish_compaction(self) -> None:
        while self.store.compactor.step(3):
            pass
        assert not self.store.compactor.is_pending
        assert self.store.compactor.finished_revision == self.model.compact_revision
        assert dict(self.backend.items(Bucket.KEY)) == self.model.records()
        self.check_import()

    def flush(self) -> None:
        self.backend.flush()

    def crash(self) -> None:
        """Lose the open batch and replay its operations."""
        self.backend.abandon()
        self.open()
        log = self.log
        self.log = log[: self.backend.consistent_index]
        for entry in log[self.backend.consistent_index :]:
            self.log.append(entry)
            if entry[0] == "txn":
                self.apply_at_once(entry[1]).end()
            else:
                self.store.compact(entry[1])
            self.backend.set_consistent(len(self.log), 1)

    def check_import(self) -> None:
        """A store that is imported from the records equals this one."""
        with TemporaryDirectory(dir=MEMORY) as directory:
            backend = Backend.open(Path(directory) / "db", map_bytes=1 << 28)
            import_records(backend, self.backend.items(Bucket.KEY), {5, -5})
            assert comparable(backend) == comparable(self.backend)
            attached = list(self.backend.items(Bucket.ATTACHMENTS))
            assert list(backend.items(Bucket.ATTACHMENTS)) == attached
            assert Store(backend).counts.total == self.store.counts.total
            backend.abandon()

    # Reads.

    def check_current_state(self) -> None:
        store, live = self.store, self.model.range()
        assert (store.revision, store.compact_revision) == (self.model.revision, self.model.compact_revision)
        assert store.counts.total == len(live)
        # Only the first segment may be empty.
        assert store.counts.segments <= len(live) + 1
        assert sorted(store.attached_leases()) == sorted((kv.lease, kv.key) for kv in live if kv.lease)
        assert list(store.attached_keys(5)) == [kv.key for kv in live if kv.lease == 5]
        self.read(self.rng.choice(KEYS), self.range_end(), self.rng.randint(0, 4), 0)
        self.check_cached_lists()

    def check_cached_lists(self) -> None:
        """Request each list as the server does: from the cache, or else from the store into the cache."""
        for request in LISTS:
            key, range_end, limit, keys_only = request
            response = self.store.range_cache.get(request)
            if response is None:
                response = self.store.range(key, range_end, limit=limit, keys_only=keys_only)
                self.store.range_cache.add(request, response, 100)
            live = self.model.range(key, range_end)
            kvs = [(kv._replace(value=b"", lease=0) if keys_only else kv).encode() for kv in live]
            assert (response.kvs, response.count) == (kvs[: limit or None], len(live)), request

    def check_history(self) -> None:
        rng, oldest, newest = self.rng, self.model.compact_revision, self.model.revision
        for revision in (oldest - 1, oldest, rng.randint(oldest, newest)):
            self.read(rng.choice(KEYS), self.range_end(), rng.randint(0, 4), revision)
        with pytest.raises(FutureRevision):
            self.store.range(b"a", revision=newest + 1)
        self.read_one(rng.choice(KEYS))
        self.versions(rng.choice(KEYS), rng.randint(1, 3))
        self.watch()
        self.watch_one(rng.choice(KEYS))
        self.hash()

    def read(self, key: bytes, range_end: bytes, limit: int, revision: int) -> None:
        at = revision if revision > 0 else self.model.revision
        if at < self.model.compact_revision:
            with pytest.raises(Compacted):
                self.store.range(key, range_end, revision=revision)
            return
        everything = self.model.range(key, range_end, at)
        expected = everything[:limit] if limit else everything
        result = self.store.range(key, range_end, revision=revision, limit=limit)
        assert result.kvs == [kv.encode() for kv in expected]
        request = RangeRequest(key=key, range_end=range_end, revision=revision, limit=limit, keys_only=True)
        with closing(self.store.open_range(request)) as reader:
            metas = []
            while not reader.at_end:
                metas += [meta for _, meta in reader.read_metas()]
        assert metas == [
            KeyMeta(kv.create_revision, kv.mod_revision, kv.version, kv.lease) for kv in expected
        ]
        assert (result.count, result.revision) == (len(everything), self.model.revision)
        counted = self.store.range(key, range_end, revision=revision, limit=limit, count_only=True)
        assert (counted.kvs, counted.count) == ([], len(everything))
        keys_only = self.store.range(key, range_end, revision=revision, limit=limit, keys_only=True)
        for kv in expected:
            bare = KeyValue(
                key=kv.key,
                create_revision=kv.create_revision,
                mod_revision=kv.mod_revision,
                version=kv.version,
            )
            assert keys_only.kvs.pop(0) == bare.SerializeToString()

    def read_one(self, key: bytes) -> None:
        kv = self.model.get(key, self.model.revision)
        assert self.store.get(key) == (None if kv is None else kv.encode())
        meta = self.store.current(key)
        assert (meta is None) == (kv is None)
        if kv is not None:
            assert meta == KeyMeta(kv.create_revision, kv.mod_revision, kv.version, kv.lease)
        for revision in range(max(self.model.compact_revision, 1), self.model.revision + 1):
            past = self.model.get(key, revision)
            assert self.store.get_at(key, revision) == (None if past is None else past.encode())
        assert self.store.get_at(key, self.model.compact_revision - 1) is None
        assert self.store.get_at(key, self.model.revision + 1) is None

    def versions(self, key: bytes, limit: int) -> None:
        compacted = self.model.compact_revision
        mains = {one.mod_revision for one in self.model.changes_of(key) if one.mod_revision > compacted}
        expected = [(main, self.model.get(key, main)) for main in sorted(mains, reverse=True)]
        oldest = self.model.get(key, compacted)
        if oldest is not None:
            expected.append((compacted, oldest))
        found: list[tuple[int, KeyMeta | None]] = []
        before = self.model.revision + 1
        while page := self.store.versions(key, before, limit):
            assert len(page) <= limit
            assert page[0][0] < before
            found += page
            before = page[-1][0]
        assert [(revision, meta and meta.version) for revision, meta in found] == [
            (revision, kv and kv.version) for revision, kv in expected
        ]

    def watch(self) -> None:
        start = self.rng.randint(max(self.model.compact_revision, 0) + 1, self.model.revision + 1)
        expected = [
            (main, sub, change.key, change.version == 1)
            for main, changes in self.model.changes.items()
            for sub, change in enumerate(changes)
            if main >= start
        ]
        found = [
            (main, sub, event.key, event.create)
            for main, events in groupby(
                self.store.events_between(start, self.model.revision), lambda event: event.mod_revision
            )
            for sub, event in enumerate(events)
        ]
        assert found == expected

    def watch_one(self, key: bytes) -> None:
        """The events of one key are found through its links, except at the compacted revision."""
        store = self.store
        oldest = max(store.compact_revision, 1)
        for start in (oldest, self.rng.randint(oldest, store.revision)):
            end = self.rng.randint(start, store.revision)
            expected = [event for event in store.events_between(start, end) if event.key == key]
            assert [event for event in store.events_between(start, end, key) if event.key == key] == expected

    def hash(self) -> None:
        revision = self.rng.randint(max(self.model.compact_revision, 1), self.model.revision)
        keys = [change.key for change in self.model.changes.get(revision, [])]
        # etcd's rule leaves out a key that was deleted and put in one revision; ours includes it.
        if len(set(keys)) < len(keys):
            return
        found = self.store.hash_kv(revision)
        if found.compact_revision == self.model.compact_revision:
            assert found.hash == self.model.hash_at(revision, self.backend.items(Bucket.KEY))
        assert found.revision == revision
