"""The simulated database file, and reads that check its records as `etcdpy.storage.backend.Reader` does."""

from bisect import bisect_left
from typing import TYPE_CHECKING, Self

from etcdpy.storage.backend import BackendCorrupt, Bucket, DamagedRecord
from etcdpy.storage.backend.buckets import CONSISTENT_INDEX, TERM
from etcdpy.storage.backend.checksums import first_damaged, is_intact
from etcdpy.storage.backend.reader import AFTER
from etcdpy.storage.backend.tally import record_bytes

if TYPE_CHECKING:
    from collections.abc import Iterator

    from etcdpy.storage.backend.budget import StepBudget

    Row = tuple[bytes, bytes]
    Change = tuple[int, bytes, bytes | None]

_KEY = Bucket.KEY.value
_SUMS = Bucket.SUMS.value


class Database:
    """The simulated data on disk: all buckets, the applied index and term, and a digest of all writes.

    Attributes:
        was_damaged: a fault has hit this database, even if the damaged rows have been compacted since.
        is_faulty: a fault that the member does not notice has hit it, so its records may be wrong.
        is_unreadable: opening the database fails.
        originals: the rows that a fault has changed or removed, by bucket and key, as they were before.
    """

    def __init__(self) -> None:
        self.buckets: list[dict[bytes, bytes]] = [{} for _ in Bucket]
        self.index = 0
        self.term = 0
        self.digest = 0
        self.live_bytes = 0
        self.peak_bytes = 0
        self.was_damaged = False
        self.is_faulty = False
        self.is_unreadable = False
        self.originals: dict[tuple[int, bytes], bytes] = {}

    def copy(self) -> Database:
        """Return an independent copy of the database."""
        other = Database()
        other.buckets = [dict(bucket) for bucket in self.buckets]
        other.index = self.index
        other.term = self.term
        other.digest = self.digest
        other.live_bytes = self.live_bytes
        other.peak_bytes = self.live_bytes
        return other

    def apply(self, changes: list[Change]) -> None:
        """Apply a batch of changes."""
        for bucket, key, value in changes:
            if bucket == _KEY:
                old = self.buckets[bucket].get(key)
                self.live_bytes += counted_bytes(key, value) - counted_bytes(key, old)
            if value is None:
                self.buckets[bucket].pop(key, None)
            else:
                self.buckets[bucket][key] = value
            if self.originals:
                self.originals.pop((bucket, key), None)
        self.peak_bytes = max(self.peak_bytes, self.live_bytes)


def counted_bytes(key: bytes, value: bytes | None) -> int:
    """Return the size with which a record counts toward the quota, or 0 if there is no record."""
    return 0 if value is None else record_bytes(len(key) + len(value))


class Tables:
    """A copy of a database's buckets, with the read methods that `Backend` and `Reader` have in common.

    Only records are checked, because the simulator does not damage the buckets that have a digest.

    Attributes:
        touched_rows: the number of rows scanned plus the number of records written.
    """

    has_all_sums = True

    def __init__(self, database: Database) -> None:
        self._buckets: list[dict[bytes, bytes]] = [dict(bucket) for bucket in database.buckets]
        self._ordered = [sorted(bucket) for bucket in self._buckets]
        self.touched_rows = 0

    def get(self, bucket: int, key: bytes) -> bytes | None:
        value = self._buckets[bucket].get(key)
        if bucket == _KEY and not is_intact(value, self._buckets[_SUMS].get(key), self.has_all_sums):
            raise DamagedRecord(key)
        return value

    def get_many(self, bucket: int, keys: list[bytes]) -> list[bytes | None]:
        if bucket == _KEY:
            return [self.get(bucket, key) for key in keys]
        return list(map(self._buckets[bucket].get, keys))

    def items(self, bucket: int, start: bytes = b"", end: bytes | None = None) -> Iterator[Row]:
        for rows in self.pieces(bucket, start, end):
            yield from rows

    def whole(self, bucket: int, rows_max: int = 0) -> Iterator[list[Row]]:
        return self.pieces(bucket, b"", None, rows_max)

    def pieces(
        self, bucket: int, start: bytes, end: bytes | None, first_rows: int = 0, check_row: object = None
    ) -> Iterator[list[Row]]:
        position: bytes | None = start
        while position is not None:
            rows, position = self.page(bucket, position, end, first_rows or 64)
            if rows:
                yield rows

    def page(
        self, bucket: int, start: bytes, end: bytes | None, rows_max: int, check_row: object = None
    ) -> tuple[list[Row], bytes | None]:
        rows = self._rows(bucket, start, end, rows_max)
        self.touched_rows += len(rows)
        if bucket == _KEY and (record := first_damaged(rows, self._rows(_SUMS, start, end, rows_max))):
            raise DamagedRecord(record)
        return rows, rows[-1][0] + AFTER if len(rows) == rows_max else None

    def value_page(
        self, bucket: int, start: bytes, end: bytes | None, rows_max: int, check_row: object = None
    ) -> tuple[list[bytes], bytes | None]:
        rows, next_start = self.page(bucket, start, end, rows_max)
        return [value for _, value in rows], next_start

    def find(self, bucket: int, key: bytes, check_row: object) -> bytes | None:
        return self.get(bucket, key)  # the simulator renames no row

    def floor(self, bucket: int, start: bytes, end: bytes | None) -> Row | None:
        low, high = self._bounds(bucket, start, end)
        if low == high:
            return None
        key = self._ordered[bucket][high - 1]
        return key, self._buckets[bucket][key]

    def last(self, bucket: int) -> Row | None:
        return self.floor(bucket, b"", None)

    def entries(self, bucket: int) -> int:
        return len(self._buckets[bucket])

    def unchecked(self, bucket: int, start: bytes, rows_max: int) -> list[Row]:
        rows = self._rows(bucket, start, None, rows_max)
        self.touched_rows += len(rows)
        return rows

    def unchecked_record(self, key: bytes) -> bytes | None:
        return self._buckets[_KEY].get(key)

    def check_last_record(self) -> None:
        if self._ordered[_KEY][-1:] != self._ordered[_SUMS][-1:]:
            raise BackendCorrupt("the last record is damaged")

    def _rows(self, bucket: int, start: bytes, end: bytes | None, rows_max: int) -> list[Row]:
        values = self._buckets[bucket]
        (low, high) = self._bounds(bucket, start, end)
        return [(key, values[key]) for key in self._ordered[bucket][low : min(high, low + rows_max)]]

    def _bounds(self, bucket: int, start: bytes, end: bytes | None) -> tuple[int, int]:
        ordered = self._ordered[bucket]
        low = bisect_left(ordered, start)
        return low, len(ordered) if end is None else bisect_left(ordered, end, low)


class View(Tables):
    """Implements `Reader`. As in a real file, `META` includes the Raft position."""

    def __init__(self, database: Database) -> None:
        super().__init__(database)
        meta = self._buckets[Bucket.META]
        meta[CONSISTENT_INDEX] = database.index.to_bytes(8, "big")
        meta[TERM] = database.term.to_bytes(8, "big")
        self._ordered[Bucket.META] = sorted(meta)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.close()

    def close(self) -> None:
        """Do nothing, because a view holds no transaction."""

    def sized_page(self, bucket: int, start: bytes, end: bytes, budget: StepBudget) -> list[Row]:
        return self.page(bucket, start, end, budget.rows_left)[0]

    def check_records(self) -> None:
        """Read all records, as a snapshot or a defragmentation does. Raises DamagedRecord."""
        self.page(_KEY, b"", None, self.entries(_SUMS) + 1)
