"""Runs each form of `recover`. `requests` defines them."""

import shutil
import sys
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
from etcdpy.operations.recover.report import RecoveryReport
from etcdpy.operations.recover.requests import Build, Describe, Finish, GoBack, Replace, SetAside
from etcdpy.operations.recover.way_back import (
    PREVIOUS,
    Holdings,
    find_cluster,
    find_ways_back,
    plan_going_back,
)
from etcdpy.operations.salvage.source import spooled_report
from etcdpy.server.startup.unfinished_recovery import unfinished_exchange
lazy from etcdpy.operations.recover.exchange import Exchange
lazy from etcdpy.server.startup.bootstrap import Layout

# The report lists lost keys, so it must survive a crash. It is stored with the staged files, and the run that
# finishes the exchange prints it.
_RESULT_NAME: Final = "result"


def run(request: Describe | Build | Finish | SetAside | GoBack) -> None:
    """Execute a request, and print its report. Raises CommandError and OSError."""
    caller = request.caller
    report = RecoveryReport(
        is_json=caller.is_json, has_script=bool(caller.resume_command), script=caller.script
    )
    match request:
        case Describe(member):
            arguments.check_is_data_directory(member.layout, member.is_new_disk)
            with errors_of(member.data_dir):
                report.end_described(member.layout, *describe_member(member))
        case GoBack(is_dry_run=True):
            members = {name: DescriptionSource(name).holdings for name in request.other_members}
            report.end_planned(plan_going_back(members, request.target))
        case Build(is_dry_run=True):
            _preview(request, report)
        case Replace() | Finish() | SetAside() | GoBack():
            _change_in_place(request, report)
        case Build():
            _build_elsewhere(request, report)


def _preview(request: Build, report: RecoveryReport) -> None:
    recovery = Recovery(request, report)
    with recovery.opened(*_find_sources(request), None):
        recovery.show_description()
        recovery.preview()
    report.end_dry_run()


def _build_elsewhere(request: Build, report: RecoveryReport) -> None:
    layout = request.member.layout
    names, directories = _find_sources(request)
    recovery = Recovery(request, report)
    with spooled_report(layout.data_dir) as details:
        with (
            create_data_directory(layout, directories.values()) as staging,
            recovery.opened(names, directories, staging.data_dir),
        ):
            member = recovery.build(staging, details)
        report.end_built(member, details, sys.stdout)


def _change_in_place(request: Replace | Finish | SetAside | GoBack, report: RecoveryReport) -> None:
    """Lock the members, finish what an interrupted run has left, and then execute the request."""
    layout = request.member.layout
    others = request.other_members if isinstance(request, Replace | GoBack) else ()
    layouts = [layout, *arguments.find_other_members(others, request.member)]
    if not any(map(unfinished_exchange, layouts)):
        _check_paths(request)
    resume_command = request.caller.resume_command
    try:
        with stopped_members(layouts, request) as members:
            if _finish_interrupted(request, members):
                return
            match request:
                case SetAside():
                    members[0].note_resume_command(resume_command)
                    report.end_set_aside(layout, members[0].set_aside())
                case GoBack():
                    with naming_resume_command(members, resume_command):
                        _go_back(request, members, report)
                case Replace():
                    with naming_resume_command(members, resume_command):
                        _build_in_place(request, members, report)
                case Finish():  # another run has finished the exchange while this one waited for the lock
                    raise _nothing_to_finish(layout)
    except OSError as error:
        if error.filename is None and error.strerror and not isinstance(error, BrokenPipeError):
            raise CommandError(f"write {layout.data_dir}: {error.strerror.lower()}") from error
        raise


def _check_paths(request: Replace | Finish | SetAside | GoBack) -> None:
    """Raise CommandError for a wrong path. Call this before locking a member, which creates its directory."""
    member = request.member
    if isinstance(request, Finish):
        raise _nothing_to_finish(member.layout)
    if isinstance(request, Replace):
        _find_sources(request)
    else:
        arguments.check_in_place_target(member)
        arguments.match_wal_dirs((), member.source_wal_dirs)  # refuses all, because there are no sources
        arguments.check_is_data_directory(member.layout, member.is_new_disk)


def _nothing_to_finish(layout: Layout) -> CommandError:
    text = f"recover requires sources, and {layout.data_dir} has no interrupted recovery to finish"
    return CommandError(text, EXIT_BAD_ARGUMENTS)


def _finish_interrupted(
    request: Replace | Finish | SetAside | GoBack, members: Sequence[StoppedMember]
) -> bool:
    """Finish the exchanges of an earlier run. Return whether that has fulfilled the request."""
    target, *others = members
    for other in others:
        other.exchange.finish_interrupted()
    journal = target.exchange.finish_interrupted()
    if journal is None:
        return False
    sys.stderr.write(f"Finished the interrupted exchange of the data in {target.layout.data_dir}.\n")
    has_more_steps = isinstance(request, GoBack) and bool(others)  # the other members go back afterwards
    is_repeated = journal.command == request.caller.digest
    is_done = isinstance(request, Finish) or (is_repeated and not has_more_steps)
    _print_result(target.exchange, sys.stdout if is_done else sys.stderr)
    return is_done


def _go_back(request: GoBack, members: Sequence[StoppedMember], report: RecoveryReport) -> None:
    target = Path(request.target).name
    if len(members) == 1:
        (member,) = members
        cluster = (
            find_cluster({member.name: member.read_holdings()}, target) if target == PREVIOUS else target
        )
        moved = member.go_back(cluster, report.show_displaced, checks_peers=request.checks_peers)
        report.end_gone_back(member.layout, moved)
        return
    holdings = {member.name: member.read_holdings() for member in members}
    plan = plan_going_back(holdings, target)
    for member in members:
        if member.name in plan.set_aside:
            report.show_displaced(member.name, holdings[member.name].current)
            member.set_aside()
    for member in members:
        if member.name in plan.go_back:
            member.go_back(
                plan.go_back[member.name], report.show_displaced, checks_peers=request.checks_peers
            )
    report.end_planned(plan, is_done=True)


def _build_in_place(request: Replace, members: Sequence[StoppedMember], report: RecoveryReport) -> None:
    """Build the new member, and exchange it for the first one.

    The other members are set aside before the exchange. Otherwise a crash could leave two startable clusters.
    """
    target, *others = members
    exchange = target.exchange
    kept_name = exchange.new_kept_name()
    kept = exchange.places_of(kept_name) if kept_name else []
    names, directories = _find_sources(request)
    recovery = Recovery(request, report)
    scratch_dir = exchange.staging.data_dir
    with (
        exchange.building(kept_name, request.caller.digest),
        spooled_report(scratch_dir) as details,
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


def _find_sources(request: Build) -> tuple[list[str], dict[str, Layout]]:
    """Return the names of the sources, and the layouts of those that are directories. Raises CommandError."""
    names = arguments.without_empty(request.sources.names)
    if isinstance(request, Replace):
        arguments.check_in_place_target(request.member)
    directories = arguments.find_directories(names, request)
    if request.member.data_dir and not isinstance(request, Replace):
        with errors_of("the archive"):
            arguments.check_target(request.member.layout, names, directories)
    return names, directories


def _print_result(exchange: Exchange, output: IO[str]) -> None:
    with (
        suppress(FileNotFoundError),
        (exchange.staging.data_dir / _RESULT_NAME).open(encoding="utf-8") as file,
    ):
        shutil.copyfileobj(file, output)
        output.flush()
    exchange.clean()
