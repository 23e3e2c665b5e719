"""Lookups of rows and pages for a fetch (see `fetching`). Bind all arguments but the view with `partial`."""

from typing import TYPE_CHECKING, Final

from etcdpy.storage.backend.buckets import DIGESTED, Bucket
from etcdpy.storage.backend.budget import StepBudget
from etcdpy.storage.backend.file_check import PageFile
from etcdpy.storage.backend.long_keys import CHUNK, Row
from etcdpy.storage.backend.reader import PIECE_BYTES_MAX, Reader
from etcdpy.storage.backend.structure import TableCheck

if TYPE_CHECKING:
    from collections.abc import Iterator

    from etcdpy.storage.backend.environment import Database

# A fetch stops at this size, so that it does not evict its own pages before they are used.
FETCHED_BYTES_MAX: Final = 32 << 20
_KEY: Final = Bucket.KEY.value
_AFTER_ALL: Final = b"\xff" * (CHUNK + 1)


def fetch_records(records: list[bytes], bytes_max: int, view: Reader) -> Iterator[None]:
    """Read records until they add up to `bytes_max`."""
    for record in records:
        bytes_max -= len(view.get(_KEY, record) or b"")
        yield None
        if bytes_max <= 0:
            return


def read_page(view: Reader, bucket: int, start: bytes, rows_max: int) -> list[Row]:
    """Return at least the flushed rows that `Layers.page` reads, however long the disk takes."""
    if bucket == _KEY:
        return view.sized_page(_KEY, start, _AFTER_ALL, StepBudget(rows_max, PIECE_BYTES_MAX, may_wait=True))
    return next(view.pieces(bucket, start, None, rows_max), [])


def fetch_page(bucket: int, start: bytes, rows_max: int, view: Reader) -> Iterator[None]:
    """Read what `Layers.page` reads."""
    read_page(view, bucket, start, rows_max)
    yield None


def fetch_small_buckets(view: Reader) -> Iterator[None]:
    """Read the buckets that have a digest."""
    bytes_left = FETCHED_BYTES_MAX
    for bucket in DIGESTED:
        for rows in view.pieces(bucket, b"", None):
            bytes_left -= sum([len(key) + len(value) for key, value in rows])
            yield None
            if bytes_left <= 0:
                return


def fetch_free_list(database: Database, _view: Reader) -> Iterator[None]:
    """Read what `check_free_pages` reads."""
    # This view keeps the descriptor open, even if a defragmentation replaces the file. Nothing is yielded
    # while it is open, because a fetch that ends early would not close it.
    with database.view() as view:
        file = PageFile(database.descriptor, view.txn_id)
        for _ in file.rows(file.meta.free_root):
            pass
    yield None


def fetch_table_part(
    database: Database, name: bytes, start: bytes, leaves_max: int, _view: Reader
) -> Iterator[None]:
    """Read what `TableCheck.check_part` reads."""
    with database.view() as view, TableCheck(database.descriptor, txn_id=view.txn_id) as check:
        check.check_part(name, start, leaves_max, may_wait=True)
    yield None
