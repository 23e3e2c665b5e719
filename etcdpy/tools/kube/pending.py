"""Predicts which objects an unfinished deletion is about to remove."""

from functools import cached_property

from etcdpy.tools.kube import kinds
from etcdpy.tools.kube.layout import Place
from etcdpy.tools.kube.objects import KubeObject, Owner, custom_kind
lazy from etcdpy.tools.kube.live import Registry


def claim_of(volume: KubeObject) -> Place:
    return Place(kinds.CLAIMS, volume.detail("claim_namespace"), volume.detail("claim_name"))


class PendingDeletions:
    """The objects that are terminating, or that will follow their namespace, CRD or owners.

    Attributes:
        unreadable: the examined objects that cannot be decoded. Their deletion marks may have been missed.
    """

    def __init__(self, registry: Registry) -> None:
        self._registry = registry
        self._verdicts: dict[tuple[Place, str], bool] = {}
        self.unreadable: dict[Place, KubeObject] = {}

    def note_if_unreadable(self, subject: KubeObject) -> None:
        if not subject.uid:
            self.unreadable[subject.place] = subject

    def includes(self, subject: KubeObject) -> bool:
        self.note_if_unreadable(subject)
        if subject.is_terminating or any(map(self._is_gone_or_going, subject.place.containers)):
            return True
        namespace = subject.place.namespace
        return bool(subject.owners) and all(self._loses_owner(owner, namespace) for owner in subject.owners)

    def releases(self, volume: KubeObject) -> bool:
        """Return whether a volume has lost its claim, or is about to."""
        uid = volume.detail("claim_uid")
        return bool(uid) and self._is_gone_or_going(claim_of(volume), uid)

    @cached_property
    def _crds(self) -> list[KubeObject]:
        return list(self._registry.read_all(kinds.CRDS))

    @cached_property
    def _kinds(self) -> list[kinds.ObjectKind]:
        return [*kinds.BUILT_IN.values(), *(custom_kind(crd, "") for crd in self._crds)]

    def _loses_owner(self, owner: Owner, namespace: str) -> bool:
        places = [
            Place(kind.resource, namespace if kind.is_namespaced else "", owner.name)
            for kind in self._kinds
            if kind.name == owner.kind
        ]
        if not places:  # an unreadable CRD may define the owner's kind
            for crd in self._crds:
                self.note_if_unreadable(crd)
        return bool(places) and all(self._is_gone_or_going(place, owner.uid) for place in places)

    def _is_gone_or_going(self, place: Place, uid: str = "") -> bool:
        if (place, uid) not in self._verdicts:
            self._verdicts[place, uid] = False  # owners can form a cycle
            found = self._registry.read(place)
            is_replaced = found is not None and uid != "" and found.uid not in ("", uid)
            self._verdicts[place, uid] = found is None or is_replaced or self.includes(found)
        return self._verdicts[place, uid]
