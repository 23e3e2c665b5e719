"""Estimates of the size of the database file: after the next flushes, and after a defragmentation."""

import os
from itertools import islice
from typing import Final

from etcdpy.backend.batch import Batch
from etcdpy.backend.buckets import ETCD_BUCKETS, Bucket
from etcdpy.backend.environment import Database
from etcdpy.backend.reader import Reader
from etcdpy.backend.shelves import Changes
from etcdpy.backend.tally import Tally

# LMDB's layout. A row that does not fit into a page twice gets pages of its own.
_HEADER_BYTES: Final = 16
_NODE_BYTES: Final = 10
# The changes of a bucket are estimated from so many of them.
_SAMPLE_ROWS: Final = 2048
# Buckets whose keys are written in any order.
_SCATTERED: Final = (Bucket.INDEX, Bucket.ATTACHMENTS, Bucket.LEASE)


def row_bytes(size: int, page_bytes: int) -> int:
    """Return what an appended row with `size` bytes of key and value occupies among others of its size."""
    rows = (page_bytes - _HEADER_BYTES) // (_NODE_BYTES + size)
    return page_bytes // rows if rows >= 2 else (size + _HEADER_BYTES + page_bytes) // page_bytes * page_bytes


def estimate_defragmented(reader: Reader, tally: Tally, in_use_bytes: int) -> int:
    """Return the size of the file after a defragmentation.

    The tally says how full the pages of KEY are. The derived buckets are taken to be as full, because their
    rows were removed together with its records.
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
    """Return what these batches will add to a file of `size_bytes`, of which `free_bytes` are free pages.

    Only copies of changed pages are sure to fit into free pages: large values need adjacent ones.
    """
    page_bytes, added, copied = database.page_bytes, 0, 0
    for batch in batches:
        for overlay in batch.overlays:
            added += _added_bytes(overlay.values, len(overlay.values), page_bytes)
            if overlay.shelved:  # the rows of a large entry are unlike those of the entries after it
                added += _added_bytes(overlay.parts()[0], overlay.shelved, page_bytes)
        for bucket in _SCATTERED:  # the keys of a large entry are usually neighbours, and share their pages
            copied += min(len(batch.values[bucket]) * page_bytes, reader.table_bytes(bucket))
    written = max(os.fstat(database.descriptor).st_size - size_bytes, 0)  # by the flush in progress
    return max(added + max(copied - free_bytes, 0) - written, 0)


def _added_bytes(changes: Changes, rows: int, page_bytes: int) -> int:
    """Return what so many rows occupy if they are like the newest of these changes."""
    sample = list(islice(reversed(changes.items()), _SAMPLE_ROWS))
    sizes = [row_bytes(len(key) + len(value), page_bytes) for key, value in sample if value is not None]
    return sum(sizes) * rows // max(len(sample), 1)
