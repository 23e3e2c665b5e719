"""Pure functions that turn writes into deletions, and group the deletions that had one cause.

Kubernetes deletes an object with finalizers in two steps: a put sets the deletion mark, and the key is
deleted when the contents or dependents are gone. A deletion *begins* with its first step.
"""

from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from copy import copy
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import pairwise
from typing import Final, NamedTuple

from etcdpy.tools.kube import kinds
from etcdpy.tools.kube.objects import KubeObject, read_object
from etcdpy.tools.kube.selection import holders, is_bookkeeping
lazy from etcdpy.proto.kv_pb2 import KeyValue
lazy from etcdpy.tools.kube.layout import Place

# A healthy cluster deletes these all the time.
_ROUTINE: Final = (kinds.LEASES, "certificatesigningrequests", "podcertificaterequests", "volumeattachments")
_ROUTINE_IF_CONTROLLED: Final = (
    *(kinds.PODS, kinds.JOBS, "replicasets", "controllerrevisions", "endpointslices"),
    *("csistoragecapacities", "resourceclaims", "resourceslices"),
)


class Step(NamedTuple):
    """A write that has marked or deleted an object. `before` is the object before that write."""

    revision: int
    before: KubeObject
    is_mark: bool
    time_ns: int = 0


@dataclass(frozen=True, slots=True, eq=False)
class Deletion:
    """One deletion of an object.

    Attributes:
        began: the revision of the first step; 0 if the history lacks it.
        ended: the revision that deleted the key; 0 if none has.
        time_ns: the time of `revision`; 0 if it is unknown.
    """

    subject: KubeObject
    began: int
    ended: int
    time_ns: int = 0

    @property
    def revision(self) -> int:
        return self.began or self.ended


@dataclass(slots=True)
class Group:
    """A deletion, and the objects that went with it."""

    cause: Deletion
    others: list[KubeObject] = field(default_factory=list)

    def concerns(self, namespace: str) -> bool:
        """Return whether the group has an object in this namespace. An empty name matches all groups."""
        return not namespace or any(
            gone.place.home == namespace for gone in (self.cause.subject, *self.others)
        )

    def is_hidden_cluster_row(self, namespace: str) -> bool:
        """Return whether the cause is cluster-scoped, and a filter for this namespace hides the group."""
        return not (self.cause.subject.place.home or self.concerns(namespace))


def read_step(
    place: Place,
    written: KeyValue,
    read_previous: Callable[[], KeyValue],
    read: Callable[[Place, KeyValue], KubeObject] = read_object,
) -> Step | None:
    """Return a Step if a write marks or deletes the object. Version 0 is a deletion, and 1 a creation."""
    is_put = written.version > 0
    if is_put and (written.version == 1 or not read(place, written).is_terminating):
        return None
    before = read(place, read_previous())
    return None if is_put and before.is_terminating else Step(written.mod_revision, before, is_put)


def pair_steps(steps: Iterable[Step]) -> list[Deletion]:
    """Return the deletions, newest first."""
    found: list[Deletion] = []
    positions: dict[tuple[Place, str], int] = {}
    for revision, before, is_mark, time_ns in sorted(steps, key=lambda step: step.revision):
        identity = before.place, before.uid
        if before.is_terminating and identity in positions:
            # The object already had the deletion mark, so this step ends its earlier deletion. That also
            # covers an object that `rollback` has brought back with the mark.
            found[positions[identity]] = replace(found[positions[identity]], ended=revision)
        else:
            positions[identity] = len(found)
            began = 0 if before.is_terminating else revision
            found.append(Deletion(before, began, 0 if is_mark else revision, time_ns))
    return found[::-1]


def find_deletions(place: Place, versions: Iterable[KeyValue]) -> list[Deletion]:
    """Return the deletions among the consecutive writes of one key, newest first."""
    steps = (read_step(place, after, partial(copy, before)) for before, after in pairwise(versions))
    return pair_steps(filter(None, steps))


def choose_deletion(deletions: Sequence[Deletion], current: KubeObject | None) -> Deletion | None:
    """Return the newest deletion, or that of `current` if an earlier undelete has restored that object."""
    own = [deletion for deletion in deletions if current is not None and deletion.subject.is_same(current)]
    return next(iter(own or deletions), None)


def is_routine(subject: KubeObject) -> bool:
    """Return whether Kubernetes deletes such an object in normal operation."""
    if subject.place.resource == kinds.API_SERVICES and subject.uid:
        return not subject.detail("service")  # the API server keeps a local one for each group of CRDs
    is_replaced = subject.has_controller and subject.place.resource in _ROUTINE_IF_CONTROLLED
    return (
        is_bookkeeping(subject)
        or is_replaced
        or subject.place.resource in _ROUTINE
        or subject.is_finished_job
    )


def group_deletions(deletions: Sequence[Deletion]) -> list[Group]:
    """Attach each deletion to the one that caused it. Both lists have the newest first."""
    index: defaultdict[Hashable, list[Deletion]] = defaultdict(list)
    for deletion in deletions:
        index[deletion.subject.place].append(deletion)
        if deletion.subject.uid:
            index[deletion.subject.uid].append(deletion)
    causes: dict[Deletion, Deletion] = {}

    def first_cause(current: Deletion) -> Deletion:
        while current in causes:
            current = causes[current]
        return current

    for deletion in reversed(deletions):
        # Owners can form a cycle, so a deletion may be its own first cause.
        if (cause := _find_cause(deletion, index)) and first_cause(cause) is not deletion:
            causes[deletion] = first_cause(cause)
    groups = {deletion: Group(deletion) for deletion in deletions if deletion not in causes}
    for deletion in causes:
        groups[first_cause(deletion)].others.append(deletion.subject)
    return list(groups.values())


def _find_cause(deletion: Deletion, index: Mapping[Hashable, Sequence[Deletion]]) -> Deletion | None:
    subject = deletion.subject
    claims = subject.find("claim_uid") if subject.detail("policy") == "Delete" else []
    for link in (*holders(subject.place), *(owner.uid for owner in subject.owners), *claims):
        for cause in index.get(link, ()):
            # An object created after the cause had ended belongs to a restored or new object of that name.
            if cause.began <= deletion.revision and (
                not cause.ended or subject.create_revision <= cause.ended
            ):
                return cause
    return None
