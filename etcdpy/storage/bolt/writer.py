"""Write bbolt files that etcd can open, as one stream of pages.

The records are sorted, so each tree is built bottom-up. Records arrive in lists, and the full pages of a list
are returned together. Only the first key and the id of each page are kept, for the parent branch. Memory use
is therefore one list plus one unfinished page per tree level, regardless of the size of the data.

The meta pages are at the start of the file, but their content is known only at the end. `write_file` seeks
back and writes them last. A stream cannot seek, so `measure` first computes the layout without encoding any
pages, and `stream_pages` then repeats the build and writes it. Both must read the same records, for example
from one database transaction.

Pages are filled to 90%, as bbolt does for sequential inserts, so that the first updates do not split them. As
in etcd's own files, no freelist is stored; bbolt scans for free pages when it opens the file, and finds none.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from struct import pack
from typing import TYPE_CHECKING, Final, NamedTuple

from etcdpy.storage.bolt.errors import KeyTooLong
from etcdpy.storage.bolt.page import (
    BRANCH,
    BRANCH_ELEMENT,
    BUCKET_FLAG,
    BUCKET_HEADER,
    ELEMENT_BYTES,
    HEADER,
    HEADER_BYTES,
    INLINE_ROOT,
    KEY_BYTES_MAX,
    LEAF,
    META_PAGES,
    NO_FREELIST,
    PAGE_BYTES,
    PAGE_BYTES_MIN,
    VALUE_BYTES_MAX,
    Meta,
    encode_meta,
)

if TYPE_CHECKING:
    from typing import BinaryIO

Row = tuple[bytes, bytes]
# A function that returns the sorted keys and values of a bucket. It may be called more than once.
Source = Callable[[], Iterable[Row]]
Buckets = Mapping[bytes, Source]

_TRANSACTION_ID: Final = 2  # the newer meta page is page 0, as in copies written by bbolt
_PAGE_BYTES_MAX: Final = 1 << 16  # keeps a page's element count far below the 16-bit limit
# When a branch is full, its newest child moves to the next branch, so every branch has two or more children.
_SPLIT_CHILDREN_MIN: Final = 3
# Minimum rows per leaf, as in bbolt. Two large values in one leaf waste less space than in two leaves.
_LEAF_ROWS_MIN: Final = 2
# The records of a `Source` are encoded in lists of about this size.
_LIST_BYTES: Final = 1 << 16


class DatabaseLayout(NamedTuple):
    """The result of a build, as stored in the meta pages: page id of the root, number of pages, page size."""

    root: int
    high_water: int
    page_bytes: int

    @property
    def size_bytes(self) -> int:
        return self.high_water * self.page_bytes

    def encode(self) -> bytes:
        """Encode the two meta pages that go at the start of the file."""
        newer = Meta(self.page_bytes, self.root, NO_FREELIST, self.high_water, _TRANSACTION_ID)
        return encode_meta(0, newer) + encode_meta(1, newer._replace(transaction_id=_TRANSACTION_ID - 1))


def write_file(file: BinaryIO, buckets: Buckets, *, page_bytes: int = PAGE_BYTES) -> DatabaseLayout:
    """Write a database to an empty, seekable file."""
    builder = DatabaseBuilder(page_bytes)
    file.seek(META_PAGES * page_bytes)
    file.writelines(_build(builder, buckets))
    file.seek(0)
    file.write(builder.layout.encode())
    return builder.layout


def measure(buckets: Buckets, *, page_bytes: int = PAGE_BYTES) -> DatabaseLayout:
    """Return the layout that a database with these records will have.

    Reads all records but encodes no pages.
    """
    builder = DatabaseBuilder(page_bytes, encode=False)
    for _ in _build(builder, buckets):
        pass
    return builder.layout


def stream_pages(buckets: Buckets, layout: DatabaseLayout) -> Iterator[bytes]:
    """Yield the bytes of a database in file order.

    `layout` is the result of `measure` for the same records.
    """
    yield layout.encode()
    builder = DatabaseBuilder(layout.page_bytes)
    yield from _build(builder, buckets)
    assert builder.layout == layout, f"measured {layout}, but wrote {builder.layout}"


def _build(builder: DatabaseBuilder, buckets: Buckets) -> Iterator[bytes]:
    for name in sorted(buckets):
        rows: list[Row] = []
        size = 0
        for row in buckets[name]():
            rows.append(row)
            size += ELEMENT_BYTES + len(row[1])
            if size >= _LIST_BYTES:
                yield builder.add(rows)
                rows = []
                size = 0
        yield builder.add(rows) + builder.end_bucket(name)
    yield builder.finish()


class DatabaseBuilder:
    """Builds a database incrementally, one bucket at a time, with the buckets in any order.

    Each method returns the pages that it has completed, which go into the file in that order after the meta
    pages. The result does not depend on how the records are split into lists. With `encode=False`, pages are
    only counted.
    """

    def __init__(self, page_bytes: int = PAGE_BYTES, *, encode: bool = True) -> None:
        assert PAGE_BYTES_MIN <= page_bytes <= _PAGE_BYTES_MAX, f"invalid page size {page_bytes}"
        assert page_bytes & (page_bytes - 1) == 0, f"invalid page size {page_bytes}"
        self._pages = _Pages(page_bytes, encode)
        self._tree = _Tree(self._pages, 0)
        self._buckets: list[Row] = []
        self._root = 0

    @property
    def layout(self) -> DatabaseLayout:
        assert self._root, "the build is not finished"
        return DatabaseLayout(self._root, self._pages.next_id, self._pages.page_bytes)

    @property
    def next_page(self) -> int:
        """The id of the page that is written next."""
        return self._pages.next_id

    def add(self, rows: list[Row]) -> bytes:
        """Add records to the current bucket. The keys have to be in ascending order."""
        self._tree.add(rows)
        return self._pages.take()

    def add_outlines(self, outlines: list[tuple[bytes, int]]) -> None:
        """Like `add`, but take the size of each value instead of the value. Requires `encode=False`."""
        assert not self._pages.encode, "pages cannot be encoded without the values"
        tree = self._tree
        for key, value_bytes in outlines:
            tree.reserve(key, value_bytes)

    def end_bucket(self, name: bytes) -> bytes:
        """Finish the current bucket under the given name, and start the next one."""
        self._buckets.append((name, self._tree.finish_bucket()))
        self._tree = _Tree(self._pages, 0)
        return self._pages.take()

    def fork(self, *, encode: bool) -> DatabaseBuilder:
        """Return a new builder that continues after the finished buckets. Call this between buckets."""
        other = DatabaseBuilder(self._pages.page_bytes, encode=encode)
        other._pages.next_id = self._pages.next_id
        other._buckets = list(self._buckets)
        return other

    def finish(self) -> bytes:
        """Finish the database by writing the root bucket."""
        root = _Tree(self._pages, BUCKET_FLAG)
        root.add(sorted(self._buckets))
        self._root = root.finish()
        return self._pages.take()


class _Pages:
    """Assigns page ids, and collects the encoded pages in file order."""

    def __init__(self, page_bytes: int, encode: bool) -> None:
        self.page_bytes = page_bytes
        self.encode = encode
        self.next_id = META_PAGES
        self._parts: list[bytes] = []
        self._zeros = bytes(page_bytes)

    def take(self) -> bytes:
        parts, self._parts = self._parts, []
        return b"".join(parts)

    def write(self, flags: int, count: int, content_bytes: int, content: list[bytes]) -> int:
        """Add a page with `count` elements and the overflow pages that it needs. Return its id."""
        page_id = self.next_id
        used_bytes = HEADER_BYTES + content_bytes
        overflow = (used_bytes - 1) // self.page_bytes
        self.next_id = page_id + overflow + 1
        if self.encode:
            parts = self._parts
            parts.append(HEADER.pack(page_id, flags, count, overflow))
            parts.extend(content)
            parts.append(self._zeros[: -used_bytes % self.page_bytes])
        return page_id


class _Tree:
    """A tree under construction: the unfinished leaf and one unfinished branch for each level above it."""

    def __init__(self, pages: _Pages, flags: int) -> None:
        self._pages = pages
        self._flags = flags
        self._fill_bytes = pages.page_bytes * 9 // 10 - HEADER_BYTES
        self._levels: list[_Branch] = []
        self._last_key = b""  # of the encoded leaves
        # The unfinished leaf. Its keys and values alternate in `_content`, if pages are encoded.
        self._first_key = b""
        self._count = 0
        self._content_bytes = 0
        self._content: list[bytes] = []

    def add(self, rows: list[Row]) -> None:
        """Add records, and write every leaf except the last, which may still grow."""
        for key, value in rows:
            self.reserve(key, len(value))
            if self._pages.encode:
                self._content.append(key)
                self._content.append(value)

    def reserve(self, key: bytes, value_bytes: int) -> None:
        """Count a record in the unfinished leaf. If that leaf is full, write it first."""
        needed = ELEMENT_BYTES + len(key) + value_bytes
        if self._content_bytes + needed > self._fill_bytes and self._count >= _LEAF_ROWS_MIN:
            self._finish_leaf()
        if not self._count:
            self._first_key = key
        self._count += 1
        self._content_bytes += needed

    def finish_bucket(self) -> bytes:
        """Finish the tree. Return the value to store in the root bucket: a page id or an inline bucket."""
        if self._levels or HEADER_BYTES + self._content_bytes > self._pages.page_bytes // 4:
            return BUCKET_HEADER.pack(self.finish(), 0)
        content = self._encode_leaf() if self._pages.encode else [bytes(self._content_bytes)]
        return b"".join([BUCKET_HEADER.pack(INLINE_ROOT, 0), HEADER.pack(0, LEAF, self._count, 0), *content])

    def finish(self) -> int:
        """Write the unfinished pages and return the page id of the root."""
        self._finish_leaf()
        height = 0
        while height < len(self._levels) - 1 or len(self._levels[height].children) > 1:
            self._finish_branch(height)
            height += 1
        return self._levels[height].children[0][1]

    def _finish_leaf(self) -> None:
        content = self._encode_leaf() if self._pages.encode else []
        page_id = self._pages.write(LEAF, self._count, self._content_bytes, content)
        self._add_child(0, self._first_key, page_id)
        self._count = 0
        self._content_bytes = 0

    def _encode_leaf(self) -> list[bytes]:
        """Return the unfinished leaf's element table, followed by its keys and values."""
        assert self._content_bytes <= VALUE_BYTES_MAX, f"{self._content_bytes} bytes in one leaf"
        content, self._content = self._content, []
        table = [self._flags] * (4 * self._count)
        distance = self._count * ELEMENT_BYTES  # from an element to its key
        for place in range(self._count):
            key = content[2 * place]
            value = content[2 * place + 1]
            assert key > self._last_key, f"the key after {self._last_key!r} is empty or out of order"
            if len(key) > KEY_BYTES_MAX:
                raise KeyTooLong(
                    f"the name {key[:20].decode(errors='replace')!r}... has {len(key)} bytes, and etcd's "
                    f"format allows {KEY_BYTES_MAX}: delete the user or role with that name"
                )
            self._last_key = key
            table[4 * place + 1] = distance
            table[4 * place + 2] = len(key)
            table[4 * place + 3] = len(value)
            distance += len(key) + len(value) - ELEMENT_BYTES
        content.insert(0, pack(f"<{len(table)}I", *table))
        return content

    def _add_child(self, height: int, key: bytes, page_id: int) -> None:
        if height == len(self._levels):
            self._levels.append(_Branch())
        level = self._levels[height]
        needed = ELEMENT_BYTES + len(key)
        if level.content_bytes + needed > self._fill_bytes and len(level.children) >= _SPLIT_CHILDREN_MIN:
            newest = level.pop()
            self._finish_branch(height)
            level.push(*newest)
        level.push(key, page_id)

    def _finish_branch(self, height: int) -> None:
        level = self._levels[height]
        content = _encode_branch(level.children) if self._pages.encode else []
        page_id = self._pages.write(BRANCH, len(level.children), level.content_bytes, content)
        first_key = level.children[0][0]
        level.clear()
        self._add_child(height + 1, first_key, page_id)


class _Branch:
    """The unfinished branch page of one level: first key and page id of each child."""

    def __init__(self) -> None:
        self.children: list[tuple[bytes, int]] = []
        self.content_bytes = 0

    def push(self, key: bytes, page_id: int) -> None:
        self.children.append((key, page_id))
        self.content_bytes += ELEMENT_BYTES + len(key)

    def pop(self) -> tuple[bytes, int]:
        child = self.children.pop()
        self.content_bytes -= ELEMENT_BYTES + len(child[0])
        return child

    def clear(self) -> None:
        self.children = []
        self.content_bytes = 0


def _encode_branch(children: list[tuple[bytes, int]]) -> list[bytes]:
    parts = []
    distance = len(children) * ELEMENT_BYTES
    for key, child in children:
        parts.append(BRANCH_ELEMENT.pack(distance, len(key), child))
        distance += len(key) - ELEMENT_BYTES
    return parts + [key for key, _ in children]
