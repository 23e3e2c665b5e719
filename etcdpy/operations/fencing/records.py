"""The record of a recovery, and what members report to each other. Nothing here reads a file or a clock."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

# Describing the end of a log decodes its entries.
DESCRIBED_ENTRIES_MAX: Final = 5000
# Stands for the request id of an entry that cannot be decoded. It equals no other entry's.
UNKNOWN_WRITE: Final = -1


class History(NamedTuple):
    """The ids of a cluster, each 0 if it is unknown. Equal flags give an equal cluster id."""

    cluster_id: int
    history_id: int = 0

    def is_same(self, other: History) -> bool:
        return all(self) and self == other


UNKNOWN_HISTORY: Final = History(0)


@dataclass(frozen=True, slots=True)
class LogTail:
    """The end of a log.

    Attributes:
        writes: the request id of each write from `first_index` on, by index. Each earlier entry may be one.
        terms: the last known index of each known term.
        members: the ids of the cluster's members at the end of the log. Empty if they are unknown.
        is_kept: in a record, whether the recovered data has all writes of this log.
    """

    history: History
    first_index: int = 0
    writes: Mapping[int, int] = field(default_factory=dict)
    committed: int = 0
    terms: Mapping[int, int] = field(default_factory=dict)
    members: frozenset[int] = frozenset()
    is_kept: bool = False
    revision: int = 0  # in a record, that of the recovery which has read this log; 0 before 0.12.0


class SnapshotMark(NamedTuple):
    """A snapshot of an unknown history, and the first revision of the cluster that was recovered from it."""

    member_ids: frozenset[int]
    last_index: int
    next_revision: int


class ArchivedCluster(NamedTuple):
    """The cluster of a timeline in the backup archive, and the histories that its recovery has replaced."""

    timeline: str
    history: History
    replaced: frozenset[History]


@dataclass(frozen=True, slots=True)
class Record:
    """What `recover --in-place` has replaced. Each member of the new cluster keeps a copy.

    Attributes:
        revision: that of the recovered data, before the bump.
        logs: those whose writes the command has kept, or has reported as left out.
        peer_urls: the old URLs. They are asked before the first election, and later now and then.
        archived: for each timeline that the command has read, the highest revision of it and its members.
        member_ids: those of the replaced clusters. A snapshot names only these, and adds `UNKNOWN_HISTORY`.
        only_reports: set by `--skip-peer-check`. Nothing has shown that those clusters have ended, and the
            result may be a copy of one that is in use. So they are reported, but no start is refused.
    """

    revision: int
    histories: frozenset[History]
    logs: tuple[LogTail, ...] = ()
    peer_urls: tuple[str, ...] = ()
    archived: Mapping[str, int] = field(default_factory=dict)
    member_ids: frozenset[int] = frozenset()
    only_reports: bool = False
    snapshots: tuple[SnapshotMark, ...] = ()
    is_rewind: bool = False  # it went back to a point in time, so later writes were dropped on purpose

    @property
    def in_force(self) -> Record:
        """The part that decides about starts."""
        return Record(self.revision, frozenset(), self.logs) if self.only_reports else self

    @property
    def cluster_ids(self) -> set[int]:
        return {history.cluster_id for history in self.histories} - {0}

    @property
    def kept_logs(self) -> list[LogTail]:
        return [log for log in self.logs if log.is_kept]

    @property
    def named(self) -> tuple[History, ...]:
        """The histories that it fences, for its timeline in the archive."""
        return tuple(sorted(filter(all, self.in_force.histories)))

    def names(self, history: History) -> bool:
        return any(map(history.is_same, self.in_force.histories))


class Exemptions(NamedTuple):
    """The ids of the recovered clusters that never fence one member again.

    Attributes:
        outlived: its own cluster has served after these had begun. That holds for its peers too.
        overruled: `recover --go-back` has preferred this member's data to theirs.
        is_overruling: after `--go-back`, the member has yet to add the successors that it finds at its start.
    """

    outlived: frozenset[int] = frozenset()
    overruled: frozenset[int] = frozenset()
    is_overruling: bool = False

    def with_overruled(self, cluster_ids: Iterable[int], *, is_overruling: bool) -> Exemptions:
        return Exemptions(self.outlived, self.overruled.union(cluster_ids), is_overruling)

    def cover(self, cluster_ids: Iterable[int]) -> bool:
        return (self.outlived | self.overruled).issuperset(cluster_ids)


@dataclass(frozen=True, slots=True)
class MemberReport:
    """What a member says about itself. Of etcd, little more than the ids is known.

    Attributes:
        is_restored: whether its cluster began with a restore or a recovery, and not empty.
        record: that of the recovery which has begun its cluster.
        unread: at most this many of its writes are unknown to the receiver's recovery. None if not counted.
        outlived: see `Exemptions`.
        tail: the end of its log. It is large, so it is present only where a rule needs it.
    """

    history: History
    member_id: int = 0
    name: str = ""
    peer_urls: tuple[str, ...] = ()
    revision: int | None = None
    has_leader: bool = False
    is_restored: bool = False
    record: Record | None = None
    unread: int | None = None
    outlived: frozenset[int] = frozenset()
    is_fenced: bool = False
    is_learner: bool = False
    last_index: int = 0
    tail: LogTail | None = None

    @property
    def cluster_id(self) -> int:
        return self.history.cluster_id
