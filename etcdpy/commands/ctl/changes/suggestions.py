"""Builds the commands that the output suggests, for the user's shell. They contain no password or token."""

from __future__ import annotations

from typing import TYPE_CHECKING

from etcdpy.client.etcdctl_settings import variable_name
from etcdpy.commands.ctl.help_texts import NAME
from etcdpy.commands.ctl.usage import cluster_variables, connection_flags, flag_text
from etcdpy.foundation.durations import duration_text
from etcdpy.foundation.systems.shells import SHELL
from etcdpy.foundation.text_input import unwrap

if TYPE_CHECKING:
    from etcdpy.commands.commandline.parser import Options
    from etcdpy.commands.ctl.changes.history import History, Selection


def revert_command(history: History, first: int, last: int, *flags: str) -> str:
    """Return the command that undoes what these revisions have done to the selected keys."""
    span = str(first) if first == last else f"{first}-{last}"
    return cluster_command(history.client.options, "rollback", history.selection, f"--revert={span}", *flags)


def cluster_command(
    options: Options, command: str, selection: Selection, *flags: str, destination: bytes = b""
) -> str:
    """Return a command that names its cluster, even the default one. `options` must be those of a client."""
    variables = cluster_variables(options)
    words = [NAME]
    is_named = "endpoints" in options.given or variable_name("endpoints") in variables
    if not (is_named or options.text("discovery-srv")):
        words.append(SHELL.quote(f"--endpoints={flag_text(options, 'endpoints')}"))
    words.append(arguments_text(options, command, selection, *flags, destination=destination))
    return SHELL.with_variables(variables, " ".join(words))


def arguments_text(
    options: Options, command: str, selection: Selection, *flags: str, destination: bytes = b""
) -> str:
    """Return what follows the program's name. A key with the byte 0 becomes the prefix before that byte."""
    words = list(connection_flags(options))
    if "command-timeout" in options.given:
        words.append(f"--command-timeout={duration_text(options.seconds('command-timeout'))}")
    if "max-request-bytes" in options.given:
        words.append(f"--max-request-bytes={options.number('max-request-bytes')}")
    key, zero, _ = selection.key.decode("utf-8", "surrogateescape").partition("\0")
    if selection.is_prefix or zero:
        flags = ("--prefix", *flags)
    keys = [key, destination.decode("utf-8", "surrogateescape")] if destination else [key]
    has_dash = any(word.startswith("-") for word in keys)
    words += (command, *flags, "--", *keys) if has_dash else (command, *keys, *flags)
    return SHELL.join(words)


def archive_flags(options: Options, timeline: str) -> list[str]:
    """Return the flags that select this timeline of the archive, or none if `timeline` is empty."""
    if not timeline:
        return []
    identities = (f"--identity={path}" for path in options.texts("identity"))
    return [f"--from-backup={unwrap(options.text('from-backup'))}", f"--timeline={timeline}", *identities]
