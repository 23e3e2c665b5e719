"""Finds the Kubernetes objects that belong to a deleted one, the *root*, and the order to write them in."""

from collections import defaultdict
from collections.abc import Hashable, Iterable, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from etcdpy.tools.kube import kinds
lazy from etcdpy.tools.kube.layout import Place

if TYPE_CHECKING:
    from etcdpy.tools.kube.objects import KubeObject

# Events, and the API server's own allocations.
_BOOKKEEPING: Final = ("events", "ranges", "ipaddresses")
# Policies and what pods refer to come before workloads. Other built-in resources have rank 3.
_RANKS: Final = {
    kinds.CRDS: 0,
    kinds.NAMESPACES: 1,
    **dict.fromkeys(("networkpolicies", "serviceaccounts", "configmaps", kinds.SECRETS), 2),
}


class Version(NamedTuple):
    """An object as it was from revision `first` until just before revision `end`."""

    subject: KubeObject
    first: int
    end: int


def is_bookkeeping(subject: KubeObject) -> bool:
    return subject.is_leased or subject.place.resource in _BOOKKEEPING


def why_never_restored(subject: KubeObject) -> str:
    """Return why an object is skipped without a warning, or "" if it can be restored."""
    if is_bookkeeping(subject):
        return "Events, leased keys and the API server's allocations are not restored"
    if subject.is_terminating:
        return "it was terminating already"
    if subject.place.resource == kinds.PODS and subject.has_controller:
        return "its controller makes a new pod"
    return ""


def handle(subject: KubeObject) -> Hashable:
    """Return what an owner reference finds an object by: its uid, or its name if the uid is encrypted."""
    # The key of a custom object has only the plural of its kind.
    return subject.uid or (
        "" if subject.place.crd else subject.kind,
        subject.place.namespace,
        subject.place.name,
    )


def owner_handles(subject: KubeObject) -> list[Hashable]:
    """Return each `handle` that an owner of the object can have."""
    handles: list[Hashable] = []
    for owner in subject.owners:
        handles.append(owner.uid)
        handles += (
            (kind, scope, owner.name) for kind in (owner.kind, "") for scope in (subject.place.namespace, "")
        )
    return handles


def holders(place: Place) -> list[Place]:
    """Return the objects whose deletion also deletes this one, although they are not its owners."""
    service = [place._replace(resource=kinds.SERVICES)] if place.resource == kinds.ENDPOINTS else []
    return [*place.containers, *service]


def select(root: KubeObject, objects: Iterable[KubeObject]) -> list[KubeObject]:
    """Return the root with its contents and all dependents, in the order of writing."""
    others = (subject for subject in objects if subject.place != root.place)
    chosen, _ = select_rows([(root.place, 0)], (Version(subject, 0, 1) for subject in (root, *others)))
    return order([version.subject for version in chosen.values()])


def select_rows(
    rows: Sequence[tuple[Place, int]], versions: Iterable[Version]
) -> tuple[dict[Place, Version], list[tuple[Place, int]]]:
    """Select the contents and dependents of several roots. `rows` has (root, revision), oldest first.

    A name is restored only once, in its first version. The second result has the names under which
    a later row had another object, each with the moment of that row.
    """
    roots: dict[Place, list[Version]] = {place: [] for place, _ in rows}
    below: defaultdict[Hashable, list[Version]] = defaultdict(list)
    for version in versions:
        if version.subject.place in roots:
            roots[version.subject.place].append(version)
        for link in (*owner_handles(version.subject), *holders(version.subject.place)):
            below[link].append(version)
    chosen: dict[Place, Version] = {}
    repeated = []
    for root, moment in rows:
        waiting = list(roots[root])
        seen = set()
        while waiting:
            version = waiting.pop()
            subject = version.subject
            if subject.place in seen or not version.first <= moment < version.end:
                continue
            seen.add(subject.place)
            earlier = chosen.setdefault(subject.place, version).subject
            if why_never_restored(earlier):
                chosen[subject.place] = version
            elif earlier.create_revision != subject.create_revision:
                repeated.append((subject.place, moment))
                if not (subject.place.is_container or subject.is_same(earlier)):
                    continue
            waiting += (*below.get(handle(subject), ()), *below.get(subject.place, ()))
    return chosen, repeated


def order(objects: Sequence[KubeObject]) -> list[KubeObject]:
    """Put CRDs and namespaces first, and custom objects last. Otherwise owners precede their dependents."""
    dependents: defaultdict[str, list[KubeObject]] = defaultdict(list)
    uids = {subject.uid for subject in objects}
    unplaced_owners = {subject.place: {owner.uid for owner in subject.owners} & uids for subject in objects}
    for subject in objects:
        for uid in unplaced_owners[subject.place]:
            dependents[uid].append(subject)
    placed = [subject for subject in objects if not unplaced_owners[subject.place]]
    depths = {subject.place: 0 for subject in placed}
    for parent in placed:  # a breadth-first search: the loop appends to `placed`
        for subject in dependents.pop(parent.uid, ()):
            unplaced_owners[subject.place].remove(parent.uid)
            if not unplaced_owners[subject.place]:
                depths[subject.place] = depths[parent.place] + 1
                placed.append(subject)

    def position(subject: KubeObject) -> tuple[int, int, int, Place]:
        rank = _RANKS.get(subject.place.resource, 3)
        stage = 3 if subject.place.crd else min(rank, 2)
        return stage, depths.get(subject.place, len(objects)), rank, subject.place  # a cycle has no depth

    return sorted(objects, key=position)


def needs_stop(members: Sequence[KubeObject], *, may_have_more: bool = False) -> bool:
    """Return whether the controller manager must be stopped while any of these objects is written.

    Dependents count even if they are left out: the garbage collector remembers their owner's uid as deleted,
    and would delete their successors. `may_have_more` says that some dependents may be unknown.
    """
    first = members[0]
    is_watched = first.place.resource in (kinds.NAMESPACES, kinds.CLAIMS, kinds.VOLUMES)
    # Secrets and ConfigMaps hardly ever own other objects.
    may_own = may_have_more and first.place.resource not in (kinds.SECRETS, "configmaps")
    return len(members) > 1 or bool(first.owners) or is_watched or may_own
