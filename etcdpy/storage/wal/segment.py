"""Segment files of the log: naming, selection for reading, locking and preparation.

A segment is named `<sequence>-<index>.wal`, with sixteen hexadecimal digits for each number. Sequence numbers
are consecutive and start at 0. The index is the first entry index that the segment may contain. A new segment
is preallocated, given its header records and fsynced under a temporary name, and only then renamed. Every
segment therefore has a complete header.
"""

import re
from itertools import pairwise
from typing import TYPE_CHECKING, Final, NamedTuple

from etcdpy.foundation.systems.locks import lock_error
from etcdpy.storage.wal.errors import LockedDirectory, MissingSegment
from etcdpy.storage.wal.files import write_all

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from etcdpy.storage.wal.files import Files

_NAME: Final = re.compile(r"([0-9a-f]{16})-([0-9a-f]{16})\.wal")


class SegmentName(NamedTuple):
    """The name of a segment. Names sort in the order in which the segments were written."""

    sequence: int
    first_index: int

    def __str__(self) -> str:
        return f"{self.sequence:016x}-{self.first_index:016x}.wal"


def list_segments(files: Files, directory: Path) -> list[SegmentName]:
    """Return all segments in order. Other files are ignored."""
    matches = (_NAME.fullmatch(name) for name in files.list_directory(directory))
    return sorted(SegmentName(int(match[1], 16), int(match[2], 16)) for match in matches if match)


def contiguous_end(names: Sequence[SegmentName]) -> Sequence[SegmentName]:
    """Return the newest segments, going back as far as their sequence numbers have no gap."""
    start = len(names) - 1
    while start > 0 and names[start - 1].sequence + 1 == names[start].sequence:
        start -= 1
    return names[max(start, 0) :]


def select_segments(directory: Path, names: Sequence[SegmentName], index: int) -> Sequence[SegmentName]:
    """Return the segments to replay: the last one that starts at or before `index`, and all later ones."""
    if not names:
        raise MissingSegment(directory, "the directory contains no log")
    starts = [position for position, name in enumerate(names) if name.first_index <= index]
    if not starts:
        raise MissingSegment(
            directory, f"the oldest segment is {names[0]}, which starts after the required index {index}"
        )
    selected = names[starts[-1] :]
    for older, newer in pairwise(selected):
        if newer.sequence != older.sequence + 1:
            raise MissingSegment(directory, f"a segment is missing between {older} and {newer}")
    return selected


def open_locked(files: Files, path: Path, *, create: bool = False) -> int:
    """Open a segment and lock it. Raises `LockedDirectory` if another process has locked it."""
    descriptor = files.open(path, create=create)
    try:
        locked = files.lock(descriptor)
    except OSError as error:
        files.close(descriptor)
        raise lock_error(path, error) from error
    if not locked:
        files.close(descriptor)
        raise LockedDirectory(path)
    return descriptor


def prepare_segment(files: Files, descriptor: int, head: bytes, segment_bytes: int) -> None:
    """Reinitialize a file as a segment: preallocate `segment_bytes`, write `head`, and fsync."""
    files.truncate(descriptor, 0)
    files.preallocate(descriptor, segment_bytes)
    write_all(files, descriptor, head, 0)
    files.fdatasync(descriptor)
