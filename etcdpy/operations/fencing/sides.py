"""What members report to each other about their clusters. Nothing here reads a file or a clock.

Each time is in seconds on the clock of the member that holds the object. `codec` converts them.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Mapping

# Describing the end of a log decodes its entries, and the record has the id of each uncommitted write.
DESCRIBED_ENTRIES_MAX: Final = 5000


@dataclass(frozen=True, slots=True)
class Write:
    """A client's write in a log, committed or not.

    Attributes:
        request_id: 0 for a guess, which stands for entries up to `index` that a snapshot has replaced.
        time: when a member first had it. A member that catches up has it late, so this is an upper bound.
    """

    term: int
    index: int
    request_id: int
    time: float

    @property
    def position(self) -> tuple[int, int]:
        return self.term, self.index


@dataclass(frozen=True, slots=True)
class Activity:
    """When a cluster last wrote, as far as one member knows.

    Attributes:
        checked_index: no committed entry after `write` and up to this index is a client's write.
        went_back_at: the time of the last `recover --go-back`, which counts as a write.
    """

    write: Write | None = None
    checked_index: int = 0
    went_back_at: float | None = None

    @property
    def has_written(self) -> bool:
        return self.write is not None or self.went_back_at is not None

    def merged(self, other: Activity) -> Activity:
        """Combine what two members of one cluster know."""
        times = [time for time in (self.went_back_at, other.went_back_at) if time is not None]
        checked_index = max(self.checked_index, other.checked_index)
        return Activity(_last_write(self, other), checked_index, max(times, default=None))


def _last_write(first: Activity, second: Activity) -> Write | None:
    behind, ahead = sorted((first, second), key=lambda known: known.write.position if known.write else (0, 0))
    write = ahead.write
    if write is None:
        return None
    if behind.write is not None and behind.write.position == write.position:
        request_id = write.request_id or behind.write.request_id
        return replace(write, request_id=request_id, time=min(write.time, behind.write.time))
    is_refuted_guess = not write.request_id and behind.checked_index >= write.index
    return behind.write if is_refuted_guess else write


@dataclass(frozen=True, slots=True)
class History:
    """The ids of a cluster. Each is 0 if it is unknown, and then matches any."""

    cluster_id: int
    history_id: int = 0

    def matches(self, other: History) -> bool:
        pairs = ((self.cluster_id, other.cluster_id), (self.history_id, other.history_id))
        return all(first == second or not (first and second) for first, second in pairs)


@dataclass(frozen=True, slots=True)
class Record:
    """What `recover --in-place` has replaced. Each member of the new cluster keeps a copy.

    Attributes:
        time: when the command began to read its sources.
        revision: that of the recovered data, before the bump.
        member_ids, peer_urls: those of the replaced clusters.
        log_ends: the last committed index that the command has read, for each replaced history.
        request_ids: the uncommitted and the last writes in those logs. Terms and indexes would not identify
            them, because a forced or a bootstrapped cluster uses the same ones for other entries.
        outdated_ids: the replaced clusters against which the recovered data already has writes, because it
            comes from an earlier recovery of them.
        archived: the revision up to which the command knew each timeline of the archive, by id.
    """

    time: float
    revision: int
    member_ids: frozenset[int]
    peer_urls: tuple[str, ...] = ()
    log_ends: Mapping[History, int] = field(default_factory=dict)
    request_ids: frozenset[int] = frozenset()
    outdated_ids: frozenset[int] = frozenset()
    archived: Mapping[str, int] = field(default_factory=dict)

    @property
    def cluster_ids(self) -> set[int]:
        return {history.cluster_id for history in self.log_ends} - {0}

    def replaces(self, cluster_id: int, member_id: int) -> bool:
        """Return whether a member is an old one. A snapshot names only members, and later ones may exist."""
        return member_id in self.member_ids or cluster_id in self.cluster_ids


@dataclass(frozen=True, slots=True)
class LogTail:
    """The end of an old member's log.

    Attributes:
        writes: the request id of each write from `first_index` on, by index. Each earlier entry may be one.
    """

    history: History
    member_id: int
    first_index: int = 0
    writes: Mapping[int, int] = field(default_factory=dict)

    def count_left_out(self, record: Record) -> int:
        """Return how many writes none of the logs has that a recovery has read."""
        if not record.replaces(self.history.cluster_id, self.member_id):
            return 0
        ends = {known: index for known, index in record.log_ends.items() if known.matches(self.history)}
        # A snapshot does not name its cluster, so its index may be that of another.
        end = max([index for known, index in ends.items() if known.cluster_id] or ends.values(), default=0)
        later = {request_id for index, request_id in self.writes.items() if index > end}
        return max(self.first_index - 1 - end, 0) + len(later - record.request_ids)


@dataclass(frozen=True, slots=True)
class Side:
    """A member's report about its cluster.

    Attributes:
        has_served: whether the cluster has ever had a leader.
        is_empty: whether the member has bootstrapped, and has no keys.
        record: that of the recovery which has begun this cluster.
        witnessed: what members of replaced clusters have reported, if they had written since the recovery. A
            lagging old member learns from it that its side has written.
        left_out: the number of this member's writes that the receiver's cluster may lack.
    """

    history: History
    member_id: int
    name: str = ""
    peer_urls: tuple[str, ...] = ()
    has_leader: bool = False
    has_served: bool = True
    is_empty: bool = False
    activity: Activity = Activity()
    record: Record | None = None
    witnessed: Mapping[History, Activity] = field(default_factory=dict)
    left_out: int = 0

    @property
    def cluster_id(self) -> int:
        return self.history.cluster_id

    def replaces(self, other: Side) -> bool:
        return self.record is not None and self.record.replaces(other.cluster_id, other.member_id)
