"""Derives the state of each member and of the quorum, which several rules and the summary need."""

from __future__ import annotations

import math
from dataclasses import dataclass
from enum import Enum, auto
from typing import TYPE_CHECKING, Final

from etcdpy.doctor.causes import Cause

if TYPE_CHECKING:
    from etcdpy.doctor.observations import Member, Observations

# Without metrics, a member counts as down after these. After other causes, something has responded.
_MAYBE_DOWN: Final = (Cause.UNKNOWN_NAME, Cause.CLOSED_PORT, Cause.NO_ROUTE, Cause.WRONG_URL)
# A member that is this many entries behind has to catch up within this time.
LAG_ENTRIES: Final = 1000
LAG_S: Final = 1.0


class State(Enum):
    """What a member does for the cluster."""

    WORKS = auto()
    LAGS = auto()
    UNREACHABLE = auto()
    """It runs, but cannot be examined from here."""
    CUT_OFF = auto()
    """It responds, but takes no part in a quorum."""
    DOWN = auto()
    UNSTARTED = auto()


@dataclass(frozen=True, slots=True)
class Quorum:
    """The voting members.

    Attributes:
        is_confirmed: whether a majority has confirmed a read; None if no member was able to try.
        spare: how many more may fail, negative if that many are missing; None without the list of members.
    """

    is_confirmed: bool | None
    voters: int
    working: int
    spare: int | None
    leader_id: int


def find_quorum(seen: Observations) -> Quorum:
    """Count the voters that work, and find the leader."""
    is_confirmed = _is_confirmed(seen)
    voters = [member for member in seen.members if not member.is_learner]
    working = sum(state_of(one, seen) in (State.WORKS, State.LAGS, State.UNREACHABLE) for one in voters)
    majority = len(voters) // 2 + 1
    if is_confirmed:  # also if some of them are hidden from here
        working = max(working, majority)
    statuses = [one.status for one in seen.members if one.status is not None and one.status.leader]
    leader_id = max(statuses, key=lambda one: one.raftTerm).leader if statuses and is_confirmed else 0
    spare = None if seen.member_list_problem or not voters else working - majority
    return Quorum(is_confirmed, len(voters), working, spare, leader_id)


def _is_confirmed(seen: Observations) -> bool | None:
    contacts = [member.contact for member in seen.members if member.contact is not None]
    reads = [contact.read_s for contact in contacts if contact.read_s is not None]
    if reads:
        return min(reads) < math.inf
    # A login needs a quorum. Without one, there is no status, and without metrics not even a member's id.
    leaders = [one.has_leader for one in contacts or seen.endpoints if one.has_leader is not None]
    return False if leaders and not any(leaders) else None


def state_of(member: Member, seen: Observations) -> State:
    """Return the state of a member. Without a quorum, each one that responds counts as working."""
    contact = member.contact
    if contact is None:
        return State.UNSTARTED
    if contact.failure is not None:
        return State.DOWN if _is_down(member, contact.failure.cause, seen) else State.UNREACHABLE
    if not _is_confirmed(seen):
        return State.WORKS
    if contact.has_leader is False and contact.read_s in (None, math.inf):
        return State.CUT_OFF
    if contact.status is None:
        return State.UNREACHABLE
    if contact.read_s is None:
        return State.LAGS if entries_behind(member, seen) > LAG_ENTRIES else State.WORKS
    if contact.read_s == math.inf:
        return State.LAGS if entries_behind(member, seen) else State.CUT_OFF
    was_behind = seen.committed_before - contact.applied_before > LAG_ENTRIES
    return State.LAGS if was_behind and contact.read_s > LAG_S else State.WORKS


def _is_down(member: Member, cause: Cause, seen: Observations) -> bool:
    """Return whether a member that cannot be reached from here is also gone for the other members."""
    if cause is Cause.NO_RESPONSE:  # the connections of a frozen member stay open for some time
        return True
    if witnesses := [one.metrics for one in seen.members if one.metrics is not None]:
        return not any(member.id in metrics.connected_peers for metrics in witnesses)
    is_leader = any(one.status is not None and one.status.leader == member.id for one in seen.members)
    return cause in _MAYBE_DOWN and not (is_leader and _is_confirmed(seen))


def entries_behind(member: Member, seen: Observations) -> int:
    """Return how many entries a member lacks at the end of those that were committed at the beginning."""
    return 0 if member.status is None else max(seen.committed_before - member.status.raftAppliedIndex, 0)
