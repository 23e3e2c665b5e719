"""The commands of `etcdpyutl backup`, which read the archive of a continuous backup.

inspection      `backup list` and `backup verify`
restore         `backup restore`: point-in-time recovery into a new member's data directory
export          `backup export`: a point-in-time snapshot file
result          prints the result, as text or JSON
"""

from collections.abc import Sequence
from typing import Final

from etcdpy.commands.utl.backup import export, inspection, restore
from etcdpy.operations.backup.errors import BackupError, SettingError
from etcdpy.operations.invocation.errors import EXIT_BAD_ARGUMENTS, EXIT_BAD_FEATURE, EXIT_ERROR, CommandError
lazy from etcdpy.operations.invocation.options import Options

COMMANDS: Final = {
    "export": export.export,
    "list": inspection.list_archive,
    "restore": restore.restore,
    "verify": inspection.verify,
}


def run_command(name: str, arguments: Sequence[str], options: Options) -> None:
    """Run the `backup` subcommand called `name`. Raises CommandError."""
    if len(arguments) != (2 if name == "export" else 1):
        wanted = "two arguments: a URL and a file" if name == "export" else "one argument: a URL"
        raise CommandError(f"backup {name} requires exactly {wanted}", EXIT_BAD_ARGUMENTS)
    if options.text("write-out") not in ("simple", "table", "json"):
        raise CommandError(f"backup {name} supports the formats simple, table and json", EXIT_BAD_FEATURE)
    try:
        COMMANDS[name](arguments, options)
    except BackupError as error:
        code = EXIT_BAD_ARGUMENTS if isinstance(error, SettingError) else EXIT_ERROR
        raise CommandError(str(error), code) from error
