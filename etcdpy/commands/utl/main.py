"""Entry point of `etcdpyutl`: parses the command line, runs the command and reports errors.

The program has the commands, flags, output, errors and exit codes of etcdutl 3.7, and works on the data
directories of both etcdpy and etcd. The additional commands `import` and `export` convert a stopped member
from etcd to etcdpy and back.
"""

import signal
import sys
from collections.abc import Sequence
from typing import Final

from etcdpy.commands.commandline.help import report_unknown_subcommand, report_usage_error, usage_text
from etcdpy.commands.commandline.parser import Command, HelpRequested, UsageError, parse
from etcdpy.commands.utl.commands import ROOT
from etcdpy.foundation.escaping import printable
from etcdpy.foundation.slow_checksums import has_slow_checksums, slow_checksums_warning
from etcdpy.foundation.standard_streams import require_utf8, write_utf8
from etcdpy.foundation.systems.features import HAS_UNIX_FEATURES, needs_unix
from etcdpy.operations.invocation.errors import EXIT_ERROR, CommandError
from etcdpy.operations.invocation.progress import set_output_format
from etcdpy.operations.offline.file_errors import FILE_ERRORS
from etcdpy.operations.offline.log_lines import os_error_text

READ_NO_DATA: Final = ("completion", "link", "version")
NEED_UNIX: Final = ("backup", "link", "recover", "salvage")


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command with `argv` (without the program's name) and return its exit code."""
    try:
        invocation = parse(ROOT, sys.argv[1:] if argv is None else argv, by_prefix=True)
        _check_is_available(invocation.command)
        if invocation.command.name not in READ_NO_DATA and has_slow_checksums():
            sys.stderr.write(f"Warning: {slow_checksums_warning()}\n")
        set_output_format(invocation.options.text("write-out"))
        invocation.run()
    except HelpRequested as request:
        sys.stdout.write(usage_text(ROOT, request.command))
        report_unknown_subcommand(request)
    except UsageError as error:
        return report_usage_error(ROOT, error, f"Error: {error}\n")  # etcdutl repeats the error
    except CommandError as error:
        return _report_error(str(error), error.code)
    except KeyboardInterrupt:
        return 128 + signal.SIGINT  # the shell's convention for termination by a signal
    except MemoryError:
        return _report_error("there is not enough memory", EXIT_ERROR)
    except OSError as error:
        return _report_error(os_error_text(error), EXIT_ERROR)
    except FILE_ERRORS as error:
        return _report_error(str(error), EXIT_ERROR)
    return 0


def _check_is_available(command: Command) -> None:
    name = (*command.parents, command.name)[1]
    if name in NEED_UNIX and not HAS_UNIX_FEATURES:
        raise CommandError(needs_unix(f"`etcdpyutl {name}`"))


def _report_error(text: str, code: int) -> int:
    sys.stderr.write(printable(f"Error: {text}\n", keep="\n\t"))
    return code


if __name__ == "__main__":
    require_utf8()
    write_utf8()
    raise SystemExit(main())
