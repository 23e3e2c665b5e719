"""Runs the steps of `rollback`: compare, preview, confirm, write and report."""

from __future__ import annotations

import sqlite3
import sys
from contextlib import closing, contextmanager
from typing import TYPE_CHECKING

from etcdpy.client.errors import CompactedError, EtcdError
from etcdpy.commands.commandline.errors import EXIT_BAD_ARGUMENTS, CommandError
from etcdpy.commands.commandline.progress import Progress
from etcdpy.commands.ctl.changes.history import History, side_by_side
from etcdpy.commands.ctl.changes.plan import Plan
from etcdpy.commands.ctl.changes.plan_watch import PlanWatch
from etcdpy.commands.ctl.changes.steps import (
    UNCHANGED,
    ask,
    error_text,
    open_writing_client,
    preview,
    write_plan,
)
from etcdpy.commands.ctl.changes.writer import PlanWriter
from etcdpy.commands.ctl.rollback.report import RollbackReport
from etcdpy.commands.ctl.rollback.request import Target, continuing_command, parse_selection

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from etcdpy.commands.commandline.parser import Options
    from etcdpy.proto.kv_pb2 import KeyValue


def rollback(arguments: Sequence[str], options: Options) -> None:
    """Restore the selected keys to their state at the target revision."""
    selection = parse_selection(arguments, options)
    with closing(open_writing_client(options)) as client:
        history = History(client, selection)
        try:
            with closing(Plan()) as plan:
                _run(history, plan, options)
        except (EtcdError, sqlite3.Error) as error:
            raise CommandError(f"{error_text(error, RollbackReport.restart_advice)}. {UNCHANGED}") from error


def _run(history: History, plan: Plan, options: Options) -> None:
    began = history.header().revision  # clients keep writing while an archive is replayed
    with _open_target(history, options) as (target, old_pairs):
        baseline = _find_baseline(history, target, began, options)
        with Progress("Comparing", in_bytes=False):
            for key, then, now in side_by_side(old_pairs, history.pairs(baseline)):
                plan.add(key, then, now)
    command = continuing_command(options, history.selection, target, baseline)
    report = RollbackReport(history.client.printer, plan, target, baseline, command)
    with PlanWatch(history, plan, baseline) as watch:
        watch.catch_up()
        limits, transactions = preview(history, watch, report, options)
        if options.is_set("dry-run") or not transactions:
            if transactions and not report.is_json:
                report.say(f"{UNCHANGED}. This command makes exactly these changes:\n  {command}\n")
            with watch.lock:
                report.show_result("dry-run" if options.is_set("dry-run") else "done", transactions, ())
            return
        if not options.is_set("yes"):
            ask()
        report.say(f"If this is interrupted, continue with:\n  {command}\n")
        writer = PlanWriter(history.client, plan, watch, limits)
        failure = write_plan(writer, watch, report)
        with watch.lock:
            report.show_result("incomplete" if failure else "done", transactions, writer.revisions)
    if failure is not None:
        raise failure


@contextmanager
def _open_target(history: History, options: Options) -> Iterator[tuple[Target, Iterable[KeyValue]]]:
    """Yield the rollback target and its keys, from the archive or from the cluster's history."""
    revision = options.number("to-rev")
    _check_past(history, "to-rev", revision)
    if "from-backup" in options.given:
        from etcdpy.commands.ctl.rollback.archive import open_archive

        with open_archive(history, options) as found:
            yield found
        return
    try:
        yield Target(revision), history.pairs(revision)
    except CompactedError:
        raise CommandError(
            f"revision {revision} has been compacted; the oldest available revision is "
            f"{history.oldest_revision()}. If there is an archive, pass --from-backup. {UNCHANGED}"
        ) from None


def _find_baseline(history: History, target: Target, began: int, options: Options) -> int:
    """Return the revision after which written keys are left alone."""
    if "unchanged-since" not in options.given:
        baseline = max(began, target.revision)
        # Only a warning, because an error would recur if each replay outlasts the retention.
        if "from-backup" in options.given and not history.has(baseline):
            baseline = history.oldest_revision()
            sys.stderr.write(
                f"Warning: the cluster has compacted revision {began}, at which this command began. "
                f"Writes up to revision {baseline} are reverted too.\n"
            )
        return baseline
    baseline = options.number("unchanged-since")
    _check_past(history, "unchanged-since", baseline)
    if baseline < target.revision:
        text = f"--unchanged-since={baseline} is before revision {target.revision}, the rollback target"
        raise CommandError(text, EXIT_BAD_ARGUMENTS)
    return baseline


def _check_past(history: History, flag: str, revision: int) -> None:
    if revision > (current := history.header().revision):
        raise CommandError(f"--{flag}={revision} is a future revision; the cluster is at {current}")
