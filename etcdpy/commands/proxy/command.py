"""Runs a subcommand of `etcdpy` with the help pages, usage errors and exit codes of etcd's subcommands."""

import os
import sys
from collections.abc import Sequence

from etcdpy.commands.commandline.help import help_text, report_unknown_subcommand, usage_text
from etcdpy.commands.commandline.parser import Command, HelpRequested, UsageError, parse
from etcdpy.commands.failed_start import system_remedy
from etcdpy.operations.invocation.errors import EXIT_ERROR, CommandError

PROGRAM = "etcdpy"


def run(command: Command, arguments: Sequence[str]) -> int:
    """Run a subcommand of `etcdpy` with the arguments after its name and return the exit code."""
    root = Command(PROGRAM, "etcd server", commands=(command,))
    try:
        parse(root, (command.name, *arguments)).run()
    except HelpRequested as request:
        sys.stdout.write(help_text(root, request.command))
        report_unknown_subcommand(request)
    except UsageError as error:
        sys.stderr.write(f"Error: {error}\n{usage_text(root, error.command or command)}\n{error}\n")
        if error.advice:
            sys.stderr.write(f"{error.advice}\n")
        return EXIT_ERROR
    except CommandError as error:
        sys.stderr.write(f"{error}\n")
        if os.isatty(2):
            usual = f"`{PROGRAM} {command.name} --help` describes the flags."
            sys.stderr.write(f"{system_remedy(str(error), '--listen-addr') or usual}\n")
        return error.code
    return 0
