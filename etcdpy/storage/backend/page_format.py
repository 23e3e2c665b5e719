"""The layout of LMDB's pages, for the modules that read its file without LMDB.

All numbers are in native byte order. Nothing here judges a page, because the readers differ in that:
`file_check` and `structure` stop at the first damage, and a salvage takes what it can read.
"""

from struct import Struct
from typing import Final

# Page header: page number, padding, flags, end of the offset array, start of the nodes. The array of node
# offsets follows the header.
PAGE: Final = Struct("=QHHHH")
BRANCH: Final = 1
LEAF: Final = 2
OVERFLOW: Final = 4
OVERFLOW_PAGE: Final = Struct("=QHHI")  # page number, padding, flags, number of pages
NUMBER: Final = Struct("=Q")
NO_PAGE: Final = (1 << 64) - 1
# Node header: low and high half of the value size, flags, key size. In a branch page, the first three fields
# form the child's page number.
NODE: Final = Struct("=HHHH")
IN_OVERFLOW: Final = 1
IS_TABLE: Final = 2  # the flag of a row in the main tree that is a table descriptor
# Table descriptor: padding, flags, depth, three page counts, row count, root page.
TABLE: Final = Struct("=IHHQQQQQ")
MAGIC: Final = 0xBEEFC0DE
# Meta page: magic, version, address, map size, the descriptors of the free list and of the main tree, last
# page, transaction id. The first descriptor's padding holds the page size.
_META: Final = Struct("=IIQQ" + 2 * "IHHQQQQQ" + "QQ")
META_END: Final = PAGE.size + _META.size


class Meta:
    """The fields of a meta page, which has to have `META_END` bytes.

    Attributes:
        own_pages: the number of pages in the main tree and in the tree of the free list.
        page_count: the number of pages, including free pages after the end of the file.
    """

    def __init__(self, page: bytes) -> None:
        fields: tuple[int, ...] = _META.unpack_from(page, PAGE.size)
        self.magic = fields[0]
        self.version = fields[1]
        self.page_bytes = fields[4]
        self.free_rows = fields[10]
        self.free_root = fields[11]
        self.main_rows = fields[18]
        self.main_root = fields[19]
        self.own_pages = sum(fields[7:10]) + sum(fields[15:18])
        self.page_count = fields[20] + 1
        self.txn_id = fields[21]


def node_offsets(page: bytes) -> list[int]:
    """Return where the nodes of a branch or a leaf begin, as far as that array is inside the page."""
    lower: int = PAGE.unpack_from(page)[3]
    offsets: list[int] = memoryview(page)[PAGE.size : min(lower, len(page)) & ~1].cast("H").tolist()
    return offsets


def read_child(page: bytes, offset: int) -> tuple[int, int, int]:
    """Return a branch node's page number, and the start and the end of its key. Raises struct.error."""
    node: tuple[int, int, int, int] = NODE.unpack_from(page, offset)
    low, middle, high, key_bytes = node
    start: int = offset + NODE.size
    return low | middle << 16 | high << 32, start, start + key_bytes
