"""Check the trees and the free list of an LMDB file, without LMDB.

LMDB trusts its pages, and crashes or returns wrong rows if they are damaged. `check_structure` reads the
whole file. `check_free_pages` reads only LMDB's own pages, and also works while the file is being written,
as does `TableCheck.check_part`.

The file is not mapped, because a block that the disk cannot read would then kill the process with a bus
error. `TableCheck` reads every page of a table, so that it finds such a block before LMDB does.
"""

import os
import struct
from typing import TYPE_CHECKING, Final

from etcdpy.foundation.systems.files import posix_files
from etcdpy.storage.backend.budget import StepBudget
from etcdpy.storage.backend.errors import damaged
from etcdpy.storage.backend.file_check import BadPages, PageFile
from etcdpy.storage.backend.page_format import (
    BRANCH,
    IN_OVERFLOW,
    IS_TABLE,
    LEAF,
    NO_PAGE,
    NODE,
    NUMBER,
    OVERFLOW,
    OVERFLOW_PAGE,
    PAGE,
    TABLE,
    node_offsets,
    read_child,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

# The name for the tree of the free list, which has none in the file.
FREE_TREE: Final = b"(free list)"
_STEP_PAGES: Final = 8192
# A limited part of a table ends after this many bytes, and a large value is read in pieces of this size.
_PART_BYTES: Final = 1 << 20


def _ignore(_size_bytes: int) -> None:
    """Default callback: does nothing."""


def check_structure(path: Path) -> None:
    """Check all pages of a file that nobody is writing. Raises BackendCorrupt."""
    descriptor = posix_files.open(path, os.O_RDONLY)
    try:
        with TableCheck(descriptor) as check:
            for name in check.tables:
                check.check_table(name)
            check.check_rest()
    except BadPages as error:
        raise damaged(path, str(error)) from error
    finally:
        os.close(descriptor)


def check_free_pages(file: PageFile, is_used: bytearray | None = None) -> Iterator[None]:
    """Check the meta pages, the free list and the file's length, in short steps. Raises BadPages.

    Args:
        is_used: a flag for each page of the tables. Without it, only their number is compared. The scrubber
            passes none, so only `verify` and the check after a crash find a free page that is in use.
    """
    file.check_metas()
    is_taken = bytearray(file.meta.page_count) if is_used is None else is_used
    pages = 2 + file.meta.own_pages
    for flags, value in file.rows(file.meta.main_root):
        if flags == IS_TABLE and len(value) == TABLE.size:
            fields = TABLE.unpack(value)
            pages += fields[3] + fields[4] + fields[5]
    for numbers in file.free_lists():
        previous = file.meta.page_count
        for number in numbers:
            if not 2 <= number < previous:
                raise BadPages("its list of free pages is not in order")
            if is_taken[number]:
                raise BadPages(f"the free page {number} is in use, or listed twice")
            is_taken[number] = 1
            previous = number
            pages += 1
            if pages % _STEP_PAGES == 0:
                yield None
        yield None
    if pages != file.meta.page_count:
        raise BadPages(f"{pages} of its {file.meta.page_count} pages are in use or free")
    if 0 in is_taken[file.stored_pages :]:  # `TableCheck` marks none of these as used
        raise file.truncated()


class TableCheck:
    """Checks that each table is a tree with sorted keys, the right row count and no shared pages.

    All methods raise BadPages. Entering the context checks the main tree.

    Args:
        on_read: called with the number of bytes that were checked since its last call.
        txn_id: the transaction of an open view, whose state is to be checked. By default, the last one
            is checked, and also the file's length.

    Attributes:
        tables: the descriptor of each table, by name.
    """

    def __init__(
        self, descriptor: int, on_read: Callable[[int], None] = _ignore, txn_id: int | None = None
    ) -> None:
        file = PageFile(descriptor, txn_id)
        self._file = file
        if txn_id is None:  # this may read the whole free list, which is too much for a member's step
            file.check_length()
        self._budget = StepBudget()
        self._is_part_over = False
        self._page_bytes = file.page_bytes
        self._on_read = on_read
        self._pages = min(file.meta.page_count, file.stored_pages)
        self._is_visited = bytearray(file.meta.page_count)
        self._unreported_pages = 0
        self.tables: dict[bytes, bytes] = {}

    def __enter__(self) -> TableCheck:
        self._check_tree(self._file.meta.main_root, self._file.meta.main_rows, self.tables)
        return self

    def __exit__(self, *_exception: object) -> None:
        """Do nothing. The caller owns the descriptor."""

    def check_table(self, name: bytes) -> None:
        """Check one of `tables`, or FREE_TREE."""
        self.check_part(name, b"", 0)

    def check_part(self, name: bytes, start: bytes, leaves_max: int, may_wait: bool = False) -> bytes | None:
        """Check up to `leaves_max` leaves (0 for all) from `start`. Return the next start, if any.

        A limited part also ends when it has read `_PART_BYTES` or, unless it `may_wait`, has waited for the
        disk. It may end in the middle of a leaf.
        """
        self._budget = StepBudget(bytes_max=_PART_BYTES, may_wait=may_wait)
        try:
            if name == FREE_TREE:
                root = self._file.meta.free_root
                rows = self._file.meta.free_rows
                return self._check_tree(
                    root, rows, None, is_numbered=True, start=start, leaves_max=leaves_max
                )
            if len(self.tables.get(name, b"")) != TABLE.size:
                raise BadPages("its descriptor cannot be read")
            _, flags, _, _, _, _, rows, root = TABLE.unpack(self.tables[name])
            if flags:
                raise BadPages(f"it has flags {flags:#x}")
            return self._check_tree(root, rows, None, start=start, leaves_max=leaves_max)
        except BadPages as error:
            raise BadPages(f"table {name.decode(errors='replace')}: {error}") from error

    def check_rest(self) -> None:
        """Check the meta pages, and that no page of the tables checked so far is on the free list."""
        self.check_table(FREE_TREE)
        for _ in check_free_pages(self._file, self._is_visited):
            pass

    def _check_tree(
        self,
        root: int,
        rows: int,
        tables: dict[bytes, bytes] | None,
        *,
        is_numbered: bool = False,
        start: bytes = b"",
        leaves_max: int = 0,
    ) -> bytes | None:
        """Check one tree, or a part of it as `check_part` does.

        Args:
            tables: receives the table descriptors of the main tree. None for other trees.
            is_numbered: whether the keys are numbers in native byte order, as in the free list.
        """
        found = 0
        leaves = 0
        pending: list[tuple[int, bytes, bytes | None]] = [] if root == NO_PAGE else [(root, b"", None)]
        while pending:
            number, low, high = pending.pop()
            if high is not None and high <= start:
                continue
            if leaves_max and leaves and (leaves >= leaves_max or self._is_part_over) and low > start:
                return low
            page = self._visit(number, 1)
            _, _, flags, lower, _ = PAGE.unpack_from(page)
            if flags not in (BRANCH, LEAF) or not PAGE.size < lower <= len(page) or lower % 2:
                raise BadPages(f"page {number} is not a part of a table")
            offsets = node_offsets(page)
            try:
                if flags == LEAF:
                    for key, first_page, size in _check_leaf(page, offsets, low, high, tables, is_numbered):
                        if leaves_max and self._is_part_over and key > start:
                            return key
                        if key >= start:
                            self._check_value(first_page, size)
                    found = found + len(offsets)
                    leaves = leaves + 1
                else:
                    pending += _children(page, offsets, low, high, is_numbered)
                    self._on_read(self._unreported_pages * self._page_bytes)
                    self._unreported_pages = 0
            except struct.error as error:
                raise BadPages("a row is outside its page") from error
        if found != rows and not start:
            raise BadPages(f"a table has {found} rows instead of {rows}")
        return None

    def _check_value(self, number: int, value_bytes: int) -> None:
        """Check the pages of a value that is too large for its leaf."""
        pages = -(-(PAGE.size + value_bytes) // self._page_bytes)
        _, _, kind, stored_pages = OVERFLOW_PAGE.unpack_from(self._visit(number, pages))
        if kind != OVERFLOW or stored_pages < pages:
            raise BadPages(f"page {number} is not a part of a value")
        self._mark(number + pages, stored_pages - pages)  # a value may shrink within a transaction
        piece = _PART_BYTES // self._page_bytes
        for first in range(number + 1, number + pages, piece):
            self._read(first, min(piece, number + pages - first))

    def _visit(self, number: int, count: int) -> bytes:
        """Mark `count` pages as visited, starting at page `number`. Return the first page's content."""
        self._mark(number, count)
        page = self._read(number, 1)
        if NUMBER.unpack_from(page)[0] != number:
            raise BadPages(f"page {number} has the wrong page number")
        return page

    def _read(self, number: int, count: int) -> bytes:
        self._is_part_over = self._budget.spend(0, count * self._page_bytes)
        return self._file.read(number, count * self._page_bytes)

    def _mark(self, number: int, count: int) -> None:
        if number + count > self._pages:
            raise BadPages(f"it refers to page {number + count - 1} of {self._pages}")
        for page_number in range(number, number + count):
            if self._is_visited[page_number]:
                raise BadPages(f"page {page_number} is used twice")
            self._is_visited[page_number] = 1
        self._unreported_pages += count


def _check_leaf(
    page: bytes,
    offsets: list[int],
    low: bytes,
    high: bytes | None,
    tables: dict[bytes, bytes] | None,
    is_numbered: bool,
) -> list[tuple[bytes, int, int]]:
    """Check a leaf. Return the key, the first page and the size of each value that is on other pages."""
    large: list[tuple[bytes, int, int]] = []
    previous = b""
    header_bytes: int = NODE.size
    for offset in offsets:
        node: tuple[int, int, int, int] = NODE.unpack_from(page, offset)
        size_low, size_high, flags, key_bytes = node
        value_bytes = size_low | size_high << 16
        middle = offset + header_bytes + key_bytes
        key = page[middle - key_bytes : middle]
        if is_numbered:
            key = _sortable(key)
        if key <= previous or key < low or (high is not None and key >= high):
            raise BadPages(f"the keys of page {NUMBER.unpack_from(page)[0]} are not in order")
        previous = key
        if flags == IN_OVERFLOW:
            large.append((key, NUMBER.unpack_from(page, middle)[0], value_bytes))
        elif middle + value_bytes > len(page) or (flags and (tables is None or flags != IS_TABLE)):
            raise BadPages(f"a row of page {NUMBER.unpack_from(page)[0]} cannot be read")
        elif flags and tables is not None:
            tables[key] = page[middle : middle + value_bytes]
    return large


def _children(
    page: bytes, offsets: list[int], low: bytes, high: bytes | None, is_numbered: bool
) -> list[tuple[int, bytes, bytes | None]]:
    """Return the page number and the key range of each child of a branch page, last child first."""
    children: list[tuple[int, bytes, bytes | None]] = []
    for offset in reversed(offsets):
        number, start, end = read_child(page, offset)
        key = low
        if offset != offsets[0]:
            key = _sortable(page[start:end]) if is_numbered else page[start:end]
        if end > len(page) or key < low or (high is not None and key >= high):
            raise BadPages(f"the keys of page {NUMBER.unpack_from(page)[0]} are not in order")
        children.append((number, key, high))
        high = key
    return children


def _sortable(key: bytes) -> bytes:
    number: int = NUMBER.unpack(key)[0]
    return number.to_bytes(8, "big")
