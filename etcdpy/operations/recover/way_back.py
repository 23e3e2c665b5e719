"""Chooses what `--go-back` restores, on one member or on several. All functions are pure."""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from etcdpy.operations.invocation.errors import CommandError

if TYPE_CHECKING:
    from etcdpy.operations.recover.facts import Facts
    from etcdpy.operations.recover.replaced import OldData

# Stands for the id of the cluster that the recoveries have replaced, if there is only one.
PREVIOUS: Final = "previous"


class Holdings(NamedTuple):
    """The data that a member uses, and the copies that it can go back to, by name and newest first."""

    current: OldData | None
    copies: Mapping[str, OldData]

    @property
    def all(self) -> list[OldData]:
        return [*filter(None, [self.current]), *self.copies.values()]


class WayBack(NamedTuple):
    """A value for `--go-back`, and the data that it restores."""

    target: str
    facts: Facts


class Plan(NamedTuple):
    """How several members go back. All are set aside before the first goes back, or two clusters could form.

    Attributes:
        set_aside: the members that use other data, or have none of the cluster.
        go_back: the value of `--go-back` for each member that has data of the cluster.
        has_quorum: whether those are more than half of its members.
        rivals: describes their data if it is of several histories, as after an empty bootstrap.
    """

    cluster: str
    set_aside: Sequence[str]
    go_back: Mapping[str, str]
    has_quorum: bool
    rivals: Sequence[str]


def plan_going_back(members: Mapping[str, Holdings], target: str) -> Plan:
    """Return the steps that bring back a cluster. Raises CommandError if no member has it."""
    cluster = find_cluster(members, target)
    set_aside = []
    go_back = {}
    sizes = []
    for name, member in members.items():
        copies = _of_cluster(member.copies, cluster)
        if is_in_place(member, cluster):
            go_back[name] = cluster
        else:
            set_aside.append(name)
            # A member that was replaced within the cluster has an older copy of it too.
            go_back |= {name: next(iter(copies))} if copies else {}
        sizes += [len(old.facts.members) for old in member.all if _has_id(old.facts, cluster)][:1]
    if not go_back:
        raise CommandError(_with_list(f"no member has data of cluster {cluster} to go back to", members))
    data = {name: members[name].copies.get(copy) or members[name].all[0] for name, copy in go_back.items()}
    is_mixed = len({old.facts.history_id for old in data.values()} - {0}) > 1
    rivals = [f"{name} has {describe(old.facts)}" for name, old in data.items()] if is_mixed else []
    return Plan(cluster, set_aside, go_back, 2 * len(go_back) > max(sizes), rivals)


def find_cluster(members: Mapping[str, Holdings], target: str) -> str:
    """Return the id for `PREVIOUS`, and any other target unchanged. Raises CommandError.

    The replaced cluster may be in use again, so that the command can be repeated.
    """
    if target != PREVIOUS:
        return target
    data = [old for member in members.values() for old in member.all if _is_known(old.facts)]
    used = {old.facts.cluster_id for old in data if old.record is None or old.has_written}
    replaced = {old.facts.cluster_id for old in data if any(_replaces(other, old) for other in data)}
    # An unfinished recovery has set this data aside, and so has an unfinished way back.
    waiting = [member.all[0] for member in members.values() if member.all and member.current is None]
    replaced |= {old.facts.cluster_id for old in waiting if _is_known(old.facts)}
    clusters = (replaced & used) or replaced or {old.facts.cluster_id for old in data} - _recovered(data)
    if len(clusters) == 1:
        return f"{clusters.pop():x}"
    problem = "name one cluster with --go-back=ID" if clusters else "no member has data of an earlier cluster"
    raise CommandError(_with_list(problem, members))


def is_in_place(member: Holdings, cluster: str) -> bool:
    """Return whether a member uses the data of a cluster, and no copy of it is further or different."""
    if member.current is None or not _has_id(member.current.facts, cluster):
        return False
    own = member.current.facts
    return all(
        old.facts.last_index <= own.last_index and len({old.facts.history_id, own.history_id} - {0}) < 2
        for old in _of_cluster(member.copies, cluster).values()
    )


def find_copy(name: str, member: Holdings, target: str) -> str:
    """Return the name of the copy that has a name or a cluster id. Raises CommandError."""
    if target in member.copies:
        return target
    found = _of_cluster(member.copies, target)
    has_rival = member.current is not None and _has_id(member.current.facts, target)
    if len(found) == 1 and not has_rival:
        return next(iter(found))
    if found:
        problem = f"this member has several copies of cluster {target}, so give --go-back the name of one"
    else:
        problem = (
            f"--go-back={target} must name a copy that has a log, or its cluster; check --wal-dir too. If "
            "this member has no data of that cluster, use --set-aside, and start it with --join"
        )
    raise CommandError(_with_list(problem, {name: member._replace(copies=found or member.copies)}))


def find_ways_back(members: Sequence[Holdings]) -> list[WayBack]:
    """Return what `--go-back` can restore from these members' copies. The likeliest comes first."""
    data = [old for member in members for old in member.all]
    ways: dict[str, OldData] = {}
    for member in members:
        for name, old in member.copies.items():
            cluster = f"{old.facts.cluster_id:x}"
            is_unique = list(_of_cluster(member.copies, cluster)) == [name]
            ways.setdefault(cluster if is_unique or len(members) > 1 else name, old)
    targets = sorted(ways, key=lambda target: _is_attempt(ways[target], data))
    return [WayBack(target, ways[target].facts) for target in targets]


def find_rejected(data: Sequence[OldData]) -> set[int]:
    """Return the recovered clusters that are set aside, while a cluster that they have replaced is in use."""
    used = {old.facts.cluster_id for old in data if old.in_use and _is_known(old.facts)}
    return {old.facts.cluster_id for old in data if old.record and old.record.cluster_ids & used} - used


def describe(facts: Facts) -> str:
    """Return the cluster and the revision of a member's data."""
    cluster = f"cluster {facts.cluster_id:x}" if facts.cluster_id else "an unknown cluster"
    if facts.revision is None:
        return f"{cluster} at an unknown revision"
    return f"{cluster} at revision {'up to ' if facts.pending_writes else ''}{facts.revision_max}"


def _with_list(problem: str, members: Mapping[str, Holdings]) -> str:
    lines = [f"{problem}. Nothing was changed"]
    for name, member in members.items():
        lines += [f"  {name}, {copy}: {describe(old.facts)}" for copy, old in member.copies.items()]
        if member.current is not None:
            lines.append(f"  {name}, in use: {describe(member.current.facts)}")
    return "\n".join(lines)


def _replaces(new: OldData, old: OldData) -> bool:
    """A recovered cluster lists the old members as removed. Only later releases than 0.7.0 have a record."""
    is_listed = new.record is not None and old.facts.cluster_id in new.record.cluster_ids
    return new.facts.cluster_id != old.facts.cluster_id and (
        is_listed or old.facts.member_id in new.members.ids
    )


def _recovered(data: Sequence[OldData]) -> set[int]:
    """Return the recovered clusters that are in use. Going back to them would change nothing."""
    return {old.facts.cluster_id for old in data if old.record is not None}


def _is_attempt(old: OldData, others: Sequence[OldData]) -> bool:
    """Return whether data comes from a recovery that was never used, or that its members have not joined."""
    if old.record is None:
        return False
    sizes = [len(other.facts.members) for other in others if other.facts.cluster_id in old.record.cluster_ids]
    return not old.has_written or len(old.facts.members) == 1 < max(sizes, default=0)


def _of_cluster(copies: Mapping[str, OldData], target: str) -> dict[str, OldData]:
    return {name: old for name, old in copies.items() if _has_id(old.facts, target)}


def _is_known(facts: Facts) -> bool:
    """Return whether data belongs to a cluster. An empty member that has bootstrapped has only its id."""
    return bool(facts.cluster_id) and not facts.is_unused


def _has_id(facts: Facts, target: str) -> bool:
    return _is_known(facts) and f"{facts.cluster_id:x}" == target.lower().lstrip("0")
