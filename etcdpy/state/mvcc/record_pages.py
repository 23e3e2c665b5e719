"""Read the records of the KEY bucket in pages that are limited by row count and by size."""

from collections.abc import Iterator
from typing import Final

from etcdpy.state.mvcc.key_index import Row
from etcdpy.storage.backend import Backend, Bucket

_KEY: Final = Bucket.KEY.value

FIRST_PAGE_ROWS: Final = 16
PAGE_BYTES: Final = 2 * 1024 * 1024


def record_pages(backend: Backend, start: bytes, end: bytes, rows_max: int) -> Iterator[list[Row]]:
    """Yield the records of [start, end) in pages, which may be empty. Writes may occur between pages.

    The page size adapts: a page has fewer rows if the previous page had large values.
    """
    position: bytes | None = start
    size = FIRST_PAGE_ROWS
    while position is not None:
        rows, position = backend.page(_KEY, position, end, min(size, rows_max))
        yield rows
        page_bytes = sum([len(row[1]) for row in rows])
        size = max(1, min(4 * size, rows_max, size * PAGE_BYTES // (page_bytes + 1)))
