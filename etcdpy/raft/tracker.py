"""The members of the Raft configuration: voters and learners, replication progress, and quorum rules.

A configuration has one set of voters, or two while it is joint. A joint configuration needs a majority in
both (Raft thesis 4.3). An empty set always counts as a majority, so an unused second set has no effect.
"""

from collections import deque
from collections.abc import Callable, Collection, Mapping
from enum import IntEnum
from typing import Final

from .messages import ConfState

UNBOUNDED: Final = 1 << 64
"""Commit index of an empty voter set, which imposes no limit."""


class VoteResult(IntEnum):
    """Outcome of a vote so far: pending, lost or won."""

    PENDING = 0
    LOST = 1
    WON = 2


class ProgressState(IntEnum):
    """How a leader sends entries to a follower, see `Progress`."""

    PROBE = 0
    REPLICATE = 1
    SNAPSHOT = 2


class ProgressTracker:
    """The configuration, with the replication progress of each member.

    In a joint configuration, `voters_outgoing` holds the old voters. A voter that is being demoted to a
    learner stays in `learners_next` until the joint configuration ends, because it still votes in the old
    set. To change the configuration, use `confchange.change_configuration`, which returns a copy.
    """

    __slots__ = (
        "auto_leave",
        "learners",
        "learners_next",
        "new_inflights",
        "progress_by_id",
        "voters",
        "voters_outgoing",
    )

    def __init__(self, new_inflights: "Callable[[], Inflights]") -> None:
        self.new_inflights = new_inflights
        self.voters: set[int] = set()
        self.voters_outgoing: set[int] = set()
        self.learners: set[int] = set()
        self.learners_next: set[int] = set()
        self.auto_leave = False
        self.progress_by_id: dict[int, Progress] = {}  # in ascending order of id

    @classmethod
    def from_conf_state(
        cls, new_inflights: "Callable[[], Inflights]", state: ConfState, last_index: int
    ) -> "ProgressTracker":
        """Create a tracker from a stored configuration, with every member in the probe state."""
        tracker = cls(new_inflights)
        tracker.voters.update(state.voters)
        tracker.voters_outgoing.update(state.voters_outgoing)
        tracker.learners.update(state.learners)
        tracker.learners_next.update(state.learners_next)
        tracker.auto_leave = state.auto_leave
        for id_ in sorted({*state.voters, *state.voters_outgoing, *state.learners}):
            tracker.add_progress(id_, last_index)
        tracker.check_invariants()
        return tracker

    @property
    def is_joint(self) -> bool:
        return bool(self.voters_outgoing)

    def is_voter(self, id_: int) -> bool:
        return id_ in self.voters or id_ in self.voters_outgoing

    def is_only_voter(self, id_: int) -> bool:
        return len(self.voters) == 1 and id_ in self.voters and not self.voters_outgoing

    def all_voters(self) -> list[int]:
        return sorted(self.voters | self.voters_outgoing)

    def committed_index(self) -> int:
        """Return the highest index that is replicated on a quorum."""
        progress_by_id = self.progress_by_id
        index = majority_index([progress_by_id[id_].match for id_ in self.voters])
        if self.voters_outgoing:
            outgoing = majority_index([progress_by_id[id_].match for id_ in self.voters_outgoing])
            index = min(index, outgoing)
        return index

    def echoed_round(self) -> int:
        """Return the latest heartbeat round that a quorum has echoed."""
        progress_by_id = self.progress_by_id
        number = majority_index([progress_by_id[id_].echoed_round for id_ in self.voters])
        if self.voters_outgoing:
            outgoing = majority_index([progress_by_id[id_].echoed_round for id_ in self.voters_outgoing])
            number = min(number, outgoing)
        return number

    def vote_result(self, votes: Mapping[int, bool]) -> VoteResult:
        """Tally the votes. A joint configuration needs a majority in both voter sets."""
        results = (majority_vote(self.voters, votes), majority_vote(self.voters_outgoing, votes))
        if VoteResult.LOST in results:
            return VoteResult.LOST
        return VoteResult.PENDING if VoteResult.PENDING in results else VoteResult.WON

    def is_quorum_active(self) -> bool:
        active = {id_: progress.is_active for id_, progress in self.progress_by_id.items()}
        return self.vote_result(active) is VoteResult.WON

    def conf_state(self) -> ConfState:
        return ConfState(
            sorted(self.voters),
            sorted(self.learners),
            sorted(self.voters_outgoing),
            sorted(self.learners_next),
            self.auto_leave,
        )

    def copy(self) -> "ProgressTracker":
        """Copy the configuration. Both copies share the `Progress` objects."""
        copy = ProgressTracker(self.new_inflights)
        copy.voters = set(self.voters)
        copy.voters_outgoing = set(self.voters_outgoing)
        copy.learners = set(self.learners)
        copy.learners_next = set(self.learners_next)
        copy.auto_leave = self.auto_leave
        copy.progress_by_id = dict(self.progress_by_id)
        return copy

    def add_progress(self, id_: int, last_index: int) -> None:
        # A new member counts as active. Otherwise CheckQuorum could depose the leader before the member has
        # had time to respond.
        self.progress_by_id[id_] = Progress(max(last_index, 1), self.new_inflights(), is_active=True)

    def check_invariants(self) -> None:
        members = self.voters | self.voters_outgoing | self.learners
        assert set(self.progress_by_id) == members, (sorted(self.progress_by_id), sorted(members))
        assert self.learners.isdisjoint(self.voters | self.voters_outgoing), self.conf_state()
        assert self.learners_next <= self.voters_outgoing - self.voters, self.conf_state()
        assert self.is_joint or not self.auto_leave, self.conf_state()


def majority_index(matches: list[int]) -> int:
    """Return the highest index that a majority has reached. `matches` has one index for each voter."""
    if not matches:
        return UNBOUNDED
    return sorted(matches)[(len(matches) - 1) // 2]


def majority_vote(voters: Collection[int], votes: Mapping[int, bool]) -> VoteResult:
    needed = len(voters) // 2 + 1 if voters else 0
    granted = sum(1 for voter in voters if votes.get(voter, False))
    if granted >= needed:
        return VoteResult.WON
    missing = sum(1 for voter in voters if voter not in votes)
    return VoteResult.PENDING if granted + missing >= needed else VoteResult.LOST


class Progress:
    """A leader's view of one member: `match` is its last known matching entry, `next` the next one to send.

    - *probe*: the leader has not yet found where the logs match. It sends one append at a time, and `next`
      does not change until the response arrives.
    - *replicate*: the logs match. Entries are pipelined, so `next` runs ahead of `match`, limited by
      `inflights`.
    - *snapshot*: the entries that the follower needs are compacted. Nothing is sent until the snapshot
      transfer succeeds or fails.

    `match < next` always holds.
    """

    __slots__ = (
        "echoed_round",
        "inflights",
        "is_active",
        "is_flow_paused",
        "match",
        "next",
        "pending_snapshot",
        "sent_commit",
        "state",
    )

    def __init__(self, next_index: int, inflights: "Inflights", *, is_active: bool) -> None:
        assert next_index > 0, next_index
        self.match = 0
        self.next = next_index
        self.state = ProgressState.PROBE
        self.inflights = inflights
        self.is_active = is_active  # has sent a message since the last CheckQuorum round
        self.is_flow_paused = False  # probe: an append is in flight; replicate: the window is full
        self.pending_snapshot = 0
        self.sent_commit = 0
        self.echoed_round = 0  # the latest heartbeat round that the member has echoed in this term

    @property
    def is_paused(self) -> bool:
        return self.state is ProgressState.SNAPSHOT or self.is_flow_paused

    def reset(self, last_index: int) -> None:
        """Reset the member's progress, as at the start of a new term."""
        self.match = 0
        self.next = last_index + 1
        self.is_active = False
        self.sent_commit = self.echoed_round = 0
        self._enter(ProgressState.PROBE)

    def become_probe(self) -> None:
        after_snapshot = self.pending_snapshot if self.state is ProgressState.SNAPSHOT else 0
        self._enter(ProgressState.PROBE)
        self.next = max(self.match, after_snapshot) + 1
        self.sent_commit = min(self.sent_commit, self.next - 1)

    def become_replicate(self) -> None:
        self._enter(ProgressState.REPLICATE)
        self.next = self.match + 1

    def become_snapshot(self, index: int) -> None:
        self._enter(ProgressState.SNAPSHOT)
        self.pending_snapshot = index
        self.next = index + 1
        self.sent_commit = index

    def snapshot_finished(self, *, ok: bool) -> None:
        """Return to probing, because only an append response reveals the follower's last index."""
        if not ok:
            self.pending_snapshot = 0
        self.become_probe()
        self.is_flow_paused = True

    def sent_entries(self, count: int, size: int) -> None:
        """Account for an append message with `count` entries."""
        assert self.state is not ProgressState.SNAPSHOT, self.next
        if count == 0:
            return
        if self.state is ProgressState.PROBE:
            self.is_flow_paused = True
            return
        self.next += count
        self.inflights.add(self.next - 1, size)
        self.is_flow_paused = self.inflights.is_full

    def maybe_update(self, index: int) -> bool:
        """Record that the member has all entries up to `index`. Return whether `match` advanced."""
        if index <= self.match:
            return False
        self.match = index
        self.next = max(self.next, index + 1)
        self.is_flow_paused = False
        return True

    def maybe_decrease(self, rejected: int, hint: int) -> bool:
        """Lower `next` after an append at index `rejected` failed. Return False if the rejection is stale.

        `hint` is the highest index at which the follower's log may match.
        """
        if self.state is ProgressState.REPLICATE:
            if rejected <= self.match:
                return False
            self.next = self.match + 1
            return True
        if rejected != self.next - 1:
            return False
        self.next = max(min(rejected, hint + 1), self.match + 1)
        self.is_flow_paused = False
        return True

    def can_bump_commit(self, commit: int) -> bool:
        """Whether sending an empty append would advance the follower's commit index."""
        return commit > self.sent_commit and self.sent_commit < self.next - 1

    def _enter(self, state: ProgressState) -> None:
        self.state = state
        self.is_flow_paused = False
        self.pending_snapshot = 0
        self.inflights.clear()


class Inflights:
    """Sliding window of unacknowledged append messages, with the last index and size of each."""

    __slots__ = ("_bytes", "_bytes_max", "_messages", "_messages_max")

    def __init__(self, messages_max: int, bytes_max: int) -> None:
        self._messages: deque[tuple[int, int]] = deque()
        self._bytes = 0
        self._messages_max = messages_max
        self._bytes_max = bytes_max

    def __len__(self) -> int:
        return len(self._messages)

    @property
    def is_full(self) -> bool:
        """Whether the message or byte limit is reached. The last message may overshoot the byte limit."""
        return len(self._messages) >= self._messages_max or (0 < self._bytes_max <= self._bytes)

    def add(self, last_index: int, size: int) -> None:
        assert not self._messages or self._messages[-1][0] < last_index, (self._messages[-1], last_index)
        self._messages.append((last_index, size))
        self._bytes += size

    def free_to(self, index: int) -> None:
        """Remove the messages up to an acknowledged index."""
        messages = self._messages
        while messages and messages[0][0] <= index:
            self._bytes -= messages.popleft()[1]

    def clear(self) -> None:
        self._messages.clear()
        self._bytes = 0
