"""The store compared with the model in `tests.support.model`.

The machine writes, compacts, flushes and crashes. After a crash it opens the database again and replays the
lost operations as the log would. Every revision that is not compacted must always read the same.
"""

from contextlib import closing
from itertools import groupby
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.proto.rpc_pb2 import RangeRequest
from etcdpy.state.mvcc import Compacted, FutureRevision, KeyMeta, Store
from etcdpy.state.mvcc.record_import import import_records
from etcdpy.storage.backend import Backend, Bucket
from tests.support.groups import examples
from tests.support.model import StoreModel, is_in_range
from tests.support.store_rows import comparable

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
# Chosen by number, so that failures do not print the long ones. Half of the choices are two keys, because
# only keys with a history have something to compact.
KEYS = st.sampled_from([1, 1, 1, 1, 10, 10, *range(len(KEY_LIST))]).map(lambda number: KEY_LIST[number])
RANGE_ENDS = st.integers(0, len(RANGE_END_LIST) - 1).map(lambda number: RANGE_END_LIST[number])
LEASES = st.sampled_from([0, 0, 0, 5, -5])
PUT_OP = st.tuples(st.just("put"), KEYS, st.binary(max_size=3), LEASES)
DELETE_OP = st.tuples(st.just("delete"), KEYS, RANGE_ENDS)

# Creating hundreds of databases on a busy disk takes minutes.
MEMORY = next((path for path in ("/dev/shm",) if Path(path).is_dir()), None)


class StoreMachine(RuleBasedStateMachine):
    """Random operations on one store."""

    def __init__(self) -> None:
        super().__init__()
        self.directory = TemporaryDirectory(dir=MEMORY)
        self.path = Path(self.directory.name) / "db"
        self.log: list[tuple] = []
        self.model = StoreModel()
        self.open()

    def open(self) -> None:
        self.backend = Backend.open(self.path, map_bytes=1 << 28)
        # With two keys in a segment, counts cross all kinds of borders.
        self.store = Store(self.backend, segment_keys_max=2)

    def teardown(self) -> None:
        self.backend.abandon()
        self.directory.cleanup()

    # Operations.

    @rule(
        txns=st.lists(st.lists(PUT_OP | PUT_OP | DELETE_OP, min_size=1, max_size=3), min_size=1, max_size=5)
    )
    def write(self, txns: list[list[tuple]]) -> None:
        for operations in txns:
            self.txn(operations)

    def txn(self, operations: list[tuple]) -> None:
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
        events = self.apply_txn(allowed)
        before = self.model.revision
        for name, *arguments in allowed:
            getattr(self.model, name)(*arguments)
        assert len(self.model.commit()) == len(events)
        self.check_events(events, before)

    def apply_txn(self, operations: list[tuple]) -> list:
        txn = self.store.begin()
        for operation in operations:
            if operation[0] == "put":
                txn.put(*operation[1:])
                assert KeyValue.FromString(txn.get(operation[1])).value == operation[2]
            else:
                count = self.store.range(operation[1], operation[2], count_only=True).count
                assert txn.delete_range(*operation[1:]) == count
                assert self.store.range(operation[1], operation[2]).kvs == []
        events = txn.end()
        self.backend.set_consistent(len(self.log), 1)
        return events

    def check_events(self, events: list, before: int) -> None:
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
            if not event.create and old is not None and self.model.compact_revision <= before:
                assert previous == old.encode()

    @rule(data=st.data(), steps=st.integers(0, 4))
    def compact(self, data: st.DataObject, steps: int) -> None:
        revision = data.draw(st.integers(self.model.compact_revision, self.model.revision + 1))
        if revision > self.model.revision:
            with pytest.raises(FutureRevision):
                self.store.compact(revision)
        elif revision <= self.model.compact_revision:
            with pytest.raises(Compacted):
                self.store.compact(revision)
        else:
            self.log.append(("compact", revision))
            self.store.compact(revision)
            self.backend.set_consistent(len(self.log), 1)
            self.model.compact_revision = revision
            for _ in range(steps):
                self.store.compactor.step(2)

    @rule()
    def finish_compaction(self) -> None:
        while self.store.compactor.step(3):
            pass
        assert not self.store.compactor.is_pending
        assert self.store.compactor.finished_revision == self.model.compact_revision
        assert dict(self.backend.items(Bucket.KEY)) == self.model.records()
        self.check_import()

    @rule()
    def flush(self) -> None:
        self.backend.flush()

    @rule()
    def crash(self) -> None:
        """Lose the open batch and replay its operations."""
        self.backend.abandon()
        self.open()
        log = self.log
        self.log = log[: self.backend.consistent_index]
        for entry in log[self.backend.consistent_index :]:
            self.log.append(entry)
            if entry[0] == "txn":
                self.apply_txn(entry[1])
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

    @rule(key=KEYS, range_end=RANGE_ENDS, limit=st.integers(0, 4), data=st.data())
    def read(self, key: bytes, range_end: bytes, limit: int, data: st.DataObject) -> None:
        revision = data.draw(st.integers(-1, self.model.revision))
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
            metas = [meta for _, meta in reader.read_metas()]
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

    @rule(key=KEYS)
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

    @rule(key=KEYS, limit=st.integers(1, 3))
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

    @rule(data=st.data())
    def watch(self, data: st.DataObject) -> None:
        start = data.draw(st.integers(max(self.model.compact_revision, 0) + 1, self.model.revision + 1))
        expected = [
            (main, sub, change.key)
            for main, changes in self.model.changes.items()
            for sub, change in enumerate(changes)
            if main >= start
        ]
        found = [
            (main, sub, event.key)
            for main, events in groupby(
                self.store.events_between(start, self.model.revision), lambda event: event.mod_revision
            )
            for sub, event in enumerate(events)
        ]
        assert found == expected

    @rule(data=st.data())
    def hash(self, data: st.DataObject) -> None:
        revision = data.draw(st.integers(max(self.model.compact_revision, 1), self.model.revision))
        keys = [change.key for change in self.model.changes.get(revision, [])]
        # etcd's rule leaves out a key that was deleted and put in one revision; ours includes it.
        if len(set(keys)) < len(keys):
            return
        found = self.store.hash_kv(revision)
        if found.compact_revision == self.model.compact_revision:
            assert found.hash == self.model.hash_at(revision, self.backend.items(Bucket.KEY))
        assert found.revision == revision

    @invariant()
    def numbers(self) -> None:
        assert self.store.revision == self.model.revision
        assert self.store.compact_revision == self.model.compact_revision

    @invariant()
    def counts(self) -> None:
        live = self.model.range()
        assert self.store.counts.total == len(live)
        # Only the first segment may be empty.
        assert self.store.counts.segments <= len(live) + 1

    @invariant()
    def attachments(self) -> None:
        live = self.model.range()
        assert sorted(self.store.attached_leases()) == sorted((kv.lease, kv.key) for kv in live if kv.lease)


TestStore = StoreMachine.TestCase
TestStore.settings = settings(
    derandomize=True, max_examples=examples(80), stateful_step_count=40, deadline=None
)
