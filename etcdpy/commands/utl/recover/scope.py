"""Finds the clusters that `--in-place` replaces, and describes them in the record for `operations.fencing`.

It replaces the clusters whose data it exchanges or has set aside, and those that list the new member's peer
URL. Towards any other cluster, the result is a copy, which neither fences nor gives way.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from etcdpy.commands.utl.recover.archive import ArchiveSource
from etcdpy.commands.utl.recover.old_members import check_stopped, find_listening, lists_any
from etcdpy.commands.utl.recover.replaced import OldData
from etcdpy.commands.utl.recover.source import MemberSource
from etcdpy.operations.fencing.sides import History, Record

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence
    from pathlib import Path

    from etcdpy.commands.utl.recover.facts import Facts
    from etcdpy.commands.utl.recover.replaced import Replaced
    from etcdpy.commands.utl.recover.source import Source

# The record names the uncommitted writes of each log, and this many of its last ones.
# Only their time protects earlier ones.
REQUEST_IDS_MAX: Final = 100


class Scope:
    """The clusters of a recovery. Raises CommandError while one that it replaces is running.

    Attributes:
        replaced: the data of the clusters that it replaces.
        replaced_names, copied_names: the names of that data, and of the rest.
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
        listed = [_describe(source, scratch_dir) for source in sources]
        self.warnings = [warning for old in listed for warning in old.members.warnings]
        known = [*target.all, *target.others]
        own = known
        if checks_peers:
            # The host may have left a cluster long ago, which still runs without it.
            own = [old for old in own if old is target.current or not _runs_elsewhere(old, new_urls)]
        evidence = [*own, *(old for old in listed if lists_any(old.members, new_urls))]
        self.replaced = [*own, *(old for old in listed if _belongs_to(old, evidence))]
        self.replaced_names = _names(self.replaced)
        others = [old for old in (*known, *listed) if old.facts.name not in self.replaced_names]
        self.copied_names = _names(others)
        self._archives = [source for source in sources if isinstance(source, ArchiveSource)]
        if checks_peers:
            check_stopped(url for old in self.replaced for url in old.members.urls)
            if listening := find_listening(url for old in others for url in old.members.urls):
                self.warnings.append(
                    f"a source's cluster still runs at {listening}. It is not fenced, so there are two"
                )

    @property
    def member_ids(self) -> frozenset[int]:
        """The ids that the new cluster lists as removed."""
        return frozenset(member_id for old in self.replaced for member_id in old.members.ids)

    def record(self, chosen: Facts, time: float) -> Record | None:
        """Return the record, or None if the result is only a copy."""
        if not self.replaced:
            return None
        earlier = [old.record for old in self.replaced if old.record is not None]
        urls = {url for old in self.replaced for url in old.members.urls}
        urls.update(*(record.peer_urls for record in earlier))
        return Record(
            time=time,
            revision=chosen.revision_max,
            member_ids=self.member_ids,
            peer_urls=tuple(sorted(urls)),
            log_ends=self._log_ends(earlier),
            request_ids=frozenset(number for old in self.replaced for number in _last_writes(old.facts)),
            outdated_ids=self._outdated_ids(chosen),
            archived=self._archived(),
        )

    def _log_ends(self, earlier: Sequence[Record]) -> dict[History, int]:
        ends = [end for record in earlier for end in record.log_ends.items() if end[0].cluster_id]
        ends += [(old.facts.history, old.facts.committed) for old in self.replaced]
        for archive in self._archives:
            if archive.facts.name in self.replaced_names:
                ends += archive.later_log_ends()
        return dict(sorted(ends, key=lambda end: end[1]))  # the highest index of each history stays

    def _outdated_ids(self, chosen: Facts) -> frozenset[int]:
        """Return the clusters that the chosen one has replaced, if it has writes against them."""
        outdated: set[int] = set()
        for old in self.replaced:
            if old.record is not None and old.facts.cluster_id == chosen.cluster_id:
                outdated |= old.record.cluster_ids if old.has_written else old.record.outdated_ids
        return frozenset(outdated)

    def _archived(self) -> dict[str, int]:
        """Return the revision of each timeline, or a higher one that its members may still upload."""
        archived = {}
        for timeline in (timeline for archive in self._archives for timeline in archive.timelines):
            own = [old.facts for old in self.replaced if old.facts.cluster_id == timeline.timeline.cluster_id]
            archived[timeline.id] = max([timeline.highest_revision(), *(facts.revision_max for facts in own)])
        return archived


def _describe(source: Source, scratch_dir: Path | None) -> OldData:
    members = source.read_members(scratch_dir)
    if isinstance(source, MemberSource):
        return OldData(source.facts, members, None, source.record, source.has_written)
    return OldData(source.facts, members)


def _belongs_to(old: OldData, clusters: Sequence[OldData]) -> bool:
    """Return whether data has the id of one of these clusters, or one of its members."""
    return any(
        0 != old.facts.cluster_id == other.facts.cluster_id
        or not old.members.peer_urls.keys().isdisjoint(other.members.peer_urls)
        for other in clusters
    )


def _runs_elsewhere(old: OldData, new_urls: Sequence[str]) -> bool:
    return not lists_any(old.members, new_urls) and bool(find_listening(old.members.urls))


def _names(data: Iterable[OldData]) -> list[str]:
    return list(dict.fromkeys(old.facts.name for old in data))


def _last_writes(facts: Facts) -> list[int]:
    writes = facts.tail.writes
    last = sorted(writes)[-REQUEST_IDS_MAX:]
    return [request_id for index, request_id in writes.items() if index > facts.committed or index in last]
