"""Validates the `rollback` command line, and builds the command that resumes an interrupted run."""

from __future__ import annotations

import shlex
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from etcdpy.commands.commandline.errors import EXIT_BAD_ARGUMENTS, CommandError
from etcdpy.commands.ctl.help_texts import NAME
from etcdpy.commands.ctl.rollback.history import Selection
from etcdpy.commands.ctl.usage import connection_flags
from etcdpy.foundation.durations import duration_text
from etcdpy.foundation.text_input import text_bytes, unwrap

if TYPE_CHECKING:
    from collections.abc import Sequence

    from etcdpy.commands.commandline.parser import Options

_NEED_ARCHIVE: Final = ("to-time", "identity", "timeline")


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
    if problem := _find_problem(arguments, options):
        raise CommandError(problem, EXIT_BAD_ARGUMENTS)
    return Selection(text_bytes(arguments[0]), options.is_set("prefix"))


def _find_problem(arguments: Sequence[str], options: Options) -> str:
    given = options.given
    problems = (
        (len(arguments) != 1, "rollback command needs one argument: a key, or a prefix with --prefix"),
        (not any(arguments) and not options.is_set("prefix"), "the key is empty; --prefix selects all keys"),
        ("to-rev" in given and "to-time" in given, "--to-rev and --to-time cannot be set at the same time"),
        ("to-rev" not in given and "to-time" not in given, "--to-rev is missing: the revision to go back to"),
        *(
            (name in given and options.number(name) < 1, f"--{name} must be a revision, 1 or higher")
            for name in ("to-rev", "unchanged-since")
        ),
        *(
            (name in given and not unwrap(options.text(name)), f"--{name} is empty")
            for name in ("to-time", "from-backup", "timeline")
        ),
        *(
            (name in given and "from-backup" not in given, f"--{name} needs --from-backup")
            for name in _NEED_ARCHIVE
        ),
    )
    return next((text for is_found, text in problems if is_found), "")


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
    if options.is_set("yes"):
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
