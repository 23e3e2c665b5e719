"""An immutable summary of all segment headers of a timeline. Nothing here reads a file.

A log is normally one chain. Segments overlap if one member resumes the log after a gap while another still
uploads the missing entries, or if a slow member uploads pruned entries again. A file's name gives only its
first index, so any segment may be the one that ends last.
"""

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Mapping
from itertools import accumulate
from operator import attrgetter
from typing import TYPE_CHECKING, Final, NamedTuple

from etcdpy.operations.backup.errors import BackupError, StoreError

if TYPE_CHECKING:
    from etcdpy.operations.backup.format import Mark, SegmentHeader

_FIRST_INDEX: Final = attrgetter("first_index")


class Segment(NamedTuple):
    """The part of a header that is kept in memory. The marks of a week would need gigabytes."""

    first_index: int
    first_time_ns: int
    revision_before: int
    end: Mark
    digest: str
    previous_digest: str

    @classmethod
    def of(cls, header: SegmentHeader) -> Segment:
        return cls(
            header.first_index,
            header.marks[0].time_ns,
            header.revision_before,
            header.marks[-1],
            header.digest,
            header.previous_digest,
        )


class LogMap:
    """Which entries the segments of a timeline contain.

    Attributes:
        segments: all segments with a readable header, by first index.
        errors: why a segment cannot be used, by first index. Its header may still be readable.
        usable: the segments without an error.
        undelivered: the first indexes of the segments with a StoreError. These files may be intact.
    """

    def __init__(self, segments: Iterable[Segment], errors: Mapping[int, BackupError]) -> None:
        self.segments: Final = tuple(sorted(segments))
        self.errors: Final[Mapping[int, BackupError]] = dict(sorted(errors.items()))
        self.usable: Final = tuple(segment for segment in self.segments if segment.first_index not in errors)
        self.undelivered: Final = tuple(
            first_index for first_index in self.errors if isinstance(errors[first_index], StoreError)
        )
        # For each position in `segments`, the highest index in the segments up to that position.
        self._highest: Final = tuple(accumulate((segment.end.index for segment in self.segments), max))
        self._runs: Final = _unbroken_runs(self.usable)

    def containing(self, index: int) -> Iterator[Segment]:
        """Yield the segments with entry `index`, usable or not. The one that begins last comes first."""
        position = bisect_right(self.segments, index, key=_FIRST_INDEX) - 1
        while position >= 0 and self._highest[position] >= index:
            if self.segments[position].end.index >= index:
                yield self.segments[position]
            position -= 1

    def covering(self, index: int) -> Segment | None:
        """Return the usable segment from which entry `index` is read."""
        return next(
            (segment for segment in self.containing(index) if segment.first_index not in self.errors), None
        )

    def following(self, index: int) -> Segment | None:
        """Return the first segment with a readable header that begins after `index`."""
        position = bisect_right(self.segments, index, key=_FIRST_INDEX)
        return self.segments[position] if position < len(self.segments) else None

    def reach(self, start: Mark) -> Mark:
        """Return the last mark that a replay from `start` reaches through usable segments."""
        ends = [end for first_index, end in self._runs if first_index <= start.index + 1]
        return later_mark(start, *ends)

    def successions(self) -> Iterator[tuple[Segment, Segment]]:
        """Yield each usable segment but the first, after the earlier segment that ends last."""
        furthest: Segment | None = None
        for segment in self.usable:
            if furthest is not None:
                yield furthest, segment
            if furthest is None or segment.end.index > furthest.end.index:
                furthest = segment


def later_mark(*marks: Mark) -> Mark:
    """Return the mark with the highest index. Two members may have given that entry different times."""
    return max(marks, key=lambda mark: (mark.index, mark.time_ns))


def _unbroken_runs(segments: Iterable[Segment]) -> tuple[tuple[int, Mark], ...]:
    """Return the first index and the last mark of each range of entries without a hole."""
    runs: list[tuple[int, Mark]] = []
    for segment in segments:
        if runs and segment.first_index <= runs[-1][1].index + 1:
            runs[-1] = (runs[-1][0], later_mark(runs[-1][1], segment.end))
        else:
            runs.append((segment.first_index, segment.end))
    return tuple(runs)
