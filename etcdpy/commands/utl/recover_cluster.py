"""The command `recover-cluster`, which the scripts for Compose and Kubernetes call.

A script knows all members, but not which of them have data. This command turns the members, the archive in
the members' environment and the operator's flags into the sources of `recover`. After a failure, it prints
the script's command line that gets past that failure.
"""

import json
import os
import sys
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from etcdpy.commands.utl.recover_command import Selection, read_caller, run_form
from etcdpy.config.image_variables import PASSWORD, PASSWORD_FILE
from etcdpy.config.settings import NONE
from etcdpy.foundation.paths import is_present, size_of
from etcdpy.operations.backup.errors import BackupError, WrongKeyError
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.operations.offline.data_directory import resolve_layout
from etcdpy.operations.recover.arguments import bad_argument, is_url
from etcdpy.operations.recover.description import DescriptionSource, is_description
from etcdpy.operations.recover.recovery import AuthenticationIsOff
from etcdpy.operations.recover.requests import SNAPSHOT, Caller
from etcdpy.server.member.origin import ORIGIN_NAME
lazy from etcdpy.operations.invocation.options import Options

ARCHIVE: Final = "archive"


class Candidate(NamedTuple):
    """A possible source.

    Attributes:
        source: its name for `recover`.
        is_restored: whether it is a member's data that began with a restore.
    """

    source: str
    has_data: bool = True
    is_restored: bool = False


class NoSource(CommandError):
    """The flags select a kind of source that does not exist."""


def recover_cluster(members: Sequence[str], options: Options) -> None:
    """Replace the data of all members, or go back to their old data. Raises CommandError."""
    if not members:
        raise bad_argument("recover-cluster requires the members' directories")
    sources: tuple[str, ...] = ()
    chosen = ""
    is_in_place = bool(options.text("data-dir"))
    others = tuple(members) if is_in_place else ()
    has_password = any(map(os.environ.get, (PASSWORD, PASSWORD_FILE)))
    requires_auth = has_password and not options.is_set("without-login")
    try:
        if "go-back" not in options.given:
            sources, chosen = _select(_find_candidates(members, options), options)
        elif flags := sorted(options.given & {"recover", "snapshot", "without", "time", "revision", "index"}):
            raise bad_argument(f"--go-back cannot be combined with --{flags[0]}")
        run_form(Selection(sources, chosen, others, is_in_place, requires_auth), options)
    except CommandError as error:
        needs_archive = is_url(chosen) or all(map(is_url, sources))
        raise _with_remedy(error, read_caller(options), needs_archive=needs_archive) from error


def _find_candidates(members: Sequence[str], options: Options) -> dict[str, Candidate]:
    """Return the possible sources by the names that `--choose` and `--without` take."""
    candidates = {name: _read_member(name, options) for name in members}
    if "snapshot" in options.given:
        candidates[SNAPSHOT] = Candidate(SNAPSHOT)
    url = os.environ.get("ETCD_BACKUP_URL", "")
    if url not in ("", NONE):
        candidates[ARCHIVE] = Candidate(f"file://{url}" if url.startswith("/") else url)
    return candidates


def _read_member(name: str, options: Options) -> Candidate:
    if is_description(name):
        described = DescriptionSource(name)
        facts = described.facts
        # A description has no keys, so the member that is built here is read from its directory.
        source = options.text("data-dir") if name == options.text("name") else name
        is_restored = described.is_restored and described.in_use and not facts.damage
        return Candidate(source, not facts.is_unused or bool(facts.damage), is_restored)
    layout = resolve_layout(name, "")
    has_database = size_of(layout.backend) > 0
    is_restored = has_database and is_present(layout.wal_dir / ORIGIN_NAME)
    return Candidate(name, is_present(layout.wal_dir) or is_present(layout.backend), is_restored)


def _select(candidates: Mapping[str, Candidate], options: Options) -> tuple[tuple[str, ...], str]:
    """Return the sources, and the one that has to be chosen, if any."""
    without = options.texts("without")
    if unknown := set(without) - {*candidates, ARCHIVE}:
        raise bad_argument(f"--without={min(unknown)} must name a member or `archive`")
    offered = {name: candidate for name, candidate in candidates.items() if name not in without}
    chosen = options.text("choose")
    if options.is_set("recover"):
        names = [name for name, candidate in offered.items() if candidate.has_data or name == chosen]
        if not names:
            raise NoSource("no member has data, and there is no continuous backup. Pass --snapshot=FILE")
    elif SNAPSHOT in offered:
        # The archive is a source too, so that the new revision exceeds its revisions.
        names = [name for name in (SNAPSHOT, ARCHIVE) if name in offered]
        chosen = chosen or SNAPSHOT
    elif ARCHIVE in offered:
        if without:  # the operator expects the other members' data to be used, but only the archive would be
            raise bad_argument("--without needs --recover or --snapshot")
        # After the restore of a snapshot, only the restored members show which timeline is in use.
        names = [*(name for name, candidate in offered.items() if candidate.is_restored), ARCHIVE]
        chosen = chosen or ARCHIVE
    else:
        cause = "it is left out" if ARCHIVE in candidates else "ETCD_BACKUP_URL is not set"
        raise NoSource(
            f"there is no continuous backup to restore, because {cause}. Pass --snapshot=FILE, or --recover "
            "for the members' own data"
        )
    if ARCHIVE in candidates and ARCHIVE in without:
        sys.stderr.write(
            "Warning: the archive is left out. Writes that only it has will be missing, and its revisions "
            "may be reused.\n"
        )
    sources = tuple(dict.fromkeys(offered[name].source for name in names))
    return sources, offered[chosen].source if chosen in offered else chosen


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
