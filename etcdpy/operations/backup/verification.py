"""Checks a timeline: reads every file, replays from each base, and compares the result with the next base.

A recorded gap is not an error. A lost manifest can go unnoticed, because no other file refers to it.
"""

from dataclasses import dataclass, field
lazy from pathlib import Path

from etcdpy.operations.backup.applying import Replayer
from etcdpy.operations.backup.bases import opened_base
from etcdpy.operations.backup.comparison import Summary, summarize
from etcdpy.operations.backup.errors import DamagedError, MissingError, NewerFormatError, WrongKeyError
from etcdpy.operations.backup.replay import apply_segment
lazy from etcdpy.operations.backup.catalog import TimelineCatalog
lazy from etcdpy.operations.backup.format import BaseManifest
lazy from etcdpy.operations.backup.progress import ShowProgress
lazy from etcdpy.server.member.state import State


@dataclass(slots=True)
class TimelineReport:
    """What was checked in one timeline, and the problems found. A recorded gap is not a problem.

    Attributes:
        entries: the number of replayed entries.
        comparisons: the number of bases that matched the state replayed from the previous base.
    """

    bases: int
    segments: int
    entries: int = 0
    comparisons: int = 0
    problems: list[str] = field(default_factory=list)


def verify_timeline(timeline: TimelineCatalog, directory: Path, progress: ShowProgress) -> TimelineReport:
    """Verify a timeline, using `directory` for temporary files. Removes damaged files from `timeline`."""
    return _Verification(timeline, directory, progress).run()


class _Verification:
    def __init__(self, timeline: TimelineCatalog, directory: Path, progress: ShowProgress) -> None:
        self._timeline = timeline
        self._archive = timeline.archive
        self._directory = directory
        self._progress = progress
        self._report = TimelineReport(len(timeline.bases), len(timeline.segments))
        self._unread = set(timeline.segments)
        self._key_error: WrongKeyError | None = None

    def run(self) -> TimelineReport:
        timeline = self._timeline
        report = self._report
        timeline.log.scan()
        expected: Summary | None = None
        bases = list(timeline.bases)
        for base, following in zip(bases, [*bases[1:], None], strict=False):
            expected = self._check_base(base, following, expected)
        with self._progress("Checking the other segments", len(self._unread), in_bytes=False) as shown:
            for first_index in sorted(self._unread):
                self._check_segment(first_index)
                shown.advance(1)
        timeline.check_headers()
        report.problems += [str(error) for error in timeline.problems.values() if not self._is_pruned(error)]
        if self._key_error is not None:
            report.problems.append(f"only digests could be checked, because {self._key_error}")
        if not timeline.bases and not timeline.is_empty:
            report.problems.append(f"timeline {timeline.id} has no usable base")
        return report

    def _check_base(
        self, base: BaseManifest, following: BaseManifest | None, expected: Summary | None
    ) -> Summary | None:
        """Compare a base with `expected`, the state replayed so far. Then replay the log after the base.

        Return the expected summary of the following base, or None if the replay does not reach that base.
        """
        try:
            try:
                with opened_base(self._archive, base, self._directory, self._progress) as state:
                    if expected is not None:
                        self._compare(base, expected, self._summarize(state))
                    is_reached = self._replay(state, following)
                    return self._summarize(state) if is_reached and following is not None else None
            except WrongKeyError as error:
                self._key_error = self._key_error or error
                self._archive.check_base(base)
        except DamagedError as error:
            self._timeline.exclude(error)
        return None

    def _replay(self, state: State, following: BaseManifest | None) -> bool:
        """Apply the log up to the next base, or to the end. Return False if the replay stops earlier."""
        timeline = self._timeline
        first_index = state.backend.consistent_index
        end = timeline.newest() if following is None else following.mark
        last_index = first_index if end is None else end.index
        try:
            with self._progress("Replaying the log", last_index - first_index, in_bytes=False) as shown:
                replayer = Replayer(state)
                for header, entries in timeline.log.entries(first_index, last_index):
                    apply_segment(replayer, header, entries)
                    self._unread.discard(header.first_index)
                    self._report.entries += len(entries)
                    shown.advance(len(entries))
                replayer.finish()
        except MissingError:
            if timeline.gap_reason(state.backend.consistent_index) is None:
                raise
            return False
        except NewerFormatError:
            return False  # `_check_segment` reports it
        return True

    def _summarize(self, state: State) -> Summary:
        with self._progress("Hashing the keys", in_bytes=False):
            return summarize(state)

    def _compare(self, base: BaseManifest, replayed: Summary, stored: Summary) -> None:
        if parts := [name for name, part in replayed.items() if part != stored[name]]:
            self._report.problems.append(f"{base.name} differs from the replay up to it: {', '.join(parts)}")
        else:
            self._report.comparisons += 1

    def _check_segment(self, first_index: int) -> None:
        timeline = self._timeline
        try:
            self._archive.read_segment(timeline.id, first_index)
        except WrongKeyError as error:  # raised after the digest was checked
            self._key_error = self._key_error or error
        except DamagedError as error:
            timeline.exclude(error)
        except NewerFormatError as error:
            timeline.log.exclude(first_index, error)

    def _is_pruned(self, error: Exception) -> bool:
        """Return whether a missing file precedes the oldest base, and so was pruned during the check."""
        if not isinstance(error, MissingError):
            return False
        index = error.name.rpartition("/")[2][:20]
        return index.isdigit() and int(index) < min(self._archive.base_indexes(self._timeline.id), default=0)
