"""Reads the newest changes of the selected keys, and their authors, by replaying a backup archive.

A range delete or a revocation names no key, so only a replay shows what it has changed. The search replays
the log after the newest *base* (a full snapshot), then the log after the base before it, until it has
enough rows. It continues in the timeline's ancestors, from each fork. Revisions that the archive lacks are
read from the cluster if possible, without their authors.
"""

from collections import deque
from functools import partial
from typing import Final

from etcdpy.commands.commandline.archive_flags import read_cluster_archive
from etcdpy.commands.ctl.rollback.archive import UNCONFIRMED, require_named
from etcdpy.operations.backup.catalog import TimelineCatalog, time_text
from etcdpy.operations.backup.errors import DamagedError, MissingError, NotRestorableError, WrongKeyError
from etcdpy.operations.invocation.progress import Progress
from etcdpy.operations.past import find_lineage, refusing_other_history
from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.tools.history.changes import Change, Findings, Gap, NewestChanges
from etcdpy.tools.history.evidence import SAMPLE_KEYS, check_keys
lazy from etcdpy.operations.backup.authors import Author
lazy from etcdpy.operations.backup.change_replay import (
    ChangeReplay,
    replay_changes,  # requires Unix
)
lazy from etcdpy.operations.backup.format import BaseManifest, Mark, SegmentHeader
lazy from etcdpy.operations.invocation.options import Options
lazy from etcdpy.raft.messages import Entry
lazy from etcdpy.state.mvcc import Store
lazy from etcdpy.state.mvcc.records import Event
lazy from etcdpy.tools.history.cluster import ClusterChanges
lazy from etcdpy.tools.history.keys import History

NOT_ARCHIVED: Final = "they are not archived yet; `etcdpyctl doctor` shows whether the backup works"
BEFORE_ARCHIVE: Final = "they are older than its first base"
# Maximum number of unreadable files that the output names.
PROBLEMS_MAX: Final = 10


def _end_of(timeline: TimelineCatalog) -> Mark:
    """Return the position at which the timeline's archived log ends.

    A base snapshot beyond that position counts only if it follows a gap. Otherwise the log has yet to catch
    up with it.
    """
    if not timeline.bases:
        raise NotRestorableError(timeline.describe())
    header = timeline.log.last_header()
    marks = [timeline.bases[0].mark, *(base.mark for base in timeline.bases if base.gap is not None)]
    return max([*marks, *(header.marks[-1:] if header else ())], key=lambda mark: mark.index)


class ArchiveSearch:
    """Goes back through the cluster's timelines, base by base. A subclass can collect something else."""

    def __init__(
        self, history: History, cluster: ClusterChanges, options: Options, limit: int, since_ns: int
    ) -> None:
        self._history = history
        self._cluster = cluster
        self._current = history.header().revision
        self._lineage = find_lineage(
            history, read_cluster_archive(options), lambda own: _end_of(own).revision >= self._current
        )
        self._timeline = self._lineage.own  # the one that is being searched
        self._options = options
        self._limit = limit
        self._since_ns = since_ns
        self._found = Findings(0, 0, timeline=self._timeline.id)
        self._is_verified = False

    @property
    def _rows_left(self) -> int:
        return self._limit - len(self._found.changes)

    @property
    def _is_complete(self) -> bool:
        return not self._rows_left

    def run(self) -> Findings:
        """Return the newest changes since `since_ns`. Raises BackupError, CommandError or EtcdError."""
        end = _end_of(self._timeline).revision
        newest = self._cluster.read(self._limit, end, max(end, self._current))
        with refusing_other_history(self._timeline):
            return self._go_back(newest)

    def _go_back(self, newest: Findings) -> Findings:
        """Search the timelines. `newest` has the cluster's changes after the end of the log."""
        found = self._found
        found.revision = newest.revision
        end = _end_of(self._timeline)
        if newest.changes or newest.begins_after > end.revision:
            self._add_unarchived(end.revision, newest, NOT_ARCHIVED)
        first = self._search_timeline(end)
        ancestors = self._lineage.ancestors()
        while not self._is_enough_at(first) and (ancestor := next(ancestors, None)):
            found.notes.append(ancestor.describe())
            reason = f"they are between timeline {ancestor.timeline.id} and the first base of the next one"
            self._fill_gap(ancestor.fork.resumes_at, first.revision, reason)
            self._timeline = ancestor.timeline
            first = self._search_timeline(ancestor.fork.last)
        if self._is_enough_at(first):
            first = [timeline.bases[0].mark for timeline in self._lineage.timelines if timeline.bases][-1]
        elif parent := self._timeline.timeline.parent:
            found.notes.append(f"The archive lacks this cluster's earlier past, in timeline {parent}.")
        self._add_beginning(first)
        return found

    def _is_enough_at(self, reached: Mark) -> bool:
        return self._is_complete or reached.time_ns < self._since_ns

    def _search_timeline(self, end: Mark) -> Mark:
        """Search the current timeline from `end` backwards, and return its beginning."""
        timeline = self._timeline
        first = timeline.bases[0].mark
        problem = BEFORE_ARCHIVE
        for base in [base for base in reversed(timeline.bases) if base.index <= end.index]:
            if self._is_verified and self._is_enough_at(end):
                break
            try:
                self._replay(base, end)
            except (DamagedError, WrongKeyError) as error:
                # Go on: a replay from an earlier base may cover these revisions.
                problem = self._explain(error)
            else:
                end = base.mark
                problem = BEFORE_ARCHIVE
        if not self._is_verified:
            raise NotRestorableError(f"no base of the archive can be read: {problem}")
        if problem != BEFORE_ARCHIVE:
            self._fill_gap(first.revision, end.revision, problem)
        problems = [str(error) for error in timeline.problems.values()][:PROBLEMS_MAX]
        self._found.notes += (f"Warning: {warning}." for warning in (*problems, *timeline.mixing_warnings()))
        return first

    def _add_beginning(self, first: Mark) -> None:
        """Add the cluster's changes from before the first base snapshot. They have no times for `--since`."""
        found = self._found
        found.begins_after = first.revision
        found.notes.append(
            f"The archive begins after revision {first.revision}, at {time_text(first.time_ns)}."
        )
        if self._since_ns:
            return
        found.begins_after = min(first.revision, self._history.oldest_revision())
        if not self._is_complete and found.begins_after < first.revision:
            older = self._cluster.read(self._rows_left, 0, first.revision)
            found.begins_after = older.begins_after
            if older.changes:
                self._add_unarchived(older.begins_after, older, BEFORE_ARCHIVE)

    def _replay(self, base: BaseManifest, end: Mark) -> None:
        """Add the changes after a base, up to `end`. Raises BackupError if the base cannot be read."""
        rows: deque[Change] = deque(maxlen=self._rows_left)
        index = base.index
        revision = base.revision
        problem = ""
        label = f"Replaying the log from {time_text(base.time_ns)}"
        with replay_changes(self._timeline, base, self._history.selection.contains, Progress) as replay:
            try:
                with Progress(label, end.index - base.index, in_bytes=False) as progress:
                    for header, entries in self._timeline.log.entries(base.index, end.index):
                        rows.extend(reversed(self._apply(replay, header, entries)))
                        index = entries[-1].index
                        revision = replay.store.revision
                        progress.advance(len(entries))
            except (DamagedError, WrongKeyError) as error:
                problem = self._explain(error)
                if isinstance(error, MissingError):
                    problem = self._timeline.gap_reason(index) or problem
            if not self._is_verified:
                self._verify(replay.store)
        self._fill_gap(revision, end.revision, problem)
        self._found.changes += list(reversed(rows))[: self._rows_left]

    def _apply(self, replay: ChangeReplay, header: SegmentHeader, entries: list[Entry]) -> list[Change]:
        """Replay entries of a segment, and return their rows, newest first."""
        changes = NewestChanges(self._limit, partial(self._read_value, replay.store))
        replay.apply(header, entries, partial(self._collect, changes))
        return changes.rows()

    def _collect(self, changes: NewestChanges, event: Event, author: Author) -> None:
        if author.time_ns < self._since_ns:
            return
        if event.type is type(event.type).PUT:  # importing the enum would require Unix
            value = KeyValue.FromString(event.kv).value if self._cluster.with_values else None
            changes.add_put(event.mod_revision, event.key, value, author)
        else:
            changes.add_deletion(event.mod_revision, event.key, author)

    def _read_value(self, store: Store, key: bytes, revision: int) -> bytes | None:
        found = store.range(key, revision=revision).kvs if self._cluster.with_diffs else []
        return KeyValue.FromString(found[0]).value if found else None

    def _explain(self, error: DamagedError | WrongKeyError) -> str:
        """Return an error as the reason for a gap. Raise it if the key for the newest files is missing."""
        if isinstance(error, WrongKeyError) and not self._is_verified:
            raise error
        return str(error)

    def _verify(self, store: Store) -> None:
        """Check that a replayed store belongs to the cluster. Raises OtherHistory or NotRestorableError."""
        with Progress("Comparing the archive with the cluster", in_bytes=False):
            if not check_keys(self._history, store, SAMPLE_KEYS):
                require_named(self._timeline, self._options)
                self._found.notes.append(UNCONFIRMED)
        self._is_verified = True

    def _fill_gap(self, after: int, last: int, reason: str) -> None:
        if after < last and self._rows_left:
            self._add_unarchived(after, self._cluster.read(self._rows_left, after, last), reason)

    def _add_unarchived(self, after: int, live: Findings, reason: str) -> None:
        """Add what the cluster has of the revisions from `after` to `live.revision`."""
        found = self._found
        found.changes += live.changes
        found.notes += [note for note in live.notes if note not in found.notes]
        if live.begins_after < live.revision:
            found.gaps.append(Gap(live.begins_after + 1, live.revision, reason, is_missing=False))
        if after < live.begins_after:
            found.gaps.append(Gap(after + 1, live.begins_after, reason, is_missing=True))
