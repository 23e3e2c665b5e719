"""The page format of bbolt files: constants and structures that the reader and the writer share.

A file is an array of pages. All integers are little-endian. Pages 0 and 1 are meta pages; the valid one with
the higher transaction id is current and refers to the root bucket. A bucket is a tree of branch and leaf
pages. The elements of the root bucket are the other buckets. A small bucket is stored inline: a single leaf
page inside the value of its element.
"""

from struct import Struct
from typing import Final, NamedTuple

PAGE_BYTES: Final = 4096
PAGE_BYTES_MIN: Final = 1 << 10
PAGE_BYTES_MAX: Final = 1 << 24
META_PAGES: Final = 2

# Page header: id, flags, number of elements, number of overflow pages that follow.
HEADER: Final = Struct("<QHHI")
HEADER_BYTES: Final = HEADER.size
BRANCH: Final = 1
LEAF: Final = 2
META: Final = 4
FREELIST: Final = 0x10

# Leaf element: flags, offset of the key from the element, size of the key, size of the value that follows it.
LEAF_ELEMENT: Final = Struct("<IIII")
# Branch element: offset of the key from the element, size of the key, page id of the child.
BRANCH_ELEMENT: Final = Struct("<IIQ")
ELEMENT_BYTES: Final = 16
BUCKET_FLAG: Final = 1
KEY_BYTES_MAX: Final = 32_768
VALUE_BYTES_MAX: Final = (1 << 31) - 2

# Value of a bucket's element: page id of its root (0: an inline leaf page follows), sequence number.
BUCKET_HEADER: Final = Struct("<QQ")
INLINE_ROOT: Final = 0

_MAGIC: Final = 0xED0CDAED
_VERSION: Final = 2
# Meta page: magic, version, page size, flags, root page, root sequence, freelist page, high-water mark,
# transaction id.
_META: Final = Struct("<IIIIQQQQQ")
_CHECKSUM: Final = Struct("<Q")
META_BYTES: Final = HEADER_BYTES + _META.size + _CHECKSUM.size
NO_FREELIST: Final = (1 << 64) - 1


class Meta(NamedTuple):
    """The content of a meta page. `high_water` is the first page id that has never been used."""

    page_bytes: int
    root: int
    freelist: int
    high_water: int
    transaction_id: int


def encode_meta(page_id: int, meta: Meta) -> bytes:
    """Return a complete meta page with its checksum."""
    body = _META.pack(
        _MAGIC,
        _VERSION,
        meta.page_bytes,
        0,
        meta.root,
        0,
        meta.freelist,
        meta.high_water,
        meta.transaction_id,
    )
    page = HEADER.pack(page_id, META, 0, 0) + body + _CHECKSUM.pack(_fnv_1a(body))
    return page.ljust(meta.page_bytes, b"\0")


def decode_meta(page: bytes) -> Meta | None:
    """Return the content of a meta page, or None if it is invalid."""
    if len(page) < META_BYTES:
        return None
    body = page[HEADER_BYTES : HEADER_BYTES + _META.size]
    magic, version, page_bytes, _, root, _, freelist, high_water, transaction_id = _META.unpack(body)
    if (magic, version) != (_MAGIC, _VERSION):
        return None
    if _CHECKSUM.unpack_from(page, HEADER_BYTES + _META.size)[0] != _fnv_1a(body):
        return None
    return Meta(page_bytes, root, freelist, high_water, transaction_id)


def is_database(page: bytes) -> bool:
    """Return whether a file that begins with these bytes is a bbolt database, possibly a damaged one."""
    return page[HEADER_BYTES : HEADER_BYTES + 4] == _MAGIC.to_bytes(4, "little")


def _fnv_1a(data: bytes) -> int:
    checksum = 0xCBF29CE484222325
    for byte in data:
        checksum = (checksum ^ byte) * 0x100000001B3 & 0xFFFFFFFFFFFFFFFF
    return checksum
