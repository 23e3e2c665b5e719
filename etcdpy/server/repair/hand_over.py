"""The pure function that decides whether a damaged, outvoted or stalled leader hands over, and to whom."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Final

from etcdpy.server.interfaces.damage import Health

# The bounds of the time for which a stalled leader waits, if it has a reason to doubt that a hand-over helps.
# The wait doubles with each recent hand-over, so that equally slow disks do not pass the leadership around.
WAIT_S_MIN: Final = 15.0
WAIT_S_MAX: Final = 120.0
# If this many other voters have stalled lately, the disks of the rest are assumed to be slow too.
SLOW_VOTERS: Final = 2


@dataclass(frozen=True, slots=True, kw_only=True)
class Leadership:
    """A member's state in Raft.

    Attributes:
        takes_proposals: False during a transfer of the leadership.
        matched: the last index that each follower is known to have, by member id.
    """

    is_leader: bool
    takes_proposals: bool
    voters: Collection[int]
    matched: Mapping[int, int]


@dataclass(frozen=True, slots=True, kw_only=True)
class Stall:
    """What a stalled leader knows from its own `RecentStalls` and those of its peers.

    Attributes:
        peers_s: each peer's longest recent stall, or 0. Peers that report none, like etcd, are missing.
    """

    held_s: float
    hand_overs: int
    peers_s: Mapping[int, float]


@dataclass(frozen=True, slots=True)
class HandOver:
    """Transfer the leadership to the member `target`."""

    target: int


@dataclass(frozen=True, slots=True)
class Stay:
    """Begin no transfer."""

    reason: str


def decide_hand_over(
    raft: Leadership, own: Health, health: Mapping[int, Health], stall: Stall
) -> HandOver | Stay:
    """Choose the healthiest voter, if that is healthier than this member. The longest log breaks a tie."""
    if not raft.is_leader:
        return Stay("this member is not the leader")
    if not raft.takes_proposals:
        return Stay("a transfer is in progress")
    ranked = [
        (state, -raft.matched[member_id], member_id)
        for member_id, state in health.items()
        if member_id in raft.voters and state < own
    ]
    if not ranked:
        return Stay("no voter is healthier")
    if own is Health.STALLED:
        if stall.hand_overs and stall.held_s < min(
            WAIT_S_MIN * 2 ** min(stall.hand_overs - 1, 8), WAIT_S_MAX
        ):
            return Stay("this member has handed over lately")
        # Once several voters qualify, one without a stall is still the better choice.
        faster = [
            candidate for candidate in ranked if stall.held_s >= _wait_s(candidate[2], raft.voters, stall)
        ]
        ranked = [candidate for candidate in faster if not stall.peers_s.get(candidate[2])] or faster
    return HandOver(min(ranked)[2]) if ranked else Stay("the other voters have stalled lately")


def _wait_s(target: int, voters: Collection[int], stall: Stall) -> float:
    """Return how long the leader's stall must last to show that the target's disk is better.

    The wait is finite, because a slow disk is better than one that hangs.
    """
    lengths_s = [length_s for peer_id, length_s in stall.peers_s.items() if length_s and peer_id in voters]
    length_s = stall.peers_s.get(target)
    if length_s is None or (not length_s and len(lengths_s) >= SLOW_VOTERS):
        length_s = min(lengths_s, default=0.0)
    return min(max(2 * length_s, WAIT_S_MIN), WAIT_S_MAX) if length_s else 0.0
