"""The steps that follow the comparison of target and baseline: preview, confirm and write."""

from __future__ import annotations

import signal
import sqlite3
import sys
from contextlib import contextmanager
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from etcdpy.client.errors import CompactedError, EtcdError, NoSpace
from etcdpy.commands.commandline.errors import EXIT_BAD_ARGUMENTS, EXIT_INTERRUPTED, CommandError
from etcdpy.commands.commandline.progress import Progress
from etcdpy.commands.ctl.changes.limits import Limits, find_forbidden_key, find_limits
from etcdpy.commands.ctl.changes.plan import KeyState
from etcdpy.commands.ctl.client import RESPONSE_BYTES_MAX, CommandClient, go_error_text, open_client
from etcdpy.commands.ctl.standard_input import read_line
from etcdpy.state.usage.labels import key_label

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from etcdpy.commands.commandline.parser import Options
    from etcdpy.commands.ctl.changes.history import History
    from etcdpy.commands.ctl.changes.plan_watch import PlanWatch
    from etcdpy.commands.ctl.changes.report import PlanReport
    from etcdpy.commands.ctl.changes.writer import PlanWriter

UNCHANGED: Final = "Nothing was changed"


def open_writing_client(options: Options) -> CommandClient:
    """Return a client that can send any value that the server accepts. Raises CommandError."""
    client = open_client(options, authenticate=False)
    client.printer.require_format("simple", "json")
    if client.options.number("max-request-bytes") <= 0:
        client.close()
        settings = replace(client.settings, max_request_bytes=RESPONSE_BYTES_MAX)
        client = CommandClient(client.options, settings, client.printer)
    client.authenticate()
    return client


def preview(
    history: History,
    watch: PlanWatch,
    report: PlanReport,
    options: Options,
    check: Callable[[Limits, int], None] | None = None,
) -> tuple[Limits, int]:
    """Print the plan. Return the transaction limits and the number of transactions needed.

    Args:
        check: receives both results before anything is printed, and raises CommandError to refuse the plan.
    """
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
        if check is not None:
            check(limits, transactions)
        is_asking = _has_terminal() and not (options.is_set("yes") or options.is_set("dry-run"))
        report.show_preview(transactions, is_asking=is_asking)
    return limits, transactions


def _has_terminal() -> bool:
    return sys.stdin is not None and sys.stdin.isatty()


def ask() -> None:
    """Prompt for confirmation. Raise CommandError unless the user answers yes."""
    if not _has_terminal():
        text = f"there is no terminal to ask on; pass --yes or --dry-run. {UNCHANGED}"
        raise CommandError(text, EXIT_BAD_ARGUMENTS)
    # Prompt on standard error, because standard output may be redirected.
    sys.stderr.write("Make these changes? [y/N] ")
    sys.stderr.flush()
    if read_line().strip().lower() not in ("y", "yes"):
        raise CommandError(f"the answer was not yes. {UNCHANGED}")


def write_plan(writer: PlanWriter, watch: PlanWatch, report: PlanReport) -> CommandError | None:
    """Write the pending changes. Return the error that the command raises after it has printed the result."""
    rest = f"{report.incomplete}. {report.resume_advice}"
    pending = _count_pending(watch, report)
    try:
        with _deferred_signals() as signals, Progress("Writing", pending, in_bytes=False) as progress:
            while (written := writer.write_next()) is not None:
                progress.advance(written)
                if signals and _count_pending(watch, report):
                    writer.settle_lost_responses()
                    return CommandError(f"interrupted. {rest}", EXIT_INTERRUPTED)
    except CompactedError as error:
        return CommandError(f"{error_text(error, report.restart_advice)}. {report.incomplete}")
    except (EtcdError, sqlite3.Error) as error:
        return CommandError(f"{error_text(error, report.restart_advice)}. {rest}")
    with watch.lock:
        if report.plan.count(KeyState.TOO_LARGE):
            return CommandError(f"some keys are too large; raise --max-request-bytes of the members. {rest}")
    return None


def _count_pending(watch: PlanWatch, report: PlanReport) -> int:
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


def error_text(error: EtcdError | sqlite3.Error, restart_advice: str) -> str:
    """Describe an error. `restart_advice` says how to start again after a compaction."""
    if isinstance(error, sqlite3.Error):
        return f"cannot keep the changes in a temporary file: {error}; set TMPDIR to a directory with space"
    if isinstance(error, CompactedError):
        return (
            "the cluster has compacted the revisions that show which keys have changed meanwhile; "
            f"{restart_advice}, and read the preview"
        )
    if isinstance(error, NoSpace):
        return f"{error.text}; `etcdpyctl usage` shows how to free space"
    return go_error_text(error)
