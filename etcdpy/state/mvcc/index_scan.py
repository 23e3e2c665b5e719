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
from etcdpy.state.mvcc.index_borders import check_row
from etcdpy.state.mvcc.key_index import TOMBSTONE_BYTES, follow_links
from etcdpy.state.mvcc.records import REVISION_BYTES
from etcdpy.storage.backend import Backend, Bucket, Reader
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
        with_keys: whether to return the keys as well as their index entries, which takes twice as long.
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
        "_entries",
        "_is_among_tombstones",
        "_keys",
        "_page_rows",
        "_small_pages",
        "_spans",
        "_with_keys",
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
        with_keys: bool = False,
        first_rows: int = 0,
        spans: CountedSpans | None = None,
    ) -> None:
        self._backend = backend
        self._before = before
        self.end = end
        self._with_keys = with_keys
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
        """Visit up to about `rows_max` rows. Return the live keys (if requested) and their entries.

        Args:
            now: `Store.next_revision`. If it equals the scan's revision, no links need to be followed.
        """
        self.rows = 0
        if not self._entries:
            if self._is_among_tombstones and now == self._before and self._skips_empty_spans(rows_max):
                return [], []
            start = self.position
            keys, entries = self._read_page(rows_max)
            if now == self._before or not entries or max(entries) < self._before:
                keys, entries = _without_tombstones(keys, entries)
                self._is_among_tombstones = not entries
                if not entries and start is not None:
                    self._cache_empty_page(start)
                return keys, entries
            self._keys = keys
            self._entries = entries
        return self._follow_links(rows_max)

    def count(self, rows_max: int, deleted_were_live: bool = False) -> int:
        """Like `read`, but return only the number of live keys. The scan must be without keys.

        Args:
            deleted_were_live: whether each key that was deleted after the scan's revision was live at it.
                Its tombstone then needs no link.
        """
        self.rows = 0
        if self._entries:
            return len(self._follow_links(rows_max)[1])
        before = self._before
        main = before[:_MAIN_BYTES]
        entries = self._read_page(rows_max)[1]
        # A tombstone has its mark in the place of create_revision, and that sorts after every revision.
        if not entries or (len(entries[0]) != TOMBSTONE_BYTES and max(map(_create_revision, entries)) < main):
            return len(entries)
        count = 0
        for entry in entries:
            if len(entry) != TOMBSTONE_BYTES and (entry < before or _create_revision(entry) < main):
                count += 1
            elif entry < before:
                continue
            elif deleted_were_live and len(entry) == TOMBSTONE_BYTES:
                count += 1
            else:
                self._entries.append(entry)
        return count + len(self._follow_links(rows_max)[1]) if self._entries else count

    def take_lookups(self, rows_max: int) -> Lookups | None:
        """Return what is worth a fetch before the next `read`, if anything. It then counts as fetched."""
        size = min(self._page_rows, rows_max)
        if self._entries or self.position is None or size <= self.fetched_rows:
            return None
        self.fetched_rows = max(size, FETCHED_ROWS_MIN)
        return partial(_fetch_rows, self.position, self.end, self.fetched_rows, self._before)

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

    def _read_page(self, rows_max: int) -> tuple[list[bytes], list[bytes]]:
        size = min(self._page_rows, rows_max)
        self._small_pages -= 1
        if self._small_pages <= 0:
            self._page_rows = min(4 * self._page_rows, max(self._page_rows, rows_max))
        start = self.position
        end = self.end
        if start is None:
            return [], []
        self.fetched_rows -= size
        keys: list[bytes] = []
        # Reading only values is faster, except for short ranges, where the keys are needed to find the end.
        if self._with_keys or size <= PIECE_ROWS_MIN:
            rows, self.position = self._backend.page(_INDEX, start, end, size, check_row)
            entries = [row[1] for row in rows]
            if self._with_keys:
                keys = [row[0] for row in rows]
        else:
            entries, self.position = self._backend.value_page(_INDEX, start, end, size, check_row)
        # Count a full page even if unflushed deletions have shortened it.
        self.rows = max(len(entries), 1 if self.position is None else size)
        return keys, entries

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
                entry, links = follow_links(self._backend, newest, before, checks_end=True)
                self.rows = max(self.rows + links, rows_max if budget.spend(links) else 0)
            if entry is not None and len(entry) != TOMBSTONE_BYTES:
                entries.append(entry)
                if self._with_keys:
                    keys.append(self._keys[done])
            done += 1
        del self._keys[:done]
        del self._entries[:done]
        return keys, entries


def _fetch_rows(
    start: bytes, end: bytes | None, rows_max: int, before: bytes, view: Reader
) -> Iterator[None]:
    for rows in view.pieces(_INDEX, start, end, 0, check_row):
        yield None
        for _, entry in rows[:rows_max]:
            if entry >= before:
                follow_links(view, entry, before)
                yield None
        rows_max -= len(rows)
        if rows_max <= 0:
            return


def _without_tombstones(keys: list[bytes], entries: list[bytes]) -> tuple[list[bytes], list[bytes]]:
    live = [entry for entry in entries if len(entry) != TOMBSTONE_BYTES]
    if len(live) == len(entries):
        return keys, entries
    return [key for place, key in enumerate(keys) if len(entries[place]) != TOMBSTONE_BYTES], live
