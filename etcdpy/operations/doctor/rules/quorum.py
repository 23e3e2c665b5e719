"""Derives the state of each member and of the quorum, which several rules and the summary need."""

import math
from collections import defaultdict
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from etcdpy.operations.doctor.causes import FailureCause
from etcdpy.operations.doctor.rules.links import failures_survived, is_isolated, is_linked
from etcdpy.operations.doctor.rules.volumes import has_full_volume, quota_bytes
lazy from etcdpy.operations.doctor.observations import Contact, Observations, SeenMember

# Failures that mark a member as down if no metrics are available. Other causes imply that a server responded.
_MAYBE_DOWN: Final = (
    FailureCause.UNKNOWN_NAME,
    FailureCause.CLOSED_PORT,
    FailureCause.NO_ROUTE,
    FailureCause.WRONG_URL,
)
# A member lags if it is more than LAG_ENTRIES behind and does not catch up within LAG_S.
LAG_ENTRIES: Final = 1000
LAG_S: Final = 1.0


class MemberState(Enum):
    """The state of a member, as far as doctor can determine it."""

    WORKS = auto()
    LAGS = auto()
    UNREACHABLE = auto()
    """The member runs, but cannot be examined from this machine."""
    CUT_OFF = auto()
    """The member responds to clients, but is not part of a quorum."""
    WAITING = auto()
    """The process is running but serves no clients: it is waiting to join, or waiting for a quorum."""
    STRAY = auto()
    """The member runs in a different cluster, or under a different leader."""
    DOWN = auto()
    UNSTARTED = auto()


_WORKING: Final = (MemberState.WORKS, MemberState.LAGS, MemberState.UNREACHABLE)


@dataclass(frozen=True, slots=True)
class Quorum:
    """The state of the voting members.

    Attributes:
        out_of_service: how many of the `working` voters only vote, and refuse the writes of clients.
        is_confirmed: whether a linearizable read succeeded; None if no member could attempt one.
        spare: working voters minus the majority, so negative without a quorum; None without a member list.
        survives: how many more voters may fail, in any combination; None if unknown or if writes already
            fail.
    """

    is_confirmed: bool | None
    voters: int
    working: int
    out_of_service: int
    spare: int | None
    leader_id: int
    survives: int | None


def find_quorum(seen: Observations) -> Quorum:
    """Count the working voters, find the leader, and compute how many more voters may fail."""
    is_confirmed = _is_confirmed(seen)
    voters = [member for member in seen.members if not member.is_learner]
    working = sum(state_of(voter, seen) in _WORKING for voter in voters)
    out_of_service = sum(
        voter.integrity.is_out_of_service and state_of(voter, seen) in _WORKING for voter in voters
    )
    majority = len(voters) // 2 + 1
    if is_confirmed:  # a successful read proves a majority, even if doctor cannot reach all of it
        unseen = max(majority - working, 0)
        working += unseen
        # A member that damage or a stalled flush has halted fails its own read, so it was not counted as
        # working. It still votes, so it may be one of the unseen voters of that majority.
        out_of_service += min(
            unseen, sum(voter.integrity.is_out_of_service for voter in voters) - out_of_service
        )
    own = [member for member in seen.members if state_of(member, seen) is not MemberState.STRAY]
    statuses = [member.status for member in own if member.status is not None and member.status.leader]
    leader_id = max(statuses, key=lambda status: status.raftTerm).leader if statuses and is_confirmed else 0
    spare = None if seen.member_list_problem or not voters else working - majority
    survives = None
    if (
        is_confirmed
        and spare is not None
        and len(find_sides(seen)) < 2
        and not any(map(_refuses_writes, own))
        and not are_writes_stuck(seen)
    ):
        able = [voter for voter in voters if _can_stand_in(voter, leader_id, seen)]
        survives = failures_survived(able, list(filter(has_full_volume, voters)), leader_id, majority)
    return Quorum(is_confirmed, len(voters), working, out_of_service, spare, leader_id, survives)


def are_writes_stuck(seen: Observations) -> bool:
    """Return whether no test write has committed, and some have failed although they were not rejected."""
    writes = [member.contact.write for member in seen.members if member.contact and member.contact.write]
    return any(write.is_stuck for write in writes) and all(write.error for write in writes)


def _refuses_writes(member: SeenMember) -> bool:
    status = member.status
    return status is not None and (
        any("alarm:" in error for error in status.errors) or 0 < quota_bytes(member) <= status.dbSize
    )


def _can_stand_in(member: SeenMember, leader_id: int, seen: Observations) -> bool:
    """Return whether a voter can be part of a quorum, as far as its connections allow."""
    state = state_of(member, seen)
    if (
        has_full_volume(member)
        or member.integrity.is_flush_stalled
        or state not in (*_WORKING, MemberState.CUT_OFF)
    ):
        return False
    if state is MemberState.CUT_OFF or (member.contact is not None and member.contact.read_s == math.inf):
        # The read would also fail under a new leader, unless a broken link to this leader is the cause.
        return any(other.id == leader_id and is_linked(member, other) is False for other in seen.members)
    return True


def find_sides(seen: Observations) -> list[list[Contact]]:
    """Group the contacts that accept writes by leader and term. The group that lists `seen.members` is first.

    A contact whose leader changed during the examination is included only if it is missing from another
    group's member list, because that proves a split.
    """
    contacts = own_contacts(seen)
    confirmed = [contact for contact in contacts if contact.is_confirmed]
    certain = [contact for contact in confirmed if contact.is_steady and contact.has_leader]
    certain += [contact for contact in contacts if not contact.is_confirmed and _has_left(contact, confirmed)]
    sides: defaultdict[tuple[int, int], list[Contact]] = defaultdict(list)
    for contact in certain:
        sides[contact.view.leader_id, contact.view.term].append(contact)
    for contact in sorted(confirmed, key=lambda contact: not contact.has_leader):
        if contact not in certain and any(_omits(other, contact) for other in certain):
            alike = (key for key, side in sides.items() if side[0].view.members == contact.view.members)
            sides[next(alike, (contact.view.leader_id, contact.view.term))].append(contact)
    ids = {member.id for member in seen.members}
    return sorted(
        sides.values(), key=lambda side: ({member.ID for member in side[0].listed} != ids, -len(side))
    )


def _has_left(contact: Contact, confirmed: list[Contact]) -> bool:
    """Return whether a member considers itself leader and sole voter, while other members have a quorum."""
    own_id = contact.member_id
    voters = [member.ID for member in contact.listed if not member.isLearner]
    leads_alone = voters == [own_id] and contact.view.leader_id == own_id
    return leads_alone and any(
        _omits(contact, other) and other.view.leader_id != own_id for other in confirmed
    )


def _omits(contact: Contact, other: Contact) -> bool:
    return bool(contact.listed) and all(other.member_id != member.ID for member in contact.listed)


def own_contacts(seen: Observations) -> list[Contact]:
    """Return what was observed at each client URL, given or discovered, that serves the examined cluster."""
    contacts = (*(member.contact for member in seen.members if member.contact), *seen.endpoints)
    own = [
        contact
        for contact in contacts
        if contact.status and seen.cluster_id in (0, contact.status.header.cluster_id)
    ]
    return list({(contact.url, contact.member_id): contact for contact in own}.values())


def other_cluster_of(member: SeenMember, seen: Observations) -> int:
    """If another cluster responds at a disconnected member's URLs, return its id; otherwise return 0."""
    if _is_dialled(member, seen):
        return 0
    at_peer_url = member.peer_answer.cluster_id if member.peer_answer else 0
    if at_peer_url not in (0, seen.cluster_id):
        return at_peer_url
    return member.contact.other_cluster_id if member.contact else 0


def _is_confirmed(seen: Observations) -> bool | None:
    contacts = [member.contact for member in seen.members if member.contact is not None]
    reads = [contact.read_s for contact in contacts if contact.read_s is not None]
    if reads:
        return min(reads) < math.inf
    # Without a quorum the login fails, so there is no status. If metrics are missing too, use the endpoints.
    leaders = [contact.has_leader for contact in contacts or seen.endpoints if contact.has_leader is not None]
    return False if leaders and not any(leaders) else None


def state_of(member: SeenMember, seen: Observations) -> MemberState:
    """Return the state of a member. Without a quorum, every member that responds counts as working."""
    contact = member.contact
    if other_cluster_of(member, seen) or any(contact in side for side in find_sides(seen)[1:]):
        return MemberState.STRAY
    if contact is None:
        return MemberState.WAITING if member.peer_answer else MemberState.UNSTARTED
    if contact.failure is not None:
        return _state_without_connection(member, contact.failure.cause, seen)
    if not _is_confirmed(seen):
        return MemberState.WORKS
    if not contact.is_confirmed and (contact.has_leader is False or is_isolated(member, seen)):
        return MemberState.CUT_OFF
    if contact.status is None:
        return MemberState.UNREACHABLE
    if contact.read_s is None:
        return MemberState.LAGS if entries_behind(member, seen) > LAG_ENTRIES else MemberState.WORKS
    if contact.read_s == math.inf:
        return MemberState.LAGS if entries_behind(member, seen) else MemberState.CUT_OFF
    was_behind = seen.committed_before - contact.applied_before > LAG_ENTRIES
    return MemberState.LAGS if was_behind and contact.read_s > LAG_S else MemberState.WORKS


def _state_without_connection(member: SeenMember, cause: FailureCause, seen: Observations) -> MemberState:
    """Infer the state of an unreachable member from its peer port and from its peers' metrics."""
    absent = MemberState.WAITING if member.peer_answer else MemberState.DOWN
    if cause is FailureCause.NO_RESPONSE:  # the connections of a frozen member stay open for some time
        return absent
    if _is_dialled(member, seen):
        is_waiting = cause is FailureCause.CLOSED_PORT and _is_confirmed(seen) is False
        return MemberState.WAITING if is_waiting else MemberState.UNREACHABLE
    is_leader = any(other.status is not None and other.status.leader == member.id for other in seen.members)
    may_run = cause not in _MAYBE_DOWN or (is_leader and _is_confirmed(seen))
    return MemberState.UNREACHABLE if may_run and not any(other.metrics for other in seen.members) else absent


def _is_dialled(member: SeenMember, seen: Observations) -> bool:
    return any(other.metrics and member.id in other.metrics.connected_peers for other in seen.members)


def entries_behind(member: SeenMember, seen: Observations) -> int:
    """Return how many entries that were committed before the examination a member has yet to apply."""
    return 0 if member.status is None else max(seen.committed_before - member.status.raftAppliedIndex, 0)
