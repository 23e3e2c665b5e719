"""The members of the Raft configuration: voters and learners, replication progress, and quorum rules."""

from collections import deque
from enum import IntEnum
from typing import TYPE_CHECKING

from .messages import ConfState

if TYPE_CHECKING:
    from collections.abc import Mapping


class VoteResult(IntEnum):
    """Outcome of a vote so far: pending, lost or won."""

    PENDING = 0
    LOST = 1
    WON = 2


class ProgressState(IntEnum):
    """How a leader sends entries to a follower (see `Progress`)."""

    PROBE = 0
    REPLICATE = 1
    SNAPSHOT = 2


class ProgressTracker:
    """The configuration, with the replication progress of each member.

    To change the configuration, use `confchange.change_configuration`, which returns a copy.
    """

    __slots__ = ("_inflight_messages_max", "learners", "progress_by_id", "voters")

    def __init__(self, state: ConfState, last_index: int, inflight_messages_max: int) -> None:
        """Start from a stored configuration, with every member in the probe state."""
        self._inflight_messages_max = inflight_messages_max
        self.voters = set(state.voters)
        self.learners = set(state.learners)
        self.progress_by_id: dict[int, Progress] = {}  # in ascending ID order
        for id_ in sorted(self.voters | self.learners):
            self.add_progress(id_, last_index)
        self.check_invariants()

    def is_only_voter(self, id_: int) -> bool:
        return len(self.voters) == 1 and id_ in self.voters

    def committed_index(self) -> int:
        """Return the highest index that is replicated on a quorum."""
        progress_by_id = self.progress_by_id
        matches = [progress_by_id[id_].match for id_ in self.voters]
        return matches[0] if len(matches) == 1 else majority_index(matches)

    def echoed_round(self) -> int:
        """Return the latest heartbeat round that a quorum has echoed."""
        progress_by_id = self.progress_by_id
        return majority_index([progress_by_id[id_].echoed_round for id_ in self.voters])

    def vote_result(self, votes: Mapping[int, bool]) -> VoteResult:
        """Tally the votes. The result is pending while the missing votes can still change it."""
        needed = len(self.voters) // 2 + 1
        granted = sum(1 for voter in self.voters if votes.get(voter, False))
        if granted >= needed:
            return VoteResult.WON
        missing = sum(1 for voter in self.voters if voter not in votes)
        return VoteResult.PENDING if granted + missing >= needed else VoteResult.LOST

    def is_quorum_active(self) -> bool:
        active = {id_: progress.is_active for id_, progress in self.progress_by_id.items()}
        return self.vote_result(active) is VoteResult.WON

    def conf_state(self) -> ConfState:
        return ConfState(sorted(self.voters), sorted(self.learners))

    def copy(self) -> ProgressTracker:
        """Copy the configuration. Both copies share the `Progress` objects."""
        copy = ProgressTracker(self.conf_state(), 0, self._inflight_messages_max)
        copy.progress_by_id = dict(self.progress_by_id)
        return copy

    def add_progress(self, id_: int, last_index: int) -> None:
        # A new member counts as active. Otherwise CheckQuorum could depose the leader before the member has
        # had time to respond.
        inflights = Inflights(self._inflight_messages_max)
        self.progress_by_id[id_] = Progress(max(last_index, 1), inflights, is_active=True)

    def check_invariants(self) -> None:
        assert set(self.progress_by_id) == self.voters | self.learners, (
            list(self.progress_by_id),
            self.conf_state(),
        )
        assert self.learners.isdisjoint(self.voters), self.conf_state()


def majority_index(matches: list[int]) -> int:
    """Return the highest index that a majority has reached. `matches` has one index for each voter."""
    return sorted(matches)[(len(matches) - 1) // 2]


class Progress:
    """A leader's view of one member: the last index known to match (`match`) and the next to send (`next`).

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
        "silent_ticks",
        "state",
    )

    def __init__(self, next_index: int, inflights: Inflights, *, is_active: bool) -> None:
        assert next_index > 0, next_index
        self.match = 0
        self.next = next_index
        self.state = ProgressState.PROBE
        self.inflights = inflights
        self.is_active = is_active  # has sent a message since the last CheckQuorum round
        self.silent_ticks = 0  # since its last response, or since the term began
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
        self.silent_ticks = 0
        self.sent_commit = 0
        self.echoed_round = 0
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

    def sent_entries(self, count: int) -> None:
        """Account for an append message with `count` entries."""
        assert self.state is not ProgressState.SNAPSHOT, self.next
        if count == 0:
            return
        if self.state is ProgressState.PROBE:
            self.is_flow_paused = True
            return
        self.next += count
        self.inflights.add(self.next - 1)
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
    """Sliding window of unacknowledged append messages, with the last index of each."""

    __slots__ = ("_last_indexes", "_messages_max")

    def __init__(self, messages_max: int) -> None:
        self._last_indexes: deque[int] = deque()
        self._messages_max = messages_max

    def __len__(self) -> int:
        return len(self._last_indexes)

    @property
    def is_full(self) -> bool:
        return len(self._last_indexes) >= self._messages_max

    def add(self, last_index: int) -> None:
        indexes = self._last_indexes
        assert not indexes or indexes[-1] < last_index, (indexes[-1], last_index)
        indexes.append(last_index)

    def free_to(self, index: int) -> None:
        """Remove the messages up to an acknowledged index."""
        indexes = self._last_indexes
        while indexes and indexes[0] <= index:
            indexes.popleft()

    def clear(self) -> None:
        self._last_indexes.clear()
