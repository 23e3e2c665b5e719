"""Distinguish a torn final write, which is removed, from corruption, which is an error.

A crash may interrupt the last write. That write was never acknowledged, so it can be removed. Corruption of
older records looks similar, but removing them would lose acknowledged requests. A crash can have only two
effects (see `files`): the file ends early, or whole sectors of the write are missing. A missing sector reads
as zeros, because segments are preallocated.

An invalid record therefore counts as torn only if the file ends inside it or one of its sectors is all zeros.
A corrupt record whose value has many zeros could pass that test, so two more conditions apply:

- The length field must agree with the record's header. Otherwise a corrupt length field that points past the
  end of the file would discard everything after it.
- No later append may follow. Entries are fsynced before the next append, so a complete later append proves
  that the record was fsynced.
"""

from __future__ import annotations

from typing import Final

from etcdpy.storage.wal.record import (
    FIELD_BYTES,
    BadRecord,
    RecordKind,
    RecordReader,
    read_head,
    read_length,
    read_sizes,
)

SECTOR_BYTES: Final = 512
_BLOCK: Final = bytes(1 << 16)
# Maximum size of a record header: three tags, the kind, and a CRC and a length of up to ten bytes each.
_HEAD_BYTES_MAX: Final = 24


def is_torn(data: bytes, offset: int) -> bool:
    """Whether the bytes at `offset`, which are not a valid record, may be a torn last write."""
    try:
        field = read_length(data, offset)
        if field == 0:
            return _is_start_missing(data, offset)
        size, end = read_sizes(offset, field)
    except BadRecord:
        # A length field never spans two sectors, so it can be torn only if the file ends inside it.
        return len(data) - offset < FIELD_BYTES
    missing = _first_missing(data, offset, offset + FIELD_BYTES + size)
    if missing == len(data) and end <= len(data):
        return False
    if missing >= offset + FIELD_BYTES + min(size, _HEAD_BYTES_MAX):  # the whole header was written
        try:
            read_head(data, offset + FIELD_BYTES, size)
        except BadRecord:
            return False
    return not _has_later_write(data, end)


def _has_later_write(data: bytes, offset: int) -> bool:
    """Whether valid records of a later append follow an invalid record that ends at `offset`.

    An append consists of entries followed by one hard state. Opening a log appends the hard state again, so
    that everything before it counts as fsynced.

    The invalid record's CRC may itself be corrupt, so the CRC chain restarts from the next record.
    """
    try:
        size, end = read_sizes(offset, read_length(data, offset))
        kind, crc, _ = read_head(data, offset + FIELD_BYTES, size)
        state_seen = kind is RecordKind.STATE
        for _, kind, _ in RecordReader(data, crc, end):
            if state_seen and kind in (RecordKind.ENTRY, RecordKind.STATE):
                return True
            state_seen = state_seen or kind is RecordKind.STATE
    except BadRecord:
        pass
    return False


def _is_start_missing(data: bytes, offset: int) -> bool:
    """Whether a zero length field followed by data means that the first sector of a write is missing."""
    sector_end = offset - offset % SECTOR_BYTES + SECTOR_BYTES
    if any(data[offset:sector_end]):
        return False
    if sector_end - offset > FIELD_BYTES:
        return True
    # The length field is the last thing in its sector, so all other sectors of the write may be on disk. But
    # if the record size is a power of two, a single flipped bit also zeroes the field. A later append proves
    # that this is such corruption and not a torn write.
    start, size = offset + FIELD_BYTES, 2 * FIELD_BYTES
    while start + size <= len(data):
        try:
            read_head(data, start, size)
        except BadRecord:
            size *= 2
        else:
            return not _has_later_write(data, start + size)
    return True


def _first_missing(data: bytes, offset: int, end: int) -> int:
    """Return the offset of the first all-zero sector after the sector of `offset`, or the file size.

    `end` excludes the padding, because a sector that holds only padding always looks missing.
    """
    start = offset - offset % SECTOR_BYTES + SECTOR_BYTES
    while start < min(end, len(data)):
        if not any(data[start : start + SECTOR_BYTES]):
            return start
        start += SECTOR_BYTES
    return len(data)


def content_end(data: bytes) -> int:
    """Return the offset after the last byte that is not zero."""
    end = len(data)
    while end >= len(_BLOCK) and data[end - len(_BLOCK) : end] == _BLOCK:
        end -= len(_BLOCK)
    start = max(0, end - len(_BLOCK))
    return start + len(data[start:end].rstrip(b"\0"))
