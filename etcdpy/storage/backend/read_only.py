"""Read a database file that no member has open, such as a copy, without modifying or creating any file.

A copy may be truncated, or may mix pages from different times if a member was writing during the copy. LMDB
would crash on such a file or return wrong rows, so all pages of the needed tables are validated first.
"""

import mmap
import struct
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from struct import Struct
from typing import Any, Final

import lmdb

from etcdpy.storage.backend.buckets import ETCD_BUCKETS, NAMES, TAILS_NAME
from etcdpy.storage.backend.environment import engine_options
from etcdpy.storage.backend.file_check import (
    BRANCH,
    IN_OVERFLOW,
    LEAF,
    NO_PAGE,
    NODE,
    OVERFLOW,
    PAGE,
    BadPages,
    PageFile,
)
from etcdpy.storage.backend.reader import Reader

# Table descriptor: padding, flags, depth, three page counts, row count, root page.
_TABLE: Final = Struct("=IHHQQQQQ")
_NUMBER: Final = Struct("=Q")
_NAMES: Final = (*(NAMES[bucket] for bucket in sorted(ETCD_BUCKETS)), TAILS_NAME)


class MissingTable(Exception):
    """A required table is missing, so the LMDB file belongs to another program."""


@contextmanager
def open_read_only(path: Path, descriptor: int, on_read: Callable[[int], None]) -> Iterator[Reader]:
    """Validate an open file and yield a view of it. The view has only etcd's buckets.

    Args:
        on_read: called with the number of bytes that were checked since its last call.

    Raises:
        BadPages: the file is damaged. The subclass MissingPages means that it is truncated.
        MissingTable: the file is not an etcdpy database.
    """
    file = PageFile(descriptor)
    file.check_length()
    with mmap.mmap(descriptor, 0, access=mmap.ACCESS_READ) as data:
        size_bytes = len(data)
        try:
            _TableCheck(data, file.page_bytes, on_read).check_all(file.main_root, file.main_rows)
        except struct.error as error:
            raise BadPages("a row is outside its page") from error
    try:
        env = lmdb.open(
            str(path),
            subdir=False,
            readonly=True,
            lock=False,
            map_size=size_bytes,
            max_dbs=len(_NAMES),
            **engine_options(path),
        )
    except lmdb.Error as error:
        raise BadPages(str(error)) from error
    try:
        tables: list[Any] = [env.open_db(name, create=False) for name in _NAMES]
        with Reader(env, tables[:-1], tables[-1]) as view:
            yield view
    except lmdb.Error as error:
        raise BadPages(str(error)) from error
    finally:
        env.close()


class _TableCheck:
    """Checks that each table is a tree with sorted keys, the right row count and no shared pages."""

    def __init__(self, data: mmap.mmap, page_bytes: int, on_read: Callable[[int], None]) -> None:
        self._data = data
        self._page_bytes = page_bytes
        self._on_read = on_read
        self._is_visited = bytearray(len(data) // page_bytes)
        self._unreported_pages = 0

    def check_all(self, main_root: int, main_rows: int) -> None:
        tables: dict[bytes, bytes] = {}
        self._check_table(main_root, main_rows, tables)
        for name in _NAMES:
            if len(tables.get(name, b"")) != _TABLE.size:
                raise MissingTable(name.decode())
        for name in _NAMES:
            _, flags, _, _, _, _, rows, root = _TABLE.unpack(tables[name])
            if flags:
                raise BadPages(f"table {name.decode()} has flags {flags:#x}")
            self._check_table(root, rows, None)

    def _check_table(self, root: int, rows: int, tables: dict[bytes, bytes] | None) -> None:
        """Check one table's tree. For the main tree, pass `tables` to collect its table descriptors."""
        found = 0
        pending: list[tuple[int, bytes, bytes | None]] = [] if root == NO_PAGE else [(root, b"", None)]
        while pending:
            number, low, high = pending.pop()
            page = self._visit(number, 1)
            _, _, flags, lower, _ = PAGE.unpack_from(page)
            if flags not in (BRANCH, LEAF) or not PAGE.size < lower <= len(page) or lower % 2:
                raise BadPages(f"page {number} is not a part of a table")
            offsets: list[int] = memoryview(page)[PAGE.size : lower].cast("H").tolist()
            if flags == LEAF:
                self._check_leaf(page, offsets, low, high, tables)
                found += len(offsets)
                continue
            for offset in reversed(offsets):
                first, second, third, key_bytes = NODE.unpack_from(page, offset)
                start = offset + NODE.size
                key = low if offset == offsets[0] else page[start : start + key_bytes]
                if start + key_bytes > len(page) or key < low or (high is not None and key >= high):
                    raise BadPages(f"the keys of page {number} are not in order")
                pending.append((first | second << 16 | third << 32, key, high))
                high = key
            self._on_read(self._unreported_pages * self._page_bytes)
            self._unreported_pages = 0
        if found != rows:
            raise BadPages(f"a table has {found} rows instead of {rows}")

    def _check_leaf(
        self,
        page: bytes,
        offsets: list[int],
        low: bytes,
        high: bytes | None,
        tables: dict[bytes, bytes] | None,
    ) -> None:
        previous = b""
        header_bytes: int = NODE.size
        for offset in offsets:
            node: tuple[int, int, int, int] = NODE.unpack_from(page, offset)
            size_low, size_high, flags, key_bytes = node
            value_bytes = size_low | size_high << 16
            middle = offset + header_bytes + key_bytes
            key = page[middle - key_bytes : middle]
            if key <= previous or key < low or (high is not None and key >= high):
                raise BadPages(f"the keys of page {_NUMBER.unpack_from(page)[0]} are not in order")
            previous = key
            if flags == IN_OVERFLOW:
                pages = -(-(PAGE.size + value_bytes) // self._page_bytes)
                number: int = _NUMBER.unpack_from(page, middle)[0]
                if PAGE.unpack_from(self._visit(number, pages))[2] != OVERFLOW:
                    raise BadPages(f"page {number} is not a part of a value")
            elif middle + value_bytes > len(page) or (flags and tables is None):
                raise BadPages(f"a row of page {_NUMBER.unpack_from(page)[0]} cannot be read")
            elif flags and tables is not None:
                tables[key] = page[middle : middle + value_bytes]

    def _visit(self, number: int, count: int) -> bytes:
        """Mark `count` pages as visited, starting at page `number`. Return the first page's content."""
        if number + count > len(self._is_visited):
            raise BadPages(f"it refers to page {number + count - 1} of {len(self._is_visited)}")
        for one in range(number, number + count):
            if self._is_visited[one]:
                raise BadPages(f"page {one} is used twice")
            self._is_visited[one] = 1
        self._unreported_pages += count
        page = self._data[number * self._page_bytes : (number + 1) * self._page_bytes]
        if _NUMBER.unpack_from(page)[0] != number:
            raise BadPages(f"page {number} has the wrong page number")
        return page
