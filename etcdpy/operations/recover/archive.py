"""The archive of a continuous backup as the source of a recovery."""

import json
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from typing import IO
lazy from pathlib import Path

from etcdpy.foundation.escaping import printable
from etcdpy.operations.backup.errors import BackupError, DamagedError, NotRestorableError, WrongKeyError
from etcdpy.operations.backup.moments import Moment, choose_files
from etcdpy.operations.backup.replay import Replay, replayed
from etcdpy.operations.fencing.records import History
from etcdpy.operations.invocation.progress import Progress
from etcdpy.operations.offline.archives import certain_revision
from etcdpy.operations.offline.new_member import data_of
from etcdpy.operations.offline.replay_outcome import backup_notes, describe_replay
from etcdpy.operations.offline.revision_bump import REVISION_MARGIN
from etcdpy.operations.recover.decision import are_related, covers
from etcdpy.operations.recover.facts import Facts, Fingerprint, SourceKind
from etcdpy.operations.recover.losses import describe_losses, describe_unknown
from etcdpy.operations.recover.old_members import OldMembers
from etcdpy.operations.recover.source import Loaded, MemberSource, Source
from etcdpy.operations.recover.timeline_facts import TimelineChoice, add_members
lazy from etcdpy.operations.backup.catalog import Catalog, TimelineCatalog
lazy from etcdpy.operations.recover.requests import Build
lazy from etcdpy.raft.messages import Entry
lazy from etcdpy.server.member.state import State
lazy from etcdpy.state.cluster.v2_format import ClusterState
lazy from etcdpy.state.mvcc.key_index import Row


class ArchiveSource(Source):
    """One timeline of an archive. All its entries are committed.

    Attributes:
        choice: why it is this timeline, and what the others have.
    """

    def __init__(
        self,
        name: str,
        catalog: Catalog,
        request: Build,
        directories: Sequence[MemberSource],
        replaced: MemberSource | None,
        rejected: Collection[int],
        scratch_dir: Path | None,
    ) -> None:
        self._moment = request.sources.moment
        self._catalog = catalog
        directories = [source for source in directories if source.facts.cluster_id not in rejected]
        self._directories = directories
        self._notes: list[Row] = []
        self._final_members: ClusterState | None = None
        self.choice = TimelineChoice(self._catalog, self._moment, directories, rejected, scratch_dir)
        # If the operator has chosen another source, only the archive's revisions and members matter. It may
        # then lack a base snapshot, and its private key is not required.
        may_be_chosen = request.sources.may_choose(name)
        timelines = self._catalog.timelines
        if not may_be_chosen and timelines and all(timeline.is_empty for timeline in timelines):
            timeline = timelines[-1]
        else:
            timeline = self.choice.choose(request.sources.timeline_id, replaced)
        self._timeline = timeline
        if request.cluster.bump is not None and request.cluster.bump < REVISION_MARGIN // 2:
            # Segments can overlap, so an earlier one may have a higher revision than the last. The default
            # bump exceeds that difference. A small one may not, so scan all segments.
            for timeline_catalog in self._catalog.timelines:
                timeline_catalog.log.scan()
        damage = ""
        try:
            base = timeline.choose().base
            if base.recipients and may_be_chosen and self._moment == Moment():
                timeline.archive.identities.check(base.name, base.recipients)
        except NotRestorableError as error:
            damage = str(next(iter(timeline.problems.values()), error)).partition("\n")[0]
        end = timeline.newest()
        # If the timeline later grows past this revision, the new member knows that the source's cluster is
        # still in use. `facts.revision` cannot serve, because it is None for a timeline without data.
        self.timeline_revision = timeline.highest_revision()
        self.facts = Facts(
            name,
            SourceKind.ARCHIVE,
            revision=None if end is None else end.revision,
            cluster_id=timeline.timeline.cluster_id,
            timeline=timeline.id,
            entries=self._named_entries(),
            committed=0 if end is None else end.index,
            damage=damage,
            is_end_unknown=end is None or any(first > end.index for first in timeline.segments[-1:]),
        )

    @property
    def timelines(self) -> Sequence[TimelineCatalog]:
        return self._catalog.timelines

    def later_histories(self) -> list[History]:
        """Return the histories of the later timelines, whose clusters the recovery replaces too."""
        later = self.timelines[self.timelines.index(self._timeline) + 1 :]
        starts = [timeline.timeline for timeline in later if not timeline.is_empty]
        return [History(start.cluster_id, start.history_id) for start in starts]

    def identified(self, directories: Sequence[Facts]) -> Facts:
        """Return the facts with the history id and the last members, as far as they are known.

        `facts` omits both, because `decide` assumes that logs with one history id have equal entries for
        equal terms. That is false for a timeline that began with `--force-new-cluster`.
        """
        facts = self.facts
        related = (
            log.history_id
            for log in directories
            if log.history_id and log.cluster_id == facts.cluster_id and are_related(log, facts)
        )
        members = frozenset(() if self._final_members is None else self._final_members.members)
        return replace(
            facts, history_id=self._timeline.timeline.history_id or next(related, 0), members=members
        )

    def describe_losses(self, timeline_id: str, sources: Sequence[Facts]) -> list[str]:
        """List the writes lost by choosing `timeline_id`. Only this source's timeline was compared."""
        losses = [
            f"the writes that only timeline {timeline.id} has, up to revision {timeline.highest_revision()}"
            for timeline in self.timelines
            if timeline.id != timeline_id and timeline.id in self.choice.candidates
        ]
        if timeline_id == self.facts.timeline:
            return losses + describe_losses(self.facts, sources)
        return losses + [describe_unknown(other) for other in sources if other is not self.facts]

    def check_moment(self) -> None:
        """Raise BackupError unless the archive has the requested moment, and a key opens its base."""
        if self._moment != Moment():
            choice = choose_files(self._timeline, self._moment)
            certain_revision(choice, "revision")
            base = choice.base
            if base.recipients:
                self._timeline.archive.identities.check(base.name, base.recipients)

    def highest_revision(self) -> int:
        return self._catalog.highest_revision()

    def read_entries(self, windows: Sequence[range]) -> Mapping[int, Fingerprint]:
        log = self._timeline.log
        found = {}
        for window in windows:
            index = window.start
            while index < window.stop:
                segment = log.scan().covering(index) or log.scan().following(index)
                if segment is None:
                    break
                first = max(index, segment.first_index)
                last = min(max(log.scan().reach(segment.end).index, first), window.stop - 1)
                # Skip a segment that is damaged, or encrypted for an older key. A restore that needs it
                # reports the error.
                with suppress(DamagedError, WrongKeyError):
                    for _, entries in log.entries(first - 1, last):
                        found.update({entry.index: Fingerprint.of(entry) for entry in entries})
                        index = entries[-1].index + 1
                index = max(index, segment.end.index + 1)
        return found

    def verified(self) -> Facts:
        """Find the part of a damaged archive's log that can still continue another source."""
        if not self.facts.damage or self.facts.is_verified:
            return self.facts
        first = self.facts.last_index + 1
        while segment := self._timeline.log.scan().covering(first - 1):
            first = segment.first_index
        unbroken_from = first if first <= self.facts.last_index else 0
        return replace(self.facts, unbroken_from=unbroken_from, is_verified=True)

    def read_members(self, scratch_dir: Path | None) -> OldMembers:
        """Return the members of this timeline and of later ones, whose clusters are replaced too."""
        members = OldMembers()
        timelines = self._catalog.timelines
        for timeline in timelines[timelines.index(self._timeline) :]:
            is_own = timeline is self._timeline
            if is_own and self._final_members is not None:
                members.add_state(self._final_members)
            elif not (timeline.is_empty or (is_own and self._is_behind_a_directory())):
                try:
                    add_members(timeline, members, scratch_dir)
                except BackupError as error:
                    reason = str(error).partition("\n")[0]
                    members.warnings.append(
                        f"the members of timeline {timeline.id} may not be fenced: {reason}"
                    )
        return members

    @contextmanager
    def load(self, scratch_dir: Path, request: Build) -> Iterator[Loaded]:
        with self._replayed(scratch_dir) as replay:
            outcome = describe_replay(self._catalog, replay, [])

            def describe(output: IO[str], _revision: int) -> None:
                if request.caller.is_json:
                    json.dump(outcome.fields, output, separators=(",", ":"))
                else:
                    lines = [f"Restored {outcome.moment}.", *outcome.remarks]
                    output.writelines(f"{printable(line)}\n" for line in lines)

            with data_of(replay.state.backend, self._notes) as data:
                yield Loaded(data, replay.revision, describe)

    @contextmanager
    def open_base(self, scratch_dir: Path) -> Iterator[State]:
        with self._replayed(scratch_dir) as replay:
            yield replay.state

    def entries_after(self, index: int) -> Iterator[Entry]:
        for _, entries in self._timeline.log.entries(index, self.facts.last_index):
            yield from entries

    def backup_notes(self) -> list[Row]:
        return self._notes

    @contextmanager
    def _replayed(self, scratch_dir: Path) -> Iterator[Replay]:
        self.check_moment()
        with replayed(self._timeline, self._moment, parent=scratch_dir, progress=Progress) as replay:
            self._notes = backup_notes(replay)
            if self._moment == Moment():
                self._final_members = replay.state.membership.state()
            yield replay

    def _is_behind_a_directory(self) -> bool:
        """Return whether a directory knows all members of this timeline, so that no base has to be read."""
        index = self.facts.last_index
        for directory in self._directories:
            log = directory.facts
            if not log.damage and index in log.entries and covers(log, self.facts):
                return log.entries[index] == self.facts.entries.get(index)
        return False

    def _named_entries(self) -> dict[int, Fingerprint]:
        """Return the entries that the metadata describes. They may be missing from the segments."""
        timeline = self._timeline
        start = self._timeline.timeline
        points = [(start.start_index, start.start_term, start.anchor)]
        points += [(base.index, base.term, base.anchor) for base in timeline.bases]
        if (header := timeline.log.last_header()) is not None:
            points.append((header.last_index, header.last_term, header.anchor))
        terms = {index: Fingerprint(term) for index, term, _ in points if index and term}
        return terms | {
            anchor.index: Fingerprint(anchor.term, anchor=anchor.digest) for _, _, anchor in points if anchor
        }
