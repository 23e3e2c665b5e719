"""Chooses the words of the suggested commands that work on selected keys."""

from etcdpy.commands.commandline.parser import value_text
from etcdpy.commands.ctl.printed_commands import ctl_command
lazy from etcdpy.commands.ctl.client import CommandClient
lazy from etcdpy.operations.invocation.options import Options
lazy from etcdpy.tools.history.keys import History, Selection


def revert_command(history: History[CommandClient], first: int, last: int, *flags: str) -> str:
    """Return the command that undoes what these revisions have done to the selected keys."""
    span = str(first) if first == last else f"{first}-{last}"
    return cluster_command(history.client.options, "rollback", history.selection, f"--revert={span}", *flags)


def cluster_command(
    options: Options, command: str, selection: Selection, *flags: str, destination: bytes = b""
) -> str:
    """Return a command for the selected keys. A key with the byte 0 becomes the prefix before that byte.

    Args:
        options: a client's options, which include the values of the `ETCDCTL_*` variables.
    """
    words = [
        f"--{name}={value_text(options.values[name])}"
        for name in ("command-timeout", "max-request-bytes")
        if name in options.given
    ]
    key, zero, _ = selection.key.decode("utf-8", "surrogateescape").partition("\0")
    if selection.is_prefix or zero:
        flags = ("--prefix", *flags)
    keys = [key, destination.decode("utf-8", "surrogateescape")] if destination else [key]
    has_dash = any(word.startswith("-") for word in keys)
    words += (command, *flags, "--", *keys) if has_dash else (command, *keys, *flags)
    return ctl_command(options, *words)


def archive_flags(options: Options, timeline: str) -> list[str]:
    """Return the flags that select this timeline of the archive, or none if `timeline` is empty."""
    if not timeline:
        return []
    identities = (f"--identity={path}" for path in options.texts("identity"))
    return [f"--from-backup={options.text('from-backup').strip()}", f"--timeline={timeline}", *identities]


def source_flags(options: Options, timeline: str) -> list[str]:
    """Return the flags with which a command reads the same snapshot or archive again."""
    if "from-snapshot" not in options.given:
        return archive_flags(options, timeline)
    unchecked = ["--skip-hash-check"] if options.is_set("skip-hash-check") else []
    return [f"--from-snapshot={options.text('from-snapshot')}", *unchecked]
