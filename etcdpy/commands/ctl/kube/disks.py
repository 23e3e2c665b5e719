"""Warns about the disks that an unfinished deletion is about to erase."""

import sys
from typing import Final

from etcdpy.foundation.escaping import printable
from etcdpy.foundation.systems.shells import SHELL
from etcdpy.tools.kube import kinds
from etcdpy.tools.kube.objects import unreadable_text
from etcdpy.tools.kube.pending import PendingDeletions, claim_of
lazy from etcdpy.tools.kube.live import Registry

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
            place = claim_of(volume)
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
        # Encrypted PVCs were reported above.
        if not (subject.encryption_key and subject.place.resource == kinds.CLAIMS)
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
