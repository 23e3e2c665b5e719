"""Distinguish a torn final write, which is removed, from corruption, which is an error.

A crash may interrupt the last write. That write was never acknowledged, so it can be removed. Corruption of
older records looks similar, but removing them would lose acknowledged requests. A crash can have only two
effects (see `files`): the file ends early, or whole sectors of the write are missing. A missing sector reads
as zeros, because segments are preallocated.

An invalid record therefore counts as torn only if the file ends inside it or one of its sectors is all zeros.
A corrupt record whose value has many zeros could pass that test, so two more conditions apply:

- The length field must agree with the record's header. Otherwise a corrupt length field that points past the
  end of the file would discard everything after it.
- No later append may follow, because that proves that the record was fsynced (see `later_append`).
"""

from etcdpy.storage.wal.files import SECTOR_BYTES
from etcdpy.storage.wal.later_append import has_later_append
from etcdpy.storage.wal.record import (
    FIELD_BYTES,
    FRAME_HEAD_BYTES_MAX,
    HEAD_BYTES_MAX,
    BadRecord,
    Content,
    read_head,
    read_length,
    read_sizes,
)


def is_torn(data: Content, offset: int, first_index: int = 0) -> bool:
    """Whether the bytes at `offset`, which are not a valid record, may be a torn last write.

    `first_index` is the index in the name of the segment.
    """
    head = data[offset : offset + FRAME_HEAD_BYTES_MAX]
    try:
        field = read_length(head, 0)
        if field == 0:
            sector_end = offset - offset % SECTOR_BYTES + SECTOR_BYTES
            return not any(data[offset:sector_end]) and not has_later_append(data, offset, 0, first_index)
        size, end = read_sizes(offset, field)
    except BadRecord:
        # A length field never spans two sectors, so it can be torn only if the file ends inside it.
        return len(data) - offset < FIELD_BYTES
    missing = _first_missing(data, offset, offset + FIELD_BYTES + size)
    if missing == len(data) and end <= len(data):
        return False
    if missing >= offset + FIELD_BYTES + min(size, HEAD_BYTES_MAX):  # the whole header was written
        try:
            read_head(head, FIELD_BYTES, size)
        except BadRecord:
            return False
    return not has_later_append(data, offset, size, first_index)


def _first_missing(data: Content, offset: int, end: int) -> int:
    """Return the offset of the first all-zero sector after the sector of `offset`, or the file size.

    `end` excludes the padding, because a sector that holds only padding always looks missing.
    """
    start = offset - offset % SECTOR_BYTES + SECTOR_BYTES
    while start < min(end, len(data)):
        if not any(data[start : start + SECTOR_BYTES]):
            return start
        start += SECTOR_BYTES
    return len(data)
