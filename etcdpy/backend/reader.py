"""Read a consistent view of the database: its state when the read transaction began.

A `Reader` may be used by one thread at a time, also by another one than opened it. LMDB cannot reuse pages
that an open reader may still need, so the file grows until it is closed.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterator
from itertools import islice
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final, Self

from etcdpy.backend.long_keys import CHUNK, Row, expand, first_row, rows_end, tail_key
from etcdpy.backend.tally import table_bytes

if TYPE_CHECKING:
    import lmdb

# A scan reads rows in pieces. The first ones are small, because most scans are short. Later ones are large,
# because that is faster per row.
PIECE_ROWS_MIN: Final = 64
PIECE_ROWS_MAX: Final = 4096
# A piece also ends when its values have this size. That is only checked in buckets with large values, which
# have pages of their own: a full piece of smaller ones has a few megabytes.
PIECE_BYTES_MAX: Final = 2 << 20
# A scan of values reads its last piece twice, so its pieces are smaller.
VALUES_MAX: Final = 128
# Long keys are put together from their chunks, which takes about 5 ms for so many bytes.
PIECE_KEY_BYTES_MAX: Final = 512 << 10

# Appended to a key, it makes the next possible key.
AFTER: Final = b"\x00"

_row_key = itemgetter(0)


class Reader:
    """A consistent view of all buckets."""

    __slots__ = ("_closed", "_dbs", "_tails", "_txn", "has_long_keys", "read")

    def __init__(
        self, env: "lmdb.Environment", dbs: list[Any], tails: Any, closed: Callable[[], None] | None = None
    ) -> None:
        self._closed = closed
        self._txn: Any = env.begin()
        self._dbs = dbs
        self._tails = tails
        self.read: Callable[..., Any] = self._txn.get
        self.has_long_keys: bool = self._txn.stat(tails)["entries"] > 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.close()

    def close(self) -> None:
        """End the transaction.

        LMDB frees its reader slot with the last reference to the transaction. An unfinished scan may keep
        this object until garbage collection, so the reference is removed here.
        """
        txn, self._txn = self._txn, None
        self.read = _read_closed
        if txn is not None:
            txn.abort()
        closed, self._closed = self._closed, None
        if closed is not None:
            closed()

    def get(self, bucket: int, key: bytes) -> bytes | None:
        value: bytes | None
        if len(key) <= CHUNK:
            value = self.read(key, None, self._dbs[bucket]) if key else None
        else:
            value = self.read(tail_key(bucket, key), None, self._tails)
        return value

    def get_many(self, bucket: int, keys: list[bytes]) -> list[bytes | None]:
        if not self.has_long_keys:
            read, db = self.read, self._dbs[bucket]
            return [read(key, None, db) if 0 < len(key) <= CHUNK else None for key in keys]
        return [self.get(bucket, key) for key in keys]

    def pieces(
        self, bucket: int, start: bytes, end: bytes | None, first_rows: int = 0
    ) -> Iterator[list[Row]]:
        """Iterate over the rows of [start, end) in lists of growing size.

        Args:
            first_rows: the size of the first list. Without it, the lists are also limited in bytes.
        """
        is_sized = not first_rows and self.overflow_bytes(bucket) > PIECE_BYTES_MAX
        with self._txn.cursor(self._dbs[bucket]) as cursor:
            low = first_row(start)
            if not (cursor.set_range(low) if low else cursor.first()):
                return
            high = None if end is None else rows_end(end)
            iterator = cursor.iternext()
            size = min(first_rows, PIECE_ROWS_MAX) or PIECE_ROWS_MIN
            more = True
            while more:
                rows: list[Row] = _take_bytes(iterator, size) if is_sized else list(islice(iterator, size))
                more = bool(rows) if is_sized else len(rows) == size
                if high is not None and rows and rows[-1][0] >= high:
                    del rows[bisect_left(rows, high, key=_row_key) :]
                    more = False
                if self.has_long_keys:  # one row may stand for any number of keys
                    expanded = expand(self._txn, bucket, self._tails, rows, start, end)
                    while rows := _take(expanded, size):
                        yield rows
                elif rows:
                    yield rows
                size = min(size * 4, PIECE_ROWS_MAX)

    def value_page(
        self, bucket: int, start: bytes, end: bytes | None, rows_max: int
    ) -> tuple[list[bytes], bytes | None]:
        """Return the first values of [start, end), and the next start or None. Only without long keys."""
        values: list[bytes] = []
        with self._txn.cursor(self._dbs[bucket]) as cursor:
            low = first_row(start)
            if not (cursor.set_range(low) if low else cursor.first()):
                return values, None
            high = None if end is None else rows_end(end)
            iterator = cursor.iternext(keys=False)
            position = start
            while True:
                size = min(rows_max - len(values), VALUES_MAX)
                piece: list[bytes] = list(islice(iterator, size))
                last = cursor.key()
                if len(piece) < size or (high is not None and last >= high):
                    # The range ends inside this piece. The keys are needed to find out where.
                    break
                values += piece
                position = last + AFTER
                if len(values) == rows_max:
                    return values, position
        for rows in self.pieces(bucket, position, end, size):
            values += [value for _, value in rows]
        return values, None

    def sized_page(self, bucket: int, start: bytes, end: bytes, rows_max: int, bytes_max: int) -> list[Row]:
        """Return the first rows of [start, end), up to the one with which the values reach `bytes_max`.

        For buckets without long keys.
        """
        rows: list[Row] = []
        with self._txn.cursor(self._dbs[bucket]) as cursor:
            if cursor.set_range(start) if start else cursor.first():
                rows = _take_bytes(cursor.iternext(), rows_max, bytes_max)
        del rows[bisect_left(rows, end, key=_row_key) :]
        return rows

    def items(self, bucket: int, start: bytes = b"", end: bytes | None = None) -> Iterator[Row]:
        for rows in self.pieces(bucket, start, end):
            yield from rows

    def descend(self, bucket: int, start: bytes, end: bytes) -> Iterator[Row]:
        """Iterate over the rows of [start, end) in descending order. For buckets without long keys."""
        assert max(len(start), len(end)) <= CHUNK, f"bounds of {len(start)} and {len(end)} bytes"
        with self._txn.cursor(self._dbs[bucket]) as cursor:
            found = cursor.prev() if cursor.set_range(end) else cursor.last()
            while found and cursor.key() >= start:
                yield cursor.item()
                found = cursor.prev()

    def floor(self, bucket: int, start: bytes, end: bytes) -> Row | None:
        """Return the last row of [start, end). For buckets without long keys."""
        return next(self.descend(bucket, start, end), None)

    def last(self, bucket: int) -> Row | None:
        """Return the last row of a bucket without long keys."""
        with self._txn.cursor(self._dbs[bucket]) as cursor:
            return cursor.item() if cursor.last() else None

    def entries(self, bucket: int) -> int:
        """Return the number of rows of a bucket. Long keys with the same first chunk count as one."""
        return int(self._txn.stat(self._dbs[bucket])["entries"])

    def table_bytes(self, bucket: int) -> int:
        """Return the size of the pages of a bucket."""
        return table_bytes(self._txn, self._dbs[bucket])

    def overflow_bytes(self, bucket: int) -> int:
        """Return the size of the pages that the large values of a bucket have for themselves."""
        stat = self._txn.stat(self._dbs[bucket])
        return int(stat["overflow_pages"] * stat["psize"])

    def pages_in_use(self) -> int:
        """Return the number of pages in use, including the two meta pages."""
        total = 2
        for db in (*self._dbs, self._tails):
            stat = self._txn.stat(db)
            total += stat["branch_pages"] + stat["leaf_pages"] + stat["overflow_pages"]
        return total


def _take_bytes(rows: Iterator[Any], rows_max: int, bytes_max: int = PIECE_BYTES_MAX) -> list[Row]:
    """Return the next rows: `rows_max`, or those up to the one with which the values reach `bytes_max`."""
    taken: list[Any] = []  # compiled code would copy each Row
    found: Iterator[Any] = islice(rows, rows_max)
    for row in found:
        taken.append(row)
        whole: Row = row
        bytes_max -= len(whole[1])
        if bytes_max <= 0:
            break
    return taken


def _take(rows: Iterator[Row], rows_max: int) -> list[Row]:
    """Return the next rows: `rows_max`, or fewer if their keys are very long."""
    taken: list[Row] = []
    key_bytes = 0
    for row in rows:
        taken.append(row)
        key_bytes += len(row[0])
        if len(taken) == rows_max or key_bytes >= PIECE_KEY_BYTES_MAX:
            break
    return taken


def _read_closed(*_arguments: object) -> None:
    raise AssertionError("the view is closed")
