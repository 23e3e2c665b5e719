"""Warns about the disks that an unfinished deletion is about to erase."""

import sys
from functools import cached_property
from typing import Final

from etcdpy.commands.ctl.kube import kinds
from etcdpy.commands.ctl.kube.layout import Place
from etcdpy.commands.ctl.kube.objects import KubeObject, Owner, unreadable_text
from etcdpy.commands.ctl.kube.request import custom_kind
from etcdpy.foundation.escaping import printable
from etcdpy.foundation.systems.shells import SHELL
lazy from etcdpy.commands.ctl.kube.live import Registry

_RETAIN: Final = '{"spec":{"persistentVolumeReclaimPolicy":"Retain"}}'
_VOLUMES_OF_MARKED: Final = (
    "go-template={{range .items}}{{if and .metadata.deletionTimestamp .spec.volumeName}}"
    "{{println .spec.volumeName}}{{end}}{{end}}"
)


def warn_about_disks(registry: Registry, namespace: str) -> None:
    """Print the commands that retain the endangered volumes of a namespace, or of all. Raises EtcdError."""
    deletions = PendingDeletions(registry)
    claims = list(registry.read_all(kinds.CLAIMS, namespace))
    claims_by_volume = {claim.detail("volume"): claim for claim in claims if claim.uid}
    lines = []
    for volume in registry.read_all(kinds.VOLUMES):
        if volume.detail("policy") == "Retain":
            continue
        if claim := claims_by_volume.get(volume.place.name):
            place = claim.place
            is_endangered = deletions.includes(claim)
        else:  # a disk outlives its claim until it is detached
            place = _claim_of(volume)
            deletions.note_if_unreadable(volume)
            is_endangered = namespace in ("", place.namespace) and deletions.releases(volume)
        if is_endangered:
            lines.append(f"Warning: the deletion of {place} erases its disk. To keep the disk:")
            lines.append("  " + SHELL.command(["kubectl", "patch", f"pv/{volume.place.name}", "-p", _RETAIN]))
    if any(claim.encryption_key for claim in claims):
        scope = ("-n", namespace) if namespace else ("-A",)
        listing = SHELL.command(["kubectl", "get", "pvc", *scope, "-o", _VOLUMES_OF_MARKED])
        lines.append("Warning: encryption hides which PVCs are terminating. To keep their disks:")
        lines.append("  " + SHELL.for_each_word(listing, f"kubectl patch pv -p {SHELL.quote(_RETAIN)}"))
    if unreadable := [
        subject
        for subject in deletions.unreadable.values()
        if not (subject.encryption_key and subject.place.resource == kinds.CLAIMS)  # it has its warning above
    ]:
        lines.append(
            f"Warning: {unreadable_text(unreadable)}, so a deletion may be about to erase a disk. "
            "Check `kubectl get pv,pvc -A`. To keep the disk of a volume:"
        )
        lines.append("  " + SHELL.command(["kubectl", "patch", "pv/NAME", "-p", _RETAIN]))
    if lines:
        lines.append("Do that first. Until then, do not stop or restart a pod that uses such a PVC.")
        sys.stderr.writelines(f"{printable(line)}\n" for line in lines)
        sys.stderr.flush()


def _claim_of(volume: KubeObject) -> Place:
    return Place(kinds.CLAIMS, volume.detail("claim_namespace"), volume.detail("claim_name"))


class PendingDeletions:
    """The objects that are terminating, or that will follow their namespace, CRD or owners.

    Attributes:
        unreadable: the objects that an answer has depended on, and that may hide a deletion.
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
        return bool(uid) and self._is_gone_or_going(_claim_of(volume), uid)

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
