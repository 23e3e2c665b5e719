"""Read the *outlines* of records: their keys and sizes, which are all that a snapshot's layout needs.

py-lmdb reads every page of a value even if only its length is wanted. The sizes are in the leaves, which are
less than a hundredth of a file with large values, so this module reads the leaves itself. It does not compare
checksums, so an outline must be confirmed by reading its record.
"""

import errno
import struct
from bisect import bisect_right
from functools import partial
from typing import TYPE_CHECKING, Final

from etcdpy.foundation.read_errors import is_unreadable
from etcdpy.foundation.systems.files import posix_files
from etcdpy.storage.backend.buckets import NAMES, Bucket
from etcdpy.storage.backend.budget import StepBudget
from etcdpy.storage.backend.errors import DamagedRecord, damaged
from etcdpy.storage.backend.file_check import BadPages
from etcdpy.storage.backend.page_format import BRANCH, LEAF, NO_PAGE, PAGE, TABLE, read_child

if TYPE_CHECKING:
    from collections.abc import Iterator

    from mypy_extensions import i64

    from etcdpy.storage.backend.environment import Database

# A record's key and the size of its value.
Outline = tuple[bytes, int]

# A step ends after the leaf with which it reaches one of these limits.
LEAVES_MAX: Final = 64
VALUE_BYTES_MAX: Final = 8 << 20
# LMDB's own limit.
_DEPTH_MAX: Final = 32
# The sizes of `PAGE` and `NODE`, as literals, which the compiler inlines.
_PAGE_HEADER_BYTES: Final = 16
_NODE_HEADER_BYTES: Final = 8


def read_outlines(database: Database, last: bytes, end: bytes, rows_max: int) -> list[Outline]:
    """Return the outlines of the next flushed records before `end`. Raises BackendCorrupt and OSError.

    Args:
        last: the last record that was read, or b"". It must still exist: a search that misses it was misled
            by a damaged branch, and would skip records.
    """
    rows: list[Outline] = []
    previous = b""
    has_resumed = not last
    budget = StepBudget(LEAVES_MAX, VALUE_BYTES_MAX)
    try:
        with database.view() as view:
            file_bytes = database.size_bytes
            root: int = TABLE.unpack(view.read(NAMES[Bucket.KEY], b""))[7]
            for page in () if root == NO_PAGE else _leaves(database, root, last, 1):
                for place in range(_node_count(page)):
                    node = _node_at(page, place)
                    key = _key_of(page, node)
                    size: int = _read_u16(page, node) | _read_u16(page, node + 2) << 16
                    if key <= previous or size > file_bytes:
                        raise DamagedRecord(key)
                    previous = key
                    if not has_resumed:
                        has_resumed = key == last
                    elif key >= end or len(rows) == rows_max:
                        return rows
                    else:
                        rows.append((key, size))
                        budget.bytes_left -= size
                if not has_resumed:
                    raise BadPages("a branch leads to the wrong leaf")
                if budget.spend(1) and rows:
                    rows_max = len(rows)  # end at the next key, which confirms the order of the last one
    except (BadPages, IndexError, struct.error, OSError, OverflowError) as error:
        # A damaged page number can give an invalid offset.
        if isinstance(error, OSError) and not is_unreadable(error) and error.errno != errno.EINVAL:
            raise
        raise damaged(database.path, "a page of its records cannot be read") from error
    return rows


def _leaves(database: Database, number: int, start: bytes, depth: int) -> Iterator[bytes]:
    """Yield the leaves below a page in order, from the one that would contain `start`."""
    page = posix_files.pread(database.descriptor, database.page_bytes, number * database.page_bytes)
    stored_number, _, flags, _, _ = PAGE.unpack_from(page)
    if stored_number != number or flags not in (BRANCH, LEAF) or depth > _DEPTH_MAX:
        raise BadPages(f"page {number} is not a part of a table")
    if flags == LEAF:
        yield page
        return
    count = _node_count(page)
    # The key of a branch's first child is not valid.
    for place in range(bisect_right(range(1, count), start, key=partial(_key_at, page)), count):
        yield from _leaves(database, read_child(page, _node_at(page, place))[0], start, depth + 1)
        start = b""


# The layout is that of `PAGE` and `NODE`. Compiled code reads single fields much faster than `struct` does.


def _node_count(page: bytes) -> int:
    return (_read_u16(page, _PAGE_HEADER_BYTES - 4) - _PAGE_HEADER_BYTES) // 2


def _node_at(page: bytes, place: i64) -> i64:
    return _read_u16(page, _PAGE_HEADER_BYTES + 2 * place)


def _key_at(page: bytes, place: int) -> bytes:
    return _key_of(page, _node_at(page, place))


def _key_of(page: bytes, node: i64) -> bytes:
    start = node + _NODE_HEADER_BYTES
    return page[start : start + _read_u16(page, start - 2)]


def _read_u16(page: bytes, at: i64) -> i64:
    high: i64 = page[at + 1]
    return high << 8 | page[at]
