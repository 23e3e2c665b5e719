"""Estimates of the size of the database file: after the next flushes, and after a defragmentation."""

import os
from itertools import islice
from typing import TYPE_CHECKING, Final

from etcdpy.foundation.systems.files import EXTENDS_MAPPED_FILES
from etcdpy.storage.backend.buckets import ETCD_BUCKETS, Bucket

if TYPE_CHECKING:
    from etcdpy.storage.backend.batch import Batch
    from etcdpy.storage.backend.environment import Database
    from etcdpy.storage.backend.reader import Reader
    from etcdpy.storage.backend.shelves import Changes
    from etcdpy.storage.backend.tally import Tally

# LMDB's page layout. A row larger than half a page is stored in overflow pages.
_HEADER_BYTES: Final = 16
_NODE_BYTES: Final = 10
# Number of rows sampled to estimate the size of a bucket's changes.
_SAMPLE_ROWS: Final = 2048
# A row of SUMS, with its node.
_SUM_BYTES: Final = 32
# Buckets that are written in random key order.
_SCATTERED: Final = (Bucket.INDEX, Bucket.ATTACHMENTS, Bucket.LEASE)


def row_bytes(size: int, page_bytes: int) -> int:
    """Return the disk space per row when rows of `size` bytes (key plus value) are appended."""
    rows = (page_bytes - _HEADER_BYTES) // (_NODE_BYTES + size)
    return page_bytes // rows if rows >= 2 else (size + _HEADER_BYTES + page_bytes) // page_bytes * page_bytes


def estimate_defragmented(reader: Reader, tally: Tally, in_use_bytes: int) -> int:
    """Estimate the size of the file after a defragmentation.

    The tally gives the fill factor of the KEY bucket. The derived buckets are assumed to have the same fill
    factor, because their rows are removed together with the KEY records.
    """
    pages_bytes = reader.table_bytes(Bucket.KEY)
    packed_bytes = max(tally.key_bytes, reader.overflow_bytes(Bucket.KEY))
    if packed_bytes >= pages_bytes:
        return in_use_bytes
    others_bytes = sum([reader.table_bytes(bucket) for bucket in ETCD_BUCKETS]) - pages_bytes
    others_bytes += reader.table_bytes(Bucket.V2)
    return others_bytes + (in_use_bytes - others_bytes) * packed_bytes // pages_bytes


def estimate_growth(
    database: Database, reader: Reader, batches: list[Batch], size_bytes: int, free_bytes: int
) -> int:
    """Estimate how much the file will grow when `batches` are flushed. `free_bytes` counts its free pages.

    Free pages are assumed to be reused only for copy-on-write, because large values need contiguous pages.
    """
    page_bytes = database.page_bytes
    added = 0
    copied = 0
    for batch in batches:
        for overlay in batch.overlays:
            added += _added_bytes(overlay.values, len(overlay.values), page_bytes)
            if overlay.shelved:  # sample a large entry separately: later entries have different row sizes
                added += _added_bytes(overlay.parts()[0], overlay.shelved, page_bytes)
        added += len(batch.overlays[Bucket.KEY]) * _SUM_BYTES
        for bucket in _SCATTERED:  # skips shelved keys, which are usually adjacent and share pages
            copied += min(len(batch.values[bucket]) * page_bytes, reader.table_bytes(bucket))
    # Subtract what the running flush has already added to the file.
    written = 0 if EXTENDS_MAPPED_FILES else max(os.fstat(database.descriptor).st_size - size_bytes, 0)
    return max(added + max(copied - free_bytes, 0) - written, 0)


def _added_bytes(changes: Changes, rows: int, page_bytes: int) -> int:
    """Estimate the disk space for `rows` rows, using the newest items in `changes` as a sample."""
    sample = list(islice(reversed(changes.items()), _SAMPLE_ROWS))
    sizes = [row_bytes(len(key) + len(value), page_bytes) for key, value in sample if value is not None]
    return sum(sizes) * rows // max(len(sample), 1)
