"""Finds the clusters that `--in-place` replaces, and describes them in the record for `operations.fencing`.

It replaces the clusters whose data it exchanges or sets aside, and the sources' clusters that list the new
member's peer URL. Towards any other source, the result is a copy, which neither fences nor is fenced.

A host also keeps data of clusters that it has left long ago, and that may live on without it. Naming one of
those would let it fence the new member. So earlier copies are not named, unless they are sources.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final
lazy from pathlib import Path

from etcdpy.api.peer.addresses import find_listening, share_address
from etcdpy.operations.fencing.records import UNKNOWN_HISTORY, Record, SnapshotMark
from etcdpy.operations.recover.archive import ArchiveSource
from etcdpy.operations.recover.facts import SourceKind
from etcdpy.operations.recover.old_members import check_voters_stopped
from etcdpy.operations.recover.replaced import OldData
from etcdpy.operations.recover.source import MemberSource
lazy from etcdpy.operations.fencing.records import History, LogTail
lazy from etcdpy.operations.recover.facts import Facts
lazy from etcdpy.operations.recover.replaced import Replaced
lazy from etcdpy.operations.recover.source import Source

# The record names the uncommitted writes of each log, and this many committed ones. A member that lags
# further is judged by its terms.
REQUEST_IDS_MAX: Final = 1000


class Scope:
    """The clusters of a recovery. Raises CommandError while one that it replaces is running.

    Attributes:
        replaced: the data of the clusters that it replaces.
        replaced_names, copied_names: the names of that data, and of the other sources.
    """

    def __init__(
        self,
        target: Replaced,
        sources: Sequence[Source],
        new_urls: Sequence[str],
        scratch_dir: Path | None,
        *,
        checks_peers: bool,
    ) -> None:
        directories = [source.facts for source in sources if isinstance(source, MemberSource)]
        directories += [source.facts for source in (target.source, *target.other_sources) if source]
        listed = [_describe(source, directories, scratch_dir) for source in sources]
        self.warnings = [warning for old in listed for warning in old.members.warnings]
        own = _find_own(target.latest, listed)
        if checks_peers:
            own = [old for old in own if old is target.current or not _runs_elsewhere(old, new_urls)]
        evidence = [*own, *(old for old in listed if share_address(old.members.urls, new_urls))]
        self.replaced = [*own, *(old for old in listed if _belongs_to(old, evidence))]
        self.replaced_names = _names(self.replaced)
        others = [old for old in listed if old.facts.name not in self.replaced_names]
        self.copied_names = _names(others)
        self._checks_peers = checks_peers
        self._archives = [source for source in sources if isinstance(source, ArchiveSource)]
        if checks_peers:
            check_voters_stopped(old.members for old in self.replaced)
            if listening := find_listening(url for old in others for url in old.members.urls):
                self.warnings.append(
                    f"a source's cluster still runs at {listening}. It is not fenced, so there are two"
                )

    @property
    def fences(self) -> bool:
        """Whether old members that return can be fenced."""
        return bool(self.replaced) and self._checks_peers

    @property
    def member_ids(self) -> frozenset[int]:
        """The ids that the new cluster lists as removed."""
        return frozenset(member_id for old in self.replaced for member_id in old.members.ids)

    def record(self, chosen: Facts, left_out: Mapping[str, int | None], revision: int) -> Record | None:
        """Return the record, or None if the result is only a copy.

        Args:
            left_out: for the data that was compared with the result, by name, how many writes it loses.
            revision: the first one of the new cluster.
        """
        if not self.replaced:
            return None
        earlier = [old.record for old in self.replaced if old.record is not None]
        if self._checks_peers:
            earlier = [record.in_force for record in earlier]
        urls = {url for old in self.replaced for url in old.members.urls}
        urls.update(*(record.peer_urls for record in earlier))
        histories = frozenset(self._histories()).union(*(record.histories for record in earlier))
        logs = list(self._logs(left_out, chosen.revision_max))
        snapshots = [mark for record in earlier for mark in record.snapshots]
        snapshots += [
            SnapshotMark(old.facts.members, old.facts.committed, revision)
            for old in self._unnamed()
            if old.facts.kind is SourceKind.SNAPSHOT
        ]
        return Record(
            revision=chosen.revision_max,
            histories=histories,
            logs=tuple(log for number, log in enumerate(logs) if log not in logs[:number]),
            peer_urls=tuple(sorted(urls)) if self._checks_peers else (),
            archived=self._archived({history.cluster_id for history in histories})
            if self._checks_peers
            else {},
            member_ids=self.member_ids,
            only_reports=not self._checks_peers,
            snapshots=tuple(snapshots),
        )

    def _unnamed(self) -> list[OldData]:
        """Return the replaced data of which only the members are known, and not the cluster id."""
        named = [old for old in self.replaced if old.facts.cluster_id]
        return [old for old in self.replaced if old.members.ids and not _belongs_to(old, named)]

    def _histories(self) -> Iterator[History]:
        yield from (old.facts.history for old in self.replaced if old.facts.cluster_id)
        if self._unnamed():
            yield UNKNOWN_HISTORY
        for archive in self._archives:
            if archive.facts.name in self.replaced_names:
                yield from archive.later_histories()

    def _logs(self, left_out: Mapping[str, int | None], revision: int) -> Iterator[LogTail]:
        """Yield only logs that this report accounts for, because a fenced member counts only other writes."""
        for old in {old.facts.name: old for old in self.replaced}.values():
            if old.facts.cluster_id and old.facts.name in left_out:
                is_kept = left_out[old.facts.name] == 0
                yield replace(_shortened(old.facts.tail), is_kept=is_kept, revision=revision)
                for log in old.record.logs if old.record else ():
                    yield replace(log, is_kept=log.is_kept and is_kept)

    def _archived(self, cluster_ids: set[int]) -> dict[str, int]:
        """Return each replaced timeline's revision, or a higher one that its members may still upload."""
        archived = {}
        for timeline in (timeline for archive in self._archives for timeline in archive.timelines):
            cluster_id = timeline.timeline.cluster_id
            own = [old.facts.revision_max for old in self.replaced if old.facts.cluster_id == cluster_id]
            if cluster_id in cluster_ids:
                archived[timeline.id] = max([timeline.highest_revision(), *own])
        return archived


def _describe(source: Source, directories: Sequence[Facts], scratch_dir: Path | None) -> OldData:
    members = source.read_members(scratch_dir)
    if isinstance(source, MemberSource):
        return OldData(source.facts, members, None, source.record, source.has_written)
    return OldData(
        source.identified(directories) if isinstance(source, ArchiveSource) else source.facts, members
    )


def _find_own(latest: Sequence[OldData], sources: Sequence[OldData]) -> list[OldData]:
    """Return the members' data whose clusters they still belong to, or that is a source.

    Data that was set aside before counts only beside other data of its cluster, as after an interruption.
    """
    listed = {(old.facts.cluster_id, old.facts.member_id) for old in sources}
    latest = [
        old
        for old in latest
        if (old.facts.cluster_id, old.facts.member_id) in listed or not _was_removed(old.facts)
    ]
    used = [old for old in latest if old.in_use]
    return [old for old in latest if old.in_use or _belongs_to(old, [*used, *sources])]


def _was_removed(facts: Facts) -> bool:
    return bool(facts.members) and facts.member_id not in facts.members and not facts.damage


def _belongs_to(old: OldData, clusters: Sequence[OldData]) -> bool:
    """Return whether data has the id of one of these clusters, or one of its members."""
    return any(
        0 != old.facts.cluster_id == other.facts.cluster_id
        or not old.members.peer_urls.keys().isdisjoint(other.members.peer_urls)
        for other in clusters
    )


def _runs_elsewhere(old: OldData, new_urls: Sequence[str]) -> bool:
    return not share_address(old.members.urls, new_urls) and bool(find_listening(old.members.urls))


def _names(data: Iterable[OldData]) -> list[str]:
    return list(dict.fromkeys(old.facts.name for old in data))


def _shortened(tail: LogTail) -> LogTail:
    dropped = sorted(index for index in tail.writes if index <= tail.committed)[:-REQUEST_IDS_MAX]
    first_index = dropped[-1] + 1 if dropped else tail.first_index
    writes = {index: tail.writes[index] for index in sorted(tail.writes) if index >= first_index}
    return replace(tail, first_index=first_index, writes=writes)
