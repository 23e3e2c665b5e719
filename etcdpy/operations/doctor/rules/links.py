"""Determines which members are connected, and how many failures the cluster survives with these links.

Two members exchange raft messages if either can dial the other. Snapshots and lease renewals are sent only on
connections that their sender has dialled.
"""

from collections.abc import Sequence
from itertools import combinations
from typing import Final

from etcdpy.operations.doctor.rules.volumes import can_replace_full_member
lazy from etcdpy.operations.doctor.observations import Observations, SeenMember

PEER_NETWORK: Final = "the network, the firewall and the certificates between the peer ports"
# A nine-member cluster survives this many failures. The limit bounds the number of combinations to try.
FAILURES_MAX: Final = 4


def dials(member: SeenMember, other: SeenMember) -> bool | None:
    """Return whether `member` reaches the peer port of `other`; None if `member` sent no metrics."""
    if other.has_foreign_peer_url:
        return False
    return None if member.metrics is None else other.id in member.metrics.connected_peers


def _follows(member: SeenMember, other: SeenMember) -> bool:
    return (
        member.contact is not None
        and member.contact.is_confirmed
        and member.contact.view.leader_id == other.id
    )


def is_linked(member: SeenMember, other: SeenMember) -> bool | None:
    """Return whether two members exchange raft messages; None if missing metrics leave that unknown."""
    both = (dials(member, other), dials(other, member))
    if any(both) or _follows(member, other) or _follows(other, member):
        return True
    return None if None in both else False


def is_isolated(member: SeenMember, seen: Observations) -> bool:
    """Return whether a member has no link to any other member. False if no other member sent metrics."""
    others = [other for other in seen.members if other is not member]
    return any(other.metrics for other in others) and not any(is_linked(member, other) for other in others)


def failures_survived(
    voters: Sequence[SeenMember], full: Sequence[SeenMember], leader_id: int, majority: int
) -> int | None:
    """Return how many voters may fail, in any combination; None if that depends on an unknown link.

    Args:
        voters: the voters that can be part of a quorum.
        full: the voters whose volume is full. They do not count towards the quorum, but can stop all writes.
    """
    links = {(member.id, other.id): is_linked(member, other) for member, other in combinations(voters, 2)}

    def is_alarm_raised(running_ids: set[int]) -> bool:
        running = [voter for voter in voters if voter.id in running_ids]
        return any(_raises_alarm(member, running, majority) for member in full)

    def survived(*, if_unknown: bool) -> int:
        neighbours: dict[int, set[int]] = {voter.id: set() for voter in voters}
        for (member_id, other_id), is_up in links.items():
            if is_up or (is_up is None and if_unknown):
                neighbours[member_id].add(other_id)
                neighbours[other_id].add(member_id)
        for count in range(1, FAILURES_MAX + 1):
            rests = [neighbours.keys() - set(failed) for failed in combinations(neighbours, count)]
            if not rests or not all(_can_write(rest, neighbours, leader_id, majority) for rest in rests):
                return count - 1
            if any(is_alarm_raised(rest) for rest in rests):
                return count - 1
        return FAILURES_MAX

    return survived(if_unknown=False) or (None if survived(if_unknown=True) else 0)


def _raises_alarm(full: SeenMember, running: Sequence[SeenMember], majority: int) -> bool:
    """Return whether a member with a full volume raises NOSPACE because the quorum seems to depend on it.

    The member sees only its own connections, so it may raise the alarm even if the others have a quorum.
    """
    others = sum(bool(dials(full, other)) and can_replace_full_member(other) for other in running)
    return others < majority and any(is_linked(full, other) for other in running)


def _can_write(running: set[int], neighbours: dict[int, set[int]], leader_id: int, majority: int) -> bool:
    """Return whether the running voters are certain to keep their leader or elect a new one."""

    def has_majority(member_id: int, among: set[int]) -> bool:
        return 1 + len(neighbours[member_id] & among) >= majority

    if leader_id in running:  # the leader's neighbours have its whole log, so any of them can be elected
        candidates = {leader_id} | (neighbours[leader_id] & running)
        if any(has_majority(member_id, running) for member_id in candidates):
            return True
    # Assume the worst: a voter that cannot win an election may have the longest log and deny all votes.
    while losers := {member_id for member_id in running if not has_majority(member_id, running)}:
        running = running - losers
    return bool(running)
