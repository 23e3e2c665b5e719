"""Entry point of `etcdpyctl`: parses the command line, runs the command and reports errors.

Also contains the commands that need no cluster: `version`, `completion` and `options`.
"""

import gc
import io
import os
import signal
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from etcdpy.commands.commandline.parser import HelpRequested, Invocation, UsageError, parse
from etcdpy.commands.ctl import flags
from etcdpy.commands.ctl.commands import ROOT
from etcdpy.commands.ctl.connection_log import forget_failures, write_causes
from etcdpy.foundation.escaping import printable
from etcdpy.foundation.libraries import PROTOBUF, load_sparingly
from etcdpy.foundation.slow_checksums import has_slow_checksums, slow_checksums_warning
from etcdpy.foundation.standard_streams import require_utf8, write_utf8
from etcdpy.operations.invocation.errors import EXIT_ERROR, CommandError, NothingFound
lazy from etcdpy.commands.commandline.completion import completion_script, parse_shell
lazy from etcdpy.commands.commandline.help import (
    flag_lines,
    help_text,
    report_unknown_subcommand,
    report_usage_error,
)
lazy from etcdpy.commands.commandline.version import version_text
lazy from etcdpy.commands.ctl import offline_commands
lazy from etcdpy.commands.ctl.contexts import load_context
lazy from etcdpy.operations.invocation.options import Options

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer

WITHOUT_CLUSTER: Final = ("version", "completion", "options")


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command with `argv` (without the program's name) and return its exit code."""
    # Like a Go program, exit without a traceback on SIGINT or a broken pipe.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    if hasattr(signal, "SIGPIPE"):  # not on Windows
        signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    return run_command(sys.argv[1:] if argv is None else argv, _prepare_process)


def _prepare_process(invocation: Invocation) -> None:
    if not invocation.options.is_set("debug"):
        os.environ.setdefault(*flags.LIBRARY_LOG)
    if invocation.command.name not in WITHOUT_CLUSTER:
        load_sparingly("grpc", "urllib.parse", *PROTOBUF)
    if invocation.command.is_addition and hasattr(signal, "SIGPIPE"):
        # A closed socket or standard error must not end these halfway. `write` handles standard output.
        signal.signal(signal.SIGPIPE, signal.SIG_IGN)


def run_command(arguments: Sequence[str], prepare: Callable[[Invocation], None] = lambda _: None) -> int:
    """Run the command like `main`, but leave it to `prepare` to change the process for it."""
    forget_failures()
    error_code = 0
    try:
        invocation = _parse(arguments)
        error_code = invocation.command.error_code
        prepare(invocation)
        if "from-backup" in invocation.options.given and has_slow_checksums():  # it replays the archive
            sys.stderr.write(f"Warning: {slow_checksums_warning()}\n")
        if "context" in invocation.options.given:
            load_context(invocation.options.text("context"))
        invocation.run()
    except HelpRequested as request:
        hint = (
            f'Use "{ROOT.name} options" for a list of global command-line options (applies to all commands).'
        )
        sys.stdout.write(f"{help_text(ROOT, request.command)}{hint}\n")
        report_unknown_subcommand(request)
    except UsageError as error:
        code = report_usage_error(ROOT, error)
        return (error.command or ROOT).error_code or code
    except NothingFound:
        return EXIT_ERROR
    except CommandError as error:
        ending = write_causes(str(error))
        if str(error):
            sys.stderr.write("Error: " + printable(str(error), keep="\n\t") + "\n")
        sys.stderr.write(ending)
        return error_code or error.code
    except OSError as error:
        sys.stderr.write(f"Error: {printable(str(error))}\n")
        return error_code or EXIT_ERROR
    except UnicodeEncodeError:
        # Do not print the exception, because its text could contain a password.
        sys.stderr.write("Error: names, passwords and URLs must be UTF-8; convert the input to it\n")
        return error_code or EXIT_ERROR
    return 0


def run() -> None:
    """Run the console script. Exit at once instead of waiting for threads and open connections."""
    require_utf8()
    write_utf8()
    if isinstance(sys.stderr, io.TextIOWrapper) and hasattr(signal, "SIGPIPE"):
        messages = io.BufferedWriter(_MessageFile(sys.stderr.fileno(), "w", closefd=False))
        sys.stderr = io.TextIOWrapper(messages, "utf-8", "backslashreplace", "\n", line_buffering=True)
    gc.disable()  # it slows imports by 10 % and frees nothing; each command calls `resume_collector`
    code = main()
    try:
        sys.stdout.flush()
    except OSError:
        code = code or EXIT_ERROR
    sys.stderr.flush()
    os._exit(code)


class _MessageFile(io.FileIO):
    """Standard error. It discards what it cannot write, so that a lost terminal or pipe stops no work."""

    def write(self, data: ReadableBuffer) -> int:
        with suppress(OSError):
            if written := super().write(data):
                return written
        return memoryview(data).nbytes


def _parse(argv: Sequence[str]) -> Invocation:
    """Parse a command line, which may name a command of etcdctl 3.5. Raises HelpRequested or UsageError."""
    try:
        return parse(ROOT, argv, by_prefix=True)
    except (HelpRequested, UsageError) as error:
        if not offline_commands.is_requested(error.command, argv):
            raise
    return parse(offline_commands.command_tree(), argv, by_prefix=True)


def version(arguments: Sequence[str], options: Options) -> None:
    """Print the etcdpy version and the etcd API version."""
    sys.stdout.write(version_text(ROOT.name))


def completion(arguments: Sequence[str], options: Options) -> None:
    """Print the completion script for a shell."""
    sys.stdout.write(completion_script(ROOT, parse_shell(ROOT, arguments)))


def global_options(arguments: Sequence[str], options: Options) -> None:
    """List the global flags, which help pages omit."""
    lines = ["The following options can be passed to any command:", "", *flag_lines(ROOT.flags)]
    sys.stdout.write("\n".join(lines) + "\n")


if __name__ == "__main__":
    run()
