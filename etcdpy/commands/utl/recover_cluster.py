"""The command `recover-cluster`, which the scripts for Compose and Kubernetes call.

It is `recover --in-place`, with the sources selected among the members and the archive in their environment.
After a failure, it names the remedy for that failure, as a command of the script.
"""

import json
import os
import sys
from collections.abc import Sequence

from etcdpy.commands.utl import recover_command
from etcdpy.commands.utl.output import check_text_or_json
from etcdpy.config.image_variables import PASSWORD, PASSWORD_FILE
from etcdpy.config.settings import NONE
from etcdpy.operations.backup.errors import BackupError, WrongKeyError
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.operations.recover.arguments import bad_argument, is_url
from etcdpy.operations.recover.candidates import ARCHIVE, Inventory, NoSource, select_sources
from etcdpy.operations.recover.forms import run
from etcdpy.operations.recover.recovery import AuthenticationIsOff
lazy from etcdpy.operations.invocation.options import Options
lazy from etcdpy.operations.recover.requests import Build, Caller, GoBack


def recover_cluster(arguments: Sequence[str], options: Options) -> None:
    """Replace the data of all members, or go back to their old data. Raises CommandError."""
    members = tuple(arguments)
    if not members:
        raise bad_argument("recover-cluster requires the members' directories")
    names: tuple[str, ...] = ()
    chosen = ""
    caller = recover_command.read_caller(options)
    try:
        if "go-back" in options.given:
            run(_read_go_back(caller, members, options))
        else:
            names, chosen = select_sources(_read_inventory(members, options))
            run(_read_build(caller, members, names, chosen, options))
    except CommandError as error:
        needs_archive = is_url(chosen) or all(map(is_url, names))
        raise _with_remedy(error, caller, needs_archive=needs_archive) from error


def _read_inventory(members: tuple[str, ...], options: Options) -> Inventory:
    url = os.environ.get("ETCD_BACKUP_URL", "")
    if url.startswith("/"):
        url = f"file://{url}"
    return Inventory(
        members,
        own_name=options.text("name"),
        own_data_dir=options.text("data-dir"),
        has_snapshot="snapshot" in options.given,
        archive_url="" if url == NONE else url,
        takes_best=options.is_set("recover"),
        without=options.texts("without"),
        chosen=options.text("choose"),
    )


def _read_go_back(caller: Caller, members: tuple[str, ...], options: Options) -> GoBack:
    if flags := sorted(options.given & {"recover", "snapshot", "without", "time", "revision", "index"}):
        raise bad_argument(f"--go-back cannot be combined with --{flags[0]}")
    check_text_or_json("recover", options.text("write-out"))
    if not (options.text("data-dir") and options.text("go-back")):
        raise bad_argument(recover_command.BAD_GO_BACK)
    recover_command.check_values((), "", options)
    return recover_command.read_go_back(caller, members, options)


def _read_build(
    caller: Caller, members: tuple[str, ...], names: tuple[str, ...], chosen: str, options: Options
) -> Build:
    check_text_or_json("recover", options.text("write-out"))
    if not all(names):
        raise bad_argument(recover_command.NO_SOURCES)
    if not (options.text("data-dir") or options.is_set("dry-run")):
        raise bad_argument(recover_command.NO_DATA_DIR)
    recover_command.check_values(names, chosen, options)
    has_password = any(map(os.environ.get, (PASSWORD, PASSWORD_FILE)))
    return recover_command.read_build(
        caller,
        recover_command.read_sources(names, chosen, options),
        members if options.text("data-dir") else None,
        options,
        requires_auth=has_password and not options.is_set("without-login"),
    )


def _with_remedy(error: CommandError, caller: Caller, *, needs_archive: bool) -> CommandError:
    """Return the error with the command that gets past it. JSON output gets the kind of the failure."""
    failure = ""
    condition = ""
    flag = ""
    if isinstance(error, NoSource):
        failure = "no-source"
    elif isinstance(error, AuthenticationIsOff):
        failure = "login"
        condition = "To accept a cluster without a login"
        flag = "--without-login"
    elif isinstance(error.__cause__, BackupError):
        failure = "key" if isinstance(error.__cause__, WrongKeyError) else "archive"
        condition = f"If the {failure} is lost"
        flag = "" if needs_archive else f"--without={ARCHIVE}"
    lines = [str(error)]
    if caller.is_json and failure:
        sys.stdout.write(f"{json.dumps({'failure': failure, 'needs_archive': needs_archive})}\n")
    elif caller.script:
        lines += ["Nothing was deleted."]
        lines += [f"{condition}, run: {caller.command_with(flag)}"] if flag else []
    return CommandError("\n".join(lines), error.code)
