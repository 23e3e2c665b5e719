"""The multi-version store: every change to every key since the last compaction, by revision.

Watches and reads at old revisions need past values, so a write adds a record and overwrites none. The KEY
bucket holds the records of all changes in revision order. INDEX maps a key to its *index entry*, which names
its newest record, and LINKS leads to the older ones. The current revision is that of the last record, so
opening a store does not scan its records.

Everything here runs on the thread that applies Raft entries, and is deterministic: the same entries produce
the same bytes.
"""

import sys
from typing import TYPE_CHECKING, Final

from etcdpy.proto.rpc_pb2 import RangeRequest
from etcdpy.proto.wire.key_values import key_of
from etcdpy.proto.wire.protobuf import encode_varint
from etcdpy.state.mvcc.checked_ranges import CheckedRanges, Metas
from etcdpy.state.mvcc.compaction import Compactor, ReadHold
from etcdpy.state.mvcc.errors import Compacted, FutureRevision
from etcdpy.state.mvcc.hash import HashAllJob, HashKV, HashKVJob, run_job
from etcdpy.state.mvcc.index_borders import check_not_live, check_row, checked_rows, find_entry, stored_entry
from etcdpy.state.mvcc.index_scan import range_bound
from etcdpy.state.mvcc.key_counts import SEGMENT_KEYS_MAX, KeyCounts
from etcdpy.state.mvcc.key_index import (
    TOMBSTONE_BYTES,
    CheckedEntry,
    KeyMeta,
    Row,
    attachment_bounds,
    attachments,
    checked_meta,
    checked_numbers,
    decode_meta,
    depth_of,
    is_true,
)
from etcdpy.state.mvcc.key_records import key_records
from etcdpy.state.mvcc.known_keys import KnownKeys
from etcdpy.state.mvcc.metrics import StoreMetrics
from etcdpy.state.mvcc.past_entries import (
    check_deletion,
    live_entry_before,
    version_before,
)
from etcdpy.state.mvcc.range_cache import RangeCache
from etcdpy.state.mvcc.range_count import PageCounts
from etcdpy.state.mvcc.range_reader import RangeReader, RangeResult
from etcdpy.state.mvcc.record_pages import record_pages
from etcdpy.state.mvcc.records import (
    DELETE,
    PUT,
    REVISION_BYTES,
    Event,
    RevisionEncoder,
    encode_main,
    is_tombstone,
    main_of,
)
from etcdpy.state.mvcc.txn import WriteTxn
from etcdpy.state.mvcc.values import CACHE_ENTRY_BYTES, CACHED_BYTES_MAX, Values, check_key
from etcdpy.storage.backend import READ_ERRORS, Backend, BackendCorrupt, BackendError, Bucket
from etcdpy.storage.backend.long_keys import CHUNK
from etcdpy.storage.backend.reader import PIECE_ROWS_MIN

if TYPE_CHECKING:
    from collections.abc import Iterator

_KEY: Final = Bucket.KEY.value
_INDEX: Final = Bucket.INDEX.value
_ATTACHMENTS: Final = Bucket.ATTACHMENTS.value
_CREATE_REVISION_TAG: Final = b"\x10"
_RECORD_PAGE_ROWS_MAX: Final = 256
# Rows per page when iterating over a range, for example to delete it.
PAGE_ROWS: Final = 256
# For up to this many rows, a `RangeReader` would take about as long to set up as to read.
SHORT_ROWS_MAX: Final = 16
# A write that fails leaves its key in `checked_entries`, which therefore starts over at this size.
_CHECKED_ENTRIES_MAX: Final = 2048


class Store:
    """Keys, values and their history in one backend.

    Attributes:
        revision: the current revision. Only `WriteTxn.end` changes it, and only by adding 1.
        digest: the sum of a checksum of each revision's records, since the store was opened. Members compare
            how it grows, to notice one that applies an entry differently (`server.agreement`).
        checks_compares: whether a write transaction compares an index entry with its record before using its
            numbers. Otherwise the caller must do that before it proposes the write (`has_bad_entry`).
        checked_entries: the index entries that were checked before a proposal, so that applying it needs no
            second lookup. A write removes its key.
        compact_revision: the oldest readable revision, or -1 if nothing was compacted. It only grows, and
            never exceeds `revision`.
        rows_max: the maximum number of rows that one step of a long operation may visit.
        range_cache: cached Range responses. A write invalidates those whose range contains its key.
    """

    def __init__(
        self,
        backend: Backend,
        *,
        segment_keys_max: int = SEGMENT_KEYS_MAX,
        metrics: StoreMetrics | None = None,
        rows_max: int = sys.maxsize,
    ) -> None:
        if backend.entries(Bucket.HISTORY):
            raise BackendError(
                f"{backend.path} is in a format from before the first release of etcdpy. "
                "Start the member once with etcdpy 0.1.0, which converts it"
            )
        self.backend = backend
        self.rows_max = rows_max
        self.metrics = StoreMetrics() if metrics is None else metrics
        self._values = Values(backend)
        self.compactor = Compactor(backend, self.metrics, self._values)
        self.compact_revision = self.compactor.revision
        last = backend.last(_KEY)
        self.revision = max(1, self.compact_revision, 0 if last is None else main_of(last[0]))
        self.digest = 0
        self.checks_compares = False
        self.counts = KeyCounts(backend, segment_keys_max, self.revision)
        self.known_keys = KnownKeys(last is None)
        self.revision_encoder = RevisionEncoder()
        self.page_counts = PageCounts()
        self.range_cache = RangeCache()
        self.checked_ranges = CheckedRanges()
        self.checked_entries: dict[bytes, CheckedEntry] = {}
        self.open_txn: WriteTxn | None = None
        """The transaction of the active view. `begin` may replace it only if it has written nothing."""
        self._hidden_txn: WriteTxn | None = None
        """The staged transaction, while the public view is active (see `begin_staging`)."""

    # Reads.

    def current(self, key: bytes) -> KeyMeta | None:
        """Return the metadata of a live key, or None if there is none."""
        return checked_meta(self.backend, key, stored_entry(self.backend, key))

    def has_bad_entry(self, key: bytes, expects_miss: bool = False) -> bool:
        """Return whether the index entry of a live key contradicts its record, or the key may be hidden.

        Args:
            expects_miss: whether to begin with the proof that the key is absent, which then saves a lookup.
        """
        try:
            is_absent = expects_miss and find_entry(self.backend, key) is None
            entry = b"" if is_absent else stored_entry(self.backend, key) or b""
        except BackendCorrupt:
            return True
        if entry and len(entry) != TOMBSTONE_BYTES and not is_true(self.backend, key, entry):
            return True
        return not self.checks_compares and not self.can_write(key, entry)

    def can_write(self, key: bytes, entry: bytes | None = None, *, may_block: bool = False) -> bool:
        """Return True if a put or a delete of one key can be proposed without a further check of the index.

        A member with peers checks when it applies the write.

        Args:
            entry: the key's entry, or b"" for none, if the caller has just looked it up.
            may_block: whether to read a cold file. Only then does False prove damage.
        """
        if self.checks_compares or key in self.checked_entries:
            return True
        backend = self.backend
        try:
            if entry is None:
                if backend.is_cold and not may_block:
                    return False
                entry = backend.get(_INDEX, key)
                if entry is None or len(entry) <= TOMBSTONE_BYTES:
                    check_not_live(backend, key, entry, self.known_keys)
            checked = CheckedEntry(b"" if entry is None else entry, key)
            if len(checked.entry) == TOMBSTONE_BYTES:
                depth_of(backend, checked.entry)
            elif len(checked.entry) > 0:
                checked.numbers = checked_numbers(backend, key, checked.key_sum, checked.entry)
        except READ_ERRORS as error:
            backend.explain(error)  # allows more reads
            return False
        if len(self.checked_entries) >= _CHECKED_ENTRIES_MAX:
            self.checked_entries.clear()
        if len(key) <= CHUNK:
            self.checked_entries[key] = checked
        return True

    def get(self, key: bytes) -> bytes | None:
        """Return the current KeyValue of a key, or None if there is none."""
        entry = self.backend.get(_INDEX, key)
        if entry is None or len(entry) == TOMBSTONE_BYTES:
            entry = find_entry(self.backend, key)  # slower, but proves the miss
            if entry is None or len(entry) == TOMBSTONE_BYTES:
                return None
        return check_key(self._values.read(entry), key)

    @property
    def next_revision(self) -> bytes:
        """An encoded revision just after all writes so far, including those of the open transaction."""
        txn = self.open_txn
        return txn.next_revision if txn is not None and txn.has_written else encode_main(self.revision + 1)

    def open_range(self, request: RangeRequest, default_revision: int = 0) -> RangeReader:
        """Return a reader for a validated Range request.

        If the request has no revision, it reads at `default_revision`. If that is 0 too, it reads the current
        state, including the open transaction's writes so far.

        Raises:
            Compacted, FutureRevision: the revision cannot be read.
        """
        revision: int = request.revision
        if revision <= 0:
            revision = default_revision
        if revision > 0:
            self.check_revision(revision)
        return RangeReader(self, self._values, request, revision)

    def short_range(self, start: bytes, end: bytes | None) -> Metas | None:
        """Like `read_short_range`, for the check of a write. The result is kept for its transaction."""
        metas = self.read_short_range(start, end)
        if metas is not None:
            self.checked_ranges.add(self.revision, start, end, metas)
        return metas

    def read_short_range(self, start: bytes, end: bytes | None) -> Metas | None:
        """Fast path of `RangeReader.read_metas` for the current state. Return None if the range is long."""
        rows, position = self.backend.page(_INDEX, start, end, min(SHORT_ROWS_MAX, self.rows_max), check_row)
        if position is not None:
            return None
        metas: Metas = []
        for key, entry in rows:
            meta = checked_meta(self.backend, key, entry)
            if meta is not None:
                metas.append((key, meta))
        return metas

    def range(
        self,
        key: bytes,
        range_end: bytes = b"",
        *,
        revision: int = 0,
        limit: int = 0,
        count_only: bool = False,
        keys_only: bool = False,
    ) -> RangeResult:
        """Read a whole range at once, for tools and checks. The arguments are `RangeRequest` fields."""
        if not (range_end or revision or count_only or keys_only):
            kv = self.get(key)
            return RangeResult([], 0, self.revision) if kv is None else RangeResult([kv], 1, self.revision)
        reader = self.open_range(
            RangeRequest(
                key=key,
                range_end=range_end,
                revision=revision,
                limit=limit,
                count_only=count_only,
                keys_only=keys_only,
            )
        )
        kvs = reader.read_all()
        return RangeResult(kvs, reader.count, self.revision)

    def index_rows(self, key: bytes, range_end: bytes) -> Iterator[Row]:
        """Yield (key, index entry) for a range, including deleted keys. Safe to interleave with writes."""
        if range_end:
            yield from self._paged_rows(_INDEX, key, range_bound(key, range_end))
        elif (entry := find_entry(self.backend, key)) is not None:
            yield key, entry

    def count_rows(self, key: bytes, range_end: bytes, rows_max: int) -> int:
        """Return the number of rows that `index_rows` yields, or `rows_max` if there are more."""
        rows = 0
        for _ in self.index_rows(key, range_end):
            rows += 1
            if rows == rows_max:
                break
        return rows

    def deleted_value(self, key: bytes, entry: bytes) -> bytes:
        """Return the KeyValue of the live index entry that a delete replaces."""
        return check_key(self._values.take(entry), key)

    def check_values(self, key: bytes, range_end: bytes) -> Iterator[int]:
        """Read the current values of a range, so that damage raises. Yield the cost of each key in rows.

        The first values stay in the cache, because the write that follows the check reads them again.
        """
        compact_revision = self.compact_revision
        cached_bytes = 0
        for row_key, paged in self.index_rows(key, range_end) if range_end else [(key, b"")]:
            # The caller pauses between keys. Meanwhile a write and a compaction may have removed the record
            # that the paged entry names, which would look like damage. The entry is then read again.
            is_usable = len(paged) > TOMBSTONE_BYTES and self.compact_revision == compact_revision
            entry = paged if is_usable else stored_entry(self.backend, row_key)
            if entry is not None and len(entry) != TOMBSTONE_BYTES:
                kv = check_key(self._values.read(entry, cached_bytes < CACHED_BYTES_MAX), row_key)
                cached_bytes += len(kv) + CACHE_ENTRY_BYTES
                yield 1 + (len(kv) >> 12)
            elif range_end:
                yield 1

    def attached_keys(self, lease_id: int) -> Iterator[bytes]:
        """Yield the keys of a lease in order. Safe to interleave with writes."""
        start, end = attachment_bounds(lease_id)
        for row, _ in self._paged_rows(_ATTACHMENTS, start, end):
            yield row[len(start) :]

    def attached_page(self, lease_id: int, key: bytes, keys_max: int) -> tuple[list[bytes], bytes | None]:
        """Return a page of a lease's keys starting at `key`, and the next page's first key (None if last)."""
        prefix, end = attachment_bounds(lease_id)
        rows, position = self.backend.page(_ATTACHMENTS, prefix + key, end, min(keys_max, self.rows_max))
        keys = [row[0][len(prefix) :] for row in rows]
        return keys, None if position is None else position[len(prefix) :]

    def _paged_rows(self, bucket: int, start: bytes, end: bytes | None) -> Iterator[Row]:
        position: bytes | None = start
        size = PIECE_ROWS_MIN  # start small, because most ranges are short
        check = check_row if bucket == _INDEX else None
        while position is not None:
            rows, position = self.backend.page(bucket, position, end, min(size, self.rows_max), check)
            if check is not None:
                checked_rows(self.backend, rows)
            yield from rows
            size = PAGE_ROWS

    def check_revision(self, revision: int) -> None:
        """Raise FutureRevision or Compacted if a revision cannot be read."""
        if revision > self.revision:
            raise FutureRevision(f"revision {revision} is ahead of {self.revision}")
        if revision < self.compact_revision:
            raise Compacted(f"revision {revision} is before {self.compact_revision}")

    def get_at(self, key: bytes, revision: int) -> bytes | None:
        """Return a key's KeyValue at a revision, or None if it is absent or the revision is unreadable."""
        if not max(self.compact_revision, 1) <= revision <= self.revision:
            return None
        entry = live_entry_before(self.backend, key, encode_main(revision + 1), self.next_revision)
        return None if entry is None else check_key(self._values.read(entry), key)

    def versions(self, key: bytes, before: int, limit: int) -> list[tuple[int, KeyMeta | None]]:
        """Return up to `limit` readable versions of a key older than revision `before`, newest first.

        Each item is a revision at which the version can be read, and its metadata (None for a deletion).
        """
        found: list[tuple[int, KeyMeta | None]] = []
        oldest = self.compact_revision
        entry = find_entry(self.backend, key)
        if entry is not None:
            check_deletion(self.backend, key, entry, self.next_revision, oldest)
        while entry is not None and len(found) < limit and before > oldest:
            if main_of(entry) >= before:
                entry = version_before(self.backend, key, entry, encode_main(before), oldest)
            if entry is not None:
                # A version older than the compaction is readable only at the compacted revision.
                before = max(main_of(entry), oldest)
                if len(entry) != TOMBSTONE_BYTES:
                    found.append((before, decode_meta(entry)))
                elif before > oldest:
                    found.append((before, None))
        return found

    def previous(self, event: Event) -> bytes | None:
        """Return the KeyValue that an event replaced, or None if there was none or it is compacted.

        If a transaction writes a key twice, readers never see the first value, so both events report the
        value from before the transaction.
        """
        if event.create:
            return None
        before = event.previous
        if before is not None and main_of(before) < event.mod_revision > self.compact_revision:
            return self._record_of(event.key, before)
        return self.get_at(event.key, event.mod_revision - 1)

    def held_previous(self, event: Event) -> bytes | None:
        """Like `previous`, but also works after a compaction if the preceding revision has a `ReadHold`."""
        if event.mod_revision > self.compact_revision:
            return None if event.create else self.get_at(event.key, event.mod_revision - 1)
        bound = encode_main(event.mod_revision)
        entry = (
            None if event.create else live_entry_before(self.backend, event.key, bound, self.next_revision)
        )
        return None if entry is None else self._record_of(event.key, entry[:REVISION_BYTES])

    def _record_of(self, key: bytes, revision: bytes) -> bytes | None:
        kv = self.backend.get(_KEY, revision)
        return None if kv is None else check_key(kv, key)

    def hold(self, revision: int) -> ReadHold:
        """Return a hold that stops compactions from removing data needed at `revision` or later."""
        return self.compactor.hold(revision)

    def events_between(
        self, start_revision: int, end_revision: int, needed_key: bytes = b""
    ) -> Iterator[Event]:
        """Yield the events of an inclusive revision range in order. Safe to interleave with writes.

        With a `needed_key`, the events of other keys may be left out, and are then not read.
        """
        if start_revision > end_revision:
            return
        prefix = encode_main(start_revision)
        main = start_revision
        created_now = _CREATE_REVISION_TAG + encode_varint(start_revision)
        end = encode_main(end_revision + 1)
        compacted = self.compact_revision
        if needed_key and start_revision > compacted:  # a compaction drops the links up to it
            records = key_records(
                self.backend, needed_key, prefix, end, self.next_revision, compacted, self._paged_records
            )
        else:
            records = self._paged_records(prefix, end)
        for revision, kv in records:
            if not revision.startswith(prefix):
                prefix = revision[:8]
                main = main_of(prefix)
                created_now = _CREATE_REVISION_TAG + encode_varint(main)
            key = key_of(kv)
            if not key:
                continue  # the empty record that a restore writes to bump the revision
            if is_tombstone(revision):
                yield Event(DELETE, key, kv, main, False, 0, None)
            else:
                # create_revision is the field after the key. If it is this revision, the put created the key.
                key_end = 1 + len(encode_varint(len(key))) + len(key)
                yield Event(PUT, key, kv, main, kv.startswith(created_now, key_end), 0, None)

    def _paged_records(self, start: bytes, end: bytes) -> Iterator[Row]:
        for rows in record_pages(self.backend, start, end, min(_RECORD_PAGE_ROWS_MAX, self.rows_max)):
            yield from rows

    def attached_leases(self) -> Iterator[tuple[int, bytes]]:
        """Yield all (lease, key) pairs of live keys."""
        return attachments(self.backend, self.rows_max)

    # Compaction and hashes.

    def compact(self, revision: int) -> None:
        """Make revisions before `revision` unreadable. `compactor.step` removes their records later."""
        if revision <= self.compact_revision:
            raise Compacted(f"revision {revision} is already compacted: {self.compact_revision}")
        if revision > self.revision:
            raise FutureRevision(f"revision {revision} is ahead of {self.revision}")
        self.compactor.schedule(revision)
        self.compact_revision = revision
        # Cached values that are never read again would otherwise stay until the cache is full.
        self._values.evict()

    def hash_kv(self, revision: int = 0) -> HashKV:
        """Compute HashKV synchronously. If a recent compaction was at `revision`, return its hash."""
        return run_job(self.compactor.hash_job(revision, self.rows_max) or self.hash_kv_job(revision))

    def hash_kv_job(self, revision: int) -> HashKVJob:
        """Return a job that computes HashKV at `revision` (0 means current). Close the job after use.

        Raises:
            Compacted, FutureRevision: the revision cannot be read.
        """
        if revision > 0:
            self.check_revision(revision)
        # The hash is computed in steps, so a compaction could remove records under it. A running compaction
        # removes only records that the hash omits, and the hold blocks later ones.
        return HashKVJob(self, revision or self.revision, self.compactor.hold(self.compact_revision))

    def hash(self) -> int:
        """Compute the hash of all of etcd's buckets at once; `HashAllJob` does the same in steps."""
        self.backend.flush_sync()
        return run_job(HashAllJob(self.backend.view()))

    # Writes.

    def begin(self) -> WriteTxn:
        """Open the transaction for one Raft entry. Calling `end` is optional if nothing is written."""
        before = self.open_txn
        assert before is None or not before.has_written, f"open transaction after {self.revision}"
        self.open_txn = WriteTxn(self)
        return self.open_txn

    def begin_staging(self) -> None:
        """Isolate the open transaction's writes, so that it can run in steps with reads in between.

        The store then has two views: the *staged* view, in which the transaction runs, and the *public* view,
        which has none of its writes. The staged view becomes active. The transaction must not have written
        yet, the backend must have been flushed, and nothing may write to the public view.
        """
        self.backend.begin_staging()
        self.counts.begin_staging()

    def switch_view(self) -> None:
        """Change from the staged view to the public one, or back."""
        if self.open_txn is not None:
            self.open_txn.drop_events(self.rows_max)
        self.open_txn, self._hidden_txn = self._hidden_txn, self.open_txn
        self.checked_entries.clear()
        self.backend.switch_view()
        self.counts.switch_view()

    def end_staging(self) -> None:
        """Publish the staged writes and drop the public view. The staged view must be active."""
        assert self.open_txn is not None, "the public view is the current one"
        self.backend.end_staging()
