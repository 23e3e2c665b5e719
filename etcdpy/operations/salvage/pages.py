"""Reads the pages and trees of a damaged LMDB file, without LMDB and without a memory map.

Unlike `storage.backend.structure`, nothing here stops at damage: each function returns what it can read.
"""

import os
import re
from bisect import bisect_right
from collections.abc import Iterator
from contextlib import suppress
from typing import Final, NamedTuple

from etcdpy.foundation.read_errors import is_unreadable
from etcdpy.foundation.systems.files import posix_files
from etcdpy.proto.wire.protobuf import read_field
from etcdpy.storage.backend.page_format import (
    BRANCH,
    IN_OVERFLOW,
    LEAF,
    NO_PAGE,
    NODE,
    NUMBER,
    OVERFLOW,
    OVERFLOW_PAGE,
    PAGE,
    node_offsets,
    read_child,
)

BLOCK_BYTES: Final = 4096
_PAGE_SIZES: Final = (4096, 8192, 16384, 32768, 65536)
_PROBED_PAGES: Final = 256
# A larger size is believed only if the header of the value's first page confirms it.
_UNCONFIRMED_BYTES_MAX: Final = 16 << 20
# The end of a node header and the start of its key, if the key is a revision.
_RECORD_NODE: Final = re.compile(rb"(?s)(?=.{4}[\x00\x01]\x00[\x11\x12]\x00.{8}_)")
_RECORD_TAGS: Final = b"\x0a\x10\x18\x20\x2a\x30"
# Sorts after every key that LMDB can store.
END: Final = b"\xff" * 512


def read_blocks(descriptor: int, size: int, offset: int) -> tuple[bytes, bool]:
    """Read a part of a file, with zeros for unreadable blocks. Also return whether all of it was read."""
    try:
        data = posix_files.pread(descriptor, size, offset)
        if len(data) == size:
            return data, True
    except OSError as error:  # the other blocks may be readable
        if not is_unreadable(error):
            raise
    blocks = []
    for start in range(offset - offset % BLOCK_BYTES, offset + size, BLOCK_BYTES):
        try:
            block = posix_files.pread(descriptor, BLOCK_BYTES, start)
        except OSError as error:
            if not is_unreadable(error):
                raise
            block = b""
        blocks.append(block.ljust(BLOCK_BYTES, b"\0"))
    return b"".join(blocks)[offset % BLOCK_BYTES :][:size], False


class Node(NamedTuple):
    """A row of a leaf. `offset` is that of the value in the file.

    Attributes:
        is_sound: whether its pages and its place in the tree show no damage.
    """

    key: bytes
    value: bytes
    offset: int
    is_sound: bool


class Leaf(NamedTuple):
    """A page that a tree leads to, with its range of keys. It has no nodes if it is unreadable."""

    number: int
    low: bytes
    high: bytes
    nodes: list[Node]
    is_sound: bool


class Gaps:
    """The ranges of keys in which a table may lack rows."""

    def __init__(self) -> None:
        self.ranges: list[tuple[bytes, bytes]] = []

    def __bool__(self) -> bool:
        return bool(self.ranges)

    def __contains__(self, key: bytes) -> bool:
        place = bisect_right(self.ranges, (key, END + b"\0"))
        return place > 0 and (key < self.ranges[place - 1][1] or self.ranges[place - 1][1] == END)

    def add(self, low: bytes = b"", high: bytes = END) -> None:
        """Add a range. Ranges arrive in order; one that does not is merged with all that it precedes."""
        low, high = sorted((low, high))
        while self.ranges and self.ranges[-1][1] >= low:
            earlier_low, earlier_high = self.ranges.pop()
            low = min(low, earlier_low)
            high = max(high, earlier_high)
        self.ranges.append((low, high))


class Pages:
    """The pages of one file."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self.size_bytes = os.fstat(descriptor).st_size
        self.page_bytes = max(_PAGE_SIZES, key=self._count_numbered)
        self.count = -(-self.size_bytes // self.page_bytes)

    def _count_numbered(self, page_bytes: int) -> int:
        """Count the pages that start with their own number. The size in the meta pages may be damaged."""
        pages = self.size_bytes // page_bytes
        numbers = range(1, pages, 1 + pages // _PROBED_PAGES)
        found = sum(self.read(number * page_bytes, NUMBER.size) == NUMBER.pack(number) for number in numbers)
        return found * _PROBED_PAGES // max(len(numbers), 1)

    def read(self, offset: int, size: int) -> bytes:
        return read_blocks(self._descriptor, size, offset)[0]

    def page(self, number: int) -> bytes:
        """Return a page. It has only zeros if it is unreadable or past the end of the file."""
        if number >= self.count:
            return bytes(self.page_bytes)
        return self.read(number * self.page_bytes, self.page_bytes)

    def leaf(self, number: int) -> list[Node]:
        """Return the rows of a page if it is a leaf."""
        page = self.page(number)
        stored_number, _, flags, _, _ = PAGE.unpack_from(page)
        return self._nodes(number, page)[0] if (stored_number, flags) == (number, LEAF) else []

    def carve_records(self, number: int) -> list[Node]:
        """Return whatever looks like a record in a page, without using its header or its offsets."""
        page = self.page(number)
        nodes = (self._node(number, page, found.start()) for found in _RECORD_NODE.finditer(page))
        return [node._replace(is_sound=False) for node in nodes if node is not None]

    def begins_value(self, number: int) -> bool:
        """Return whether a page is the first of a large value."""
        stored_number, _, flags, _, _ = PAGE.unpack(self.read(number * self.page_bytes, PAGE.size))
        return (stored_number, flags) == (number, OVERFLOW)

    def carve_large_record(self, number: int) -> list[Node]:
        """Return the record that begins in a page, with and without a last field that may be its lease.

        Only its leaf has the length and the revision, so the nodes have no key.
        """
        pages = OVERFLOW_PAGE.unpack_from(self.page(number))[3]
        offset = number * self.page_bytes + PAGE.size
        data = self.read(offset, min(pages * self.page_bytes, _UNCONFIRMED_BYTES_MAX))
        nodes = []
        end = 0
        with suppress(ValueError, IndexError):
            for tag in _RECORD_TAGS:
                if data[end] == tag:
                    end = read_field(data, end, len(data))[2]
                    nodes.append(Node(b"", data[:end], offset, False))
        return nodes[-2:]

    def walk(self, root: int, *, is_ordered: bool = True) -> Iterator[Leaf]:
        """Yield the leaves of a tree in order, and an unsound leaf for each part that cannot be reached."""
        is_visited = bytearray(self.count)
        pending = [] if root == NO_PAGE else [(root, b"", END)]
        while pending:
            number, low, high = pending.pop()
            if not 2 <= number < self.count or is_visited[number]:
                yield Leaf(NO_PAGE, low, high, [], False)
                continue
            is_visited[number] = 1
            page = self.page(number)
            stored_number, _, flags, _, _ = PAGE.unpack_from(page)
            if flags == BRANCH:
                pending += reversed(_children(page, low, high))
                continue
            nodes, is_whole = self._nodes(number, page)
            if (stored_number, flags) != (number, LEAF):
                nodes = [node._replace(is_sound=False) for node in nodes]
            elif is_ordered:
                nodes = _check_order(nodes, low, high)
            yield Leaf(number, low, high, nodes, is_whole and all(node.is_sound for node in nodes))

    def _nodes(self, number: int, page: bytes) -> tuple[list[Node], bool]:
        """Return the readable rows of a leaf, and whether these are all."""
        offsets = node_offsets(page)
        nodes = [node for offset in offsets if (node := self._node(number, page, offset)) is not None]
        return nodes, 0 < len(nodes) == len(offsets)

    def _node(self, number: int, page: bytes, offset: int) -> Node | None:
        if not PAGE.size < offset <= len(page) - NODE.size:
            return None
        size_low, size_high, flags, key_bytes = NODE.unpack_from(page, offset)
        size = size_low | size_high << 16
        start = offset + NODE.size + key_bytes
        key = page[start - key_bytes : start]
        if not 0 < key_bytes < len(END):
            return None
        if start + size <= len(page) and flags != IN_OVERFLOW:
            return Node(key, page[start : start + size], number * self.page_bytes + start, True)
        if start + NUMBER.size > len(page):
            return None
        return self._large_node(key, NUMBER.unpack_from(page, start)[0], size)

    def _large_node(self, key: bytes, first: int, size: int) -> Node | None:
        offset = first * self.page_bytes + PAGE.size
        if offset + size > self.size_bytes:
            return None
        number, _, flags, pages = OVERFLOW_PAGE.unpack(self.read(offset - PAGE.size, PAGE.size))
        is_sound = (number, flags) == (first, OVERFLOW) and PAGE.size + size <= pages * self.page_bytes
        if not is_sound and size > _UNCONFIRMED_BYTES_MAX:
            return None
        value, is_read = read_blocks(self._descriptor, size, offset)
        return Node(key, value, offset, is_sound and is_read)


def _children(page: bytes, low: bytes, high: bytes) -> list[tuple[int, bytes, bytes]]:
    """Return the page number and the key range of each child of a branch page."""
    numbers = []
    bounds = []
    for offset in node_offsets(page):
        if PAGE.size < offset <= len(page) - NODE.size:
            number, start, end = read_child(page, offset)
            numbers.append(number)
            bounds.append(page[start:end])
    if not numbers:
        return [(NO_PAGE, low, high)]
    bounds = [low, *bounds[1:], high]
    if bounds != sorted(bounds):  # any of the keys may be the wrong one
        return [(number, low, high) for number in numbers]
    return list(zip(numbers, bounds, bounds[1:], strict=False))


def _check_order(nodes: list[Node], low: bytes, high: bytes) -> list[Node]:
    """Mark the rows that are outside the leaf's range, or out of order with a neighbour."""
    keys = [b"", *(node.key for node in nodes), END]
    return [
        node if before < node.key < after and low <= node.key < high else node._replace(is_sound=False)
        for before, node, after in zip(keys, nodes, keys[2:], strict=False)
    ]
