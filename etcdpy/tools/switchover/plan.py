"""Plans the steps that make the named members the only voters, as a pure function of the members."""

from collections.abc import Sequence, Set
from typing import Literal, NamedTuple


class Refusal(Exception):
    """The switchover cannot go on in the present state of the cluster."""


class Member(NamedTuple):
    """A member of the cluster. One that has never started has its id as its name."""

    id: int
    name: str
    is_learner: bool = True
    is_leader: bool = False
    url: str = ""
    problem: str = ""  # why it is not in sync with the leader
    is_joining: bool = False  # the problem is likely to end by itself
    obstacle: str = ""  # why this voter cannot become a read replica
    learners_max: int | None = None  # its --max-learners, if it reports that


class Step(NamedTuple):
    """An action and its member. `await-clients` has the first of the old voters that stay meanwhile."""

    action: Literal["await", "promote", "move-leader", "await-clients", "demote", "remove", "await-replica"]
    member: Member


class Goal(NamedTuple):
    """The new voters, and what a run has done that the member list does not show."""

    names: Sequence[str]
    removes_unreachable: bool = False
    has_waited: bool = False  # clients have had the time to learn of the new voters
    demoted: Set[str] = frozenset()


def plan_switchover(members: Sequence[Member], goal: Goal) -> list[Step]:
    """Return the remaining steps. All named members vote before an old voter goes. Raises Refusal."""
    listed = {member.name: member for member in members}
    if len(listed) < len(members):
        raise Refusal("several members have the same name; give each its own --name")
    absent = f"is not in the member list ({', '.join(listed)})"
    new = [listed.get(name) or Member(0, name, problem=absent, is_joining=True) for name in goal.names]
    old = [member for member in members if not member.is_learner and member not in new]
    old.sort(key=lambda member: not member.problem)  # while a voter is down, the quorum may need all others
    for member in members:
        if member.problem and (member.is_leader or (member in new and not member.is_joining)):
            raise Refusal(f"{member.name} {member.problem}")
        if member.problem and member in old and not goal.removes_unreachable:
            raise Refusal(f"{member.name} {member.problem}; --remove-unreachable removes it for good")
    returning = [member for member in old if not (member.problem or member.obstacle)]
    replicas = [member for member in members if member.is_learner and member not in new]
    limit = min((member.learners_max for member in members if member.learners_max is not None), default=None)
    # A joining learner has no name at first, and may be one of the new voters.
    places = len(returning) + sum(not member.is_joining for member in replicas)
    if returning and limit is not None and places > limit:
        raise Refusal(f"the old voters need --max-learners={places} on all members")

    steps = [Step("await", member) for member in new if member.problem]
    ready = [Step("promote", member) for member in new if member.is_learner and not member.problem]
    # An absent name may be a typo, which should change nothing. But its member may also be waiting for the
    # place of a learner. So one promotion comes first only if no place is free.
    is_full = limit is not None and sum(member.is_learner for member in members) >= limit
    first = int(is_full and any(name not in listed for name in goal.names))
    steps = [*ready[:first], *steps, *ready[first:]]
    steps += [Step("promote", member) for member in new if member.is_learner and member.problem]
    if not any(member.is_leader for member in new):
        steps.append(Step("move-leader", new[0]))
    removals = [Step("demote" if member in returning else "remove", member) for member in old]
    if old and not goal.has_waited:
        # With as many old voters as new ones, a cut link between them stops both. So one old voter goes at
        # once, unless it is the only one that clients know.
        early = int(len(old) == len(new) > 1)
        removals.insert(early, Step("await-clients", old[early]))
    awaited = [listed.get(name) or Member(0, name, problem="has not joined") for name in sorted(goal.demoted)]
    awaited += [member for member in replicas if member.is_joining and member not in awaited]
    late = returning + [member for member in awaited if member.problem and member.is_learner]
    return [*steps, *removals, *(Step("await-replica", member) for member in late)]
