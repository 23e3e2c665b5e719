"""Validates the `rollback` command line, and builds the command that resumes an interrupted run."""

from __future__ import annotations

import shlex
from dataclasses import dataclass
from typing import TYPE_CHECKING

from etcdpy.commands.commandline.errors import EXIT_BAD_ARGUMENTS, CommandError
from etcdpy.commands.ctl.changes.history import Selection
from etcdpy.commands.ctl.help_texts import NAME
from etcdpy.commands.ctl.usage import connection_flags
from etcdpy.foundation.durations import duration_text
from etcdpy.foundation.text_input import text_bytes, unwrap

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from etcdpy.commands.commandline.parser import Options


@dataclass(frozen=True, slots=True)
class Target:
    """The state that the rollback restores.

    Attributes:
        timeline: the id of the archive's timeline; empty if the state comes from the cluster's history.
        notes: remarks about the target to show to the user.
    """

    revision: int
    timeline: str = ""
    notes: tuple[str, ...] = ()


def parse_selection(arguments: Sequence[str], options: Options) -> Selection:
    """Check the command line, and return the keys that it selects. Raises CommandError."""
    given = options.given
    problems = (
        ("to-rev" in given and "to-time" in given, "--to-rev and --to-time cannot be set at the same time"),
        ("to-rev" not in given and "to-time" not in given, "--to-rev is missing: the revision to go back to"),
        *(
            (name in given and options.number(name) < 1, f"--{name} must be a revision, 1 or higher")
            for name in ("to-rev", "unchanged-since")
        ),
    )
    return check_selection("rollback", arguments, options, "to-time", problems)


def check_selection(
    command: str,
    arguments: Sequence[str],
    options: Options,
    time_flag: str,
    own_problems: Iterable[tuple[bool, str]],
) -> Selection:
    """Check what `rollback` and `history` share, and return the selected keys. Raises CommandError.

    Args:
        time_flag: the name of the command's flag that takes a time.
        own_problems: for each of the command's own checks, whether it has failed, and its error text.
    """
    given = options.given
    problems = (
        (len(arguments) != 1, f"{command} command needs one argument: a key, or a prefix with --prefix"),
        (not any(arguments) and not options.is_set("prefix"), "the key is empty; --prefix selects all keys"),
        *own_problems,
        *(
            (name in given and not unwrap(options.text(name)), f"--{name} is empty")
            for name in (time_flag, "from-backup", "timeline")
        ),
        *(
            (name in given and "from-backup" not in given, f"--{name} needs --from-backup")
            for name in (time_flag, "identity", "timeline")
        ),
    )
    if problem := next((text for is_found, text in problems if is_found), ""):
        raise CommandError(problem, EXIT_BAD_ARGUMENTS)
    return Selection(text_bytes(arguments[0]), options.is_set("prefix"))


def continuing_command(options: Options, selection: Selection, target: Target, baseline: int) -> str:
    """Return a POSIX shell command that resumes this rollback. Passwords and tokens are omitted."""
    words = [NAME, *connection_flags(options)]
    if "command-timeout" in options.given:
        words.append(f"--command-timeout={duration_text(options.seconds('command-timeout'))}")
    if "max-request-bytes" in options.given:
        words.append(f"--max-request-bytes={options.number('max-request-bytes')}")
    flags = ["--prefix"] if selection.is_prefix else []
    flags += (f"--to-rev={target.revision}", f"--unchanged-since={baseline}")
    if target.timeline:
        flags += (f"--from-backup={unwrap(options.text('from-backup'))}", f"--timeline={target.timeline}")
        flags += (f"--identity={path}" for path in options.texts("identity"))
    if options.values.get("yes"):  # `history` has no such flag
        flags.append("--yes")
    key = selection.key.decode("utf-8", "surrogateescape")
    words += ("rollback", *flags, "--", key) if key.startswith("-") else ("rollback", key, *flags)
    return " ".join(map(_quote, words))


def _quote(word: str) -> str:
    if word.isprintable():
        return shlex.quote(word)
    data = word.encode("utf-8", "surrogateescape")
    letters = (
        chr(byte) if 32 <= byte < 127 and chr(byte) not in "\\'" else f"\\x{byte:02x}" for byte in data
    )
    return f"$'{''.join(letters)}'"
