"""Moves the leadership away from a member whose database is damaged, outvoted or stalled."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Mapping

    from etcdpy.server.base.damage import Health
    from etcdpy.server.core.member import Member


def maybe_hand_over(member: Member, health: Mapping[int, Health]) -> None:
    """Transfer the leadership to the healthiest voter, if that is healthier than this member."""
    node, own = member.node, member.state.damage.health
    if not member.is_leader or not node.takes_proposals:  # the latter is false during a transfer
        return
    followers = node.status().progress_by_id
    ranked = [
        (state, -followers[member_id].match, member_id)
        for member_id, state in health.items()
        if member_id in node.conf_state.voters and state < own
    ]
    if ranked:
        target = min(ranked)[2]
        member.log.warn("handing over the leadership", transferee=f"{target:x}", database=own.name.lower())
        member.transfer_leadership(target, lambda _: None)
