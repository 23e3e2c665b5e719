"""Runs the steps of `rollback`: compare, preview, confirm, write and report."""

from collections.abc import Sequence
from contextlib import closing

from etcdpy.commands.ctl.changes import steps
from etcdpy.commands.ctl.changes.foreign_keys import check_prefix_end
from etcdpy.commands.ctl.changes.steps import UNCHANGED
from etcdpy.commands.ctl.changes.suggestions import cluster_command
from etcdpy.commands.ctl.kube.in_rollback import EndangeredObjects
from etcdpy.commands.ctl.rollback.comparison import plan_revert, plan_rollback
from etcdpy.commands.ctl.rollback.report import RevertReport, RollbackReport
from etcdpy.commands.ctl.rollback.request import continuing_command, parse_revert, parse_selection
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.state.usage.labels import key_label
from etcdpy.tools.changes.plan import KeyState, Plan, WriteKind
from etcdpy.tools.changes.plan_watch import PlanWatch
from etcdpy.tools.changes.writer import PlanWriter
from etcdpy.tools.history.keys import History, Selection
from etcdpy.tools.rollback.moves import find_lost_move
lazy from etcdpy.commands.ctl.client import CommandClient
lazy from etcdpy.operations.invocation.options import Options
lazy from etcdpy.tools.changes.revisions import RunRevisions


def rollback(arguments: Sequence[str], options: Options) -> None:
    """Restore the selected keys to their state at the target revision, or undo some revisions."""
    selection = parse_selection(arguments, options)
    run = parse_revert(options)
    advice = RollbackReport.restart_advice
    with closing(steps.open_writing_client(options)) as client, steps.planning_errors(advice):
        history = History(client, selection)
        with closing(Plan(keeps_replaced_values=options.is_set("diff"))) as plan:
            _run(history, plan, run, options)


def _run(history: History[CommandClient], plan: Plan, run: RunRevisions | None, options: Options) -> None:
    if run is None:
        target, baseline, known = plan_rollback(history, plan, options)
        command = continuing_command(history.client.options, history.selection, target, baseline)
        report = RollbackReport(history, plan, target, baseline, command)
    else:
        target, known = plan_revert(history, plan, run, options)
        report = RevertReport(history, plan, target, run)
    _check_losses(history, plan, options)
    carry_out(history, plan, report, known, options)


def carry_out(history: History, plan: Plan, report: RollbackReport, known: int, options: Options) -> None:
    """Preview, confirm and write a plan that knows all writes up to the revision `known`."""
    with PlanWatch(history, plan, known) as watch:
        watch.catch_up()
        with watch.lock:
            endangered = EndangeredObjects(report.history.client, plan)
        if running := endangered.find_running_manager():
            with watch.lock:
                steps.refuse(report, [running])
        limits, transactions = steps.preview(history, watch, report, options)
        if problem := endangered.find_problem():
            report.warn(problem)
        if options.is_set("dry-run"):
            steps.end_dry_run(watch, report, transactions, f"{report.command_heading}:\n  {report.command}")
            return
        if transactions:
            if not options.is_set("yes"):
                steps.ask(options)
            with steps.before_writing():
                report.say(f"If this is interrupted, continue with:\n  {report.command}\n")
        steps.write_plan(PlanWriter(history.client, plan, watch, limits), watch, report, transactions)


def _check_losses(history: History[CommandClient], plan: Plan, options: Options) -> None:
    """Raise CommandError if the plan removes values that the user has probably not meant."""
    if history.selection.is_prefix and plan.count(KeyState.PENDING, WriteKind.DELETE):
        with steps.before_writing():
            check_prefix_end(history.selection.key, plan.replaced_keys(), options)
    if not options.is_set("discard-moved") and (move := find_lost_move(history, plan)):
        raise _moved_error(history, *move)


def _moved_error(
    history: History[CommandClient], source: bytes, key: bytes, revision: int, last: int
) -> CommandError:
    name = key.removeprefix(history.selection.key)
    origin = Selection(source, is_prefix=False)
    destination = key
    span = str(revision)
    if history.selection.is_prefix and source.endswith(name) and not history.selection.contains(source):
        origin = Selection(source.removesuffix(name), is_prefix=True)
        destination = history.selection.key
        span += f"-{last}" if last > revision else ""
    command = cluster_command(
        history.client.options, "mv", origin, f"--revert={span}", destination=destination
    )
    return CommandError(
        f"revision {revision} has moved the value of {key_label(source)} to {key_label(key)}, and this would "
        f"remove its only copy. {UNCHANGED}. "
        "Pass --discard-moved if you no longer need it, or undo the move:\n"
        f"  {command}"
    )
