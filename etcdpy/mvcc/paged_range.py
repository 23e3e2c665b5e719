"""Reads a range at one revision in chunks, while the store keeps changing.

Each chunk is read from the current store: index rows first, then the records of the keys that were live at
the revision. Nothing of the database stays open between two chunks, so a slow client occupies no reader slot
and keeps no old pages. It only needs the records of its revision, and a `ReadHold` keeps compactions from
removing them.

A range inside a transaction sees the writes before it and not those after it, even if it is read after the
transaction has ended, because each write has its own revision: main and sub.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from etcdpy.backend import Backend, Bucket
from etcdpy.mvcc.errors import Compacted
from etcdpy.mvcc.key_index import KeyMeta, Row, decode_meta
from etcdpy.mvcc.ranges import Values, live_before, without_values

if TYPE_CHECKING:
    from etcdpy.mvcc.compaction import ReadHold

_INDEX: Final = Bucket.INDEX.value

# Index rows read at a time. With one chunk of records this takes about a millisecond.
PAGE_ROWS: Final = 256
# The first chunk is small, so that a client receives something soon; the next ones grow to `chunk_bytes`.
FIRST_CHUNK_KEYS: Final = 10
CHUNK_KEYS_MAX: Final = 1024


class PagedRange:
    """The live keys of [key, end) at one revision. `Store.paged_range` creates it; close it after use.

    Args:
        before: an encoded revision; only earlier writes are read.
        end: None for all keys from `key` on.
        limit: the maximum number of keys, 0 for all.
        total: the number of keys in the range; None if all keys have to be read to count them.
        chunk_bytes: the intended size of a chunk.
        rows_max: the most index rows that are read for one chunk.
        on_counted: called with the last key within the limit and the number of later keys, if it was counted.
    """

    def __init__(
        self,
        backend: Backend,
        values: Values,
        hold: "ReadHold",
        before: bytes,
        key: bytes,
        end: bytes | None,
        *,
        limit: int,
        total: int | None,
        keys_only: bool,
        chunk_bytes: int,
        rows_max: int,
        on_counted: Callable[[bytes, int], None],
    ) -> None:
        self._backend = backend
        self._values = values
        self._hold = hold
        self._before = before
        self._start = key
        self._end = end
        self._limit = limit
        self._total = total
        self._keys_only = keys_only
        self._chunk_bytes = chunk_bytes
        self._page_rows = min(PAGE_ROWS, rows_max)
        self._on_counted = on_counted
        self._last_key = key
        self.rewind()

    def rewind(self) -> None:
        """Start again at the first key."""
        self._position: bytes | None = self._start
        self._rows: list[Row] = []
        self._keys_found = 0
        self._chunk_keys = FIRST_CHUNK_KEYS

    def close(self) -> None:
        """Stop reading, so that compactions can continue."""
        self._hold.release()

    @property
    def at_end(self) -> bool:
        """Whether all chunks have been read."""
        return self._position is None and not self._rows

    @property
    def count(self) -> int:
        """The number of keys in the whole range, without the limit; known at the end."""
        return self._keys_found if self._total is None else self._total

    @property
    def has_more(self) -> bool:
        """Whether the limit leaves out keys; known at the end."""
        return 0 < self._limit < self.count

    def read(self) -> list[bytes]:
        """Return the next chunk of serialized key-values. It may be empty before the end; see `at_end`.

        Raises:
            Compacted: the read has delayed a compaction for too long.
        """
        self._check_hold()
        if len(self._rows) <= self._chunk_keys and not self._read_page():
            return []
        rows = self._rows[: self._chunk_keys]
        del self._rows[: self._chunk_keys]
        if self._keys_only:
            kvs = without_values(rows)
        else:
            kvs = self._values.read_many([entry for _, entry in rows], kept=False)
        self._resize(sum(map(len, kvs)))
        return kvs

    def read_metas(self) -> list[tuple[bytes, KeyMeta]]:
        """Return the next keys with their metadata; costs less than `read`. May be empty before the end.

        Raises:
            Compacted: the read has delayed a compaction for too long.
        """
        self._check_hold()
        self._read_page()
        rows, self._rows = self._rows, []
        return [(key, decode_meta(entry)) for key, entry in rows]

    def _check_hold(self) -> None:
        if self._hold.is_broken:
            raise Compacted(f"a read at revision {self._hold.revision} has taken too long")

    def _read_page(self) -> bool:
        """Read one page of the index; return whether a chunk is complete."""
        position = self._position
        if position is None:
            return True
        page, next_position = self._backend.page(_INDEX, position, self._end, self._page_rows)
        rows = live_before(self._backend, page, self._before)
        wanted = max(self._limit - self._keys_found, 0) if self._limit else len(rows)
        self._keys_found += len(rows)
        del rows[wanted:]
        if rows:
            self._last_key = rows[-1][0]
        if self._total is None:
            if next_position is None:
                self._total = self._keys_found
                if self._keys_found > self._limit > 0:
                    self._on_counted(self._last_key, self._keys_found - self._limit)
        elif self._keys_found >= self._limit > 0:
            next_position = None
        self._position = next_position
        self._rows += rows
        return next_position is None or len(self._rows) > self._chunk_keys

    def _resize(self, chunk_bytes: int) -> None:
        if chunk_bytes < self._chunk_bytes // 2:
            self._chunk_keys = min(2 * self._chunk_keys, CHUNK_KEYS_MAX)
        elif chunk_bytes > 2 * self._chunk_bytes:
            self._chunk_keys = max(1, self._chunk_keys // 2)
