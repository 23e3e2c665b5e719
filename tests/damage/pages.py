"""Parses an LMDB file without LMDB, so that tests can aim at its live bytes and read damaged files safely."""

import struct
from collections import defaultdict
from dataclasses import dataclass

from etcdpy.storage.backend.page_format import BRANCH, IN_OVERFLOW, LEAF, NO_PAGE, NODE, OVERFLOW, PAGE

# The names of LMDB's own pages. They contain a dot, which the name of a table does not.
META_PAGE, MAIN, FREE_LIST = "lmdb.meta", "lmdb.main", "lmdb.free"
BRANCHES, OVERFLOWS = "lmdb.branch", "lmdb.overflow"

_TABLE = struct.Struct("=IHHQQQQQ")  # page size or padding, flags, depth, four counts, root
_META = struct.Struct(
    "=IIQQ48s48sQQ"
)  # magic, version, address, map size, two tables, last page, transaction
_IS_TABLE = 2


class Unsound(Exception):
    """The pages do not form a database."""


class Misnumbered(Unsound):
    """A free page is in use, or listed twice. No read depends on that."""


@dataclass(frozen=True)
class Page:
    """A page that is in use, and the offsets in the file of its bytes that have a meaning."""

    number: int
    live: list[range]


class Image:
    """The newest state in the bytes of an LMDB file. Raises Unsound.

    Attributes:
        tables: the rows of each table, and of `MAIN` and `FREE_LIST`.
        pages: the leaves of each table, and LMDB's own pages.
        free: the numbers of the free pages.
    """

    def __init__(self, data: bytes) -> None:
        self.data = data
        self.tables: dict[str, dict[bytes, bytes]] = {}
        self.pages: dict[str, list[Page]] = defaultdict(list)
        self._used = {0, 1}
        try:
            self._parse()
        except (struct.error, ValueError, TypeError, IndexError) as error:
            raise Unsound(repr(error)) from error

    def content(self, number: int) -> bytes:
        return self.data[number * self.page_bytes : (number + 1) * self.page_bytes]

    def _parse(self) -> None:
        self.page_bytes = _TABLE.unpack(_META.unpack_from(self.data, PAGE.size)[4])[0]
        metas = [_META.unpack_from(self.content(number), PAGE.size) for number in (0, 1)]
        _require(all(meta[:2] == (0xBEEFC0DE, 1) for meta in metas), "a meta page has no magic number")
        newest = int(metas[1][-1] > metas[0][-1])
        *_, free_list, main, last_page, self.transaction = metas[newest]
        start = newest * self.page_bytes
        self.pages[META_PAGE].append(Page(newest, [range(start, start + PAGE.size + _META.size)]))
        self._read_table(FREE_LIST, free_list)
        self._read_table(MAIN, main)
        lists = [memoryview(value).cast("Q") for value in self.tables[FREE_LIST].values()]
        self.free = sorted(number for numbers in lists for number in numbers[1 : 1 + numbers[0]])
        numbers = sorted([*self._used, *self.free])
        if len(numbers) != len(set(numbers)):
            raise Misnumbered("a free page is in use, or listed twice")
        _require(numbers[-1] <= last_page, "a page is past the last one")

    def _read_table(self, name: str, descriptor: bytes) -> None:
        self.tables[name] = {}
        if (root := _TABLE.unpack(descriptor)[-1]) != NO_PAGE:
            self._read_tree(name, root, b"", None)

    def _read_tree(self, name: str, number: int, low: bytes, high: bytes | None) -> None:
        """Read the rows below a page, whose keys must be in [low, high)."""
        start = self._claim(number, 1)
        _, _, flags, lower, _ = PAGE.unpack_from(self.data, start)
        _require(flags & 0x6F in (BRANCH, LEAF), f"page {number} of {name} has the flags {flags}")
        live = [range(start, start + lower)]
        self.pages[BRANCHES if flags & BRANCH else name].append(Page(number, live))
        keys, children = [], []
        for offset in memoryview(self.data[start + PAGE.size : start + lower]).cast("H"):
            size_low, size_high, more, key_bytes = NODE.unpack_from(self.data, start + offset)
            size, end = size_low | size_high << 16, start + offset + NODE.size + key_bytes
            key = self.data[end - key_bytes : end]
            keys.append(key[::-1] if name == FREE_LIST else key)  # little-endian numbers
            if flags & BRANCH:
                children.append(size | more << 32)
            else:
                end += self._read_row(name, key, end, size, more)
            live.append(range(start + offset, end))
        _require(bool(keys), f"page {number} of {name} is empty")
        bounds = [low, *keys[1:]] if children else keys
        is_inside = low <= bounds[0] and (high is None or bounds[-1] < high)
        _require(is_inside and bounds == sorted(set(bounds)), f"page {number} of {name} is out of order")
        for child, first, after in zip(children, bounds, [*bounds[1:], high], strict=False):
            self._read_tree(name, child, first, after)

    def _read_row(self, name: str, key: bytes, start: int, size: int, flags: int) -> int:
        """Read a value, and return the number of bytes that it takes in its leaf."""
        in_leaf = size
        if flags & IN_OVERFLOW:
            (first,), in_leaf = struct.unpack_from("=Q", self.data, start), 8
            _, _, kind, count, _ = PAGE.unpack_from(self.content(first))
            _require(bool(kind & OVERFLOW), f"page {first} of {name} is not an overflow page")
            start = self._claim(first, count) + PAGE.size
            for begin in range(start - PAGE.size, start + size, self.page_bytes):
                live = range(begin, min(begin + self.page_bytes, start + size))
                self.pages[OVERFLOWS].append(Page(begin // self.page_bytes, [live]))
        self.tables[name][key] = value = self.data[start : start + size]
        if name == MAIN and flags & _IS_TABLE:
            self._read_table(key.decode(), value)
        return in_leaf

    def _claim(self, number: int, count: int) -> int:
        """Mark pages as used, and return the offset of the first."""
        if PAGE.unpack_from(self.content(number))[0] != number:
            raise Unsound(f"page {number} has another number")
        claimed = set(range(number, number + count))
        _require(not claimed & self._used, f"page {number} is used twice")
        self._used |= claimed
        return number * self.page_bytes


def _require(condition: bool, reason: str) -> None:
    if not condition:
        raise Unsound(reason)
