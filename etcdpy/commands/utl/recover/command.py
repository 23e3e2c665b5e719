"""The forms of `recover`: a dry run, a new directory, `--in-place`, `--set-aside` and `--go-back`."""

from __future__ import annotations

import hashlib
import json
import shutil
import sys
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import IO, TYPE_CHECKING, Final

from etcdpy.commands.commandline.errors import EXIT_BAD_ARGUMENTS, CommandError
from etcdpy.commands.utl.data_directory import create_data_directory, resolve_layout
from etcdpy.commands.utl.recover import arguments, moves
from etcdpy.commands.utl.recover.exchange import Exchange, locked_exchange
from etcdpy.commands.utl.recover.recovery import Recovery, errors_of
from etcdpy.commands.utl.recover.report import Report
from etcdpy.commands.utl.salvage.command import REPORT_MEMORY_BYTES
from etcdpy.server.startup.unfinished_recovery import unfinished_exchange

if TYPE_CHECKING:
    from collections.abc import Sequence

    from etcdpy.commands.commandline.parser import Options
    from etcdpy.server.startup.bootstrap import Layout

# The result lists lost keys, so it waits among the staged files for the run that finishes the exchange.
_RESULT_NAME: Final = "result"


def recover(words: Sequence[str], options: Options) -> None:
    """Build a single member from the source that has the writes of all others. Raises CommandError."""
    names = list(dict.fromkeys(words))
    arguments.check_flags(names, options)
    layout = resolve_layout(options.text("data-dir"), options.text("wal-dir"))
    report = Report(is_json=options.text("write-out") == "json")
    if options.is_set("set-aside") or (options.is_set("in-place") and not options.is_set("dry-run")):
        _change_in_place(names, layout, options, report)
        return
    directories = _find_directories(names, layout, options)
    recovery = Recovery(layout, options, report)
    if options.is_set("dry-run"):
        with recovery.opened(names, directories, None):
            recovery.preview()
        report.end_dry_run()
        return
    with _spooled_file(layout.data_dir) as details:
        with (
            create_data_directory(layout, directories.values()) as staging,
            recovery.opened(names, directories, staging.data_dir),
        ):
            member = recovery.build(staging, details)
        report.end_built(member, details, sys.stdout)


def _change_in_place(names: Sequence[str], layout: Layout, options: Options, report: Report) -> None:
    back_to = Path(options.text("go-back")).name
    only_moves = bool(back_to) or options.is_set("set-aside")
    if not unfinished_exchange(layout):  # fail before any directory is created
        if not names and not only_moves:
            text = f"recover requires sources, and {layout.data_dir} has no interrupted recovery to finish"
            raise CommandError(text, EXIT_BAD_ARGUMENTS)
        _find_directories(names, layout, options)
    command = hashlib.sha256(json.dumps(options.argv).encode()).hexdigest()
    try:
        with locked_exchange(layout, options.seconds("timeout")) as exchange:
            if (journal := exchange.finish_interrupted()) is not None:
                sys.stderr.write(f"Finished the interrupted exchange of the data in {layout.data_dir}.\n")
                is_done = journal.command == command or not (names or only_moves)
                _print_result(exchange, sys.stdout if is_done else sys.stderr)
                if is_done:
                    return
            if back_to:
                report.end_gone_back(layout, moves.go_back(layout, exchange, options, back_to, command))
            elif only_moves:
                report.end_set_aside(layout, moves.set_aside(layout, exchange, options, command))
            else:
                _build_in_place(names, layout, options, report, exchange, command)
    except OSError as error:
        if error.filename is None and error.strerror and not isinstance(error, BrokenPipeError):
            raise CommandError(f"write {layout.data_dir}: {error.strerror.lower()}") from error
        raise


def _build_in_place(
    names: Sequence[str], layout: Layout, options: Options, report: Report, exchange: Exchange, command: str
) -> None:
    kept_name = exchange.new_kept_name()
    kept = exchange.places_of(kept_name) if kept_name else []
    directories = _find_directories(names, layout, options)
    recovery = Recovery(layout, options, report)
    scratch_dir = exchange.staging.data_dir
    with (
        exchange.building(kept_name, command),
        _spooled_file(scratch_dir) as details,
        recovery.opened(names, directories, scratch_dir),
        (scratch_dir / _RESULT_NAME).open("x", encoding="utf-8") as result,
    ):
        member = recovery.build(exchange.staging, details)
        report.end_built(member, details, result, kept, recovery.ways_back(exchange, kept_name))
    _print_result(exchange, sys.stdout)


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
