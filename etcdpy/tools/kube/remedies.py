"""Manual steps that must follow `kube undelete`, above all the repair of Helm releases."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from etcdpy.foundation.escaping import printable
from etcdpy.foundation.systems.shells import SHELL
from etcdpy.tools.kube.kinds import SECRETS
from etcdpy.tools.kube.objects import KubeObject, helm_record
lazy from etcdpy.tools.kube.layout import Place


class Remedy(NamedTuple):
    """An instruction, and its shell command if it has one."""

    text: str
    command: str | None = None

    def __str__(self) -> str:
        return printable(self.text) + (f"\n  {self.command}" if self.command else "")


class Refusal(Exception):
    """The named object still exists, so it cannot be undeleted. `remedies` has other commands to try."""

    def __init__(self, text: str, remedies: Iterable[Remedy]) -> None:
        super().__init__(text)
        self.remedies = list(remedies)


def helm_remedies(kept: Sequence[KubeObject], live: Mapping[Place, KubeObject]) -> Iterator[Remedy]:
    """Yield the repair of each release of these objects that Helm would consider uninstalled.

    `helm uninstall` sets the status of the newest record before it deletes anything. So that record returns
    as `uninstalling`, and `helm upgrade` refuses the release.
    """
    releases: defaultdict[tuple[str, str], dict[int, KubeObject]] = defaultdict(dict)
    for subject in (*kept, *live.values()):
        if record := helm_record(subject.place):
            name, number = record
            records = releases[subject.place.namespace, name]
            # Helm's order of writes is needed below, and an undelete changes it. So keep the version from
            # before the deletion, unless the live record differs from it.
            old = records.get(number)
            if old is None or not subject.uid or (old.uid, old.details) != (subject.uid, subject.details):
                records[number] = subject
    installed = {(subject.detail("release_namespace"), subject.detail("release")) for subject in kept}
    places = {subject.place for subject in kept}
    for (namespace, name), records in sorted(releases.items()):
        newest = records[max(records)]
        status = newest.detail("release_status")
        is_stuck = status == "uninstalling" and newest.place in places
        if is_stuck or (status in ("uninstalling", "uninstalled") and (namespace, name) in installed):
            problem = f"Helm has the release {name} as {status}. Repair it"
        elif not newest.uid and (newest.place not in live or (namespace, name) in installed):
            cause = "Encryption" if newest.encryption_key else "An unreadable record"
            problem = (
                f"{cause} hides the status of the release {name}. If `helm history` shows it as "
                "uninstalling or uninstalled, roll it back to its last deployed revision"
            )
        else:
            continue
        # After a failed upgrade, an older record is still the deployed one.
        deployed = [number for number in records if _was_deployed(records[number], newest)]
        # A new installation counts from 1 again, so the highest number can be older work.
        later = [number for number in deployed if records[number].place not in places]
        target = max(later or deployed or records)
        effect = "runs its hooks"
        if target != max(records):
            effect += f", and deletes what only revision {max(records)} has, even a PVC"
        command = SHELL.command(["helm", "rollback", name, str(target), "-n", namespace])
        variables = {} if newest.place.resource == SECRETS else {"HELM_DRIVER": "configmap"}
        yield Remedy(
            f"{problem} after the undelete, when the controller manager runs. This also {effect}:",
            SHELL.with_variables(variables, command),
        )
    for namespace, name in sorted(installed - releases.keys()):
        if name:
            yield Remedy(
                f"Helm's records of the release {name} in {namespace} are missing. After `helm uninstall`, "
                "pass --revisions with a span that includes their Secrets."
            )


def _was_deployed(record: KubeObject, newest: KubeObject) -> bool:
    """Return whether a record was the deployed one when the release was uninstalled.

    `helm uninstall --keep-history` marks the newest record as uninstalled, and then the deployed one as
    superseded. An upgrade supersedes a record before its last write of the newer one.
    """
    status = record.detail("release_status")
    if status == "superseded" and newest.detail("release_status") == "uninstalled":
        return _written_at(record) > _written_at(newest)
    return status == "deployed"


def _written_at(record: KubeObject) -> tuple[float, int]:
    """Return a sort key for Helm's writes: its time label, which survives a migration, then the revision."""
    seconds = record.detail("release_modified_at")
    return float(seconds) if seconds.isdecimal() else 0, record.mod_revision
