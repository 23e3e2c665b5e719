"""Determines what an archive can restore, and chooses the files for a given moment.

A week of backups contains 120,000 segments, so headers are found by binary search. A missing segment between
two bases is therefore noticed only when a restore or `TimelineCatalog.check_headers` reads the whole log.
"""

from __future__ import annotations

import functools
from array import array
from bisect import bisect_left, bisect_right
from contextlib import closing
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from itertools import pairwise, takewhile
from typing import TYPE_CHECKING, Final, TypeVar

from etcdpy.foundation.escaping import printable
from etcdpy.operations.backup import names, overlaps
from etcdpy.operations.backup.archive import CLOCK_SKEW_NS_MAX
from etcdpy.operations.backup.errors import (
    BackupError,
    DamagedError,
    MissingError,
    NewerFormatError,
    NotRestorableError,
    StoreError,
)
from etcdpy.operations.backup.format import Mark, Timeline
from etcdpy.operations.backup.threads import ReadAhead

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from etcdpy.operations.backup.archive import Archive
    from etcdpy.operations.backup.format import BaseManifest, SegmentHeader
    from etcdpy.raft.messages import Entry

T = TypeVar("T")

CACHED_HEADERS_MAX: Final = 64
# `spans` reads all headers if a log has at most this many segments, which takes a few seconds.
CHECKED_REMOTE_MAX: Final = 2_000
CHECKED_LOCAL_MAX: Final = 10_000
# To recognise a timeline written by release 0.1, its id is compared with this many derived ids.
DERIVED_IDS_MAX: Final = 1000
# Stands for a timeline's id in commands that are repeated after a restore.
LATEST: Final = "latest"


@dataclass(frozen=True, slots=True)
class Span:
    """A range of restorable moments, from `first` to `last`. `end_reason` explains why the range ends."""

    first: Mark
    last: Mark
    end_reason: str = ""

    def __str__(self) -> str:
        return (
            f"revisions {self.first.revision} to {self.last.revision} "
            f"({time_text(self.first.time_ns)} to {time_text(self.last.time_ns)})"
        )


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


class Catalog:
    """The timelines of an archive, oldest first. They are listed once, on construction."""

    def __init__(self, archive: Archive) -> None:
        self.archive = archive
        found = [TimelineCatalog(archive, timeline_id) for timeline_id in archive.timeline_ids()]
        found = [one for one in found if not one.is_claim]
        self.timelines = sorted(found, key=lambda one: one.timeline.created_ns)

    def choose_timeline(self, timeline_id: str | None = None) -> TimelineCatalog:
        """Return the timeline with this id, or `LATEST`; by default, the only non-empty one.

        Raises NotRestorableError.
        """
        url = self.archive.store.url
        if not self.timelines:
            raise NotRestorableError(f"there is no archive at {url}{self._advice_on_url()}")
        if timeline_id is not None and timeline_id.strip().lower() == LATEST:
            doubt = self._doubt_about_latest()
            found = [] if doubt else self.timelines[-1:]
            problem = f"the latest timeline of {url} {doubt}; choose one with --timeline=ID"
        elif timeline_id is not None:
            found = [one for one in self.timelines if one.id == timeline_id.strip().lower()]
            problem = f"{url} has no timeline {timeline_id!r}"
        else:
            found = [one for one in self.timelines if not one.is_empty]
            problem = (
                f"{url} has several timelines; choose one with --timeline" if found else f"{url} has no base"
            )
        if len(found) != 1:
            raise NotRestorableError("\n".join([problem, *(one.describe() for one in self.timelines)]))
        found[0].search_forks()
        return found[0]

    def highest_revision(self) -> int:
        """Return the highest revision in the readable files of all timelines."""
        return max((one.highest_revision() for one in self.timelines), default=0)

    def _doubt_about_latest(self) -> str:
        """Return why the timeline that began last may not hold the newest data, or an empty text."""
        *earlier, latest = self.timelines
        if latest.is_empty:
            return "has no base"
        earlier = [one for one in earlier if not one.is_empty]
        if earlier and not latest.timeline.parent:
            return "continues no other one, so its cluster may have been bootstrapped on empty volumes"
        for other in earlier:
            end = other.newest()
            if end is None and names.timeline_name(other.id) in other.problems:
                return f"may be older than timeline {other.id}, which cannot be read"
            if other.timeline.parent == latest.id or (end and end.time_ns > latest.timeline.created_ns):
                return f"began before timeline {other.id} ended"
        return ""

    def _advice_on_url(self) -> str:
        if {"base", "log"} <= set(self.archive.store.folders()):
            return ": this is one timeline; give the folder above it"
        return ""


class TimelineCatalog:
    """The bases and segments of one timeline. Files that turn out to be unreadable are excluded.

    Attributes:
        timeline: the contents of `timeline.json`, or values derived from the bases if it is unreadable.
        bases: the usable bases, in index order.
        segments: the first indexes of the usable segments, in ascending order.
        problems: the error of each unreadable file, by file name.
        is_checked: all headers have been read.
    """

    def __init__(self, archive: Archive, timeline_id: str) -> None:
        self.archive = archive
        self.id = timeline_id
        self.problems: dict[str, BackupError] = {}
        self.bases: list[BaseManifest] = []
        self.is_checked = False
        self._has_searched_forks = False
        self._base_indexes = base_indexes = archive.base_indexes(timeline_id)
        listed = dict(archive.segment_sizes(timeline_id))
        self.segments = array("Q", sorted(listed))
        self._sizes = array("Q", map(listed.__getitem__, self.segments))
        self.is_empty = not base_indexes and not self.segments
        self._listed_index_max = max([0, *base_indexes[-1:], *self.segments[-1:]])
        self._holes: set[int] = set()  # indexes at which the log is known to be interrupted
        self._read_header = functools.lru_cache(CACHED_HEADERS_MAX)(archive.read_header)
        self._read_sign = overlaps.SignReader(functools.partial(self._read_header, timeline_id))
        for index in base_indexes:
            try:
                self.bases.append(archive.read_manifest(timeline_id, index))
            except (DamagedError, NewerFormatError) as error:
                self.problems[names.manifest_name(timeline_id, index)] = error
        self.timeline = self._read_timeline()

    @property
    def is_claim(self) -> bool:
        """Whether this folder is, or was, only the lock for creating another timeline."""
        is_deleted = isinstance(self.problems.get(names.timeline_name(self.id)), MissingError)
        return self.is_empty and (self.timeline.is_claim or is_deleted)

    def choose(self, *, revision: int | None = None, time_ns: int | None = None) -> Choice:
        """Choose the files for a revision, for a time, or by default for the newest state.

        Raises:
            NotRestorableError: the moment is too old, too new, in a gap, or needs a file in `problems`.
            NewerFormatError: a newer release has written to this timeline.
        """
        self.search_forks()
        choice = self._choose_time(time_ns) if revision is None else self._choose_revision(revision)
        for error in self.problems.values():
            if isinstance(error, NewerFormatError) and (
                choice is None or choice.last_index > choice.base.index
            ):
                raise error
        if choice is None or self._first_hole(choice.base.index, choice.last_index) is not None:
            raise self._refusal(revision, time_ns)
        if time_ns is not None and self.is_time_uncertain(time_ns, choice.last_index):
            return replace(choice, is_clock_wrong=True)
        return choice

    def is_time_uncertain(self, time_ns: int, index: int) -> bool:
        """Return whether a clock was wrong at `time_ns`. `index` is that of the last mark up to that time."""
        last, following = self.last_header(), self.covering(index + 1)
        for header in filter(None, (last, following)):
            if any(one.has(time_ns) for one in header.uncertain_times):
                return True
        if following is None or following.accounts_index is not None:
            return False
        # Release 0.1 does not record uncertain periods, but a clock that was set back leaves successive
        # writes with identical timestamps.
        further = self.covering(following.last_index + 1)
        marks = [one for one in (*following.marks, *(further.marks if further else ())) if one.index > index]
        return any(a.time_ns == b.time_ns and a.revision < b.revision for a, b in pairwise(marks))

    def mixing_warnings(self) -> list[str]:
        """Return a warning if copying the archive seems to have merged two timelines written by release 0.1.

        That release reuses the id of a deleted timeline. Files left over from the deleted timeline then have
        higher indexes but earlier timestamps than a base in the new timeline.
        """
        cluster_id = self.timeline.cluster_id
        if all(names.derived_id(cluster_id, number) != self.id for number in range(DERIVED_IDS_MAX)):
            return []
        marks = [base.mark for base in self.bases]
        if (header := self.last_header()) is not None and marks and header.last_index > marks[-1].index:
            marks.append(header.marks[-1])
        return [
            f"timeline {self.id} may mix two clusters, unless a clock was wrong: revision {higher.revision} "
            f"({time_text(higher.time_ns)}) is older than revision {lower.revision} "
            f"({time_text(lower.time_ns)}). Check the restored data, or choose by revision"
            for lower, higher in pairwise(marks)
            if higher.time_ns < lower.time_ns - CLOCK_SKEW_NS_MAX
        ][:1]

    def entries(self, after_index: int, last_index: int) -> Iterator[tuple[SegmentHeader, list[Entry]]]:
        """Yield the entries after `after_index` up to `last_index`, one segment at a time.

        Raises DamagedError if a segment is missing or inconsistent. Pass that error to `exclude`.
        """
        read = functools.partial(self.archive.check_segment, self.id)
        entries: list[Entry] = []
        for header, body in self._follow(read, self.size_of, after_index, last_index):
            previous, entries = entries, self.archive.unpack_segment(header, body)
            shared = min(after_index + 1 - header.first_index, len(previous))
            if shared and previous[-shared:] != entries[: after_index + 1 - header.first_index][-shared:]:
                problem = "differs from the segment that it overlaps: they are of different histories"
                raise DamagedError(header.name, problem)
            yield header, entries[max(after_index + 1 - header.first_index, 0) :][: last_index - after_index]
            after_index = header.last_index

    def headers(self, after_index: int, last_index: int) -> Iterator[SegmentHeader]:
        """Yield the headers of the segments in a range, checking their sizes. Raises DamagedError."""
        found = self._follow(lambda one: (self._check_header(one), b""), lambda _: 0, after_index, last_index)
        return (header for header, _ in found)

    def size_of(self, first_index: int) -> int:
        """Return the listed size of a segment; 0 if it is not listed."""
        position = bisect_left(self.segments, first_index)
        is_listed = position < len(self.segments) and self.segments[position] == first_index
        return self._sizes[position] if is_listed else 0

    def listed(self, after_index: int, last_index: int) -> array[int]:
        """Return the first indexes of the segments that begin after `after_index`, up to `last_index`."""
        segments = self.segments
        return segments[bisect_right(segments, after_index) : bisect_right(segments, last_index)]

    def exclude(self, error: DamagedError) -> None:
        """Exclude a damaged file. `choose` then tries an older base, or reports what is still restorable."""
        self.problems.setdefault(error.name, error)
        self.bases = [one for one in self.bases if error.name not in (one.name, *map(one.name_of, one.files))]
        folder, _, last = error.name.rpartition("/")
        if folder == names.log_folder(self.id):
            self._drop_segment(int(last))

    def header(self, first_index: int) -> SegmentHeader | None:
        """Return the header of a segment. If it is unreadable, exclude the segment and return None."""
        try:
            return self._read_header(self.id, first_index)
        except (DamagedError, NewerFormatError) as error:
            self._exclude_segment(first_index, error)
            return None

    def covering(self, index: int) -> SegmentHeader | None:
        """Return the header of a segment that contains entry `index`."""
        return next(self.all_covering(index), None)

    def all_covering(self, index: int) -> Iterator[SegmentHeader]:
        """Yield the headers of the segments that contain entry `index`, latest first."""
        return (one for one in self._headers_up_to(index) if one.last_index >= index)

    @functools.cached_property
    def long_segments(self) -> list[overlaps.LongSegment]:
        """The segments in which many others begin. The search reads old files, so it adds no `problems`."""
        read = functools.partial(self._read_header, self.id)
        try:
            return list(overlaps.find_long(self.segments, self._base_indexes, read))
        except StoreError:
            # A resumed log shows in two headers, so one unread header does not hide it.
            if self.forks or len(self._read_sign.failures) > 1:
                raise
            return []

    @functools.cached_property
    def forks(self) -> list[int]:
        """The indexes of the bases at which the log may have forked."""
        read, bases = self._read_sign, self._base_indexes
        return [
            one for one in bases if overlaps.may_fork_at(one, self.segments, read, is_oldest=one == bases[0])
        ]

    def may_fork_up_to(self, index: int) -> bool:
        """Return whether a base up to `index` shows a fork, or a header up to it could not be examined."""
        # The list is made at once, because a thread that reads ahead may still add a failure.
        suspects = [*self.forks, *self._read_sign.failures]
        return any(one <= index for one in suspects)

    def shows_fork(self, successive: array[int], should_stop: Callable[[], bool] = lambda: False) -> bool:
        """Return whether the headers of these segments show a fork. Read no more once `should_stop`."""
        with self._read_ahead(self._read_sign, successive) as ahead:
            return overlaps.shows_fork(successive, lambda one: None if should_stop() else ahead.get(one))

    def search_forks(self) -> None:
        """Call `search_all` if there is a sign of a fork. Otherwise one problem names the unread headers."""
        if self._has_searched_forks:
            return
        if self.forks or self.shows_fork(self.segments[-overlaps.TAIL_SEGMENTS :]):
            self.search_all()
            return
        self.long_segments, self._has_searched_forks = [], True
        if failures := list(self._read_sign.failures.items()):
            first_index, problem = failures[0]
            if len(failures) > 1:
                problem += f" (the first of {len(failures)} unread segments, which may hide later writes)"
            self.problems.setdefault(names.segment_name(self.id, first_index), StoreError(problem))

    def search_all(self, should_stop: Callable[[], bool] = lambda: False) -> None:
        """Read every header, to make `long_segments` complete. Read no more once `should_stop`.

        A damaged segment may be the end of a branch, so it is added to `problems` however old it is.
        A StoreError ends the search, because the file may be intact.
        """
        # If no base shows the fork, none has to be kept for it.
        fork = max(self.forks or self._base_indexes, default=0)
        self.long_segments = [overlaps.LongSegment(one, fork) for one in self._read_long(should_stop)]
        self._has_searched_forks = True

    def segment_with(self, index: int) -> int:
        """Return the first index of the segment containing entry `index`, or `index` if none is listed."""
        position = bisect_left(self.segments, index)
        if position < len(self.segments) and self.segments[position] == index:
            return index
        header = self.covering(index)
        if header is not None:
            return header.first_index
        if isinstance(known := self.problems.get(names.segment_name(self.id, index)), DamagedError):
            raise known
        return index

    def last_header(self) -> SegmentHeader | None:
        """Return the header at the end of the readable log."""
        return self._last_reached(lambda _: True)

    def newest(self) -> Mark | None:
        """Return the last moment in a readable file, whether or not it can be restored."""
        header = self.last_header()
        marks = [*(header.marks[-1:] if header else ()), *(one.mark for one in self.bases[-1:])]
        return max(marks, key=lambda mark: mark.index, default=None)

    def highest_revision(self) -> int:
        """Return the highest revision that the timeline's cluster is known to have reached."""
        end = self.newest()
        return max(self.timeline.start_revision, 0 if end is None else end.revision)

    def gap_reason(self, last_index: int) -> str | None:
        """Return why the members did not continue the log after an index, or None if a file was lost."""
        later = [one for one in self.bases if one.index > last_index]
        for base in later:
            if base.gap is not None and base.gap.after_index <= last_index:
                return base.gap.reason
        if later and later[0].gap is None and self._resumes_after(later[0], last_index):
            return "the members resumed the log after a base; where they had stopped is not recorded"
        # A base is uploaded immediately, but the entries just before it may arrive up to an interval later.
        is_ahead = len(later) == 1 and bool(self.segments) and self.segments[-1] <= last_index
        return "the log has not reached the next base" if is_ahead else None

    def check_headers(self, advance: Callable[[], object] = lambda: None, after_index: int = 0) -> None:
        """Read the headers after `after_index`, to find wrong sizes and holes that binary search misses.

        `advance` is called once per header.
        """
        self.search_forks()
        previous, first = None, self.covering(after_index) if after_index else None
        indexes = self.listed(first.first_index - 1 if first else after_index, self._listed_index_max)
        with self._read_ahead(self._check_header, indexes) as ahead:
            for first_index in indexes:
                advance()
                try:
                    header = ahead.get(first_index)
                    self._check_link(previous, header)
                except (DamagedError, NewerFormatError) as error:
                    self._exclude_segment(first_index, error)
                    continue
                if previous is not None and first_index > previous.last_index + 1:
                    self._holes.add(previous.last_index + 1)
                if previous is None or header.last_index > previous.last_index:
                    previous = header
        self.is_checked |= not after_index

    def check_sizes(self) -> None:
        """Check that all bases and segments exist and have the expected sizes.

        If the log is long, only the part after the newest base is checked. Files that a member has reported
        as damaged are also excluded.
        """
        for base in self.bases[:]:
            try:
                self.archive.check_base_sizes(base)
            except DamagedError as error:
                self.exclude(error)
        for damage in [base.damage for base in self.bases if base.damage is not None]:
            if self._is_affected_by(damage.name):
                self.exclude(DamagedError(damage.name, f"{damage.problem}, as a member has found"))
        self.check_headers(after_index=self.bases[-1].index if self.bases and self._is_long else 0)

    def spans(self) -> list[Span]:
        """Return the restorable ranges, oldest first. Consecutive spans are separated by a gap."""
        if not self.is_checked and not self._is_long:
            self.check_headers()
        spans: list[Span] = []
        for base, following in zip(self.bases, [*self.bases[1:], None], strict=False):
            last = self._reach(base, following.index if following else self._listed_index_max)
            is_joined = bool(spans) and spans[-1].last.index >= base.index
            first = spans.pop().first if is_joined else base.mark
            spans.append(Span(first, last, self._end_reason(last.index, following)))
        return spans

    def describe(self) -> str:
        """Return a text that lists what can be restored, for `backup list` and for error messages."""
        spans = self.spans()
        lines = [f"timeline {self.id} of cluster {self.timeline.cluster_id:x} can restore"]
        lines += [f"  {span}" + (f"; then {span.end_reason}" if span.end_reason else "") for span in spans]
        if not spans:
            lines[0] += " nothing: it has no usable base"
        lines += [f"  {error}" for error in self.problems.values() if str(error) not in "".join(lines)][:10]
        lines += [f"  Warning: {warning}" for warning in self.mixing_warnings()]
        if not self.is_checked:
            lines.append("  if no other file is damaged; `etcdpyutl backup verify` checks all of them")
        return "\n".join(map(printable, lines))

    # ---- choosing

    def _choose_revision(self, revision: int) -> Choice | None:
        base = next((one for one in reversed(self.bases) if one.revision <= revision), None)
        if base is None:
            return None
        header = self._last_reached(lambda one: one.revision_before <= revision)
        if header is not None and header.last_index > base.index:
            return Choice(base, revision, header.last_index) if header.revision_after >= revision else None
        return Choice(base, revision, base.index) if base.revision == revision else None

    def _choose_time(self, time_ns: int | None) -> Choice | None:
        def is_reached(mark: Mark) -> bool:
            return time_ns is None or mark.time_ns <= time_ns

        marks = [one.mark for one in self.bases if is_reached(one.mark)]
        after_index = marks[-1].index if marks else 0
        for header in self._around_last_reached(lambda one: is_reached(one.marks[0]), after_index):
            marks += header.marks
        mark = max(filter(is_reached, marks), key=lambda one: (one.index, one.time_ns), default=None)
        base = next((one for one in reversed(self.bases) if mark and one.index <= mark.index), None)
        if mark is None or base is None:
            return None
        is_exact = time_ns in (mark.time_ns, mark.time_ns + -mark.time_ns % 1_000_000)  # see `time_text`
        is_end = not is_exact and self.covering(mark.index + 1) is None
        if is_end and self._listed_index_max > mark.index:
            return None
        if time_ns is None or is_exact:
            return Choice(base, mark.revision, mark.index, mark)
        return Choice(base, mark.revision, mark.index, mark, is_end, self._has_late_writes(mark))

    def _has_late_writes(self, mark: Mark) -> bool:
        """Return whether a write with an unknown time lies between `mark` and the next exact mark."""
        index = mark.index
        while header := self.covering(index + 1):
            for one in header.marks:
                if one.index > index and (not one.is_approximate or one.revision > mark.revision):
                    return one.is_approximate
            index = header.last_index
        return False

    def _refusal(self, revision: int | None, time_ns: int | None) -> NotRestorableError:
        spans, end = self.spans(), self.newest()
        moment, is_early, is_late = "the newest state", False, False
        if revision is not None:
            moment = f"revision {revision}"
            is_early = bool(spans) and revision < spans[0].first.revision
            is_late = end is not None and revision > end.revision and end.index >= self._listed_index_max
        elif time_ns is not None:
            moment = time_text(time_ns)
            is_early = bool(spans) and time_ns < spans[0].first.time_ns
        if not spans:
            problem = "cannot be restored"
        elif is_early:
            problem = "is before the oldest usable base"
        else:
            problem = "is not in the archive yet" if is_late else "is in a gap of the archive"
        return NotRestorableError(f"{moment} {problem}\n{self.describe()}")

    # ---- the log

    def _last_reached(self, is_reached: Callable[[SegmentHeader], bool]) -> SegmentHeader | None:
        """Return the last header that satisfies `is_reached`. All earlier headers must satisfy it too."""
        found = self._bisect(is_reached)
        while found and (longer := self.covering(found.last_index + 1)) and is_reached(longer):
            found = longer
        return found

    def _around_last_reached(
        self, is_reached: Callable[[SegmentHeader], bool], after_index: int
    ) -> Iterator[SegmentHeader]:
        """Yield the headers that may have the last reached mark from `after_index` on.

        Where the log forks, each branch has the times at which its own member applied the entries. Either can
        have the better mark, and a late mark in one can end the bisection too early.
        """
        found = self._bisect(is_reached, after_index)
        index = reach = after_index if found is None else found.first_index
        for header in self.all_covering(index):
            reach = max(reach, header.last_index)
            yield header
        for header in filter(None, map(self.header, self.listed(index, self._listed_index_max))):
            is_alone = header.first_index > reach and not self.listed(header.first_index, header.last_index)
            if is_alone and not is_reached(header):
                return
            reach = max(reach, header.last_index)
            yield header

    def _bisect(
        self, is_reached: Callable[[SegmentHeader], bool], after_index: int = 0
    ) -> SegmentHeader | None:
        """Search the segments that begin after `after_index` for the last one that satisfies `is_reached`."""
        found, low, high = None, bisect_right(self.segments, after_index), len(self.segments)
        while low < high:
            middle = high - 1 if high == len(self.segments) else (low + high) // 2  # usually the last
            header = self.header(self.segments[middle])
            if header is None:
                high -= 1
            elif is_reached(header):
                found, low = header, middle + 1
            else:
                high = middle
        return found

    def _headers_up_to(self, index: int) -> Iterator[SegmentHeader]:
        """Yield the last few headers that begin at or before `index`, and long ones, latest first."""
        nearest = overlaps.nearest(self.segments, index)
        yield from filter(None, map(self.header, reversed(nearest)))
        if nearest and self.segments and self.segments[0] < nearest[0]:
            for header in (one.header for one in reversed(self.long_segments)):
                if header.first_index < nearest[0] <= header.last_index and self.size_of(header.first_index):
                    yield header

    def _read_long(self, should_stop: Callable[[], bool]) -> Iterator[SegmentHeader]:
        listed = self.segments[:]
        with self._read_ahead(functools.partial(self.archive.read_header, self.id), listed) as ahead:
            for first_index in takewhile(lambda _: not should_stop(), listed):
                try:
                    if overlaps.is_long(listed, header := ahead.get(first_index)):
                        yield header
                except MissingError:
                    pass  # it was pruned after the listing
                except (DamagedError, NewerFormatError) as error:
                    self._exclude_segment(first_index, error)

    @property
    def _is_long(self) -> bool:
        return len(self.segments) > (
            CHECKED_REMOTE_MAX if self.archive.store.is_remote else CHECKED_LOCAL_MAX
        )

    def _is_affected_by(self, name: str) -> bool:
        """Return whether a name refers to a listed segment, a file of a usable base, or a lost manifest."""
        folder, _, last = name.rpartition("/")
        if folder == names.log_folder(self.id) and names.SEGMENT.fullmatch(last):
            return self.size_of(int(last)) > 0
        if names.MANIFEST.fullmatch(last):
            return all(name != base.name for base in self.bases)
        return any(name == base.name_of(file) for base in self.bases for file in base.files)

    def _follow(
        self,
        read: Callable[[int], tuple[SegmentHeader, bytes]],
        size_of: Callable[[int], int],
        after_index: int,
        last_index: int,
    ) -> Iterator[tuple[SegmentHeader, bytes]]:
        """Yield the result of `read` for each segment in a range, checking the links between them."""
        with self._read_ahead(read, self.listed(after_index, last_index), size_of) as ahead:
            previous, index = None, after_index + 1
            while index <= last_index:
                header, body = ahead.get(self.segment_with(index))
                self._check_link(previous, header)
                yield header, body
                previous, index = header, header.last_index + 1

    def _read_ahead(
        self, read: Callable[[int], T], indexes: array[int], size_of: Callable[[int], int] = lambda _: 0
    ) -> closing[ReadAhead[T]]:
        return closing(ReadAhead(read, indexes if self.archive.store.is_remote else (), size_of))

    def _check_header(self, first_index: int) -> SegmentHeader:
        return self.archive.check_header(self.id, first_index, self.size_of(first_index))

    def _check_link(self, previous: SegmentHeader | None, header: SegmentHeader) -> None:
        if previous is None or previous.last_index + 1 != header.first_index:
            return
        # A slow member may re-upload pruned segments, with different boundaries and digests.
        may_be_replaced = bool(self.bases) and previous.last_index < self.bases[0].index
        is_linked = (
            may_be_replaced
            or header.previous_digest in ("", previous.digest)
            or self._has_predecessor(header)
        )
        if not is_linked or header.revision_before != previous.revision_after:
            raise DamagedError(
                header.name, f"does not continue {previous.name}: they are of different histories"
            )

    def _has_predecessor(self, header: SegmentHeader) -> bool:
        """Return whether the segment that `header` is linked to exists, possibly in another branch."""
        if any(one.digest == header.previous_digest for one in self._headers_up_to(header.first_index - 1)):
            return True
        if self._has_searched_forks:
            return False
        self.search_forks()
        return self._has_predecessor(header)

    def _exclude_segment(self, first_index: int, error: BackupError) -> None:
        self.problems.setdefault(names.segment_name(self.id, first_index), error)
        self._drop_segment(first_index)

    def _drop_segment(self, first_index: int) -> None:
        self._holes.add(first_index)
        position = bisect_left(self.segments, first_index)
        if position < len(self.segments) and self.segments[position] == first_index:
            del self.segments[position], self._sizes[position]

    def _first_hole(self, after_index: int, last_index: int) -> int | None:
        """Return the first index in a range that is known to be in no segment."""
        suspects = sorted(one for one in {after_index + 1, *self._holes} if after_index < one <= last_index)
        return next((index for index in suspects if self.covering(index) is None), None)

    def _reach(self, base: BaseManifest, index_max: int) -> Mark:
        """Return the last mark that a replay from `base` reaches, stopping at the segment of `index_max`."""
        while True:
            problems = len(self.problems)
            hole = self._first_hole(base.index, index_max)
            headers = self._headers_up_to(index_max if hole is None else hole - 1)
            last = max([base.mark, *(one.marks[-1] for one in headers)], key=lambda mark: mark.index)
            if problems == len(self.problems):  # otherwise a new hole was found, so search again
                return last

    def _resumes_after(self, base: BaseManifest, last_index: int) -> bool:
        """Return whether the segment after `last_index` begins a new chain at a base.

        A base that existed before the gap that it closes has no record of the gap.
        """
        if list(self.listed(last_index, base.index + 1)) != [base.index + 1]:
            return False
        header = self.header(base.index + 1)
        return header is not None and not header.previous_digest

    def _end_reason(self, last_index: int, following: BaseManifest | None) -> str:
        if last_index >= (following.index if following else self._listed_index_max):
            return ""
        name = names.segment_name(self.id, last_index + 1)
        if name in self.problems:
            return str(self.problems[name])
        reason = self.gap_reason(last_index)
        return str(MissingError(name)) if reason is None else f"a gap: {reason}"

    def _read_timeline(self) -> Timeline:
        try:
            return self.archive.read_timeline(self.id)
        except (DamagedError, NewerFormatError) as error:
            self.problems[names.timeline_name(self.id)] = error
        cluster_id, time_ns = (self.bases[0].cluster_id, self.bases[0].time_ns) if self.bases else (0, 0)
        return Timeline(id=self.id, cluster_id=cluster_id, created_ns=time_ns, reason="unknown")


def time_text(time_ns: int) -> str:
    """Format a time in RFC 3339, rounded up to milliseconds so that `--time` selects the same mark."""
    moment = datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=-(-time_ns // 1_000_000))
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")
