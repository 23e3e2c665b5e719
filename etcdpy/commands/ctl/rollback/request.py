"""Validates the `rollback` command line, and builds the command that resumes an interrupted run."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from etcdpy.commands.ctl.changes.suggestions import cluster_command, source_flags
from etcdpy.commands.ctl.from_snapshot import has_snapshot
from etcdpy.foundation.text_input import text_bytes
from etcdpy.operations.invocation.errors import EXIT_BAD_ARGUMENTS, CommandError
from etcdpy.tools.changes.revisions import RunRevisions
from etcdpy.tools.history.keys import Selection
lazy from etcdpy.operations.invocation.options import Options


@dataclass(frozen=True, slots=True)
class Target:
    """The state that the rollback restores.

    Attributes:
        timeline: the id of the archive's timeline; empty if the state comes from elsewhere.
        notes: remarks about the target to show to the user.
    """

    revision: int
    timeline: str = ""
    notes: tuple[str, ...] = ()


def parse_selection(arguments: Sequence[str], options: Options) -> Selection:
    """Check the command line, and return the keys that it selects. Raises CommandError."""
    given = options.given
    is_from_snapshot = has_snapshot(options)
    problems = (
        ("to-rev" in given and "to-time" in given, "--to-rev and --to-time cannot be set at the same time"),
        *(
            ("revert" in given and name in given, f"--revert and --{name} cannot be set at the same time")
            for name in ("to-rev", "to-time", "unchanged-since")
        ),
        (
            given.isdisjoint(("revert", "to-rev", "to-time")) and not is_from_snapshot,
            "--revert or --to-rev is missing: the revision to undo, or the one to go back to",
        ),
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
    problems = (
        (len(arguments) != 1, f"{command} command needs one argument: a key, or a prefix with --prefix"),
        (not any(arguments) and not options.is_set("prefix"), "the key is empty; --prefix selects all keys"),
        *own_problems,
        *archive_problems(options, time_flag),
    )
    check_problems(problems)
    return Selection(text_bytes(arguments[0]), options.is_set("prefix"))


def archive_problems(options: Options, time_flag: str) -> Iterable[tuple[bool, str]]:
    """Return the checks of the flags that select an archive and a time in it."""
    given = options.given
    return (
        *(
            (name in given and not options.text(name).strip(), f"--{name} is empty")
            for name in (time_flag, "from-backup", "timeline")
        ),
        *(
            (name in given and "from-backup" not in given, f"--{name} needs --from-backup")
            for name in (time_flag, "identity", "timeline")
        ),
    )


def check_problems(problems: Iterable[tuple[bool, str]]) -> None:
    """Raise CommandError with the text of the first check that has failed."""
    if problem := next((text for is_found, text in problems if is_found), ""):
        raise CommandError(problem, EXIT_BAD_ARGUMENTS)


def continuing_command(options: Options, selection: Selection, target: Target, baseline: int) -> str:
    """Return the command that resumes this rollback. `options` must be those of a client."""
    flags = (f"--to-rev={target.revision}", f"--unchanged-since={baseline}", *repeated_flags(options, target))
    return cluster_command(options, "rollback", selection, *flags)


def repeated_flags(options: Options, target: Target) -> list[str]:
    """Return the flags that a resuming command takes over."""
    # `history` calls this too and lacks these flags, so they are looked up with `get`.
    losses = ("discard-moved", "skip-leased", "skip-modified")
    names = ("allow-any-prefix", "allow-other-cluster", *losses, "skip-space-check", "yes")
    return [
        *source_flags(options, target.timeline),
        *(f"--{name}" for name in names if options.values.get(name)),
    ]


def parse_revert(options: Options) -> RunRevisions | None:
    """Return the revisions of `--revert`, if it is given. Raises CommandError."""
    return RunRevisions(options.text("revert").strip()) if "revert" in options.given else None
