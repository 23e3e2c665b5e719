"""Runs `apply`: reads the file, compares, previews, confirms, writes and reports."""

from collections.abc import Sequence
from contextlib import closing
from functools import partial
from typing import Final

from etcdpy.client.errors import CompactedError, PermissionDenied
from etcdpy.commands.ctl.changes import steps
from etcdpy.commands.ctl.changes.steps import UNCHANGED
from etcdpy.commands.ctl.files.guards import check_guard_flags, find_objections
from etcdpy.commands.ctl.files.prefixes import check_prune
from etcdpy.commands.ctl.files.report import ApplyReport
from etcdpy.commands.ctl.files.request import ONE_KEY_ADVICE, read_target
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.operations.invocation.progress import Progress
from etcdpy.tools.changes.plan import KeyState, WriteKind
from etcdpy.tools.changes.plan_watch import PlanWatch, record_later_writes
from etcdpy.tools.changes.problems import Problem
from etcdpy.tools.changes.writer import PlanWriter
from etcdpy.tools.files.file_plan import FilePlan, FileTarget
from etcdpy.tools.history.keys import History, Selection
from etcdpy.tools.kube.ownership import KubernetesKeys
from etcdpy.tools.range_pages import shared_length
lazy from etcdpy.client.batch_limits import Limits
lazy from etcdpy.commands.ctl.client import CommandClient
lazy from etcdpy.operations.invocation.options import Options

# The exit code of `--check` if the keys differ from the file.
EXIT_DIFFERENT: Final = 6


def apply(arguments: Sequence[str], options: Options) -> None:
    """Write the keys of a file that differ from the cluster's."""
    check_guard_flags(options)
    target = read_target(arguments, options)
    advice = ApplyReport.restart_advice
    with closing(steps.open_writing_client(options)) as client, steps.planning_errors(advice):
        history = History(client, _select(target))
        with closing(FilePlan(target, keeps_replaced_values=options.is_set("diff"))) as plan:
            report, known = _compare(history, plan, options)
            steps.refuse(report, list(find_objections(plan, options)))
            if options.is_set("check"):
                _check(report)
            else:
                _run(history, report, known, options)


def _select(target: FileTarget) -> Selection:
    """Return the keys to read and watch. Without `--prune`, the folder with the file's keys suffices."""
    file = target.file
    names = [*file.values, *file.lists, *file.empty_names]
    if target.prunes or target.is_exact or not names:
        return Selection(target.prefix, is_prefix=True)
    first = min(names)
    last = max(names)
    if first == last and not file.is_nested:
        return Selection(target.prefix + first, is_prefix=False)
    folder_end = first.rfind(b"/", 0, shared_length(first, last)) + 1
    return Selection(target.prefix + first[:folder_end], is_prefix=True)


def _compare(history: History[CommandClient], plan: FilePlan, options: Options) -> tuple[ApplyReport, int]:
    """Fill the plan. Return its report, and the revision up to which it knows all writes."""
    selection = history.selection
    reviewed = options.number("unchanged-since")
    check_deletion = (lambda _: None) if options.is_set("check") else KubernetesKeys(history.client).refuse
    try:
        if reviewed:
            history.check_past("unchanged-since", reviewed)
        current = history.header().revision
        baseline = reviewed or current
        with (
            Progress("Comparing", len(plan.target.file.values), in_bytes=False) as progress,
            steps.before_writing(),
        ):
            plan.compare(history.pairs(baseline), progress.advance, check_deletion)
            if baseline < current:
                record_later_writes(history, plan, baseline, current)
    except CompactedError:
        if not reviewed:
            raise
        raise CommandError(
            f"revision {reviewed} has been compacted, so --unchanged-since cannot tell what has changed; "
            f"review a new dry run. {UNCHANGED}"
        ) from None
    except PermissionDenied:
        raise CommandError(
            f"permission denied: this user may not read {selection.label}. {UNCHANGED}"
        ) from None
    if plan.target.prunes and not options.is_set("check"):
        with steps.before_writing():
            check_prune(plan, options)
    return ApplyReport(history, plan, baseline), current


def _check(report: ApplyReport) -> None:
    """Print the differences, and exit with EXIT_DIFFERENT if there are any. This sends no transaction."""
    is_different = report.plan.count(KeyState.PENDING) > 0 or bool(report.plan.leased_keys)
    report.show_preview(0, is_asking=False)
    report.show_result("different" if is_different else "same", 0, ())
    if is_different:
        raise CommandError("", EXIT_DIFFERENT)


def _run(history: History, report: ApplyReport, known: int, options: Options) -> None:
    plan = report.plan
    is_atomic = options.is_set("atomic")
    with PlanWatch(history, plan, known) as watch:
        watch.catch_up()
        with watch.lock:
            steps.refuse(report, list(find_objections(plan, options)))
            replaces = plan.count(KeyState.PENDING) > plan.count(KeyState.PENDING, WriteKind.CREATE)
        may_split = not (plan.target.is_tree and replaces) or options.is_set("allow-half-applied")
        check = partial(_refuse_unfit_plan, report, is_atomic, may_split)
        limits, transactions = steps.preview(history, watch, report, options, check)
        if options.is_set("dry-run"):
            if not report.is_json:
                report.say(
                    f"{UNCHANGED}. To protect later writes, apply with --unchanged-since={report.baseline}\n"
                )
            with watch.lock:
                report.show_result("dry-run", transactions, ())
            return
        if transactions and not options.is_set("yes"):
            steps.ask(options)
        is_guarded = "unchanged-since" in options.given
        writer = PlanWriter(
            history.client,
            plan,
            watch,
            limits,
            is_atomic=is_atomic,
            is_guarded=is_guarded,
            may_split=may_split,
        )
        steps.write_plan(writer, watch, report, transactions)


def _refuse_unfit_plan(
    report: ApplyReport, is_atomic: bool, may_split: bool, limits: Limits, transactions: int
) -> None:
    """Raise CommandError if the server's limits would stop the plan halfway."""
    steps.check_sizes(report.history, report.plan, limits)
    if is_atomic and transactions > 1:
        raise CommandError(
            f"--atomic allows one transaction, and these changes need {transactions:,}; raise --max-txn-ops "
            f"or --max-request-bytes of the members, or split the file. {UNCHANGED}"
        )
    if not may_split and transactions > 1:
        text = (
            f"this needs {transactions:,} transactions, so programs would see old and new settings mixed; "
            f"{ONE_KEY_ADVICE}, or pass --allow-half-applied"
        )
        steps.refuse(report, [Problem("half-applied", text)])
