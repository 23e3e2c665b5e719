"""Runs the steps of `rollback`: compare, preview, confirm, write and report."""

from __future__ import annotations

import signal
import sqlite3
import sys
from contextlib import closing, contextmanager
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from etcdpy.client.errors import CompactedError, EtcdError, NoSpace
from etcdpy.commands.commandline.errors import EXIT_BAD_ARGUMENTS, EXIT_INTERRUPTED, CommandError
from etcdpy.commands.commandline.progress import Progress
from etcdpy.commands.ctl.client import RESPONSE_BYTES_MAX, CommandClient, go_error_text, open_client
from etcdpy.commands.ctl.rollback.history import History, side_by_side
from etcdpy.commands.ctl.rollback.limits import Limits, find_forbidden_key, find_limits
from etcdpy.commands.ctl.rollback.plan import KeyState, Plan
from etcdpy.commands.ctl.rollback.plan_watch import PlanWatch
from etcdpy.commands.ctl.rollback.report import RollbackReport
from etcdpy.commands.ctl.rollback.request import Target, continuing_command, parse_selection
from etcdpy.commands.ctl.rollback.writer import PlanWriter
from etcdpy.commands.ctl.standard_input import read_line
from etcdpy.state.usage.labels import key_label

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from etcdpy.commands.commandline.parser import Options
    from etcdpy.proto.kv_pb2 import KeyValue

UNCHANGED: Final = "Nothing was changed"


def rollback(arguments: Sequence[str], options: Options) -> None:
    """Restore the selected keys to their state at the target revision."""
    selection = parse_selection(arguments, options)
    with closing(_open_client(options)) as client:
        history = History(client, selection)
        try:
            with closing(Plan()) as plan:
                _run(history, plan, options)
        except (EtcdError, sqlite3.Error) as error:
            raise CommandError(f"{_error_text(error)}. {UNCHANGED}") from error


def _open_client(options: Options) -> CommandClient:
    client = open_client(options, authenticate=False)
    client.printer.require_format("simple", "json")
    if client.options.number("max-request-bytes") <= 0:  # must fit any value that the server accepted
        client.close()
        settings = replace(client.settings, max_request_bytes=RESPONSE_BYTES_MAX)
        client = CommandClient(client.options, settings, client.printer)
    client.authenticate()
    return client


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
        limits, transactions = _preview(history, watch, report, options)
        if options.is_set("dry-run") or not transactions:
            if transactions and not report.is_json:
                report.say(f"{UNCHANGED}. This command makes exactly these changes:\n  {command}\n")
            with watch.lock:
                report.show_result("dry-run" if options.is_set("dry-run") else "done", transactions, ())
            return
        if not options.is_set("yes"):
            _ask()
        report.say(f"If this is interrupted, continue with:\n  {command}\n")
        _write(PlanWriter(history.client, plan, watch, limits), watch, report, transactions)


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


def _preview(
    history: History, watch: PlanWatch, report: RollbackReport, options: Options
) -> tuple[Limits, int]:
    """Print the plan. Return the transaction limits and the number of transactions needed."""
    plan, limits, forbidden = report.plan, Limits(1, 0), None
    with watch.lock:
        watch.check()
        if plan.count(KeyState.PENDING):
            limits = find_limits(history, plan)
            forbidden = find_forbidden_key(history, plan, limits)
        if forbidden is not None:
            text = f"permission denied: this user may not write {key_label(forbidden)}"
            if not options.is_set("dry-run"):
                raise CommandError(f"{text}. {UNCHANGED}")
            sys.stderr.write(f"Warning: {text}\n")
        transactions = sum(1 for _ in limits.divide(plan.pending_sizes()))
        is_asking = _has_terminal() and not (options.is_set("yes") or options.is_set("dry-run"))
        report.show_preview(transactions, is_asking=is_asking)
    return limits, transactions


def _has_terminal() -> bool:
    return sys.stdin is not None and sys.stdin.isatty()


def _ask() -> None:
    """Prompt for confirmation. Raise CommandError unless the user answers yes."""
    if not _has_terminal():
        text = f"there is no terminal to ask on; pass --yes or --dry-run. {UNCHANGED}"
        raise CommandError(text, EXIT_BAD_ARGUMENTS)
    # Prompt on standard error, because standard output may be redirected.
    sys.stderr.write("Make these changes? [y/N] ")
    sys.stderr.flush()
    if read_line().strip().lower() not in ("y", "yes"):
        raise CommandError(f"the answer was not yes. {UNCHANGED}")


def _write(writer: PlanWriter, watch: PlanWatch, report: RollbackReport, transactions: int) -> None:
    """Apply the plan and print the result. Raises CommandError, usually with a command for resuming."""
    failure: CommandError | None = None
    rest = f"The rollback is incomplete. Continue with:\n  {report.command}"
    pending = _count_pending(watch, report)
    try:
        with _deferred_signals() as signals, Progress("Writing", pending, in_bytes=False) as progress:
            while (written := writer.write_next()) is not None:
                progress.advance(written)
                if signals and _count_pending(watch, report):
                    writer.settle_lost_responses()
                    failure = CommandError(f"interrupted. {rest}", EXIT_INTERRUPTED)
                    break
    except CompactedError as error:
        failure = CommandError(f"{_error_text(error)}. The rollback is incomplete")
    except (EtcdError, sqlite3.Error) as error:
        failure = CommandError(f"{_error_text(error)}. {rest}")
    with watch.lock:
        if failure is None and report.plan.count(KeyState.TOO_LARGE):
            failure = CommandError(
                f"some keys are too large; raise --max-request-bytes of the members. {rest}"
            )
        report.show_result("incomplete" if failure else "done", transactions, writer.revisions)
    if failure is not None:
        raise failure


def _count_pending(watch: PlanWatch, report: RollbackReport) -> int:
    with watch.lock:
        return report.plan.count(KeyState.PENDING)


@contextmanager
def _deferred_signals() -> Iterator[list[int]]:
    """Defer SIGINT and SIGTERM until the current transaction ends. A repeated signal is not deferred."""
    received: list[int] = []

    def defer(number: int, _frame: object) -> None:
        received.append(number)
        signal.signal(number, signal.SIG_DFL)

    previous = {number: signal.signal(number, defer) for number in (signal.SIGINT, signal.SIGTERM)}
    try:
        yield received
    finally:
        for number, handler in previous.items():
            signal.signal(number, handler)


def _error_text(error: EtcdError | sqlite3.Error) -> str:
    if isinstance(error, sqlite3.Error):
        return f"cannot keep the changes in a temporary file: {error}; set TMPDIR to a directory with space"
    if isinstance(error, CompactedError):
        return (
            "the cluster has compacted the revisions that show which keys have changed meanwhile; "
            "start again without --unchanged-since, and read the preview"
        )
    if isinstance(error, NoSpace):
        return f"{error.text}; `etcdpyctl usage` shows how to free space"
    return go_error_text(error)
