"""The data of one member in the model, and the settings of a run."""

from dataclasses import dataclass
from functools import cached_property
from typing import NamedTuple

from etcdpy.operations.fencing.records import Exemptions, History, LogTail, Record

ORIGINAL = 1  # recovered clusters have higher ids, and unrelated ones have negative ids
BUMP = 1000
NO_EXEMPTIONS = Exemptions()


class Violation(Exception):
    """A broken promise. The first argument is its kind."""


class Entry(NamedTuple):
    """An acknowledged write, or the request with which a member publishes after an election."""

    id: int
    term: int
    is_write: bool


class Settings(NamedTuple):
    """What varies between runs.

    Attributes:
        archive_lag: how many entries the archive lacks; None if the members have no archive.
        elects_first: whether running members elect a leader before they notice other clusters, as they may
            after a partition. A member that starts always asks first.
        restarts: whether a service manager starts a member again until the operator stops it.
        described: how many entries at the end of a log have known contents.
    """

    archive_lag: int | None = None
    elects_first: bool = False
    restarts: bool = False
    described: int = 100


@dataclass(frozen=True)
class Data:
    """The data of one member.

    Attributes:
        members: the member id on each host.
        base: the writes that a restore or a recovery has taken from its source.
        origin: tells restores apart; 0 after a bootstrap.
        replaced: the truth about which cluster ids a recovery has replaced.
        is_copy: the truth about whether that recovery had `--skip-peer-check`.
        learners: the hosts of the members that do not vote.
        gave_way: whether this recovered member is fenced.
        fenced_by: the clusters that have fenced this old member.
        served_beside: the truth about the successors beside which this member knows its cluster to serve.
        preferred_to: the truth about the clusters to which the operator has preferred this data.
        rejected_timelines: the truth about the clusters that the archive had when the operator did that.
        snapshot_revisions: the truth about the first revision after each recovery from only a snapshot.
    """

    cluster: int
    member_id: int
    members: dict
    base: frozenset = frozenset()
    first_revision: int = 1
    origin: int = 0
    log: tuple = ()
    record: Record | None = None
    replaced: frozenset = frozenset()
    is_copy: bool = False
    learners: frozenset = frozenset()
    gave_way: bool = False
    fenced_by: frozenset = frozenset()
    exemptions: Exemptions = NO_EXEMPTIONS
    served_beside: frozenset = frozenset()
    preferred_to: frozenset = frozenset()
    rejected_timelines: frozenset = frozenset()
    snapshot_revisions: frozenset = frozenset()

    @property
    def is_fenced(self):
        return self.gave_way or bool(self.fenced_by)

    @cached_property
    def voters(self):
        return self.members.keys() - self.learners

    @cached_property
    def history(self):
        return History(self.cluster, self.log[0].id if self.log else 0)

    @property
    def own_writes(self):
        return {entry.id for entry in self.log if entry.is_write}

    @property
    def writes(self):
        return self.base | self.own_writes

    @property
    def revision(self):
        return self.first_revision + len(self.own_writes)

    @property
    def last_index(self):
        return len(self.log) + 1

    def tail(self, described):
        """The first entry is that of the bootstrap, or the snapshot of a restore."""
        entries = dict(enumerate(self.log, 2))
        first_index = max(2 if self.origin else 1, len(self.log) + 2 - described)
        writes = {
            index: entry.id for index, entry in entries.items() if entry.is_write and index >= first_index
        }
        terms = {1: 1} | {entry.term: index for index, entry in entries.items()}
        members = frozenset(self.members.values())
        return LogTail(self.history, first_index, writes, self.last_index, terms, members)

    def accepts(self, other):
        """Return whether Raft messages pass between two members."""
        if self.log and other.log:
            return self.history == other.history
        return (self.cluster, self.origin) == (other.cluster, other.origin)
