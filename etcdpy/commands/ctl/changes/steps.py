"""The steps that all writing commands take once they have a plan of changes: preview, confirm and write."""

import sqlite3
import sys
from collections.abc import Callable, Iterator, Sequence, Set
from contextlib import contextmanager
from dataclasses import replace
from typing import Final

from etcdpy.client.errors import CompactedError, EtcdError, NoSpace
from etcdpy.commands.ctl.changes.signals import stopping_on_signals
from etcdpy.commands.ctl.changes.suggestions import cluster_command
from etcdpy.commands.ctl.client import RESPONSE_BYTES_MAX, CommandClient, go_error_text, open_quiet_client
from etcdpy.commands.ctl.flags import SKIP_SPACE_CHECK
from etcdpy.commands.ctl.standard_input import read_line
from etcdpy.operations.invocation.errors import EXIT_BAD_ARGUMENTS, EXIT_ERROR, EXIT_INTERRUPTED, CommandError
from etcdpy.operations.invocation.progress import Progress
from etcdpy.state.usage.labels import key_label
from etcdpy.tools.changes.limits import ONE_BY_ONE, find_limits, find_oversized_change
from etcdpy.tools.changes.plan import Change, KeyState, Plan
from etcdpy.tools.changes.problems import SPACE_ADVICE, Problem, find_problems
from etcdpy.tools.history.keys import History, Selection
lazy from etcdpy.client.batch_limits import Limits
lazy from etcdpy.commands.ctl.changes.report import PlanReport
lazy from etcdpy.operations.invocation.options import Options
lazy from etcdpy.tools.changes.plan_watch import PlanWatch
lazy from etcdpy.tools.changes.writer import PlanWriter

UNCHANGED: Final = "Nothing was changed"


def open_writing_client(options: Options) -> CommandClient:
    """Return a client that can send any value that the server accepts. Raises CommandError."""
    client = open_quiet_client(options, authenticate=False)
    client.printer.require_format("simple", "json")
    if "endpoints" in options.given and client.settings.endpoints != options.texts("endpoints"):
        # As in etcdctl, SRV records override `--endpoints`. With the discovery variable set in the shell, a
        # pasted command would then write to another cluster than it names.
        client.close()
        text = "--endpoints and --discovery-srv name different members; remove one, or its variable"
        raise CommandError(text, EXIT_BAD_ARGUMENTS)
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
    *,
    is_one_by_one: bool = False,
) -> tuple[Limits, int]:
    """Print the plan. Return the transaction limits and the number of transactions needed.

    A missing permission, a lack of space or a known omission raises CommandError, also in a dry run.

    Args:
        check: receives both results before anything is printed, and raises CommandError to refuse the plan.
        is_one_by_one: give each key a transaction of its own.
    """
    plan = report.plan
    limits = ONE_BY_ONE
    problems: list[Problem] = []
    with watch.lock:
        watch.check()
        if plan.count(KeyState.PENDING):
            limits = find_limits(history, plan)
            checks_space = not options.is_set(SKIP_SPACE_CHECK.name)
            problems += find_problems(history, plan, limits, checks_space=checks_space)
            problems += report.find_omissions()
        if is_one_by_one:
            limits = ONE_BY_ONE
        transactions = sum(1 for _ in limits.divide(plan.pending_sizes()))
        if check is not None:
            check(limits, transactions)
        refuse(report, problems)
        is_asking = has_terminal() and not (options.is_set("yes") or options.is_set("dry-run"))
        with before_writing():
            report.show_preview(transactions, is_asking=is_asking)
    return limits, transactions


def refuse(report: PlanReport, problems: Sequence[Problem]) -> None:
    """Print the plan with the status `refused`, and raise CommandError, if there is a problem."""
    if problems:
        report.problems += problems
        with before_writing():
            report.show_preview(0, is_asking=False)
            report.show_result("refused", 0, ())
            raise CommandError("; ".join(problem.text for problem in problems))


def check_sizes(history: History, plan: Plan, limits: Limits) -> None:
    """Raise CommandError if the server would refuse a pending change even alone."""
    if change := find_oversized_change(history, plan, limits):
        raise oversized_error(change)


def oversized_error(change: Change) -> CommandError:
    """Return the error for a change that does not fit into a request."""
    return CommandError(
        f"{key_label(change.key)} is too large for a request, with a value of {len(change.value):,} "
        f"bytes; raise --max-request-bytes of the members. {UNCHANGED}"
    )


@contextmanager
def before_writing() -> Iterator[None]:
    """Add to a CommandError that nothing was changed."""
    try:
        yield
    except CommandError as error:
        raise CommandError(f"{error}. {UNCHANGED}", error.code) from error


@contextmanager
def planning_errors(restart_advice: str) -> Iterator[None]:
    """Convert the errors of cluster and plan that occur before the first write to a CommandError."""
    try:
        yield
    except (EtcdError, sqlite3.Error) as error:
        raise CommandError(f"{error_text(error, restart_advice)}. {UNCHANGED}") from error


def has_terminal() -> bool:
    return sys.stdin is not None and sys.stdin.isatty()


def ask(options: Options) -> None:
    """Prompt for confirmation. Raise CommandError unless the user answers yes."""
    if not has_terminal():
        text = f"there is no terminal to ask on; pass --yes or --dry-run. {UNCHANGED}"
        raise CommandError(text, EXIT_BAD_ARGUMENTS)
    context = options.text("context")
    if not is_confirmed(f"Make these changes in {context}?" if context else "Make these changes?"):
        raise CommandError(f"the answer was not yes. {UNCHANGED}")


def is_confirmed(question: str) -> bool:
    """Ask on the terminal, and return whether the user answers yes."""
    # Prompt on standard error, because standard output may be redirected.
    sys.stderr.write(f"{question} [y/N] ")
    sys.stderr.flush()
    return read_line().strip().lower() in ("y", "yes")


def end_dry_run(watch: PlanWatch, report: PlanReport, transactions: int, advice: str) -> None:
    """Print the result, with `advice` on how to write the plan. Raise CommandError if it has a conflict."""
    if transactions and not report.is_json:
        report.say(f"{UNCHANGED}. {advice}\n")
    with watch.lock:
        report.show_result("dry-run", transactions, ())
        if conflict := report.find_conflict():
            raise conflict


def write_plan(writer: PlanWriter, watch: PlanWatch, report: PlanReport, transactions: int) -> None:
    """Write the pending changes, and print the result. Then raise CommandError unless all were made."""
    with stopping_on_signals(writer):
        failure = _write(writer, watch, report)
        with watch.lock:
            undecided = writer.conclude()
            revisions = writer.revisions
            failure = failure or report.find_conflict()
            if failure and undecided:
                report.outcome = "unknown"
                advice = _unknown_advice(report, undecided.first_key, watch, revisions)
                # The pending transaction may still complete the run, so do not call it incomplete.
                cause = str(failure).replace(f". {report.incomplete}", "")
                failure = CommandError(f"{cause}\n{advice}", failure.code)
            elif revisions:
                report.outcome = "changed"
                report.add_undo(revisions, watch.written_revisions)
            try:
                report.show_result("incomplete" if failure else "done", transactions, revisions)
            except CommandError as error:
                sys.stderr.writelines(f"{line}\n" for line in report.result_lines(revisions))
                failure = failure or error
    if failure is not None:
        raise failure


def _unknown_advice(report: PlanReport, key: bytes, watch: PlanWatch, revisions: Set[int]) -> str:
    unknown = "The outcome is unknown: the last transaction got no response, and may still commit."
    if not report.is_revertible:
        return f"{unknown} The next run shows what is there."
    selection = Selection(key, is_prefix=False)
    command = cluster_command(report.history.client.options, "history", selection, "--values")
    own = report.spell_revisions(revisions, watch.written_revisions)
    span = f"{own},REVISION" if own else "REVISION"
    otherwise = f", or with --revert={own} if there is none" if own else ""
    return (
        f"{unknown} "
        f"When all members respond again, look for its write after revision {watch.revision}:\n  {command}\n"
        f"`rollback` undoes this run with --revert={span} of that write{otherwise}."
    )


def _write(writer: PlanWriter, watch: PlanWatch, report: PlanReport) -> CommandError | None:
    rest = f"{report.incomplete}. {report.resume_advice}"
    pending = _count_pending(watch, report)
    try:
        with Progress("Writing", pending, in_bytes=False) as progress:
            while (written := writer.write_next()) is not None:
                progress.advance(written)
                if writer.is_stopping and _count_pending(watch, report):
                    writer.settle_lost_responses()
                    return CommandError(f"interrupted. {rest}", EXIT_INTERRUPTED)
    except CommandError as error:
        return CommandError(f"{error}. {rest}", error.code)
    except CompactedError as error:
        return CommandError(f"{error_text(error, report.restart_advice)}. {report.incomplete}")
    except (EtcdError, sqlite3.Error) as error:
        code = EXIT_INTERRUPTED if writer.is_stopping else EXIT_ERROR
        return CommandError(f"{error_text(error, report.restart_advice)}. {rest}", code)
    with watch.lock:
        if report.plan.count(KeyState.TOO_LARGE):
            return CommandError(f"some keys are too large; raise --max-request-bytes of the members. {rest}")
    return None


def _count_pending(watch: PlanWatch, report: PlanReport) -> int:
    with watch.lock:
        return report.plan.count(KeyState.PENDING)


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
        return f"{error.text}; {SPACE_ADVICE}"
    return go_error_text(error)
