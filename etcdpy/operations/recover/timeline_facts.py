"""Reads from an archive what the choice in `timelines` needs, and the members of a timeline."""

from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
lazy from pathlib import Path

from etcdpy.operations.backup.archiver.timelines import FORCED
from etcdpy.operations.backup.bases import unpacked_base
from etcdpy.operations.backup.catalog import LATEST, doubt_about_latest
from etcdpy.operations.backup.errors import BackupError, NotRestorableError
from etcdpy.operations.backup.format import IN_PLACE
from etcdpy.operations.backup.moments import Moment, choose_files
from etcdpy.operations.backup.replay import explained_failures
from etcdpy.operations.backup.workspace import workspace
from etcdpy.operations.invocation.progress import Progress
from etcdpy.operations.offline.database import read_bucket
from etcdpy.operations.recover.decision import is_same_entry
from etcdpy.operations.recover.facts import Fingerprint
from etcdpy.operations.recover.timelines import Branch, Rival, pick, rivals, worth_restoring
from etcdpy.state.mvcc.compaction import SCHEDULED
from etcdpy.state.mvcc.records import main_of
from etcdpy.storage.backend import Bucket
lazy from etcdpy.operations.backup.catalog import Catalog, TimelineCatalog
lazy from etcdpy.operations.backup.format import Anchor
lazy from etcdpy.operations.recover.old_members import OldMembers
lazy from etcdpy.operations.recover.source import MemberSource
lazy from etcdpy.storage.bolt import BoltFile


class TimelineChoice:
    """Selects which of an archive's timelines to recover, and checks whether that would lose writes.

    `choose` sets the attributes.

    Args:
        rejected: the clusters from which the operator has gone back.

    Attributes:
        doubt: why the operator has to choose, or an empty text.
        candidates: the ids to choose from in that case.
        recommended: the parent of a forced timeline that shows no write of its own, or an empty text.
        left_out: the timelines that are not chosen.
    """

    def __init__(
        self,
        catalog: Catalog,
        moment: Moment,
        directories: Sequence[MemberSource],
        rejected: Collection[int],
        scratch_dir: Path | None,
    ) -> None:
        self._catalog = catalog
        self._moment = moment
        self._directories = directories
        self._rejected = rejected
        self._scratch_dir = scratch_dir
        self._by_id = {timeline.id: timeline for timeline in catalog.timelines}
        self.doubt = ""
        self.candidates: list[str] = []
        self.recommended = ""
        self.left_out: list[TimelineCatalog] = []

    def choose(self, flag: str | None, replaced: MemberSource | None) -> TimelineCatalog:
        """Return the timeline for a value of `--timeline`. Raises NotRestorableError.

        Args:
            replaced: the data that `--in-place` replaces. Its timeline is used if nothing else decides.
        """
        timelines = self._catalog.timelines
        is_named = flag is not None and flag.strip().lower() != LATEST
        if is_named or len(timelines) == 1 or all(timeline.is_empty for timeline in timelines):
            chosen = self._catalog.choose_timeline(flag)
        else:
            chosen = self._by_id[self._pick(replaced, wants_latest=flag is not None)]
        self.left_out = [timeline for timeline in timelines if timeline is not chosen]
        return chosen

    def _pick(self, replaced: MemberSource | None, *, wants_latest: bool) -> str:
        branches = _branches_of(self._catalog.timelines)
        restorable = [branch for branch in branches if not self._by_id[branch.id].is_empty]
        timelines = [self._by_id[branch.id] for branch in worth_restoring(restorable)]
        ids = [timeline.id for timeline in timelines]
        doubt = doubt_about_latest(timelines)
        latest = "" if doubt else ids[-1]
        has_moment = self._moment != Moment()
        with_moment = _having_moment(timelines, self._moment) if has_moment else []
        if has_moment and not with_moment and len(timelines) > 1:
            spans = (timeline.describe() for timeline in timelines)
            raise NotRestorableError("\n".join(["no timeline has that moment", *spans]))
        recorded = [latest] if wants_latest and latest else _recorded(timelines, self._directories)
        if replaced is not None and not (recorded or latest):
            recorded = _recorded(timelines, [replaced])
        chosen = pick(restorable, recorded, with_moment, latest)
        if not chosen:
            if not has_moment:  # only for its recommendation
                self._compare(ids[-1], list(rivals(ids[-1], branches)))
            self.candidates = with_moment or ids
            self.doubt = (
                "several timelines have that moment" if has_moment else f"the latest timeline {doubt}"
            )
            return self.candidates[-1]
        if self._by_id[chosen].timeline.cluster_id in self._rejected:
            self.candidates = with_moment or ids
            self.doubt = f"timeline {chosen} belongs to a cluster that --go-back has set aside"
            others = [
                name
                for name in self.candidates
                if self._by_id[name].timeline.cluster_id not in self._rejected
            ]
            return others[-1] if others else chosen
        if not has_moment:
            later = ids[ids.index(chosen) + 1 :] if wants_latest else []
            self._compare(chosen, [*rivals(chosen, branches), *map(Rival, later)])
        return chosen

    def _compare(self, chosen: str, others: Sequence[Rival]) -> None:
        ahead = sorted({rival.id for rival in others if self._has_writes(rival, self._directories)})
        if not ahead:
            return
        self.doubt = (
            f"timeline {' and '.join(ahead)} may have acknowledged writes that timeline {chosen} lacks. "
            "--force-new-cluster, an earlier recovery or a start on empty volumes causes that"
        )
        self.candidates = [*ahead, chosen]
        start = self._by_id[chosen].timeline
        is_used = any(directory.facts.revision_max > start.start_revision for directory in self._directories)
        if ahead == [start.parent] and not is_used and not self._has_writes(Rival(chosen), ()):
            self.recommended = ahead[0]

    def _has_writes(self, rival: Rival, directories: Sequence[MemberSource]) -> bool:
        """Return whether a timeline may have writes that none of these directories has."""
        timeline = self._by_id[rival.id]
        if timeline.is_empty:
            return False
        start = timeline.timeline
        try:
            write = _last_write(timeline, rival.after_index)
            if write is not None:
                return not any(_has_entry(directory, *write) for directory in directories)
            if rival.after_index:
                return False
            # Clients can write before a member has created the timeline. Only its base has those writes.
            if start.anchor is not None and any(
                _has_entry(directory, *_anchored(start.anchor)) for directory in directories
            ):
                return False
            parent = self._by_id.get(start.parent)
            if parent is not None and parent.timeline.cluster_id == start.cluster_id:
                return start.start_revision > _revision_at(parent, start.parent_index)
            return _is_written_since_restore(timeline, self._scratch_dir)
        except BackupError:
            return True


def _recorded(timelines: Sequence[TimelineCatalog], directories: Sequence[MemberSource]) -> list[str]:
    """Return the timelines of the directories. If a database is lost, go by its cluster id."""
    recorded = []
    for directory in directories:
        starts = [timeline.timeline for timeline in timelines]
        own = [start for start in starts if start.cluster_id == directory.facts.cluster_id]
        if directory.place is not None:
            own = list(filter(directory.place.is_in, own))
        if len(own) == 1:
            recorded.append(own[0].id)
    return recorded


def _has_entry(directory: MemberSource, index: int, wanted: Fingerprint) -> bool:
    found = directory.read_entries([range(index, index + 1)]).get(index) or directory.facts.entries.get(index)
    return found is not None and bool(is_same_entry(found, wanted))


def _revision_at(timeline: TimelineCatalog, index: int) -> int:
    """Return a revision that the timeline had reached at an index."""
    header = timeline.log.covering(index)
    marks = [*(header.marks if header else ()), *(base.mark for base in timeline.bases)]
    return max([timeline.timeline.start_revision, *(mark.revision for mark in marks if mark.index <= index)])


def _anchored(anchor: Anchor) -> tuple[int, Fingerprint]:
    return anchor.index, Fingerprint(anchor.term, anchor=anchor.digest)


def _branches_of(timelines: Sequence[TimelineCatalog]) -> list[Branch]:
    branches: list[Branch] = []
    for timeline in timelines:
        start = timeline.timeline
        parent = start.parent
        if not parent and start.reason == FORCED:  # the member had not yet saved the id of its timeline
            earlier = [branch.id for branch in branches if branch.cluster_id == start.cluster_id]
            parent = earlier[-1] if earlier else ""
        has_no_keys = not parent and timeline.highest_revision() <= 1 and not timeline.problems
        revisions = (start.start_revision, timeline.highest_revision())
        branches.append(
            Branch(timeline.id, start.cluster_id, parent, start.parent_index, has_no_keys, revisions)
        )
    return branches


def _having_moment(timelines: Sequence[TimelineCatalog], moment: Moment) -> list[str]:
    """Return the ids of those that have a moment. A time after several ends belongs to the last of them."""
    inside = []
    ends = []
    for timeline in timelines:
        with suppress(NotRestorableError):
            choice = choose_files(timeline, moment)
            if choice.is_after_end and choice.mark is not None:
                ends.append((choice.mark.time_ns, timeline.id))
            else:
                inside.append(timeline.id)
    ended = [name for _, name in sorted(ends)]
    found = inside or ended[-1:]
    # A copy has not ended its source's timeline, whose cluster may only have been idle at that time.
    if any(timeline.id in found and timeline.timeline.reason != IN_PLACE for timeline in timelines[1:]):
        return ended + inside
    return found


def _last_write(timeline: TimelineCatalog, after_index: int) -> tuple[int, Fingerprint] | None:
    """Return the last write in the timeline's log after an index. Raises BackupError if that is unknown."""
    log = timeline.log.scan()
    end = timeline.newest()
    floor = max(after_index, timeline.timeline.start_index)
    index = max([0 if end is None else end.index, *timeline.segments[-1:]])
    while index > floor:
        segment = log.covering(index)
        if segment is None:
            return _write_before_base(timeline, index, floor)
        before = max(segment.first_index - 1, floor)
        entries = [entry for _, part in timeline.log.entries(before, index) for entry in part]
        for entry in reversed(entries):
            if (fingerprint := Fingerprint.of(entry)).is_write:
                return entry.index, fingerprint
        index = before
    return None


def _write_before_base(timeline: TimelineCatalog, index: int, floor: int) -> tuple[int, Fingerprint] | None:
    """Return a base's last request as the last write. A base can be uploaded before its log entries."""
    for base in timeline.bases:
        if base.index == index and (anchor := base.anchor) is not None:
            return _anchored(anchor) if anchor.index > floor else None
    raise timeline.log.error_of(index)


def _is_written_since_restore(timeline: TimelineCatalog, scratch_dir: Path | None) -> bool:
    """Return whether the newest base has a later revision than the one at which a restore has compacted."""
    with _newest_base(timeline, scratch_dir) as base:
        compacted = main_of(dict(read_bucket(base, Bucket.META)).get(SCHEDULED, b""))
    return timeline.bases[-1].revision > compacted


def add_members(timeline: TimelineCatalog, members: OldMembers, scratch_dir: Path | None) -> None:
    """Add the members at the end of a timeline, without a replay. Raises BackupError."""
    with _newest_base(timeline, scratch_dir) as base:
        members.add_buckets(partial(read_bucket, base))
    start = timeline.bases[-1].mark
    for _, entries in timeline.log.entries(start.index, timeline.log.reach(start).index):
        members.add_entries(entries)


@contextmanager
def _newest_base(timeline: TimelineCatalog, scratch_dir: Path | None) -> Iterator[BoltFile]:
    if not timeline.bases:
        raise NotRestorableError("it has no usable base")
    with (
        explained_failures(scratch_dir),
        workspace(scratch_dir) as directory,
        unpacked_base(timeline.archive, timeline.bases[-1], directory, Progress) as file,
        file.open() as reader,
    ):
        yield reader
