"""Runs the steps of `kube undelete`: read, decide, preview, confirm, wait for the stop, and write."""

from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from typing import Final

from etcdpy.commands.ctl.changes import steps
from etcdpy.commands.ctl.kube.controllers import LEASE, ControllerManager
from etcdpy.commands.ctl.kube.disks import warn_about_disks
from etcdpy.commands.ctl.kube.past import KEEP_HISTORY, NamedPast, Past
from etcdpy.commands.ctl.kube.report import UndeleteReport
from etcdpy.commands.ctl.kube.request import find_place, parse_layout, parse_object, parse_revisions
from etcdpy.commands.ctl.kube.reverts import revert_mark, revert_overwrite
from etcdpy.commands.ctl.kube.search import DeletionSearch
from etcdpy.commands.ctl.kube.span import SpanPast
from etcdpy.foundation.escaping import printable
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.proto.kv_pb2 import Event, KeyValue
from etcdpy.tools.changes.limits import ONE_BY_ONE
from etcdpy.tools.changes.plan import Plan
from etcdpy.tools.changes.plan_watch import PlanWatch
from etcdpy.tools.changes.revisions import Span
from etcdpy.tools.changes.writer import PlanWriter
from etcdpy.tools.kube.decision import NAME_TAKEN, TERMINATING, Decision, decide
from etcdpy.tools.kube.deletions import is_routine
from etcdpy.tools.kube.kinds import CLAIMS, CRDS
from etcdpy.tools.kube.live import Registry
from etcdpy.tools.kube.objects import read_object
from etcdpy.tools.kube.remedies import Refusal, Remedy
from etcdpy.tools.wording import count_text
lazy from etcdpy.commands.ctl.client import CommandClient
lazy from etcdpy.operations.invocation.options import Options
lazy from etcdpy.tools.kube.layout import Layout

# Controllers delete these soon after an undelete, and nothing is lost without them.
_SHORT_LIVED: Final = ("endpointslices", "jobs")


def undelete(arguments: Sequence[str], options: Options) -> None:
    """Create a deleted object again, or those of a span, with all that belonged to them."""
    parse = parse_revisions if "revisions" in options.given else parse_object
    wanted = parse(arguments, options)
    layout = parse_layout(options)
    advice = UndeleteReport.restart_advice
    with closing(steps.open_writing_client(options)) as client, steps.planning_errors(advice):
        registry = Registry(client, layout)
        try:
            manager = ControllerManager(registry)
            with closing(_open_past(registry, wanted, options.text("namespace"))) as past:
                with steps.before_writing():
                    past.load()
                _run(registry, past, manager, options)
        except Refusal as refusal:
            lines = f"{refusal}. {steps.UNCHANGED}", *map(str, refusal.remedies)
            raise CommandError("\n".join(lines)) from None


def _open_past(registry: Registry[CommandClient], wanted: Span | tuple[str, str], namespace: str) -> Past:
    """Return the objects to restore. Warn about endangered disks first, as reading can be slow or fail."""
    if isinstance(wanted, Span):
        warn_about_disks(registry, namespace)
        return SpanPast(registry, wanted)
    place = find_place(*wanted, namespace, registry.read_all(CRDS))
    warn_about_disks(registry, place.home)
    return NamedPast(registry, place)


def _run(registry: Registry[CommandClient], past: Past, manager: ControllerManager, options: Options) -> None:
    """Decide, confirm and write. Decide again after each wait, as Kubernetes may have changed objects."""
    shown = None
    is_stopped = False
    problems = []
    while True:
        baseline, decision = _decide(registry, past, options)
        with _planned(registry, past, decision, baseline) as (plan, watch):
            report = UndeleteReport(registry, plan, baseline, past, decision)
            is_new = shown is None or (decision.create, decision.left_out) != (shown.create, shown.left_out)
            if is_new:
                if shown is not None:
                    report.say("The cluster has changed since that preview.\n")
                steps.preview(registry.history, watch, report, options, is_one_by_one=True)
                shown = decision
                problems = report.problems
            report.problems = problems
            if options.is_set("dry-run"):
                advice = f"To make these changes:\n  {report.command}"
                return steps.end_dry_run(watch, report, len(decision.create), advice)
            must_ask = is_new and bool(decision.create) and not options.is_set("yes")
            must_wait = report.needs_stop and (not is_stopped or manager.was_renewed())
            if not (must_ask or must_wait):
                return _write(plan, watch, report, len(decision.create))
        if must_ask:
            steps.ask(options)
        if must_wait:
            advice = "Then run this command again" + (f". {KEEP_HISTORY}" if past.source == "history" else "")
            with steps.before_writing():
                manager.require_stopped(advice)
            is_stopped = True


def _decide(registry: Registry[CommandClient], past: Past, options: Options) -> tuple[int, Decision]:
    baseline, live = registry.scan(past.members, past.encrypted)
    decision = decide(past.root, past.members, live, allows_unreadable=options.is_set("allow-unreadable"))
    if decision.refusal is not None:
        place = decision.refusal.subject.place
        text = f"cannot undelete {place}: {decision.refusal.text}."
        if decision.refusal.reason == NAME_TAKEN and past.deleted_at:
            text += f" If you delete that one, pass --deleted-at={past.deleted_at} to get the old one back."
            if place.resource == CLAIMS:
                text += " That erases the new one's disk, unless its volume has the policy Retain."
        raise CommandError(printable(" ".join([text, steps.UNCHANGED])))
    decision.left_out += past.omissions
    decision.remedies[:0] = dict.fromkeys(_find_reverts(registry, past, decision))
    returns = [
        current.create_revision
        for root in past.roots
        if (current := live.objects.get(root.place)) is not None
        and current.create_revision != root.create_revision
        and (root is past.root or root.is_same(current))
    ]
    if decision.create and returns:
        _note_second_deletions(registry, decision, min(returns))
    return baseline, decision


def _find_reverts(registry: Registry[CommandClient], past: Past, decision: Decision) -> Iterator[Remedy]:
    for omission in decision.left_out:
        if omission.reason in (TERMINATING, "volume-deleted"):
            yield from revert_mark(registry, omission.subject.place)
    if past.root is not None:
        place = past.root.place
        if (pair := registry.read_pair(place)) is not None and pair.value != past.value(place):
            yield from revert_overwrite(registry, place, past.revision, past.timeline)


def _note_second_deletions(registry: Registry[CommandClient], decision: Decision, returned_at: int) -> None:
    """Handle objects that are missing again after an earlier undelete at revision `returned_at`.

    If the controllers have only cleaned up, create nothing. Otherwise warn about those that were deleted
    again.
    """
    search = DeletionSearch(registry.history, registry.layout, with_events=False)
    is_compacted = search.read(1, returned_at).begins_after > returned_at
    subjects = [deletion.subject for deletion in reversed(search.deletions())]
    gone = {subject.uid or subject.digest: subject.create_revision for subject in subjects}
    again = [created for created in decision.create if (created.uid or created.digest) in gone]
    has_evidence = again == decision.create
    is_harmless = is_compacted and all(created.place.resource in _SHORT_LIVED for created in decision.create)
    if (has_evidence or is_harmless) and all(map(is_routine, decision.create)):
        amount = count_text(len(decision.create), "object")
        decision.create = []
        decision.notes.append(f"Since the undelete, Kubernetes has replaced or cleaned up {amount}.")
    elif again := [old for old in again if gone[old.uid or old.digest] >= returned_at]:
        amount = count_text(len(again), "object")
        text = f"this includes {amount} deleted again after an earlier undelete, such as {again[0].place}"
        decision.notes.append(f"Warning: {text}.")


@contextmanager
def _planned(
    registry: Registry[CommandClient], past: Past, decision: Decision, baseline: int
) -> Iterator[tuple[_ObjectPlan, PlanWatch]]:
    with closing(_ObjectPlan(registry.layout)) as plan:
        for created in decision.create:
            key = registry.layout.key(created.place)
            plan.add(key, KeyValue(value=past.value(created.place)), None)
        with PlanWatch(registry.history, plan, baseline) as watch:
            yield plan, watch


def _write(plan: _ObjectPlan, watch: PlanWatch, report: UndeleteReport, transactions: int) -> None:
    def check_stopped() -> None:
        if report.needs_stop and plan.has_seen_renewal:
            raise CommandError("the controller manager is running again; stop it on each node")

    if transactions > 1:
        with steps.before_writing():
            report.say(
                "If this is interrupted, finish it before the controller manager starts:\n"
                f"  {report.command}\n"
            )
    writer = PlanWriter(report.history.client, plan, watch, ONE_BY_ONE, check=check_stopped)
    steps.write_plan(writer, watch, report, transactions)


class _ObjectPlan(Plan):
    """A plan for which an object stays restored when Kubernetes updates it."""

    def __init__(self, layout: Layout) -> None:
        super().__init__()
        self.has_seen_renewal = False
        self._layout = layout

    def record(self, event: Event) -> bool:
        place = self._layout.place(event.kv.key)
        self.has_seen_renewal |= place == LEASE
        if place is None or (event.kv.version > 1 and not read_object(place, event.kv).is_terminating):
            return False
        return super().record(event)
