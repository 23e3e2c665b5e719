"""Check a database file for damage before LMDB maps it.

LMDB does not validate its file, and reading a page past the end of a truncated file kills the process with a
bus error. Comparing the file size with the last page number is not enough: pages that a transaction both
allocates and frees are never written, so a valid file may be shorter. Instead, every missing page must be on
the free list.
"""

import os
from collections.abc import Iterator
from typing import Final
lazy from pathlib import Path

from etcdpy.foundation.read_errors import is_unreadable
from etcdpy.foundation.systems.files import posix_files
from etcdpy.storage.backend.errors import damaged
from etcdpy.storage.backend.page_format import (
    BRANCH,
    IN_OVERFLOW,
    LEAF,
    MAGIC,
    META_END,
    NO_PAGE,
    NODE,
    NUMBER,
    PAGE,
    Meta,
    read_child,
)

_PAGE_BYTES_MIN: Final = 1 << 9
_PAGE_BYTES_MAX: Final = 1 << 16


class BadPages(Exception):
    """The file's pages do not form a valid database. The message gives the reason."""


class MissingPages(BadPages):
    """The file ends before a page that is in use."""


def check_file(path: Path) -> None:
    """Reject a file that is not an LMDB database, or that is missing any page that is in use.

    Raises:
        BackendCorrupt: the file is damaged.
    """
    descriptor = posix_files.open(path, os.O_RDONLY)
    try:
        PageFile(descriptor).check_length()
    except BadPages as error:
        raise damaged(path, str(error)) from error
    finally:
        os.close(descriptor)


class PageFile:
    """The pages of an LMDB file, read without mapping it. Raises BadPages.

    Args:
        txn_id: the state of an open view, whose meta page must still exist. The default is the newest.

    Attributes:
        meta: the meta page of that state.
        stored_pages: the number of pages up to the end of the file.
    """

    def __init__(self, descriptor: int, txn_id: int | None = None) -> None:
        self._descriptor = descriptor
        head = self._read_at(0, META_END)
        first = Meta(head.ljust(META_END, b"\0"))
        if first.magic != MAGIC:
            raise BadPages("it is not a database of etcdpy")
        if len(head) < META_END:
            raise MissingPages(f"it has only {len(head)} bytes")
        self.page_bytes = first.page_bytes
        if not _PAGE_BYTES_MIN <= self.page_bytes <= _PAGE_BYTES_MAX:
            raise BadPages(f"a page cannot have {self.page_bytes} bytes")
        self.stored_pages = os.fstat(descriptor).st_size // self.page_bytes
        self._meta_pages = [self.read(0), self.read(1)]
        self._metas = [Meta(page) for page in self._meta_pages]
        even, odd = self._metas
        newest = odd if odd.txn_id > even.txn_id else even
        self.meta = newest if txn_id is None else self._metas[txn_id % 2]
        if txn_id is not None and self.meta.txn_id != txn_id:
            raise BadPages(f"its meta page has transaction {self.meta.txn_id} instead of {txn_id}")

    def check_metas(self) -> None:
        """Check that the two meta pages describe consecutive states of one file."""
        first = self._metas[0]
        for number, meta in enumerate(self._metas):
            is_valid = (meta.magic, meta.version, meta.page_bytes) == (MAGIC, first.version, self.page_bytes)
            if not is_valid or PAGE.unpack_from(self._meta_pages[number])[0] != number:
                raise BadPages(f"its meta page {number} cannot be read")
        even = first.txn_id
        odd = self._metas[1].txn_id
        if (even or odd) and (even % 2 or abs(even - odd) != 1):
            raise BadPages(f"its meta pages have the transactions {even} and {odd}")

    def check_length(self) -> None:
        """Check that the file is long enough to contain every page that is in use."""
        missing = self.meta.page_count - self.stored_pages
        if missing <= 0:
            return
        # Every free page is listed once.
        for numbers in self.free_lists():
            missing -= len(
                [number for number in numbers if self.stored_pages <= number < self.meta.page_count]
            )
        if missing > 0:
            raise self.truncated()

    def free_lists(self) -> Iterator[list[int]]:
        """Yield the free page numbers, in one list for each transaction that has freed some."""
        for _, value in self.rows(self.meta.free_root):
            count = int.from_bytes(value[: NUMBER.size], "little")
            if (1 + count) * NUMBER.size > len(value) or len(value) % NUMBER.size:
                raise BadPages("its list of free pages cannot be read")
            yield memoryview(value).cast("Q")[1 : 1 + count].tolist()

    def rows(self, root: int) -> Iterator[tuple[int, bytes]]:
        """Yield the flags and the value of each row of the main tree or the free list, unsorted."""
        waiting = [] if root == NO_PAGE else [root]
        visits = 0
        while waiting:
            visits += 1
            if visits > self.stored_pages:
                raise BadPages("its own pages form a cycle")
            number = waiting.pop()
            page = self.read(number)
            stored_number, _, flags, lower, _ = PAGE.unpack_from(page)
            if stored_number != number or flags not in (BRANCH, LEAF) or lower > self.page_bytes:
                raise BadPages(f"page {number} is not a part of a table")
            for place in range(PAGE.size, lower, 2):
                node = int.from_bytes(page[place : place + 2], "little")
                if node + NODE.size > self.page_bytes:
                    raise BadPages("a row is outside its page")
                if flags == BRANCH:
                    waiting.append(read_child(page, node)[0])
                    continue
                low, high, more, key_bytes = NODE.unpack_from(page, node)
                start = node + NODE.size + key_bytes
                size = low | high << 16
                value = page[start : start + size]
                if more & IN_OVERFLOW:
                    first = int.from_bytes(page[start : start + NUMBER.size], "little")
                    value = self.read(first, PAGE.size + size)[PAGE.size :]
                yield more, value

    def read(self, number: int, size: int = 0) -> bytes:
        """Read a whole page, or `size` bytes starting at that page."""
        size = size or self.page_bytes
        start = number * self.page_bytes
        is_inside = start + size <= self.stored_pages * self.page_bytes
        data = self._read_at(start, size) if is_inside else b""
        if len(data) < size:
            raise self.truncated()
        return data

    def _read_at(self, start: int, size: int) -> bytes:
        try:
            data = posix_files.pread(self._descriptor, size, start)
            # A read ends before an unreadable block, and only the next one fails.
            while len(data) < size and (
                more := posix_files.pread(self._descriptor, size - len(data), start + len(data))
            ):
                data += more
        except OSError as error:
            if is_unreadable(error):
                raise BadPages(
                    f"the disk cannot read {size} bytes at offset {start} ({error.strerror})"
                ) from error
            raise
        return data

    def truncated(self) -> Exception:
        return MissingPages(f"it ends after {os.fstat(self._descriptor).st_size} bytes, before its last page")
