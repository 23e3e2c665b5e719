"""Runs `cp` and `mv`: compares, previews, confirms, writes and reports."""

from collections.abc import Sequence
from contextlib import closing

from etcdpy.client.errors import CompactedError, PermissionDenied
from etcdpy.commands.ctl.changes import steps
from etcdpy.commands.ctl.changes.foreign_keys import check_prefix_end
from etcdpy.commands.ctl.changes.suggestions import cluster_command
from etcdpy.commands.ctl.files.prefixes import check_new_prefix, warn
from etcdpy.commands.ctl.flags import ANY_PREFIX
from etcdpy.commands.ctl.rollback.request import check_problems, parse_revert
from etcdpy.commands.ctl.transfer.report import TransferReport, UndoReport
from etcdpy.foundation.text_input import text_bytes
from etcdpy.operations.invocation.errors import EXIT_BAD_ARGUMENTS, CommandError, check_argument_count
from etcdpy.operations.invocation.progress import Progress
from etcdpy.state.usage.labels import key_label
from etcdpy.tools.changes.plan import KeyState
from etcdpy.tools.changes.plan_watch import PlanWatch
from etcdpy.tools.history.keys import History, Selection
from etcdpy.tools.transfer.comparison import plan_transfer, plan_undo, was_moved
from etcdpy.tools.transfer.plan import Transfer, TransferPlan
from etcdpy.tools.transfer.writer import TransferWriter
from etcdpy.tools.wording import count_text
lazy from etcdpy.operations.invocation.options import Options
lazy from etcdpy.tools.changes.revisions import RunRevisions


def copy(arguments: Sequence[str], options: Options) -> None:
    """Copy a key, or all keys with a prefix."""
    _run(_parse(arguments, options, is_move=False), options)


def move(arguments: Sequence[str], options: Options) -> None:
    """Rename a key, or all keys with a prefix."""
    _run(_parse(arguments, options, is_move=True), options)


def _parse(arguments: Sequence[str], options: Options, *, is_move: bool) -> Transfer:
    check_argument_count(arguments, 2, "this command needs two arguments: a source and a destination")
    source, destination = (Selection(text_bytes(word), options.is_set("prefix")) for word in arguments)
    route = f"{key_label(source.key)} and {key_label(destination.key)}"
    since = options.number("unchanged-since")
    problems = (
        (not all(arguments), "the source or the destination is empty"),
        (source == destination, "the source and the destination are the same"),
        (
            source.contains(destination.key) or destination.contains(source.key),
            f"the prefixes {route} overlap; end both with /, or go through a third prefix",
        ),
        (
            options.is_set("overwrite") + options.is_set("skip-existing") + ("revert" in options.given) > 1,
            "only one of --overwrite, --skip-existing and --revert can be set",
        ),
        (
            options.is_set("include-locks") and options.is_set("skip-leased"),
            "--include-locks and --skip-leased cannot be set at the same time",
        ),
        (
            "unchanged-since" in options.given and (since < 1 or not options.is_set("overwrite")),
            "--unchanged-since needs --overwrite, and a revision of 1 or higher",
        ),
    )
    check_problems(problems)
    return Transfer(source, destination, is_move, parse_revert(options), since)


def _run(transfer: Transfer, options: Options) -> None:
    advice = TransferReport.restart_advice
    with closing(steps.open_writing_client(options)) as client, steps.planning_errors(advice):
        history = History(client, transfer.direction[1])
        with closing(TransferPlan(transfer)) as plan:
            with steps.before_writing():
                baseline = _compare(history, plan, options)
            report_type = UndoReport if transfer.reverted else TransferReport
            _write(report_type(history, plan, baseline), options)


def _compare(history: History, plan: TransferPlan, options: Options) -> int:
    """Fill the plan, and return its baseline. Raises CommandError if the plan must not be written."""
    span = plan.transfer.reverted
    try:
        baseline = history.header().revision
    except PermissionDenied:
        raise CommandError(f"permission denied: this user may not read {history.selection.label}") from None
    if span is None:
        history.check_past("unchanged-since", plan.transfer.unchanged_since)
        overwrites = options.is_set("overwrite")
        spares_locks = not options.is_set("include-locks")
        with Progress("Comparing", in_bytes=False):
            plan_transfer(history.client, plan, baseline, overwrites=overwrites, spares_locks=spares_locks)
        if plan.is_empty():
            _check_missing_source(history, plan, baseline)
        else:
            _check_plan(plan, options)
        return baseline
    history.check_past("revert", span.last)
    try:
        with Progress("Comparing", in_bytes=False):
            plan_undo(history.client, plan, span, baseline)
    except CompactedError:
        raise _compacted_error(plan.transfer, span, options) from None
    if plan.is_empty():
        verb = "moved" if plan.transfer.is_move else "copied"
        raise CommandError(
            f"--revert={span.text} covers no key that was {verb} from {key_label(plan.transfer.source.key)} "
            f"to {key_label(plan.transfer.destination.key)}; use the command that the run has printed"
        )
    return baseline


def _compacted_error(transfer: Transfer, span: RunRevisions, options: Options) -> CommandError:
    problem = f"revision {span.before}, which has the old values, has been compacted"
    if not transfer.is_move:
        return CommandError(f"{problem}, so the copies cannot be told from other keys")
    command = cluster_command(options, "mv", transfer.destination, destination=transfer.source.key)
    return CommandError(
        f"{problem}. To move back all keys that the destination has now:\n  {command}\n"
        "Read its preview, because it also moves keys that this run did not write"
    )


def _check_missing_source(history: History, plan: TransferPlan, baseline: int) -> None:
    """Raise CommandError, unless the history shows that the source was moved to the destination."""
    source = plan.transfer.source
    label = key_label(source.key)
    problem = f"no key begins with {label}" if source.is_prefix else f"{label} does not exist"
    # A move can be killed after its last transaction. If the user then repeats it, the source is already
    # gone, and the destination has keys without a source (`bystanders`).
    may_be_repeated = plan.transfer.is_move and plan.bystanders
    if may_be_repeated and was_moved(history.client, plan.transfer, baseline):
        warn(f"{problem}, after an earlier move to this destination; nothing is left to do")
        return
    if not source.is_prefix:
        problem += "; for a prefix, add --prefix"
    if may_be_repeated:
        problem += ". If an earlier run has moved it, nothing is left to do"
    raise CommandError(problem)


def _check_plan(plan: TransferPlan, options: Options) -> None:
    """Raise CommandError if the prefix looks mistyped, a key has a lease, or other keys would be lost."""
    source, destination = plan.transfer.direction
    if source.is_prefix:
        sources = (source.key + key.removeprefix(destination.key) for key in plan.keys(KeyState.PENDING))
        check_prefix_end(source.key, sources, options)
        check_new_prefix(source.key, destination.key, [b"NAME"], options)
    elif source.key.endswith(b"/") != destination.key.endswith(b"/") and not options.is_set(ANY_PREFIX.name):
        result = f"{key_label(source.key)} becomes {key_label(destination.key)}"
        problem = f"only one of the two arguments ends with /, so {result}; name whole keys"
        raise CommandError(f"{problem}, or pass --{ANY_PREFIX.name}", EXIT_BAD_ARGUMENTS)
    if (lock := next(plan.keys(KeyState.LOCK), None)) and not options.is_set("skip-leased"):
        route = f"{key_label(source.key + lock.removeprefix(destination.key))} -> {key_label(lock)}"
        raise CommandError(
            f"{route} involves a key with a lease, which may be a lock that works only under its own name. "
            "Stop its clients, and wait until the lease ends. Or pass --skip-leased to leave all such keys "
            "alone, or --include-locks to write them"
        )
    is_decided = options.is_set("skip-existing") or options.is_set("overwrite")
    if (existing := plan.count(KeyState.KEPT)) and not is_decided:
        raise CommandError(
            f"this would overwrite {count_text(existing, 'key')} with another value or lease, such as "
            f"{key_label(next(plan.keys(KeyState.KEPT)))}; pass --overwrite or --skip-existing"
        )


def _write(report: TransferReport, options: Options) -> None:
    history = report.history
    plan = report.plan
    with PlanWatch(history, plan, report.baseline) as watch:
        watch.catch_up()
        limits, transactions = steps.preview(
            history, watch, report, options, lambda limits, _: report.check_sizes(limits)
        )
        if options.is_set("dry-run"):
            steps.end_dry_run(
                watch, report, transactions, "Without --dry-run, the command makes these changes."
            )
            return
        if transactions and not options.is_set("yes"):
            steps.ask(options)
        if transactions and report.resume_command and not report.is_json:
            with steps.before_writing():
                report.say(f"If this is interrupted, continue with:\n  {report.resume_command}\n")
        writer = TransferWriter(history.client, plan, watch, limits)
        try:
            steps.write_plan(writer, watch, report, transactions)
        except CommandError as error:
            if report.outcome != "unknown" or plan.transfer.reverted:
                raise
            with watch.lock:
                advice = report.unknown_advice(writer.revisions, watch.written_revisions)
                raise CommandError(f"{error}\n{advice}", error.code) from error
