"""Read bbolt files: snapshots, databases received from other members, and etcd's data directories.

The content is untrusted. The reader checks every reference before following it, visits each page at most once
and requires ascending keys. Reading therefore always terminates, and never yields more records than fit in
the file. Damage raises `CorruptFile`. The file is memory-mapped, so memory use stays small. Nested buckets
are not supported, because etcd has none.
"""

import mmap
from collections import deque
from itertools import chain
from typing import TYPE_CHECKING, Final

from etcdpy.foundation.systems.files import map_file, release_pages
from etcdpy.storage.bolt.errors import CorruptFile, NoSuchBucket, TruncatedFile
from etcdpy.storage.bolt.page import (
    BRANCH,
    BRANCH_ELEMENT,
    BUCKET_FLAG,
    BUCKET_HEADER,
    ELEMENT_BYTES,
    FREELIST,
    HEADER,
    HEADER_BYTES,
    INLINE_ROOT,
    KEY_BYTES_MAX,
    LEAF,
    LEAF_ELEMENT,
    META_BYTES,
    META_PAGES,
    NO_FREELIST,
    PAGE_BYTES_MAX,
    PAGE_BYTES_MIN,
    Meta,
    decode_meta,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

# This count in a freelist header means that the real count is in the first 8 bytes after the header.
_IDS_COUNT_OVERFLOW: Final = 0xFFFF
_PAGE_ID_BYTES: Final = 8
_REPORT_BYTES: Final = 1 << 20
# Mapped pages count as the process's memory once they were read, so `releases_pages` unmaps them. That call
# visits the whole map, and making it for each page would take quadratic time. So it waits for at least this
# many pages, and one pass over the file makes at most about `_RELEASES_MAX` calls.
_RELEASED_PAGES_MIN: Final = 512
_RELEASES_MAX: Final = 256


Row = tuple[bytes, bytes]


class _Node:
    """Position and header of a tree page or an inline bucket.

    Its keys must lie in the range [low, high).
    """

    __slots__ = ("elements", "end", "flags", "high", "low", "offset")

    def __init__(
        self, offset: int, end: int, flags: int, elements: int, low: bytes, high: bytes | None
    ) -> None:
        self.offset = offset
        self.end = end
        self.flags = flags
        self.elements = elements
        self.low = low
        self.high = high


class BoltFile:
    """An open bbolt file, usable as a context manager. `check_pages` verifies its structure.

    Attributes:
        releases_pages: unmap pages after reading them, so that resident memory does not grow with the file.
    """

    def __init__(self, data: bytes | mmap.mmap) -> None:
        self.releases_pages = False
        self._mapped_pages = 0
        self._data = data
        self.meta = _choose_meta(data)
        self._roots: dict[bytes, tuple[int, int]] | None = None

    @classmethod
    def open(cls, path: Path) -> BoltFile:
        """Map a file into memory. Raises CorruptFile if it is not a bbolt database."""
        with path.open("rb") as file:
            return cls.map(file.fileno(), str(path))

    @classmethod
    def map(cls, descriptor: int, name: str) -> BoltFile:
        """Like `open`, but take a file descriptor, which may be closed afterwards."""
        try:
            data = map_file(descriptor, is_writable=False)
        except OSError as refusal:
            raise OSError(refusal.errno, f"cannot map it into memory ({refusal.strerror})", name) from refusal
        except ValueError as error:  # an empty file cannot be mapped
            raise CorruptFile(f"{name}: {error}") from error
        try:
            return cls(data)
        except CorruptFile:
            data.close()
            raise

    def close(self) -> None:
        if isinstance(self._data, mmap.mmap):
            self._data.close()

    def __enter__(self) -> BoltFile:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.close()

    @property
    def size_bytes(self) -> int:
        """Size of the database. The file may be larger."""
        return self.meta.high_water * self.meta.page_bytes

    def buckets(self) -> list[bytes]:
        """Return the names of all buckets in ascending order."""
        return list(self._find_roots())

    def items(self, bucket: bytes, on_leaf: Callable[[int, int], None] | None = None) -> Iterator[Row]:
        """Yield the keys and values of a bucket in ascending order. Raises NoSuchBucket and CorruptFile.

        Args:
            on_leaf: called with the start and end offset of each leaf once the iteration is done reading it.
        """
        roots = self._find_roots()
        if bucket not in roots:
            raise NoSuchBucket(bucket)
        visited = _VisitedPages(self.meta.high_water)
        return chain.from_iterable(self._walk_rows(self._root_node(roots[bucket], visited), visited, on_leaf))

    def arriving_leaves(self, page_id: int, wait: Callable[[int], int]) -> Iterator[list[Row]]:
        """Yield each leaf's rows in file order, from `page_id` up to the root bucket.

        This ignores branch pages, so it can read the last bucket of a `DatabaseBuilder` while the file is
        still being received.

        Args:
            wait: blocks until at least the given number of bytes has arrived, and returns the actual number.
        """
        page_bytes = self.meta.page_bytes
        visited = _VisitedPages(self.meta.high_water)
        arrived = 0
        previous = b""
        while page_id < self.meta.high_water:
            if arrived < (page_id + 1) * page_bytes:
                arrived = wait((page_id + 1) * page_bytes)
            node = self._node(page_id, visited)
            if arrived < node.end:
                arrived = wait(node.end)
            if node.flags == LEAF and node.elements:
                if LEAF_ELEMENT.unpack_from(self._data, node.offset + HEADER_BYTES)[0] == BUCKET_FLAG:
                    return
                rows = self._read_leaf(node, previous, 0)
                previous = rows[-1][0]
                yield rows
            page_id = node.end // page_bytes

    def check_pages(self, on_read: Callable[[int], None] | None = None) -> dict[bytes, int]:
        """Check that every page is either used once or free. Return the number of records in each bucket.

        Args:
            on_read: called with the number of bytes that were checked since its last call.
        """
        unreported = 0
        visited = _VisitedPages(self.meta.high_water)
        deque(self._walk_leaves(self._node(self.meta.root, visited), visited), maxlen=0)
        counts: dict[bytes, int] = {}
        for name, root in self._find_roots().items():
            count = 0
            for leaf in self._walk_leaves(self._root_node(root, visited), visited):
                count += leaf.elements
                unreported += leaf.end - leaf.offset
                if on_read is not None and unreported >= _REPORT_BYTES:
                    on_read(unreported)
                    unreported = 0
            counts[name] = count
        if self.meta.freelist != NO_FREELIST:
            self._check_freelist(visited)
        return counts

    def _find_roots(self) -> dict[bytes, tuple[int, int]]:
        """Locate each bucket's root: (page id, 0), or (start, end) offsets for an inline bucket."""
        if self._roots is None:
            roots: dict[bytes, tuple[int, int]] = {}
            visited = _VisitedPages(self.meta.high_water)
            previous = b""
            for leaf in self._walk_leaves(self._node(self.meta.root, visited), visited):
                position = leaf.offset + HEADER_BYTES
                for name, value in self._read_leaf(leaf, previous, BUCKET_FLAG):
                    if len(value) < BUCKET_HEADER.size:
                        raise CorruptFile(f"{name!r} in the root is not a bucket")
                    root, _ = BUCKET_HEADER.unpack_from(value)
                    if root != INLINE_ROOT and len(value) != BUCKET_HEADER.size:
                        raise CorruptFile(f"bucket {name!r} has a root page and {len(value)} bytes of value")
                    start = position + LEAF_ELEMENT.unpack_from(self._data, position)[1] + len(name)
                    inline = (start + BUCKET_HEADER.size, start + len(value))
                    roots[name] = inline if root == INLINE_ROOT else (root, 0)
                    previous = name
                    position += ELEMENT_BYTES
            self._roots = roots
        return self._roots

    def _root_node(self, root: tuple[int, int], visited: _VisitedPages) -> _Node:
        start, end = root
        return self._inline_node(start, end) if end else self._node(start, visited)

    def _walk_rows(
        self, root: _Node, visited: _VisitedPages, on_leaf: Callable[[int, int], None] | None
    ) -> Iterator[list[Row]]:
        """Yield the rows of each leaf below a node."""
        previous = b""
        for leaf in self._walk_leaves(root, visited):
            rows = self._read_leaf(leaf, previous, 0)
            if on_leaf is not None:
                on_leaf(leaf.offset, leaf.end)
            if rows:
                previous = rows[-1][0]
                yield rows

    def _walk_leaves(self, root: _Node, visited: _VisitedPages) -> Iterator[_Node]:
        """Yield the leaves below a node, in key order."""
        pending = [root]
        while pending:
            node = pending.pop()
            if self.releases_pages:
                self._release_pages(node)
            if node.flags == BRANCH:
                pending += self._children(node, visited)
            else:
                yield node

    def _release_pages(self, node: _Node) -> None:
        self._mapped_pages += (node.end - node.offset) // self.meta.page_bytes
        pages_max = max(_RELEASED_PAGES_MIN, self.meta.high_water // _RELEASES_MAX)
        if self._mapped_pages >= pages_max and isinstance(self._data, mmap.mmap):
            release_pages(self._data)
            self._mapped_pages = 0

    def _read_leaf(self, leaf: _Node, previous: bytes, expected_flags: int) -> list[Row]:
        """Return the rows of a leaf, checking that their keys sort after `previous`."""
        page = self._data[leaf.offset : leaf.end]
        rows: list[Row] = []
        position = HEADER_BYTES
        free_from = position + leaf.elements * ELEMENT_BYTES
        elements: Iterator[tuple[int, int, int, int]] = LEAF_ELEMENT.iter_unpack(page[position:free_from])
        for flags, distance, key_bytes, value_bytes in elements:
            start = position + distance
            middle = start + key_bytes
            end = middle + value_bytes
            if start < free_from or end > len(page) or key_bytes > KEY_BYTES_MAX:
                raise CorruptFile(
                    f"element at byte {leaf.offset + position} overlaps another one or exceeds its page"
                )
            key = page[start:middle]
            if key <= previous or (not rows and key < leaf.low):
                raise CorruptFile(f"element at byte {leaf.offset + position} violates the order of keys")
            if flags != expected_flags:
                if expected_flags:
                    raise CorruptFile(f"{key!r} in the root is not a bucket")
                raise CorruptFile(f"key {key[:40]!r} is a bucket inside a bucket")
            rows.append((key, page[middle:end]))
            free_from = end
            previous = key
            position += ELEMENT_BYTES
        if leaf.high is not None and previous >= leaf.high:
            raise CorruptFile(f"key {previous[:40]!r} is outside the range of its branch")
        return rows

    def _children(self, branch: _Node, visited: _VisitedPages) -> list[_Node]:
        """Return the children of a branch in reverse order."""
        keys: list[bytes] = []
        pages: list[int] = []
        position = branch.offset + HEADER_BYTES
        table = self._data[position : position + branch.elements * ELEMENT_BYTES]
        free_from = position + len(table)
        for distance, key_bytes, page_id in BRANCH_ELEMENT.iter_unpack(table):
            start = position + distance
            end = start + key_bytes
            if start < free_from or end > branch.end or key_bytes > KEY_BYTES_MAX:
                raise CorruptFile(
                    f"branch element at byte {position} overlaps another one or exceeds its page"
                )
            key = self._data[start:end]
            if keys and key <= keys[-1]:
                raise CorruptFile(f"branch element at byte {position} violates the order of keys")
            free_from = end
            keys.append(key)
            pages.append(page_id)
            position += ELEMENT_BYTES
        highs = [*keys[1:], branch.high]
        children = [
            self._node(page_id, visited, low, high)
            for page_id, low, high in zip(pages, keys, highs, strict=True)
        ]
        children.reverse()
        return children

    def _node(
        self, page_id: int, visited: _VisitedPages, low: bytes = b"", high: bytes | None = None
    ) -> _Node:
        """Return the node for a tree page. Raises CorruptFile if it is invalid or already visited."""
        page_bytes = self.meta.page_bytes
        if not META_PAGES <= page_id < self.meta.high_water:
            raise CorruptFile(f"reference to page {page_id} of {self.meta.high_water}")
        offset = page_id * page_bytes
        own_id, flags, count, overflow = HEADER.unpack_from(self._data, offset)
        if own_id != page_id or flags not in (BRANCH, LEAF):
            raise CorruptFile(f"the header of page {page_id} has id {own_id} and flags {flags:#x}")
        visited.add(page_id, overflow + 1)
        end = offset + (overflow + 1) * page_bytes
        if offset + HEADER_BYTES + count * ELEMENT_BYTES > end or (flags == BRANCH and count == 0):
            raise CorruptFile(f"page {page_id} cannot have {count} elements")
        return _Node(offset, end, flags, count, low, high)

    def _inline_node(self, offset: int, end: int) -> _Node:
        if end - offset < HEADER_BYTES:
            raise CorruptFile(f"inline bucket of {end - offset} bytes at {offset}")
        _, flags, count, _ = HEADER.unpack_from(self._data, offset)
        if flags != LEAF or offset + HEADER_BYTES + count * ELEMENT_BYTES > end:
            raise CorruptFile(f"inline bucket at {offset} with flags {flags:#x} and {count} elements")
        return _Node(offset, end, flags, count, b"", None)

    def _check_freelist(self, visited: _VisitedPages) -> None:
        page_id = self.meta.freelist
        if not META_PAGES <= page_id < self.meta.high_water:
            raise CorruptFile(f"the freelist is on page {page_id} of {self.meta.high_water}")
        offset = page_id * self.meta.page_bytes
        own_id, flags, count, overflow = HEADER.unpack_from(self._data, offset)
        if own_id != page_id or flags != FREELIST:
            raise CorruptFile(f"page {page_id} is not a freelist: it has id {own_id} and flags {flags:#x}")
        visited.add(page_id, overflow + 1)
        start = offset + HEADER_BYTES
        if count == _IDS_COUNT_OVERFLOW:
            count = int.from_bytes(self._data[start : start + _PAGE_ID_BYTES], "little")
            start += _PAGE_ID_BYTES
        if start + count * _PAGE_ID_BYTES > offset + (overflow + 1) * self.meta.page_bytes:
            raise CorruptFile(f"a freelist of {count} pages does not fit on page {page_id}")
        for position in range(start, start + count * _PAGE_ID_BYTES, _PAGE_ID_BYTES):
            free = int.from_bytes(self._data[position : position + _PAGE_ID_BYTES], "little")
            if not META_PAGES <= free < self.meta.high_water:
                raise CorruptFile(
                    f"page {free} is in the freelist but the number of pages is {self.meta.high_water}"
                )
            visited.add(free, 1)
        lost = visited.first_unvisited()
        if lost is not None:
            raise CorruptFile(f"page {lost} is neither in use nor free")


class _VisitedPages:
    """The set of pages that have been read.

    A second reference to a page indicates corruption, and could cause an endless loop.
    """

    def __init__(self, high_water: int) -> None:
        self._visited = bytearray(high_water)

    def add(self, page_id: int, count: int) -> None:
        """Mark `count` pages as visited. Raises CorruptFile if any of them was visited before."""
        if page_id + count > len(self._visited):
            raise CorruptFile(
                f"page {page_id} has {count} pages but the file ends at page {len(self._visited)}"
            )
        for page in range(page_id, page_id + count):
            if self._visited[page]:
                raise CorruptFile(f"page {page_id} is referred to twice")
            self._visited[page] = 1

    def first_unvisited(self) -> int | None:
        page_id = self._visited.find(0, META_PAGES)
        return None if page_id < 0 else page_id


def _choose_meta(data: bytes | mmap.mmap) -> Meta:
    """Return the newest valid meta page.

    The second meta page starts one page into the file. If the first meta page is damaged, the page size is
    unknown, so all valid sizes are tried.
    """
    candidates = [decode_meta(data[:META_BYTES])]
    first = candidates[0]
    if first is not None:
        candidates.append(decode_meta(data[first.page_bytes : first.page_bytes + META_BYTES]))
    else:
        page_bytes = PAGE_BYTES_MIN
        while page_bytes <= PAGE_BYTES_MAX:
            second = decode_meta(data[page_bytes : page_bytes + META_BYTES])
            candidates.append(second if second is not None and second.page_bytes == page_bytes else None)
            page_bytes *= 2
    metas = [meta for meta in candidates if meta is not None]
    if not metas:
        raise CorruptFile("not a bbolt database: neither meta page is valid")
    meta = max(metas, key=lambda meta: meta.transaction_id)
    page_bytes = meta.page_bytes
    if page_bytes & (page_bytes - 1) or not PAGE_BYTES_MIN <= page_bytes <= PAGE_BYTES_MAX:
        raise CorruptFile(f"invalid page size {page_bytes}")
    if any(other.page_bytes != page_bytes for other in metas):
        raise CorruptFile("the meta pages have different page sizes")
    if meta.high_water * page_bytes > len(data):
        raise TruncatedFile(
            f"the database has {meta.high_water * page_bytes} bytes but the file only {len(data)}"
        )
    return meta
