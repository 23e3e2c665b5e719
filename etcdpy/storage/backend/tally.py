"""The *tally*: the size that counts toward the quota, which is what the data would occupy in etcd's file.

The size of the LMDB file is not comparable to bbolt's. It also includes the derived buckets, the free pages
that updating them leaves behind, and whole pages for each value above 2 KB. So the KEY bucket's records are
counted as they are written and removed. etcd's other buckets have short rows and are counted by their pages.

The tally is stored with each transaction, in LMDB's unnamed database. Earlier releases ignore that row. The
row includes a fingerprint of the KEY bucket, so the tally is recomputed if such a release changes the data.
"""

from struct import Struct
from typing import TYPE_CHECKING, Any, Final
from zlib import crc32

from etcdpy.storage.backend.buckets import ETCD_BUCKETS, Bucket

if TYPE_CHECKING:
    from etcdpy.storage.backend.long_keys import Row

# bbolt's page layout. etcd fills each leaf to 90 %, but always puts at least two rows in it.
PAGE_BYTES: Final = 4096
HEADER_BYTES: Final = 16
ELEMENT_BYTES: Final = 16
LEAF_BYTES: Final = PAGE_BYTES * 9 // 10 - HEADER_BYTES
LEAF_ROWS_MIN: Final = 2
# Size of an empty etcd database, which includes the first page of each bucket.
EMPTY_BYTES: Final = 5 * PAGE_BYTES

_NAME: Final = b"tally"
_STORED: Final = Struct(">7Q")
_KEY: Final = Bucket.KEY.value


def record_bytes(size: int) -> int:
    """Return the space that a record takes in a bbolt file if all records are `size` bytes long."""
    element = ELEMENT_BYTES + size
    rows = max(LEAF_ROWS_MIN, LEAF_BYTES // element)
    return _leaf_pages(rows * element) * PAGE_BYTES // rows


def _leaf_pages(content_bytes: int) -> int:
    return (HEADER_BYTES + content_bytes + PAGE_BYTES - 1) // PAGE_BYTES


class Tally:
    """The estimated bbolt size of one database state. Each transaction updates a `copy`.

    Records are counted in two ways, and the lower result is used. The sum of `record_bytes` handles removals
    exactly, but is too high where small records fill the gaps next to large ones. The packed size simulates
    bbolt's leaves as records are appended, and shrinks proportionally when they are removed.

    Attributes:
        peak_bytes: the highest `live_bytes` since the last defragmentation.
    """

    def __init__(self) -> None:
        self.peak_bytes = 0
        self._records_bytes = 0
        self._packed_bytes = 0
        self._leaf_bytes = 0
        self._leaf_rows = 0
        self._others_bytes = 0

    @property
    def key_bytes(self) -> int:
        """The estimated bbolt size of the KEY bucket."""
        return min(self._records_bytes, self._packed_bytes)

    @property
    def live_bytes(self) -> int:
        """The estimated bbolt size of the database, excluding free space."""
        return EMPTY_BYTES + self.key_bytes + self._others_bytes

    def copy(self) -> Tally:
        other = Tally()
        other.peak_bytes = self.peak_bytes
        other._others_bytes = self._others_bytes
        other._records_bytes = self._records_bytes
        other._packed_bytes = self._packed_bytes
        other._leaf_bytes = self._leaf_bytes
        other._leaf_rows = self._leaf_rows
        return other

    def add_rows(self, rows: list[Row]) -> None:
        """Count new records."""
        for key, value in rows:
            self._add(len(key) + len(value))

    def _add(self, size: int) -> None:
        element = ELEMENT_BYTES + size
        if self._leaf_rows >= LEAF_ROWS_MIN and self._leaf_bytes + element > LEAF_BYTES:
            self._packed_bytes += _leaf_pages(self._leaf_bytes) * PAGE_BYTES - self._leaf_bytes
            self._leaf_bytes = 0
            self._leaf_rows = 0
        self._leaf_bytes += element
        self._leaf_rows += 1
        self._packed_bytes += element
        self._records_bytes += record_bytes(size)

    def remove(self, removed_bytes: int) -> None:
        """Count the removal of records, given the sum of their `record_bytes`."""
        if removed_bytes:
            left = max(self._records_bytes - removed_bytes, 0)
            self._packed_bytes = self._packed_bytes * left // max(self._records_bytes, 1)
            self._records_bytes = left

    def store(self, txn: Any, buckets: list[Any]) -> None:
        """Update the size of the other buckets, and write the tally. Call this last in a transaction."""
        self._count_others(txn, buckets)
        sums = (self.peak_bytes, self._records_bytes, self._packed_bytes, self._leaf_bytes, self._leaf_rows)
        txn.put(_NAME, _STORED.pack(*_fingerprint(txn, buckets[_KEY]), *sums))

    def load(self, txn: Any, buckets: list[Any]) -> None:
        """Load the stored tally, or recount the records if it is missing or stale."""
        data = txn.get(_NAME)
        stored = _STORED.unpack(data) if data is not None and len(data) == _STORED.size else ()
        if stored[:2] == _fingerprint(txn, buckets[_KEY]):
            self.peak_bytes = stored[2]
            self._records_bytes = stored[3]
            self._packed_bytes = stored[4]
            self._leaf_bytes = stored[5]
            self._leaf_rows = stored[6]
        else:
            with txn.cursor(buckets[_KEY]) as cursor:
                for key, value in cursor.iternext():
                    self._add(len(key) + len(value))
        self._count_others(txn, buckets)

    def _count_others(self, txn: Any, buckets: list[Any]) -> None:
        self._others_bytes = 0
        first_page_bytes = int(txn.stat(buckets[_KEY])["psize"])  # 16 KiB on a Mac with Apple silicon
        for bucket in ETCD_BUCKETS:
            if bucket != _KEY:
                self._others_bytes += max(table_bytes(txn, buckets[bucket]) - first_page_bytes, 0)
        self.peak_bytes = max(self.peak_bytes, self.live_bytes)


def table_bytes(txn: Any, db: Any) -> int:
    """Return the total size of the pages in one LMDB database."""
    stat = txn.stat(db)
    return int((stat["branch_pages"] + stat["leaf_pages"] + stat["overflow_pages"]) * stat["psize"])


def _fingerprint(txn: Any, db: Any) -> tuple[int, int]:
    """Return a fingerprint of the KEY bucket: its record count and the CRC of its last key.

    This is sufficient because new records are only appended.
    """
    with txn.cursor(db) as cursor:
        return int(txn.stat(db)["entries"]), crc32(cursor.key()) if cursor.last() else 0
