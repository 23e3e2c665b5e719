"""Read the records of the KEY bucket in pages that are limited by row count and by size."""

from functools import partial
from typing import TYPE_CHECKING, Final

from etcdpy.storage.backend import Backend, Bucket
from etcdpy.storage.backend.lookups import fetch_page

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from etcdpy.state.mvcc.key_index import Row
    from etcdpy.storage.backend.fetching import Lookups

_KEY: Final = Bucket.KEY.value

FIRST_PAGE_ROWS: Final = 16
PAGE_BYTES: Final = 2 * 1024 * 1024


def record_pages(
    backend: Backend,
    start: bytes,
    end: bytes,
    rows_max: int,
    put_off: Callable[[Lookups], None] | None = None,
) -> Iterator[list[Row]]:
    """Yield the records of [start, end) in pages, which may be empty. Writes may occur between pages.

    The page size adapts: a page has fewer rows if the previous page had large values.

    Args:
        put_off: on a cold backend, receives the lookups of each page. An empty page then comes before it.
    """
    position: bytes | None = start
    size = FIRST_PAGE_ROWS
    while position is not None:
        if put_off is not None and backend.is_cold:
            put_off(partial(fetch_page, _KEY, position, min(size, rows_max)))
            yield []
        rows, position = backend.page(_KEY, position, end, min(size, rows_max))
        yield rows
        page_bytes = sum([len(row[1]) for row in rows])
        size = max(1, min(4 * size, rows_max, size * PAGE_BYTES // (page_bytes + 1)))
