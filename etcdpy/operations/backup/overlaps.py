"""Finds the segments that a search by index would miss, because many others begin inside them.

A log forks if one member resumes it after a gap while another member still uploads the missing entries, or if
a slow member uploads pruned entries again. Either way, the branches pass a base. Their segments overlap until
two of them end at the same entry.

Members look at the archive often, so they follow the branches from each base, with `find_long`. If that
loses a branch, a member uploads its entries again. A restore and pruning have no second chance, so they read
every header if they see a sign of a fork. Both look at the bases. A base can be lost, so a restore also looks
at the end of the log, and pruning at the segments that it deletes.
"""

from __future__ import annotations

from bisect import bisect_right
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from etcdpy.operations.backup.errors import (
    DamagedError,
    MissingError,
    NewerFormatError,
    StoreError,
    UnavailableError,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from etcdpy.operations.backup.format import SegmentHeader

# A search for an index examines this many preceding segments, and the long ones.
OVERLAPS_MAX: Final = 8
# A restore looks for signs of a fork in this many last segments.
TAIL_SEGMENTS: Final = 128
# A bad disk block looks like an outage, and each such read lasts until its timeout.
UNAVAILABLE_FILES_MAX: Final = 3


@dataclass(frozen=True, slots=True)
class LongSegment:
    """A segment that `is_long`. It can be found as long as the base at `fork` is kept."""

    header: SegmentHeader
    fork: int


class SignReader:
    """Reads segment headers, and records store errors instead of raising them.

    The look for overlapping segments reads old files, and one bad file must not stop a restore.

    Attributes:
        failures: why each header was not read, by first index.
    """

    def __init__(self, read: Callable[[int], SegmentHeader]) -> None:
        self.failures: dict[int, str] = {}
        self._read = read
        self._timeouts: list[str] = []

    def __call__(self, first_index: int) -> SegmentHeader | None:
        """Return None if the store fails for this file, or seems to be down."""
        if len(self._timeouts) >= UNAVAILABLE_FILES_MAX:
            self.failures.setdefault(first_index, self._timeouts[0])
        if first_index in self.failures:
            return None
        try:
            return self._read(first_index)
        except StoreError as error:
            self.failures[first_index] = str(error)
            if isinstance(error, UnavailableError):
                self._timeouts.append(str(error))
            return None


def nearest(segments: Sequence[int], index: int) -> Sequence[int]:
    """Return the last few of the sorted first indexes that are at most `index`."""
    end = bisect_right(segments, index)
    return segments[max(0, end - OVERLAPS_MAX) : end]


def is_long(segments: Sequence[int], header: SegmentHeader) -> bool:
    """Return whether a segment is not among the `nearest` of its last entry."""
    return header.first_index < nearest(segments, header.last_index)[0]


def shows_fork(successive: Sequence[int], read: Callable[[int], SegmentHeader | None]) -> bool:
    """Return whether successive segments are anything but one chain. `read` may leave headers out.

    A resumed log shows in two headers: one ends in the wrong place, and the next is linked to no other.
    Only the second sign remains if a late upload fills the gap exactly.
    """
    for position, first_index in enumerate(successive):
        try:
            header = read(first_index)
        except (DamagedError, NewerFormatError):
            return True
        if header is None:
            continue
        if position > 0 and not header.previous_digest:
            return True
        if position + 1 < len(successive) and successive[position + 1] != header.last_index + 1:
            return True
    return False


def may_fork_at(
    base: int, segments: Sequence[int], read: Callable[[int], SegmentHeader | None], *, is_oldest: bool
) -> bool:
    """Return whether the log is anything but one chain where it passes the base with this index."""
    end = bisect_right(segments, base)
    # Pruning leaves one segment at the oldest base, unless others overlap it.
    if is_oldest and segments and (end > 1 or segments[0] > base + 1):
        return True
    # The entries that a slow member has uploaded again end before the segment that pruning has left.
    return shows_fork(segments[max(0, end - 2) : end + 1], read)


def find_long(
    segments: Sequence[int], bases: Sequence[int], read: Callable[[int], SegmentHeader]
) -> Iterator[LongSegment]:
    """Yield the long segments in index order.

    Args:
        segments: the first indexes of all segments, sorted.
        bases: the indexes of all bases, sorted. A manifest may be damaged, or may not record its gap.
        read: returns the header for a first index.
    """
    position = reach = 0
    for fork in bases:
        # The log may have forked at a pruned base, so more than one branch can pass the oldest one.
        earlier = OVERLAPS_MAX if fork == bases[0] else 1
        position = max(position, bisect_right(segments, fork) - earlier)
        reach = max(reach, fork)
        # The branches have merged when a segment begins after the ends of all earlier ones.
        while position < len(segments) and segments[position] <= reach:
            try:
                header = read(segments[position])
            except MissingError:
                pass  # it was pruned after the listing
            except (DamagedError, NewerFormatError):
                # Its end is unknown, and its branch may continue.
                reach = max(reach, segments[min(position + OVERLAPS_MAX, len(segments) - 1)])
            else:
                reach = max(reach, header.last_index)
                if is_long(segments, header):
                    yield LongSegment(header, fork)
            position += 1
