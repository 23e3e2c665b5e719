"""The forms of `recover`: a dry run, a new directory, `--in-place`, `--set-aside` and `--go-back`."""

import hashlib
import json
import shutil
import sys
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import IO, Final

from etcdpy.operations.invocation.errors import EXIT_BAD_ARGUMENTS, CommandError
from etcdpy.operations.offline.data_directory import create_data_directory
from etcdpy.operations.recover import arguments
from etcdpy.operations.recover.describing import describe_member
from etcdpy.operations.recover.description import DescriptionSource
from etcdpy.operations.recover.moves import StoppedMember, naming_resume_command, stopped_members
from etcdpy.operations.recover.recovery import Recovery, errors_of
from etcdpy.operations.recover.way_back import (
    PREVIOUS,
    Holdings,
    find_cluster,
    find_ways_back,
    plan_going_back,
)
from etcdpy.operations.salvage.source import REPORT_MEMORY_BYTES
from etcdpy.server.startup.unfinished_recovery import unfinished_exchange
lazy from etcdpy.operations.invocation.options import Options
lazy from etcdpy.operations.recover.exchange import Exchange
lazy from etcdpy.operations.recover.report import RecoveryReport
lazy from etcdpy.server.startup.bootstrap import Layout

# The result lists lost keys, so it waits among the staged files for the run that finishes the exchange.
_RESULT_NAME: Final = "result"


def preview(
    names: Sequence[str], layout: Layout, options: Options, report: RecoveryReport, may_drop_login: bool
) -> None:
    if options.text("go-back"):
        described = {name: DescriptionSource(name, options) for name in options.texts("other-member")}
        members = {name: source.holdings for name, source in described.items()}
        report.end_planned(plan_going_back(members, options.text("go-back")))
    elif not names:
        arguments.check_is_data_directory(layout, options)
        with errors_of(options.text("data-dir")):
            report.end_described(layout, *describe_member(layout, options))
    else:
        names = arguments.without_empty(names)
        recovery = Recovery(layout, options, report, may_drop_login)
        with recovery.opened(names, _find_directories(names, layout, options), None):
            recovery.show_description()
            recovery.preview()
        report.end_dry_run()


def build_elsewhere(names: Sequence[str], layout: Layout, options: Options, report: RecoveryReport) -> None:
    directories = _find_directories(names, layout, options)
    recovery = Recovery(layout, options, report, may_drop_login=True)  # it replaces nothing
    with _spooled_file(layout.data_dir) as details:
        with (
            create_data_directory(layout, directories.values()) as staging,
            recovery.opened(names, directories, staging.data_dir),
        ):
            member = recovery.build(staging, details)
        report.end_built(member, details, sys.stdout)


def change_in_place(
    names: Sequence[str], layout: Layout, options: Options, report: RecoveryReport, may_drop_login: bool
) -> None:
    back_to = Path(options.text("go-back")).name
    has_task = bool(names or back_to) or options.is_set("set-aside")
    layouts = [layout, *arguments.find_other_members(layout, options)]
    if not any(map(unfinished_exchange, layouts)):  # fail before any directory is created
        if not has_task:
            text = f"recover requires sources, and {layout.data_dir} has no interrupted recovery to finish"
            raise CommandError(text, EXIT_BAD_ARGUMENTS)
        _find_directories(arguments.without_empty(names), layout, options)
        if not names:
            arguments.check_is_data_directory(layout, options)
    command = hashlib.sha256(json.dumps(options.argv).encode()).hexdigest()
    try:
        with stopped_members(layouts, options, command) as members:
            target, *others = members
            for other in others:
                other.exchange.finish_interrupted()
            if (journal := target.exchange.finish_interrupted()) is not None:
                sys.stderr.write(f"Finished the interrupted exchange of the data in {layout.data_dir}.\n")
                # Going back with several members has more steps after this one.
                is_done = not has_task or (journal.command == command and not (back_to and others))
                _print_result(target.exchange, sys.stdout if is_done else sys.stderr)
                if is_done:
                    return
            if options.is_set("set-aside"):
                target.note_resume_command(options.text("resume-command"))
                report.end_set_aside(layout, target.set_aside())
                return
            with naming_resume_command(members, options):
                if back_to:
                    _go_back(members, back_to, report)
                else:
                    recovery = Recovery(layout, options, report, may_drop_login)
                    _build_in_place(
                        recovery, arguments.without_empty(names), members, options, report, command
                    )
    except OSError as error:
        if error.filename is None and error.strerror and not isinstance(error, BrokenPipeError):
            raise CommandError(f"write {layout.data_dir}: {error.strerror.lower()}") from error
        raise


def _go_back(members: Sequence[StoppedMember], target: str, report: RecoveryReport) -> None:
    if len(members) == 1:
        (member,) = members
        cluster = (
            find_cluster({member.name: member.read_holdings()}, target) if target == PREVIOUS else target
        )
        report.end_gone_back(member.layout, member.go_back(cluster, report.show_displaced))
        return
    holdings = {member.name: member.read_holdings() for member in members}
    plan = plan_going_back(holdings, target)
    for member in members:
        if member.name in plan.set_aside:
            report.show_displaced(member.name, holdings[member.name].current)
            member.set_aside()
    for member in members:
        if member.name in plan.go_back:
            member.go_back(plan.go_back[member.name], report.show_displaced)
    report.end_planned(plan, is_done=True)


def _build_in_place(
    recovery: Recovery,
    names: Sequence[str],
    members: Sequence[StoppedMember],
    options: Options,
    report: RecoveryReport,
    command: str,
) -> None:
    """Build the member, and set the others aside before it gets its data. So no crash leaves two clusters."""
    target, *others = members
    exchange = target.exchange
    kept_name = exchange.new_kept_name()
    kept = exchange.places_of(kept_name) if kept_name else []
    directories = _find_directories(names, target.layout, options)
    scratch_dir = exchange.staging.data_dir
    with (
        exchange.building(kept_name, command),
        _spooled_file(scratch_dir) as details,
        (scratch_dir / _RESULT_NAME).open("x", encoding="utf-8") as result,
    ):
        with recovery.opened(names, directories, scratch_dir):
            member = recovery.build(exchange.staging, details)
        for other in others:
            other.set_aside()
        ways_back = find_ways_back(
            [_after_keeping(target, kept_name), *map(StoppedMember.read_holdings, others)]
        )
        report.end_built(member, details, result, kept, ways_back)
    _print_result(exchange, sys.stdout)


def _after_keeping(member: StoppedMember, kept_name: str) -> Holdings:
    current, copies = member.read_holdings()
    return Holdings(None, {kept_name: current, **copies} if current and member.exchange.has_log else copies)


def _find_directories(names: Sequence[str], layout: Layout, options: Options) -> dict[str, Layout]:
    is_in_place = options.is_set("in-place") or options.is_set("set-aside")
    if is_in_place:
        arguments.check_in_place_target(layout, options)
    directories = arguments.find_directories(names, options)
    if options.text("data-dir") and not is_in_place:
        with errors_of("the archive"):
            arguments.check_target(layout, names, directories)
    return directories


def _spooled_file(directory: Path) -> IO[str]:
    return tempfile.SpooledTemporaryFile(REPORT_MEMORY_BYTES, "w+", encoding="utf-8", dir=str(directory))


def _print_result(exchange: Exchange, output: IO[str]) -> None:
    with (
        suppress(FileNotFoundError),
        (exchange.staging.data_dir / _RESULT_NAME).open(encoding="utf-8") as file,
    ):
        shutil.copyfileobj(file, output)
        output.flush()
    exchange.clean()
