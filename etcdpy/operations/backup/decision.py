"""Decides which files give a moment, and which segments pruning keeps. All functions are pure.

`bases` is always sorted by index. `catalog` and `log` collect the facts.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from etcdpy.operations.backup.log_map import LogMap, Segment, later_mark

if TYPE_CHECKING:
    from etcdpy.operations.backup.format import BaseManifest, Mark


@dataclass(frozen=True, slots=True)
class Choice:
    """The files for a moment: a base, and the entries after it up to `last_index`.

    Attributes:
        mark: the mark at `last_index`. None if a revision was requested, because the revision's index is
            only found during the replay, and the last segment may extend past it.
        is_after_end: the time is after the last mark. The cluster was idle, or later writes are not archived.
        has_late_writes: the next writes have approximate marks, so they may predate the requested time.
        is_clock_wrong: a member's clock was wrong around the requested time.
    """

    base: BaseManifest
    revision: int
    last_index: int
    mark: Mark | None = None
    is_after_end: bool = False
    has_late_writes: bool = False
    is_clock_wrong: bool = False

    def time_warnings(self) -> Iterator[str]:
        """Yield the reasons why this may not be the state that the cluster had at the requested time."""
        if self.is_after_end:
            yield "the archive ends before that time: the cluster was idle, or its last writes are missing"
        if self.has_late_writes:
            yield (
                "this revision may lack writes from before that time: a member archived the next ones while "
                "it caught up, so their times are unknown. Choose by revision to include them"
            )
        if self.is_clock_wrong:
            yield (
                "the time is not certain: the clock of a member was wrong around then, so this revision may "
                "be earlier or later than the cluster's. Check the data, or choose by revision"
            )


@dataclass(frozen=True, slots=True)
class Refusal:
    """A moment cannot be restored without the segment at `first_index`, which is unreadable or absent."""

    first_index: int


def choose_newest(bases: Sequence[BaseManifest], log: LogMap, listed_index_max: int) -> Choice | Refusal:
    """Choose the end of the chain from the newest base, unless a file shows or may hide later entries.

    Args:
        bases: at least one. An older base never leads further than the newest.
        listed_index_max: the highest index in the name of a segment or a manifest, readable or not.
    """
    end = log.reach(bases[-1].mark)
    has_later_entries = listed_index_max > end.index or any(log.containing(end.index + 1))
    if has_later_entries or undelivered_overlap(bases, log, end.index) is not None:
        return explain_hole(bases, log, end.index + 1)
    return Choice(bases[-1], end.revision, end.index, end)


def choose_revision(base: BaseManifest, segments: Iterable[Segment], revision: int) -> Choice | None:
    """Choose the segment in which a revision ends. The caller checks the chain from the base to it."""
    found = [
        segment
        for segment in segments
        if segment.revision_before <= revision <= segment.end.revision and segment.end.index > base.index
    ]
    if not found:
        return Choice(base, revision, base.index) if base.revision == revision else None
    last = max(found, key=lambda segment: (segment.end.revision > revision, segment.first_index))
    return Choice(base, revision, last.end.index)


def choose_time(bases: Sequence[BaseManifest], marks: Iterable[Mark], time_ns: int) -> Choice | None:
    """Choose the last mark up to a time, and the base before it. The caller checks the chain between them."""
    reached = [
        candidate for candidate in (*(base.mark for base in bases), *marks) if candidate.time_ns <= time_ns
    ]
    if not reached:
        return None
    mark = later_mark(*reached)
    base = next((base for base in reversed(bases) if base.index <= mark.index), None)
    return None if base is None else Choice(base, mark.revision, mark.index, mark)


def explain_hole(bases: Sequence[BaseManifest], log: LogMap, index: int) -> Refusal:
    """Name the segment that most likely has entry `index`, which no usable segment has."""
    if index in log.errors:
        return Refusal(index)
    if damaged := next(log.containing(index), None):
        return Refusal(damaged.first_index)
    if (undelivered := undelivered_overlap(bases, log, index)) is not None:
        return Refusal(undelivered)
    nearest = max((first_index for first_index in log.errors if first_index < index), default=index)
    readable = log.following(nearest - 1)
    return Refusal(nearest if readable is None or readable.first_index > index else index)


def undelivered_overlap(bases: Sequence[BaseManifest], log: LogMap, index_max: int) -> int | None:
    """Return the first segment up to `index_max` that the store did not deliver, and that may overlap."""
    return next(
        (
            first_index
            for first_index in log.undelivered
            if first_index <= index_max and _may_overlap(bases, log, first_index)
        ),
        None,
    )


def _may_overlap(bases: Sequence[BaseManifest], log: LogMap, first_index: int) -> bool:
    """Return False if the neighbours of an unread segment show that it ends before the next readable one."""
    following = log.following(first_index)
    if following is None or not following.previous_digest or any(log.containing(first_index)):
        return True
    # The next segment continues some file. That is another file if the log was resumed in between.
    if any(base.gap is not None and first_index <= base.index < following.first_index for base in bases):
        return True
    # It may also be a pruned file: before the oldest base, or if that base was uploaded after the pruning.
    oldest = bases[0].index if bases else 0
    is_first = first_index == next(iter(log.errors)) and following == log.segments[0]
    return following.first_index <= oldest or (is_first and first_index > oldest + 1)


def is_same_history(
    bases: Sequence[BaseManifest], previous: Segment, segment: Segment, others: Iterable[Segment] = ()
) -> bool:
    """Return False if a segment begins right after `previous`, but continues neither it nor `others`."""
    if previous.end.index + 1 != segment.first_index:
        return True
    # A slow member may re-upload pruned segments, with different boundaries and digests.
    may_be_replaced = bool(bases) and previous.end.index < bases[0].index
    is_linked = segment.previous_digest in ("", previous.digest, *(other.digest for other in others))
    return (is_linked or may_be_replaced) and segment.revision_before == previous.end.revision


def foreign_segments(bases: Sequence[BaseManifest], log: LogMap) -> Iterator[tuple[Segment, Segment]]:
    """Yield each segment that is of another history than its predecessor, after that predecessor."""
    foreign = None
    for previous, segment in log.successions():
        others = log.containing(segment.first_index - 1)
        if previous != foreign and not is_same_history(bases, previous, segment, others):
            foreign = segment
            yield previous, segment


def first_kept_segment(last_indexes: Mapping[int, int], base_index: int) -> int:
    """Return the first index before which a base replaces all segments.

    A segment that reaches the base can have the only copy of later entries, or be the one that the next
    segment is linked to. The last segment is kept too. In an idle cluster it is the end of the archived log,
    which members compare with their own logs.

    Args:
        last_indexes: the last index of each readable segment that begins up to the base, by first index.
    """
    reaching = [first for first, last in last_indexes.items() if last >= base_index]
    return min(reaching, default=max(last_indexes, default=0))
