"""Determines what an archive can restore, and chooses the files for a given moment.

There is one rule. If the chain of segments from a base reaches the point that the caller has named, that is
enough. Otherwise, so for the newest state or at a hole, all headers are read, and `decision` chooses.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from itertools import pairwise
from typing import Final

from etcdpy.foundation.escaping import printable
from etcdpy.operations.backup import decision, names
from etcdpy.operations.backup.archive import CLOCK_SKEW_NS_MAX, Archive
from etcdpy.operations.backup.decision import Choice, Refusal
from etcdpy.operations.backup.errors import (
    BackupError,
    DamagedError,
    MissingError,
    NewerFormatError,
    NotRestorableError,
    StoreError,
)
from etcdpy.operations.backup.format import IN_PLACE, BaseManifest, Mark, Timeline
from etcdpy.operations.backup.log import ArchivedLog
from etcdpy.operations.backup.progress import ShowProgress, no_progress
lazy from etcdpy.operations.backup.log_map import Segment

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


class Catalog:
    """The timelines of an archive, oldest first. They are listed once, on construction."""

    def __init__(self, archive: Archive, progress: ShowProgress = no_progress) -> None:
        self.archive = archive
        found = [TimelineCatalog(archive, timeline_id, progress) for timeline_id in archive.timeline_ids()]
        found = [catalog for catalog in found if not catalog.is_claim]
        self.timelines = sorted(found, key=lambda catalog: catalog.timeline.created_ns)

    def choose_timeline(self, timeline_id: str | None = None) -> TimelineCatalog:
        """Return the timeline with this id, or `LATEST`; by default, the only non-empty one.

        Raises NotRestorableError.
        """
        url = self.archive.store.url
        if not self.timelines:
            raise NotRestorableError(f"there is no archive at {url}{self._advice_on_url()}")
        if timeline_id is not None and timeline_id.strip().lower() == LATEST:
            doubt = doubt_about_latest(self.timelines)
            found = [] if doubt else self.timelines[-1:]
            problem = f"the latest timeline of {url} {doubt}; choose one with --timeline=ID"
        elif timeline_id is not None:
            found = [catalog for catalog in self.timelines if catalog.id == timeline_id.strip().lower()]
            problem = f"{url} has no timeline {timeline_id!r}"
        else:
            found = [catalog for catalog in self.timelines if not catalog.is_empty]
            problem = (
                f"{url} has several timelines; choose one with --timeline" if found else f"{url} has no base"
            )
        if len(found) != 1:
            raise NotRestorableError(
                "\n".join([problem, *(catalog.describe() for catalog in self.timelines)])
            )
        return found[0]

    def highest_revision(self) -> int:
        """Return the highest revision in the readable files of all timelines."""
        return max((catalog.highest_revision() for catalog in self.timelines), default=0)

    def _advice_on_url(self) -> str:
        if {"base", "log"} <= set(self.archive.store.folders()):
            return ": this is one timeline; give the folder above it"
        return ""


class TimelineCatalog:
    """The bases and segments of one timeline. Files that turn out to be unreadable are excluded.

    Attributes:
        timeline: the contents of `timeline.json`, or values derived from the bases if it is unreadable.
        bases: the usable bases, in index order.
        log: finds and reads the segments.
        segments: the first indexes of the listed segments, in ascending order.
    """

    def __init__(
        self,
        archive: Archive,
        timeline_id: str,
        progress: ShowProgress = no_progress,
        should_stop: Callable[[], bool] = lambda: False,
    ) -> None:
        self.archive = archive
        self.id = timeline_id
        self.bases: list[BaseManifest] = []
        self._progress = progress
        self._problems: dict[str, BackupError] = {}
        base_indexes = archive.base_indexes(timeline_id)
        for index in base_indexes:
            try:
                self.bases.append(archive.read_manifest(timeline_id, index))
            except (DamagedError, NewerFormatError) as error:
                self._problems[names.manifest_name(timeline_id, index)] = error.copy()
        self.log = ArchivedLog(archive, timeline_id, self.bases, progress, should_stop)
        self.segments = self.log.first_indexes
        self.is_empty = not base_indexes and not self.segments
        self._listed_index_max = max([0, *base_indexes[-1:], *self.segments[-1:]])
        self.timeline = self._read_timeline()

    @property
    def problems(self) -> dict[str, BackupError]:
        """The error of each file that was found to be unreadable, by file name."""
        return self._problems | self.log.problems()

    @property
    def is_claim(self) -> bool:
        """Whether this folder is, or was, only the lock for creating another timeline."""
        is_deleted = isinstance(self.problems.get(names.timeline_name(self.id)), MissingError)
        return self.is_empty and (self.timeline.is_claim or is_deleted)

    def choose(
        self, *, revision: int | None = None, time_ns: int | None = None, cluster_revision: int | None = None
    ) -> Choice:
        """Choose the files for a revision, for a time, or by default for the newest state.

        Args:
            cluster_revision: see `Moment`.

        Raises:
            NotRestorableError: the moment is too old, too new, in a gap, or needs a file in `problems`.
            NewerFormatError: a newer release has written to this timeline.
            StoreError: the store does not deliver a file that may be needed.
        """
        if revision is not None:
            choice = self._choose_revision(revision)
        elif time_ns is not None:
            choice = self._choose_time(time_ns, cluster_revision)
        else:
            choice = self._choose_newest()
        needs_log = not isinstance(choice, Choice) or choice.last_index > choice.base.index
        for error in self.problems.values():
            if needs_log and isinstance(error, NewerFormatError):
                raise error
        if isinstance(choice, Choice):
            return choice
        if choice is not None and isinstance(error := self.log.error_of(choice.first_index), StoreError):
            raise error
        raise self._refusal(revision, time_ns)

    def is_time_uncertain(self, time_ns: int, index: int) -> bool:
        """Return whether a clock was wrong at `time_ns`. `index` is that of the last mark up to that time."""
        last = self.log.last_header()
        following = self.log.covering(index + 1)
        for header in filter(None, (last, following)):
            if any(period.has(time_ns) for period in header.uncertain_times):
                return True
        if following is None or following.accounts_index is not None:
            return False
        # Release 0.1 does not record uncertain periods, but a clock that was set back leaves successive
        # writes with identical timestamps.
        further = self.log.covering(following.last_index + 1)
        marks = [
            later for later in (*following.marks, *(further.marks if further else ())) if later.index > index
        ]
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
        if (header := self.log.last_header()) is not None and marks and header.last_index > marks[-1].index:
            marks.append(header.marks[-1])
        return [
            f"timeline {self.id} may mix two clusters, unless a clock was wrong: revision {higher.revision} "
            f"({time_text(higher.time_ns)}) is older than revision {lower.revision} "
            f"({time_text(lower.time_ns)}). Check the restored data, or choose by revision"
            for lower, higher in pairwise(marks)
            if higher.time_ns < lower.time_ns - CLOCK_SKEW_NS_MAX
        ][:1]

    def exclude(self, error: DamagedError) -> None:
        """Exclude a damaged file. `choose` then tries an older base, or reports what is still restorable."""
        folder, _, last = error.name.rpartition("/")
        if folder == names.log_folder(self.id):
            self.log.exclude(int(last), error)
            return
        self._problems.setdefault(error.name, error)
        self.bases = [
            base for base in self.bases if error.name not in (base.name, *map(base.name_of, base.files))
        ]

    def newest(self) -> Mark | None:
        """Return the last moment in a readable file, restorable or not; see `ArchivedLog.last_header`."""
        header = self.log.last_header()
        marks = [*(header.marks[-1:] if header else ()), *(base.mark for base in self.bases[-1:])]
        return max(marks, key=lambda mark: mark.index, default=None)

    def with_exact_end(self) -> TimelineCatalog:
        """Return a catalog whose end no overlap hides, unless the log is too long for a quick scan.

        This one stays unscanned, so that an outage during the scan cannot fail a finished replay.
        """
        if self.log.is_scanned or self._is_long:
            return self
        scanned = TimelineCatalog(self.archive, self.id, self._progress)
        scanned.log.scan()
        return self if scanned.newest() == self.newest() or not scanned.bases else scanned

    def highest_revision(self) -> int:
        """Return the highest revision that the timeline's cluster is known to have reached."""
        end = self.newest()
        return max(self.timeline.start_revision, 0 if end is None else end.revision)

    def gap_reason(self, last_index: int) -> str | None:
        """Return why the members did not continue the log after an index, or None if a file was lost."""
        later = [base for base in self.bases if base.index > last_index]
        for base in later:
            if base.gap is not None and base.gap.after_index <= last_index:
                return base.gap.reason
        if later and later[0].gap is None and self._resumes_after(later[0], last_index):
            return "the members resumed the log after a base; where they had stopped is not recorded"
        # A base is uploaded immediately, but the entries just before it may arrive up to an interval later.
        is_ahead = len(later) == 1 and bool(self.segments) and self.segments[-1] <= last_index
        return "the last changes before the next base are not uploaded yet" if is_ahead else None

    def check_headers(self) -> None:
        """Read all headers, to find wrong sizes, holes and files of another history. Raises StoreError."""
        if undelivered := self.log.scan().undelivered:
            raise self.log.error_of(undelivered[0])
        self.log.exclude_foreign()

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
        if self.bases and self._is_long:
            self._check_newest_headers()
        else:
            self.check_headers()

    def spans(self) -> list[Span]:
        """Return the restorable ranges, oldest first. Consecutive spans are separated by a gap."""
        if not self._is_long or not self._seems_unbroken():
            self.log.exclude_foreign()
        spans: list[Span] = []
        for base in self.bases:
            if not spans or spans[-1].last.index < base.index:
                last = self.log.reach(base.mark)
                last = next(
                    (last_base.mark for last_base in self.bases if last_base.index == last.index), last
                )
                spans.append(Span(base.mark, last, self._end_reason(last.index)))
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
        if not self.log.is_scanned:
            lines.append("  if no other file is damaged; `etcdpyutl backup verify` checks all of them")
        return "\n".join(map(printable, lines))

    # ---- choosing

    # These methods return None if no base is old enough.

    def _choose_newest(self) -> Choice | Refusal | None:
        if not self.bases:
            return None
        return decision.choose_newest(self.bases, self.log.scan(), self._listed_index_max)

    def _choose_revision(self, revision: int) -> Choice | Refusal | None:
        base = next((base for base in reversed(self.bases) if base.revision <= revision), None)
        if base is None:
            return None
        if not self.log.is_scanned:
            found = self.log.search(lambda segment: segment.revision_before <= revision, base.index)
            choice = decision.choose_revision(base, [found] if found else [], revision)
            if choice is not None and self._is_reached(choice) and not self.log.is_scanned:
                return choice
        choice = decision.choose_revision(base, self.log.scan().usable, revision)
        return choice if choice is not None and self._is_reached(choice) else self._explain_end(base)

    def _choose_time(self, time_ns: int, cluster_revision: int | None) -> Choice | Refusal | None:
        log = self.log
        if not log.is_scanned:
            after_index = max((base.index for base in self.bases if base.time_ns <= time_ns), default=0)
            found = log.search(lambda segment: segment.first_time_ns <= time_ns, after_index)
            choice = self._choose_mark([found] if found else [], time_ns)
            is_settled = choice is None or self._passes(choice, cluster_revision)
            # Overlapping segments have the times of different members, and either can have the better mark.
            if is_settled and not log.is_irregular and not log.is_scanned:
                return choice
        choice = self._choose_mark(log.scan().segments, time_ns)
        if choice is None:
            return None
        if not self._is_reached(choice):
            return self._explain_end(choice.base)
        if choice.is_after_end:
            newest = self._choose_newest()
            if not isinstance(newest, Choice) or newest.last_index > choice.last_index:
                return self._explain_end(choice.base)
        return choice

    def _choose_mark(self, segments: Iterable[Segment], time_ns: int) -> Choice | None:
        """Choose among the marks of the bases and of some segments, and add the doubts about that time."""
        marks: list[Mark] = []
        for segment in segments:
            is_around = segment.first_time_ns <= time_ns < segment.end.time_ns
            header = self.log.header(segment.first_index) if is_around else None
            marks += header.marks if header else [segment.end]
        choice = decision.choose_time(self.bases, marks, time_ns)
        if choice is None or (mark := choice.mark) is None:
            return None
        is_exact = time_ns in (mark.time_ns, mark.time_ns + -mark.time_ns % 1_000_000)  # see `time_text`
        return replace(
            choice,
            is_after_end=not is_exact and self.log.covering(mark.index + 1) is None,
            has_late_writes=not is_exact and self._has_late_writes(mark),
            is_clock_wrong=self.is_time_uncertain(time_ns, mark.index),
        )

    def _is_reached(self, choice: Choice) -> bool:
        base = choice.base
        return choice.last_index == base.index or choice.last_index <= self.log.reach(base.mark).index

    def _passes(self, choice: Choice, cluster_revision: int | None) -> bool:
        """Return whether the chain reaches the time of a choice, or has all writes of the cluster."""
        is_complete = cluster_revision is not None and choice.revision >= cluster_revision
        return self._is_reached(choice) and (is_complete or not choice.is_after_end)

    def _explain_end(self, base: BaseManifest) -> Refusal:
        log = self.log.scan()
        return decision.explain_hole(self.bases, log, log.reach(base.mark).index + 1)

    def _has_late_writes(self, mark: Mark) -> bool:
        """Return whether a write with an unknown time lies between `mark` and the next exact mark."""
        index = mark.index
        while header := self.log.covering(index + 1):
            for later in header.marks:
                if later.index > index and (not later.is_approximate or later.revision > mark.revision):
                    return later.is_approximate
            index = header.last_index
        return False

    def _refusal(self, revision: int | None, time_ns: int | None) -> NotRestorableError:
        spans = self.spans()
        end = self.newest()
        moment = "the newest state"
        is_early = False
        is_late = False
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

    # ---- listing

    def _check_newest_headers(self) -> None:
        base = self.bases[-1]
        last = self.log.last_header()
        last_index = base.index if last is None else last.last_index
        after_index = base.index - 1 if self.log.covering(base.index) else base.index
        try:
            with self._progress("Checking the newest headers", in_bytes=False):
                for _ in self.log.headers(after_index, last_index):
                    pass
        except DamagedError, NewerFormatError:
            self.log.scan()

    def _seems_unbroken(self) -> bool:
        """Return whether the log is one chain at its end and at the bases, where gaps end."""
        self.log.last_header()
        for base in self.bases:
            self.log.covering(base.index)  # scans at a hole
            self.log.covering(base.index + 1)
        return not self.log.is_scanned and not self.log.is_irregular

    @property
    def _is_long(self) -> bool:
        return len(self.segments) > (
            CHECKED_REMOTE_MAX if self.archive.store.is_remote else CHECKED_LOCAL_MAX
        )

    def _is_affected_by(self, name: str) -> bool:
        """Return whether a name refers to a listed segment, a file of a usable base, or a lost manifest."""
        folder, _, last = name.rpartition("/")
        if folder == names.log_folder(self.id) and names.SEGMENT.fullmatch(last):
            return self.log.size_of(int(last)) > 0
        if names.MANIFEST.fullmatch(last):
            return all(name != base.name for base in self.bases)
        return any(name == base.name_of(file) for base in self.bases for file in base.files)

    def _resumes_after(self, base: BaseManifest, last_index: int) -> bool:
        """Return whether the segment after `last_index` begins a new chain at a base.

        A base that existed before the gap that it closes has no record of the gap.
        """
        if list(self.log.listed(last_index, base.index + 1)) != [base.index + 1]:
            return False
        header = self.log.header(base.index + 1)
        return header is not None and not header.previous_digest

    def _end_reason(self, last_index: int) -> str:
        if last_index >= self._listed_index_max:
            return ""
        error = self.log.error_of(last_index + 1)
        is_absent = isinstance(error, MissingError) and error.name not in self.problems
        reason = self.gap_reason(last_index) if is_absent else None
        return str(error) if reason is None else f"a gap: {reason}"

    def _read_timeline(self) -> Timeline:
        try:
            return self.archive.read_timeline(self.id)
        except (DamagedError, NewerFormatError) as error:
            self._problems[names.timeline_name(self.id)] = error.copy()
        cluster_id = self.bases[0].cluster_id if self.bases else 0
        time_ns = self.bases[0].time_ns if self.bases else 0
        return Timeline(id=self.id, cluster_id=cluster_id, created_ns=time_ns, reason="unknown")


def doubt_about_latest(timelines: Sequence[TimelineCatalog]) -> str:
    """Return why the timeline that began last may not hold the newest data, or an empty text."""
    *earlier, latest = timelines
    if latest.is_empty:
        return "has no base"
    earlier = [catalog for catalog in earlier if not catalog.is_empty]
    if earlier and not latest.timeline.parent:
        return "continues no other one, so its cluster may have been bootstrapped on empty volumes"
    if earlier and latest.timeline.reason != IN_PLACE:
        return (
            f"may be a drill's, because no recovery in place began it ({printable(latest.timeline.reason)})"
        )
    for other in earlier:
        end = other.newest()
        if end is None and names.timeline_name(other.id) in other.problems:
            return f"may be older than timeline {other.id}, which cannot be read"
        if other.timeline.parent == latest.id or (end and end.time_ns > latest.timeline.created_ns):
            return f"began before timeline {other.id} ended"
    return ""


def time_text(time_ns: int) -> str:
    """Format a time in RFC 3339, rounded up to milliseconds so that `--time` selects the same mark."""
    moment = datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=-(-time_ns // 1_000_000))
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")
