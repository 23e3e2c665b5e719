"""The write transaction of one Raft entry.

All writes in a transaction share the main revision, and each written key gets the next sub-revision. Writes
go straight into the backend's open batch, so the transaction reads its own writes. There is no rollback: the
applier checks everything that can fail before it writes.
"""

from typing import TYPE_CHECKING, Final

from etcdpy.proto.wire.key_values import encode_deleted, encode_key_value
from etcdpy.state.mvcc.index_borders import find_entry, stored_entry
from etcdpy.state.mvcc.key_index import (
    TOMBSTONE_BYTES,
    CheckedEntry,
    KeyMeta,
    checked_meta,
    checked_numbers,
    decode_live_entry,
    decode_meta,
    depth_of,
    encode_entry,
    is_attached,
    link,
    move_attachment,
    sum_of_key,
)
from etcdpy.state.mvcc.records import DELETE, PUT, REVISION_BYTES, TOMBSTONE_MARK, Event, encode_revision
from etcdpy.storage.backend import READ_ERRORS, Bucket

if TYPE_CHECKING:
    from collections.abc import Iterator

    from etcdpy.proto.rpc_pb2 import RangeRequest
    from etcdpy.state.mvcc.range_reader import RangeReader
    from etcdpy.state.mvcc.store import Store

_INDEX: Final = Bucket.INDEX.value
# Members compare digests of their writes to notice one that has gone wrong (`Store.digest`). Multiplying by
# this factor makes a transaction's digest depend on the order of its records. It has 32 bits.
_DIGEST_FACTOR: Final = 1_000_003
_DIGEST_MASK: Final = 0xFFFFFFFF
# One span for all deleted keys could cover many keys that did not change, and their watchers would have to
# catch up for nothing. So a span in `WriteTxn.key_spans` summarizes at most this many.
_SPAN_EVENTS: Final = 256


class WriteTxn:
    """A write transaction, opened by `Store.begin` and closed by `end`. Only one is open at a time.

    Attributes:
        read_error: the damage that a read for the response has found. The writes do not depend on it.
    """

    __slots__ = (
        "_backend",
        "_changes",
        "_compared_entry",
        "_compared_key",
        "_digest",
        "_events",
        "_main",
        "_metrics",
        "_operations",
        "_spans",
        "_store",
        "read_error",
    )

    def __init__(self, store: Store) -> None:
        self._store = store
        self._backend = store.backend
        self._main = store.revision + 1  # the revision that all writes of this transaction get
        self._events: list[Event] = []
        self._spans: list[tuple[bytes, bytes]] | None = None  # cover the keys of the dropped events
        self._changes = 0  # the number of writes, which is also the next sub-revision
        # The digest starts from the revision, because the record of a deletion does not contain it.
        self._digest = self._main & _DIGEST_MASK
        self._metrics = store.metrics
        self._operations = 0
        self._compared_key: bytes | None = None  # that of the last compare, until the next write
        self._compared_entry: CheckedEntry | None = None
        self.read_error: Exception | None = None

    @property
    def revision(self) -> int:
        """The revision that the store would have if the transaction ended now."""
        return self._main if self._changes else self._main - 1

    @property
    def next_revision(self) -> bytes:
        """The encoded revision of the next write."""
        return encode_revision(self._main, self._changes)

    @property
    def compact_revision(self) -> int:
        return self._store.compact_revision

    @property
    def has_written(self) -> bool:
        return self._changes > 0

    @property
    def has_dropped_events(self) -> bool:
        """Whether `drop_events` has discarded events, so that `end` returns an incomplete list."""
        return self._changes > len(self._events)

    def drop_events(self, events_max: int) -> None:
        """Discard the buffered events if there are more than `events_max`. They remain in the store.

        The events of a million deleted keys would take too much memory. Only their `key_spans` are kept,
        which tell the watch hub whose watchers must read the events from the store.
        """
        if self._changes > events_max:
            self._spans = self.key_spans()
            self._events = []

    def key_spans(self) -> list[tuple[bytes, bytes]]:
        """Return inclusive (first key, last key) spans that together cover all changed keys."""
        spans = self._spans or []
        for start in range(0, len(self._events), _SPAN_EVENTS):
            events = self._events[start : start + _SPAN_EVENTS]
            deleted = [event.key for event in events if event.type == DELETE]
            if deleted:
                spans.append((min(deleted), max(deleted)))
            spans += [(event.key, event.key) for event in events if event.type != DELETE]
        return spans

    def finish_checks(self) -> None:
        """In the metrics, count the reads by compares and checks as a separate transaction, as etcd does."""
        self._metrics.count_txn(self._operations)
        self._operations = 0

    def current(self, key: bytes) -> KeyMeta | None:
        self._operations += 1
        self._metrics.ranges += 1
        checked = self._take_checked(key)
        entry = (find_entry(self._backend, key, False) or b"") if checked is None else checked.entry
        meta = None
        if entry and len(entry) != TOMBSTONE_BYTES:
            if self._store.checks_compares or checked is None:
                meta = checked_meta(self._backend, key, entry)
            else:
                meta = decode_meta(entry)
        self._compared_key = key
        self._compared_entry = CheckedEntry(entry) if checked is None else checked
        return meta

    def _take_checked(self, key: bytes) -> CheckedEntry | None:
        """Return a key's entry if a compare or the proposer has checked it, and forget it."""
        entries = self._store.checked_entries
        checked = entries.pop(key, None) if entries else None
        compared = self._compared_key
        if compared is None:
            return checked
        self._compared_key = None
        return self._compared_entry if compared == key else checked  # most Txns write what they have compared

    def get(self, key: bytes) -> bytes | None:
        self._operations += 1
        self._metrics.ranges += 1
        return self._store.get(key)

    def get_at(self, key: bytes, revision: int) -> bytes | None:
        self._operations += 1
        self._metrics.ranges += 1
        return self._store.get_at(key, revision)

    def open_range(self, request: RangeRequest) -> RangeReader:
        """Like `Store.open_range`. The reader stays usable after the transaction has ended."""
        self._operations += 1
        self._metrics.ranges += 1
        return self._store.open_range(request)

    def short_range(self, start: bytes, end: bytes | None) -> list[tuple[bytes, KeyMeta]] | None:
        metas = self._store.checked_ranges.take(self.revision, start, end)
        if metas is None:
            metas = self._store.read_short_range(start, end)
        if metas is not None:
            self._metrics.ranges += 1
            self._operations += 1
        return metas

    def fail_response(self, error: Exception) -> None:
        """Record that a read for the response has failed with one of `READ_ERRORS`, and allow more reads.

        Only the member whose client is waiting builds a response. The others apply the write in any case, so
        a failed read must not stop it here.
        """
        error.__traceback__ = None  # the traceback refers to this transaction, which would form a cycle
        self.read_error = self._backend.explain(error)

    def put(self, key: bytes, value: bytes, lease: int = 0) -> None:
        assert key, "a key has at least one byte"
        metrics = self._metrics
        metrics.puts += 1
        metrics.put_bytes += len(key) + len(value)
        self._operations += 1
        main = self._main
        backend = self._backend
        store = self._store
        revision = store.revision_encoder.encode(main, self._changes)
        create_revision = main
        version = 0
        lease_before = 0
        depth = 0
        previous = None
        checked = self._take_checked(key)
        key_sum = (0 if checked is None else checked.key_sum) or sum_of_key(key)
        entry = stored_entry(backend, key, store.known_keys) if checked is None else checked.entry
        if entry is None or len(entry) == 0:
            created = revision[:8]
        elif len(entry) == TOMBSTONE_BYTES:
            created = revision[:8]
            depth = depth_of(backend, entry)
            link(backend, revision, entry, depth + 1)
        else:
            if checked is None:
                numbers = checked_numbers(backend, key, key_sum, entry)
            else:
                numbers = checked.numbers if checked.numbers[1] else decode_live_entry(entry)
            create_revision, version, lease_before, depth = numbers
            created = entry[REVISION_BYTES : REVISION_BYTES + 8]
            previous = entry[:REVISION_BYTES]
            link(backend, revision, entry, depth + 1)
        data = encode_key_value(key, create_revision, main, version + 1, value, lease)
        self._digest = (self._digest * _DIGEST_FACTOR + backend.put_record(revision, data)) & _DIGEST_MASK
        written = encode_entry(key_sum, revision, create_revision, version + 1, lease, depth + 1, created)
        backend.put(_INDEX, key, written)
        if previous is None:
            store.known_keys.add(key)
            store.counts.add(key, main)
        if lease != lease_before or (lease and not is_attached(backend, key, lease)):
            move_attachment(backend, key, lease_before, lease)
        self._changes += 1
        self._events.append(Event(PUT, key, data, main, previous is None, lease, previous))

    def delete_key(self, key: bytes) -> bool:
        """Delete one key and return whether it existed. This is a faster form of `delete_range(key)`."""
        self._metrics.deletes += 1
        self._operations += 1
        checked = self._take_checked(key)
        entry = find_entry(self._backend, key) if checked is None else checked.entry
        if not entry or len(entry) == TOMBSTONE_BYTES:
            return False
        self._delete(key, entry)
        return True

    def delete_range(self, key: bytes, range_end: bytes = b"") -> int:
        """Delete the live keys in the range, in key order, and return how many were deleted."""
        before = self._changes
        for _ in self.deleting(key, range_end, False):
            pass
        return self._changes - before

    def deleting(self, key: bytes, range_end: bytes, with_values: bool) -> Iterator[tuple[bytes, bytes]]:
        """Delete the live keys of the range in key order, one per iteration.

        Yield each deleted key with its last KeyValue, which is empty unless `with_values`. For each existing
        tombstone, yield an empty key, so that the caller can account for the time spent skipping it.
        """
        self._metrics.deletes += 1
        self._operations += 1
        if with_values:  # etcd reads the previous values with a separate range operation
            self._metrics.ranges += 1
            self._operations += 1
        for row_key, entry in self._store.index_rows(key, range_end):
            if len(entry) == TOMBSTONE_BYTES:
                yield b"", b""
            else:
                self._delete(row_key, entry)
                yield row_key, self._value_for_response(row_key, entry) if with_values else b""

    def _value_for_response(self, key: bytes, entry: bytes) -> bytes:
        try:
            return self._store.deleted_value(key, entry)
        except READ_ERRORS as error:
            self.fail_response(error)
            return b""

    def _delete(self, key: bytes, entry: bytes) -> None:
        backend = self._backend
        self._take_checked(key)
        revision = self._store.revision_encoder.encode(self._main, self._changes)
        create_revision, _, lease, depth = decode_live_entry(entry)
        link(backend, revision, entry, depth + 1)
        tombstone = revision + TOMBSTONE_MARK
        checksum = backend.put_record(tombstone, encode_deleted(key))
        self._digest = (self._digest * _DIGEST_FACTOR + checksum) & _DIGEST_MASK
        backend.put(_INDEX, key, tombstone)
        self._store.counts.remove(key, self._main, create_revision)
        if lease:
            move_attachment(backend, key, lease, 0)
        data = encode_deleted(key, self._main)
        self._changes += 1
        self._events.append(Event(DELETE, key, data, self._main, False, lease, entry[:REVISION_BYTES]))

    def end(self) -> list[Event]:
        """Publish the changes, if any, as the store's next revision, and return their events."""
        store = self._store
        events = self._events
        assert store.open_txn is self, "the transaction has ended already"
        assert store.revision == self._main - 1, f"revision {self._main} after {store.revision}"
        if self._operations > 1:
            self._metrics.txns += 1
        if store.range_cache.is_used:
            if self.has_dropped_events:
                store.range_cache.clear()
            for event in events:
                store.range_cache.invalidate(event.key)
        if self._changes:
            store.revision = self._main
            store.digest += self._digest
        store.open_txn = None
        return events
