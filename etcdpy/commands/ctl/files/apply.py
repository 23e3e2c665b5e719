"""Runs `apply`: reads the file, compares, previews, confirms, writes and reports."""

from __future__ import annotations

import sqlite3
import sys
from contextlib import closing, redirect_stdout
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final

from etcdpy.client.errors import EtcdError, PermissionDenied
from etcdpy.commands.commandline.errors import CommandError
from etcdpy.commands.commandline.progress import Progress
from etcdpy.commands.ctl.changes.history import History, Selection
from etcdpy.commands.ctl.changes.limits import find_oversized_change
from etcdpy.commands.ctl.changes.plan import KeyState
from etcdpy.commands.ctl.changes.plan_watch import PlanWatch
from etcdpy.commands.ctl.changes.report import count_text
from etcdpy.commands.ctl.changes.steps import (
    UNCHANGED,
    ask,
    error_text,
    open_writing_client,
    preview,
    write_plan,
)
from etcdpy.commands.ctl.changes.writer import PlanWriter
from etcdpy.commands.ctl.files.file_plan import FilePlan
from etcdpy.commands.ctl.files.prefixes import warn_about_replacing_all
from etcdpy.commands.ctl.files.report import ApplyReport
from etcdpy.commands.ctl.files.request import read_target
from etcdpy.commands.ctl.range_pages import shared_length
from etcdpy.commands.ctl.rollback.request import Target, continuing_command
from etcdpy.state.usage.labels import key_label

if TYPE_CHECKING:
    from collections.abc import Collection, Sequence

    from etcdpy.commands.commandline.parser import Options
    from etcdpy.commands.ctl.changes.limits import Limits
    from etcdpy.commands.ctl.files.file_plan import FileTarget

# The exit code of `--check` if the keys differ from the file.
EXIT_DIFFERENT: Final = 6


def apply(arguments: Sequence[str], options: Options) -> None:
    """Write the keys of a file that differ from the cluster's."""
    target = read_target(arguments, options)
    with redirect_stdout(sys.stderr):  # keeps the password prompt out of the JSON
        client = open_writing_client(options)
    with closing(client):
        history = History(client, _select(target))
        try:
            with closing(FilePlan(target, keeps_replaced_values=options.is_set("diff"))) as plan:
                report = _compare(history, plan, options)
                if options.is_set("check"):
                    _check(report)
                else:
                    _run(history, report, options)
        except (EtcdError, sqlite3.Error) as error:
            raise CommandError(f"{error_text(error, ApplyReport.restart_advice)}. {UNCHANGED}") from error


def _select(target: FileTarget) -> Selection:
    """Return the keys to read and watch. Without `--prune`, the folder with the file's keys suffices."""
    if target.prunes or not target.values:
        return Selection(target.prefix, is_prefix=True)
    first, last = min(target.values), max(target.values)
    if first == last:
        return Selection(target.prefix + first, is_prefix=False)
    folder_end = first.rfind(b"/", 0, shared_length(first, last)) + 1
    return Selection(target.prefix + first[:folder_end], is_prefix=True)


def _compare(history: History, plan: FilePlan, options: Options) -> ApplyReport:
    selection = history.selection
    try:
        baseline = history.header().revision
        with Progress("Comparing", len(plan.target.values), in_bytes=False) as progress:
            plan.compare(history.pairs(baseline), progress.advance)
    except PermissionDenied:
        label = f'"{key_label(selection.key)}"'
        keys = f"all keys with the prefix {label}" if selection.is_prefix else label
        raise CommandError(f"permission denied: this user may not read {keys}. {UNCHANGED}") from None
    warn_about_replacing_all(plan)
    return ApplyReport(history.client.printer, plan, baseline, shows_diff=options.is_set("diff"))


def _check(report: ApplyReport) -> None:
    """Print the differences, and exit with EXIT_DIFFERENT if there are any. This sends no transaction."""
    is_different = report.plan.count(KeyState.PENDING) > 0
    report.show_preview(0, is_asking=False)
    report.show_result("different" if is_different else "same", 0, ())
    if is_different:
        raise CommandError("", EXIT_DIFFERENT)


def _run(history: History, report: ApplyReport, options: Options) -> None:
    plan, is_atomic = report.plan, options.is_set("atomic")
    with PlanWatch(history, plan, report.baseline) as watch:
        watch.catch_up()
        check = partial(_refuse_unfit_plan, history, plan, is_atomic)
        limits, transactions = preview(history, watch, report, options, check)
        if options.is_set("dry-run"):
            if transactions and not report.is_json:
                report.say(f"{UNCHANGED}.\n")
            with watch.lock:
                report.show_result("dry-run", transactions, ())
            return
        if transactions and not options.is_set("yes"):
            ask()
        writer = PlanWriter(history.client, plan, watch, limits, is_atomic=is_atomic)
        failure = write_plan(writer, watch, report)
        with watch.lock:
            failure = failure or _find_conflict(report)
            if writer.revisions:
                _add_undo_command(report, history.selection, writer.revisions, options)
            report.show_result("incomplete" if failure else "done", transactions, writer.revisions)
            report.show_undo_command()
    if failure is not None:
        raise failure


def _refuse_unfit_plan(
    history: History, plan: FilePlan, is_atomic: bool, limits: Limits, transactions: int
) -> None:
    """Raise CommandError if the server's limits would stop the plan halfway."""
    if change := find_oversized_change(history, plan, limits):
        raise CommandError(
            f"{key_label(change.key)} is too large for a request, with a value of {len(change.value):,} "
            f"bytes; raise --max-request-bytes of the members. {UNCHANGED}"
        )
    if is_atomic and transactions > 1:
        raise CommandError(
            f"--atomic allows one transaction, and these changes need {transactions:,}; raise --max-txn-ops "
            f"or --max-request-bytes of the members, or split the file. {UNCHANGED}"
        )


def _find_conflict(report: ApplyReport) -> CommandError | None:
    """Return the error for a run that has ended without bringing all keys into the file's state."""
    if modified := report.plan.count(KeyState.MODIFIED):
        cause = f"another client has changed {count_text(modified, 'key')} meanwhile"
        if report.plan.count(KeyState.PENDING):
            cause += ", so --atomic has stopped the other changes"
    elif report.plan.count(KeyState.PENDING):
        cause = "a member has refused the size of the transaction, and --atomic forbids splitting it"
    else:
        return None
    return CommandError(f"{cause}. {report.incomplete}; --check --diff shows what differs")


def _add_undo_command(
    report: ApplyReport, selection: Selection, revisions: Collection[int], options: Options
) -> None:
    # The revision before our first write is later than the baseline if others wrote during the preview.
    before = Target(min(revisions) - 1)
    if b"\0" in selection.key:
        selection = Selection(selection.key.partition(b"\0")[0], is_prefix=True)
        report.notes.append(
            "An argument cannot contain the byte 0, so the command has a shorter prefix. Read its preview."
        )
    asking = replace(options, values={**options.values, "yes": False})
    report.undo_command = continuing_command(asking, selection, before, max(revisions))
    if report.plan.has_other_writes(revisions):
        report.notes.append(
            "Other clients wrote between the transactions. Undoing may revert their writes too."
        )
