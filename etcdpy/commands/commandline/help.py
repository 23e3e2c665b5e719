"""Formats help pages (usage, subcommands and flags) like Go's cobra library."""

import sys
from collections.abc import Iterator, Sequence
from operator import attrgetter

from etcdpy.commands.commandline.parser import (
    Command,
    Flag,
    HelpRequested,
    UsageError,
    help_command,
    help_flag,
    subcommand_advice,
    value_text,
)
from etcdpy.foundation.escaping import printable
from etcdpy.foundation.redaction import hide_in_setting
from etcdpy.operations.invocation.errors import EXIT_ERROR


def help_text(root: Command, command: Command) -> str:
    """Return the help page of a command: its description and its usage."""
    return f"{(command.long or command.short).rstrip()}\n\n{usage_text(root, command)}"


def usage_text(root: Command, command: Command) -> str:
    """Return the usage of a command: its arguments, subcommands and flags."""
    lines = ["Usage:", f"  {command.usage or f'{command.path} [command]'}"]
    if command.example:
        lines += ["", "Examples:", command.example]
    lines += _subcommand_lines(root, command)
    lines += form_lines(command)
    listed = () if command.forms else command.flags
    own = () if command.has_hidden_flags else (*listed, help_flag(command))
    inherited = [flag for group in _groups_with_visible_flags(root, command) for flag in group.flags]
    for title, flags in (("Flags:", own), ("Global Flags:", inherited)):
        if flags:
            lines += ["", title, *flag_lines(flags)]
    if command.commands:
        lines += ["", f'Use "{command.path} [command] --help" for more information about a command.']
    return "\n".join(lines) + "\n"


def report_usage_error(root: Command, error: UsageError, ending: str = "") -> int:
    """Print the error, the usage of the command and `ending`; return the exit code."""
    if str(error).startswith("Unknown help topic"):
        sys.stderr.write(f"{error}\n{usage_text(root, root)}")
        return 0
    usage = error.hint if error.command is None else usage_text(root, error.command)
    sys.stderr.write(f"Error: {error}\n{usage}\n{ending}")
    if error.advice:
        sys.stderr.write(f"{error.advice}\n")
    return EXIT_ERROR


def report_unknown_subcommand(request: HelpRequested) -> None:
    """Tell a terminal why it has got a help page. etcd's groups only print that page, and succeed."""
    if request.unknown and sys.stderr.isatty():
        sys.stdout.flush()
        text = f'"{printable(hide_in_setting(request.unknown))}" is not a command of {request.command.path}.'
        sys.stderr.write(f"\n{text} {subcommand_advice(request.command, request.unknown)}".rstrip() + "\n")


def _subcommand_lines(root: Command, command: Command) -> list[str]:
    listed = list(command.commands)
    if not listed:
        return []
    if command is root:
        listed.append(help_command(root))
    width = max(11, *(len(child.name) for child in listed))
    lines: list[str] = []
    for title in command.titles or ("",):
        lines += ["", title or "Available Commands:"]
        lines += [
            f"  {child.name:{width}} {child.short}"
            for child in sorted(listed, key=attrgetter("name"))
            if child.title == title
        ]
    return lines


def _groups_with_visible_flags(root: Command, command: Command) -> Iterator[Command]:
    """Yield the parent groups whose flags appear on a command's help page, innermost first."""
    above = [root]
    for name in command.parents[1:]:
        child = above[-1].child(name)
        assert child is not None, f"{command.path}: {above[-1].path} has no {name}"
        above.append(child)
    for group in reversed(above):
        if group is not command and not group.has_hidden_flags:
            yield group


def form_lines(command: Command) -> Iterator[str]:
    """Yield a section for each form of a command, with only that form's flags."""
    flags = {flag.name: flag for flag in command.flags}
    for form in command.forms:
        yield from ("", form.heading, *flag_lines([flags[name] for name in form.flag_names]))


def flag_lines(flags: Sequence[Flag]) -> list[str]:
    """Return one line for each flag, sorted by name."""
    labels = []
    ordered = sorted(flags, key=attrgetter("name"))
    for flag in ordered:
        label = flag.label if flag.short else f"    {flag.label}"
        labels.append(f"  {label} {flag.type_name}".rstrip())
    width = max(map(len, labels))
    return [f"{label:{width}}   {_description(flag)}" for label, flag in zip(labels, ordered, strict=True)]


def _description(flag: Flag) -> str:
    """Return the help text of a flag, followed by its default unless that is zero or empty."""
    if not flag.default:
        return flag.help
    default = value_text(flag.default)
    if isinstance(flag.default, str):
        default = f'"{default}"'
    elif isinstance(flag.default, tuple):
        default = f"[{default}]"
    return f"{flag.help} (default {default})"
