"""Check a database file for damage before LMDB maps it.

LMDB does not validate its file, and reading a page past the end of a truncated file kills the process with a
bus error. Comparing the file size with the last page number is not enough: pages that a transaction both
allocates and frees are never written, so a valid file may be shorter. Instead, every missing page must be on
the free list.
"""

import os
from collections.abc import Iterator
from pathlib import Path
from struct import Struct
from typing import Final

from etcdpy.storage.backend.errors import damaged

# Page header: page number, padding, flags, end of the offset array, start of the nodes. The array of node
# offsets follows the header. All numbers in the file are in native byte order.
PAGE: Final = Struct("=QHHHH")
BRANCH: Final = 1
LEAF: Final = 2
OVERFLOW: Final = 4
# Meta page: magic, version, address, map size; the free-page tree and the main tree, each with padding,
# flags, depth, four counts and root; last page, transaction id. The first padding field holds the page size.
_META: Final = Struct("=IIQQ" + 2 * "IHHQQQQQ" + "QQ")
_MAGIC: Final = Struct("=I").pack(0xBEEFC0DE)
NO_PAGE: Final = (1 << 64) - 1
_PAGE_BYTES_MIN: Final = 1 << 9
_PAGE_BYTES_MAX: Final = 1 << 16
# Node header: low and high half of the value size, flags, key size. In a branch page, the first three fields
# form the child's page number.
NODE: Final = Struct("=HHHH")
IN_OVERFLOW: Final = 1
_NUMBER: Final = Struct("=Q")


class BadPages(Exception):
    """The file's pages do not form a valid database. The message gives the reason."""


class MissingPages(BadPages):
    """The file ends before a page that is in use."""


def check_file(path: Path) -> None:
    """Reject a file that is not an LMDB database, or that is missing any page that is in use.

    Raises:
        BackendCorrupt: the file is damaged.
    """
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        PageFile(descriptor).check_length()
    except BadPages as error:
        raise damaged(path, str(error)) from error
    finally:
        os.close(descriptor)


class PageFile:
    """The pages of an LMDB file, read without mapping it. Raises BadPages."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        head = os.pread(descriptor, PAGE.size + _META.size, 0)
        if head[PAGE.size : PAGE.size + len(_MAGIC)] != _MAGIC:
            raise BadPages("it is not a database of etcdpy")
        if len(head) < PAGE.size + _META.size:
            raise MissingPages(f"it has only {len(head)} bytes")
        self.page_bytes: int = _META.unpack_from(head, PAGE.size)[4]
        if not _PAGE_BYTES_MIN <= self.page_bytes <= _PAGE_BYTES_MAX:
            raise BadPages(f"a page cannot have {self.page_bytes} bytes")
        self._pages = os.fstat(descriptor).st_size // self.page_bytes
        metas = [_META.unpack_from(self._read(number), PAGE.size) for number in (0, 1)]
        newest = max(metas, key=lambda meta: int(meta[21]))
        self._free_root, self._last_page = int(newest[11]), int(newest[20])
        self.main_rows, self.main_root = int(newest[18]), int(newest[19])

    def check_length(self) -> None:
        """Check that the file is long enough to contain every page that is in use."""
        free_root, last_page = self._free_root, self._last_page
        missing = last_page + 1 - self._pages
        if missing <= 0:
            return
        # Every free page is listed once.
        free = sum(1 for number in self._free_pages(free_root) if self._pages <= number <= last_page)
        if free < missing:
            raise self._truncated()

    def _free_pages(self, root: int) -> Iterator[int]:
        """Yield all free page numbers. Each value in the free-page tree is a list of page numbers."""
        waiting = [] if root == NO_PAGE else [root]
        visits = 0
        while waiting:
            visits += 1
            if visits > self._pages:
                raise BadPages("its list of free pages has a cycle")
            page = self._read(waiting.pop())
            _, _, flags, lower, _ = PAGE.unpack_from(page)
            if not flags & (BRANCH | LEAF) or lower > self.page_bytes:
                raise BadPages("its list of free pages cannot be read")
            for place in range(PAGE.size, lower, 2):
                node = int.from_bytes(page[place : place + 2], "little")
                low, high, more, key_bytes = NODE.unpack_from(page, node)
                if flags & BRANCH:
                    waiting.append(low | high << 16 | more << 32)
                    continue
                start = node + NODE.size + key_bytes
                value = page[start : start + (low | high << 16)]
                if more & IN_OVERFLOW:
                    (first,) = _NUMBER.unpack_from(page, start)
                    value = self._read(first, PAGE.size + (low | high << 16))[PAGE.size :]
                numbers = memoryview(value).cast("Q")
                yield from numbers[1 : 1 + numbers[0]].tolist()

    def _read(self, number: int, size: int = 0) -> bytes:
        """Read a whole page, or `size` bytes starting at that page."""
        size = size or self.page_bytes
        data = os.pread(self._descriptor, size, number * self.page_bytes) if number < self._pages else b""
        if len(data) < size:
            raise self._truncated()
        return data

    def _truncated(self) -> Exception:
        return MissingPages(f"it ends after {os.fstat(self._descriptor).st_size} bytes, before its last page")
