"""Finds and runs the user's editor."""

import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final
lazy from pathlib import Path

from etcdpy.commands.ctl import flags
from etcdpy.commands.ctl.changes.signals import handling_signals
from etcdpy.foundation.systems.processes import start_command
from etcdpy.foundation.systems.programs import DEFAULT_EDITOR, POSIX_SHELL, find_program
from etcdpy.foundation.systems.shells import SHELL
from etcdpy.foundation.systems.terminal import is_input_terminal
from etcdpy.operations.invocation.errors import EXIT_BAD_ARGUMENTS, EXIT_INTERRUPTED, CommandError

# A terminal sends these to the editor too, which decides what they mean.
_KEYBOARD_SIGNALS: Final = ("SIGINT", "SIGQUIT", "SIGBREAK")
_ENDING_SIGNALS: Final = ("SIGTERM", "SIGHUP", "SIGUSR1", "SIGUSR2", "SIGALRM")
_SHELL_SYNTAX: Final = re.compile(r"[|&;<>()$`~\n]|^\w+=")
_POLL_SECONDS: Final = 0.1
# Time for a terminated editor to write its recovery file and restore the terminal.
_EXIT_SECONDS: Final = 5.0


def find_editor() -> list[str]:
    """Return the command that precedes the name of the file. Raises CommandError."""
    setting = os.environ.get("VISUAL", "").strip() or os.environ.get("EDITOR", "").strip()
    if not setting:
        if not is_input_terminal():
            raise CommandError("there is no terminal for an editor; set VISUAL or EDITOR", EXIT_BAD_ARGUMENTS)
        setting = DEFAULT_EDITOR
    if program := find_program(setting):  # its path may contain spaces
        return [program]
    if POSIX_SHELL and _SHELL_SYNTAX.search(setting):
        return [POSIX_SHELL, "-c", f'trap : INT QUIT; {setting} "$@"', "editor"]
    try:
        name, *arguments = SHELL.split(setting)
    except ValueError as error:
        raise CommandError(f"invalid VISUAL or EDITOR: {str(error).lower()}", EXIT_BAD_ARGUMENTS) from None
    if program := find_program(name):
        return [program, *arguments]
    raise CommandError(f'cannot find the editor "{name}"; set VISUAL or EDITOR', EXIT_BAD_ARGUMENTS)


@contextmanager
def recorded_signals() -> Iterator[set[str]]:
    """Collect the names of signals that would otherwise end the process and leave the value on the disk."""
    received: set[str] = set()

    def record(number: int, _frame: object) -> None:
        received.add(signal.Signals(number).name)

    with handling_signals(_KEYBOARD_SIGNALS + _ENDING_SIGNALS, record):
        yield received


def run_editor(command: list[str], path: Path, signals: set[str], *, may_use_output: bool) -> None:
    """Wait until the editor exits. Raise CommandError if it fails, or if a signal ends the command.

    Args:
        signals: from `recorded_signals`.
        may_use_output: if false, the editor's standard output goes to standard error.
    """
    # Do not pass on the variable that we set for our own gRPC library.
    environment = {name: value for name, value in os.environ.items() if (name, value) != flags.LIBRARY_LOG}
    try:
        process = start_command(
            [*command, str(path)], env=environment, stdout=None if may_use_output else sys.stderr
        )
    except OSError as error:
        raise CommandError(f"cannot start the editor {command[0]}: {error.strerror}") from error
    while process.poll() is None and signals.isdisjoint(_ENDING_SIGNALS):
        with suppress(subprocess.TimeoutExpired):
            process.wait(_POLL_SECONDS)
    if not signals.isdisjoint(_ENDING_SIGNALS) or (signals and process.returncode):
        process.terminate()
        with suppress(subprocess.TimeoutExpired):
            process.wait(_EXIT_SECONDS)
        raise CommandError("interrupted", EXIT_INTERRUPTED)
    if process.returncode < 0:
        raise CommandError(f"the editor was ended by signal {-process.returncode}")
    if process.returncode:
        raise CommandError(f"the editor exited with code {process.returncode}")
