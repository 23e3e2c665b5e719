"""Scan the key index at a fixed revision, in pages, while the store keeps changing.

INDEX has one row per key, in key order. Each page is read from the current store, so no transaction or cursor
stays open between pages. If an entry is newer than the scan's revision, the scan follows its links back. A
count needs no link for a key that is live, and was created before that revision.

The tombstones of deleted keys stay in INDEX until a compaction, and a queue has thousands of them before its
first live key. A scan of the current state therefore caches its pages without live keys, and skips them.
"""

from functools import partial
from operator import itemgetter
from typing import TYPE_CHECKING, Final

from etcdpy.state.mvcc.counted_spans import SPAN_ROWS, CountedSpans
from etcdpy.state.mvcc.index_borders import check_row, checked_rows
from etcdpy.state.mvcc.key_index import (
    BAD_ENTRY,
    TOMBSTONE_BYTES,
    check_entry,
    follow_links,
    has_checksum,
    is_entry,
)
from etcdpy.state.mvcc.past_entries import check_later_tombstones, check_not_lowered, walk_back
from etcdpy.state.mvcc.records import REVISION_BYTES
from etcdpy.storage.backend import Backend, BackendCorrupt, Bucket, Reader
from etcdpy.storage.backend.budget import StepBudget
from etcdpy.storage.backend.reader import AFTER, PIECE_ROWS_MIN

if TYPE_CHECKING:
    from collections.abc import Iterator

    from etcdpy.storage.backend.fetching import Lookups

_INDEX: Final = Bucket.INDEX.value

# In etcd's API, this range_end requests all keys greater than or equal to `key`.
OPEN_END: Final = b"\x00"
# A scan of unknown length starts with this many small pages, because a larger page is read in full even if
# the range ends inside it.
SMALL_PAGES: Final = 4
# One fetch covers several small pages.
FETCHED_ROWS_MIN: Final = 1024
# An encoded revision starts with its main revision. In a live entry, create_revision follows in that form.
_MAIN_BYTES: Final = 8
_create_revision: Final = itemgetter(slice(REVISION_BYTES, REVISION_BYTES + _MAIN_BYTES))


def range_bound(key: bytes, range_end: bytes) -> bytes | None:
    """Convert range_end to a backend end key (None if unbounded). An inverted range becomes empty."""
    if not range_end:
        return key + AFTER
    return None if range_end == OPEN_END else max(key, range_end)


class IndexScan:
    """Scans the keys in [start, end) that were live just before the encoded revision `before`.

    Args:
        checks_entries: False if the caller checks the order of the keys, and each record or entry. That
            misses only keys that are absent from the result, so the rows beside those are checked here.
        with_keys: whether the caller needs the keys although it checks the entries. Reading them is slower.
        first_rows: the size of the first page. Pages start small and grow, because most ranges are short.
        spans: the cache for pages without live keys, if they are to be skipped.

    Attributes:
        position: the start of the next page, or None after the last page.
        rows: the number of rows that the last `read` visited, including tombstones and links.
        fetched_rows: the number of rows from `position` on that need no fetch.
    """

    __slots__ = (
        "_backend",
        "_before",
        "_checks_entries",
        "_entries",
        "_fetches_records",
        "_is_among_tombstones",
        "_keys",
        "_needs_keys",
        "_page_rows",
        "_small_pages",
        "_spans",
        "end",
        "fetched_rows",
        "position",
        "rows",
    )

    def __init__(
        self,
        backend: Backend,
        before: bytes,
        start: bytes,
        end: bytes | None,
        checks_entries: bool = True,
        first_rows: int = 0,
        spans: CountedSpans | None = None,
        with_keys: bool = False,
    ) -> None:
        self._backend = backend
        self._before = before
        self.end = end
        self._checks_entries = checks_entries
        self._needs_keys = checks_entries or with_keys or first_rows > 0
        self._fetches_records = checks_entries or with_keys
        self._page_rows = first_rows or PIECE_ROWS_MIN
        self._small_pages = 0 if first_rows else SMALL_PAGES
        self._spans = spans
        self._is_among_tombstones = False  # whether the last page had no live key
        # The remaining rows of the current page. Their links have not been followed yet.
        self._keys: list[bytes] = []
        self._entries: list[bytes] = []
        self.position: bytes | None = None if start == end else start
        self.rows = 0
        self.fetched_rows = 0

    @property
    def is_between_pages(self) -> bool:
        """Whether all keys before `position` have been returned."""
        return not self._entries

    @property
    def at_end(self) -> bool:
        return self.position is None and not self._entries

    def read(self, rows_max: int, now: bytes) -> tuple[list[bytes], list[bytes]]:
        """Visit up to about `rows_max` rows. Return the live keys and their entries.

        Args:
            now: `Store.next_revision`. If it equals the scan's revision, no links need to be followed.
        """
        self.rows = 0
        if not self._entries:
            if self._is_among_tombstones and now == self._before and self._skips_empty_spans(rows_max):
                return [], []
            start = self.position
            keys, entries = self._read_page(rows_max, now)
            if now == self._before or not entries or max(entries) < self._before:
                keys, entries = _without_tombstones(keys, entries)
                self._is_among_tombstones = not entries
                if not entries and start is not None:
                    self._cache_empty_page(start)
                return keys, entries
            self._keys = keys
            self._entries = entries
        return self._follow_links(rows_max)

    def count(self, rows_max: int, now: bytes, deleted_were_live: bool = False) -> int:
        """Like `read`, but return only the number of live keys.

        Args:
            deleted_were_live: whether each key that was deleted after the scan's revision was live at it.
                Its tombstone then needs no link.
        """
        self.rows = 0
        if self._entries:
            return len(self._follow_links(rows_max)[1])
        before = self._before
        if now == before:
            return self._count_current(rows_max)
        main = before[:_MAIN_BYTES]
        keys, entries = self._read_page(rows_max, now)
        count = 0
        deleted_keys: list[bytes] = []
        tombstones: list[bytes] = []
        for place, entry in enumerate(entries):
            if len(entry) != TOMBSTONE_BYTES and (entry < before or _create_revision(entry) < main):
                count += 1
            elif entry < before:
                continue
            elif deleted_were_live and len(entry) == TOMBSTONE_BYTES:
                deleted_keys.append(keys[place])
                tombstones.append(entry)
            else:
                self._keys.append(keys[place])
                self._entries.append(entry)
        if tombstones:
            check_later_tombstones(self._backend, deleted_keys, tombstones)
            count += len(tombstones)
        return count + len(self._follow_links(rows_max)[1]) if self._entries else count

    def _count_current(self, rows_max: int) -> int:
        """Count the live keys of the next page. Only the names at its borders and the lengths matter."""
        size = self._next_size(rows_max)
        start = self.position
        if start is None:
            return 0
        # Reading only values is faster, except for short ranges, where the keys are needed to find the end.
        if size <= PIECE_ROWS_MIN:
            rows, self.position = self._backend.page(_INDEX, start, self.end, size, check_row)
            entries = [row[1] for row in rows]
        else:
            entries, self.position = self._backend.value_page(_INDEX, start, self.end, size, check_row)
        self._note_rows(len(entries), size)
        count = 0
        for entry in entries:
            if not is_entry(entry):
                raise BackendCorrupt(BAD_ENTRY)
            if len(entry) != TOMBSTONE_BYTES:
                count += 1
        return count

    def take_lookups(self, rows_max: int) -> Lookups | None:
        """Return what is worth a fetch before the next `read`, if anything. It then counts as fetched."""
        size = min(self._page_rows, rows_max)
        if self._entries or self.position is None or size <= self.fetched_rows:
            return None
        self.fetched_rows = max(size, FETCHED_ROWS_MIN)
        return partial(
            _fetch_rows, self.position, self.end, self.fetched_rows, self._before, self._fetches_records
        )

    def _skips_empty_spans(self, rows_max: int) -> bool:
        """Move past up to `rows_max` cached spans without live keys. Return whether there were any."""
        spans = self._spans
        # The pages of a file larger than memory are fetched for a scan that skips nothing.
        if spans is None or self._backend.is_cold:
            return False
        while self.position is not None and self.rows < rows_max:
            end, count = spans.next_span(self.position, self.end)
            if count != 0:
                break
            self.position = None if end == self.end else end
            self.rows += 1
        return self.rows > 0

    def _cache_empty_page(self, start: bytes) -> None:
        """Cache that the last page had no live key, as far as no other span covers it."""
        spans = self._spans
        if spans is not None and self.position is not None and self.rows >= SPAN_ROWS:
            spans.add(start, spans.next_span(start, self.position)[0] or self.position, 0)

    def _next_size(self, rows_max: int) -> int:
        size = min(self._page_rows, rows_max)
        self._small_pages -= 1
        if self._small_pages <= 0:
            self._page_rows = min(4 * self._page_rows, max(self._page_rows, rows_max))
        return size

    def _note_rows(self, rows: int, size: int) -> None:
        self.fetched_rows -= size
        # Count a full page even if unflushed deletions have shortened it.
        self.rows = max(rows, 1 if self.position is None else size)

    def _read_page(self, rows_max: int, now: bytes) -> tuple[list[bytes], list[bytes]]:
        size = self._next_size(rows_max)
        start = self.position
        if start is None:
            return [], []
        backend = self._backend
        bound = None if now == self._before else self._before
        if not self._needs_keys and size > PIECE_ROWS_MIN:
            entries, self.position = backend.value_page(_INDEX, start, self.end, size, check_row)
            if not _gaps(entries, bound):
                self._note_rows(len(entries), size)
                return [], entries
            self._needs_keys = True
        rows, self.position = backend.page(_INDEX, start, self.end, size, check_row)
        self._note_rows(len(rows), size)
        if self._checks_entries:
            keys, entries = checked_rows(backend, rows)
        else:
            entries = [row[1] for row in rows]
            gaps = _gaps(entries, bound)
            keys = [row[0] for row in rows] if gaps or self._needs_keys else []
            self._check_beside_gaps(keys, entries, gaps)
        if bound is not None:
            for place, entry in enumerate(entries):
                if len(entry) == TOMBSTONE_BYTES and entry < bound:
                    check_not_lowered(backend, keys[place], entry, bound, now)
        return keys, entries

    def _check_beside_gaps(self, keys: list[bytes], entries: list[bytes], gaps: list[int]) -> None:
        for gap in gaps:
            self._needs_keys = True  # the next page probably has gaps too
            for place in (gap - 1, gap + 1):
                if 0 <= place < len(entries) and len(entries[place]) != TOMBSTONE_BYTES:
                    check_entry(self._backend, keys[place], entries[place])

    def _follow_links(self, rows_max: int) -> tuple[list[bytes], list[bytes]]:
        keys: list[bytes] = []
        entries: list[bytes] = []
        before = self._before
        done = 0
        budget = StepBudget(rows_max - self.rows)
        for newest in self._entries:
            entry: bytes | None = newest
            if newest >= before:
                if done and self.rows >= rows_max:
                    break
                entry, links = walk_back(self._backend, self._keys[done], newest, before)
                self.rows = max(self.rows + links, rows_max if budget.spend(links) else 0)
            if entry is not None and len(entry) != TOMBSTONE_BYTES:
                entries.append(entry)
                keys.append(self._keys[done])
            done += 1
        del self._keys[:done]
        del self._entries[:done]
        return keys, entries


def _fetch_rows(
    start: bytes, end: bytes | None, rows_max: int, before: bytes, checks_entries: bool, view: Reader
) -> Iterator[None]:
    for rows in view.pieces(_INDEX, start, end, 0, check_row):
        yield None
        for key, entry in rows[:rows_max]:
            if checks_entries and len(entry) != TOMBSTONE_BYTES and not has_checksum(key, entry):
                view.unchecked_record(entry[:REVISION_BYTES])
                yield None
            if entry >= before:
                follow_links(view, entry, before)
                yield None
        rows_max -= len(rows)
        if rows_max <= 0:
            return


def _gaps(entries: list[bytes], bound: bytes | None) -> list[int]:
    """Return the places of tombstones, and of entries from `bound` on. Their keys may be absent."""
    return [
        place
        for place, entry in enumerate(entries)
        if len(entry) == TOMBSTONE_BYTES or (bound is not None and entry >= bound)
    ]


def _without_tombstones(keys: list[bytes], entries: list[bytes]) -> tuple[list[bytes], list[bytes]]:
    if not _gaps(entries, None):
        return keys, entries
    live = [entry for entry in entries if len(entry) != TOMBSTONE_BYTES]
    return [key for place, key in enumerate(keys) if len(entries[place]) != TOMBSTONE_BYTES], live
