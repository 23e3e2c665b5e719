"""Counts the keys of a range at a fixed revision, in steps, without reading most of them.

`KeyCounts` has the present numbers of the segments that are completely inside the range. The records after
the revision correct their sum: a key that was created since does not count, one that was deleted does. The
two ends of the range are scanned. If there are many later records, all of the range is scanned instead.
"""

from typing import Final

from etcdpy.backend import Backend, Bucket
from etcdpy.backend.reader import AFTER
from etcdpy.mvcc.index_scan import IndexScan
from etcdpy.mvcc.key_counts import KeyCounts
from etcdpy.mvcc.records import is_first_version, is_tombstone, key_of, main_of

_KEY: Final = Bucket.KEY.value

# Checking a later record costs as much as scanning so many keys.
CHANGE_COST: Final = 4
# Records are read with their values, so their pages are short, and each 4 KiB count as one more row.
RECORDS_MAX: Final = 32
_ROW_BYTES_SHIFT: Final = 12

# Lists read in pages at one revision, for whose next pages the number of keys is remembered.
PAGED_LISTS_MAX: Final = 64
PAGE_KEY_BYTES_MAX: Final = 1024


class RangeCount:
    """The number of keys in [start, end) that were live before an encoded revision.

    Args:
        now: the encoded revision before which `counts` has all writes at this moment.

    Attributes:
        total: the result, once `is_done`.
    """

    def __init__(
        self, backend: Backend, counts: KeyCounts, now: bytes, before: bytes, start: bytes, end: bytes | None
    ) -> None:
        self._backend = backend
        self._before = before
        self._now = now
        self._inside, self._low, self._high = counts.whole_segments(start, end)
        self._records_left = self._inside // CHANGE_COST
        self._record_position: bytes | None = None
        self.total = 0
        if self._low == self._high or main_of(now) - main_of(before) > self._records_left:
            self._scans = [IndexScan(backend, before, start, end)]
            return
        self._scans = [IndexScan(backend, before, start, self._low)]
        if self._high is not None:
            self._scans.append(IndexScan(backend, before, self._high, end))
        if before == now:
            self.total = self._inside
        else:
            self._record_position = before

    @property
    def is_done(self) -> bool:
        return self._record_position is None and not self._scans

    def step(self, rows_max: int, now: bytes) -> int:
        """Visit at most about `rows_max` rows, and return their number. `now` is as in `IndexScan.read`."""
        if self._record_position is not None:
            return self._check_records(self._record_position, rows_max)
        scan = self._scans[-1]
        self.total += len(scan.read(rows_max, now)[1])
        if scan.at_end:
            self._scans.pop()
        return scan.rows

    def _check_records(self, position: bytes, rows_max: int) -> int:
        records, self._record_position = self._backend.page(
            _KEY, position, self._now, min(rows_max, RECORDS_MAX)
        )
        low, high, size = self._low, self._high, 0
        for revision, kv in records:
            size += len(kv)
            key = key_of(kv)
            if key and key >= low and (high is None or key < high):
                if is_tombstone(revision):
                    self._inside += 1
                elif is_first_version(kv):
                    self._inside -= 1
        self._records_left -= len(records)
        if self._record_position is None:
            self.total += self._inside
        elif self._records_left < 0:  # a revision has very many records
            self._record_position = None
            self._scans.append(IndexScan(self._backend, self._before, low, high))
        return len(records) + (size >> _ROW_BYTES_SHIFT)


class PageCounts:
    """Remembers how many keys follow the last page of a list at one revision.

    Counting them for each page of a long list would take long. A number is right forever, because the keys
    of a revision do not change.
    """

    def __init__(self) -> None:
        self._counts: dict[tuple[bytes, bytes | None, bytes], int] = {}

    def get(self, start: bytes, end: bytes | None, before: bytes) -> int | None:
        """Return the number of keys in [start, end) before an encoded revision, if it is known."""
        return self._counts.get((start, end, before))

    def remember(self, last: bytes, end: bytes | None, before: bytes, count: int) -> None:
        """Remember the number of keys between the last one of a page and `end`."""
        if len(last) + len(end or b"") <= PAGE_KEY_BYTES_MAX:
            if len(self._counts) >= PAGED_LISTS_MAX:
                del self._counts[next(iter(self._counts))]
            self._counts[last + AFTER, end, before] = count
