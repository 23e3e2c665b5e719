"""The wording of the preview and the result of `kube undelete`."""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping
from typing import Final

from etcdpy.commands.commandline.table import columns_text
from etcdpy.commands.ctl.changes.report import PlanReport
from etcdpy.commands.ctl.changes.suggestions import source_flags
from etcdpy.commands.ctl.kube.controllers import START_COMMAND
from etcdpy.commands.ctl.kube.request import kube_command
from etcdpy.foundation.escaping import printable
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.tools.changes.plan import KeyState, Plan
from etcdpy.tools.changes.problems import Problem
from etcdpy.tools.history.cluster import UNCONFIRMED
from etcdpy.tools.kube.kinds import BUILT_IN, SECRETS
from etcdpy.tools.kube.selection import needs_stop
from etcdpy.tools.wording import count_text
lazy from etcdpy.commands.ctl.client import CommandClient
lazy from etcdpy.commands.ctl.kube.past import Past
lazy from etcdpy.tools.kube.decision import Decision
lazy from etcdpy.tools.kube.live import Registry

# Maximum number of names in the row of a kind. The JSON has all keys.
NAMES_MAX: Final = 3
# A span can include deliberate deletions. These resources grant or restrict access, so each object is named.
_SENSITIVE_GROUPS: Final = ("rbac.authorization.k8s.io", "admissionregistration.k8s.io")
_SENSITIVE: Final = {
    SECRETS,
    "serviceaccounts",
    *(kind.resource for kind in BUILT_IN.values() if kind.group in _SENSITIVE_GROUPS),
}
_REPEATED_FLAGS: Final = (
    "allow-missing-objects",
    "allow-other-cluster",
    "allow-unreadable",
    "controller-manager-stopped",
    "yes",
)


class UndeleteReport(PlanReport):
    """Prints the output of one run.

    Attributes:
        command: the command line that resumes it.
        needs_stop: whether it writes objects that the controller manager must not see one by one.
    """

    done = "Restored"
    incomplete = "The undelete is incomplete"
    restart_advice = (
        "run the command again before the controllers start, with --from-backup or --from-snapshot"
    )
    is_revertible = False  # Kubernetes writes between the transactions, and a revert would undo that too

    def __init__(
        self, registry: Registry[CommandClient], plan: Plan, baseline: int, past: Past, decision: Decision
    ) -> None:
        self.command = _resuming_command(registry, past)
        may_have_more = past.is_partial or bool(decision.lost_encrypted)
        has_dependents = len(past.members) > len(past.roots)
        self.needs_stop = bool(decision.create) and (
            has_dependents or any(needs_stop([root], may_have_more=may_have_more) for root in past.roots)
        )
        advice = "Finish it before the controller manager starts" if self.needs_stop else "Continue with"
        super().__init__(registry.history, plan, baseline, f"{advice}:\n  {self.command}")
        self._list_command = kube_command(
            registry, "deleted", *source_flags(registry.client.options, past.timeline)
        )
        self._past = past
        self._decision = decision

    def find_conflict(self) -> CommandError | None:
        if modified := self.plan.count(KeyState.MODIFIED):
            text = f"others have created or deleted {count_text(modified, 'object')} meanwhile"
            return CommandError(f"{text}; pause the operators. {self.incomplete}. {self.resume_advice}")
        if self.find_omissions():
            return CommandError(self._describe_missing())
        if self._past.needs_second_run and self._decision.create:
            return CommandError("some dependents need the second run that the warning describes")
        return None

    def find_omissions(self) -> list[Problem]:
        text = self._describe_missing()
        if not text or self.history.client.options.is_set("allow-missing-objects"):
            return []
        return [Problem("missing", f"{text}. --allow-missing-objects writes the others anyway")]

    def _describe_missing(self) -> str:
        if failures := [omission for omission in self._decision.left_out if omission.is_failure]:
            first = printable(f"{failures[0].subject.place}: {failures[0].text}")
            return f"cannot bring back {count_text(len(failures), 'object')}, such as {first}"
        if UNCONFIRMED in self._past.notes:
            return "objects may be missing; ask a member of etcdpy, or of etcd 3.5.13 or later"
        # A partial result is no failure if the user chose the moment, or a second run will add the rest.
        is_chosen = self._past.needs_second_run or "deleted-at" in self.history.client.options.given
        if self._past.is_partial and self._decision.create and not is_chosen:
            return "dependents may be missing, as the warning describes"
        return ""

    def result_lines(self, revisions: Collection[int]) -> Iterator[str]:
        restored = self.plan.count(KeyState.RESTORED)
        planned = len(self._decision.create)
        share = "" if restored == planned else f"{restored:,} of "
        where = f", up to revision {max(revisions)}" if revisions else ""
        yield f"{self.done}: {share}{count_text(planned, 'object')}{where}."
        if self.needs_stop and restored == planned:
            is_open = self.find_conflict() or self._describe_missing()
            when = "When you have dealt with what was left out," if is_open else "Now"
            if self._past.needs_second_run:
                when = "After the second run that the warning asks for,"
            yield f"{when} start the controller manager on each node, and then the operators. With kubeadm:"
            yield f"  {START_COMMAND}"
        if restored == planned:
            yield from map(str, self._decision.remedies)

    def _list_writes(self, keys_max: int | None) -> None:
        names = defaultdict(list)
        for created in self._decision.create:
            names[created.kind].append(created.place.name)
        rows = [(printable(kind), f"{len(found):,}", _names_text(found)) for kind, found in names.items()]
        if rows:
            self.say(columns_text(("kind", "create", "names"), rows))
        sensitive = [old.place for old in self._decision.create if old.place.resource in _SENSITIVE]
        if sensitive and self._past.root is None:
            self.say("These affect access. If one was deleted on purpose, choose a narrower span:\n")
            self._say_all(printable(f"- {place}") + "\n" for place in sensitive)
        left_out = sorted(self._decision.left_out, key=lambda omission: not omission.is_failure)
        self._say_all(
            printable(f"Left out: {omission.subject.place}: {omission.text}.") + "\n"
            for omission in left_out[:keys_max]
        )
        if keys_max is not None and len(left_out) > keys_max:
            self.say(f"Left out: {len(left_out) - keys_max:,} more, which --dry-run lists.\n")

    def _headlines(self, _work: str) -> Iterator[str]:
        past = self._past
        decision = self._decision
        yield from map(printable, (*past.notes, *decision.notes))
        yield printable(
            f"{past.title}: {len(decision.create):,} "
            f"to create, {decision.present:,} already there, {len(decision.left_out):,} left out."
        )
        if self.needs_stop:
            yield "The controller manager must be stopped while this writes. Pause the operators too."
        elif not decision.create:
            yield (
                "Nothing to create. Only names and uids were compared; "
                "an overwritten object needs `rollback --revert`."
            )
        yield f"Objects that were deleted separately are not covered. To list them:\n  {self._list_command}"
        # A run that writes prints the remedies after its result.
        if self._is_read_only or self.problems or not decision.create:
            yield from map(str, decision.remedies)

    def _json_head(self, status: str, counts: Mapping[str, object]) -> dict[str, object]:
        past = self._past
        decision = self._decision
        return {
            "status": status,
            "object": past.root.json_fields() if past.root else None,
            "source": past.source,
            "to_revision": past.revision,
            "deleted_at": past.deleted_at or None,
            "timeline": past.timeline or None,
            "needs_stop": self.needs_stop,
            "kinds": dict(Counter(created.kind for created in decision.create)),
            "present": decision.present,
            "left_out": [
                {**omission.subject.json_fields(), "reason": omission.reason, "text": omission.text}
                for omission in decision.left_out
            ],
            "possible_dependents": list(map(str, decision.lost_encrypted)),
            **counts,
            "command": self.command,
            "remedies": [remedy._asdict() for remedy in decision.remedies],
            "notes": [*past.notes, *decision.notes],
        }


def _names_text(names: list[str]) -> str:
    return printable(", ".join(names[:NAMES_MAX])) + (", ..." if len(names) > NAMES_MAX else "")


def _resuming_command(registry: Registry[CommandClient], past: Past) -> str:
    options = registry.client.options
    flags = source_flags(options, past.timeline)
    if past.deleted_at:
        flags.append(f"--deleted-at={past.deleted_at}")
    flags += (f"--{name}" for name in _REPEATED_FLAGS if options.is_set(name))
    return kube_command(registry, "undelete", *past.arguments, *flags)
