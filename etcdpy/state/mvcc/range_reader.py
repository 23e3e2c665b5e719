"""The range reader, which executes a Range request at one revision, in steps, while the store changes.

A small read finishes in its first step. No transaction stays open between steps, so a slow client holds no
LMDB reader slot and pins no old pages. The reader needs only the records of its revision, and a `ReadHold`
keeps compactions from removing them.

Each write has its own revision (main and sub). A range inside a transaction therefore sees the writes before
it but not those after it, even if it is read after the transaction has ended.

As in etcd, `count` is the number of keys in the range, regardless of filters and limit, and a sort target
without an order sorts ascending. etcd then sorts only the first limit + 1 keys, but we sort all.
"""

from functools import partial
from typing import TYPE_CHECKING, Final

from etcdpy.proto.rpc_pb2 import RangeRequest
from etcdpy.proto.wire.key_values import key_of
from etcdpy.proto.wire.responses import JOINED_BYTES_MAX, kv_fields
from etcdpy.state.mvcc.errors import Compacted
from etcdpy.state.mvcc.index_borders import check_entries
from etcdpy.state.mvcc.index_scan import IndexScan, range_bound
from etcdpy.state.mvcc.key_index import (
    KeyMeta,
    checked_meta,
    decode_meta,
    encode_without_value,
    join_without_values,
)
from etcdpy.state.mvcc.past_entries import live_entry_before
from etcdpy.state.mvcc.range_count import RangeCount
from etcdpy.state.mvcc.ranking import Ranking, has_filters, is_key_order
from etcdpy.state.mvcc.records import encode_main
from etcdpy.state.mvcc.values import CACHED_BYTES_MAX, STEP_BYTES, Values, check_ascending
from etcdpy.storage.backend import READ_ERRORS, Bucket
from etcdpy.storage.backend.fetching import Lookups, Queue
from etcdpy.storage.backend.lookups import fetch_records
from etcdpy.storage.backend.reader import AFTER, PIECE_ROWS_MIN
from etcdpy.storage.backend.row_order import out_of_order

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.proto.wire.kv_requests import KeyRead
    from etcdpy.state.mvcc.compaction import HeldResponse
    from etcdpy.state.mvcc.store import Store

# Maximum rows per step, unless the store's `rows_max` is lower.
STEP_ROWS_MAX: Final = 1024
# So few records are read directly, because a fetch may have to wait for those of other clients.
_DIRECT_RECORDS_MAX: Final = 4
_VALUE: Final[int] = RangeRequest.VALUE
# An outdated entry has a valid checksum, so the entries of this many keys are also compared with their
# records. Reading more would make a list of keys as slow as one with values.
_CHECKED_KEYS_MAX: Final = 16
# For `estimate_size`: the response bytes that take as long as counting, sorting or returning one row.
_COUNTED_ROW_BYTES: Final = 16
_SORTED_ROW_BYTES: Final = 200
_RETURNED_ROW_BYTES: Final = 32
# A few large values often make up most of a list, so a small sample would miss them.
_SAMPLE_KEYS: Final = 256
_SAMPLE_BYTES: Final = 1 << 20
# A prime, so that the sample is not in step with a pattern of the keys.
_SAMPLE_DISTANCE: Final = 7919

# States of a reader's work on the index.
_SELECTING: Final = 0  # it selects the keys of the result, and counts those of the range
_SELECTED: Final = 1  # only the selected keys remain to be returned
_SELECTING_AGAIN: Final = 2  # after a rewind, which keeps the count


class RangeResult:
    """The complete result of a range read.

    Attributes:
        kvs: serialized `mvccpb.KeyValue`s.
        count: the number of keys in the range, ignoring the limit.
        revision: the current revision of the store.
    """

    __slots__ = ("count", "kvs", "revision")

    def __init__(self, kvs: list[bytes], count: int, revision: int) -> None:
        self.kvs = kvs
        self.count = count
        self.revision = revision


class RangeReader:
    """Reads the result of a Range request in chunks. Created by `Store.open_range`; close it after use.

    Attributes:
        count: the number of keys in the range, ignoring filters and limit. Valid once `at_end`.
        has_more: whether the limit omitted any keys. Valid once `at_end`.
        has_met_damage: whether `estimate_size` has failed. It may have lost rows, so read no further.
        rows: the number of rows that the last step visited.
        rows_max: the maximum number of rows per step.
        may_put_off: whether `read` returns an empty chunk before it reads what is worth a `fetch`.
    """

    def __init__(self, store: Store, values: Values, request: RangeRequest, revision: int) -> None:
        self._store = store
        self._values = values
        self._request = request
        self._before = encode_main(revision + 1) if revision > 0 else store.next_revision
        self._start: bytes = request.key
        self._lowest = self._start  # the next key that is returned is not below this one
        range_end: bytes = request.range_end
        self._end = range_bound(self._start, range_end)
        self._keys_only: bool = request.keys_only
        self._limit: int = max(request.limit, 0)
        self._scan_limit = self._limit
        self._is_page = revision > 0 and self._limit > 0
        self._scan: IndexScan | None = None
        self._counter: RangeCount | None = None
        self._ranking: Ranking | None = None
        # The part of the result that has been selected but not yet returned.
        self._keys: list[bytes] = []
        self._entries: list[bytes] = []
        self._single_entry: bytes | None = None  # the result of a single-key request, for `rewind`
        self._scanned = 0
        self._first_ranked: list[bytes] = []  # the first entries that `_ranking` has received
        self._selected = 0
        self._state = _SELECTING
        self._cached_bytes = 0
        self.may_put_off = False
        self._unfetched: Lookups | None = None
        self._is_chunk_fetched = False
        self.count = 0
        self.has_more = False
        self.has_met_damage = False
        self.rows = 0
        self.rows_max = min(store.rows_max, STEP_ROWS_MAX)
        is_filtered = has_filters(request)
        if not range_end and not is_filtered:
            self._select_key(request.count_only)
        elif request.count_only:
            self._limit = 0
            self._begin_count(self._start)
        else:
            if is_filtered or not is_key_order(request):
                self._ranking = Ranking(request, values)
                self._is_page = False
                self._scan_limit = 0
            self._begin_scan()
        self._hold = store.compactor.hold(revision if revision > 0 else store.revision)

    @property
    def at_end(self) -> bool:
        """Whether all chunks have been read."""
        return self._state == _SELECTED and not self._entries

    @property
    def is_put_off(self) -> bool:
        """Whether the last `read` has put something off, for which `fetch` has not been called."""
        return self._unfetched is not None

    @property
    def names_revision(self) -> bool:
        """Whether the request asks for a specific revision."""
        revision: int = self._request.revision
        return revision > 0

    @property
    def key_read(self) -> KeyRead:
        """The range and the revision that are read."""
        return self._start, self._request.range_end, self._hold.revision

    @property
    def rows_in_memory(self) -> int:
        """The number of index entries that the reader keeps between its steps."""
        return len(self._entries)

    @property
    def sorted_bytes(self) -> int:
        """The memory used for sorting or filtering, which grows with the result."""
        return 0 if self._ranking is None else self._ranking.memory_bytes

    @property
    def keys_left(self) -> int:
        """About how many keys are still to be returned. It omits the unscanned rows of partial segments."""
        scan = self._scan
        unselected = 0
        if scan is not None and scan.position is not None:
            unselected = self._store.counts.whole_segments(scan.position, self._end)[0]
        elif self._ranking is not None:
            unselected = self._ranking.size - self._selected
        if self._limit:
            unselected = min(unselected, self._limit - self._selected)
        return len(self._entries) + unselected

    def read(self, keys_max: int = 0, bytes_max: int = STEP_BYTES) -> list[bytes]:
        """Run one step and return the next chunk of serialized key-values, which may be empty.

        A non-empty chunk has `keys_max` keys (0 means `rows_max`), unless it is the last one, reaches
        `bytes_max` or has waited for the disk. The last keys are returned by the step that sets `at_end`.

        Raises:
            Compacted: the read has delayed a compaction for too long.
        """
        entries = self._select(keys_max or self.rows_max)
        if not entries:
            return []
        if self._keys_only:
            kvs = self._without_values(entries, bytes_max)
        elif self._puts_off(entries, bytes_max):
            return []
        else:
            values = self._values
            added = self._values.added_bytes
            kvs = values.read_many(entries, bytes_max, kept=self._cached_bytes < CACHED_BYTES_MAX)
            self._cached_bytes += values.added_bytes - added
            if self._ranking is None:
                check_ascending(kvs, self._lowest, self._end)
                self._lowest = key_of(kvs[-1]) + AFTER
        self._end_chunk(len(kvs))
        return kvs

    def read_fields(self, bytes_max: int) -> tuple[list[bytes], int]:
        """Like `read`, but return `kv_fields` of the chunk, and its number of keys.

        Without values, an object for each key would take a third of the time. So they are one pair of parts.
        """
        if not self._keys_only or self._ranking is not None or self._request.sort_target == _VALUE:
            kvs = self.read(0, bytes_max)
            return kv_fields(kvs), len(kvs)
        entries = self._select(self.rows_max)
        if not entries:
            return [], 0
        self._check_entries(entries)
        joined, count = join_without_values(
            self._store.backend, self._keys, entries, min(bytes_max, JOINED_BYTES_MAX)
        )
        self._check_order(count)
        self._end_chunk(count)
        return [b"", joined], count

    def _end_chunk(self, count: int) -> None:
        self._drop(count)
        if self._is_page and self.has_more and not self._entries:
            last = self._lowest[: -len(AFTER)]
            self._store.page_counts.remember(last, self._end, self._before, self.count - self._limit)

    def fetch(self, done: Callable[[], None]) -> bool:
        """Start loading what `read` has put off, if anything. Return whether `done` will follow."""
        lookups, self._unfetched = self._unfetched, None
        return lookups is not None and self._store.backend.fetch(Queue.SCANS, lookups, done)

    def read_metas(self, keys_max: int = 0) -> list[tuple[bytes, KeyMeta]]:
        """Like `read` for a `keys_only` request, but return (key, metadata) pairs, which is cheaper."""
        entries = self._select(keys_max or self.rows_max)
        self._check_entries(entries)
        check_entries(self._store.backend, self._keys, entries)
        metas = [(self._keys[place], decode_meta(entry)) for place, entry in enumerate(entries)]
        self._check_order(len(metas))
        self._drop(len(metas))
        return metas

    def read_all(self) -> list[bytes]:
        """Run all steps at once, close the reader and return the key-values. Use only for small ranges."""
        kvs: list[bytes] = []
        try:
            while not self.at_end:
                kvs += self.read()
        finally:
            self.close()
        return kvs

    def estimate_size(self, kvs: list[bytes]) -> int:
        """Estimate the bytes of the result from a sample. Rows to count or sort add their equivalent.

        Args:
            kvs: the key-values that `read` has returned so far.
        """
        size = sum(map(len, kvs))
        try:
            if not self._scanned and self._scan is not None:
                self._advance(self.rows_max)
            return size if self.at_end else size + self._estimate_rest(len(kvs))
        except READ_ERRORS:
            self.has_met_damage = True
            return size  # the read itself reports the damage, if it needs that record

    def _estimate_rest(self, returned: int) -> int:
        keys = self._scanned or len(self._entries)
        scan = self._scan
        counter = self._counter
        entries = self._entries or self._first_ranked
        position = None if scan is None else scan.position
        if position is not None and keys < STEP_ROWS_MAX // 2:
            ahead = IndexScan(self._store.backend, self._before, position, self._end, False, STEP_ROWS_MAX)
            later = ahead.read(STEP_ROWS_MAX, self._store.next_revision)[1]
            keys = keys + len(later)
            position = ahead.position
            if not 0 < self._scan_limit <= len(entries):
                entries = entries + later
        if position is not None:
            # The keys in the two segments at the ends are unknown. Assume as many again as were scanned.
            keys += keys + self._store.counts.whole_segments(position, self._end)[0]
        if self._scan_limit:
            keys = min(keys, self._scan_limit)
        size = 0 if counter is None else counter.extra_rows * _COUNTED_ROW_BYTES
        if self._ranking is not None:
            size += keys * _SORTED_ROW_BYTES
        if self._limit:
            keys = min(keys, self._limit)
        key_bytes = _RETURNED_ROW_BYTES + len(self._start)
        if entries and not self._keys_only:
            sample = _sample(entries, _DIRECT_RECORDS_MAX if self._store.backend.is_cold else _SAMPLE_KEYS)
            values = self._values.read_many(sample, _SAMPLE_BYTES)
            key_bytes = _RETURNED_ROW_BYTES + sum(map(len, values)) // len(values)
        return size + max(keys - returned, 0) * key_bytes

    def rewind(self, keeps_order: bool = True) -> None:
        """Restart a finished read from the first key. `count` and `has_more` stay valid.

        Args:
            keeps_order: whether to reuse a sorted result that is in memory, instead of sorting again.
        """
        assert self.at_end, "a rewind before the end"
        self._lowest = self._start
        if self._single_entry is not None:
            self._select_entry(self._single_entry)
        elif self._selected:
            self._selected = 0
            self._state = _SELECTING_AGAIN
            if self._ranking is None:
                self._begin_scan()
            elif not keeps_order:
                self._ranking = Ranking(self._request, self._values)
                self._begin_scan()

    def serve(self, response: HeldResponse) -> None:
        """Name the response that this read is for, so that a waiting compaction can observe and end it."""
        self._hold.response = response

    def close(self) -> None:
        """Stop reading, so that compactions can continue."""
        self._hold.release()

    def _puts_off(self, entries: list[bytes], bytes_max: int) -> bool:
        """Return whether to delay this chunk, so that it can be fetched. No chunk is delayed twice."""
        if self._is_chunk_fetched:
            self._is_chunk_fetched = False
        elif self.may_put_off and self._store.backend.is_cold:
            records = self._values.uncached_records(entries)
            if len(records) > _DIRECT_RECORDS_MAX:
                self._is_chunk_fetched = True
                self._unfetched = partial(fetch_records, records, bytes_max)
        return self._is_chunk_fetched

    def _puts_off_index(self, rows_max: int) -> bool:
        """Return whether to delay the next `_advance`, so that its rows of the index can be fetched."""
        if self._scan is not None:
            self._unfetched = self._scan.take_lookups(rows_max)
        elif self._counter is not None:
            self._unfetched = self._counter.take_lookups(rows_max)
        return self._unfetched is not None

    def _select_key(self, count_only: bool) -> None:
        """Fast path for a single-key request, which needs no scan, sort or filter."""
        store = self._store
        entry = live_entry_before(store.backend, self._start, self._before, store.next_revision)
        self._state = _SELECTED
        if entry is not None:
            self.count = 1
            if not count_only:
                self._select_entry(entry)

    def _select_entry(self, entry: bytes) -> None:
        self._single_entry = entry
        self._keys = [self._start]
        self._entries = [entry]
        self._selected = 1

    def _select(self, keys_max: int) -> list[bytes]:
        """Run one step of index work. Return the next chunk's entries, or [] if it is not ready yet."""
        if self._hold.is_broken:
            raise Compacted(f"a read at revision {self._hold.revision} has taken too long")
        self.rows = 0
        self._unfetched = None
        is_cold = self.may_put_off and self._store.backend.is_cold
        while self._state != _SELECTED and len(self._entries) <= keys_max and self.rows < self.rows_max:
            if is_cold and self._puts_off_index(self.rows_max - self.rows):
                break
            self._advance(self.rows_max - self.rows)
        return self._entries[:keys_max] if self._state == _SELECTED or len(self._entries) > keys_max else []

    def _advance(self, rows_max: int) -> None:
        """Advance the current phase: scanning and sorting, counting, or taking the sorted keys."""
        scan = self._scan
        counter = self._counter
        ranking = self._ranking
        if ranking is not None and ranking.is_busy:
            self.rows += ranking.step(rows_max)
        elif scan is not None:
            self._scan_page(scan, rows_max)
        elif counter is not None:
            self.rows += counter.step(rows_max, self._store.next_revision)
            if counter.is_done:
                self.count += counter.total
                self._counter = None
        elif ranking is not None and self._selected < ranking.size:
            self._take_sorted(ranking, rows_max)
        if self._scan is None and self._counter is None:
            if ranking is None:
                self._state = _SELECTED
                self.has_more = 0 < self._limit < self.count
            elif self._selected == ranking.size and not ranking.is_busy:
                self._state = _SELECTED
                self.has_more = 0 < self._limit < ranking.matches

    def _begin_scan(self) -> None:
        # Read one row past the limit. If the range ends there, no separate count is needed.
        first_rows = self._scan_limit + 1 if self._scan_limit else 0
        self._scanned = 0
        store = self._store
        self._scan = IndexScan(
            store.backend,
            self._before,
            self._start,
            self._end,
            self._ranking is not None,
            first_rows,
            store.counts.spans,
            self._keys_only,
        )
        # The first page is fetched with the request (see `KeyLookups.add_read`).
        self._scan.fetched_rows = min(first_rows or PIECE_ROWS_MIN, self.rows_max)

    def _scan_page(self, scan: IndexScan, rows_max: int) -> None:
        limit = self._scan_limit
        keys, entries = scan.read(rows_max, self._store.next_revision)
        self.rows += scan.rows
        scanned = self._scanned
        self._scanned += len(entries)
        if 0 < limit <= self._scanned:
            kept = max(limit - scanned, 0)
            # No later record shows whether the last key is right, and the others count without being read.
            last = max(kept - 1, 0)
            check_entries(self._store.backend, keys[last:], entries[last:])
            del keys[kept:]
            del entries[kept:]
        if self._ranking is not None:
            self._first_ranked = self._first_ranked or entries[:_SAMPLE_KEYS]
            self._ranking.add(keys if self._keys_only else [], entries)
        else:
            if self._keys_only:
                self._keys += keys
            self._entries += entries
            self._selected += len(entries)
        if scan.is_between_pages and (scan.position is None or 0 < limit <= self._scanned):
            self._end_scan(scan.position)

    def _end_scan(self, position: bytes | None) -> None:
        self._scan = None
        if self._ranking is not None:
            self._ranking.finish()
        if self._state == _SELECTING:
            self.count = self._scanned
            if position is not None:
                self._begin_count(position)

    def _begin_count(self, position: bytes) -> None:
        """Start counting the keys from `position` on, unless the count was cached with the previous page."""
        store = self._store
        known = store.page_counts.get(self._start, self._end, self._before)
        if known is not None:
            self.count = known
        else:
            may_be_short = self._scanned < PIECE_ROWS_MIN
            self._counter = RangeCount(
                store.backend,
                store.counts,
                store.next_revision,
                self._before,
                position,
                self._end,
                may_be_short,
            )

    def _take_sorted(self, ranking: Ranking, rows_max: int) -> None:
        keys, entries = ranking.take(self._selected, rows_max)
        self._keys += keys
        self._entries += entries
        self._selected += len(entries)
        self.rows += len(entries)

    def _without_values(self, entries: list[bytes], bytes_max: int) -> list[bytes]:
        # When sorting by value, etcd reads whole key-values, so even a keys-only response includes leases.
        with_lease: bool = self._request.sort_target == _VALUE
        kvs: list[bytes] = []
        self._check_entries(entries)
        backend = self._store.backend
        for place, entry in enumerate(entries):
            kv = encode_without_value(backend, self._keys[place], entry, with_lease)
            kvs.append(kv)
            bytes_max -= len(kv)
            if bytes_max <= 0:
                break
        self._check_order(len(kvs))
        return kvs

    def _check_order(self, count: int) -> None:
        """Raise BackendCorrupt unless the next keys ascend. A page in the wrong place has valid checksums."""
        if count and self._ranking is None:
            keys = self._keys
            if keys[0] < self._lowest:
                raise out_of_order(Bucket.INDEX)
            for place in range(1, count):
                if keys[place] <= keys[place - 1]:
                    raise out_of_order(Bucket.INDEX)
            self._lowest = keys[count - 1] + AFTER

    def _check_entries(self, entries: list[bytes]) -> None:
        """Compare the entries of a small result with their records. Raises BackendCorrupt."""
        if self._state == _SELECTED and self._selected <= _CHECKED_KEYS_MAX:
            for place, entry in enumerate(entries):
                checked_meta(self._store.backend, self._keys[place], entry)

    def _drop(self, number: int) -> None:
        del self._keys[:number]
        del self._entries[:number]


def _sample(entries: list[bytes], count: int) -> list[bytes]:
    """Return at most `count` entries from all parts of a list."""
    return [entries[number * _SAMPLE_DISTANCE % len(entries)] for number in range(min(count, len(entries)))]
