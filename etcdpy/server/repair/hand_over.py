"""The pure function that decides whether a damaged, outvoted or stalled leader hands over, and to whom."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from etcdpy.server.base.damage import Health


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


@dataclass(frozen=True, slots=True)
class HandOver:
    """Transfer the leadership to the member `target`."""

    target: int


@dataclass(frozen=True, slots=True)
class Stay:
    """Begin no transfer."""

    reason: str


def decide_hand_over(raft: Leadership, own: Health, health: Mapping[int, Health]) -> HandOver | Stay:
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
    return HandOver(min(ranked)[2]) if ranked else Stay("no voter is healthier")
