"""A command-line parser with nested commands and long and short flags, compatible with etcdctl and etcdutl.

Those programs use the Go libraries cobra and pflag. Users and scripts rely on their error messages, so this
parser accepts the same syntax and reports the same errors. `Command` and `Flag` describe a program; `parse`
returns the command to run with its arguments and options.
"""

import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from itertools import pairwise, takewhile
from typing import Any, Final

from etcdpy.commands.commandline.go_text import parse_int, parse_uint
from etcdpy.commands.commandline.version import etcd_program_name
from etcdpy.foundation.durations import duration_text, parse_duration
from etcdpy.foundation.escaping import printable
from etcdpy.foundation.redaction import hide_in_setting
from etcdpy.foundation.text_input import parse_bool, split_list
from etcdpy.operations.invocation.options import Options, Seconds, Value
lazy from etcdpy.commands.commandline.programs import OWN_COMMANDS, SYNONYMS, find_program
lazy from etcdpy.commands.commandline.slips import command_advice, flag_advice

SUGGESTION_DISTANCE_MAX: Final = 2


def value_text(value: Value) -> str:
    """Format a flag's value as it would be written on the command line."""
    match value:
        case tuple():
            return ",".join(value)
        case Seconds():
            return duration_text(value)
        case bool():
            return str(value).lower()
        case _:
            return str(value)


@dataclass(frozen=True, slots=True)
class Flag:
    """A command-line flag.

    The type of `default` determines the flag's type. A tuple means a repeatable, comma-separated list.
    """

    name: str
    default: Value
    help: str
    short: str = ""
    required: bool = False
    unsigned: bool = False

    @property
    def label(self) -> str:
        return f"-{self.short}, --{self.name}" if self.short else f"--{self.name}"

    @property
    def type_name(self) -> str:
        """The name of the flag's type on help pages."""
        match self.default:
            case bool():
                return ""
            case int():
                return "uint" if self.unsigned else "int"
            case Seconds():
                return "duration"
            case str():
                return "string"
            case _:
                return "strings"

    def parse(self, text: str) -> Value:
        """Parse the flag's value from `text`. Raises ValueError with the same message as Go's parser."""
        match self.default:
            case bool():
                return parse_bool(text)
            case int():
                return parse_uint(text, 0) if self.unsigned else parse_int(text, 0)
            case Seconds():
                return Seconds(parse_duration(text))
            case str():
                return text
            case _:
                return split_list(text)


@dataclass(frozen=True, slots=True)
class Form:
    """One way to use a command: a heading for its help page, and the names of the flags to list below it."""

    heading: str
    flag_names: Sequence[str]


@dataclass(frozen=True, slots=True)
class Command:
    """A command that runs a function, or a group of subcommands.

    Attributes:
        short: description in the list of commands.
        long: description on the command's own help page; by default `short`.
        example: text of the "Examples" section on the help page.
        usage: usage line with the full path of the command.
        parents: names of the program and of the groups above the command.
        title: section of the parent's help page that lists the command.
        titles: sections of the command's own help page, in order.
        forms: if there are any, the help page lists the flags by form. Parsing ignores them.
        has_hidden_flags: whether help pages omit the command's flags.
        is_addition: whether only etcdpy has the command. An abbreviation prefers etcd's commands. Such a
            group fails on an unknown subcommand, where etcd's groups print their help and succeed.
        error_code: if not 0, the exit code of every error, for a command whose other codes are results.
    """

    name: str
    short: str
    usage: str = ""
    flags: tuple[Flag, ...] = ()
    commands: tuple[Command, ...] = ()
    run: Callable[[Sequence[str], Options], None] | None = None
    parents: tuple[str, ...] = field(default=())
    long: str = ""
    example: str = ""
    title: str = ""
    titles: tuple[str, ...] = ()
    forms: tuple[Form, ...] = ()
    has_hidden_flags: bool = False
    is_addition: bool = False
    error_code: int = 0

    @property
    def path(self) -> str:
        return " ".join((*self.parents, self.name))

    def child(self, name: str, *, by_prefix: bool = False) -> Command | None:
        """Return the subcommand with this name. With `by_prefix`, also accept an unambiguous abbreviation."""
        for command in self.commands:
            if command.name == name:
                return command
        matches = [command for command in self.commands if by_prefix and command.name.startswith(name)]
        matches = [command for command in matches if not command.is_addition] or matches
        return matches[0] if len(matches) == 1 else None


def define_command(
    usage: str,
    short: str,
    run: Callable[[Sequence[str], Options], None],
    flags: tuple[Flag, ...] = (),
    **attributes: Any,
) -> Command:
    """Define a command that runs a function. `attributes` are passed on to `Command`.

    Args:
        usage: the full command path and its arguments, such as `etcdpyctl lease grant <ttl>`.
    """
    *parents, name = takewhile(lambda word: word[0].isalpha(), usage.split())
    return Command(name, short, f"{usage} [flags]", flags, run=run, parents=tuple(parents), **attributes)


@dataclass(frozen=True, slots=True)
class Invocation:
    """A parsed command line: the command to run, its arguments and its options."""

    command: Command
    arguments: tuple[str, ...]
    options: Options

    def run(self) -> None:
        assert self.command.run is not None, f"{self.command.path} has no function to run"
        self.command.run(self.arguments, self.options)


class HelpRequested(Exception):
    """Raised when the command line asks for a command's help page, or names no subcommand of a group.

    Attributes:
        unknown: the word that stood in place of a subcommand, if any.
    """

    def __init__(self, command: Command, unknown: str = "") -> None:
        super().__init__(command.path)
        self.command = command
        self.unknown = unknown


class UsageError(Exception):
    """The command line is invalid.

    The program prints the usage of `command` below the message, or `hint` if `command` is None. It ends with
    `advice`, which says what the user has probably meant.
    """

    def __init__(self, text: str, command: Command | None, *, hint: str = "", advice: str = "") -> None:
        super().__init__(text)
        self.command = command
        self.hint = hint
        self.advice = advice


class _UnknownFlag(ValueError):
    """A flag does not exist. `word` is the flag as it was written, without its value."""

    def __init__(self, text: str, word: str) -> None:
        super().__init__(text)
        self.word = word


def parse(root: Command, argv: Sequence[str], *, by_prefix: bool = False) -> Invocation:
    """Find the command and parse its flags. The flags of a group may appear anywhere on the command line.

    Args:
        by_prefix: accept unambiguous abbreviations of command names.

    Raises:
        HelpRequested: print a help page instead.
        UsageError: the command line is invalid.
    """
    path, rest = _find_command(root, list(argv), by_prefix=by_prefix)
    command = path[-1]
    inherited = [flag for group in path[:-1] for flag in group.flags]
    flags = [*command.flags, *inherited, help_flag(command)]
    # Only the etcdctl of API v2 has `--version`, so a script may use the flag to detect that API. It must
    # therefore fail if we run under the name `etcdctl` or `etcdutl`.
    version = None if etcd_program_name() else command.child("version")
    if version is not None:
        flags.append(Flag("version", False, version.short))
    try:
        arguments, options = parse_flags(flags, rest)
    except _UnknownFlag as error:
        # The flag may be right for the command that the user meant.
        typed = _first_word(path, rest[: rest.index(error.word)] if error.word in rest else rest)
        advice = subcommand_advice(command, typed) if typed and command.run is None else ""
        advice = advice or flag_advice(error.word, [flag.name for flag in flags])
        raise UsageError(str(error), command, advice=advice) from None
    except ValueError as error:
        raise UsageError(str(error), command) from None
    if options.is_set("help"):
        raise HelpRequested(command)
    if version is not None and options.is_set("version"):
        command = version
    if command.run is None:
        if arguments and (command is root or command.is_addition):
            raise _unknown_command(command, arguments[0])
        raise HelpRequested(command, arguments[0] if arguments else "")
    missing = [f'"{flag.name}"' for flag in command.flags if flag.required and flag.name not in options.given]
    if missing:
        raise UsageError(f"required flag(s) {', '.join(missing)} not set", command)
    return Invocation(command, tuple(arguments), Options(options.values, options.given, tuple(argv)))


def parse_flags(flags: Sequence[Flag], argv: Sequence[str]) -> tuple[list[str], Options]:
    """Return the positional arguments and the values of all flags. Raises ValueError."""
    values = {flag.name: flag.default for flag in flags}
    given: set[str] = set()
    arguments: list[str] = []
    remaining = list(argv[::-1])
    while remaining:
        word = remaining.pop()
        if word == "--":
            arguments += remaining[::-1]
            break
        if not word.startswith("-") or word == "-":
            arguments.append(word)
            continue
        flag, text = _parse_flag(flags, word, remaining)
        try:
            value = flag.parse(text)
        except ValueError as error:
            raise ValueError(f'invalid argument "{text}" for "{flag.label}" flag: {error}') from None
        previous = values[flag.name]
        if isinstance(value, tuple) and isinstance(previous, tuple) and flag.name in given:
            value = previous + value
        values[flag.name] = value
        given.add(flag.name)
    return arguments, Options(values, frozenset(given))


def _find_command(root: Command, argv: list[str], *, by_prefix: bool) -> tuple[list[Command], list[str]]:
    """Return the chain of commands from the root to the selected one, and the remaining words."""
    path = [root]
    rest: list[str] = []
    position = 0
    while position < len(argv):
        word = argv[position]
        position += 1
        if word == "--":
            rest.append(word)
            break
        child = path[-1].child(word, by_prefix=by_prefix)
        if word.startswith("-"):
            rest.append(word)
            if position < len(argv) and word in _flags_with_value(path):
                rest.append(argv[position])
                position += 1
        elif child is not None:
            path.append(child)
        elif path == [root] and word == "help":
            raise _result_of_help(root, argv[position:], by_prefix=by_prefix)
        elif path[-1].commands and (
            path[-1].is_addition or (path == [root] and (find_program([word]) or _synonyms(root, word)))
        ):
            # Fail before the flags are parsed: they belong to the command that the user meant.
            raise _unknown_command(path[-1], word)
        else:
            rest.append(word)
            break
    return path, rest + argv[position:]


def subcommand_advice(group: Command, typed: str) -> str:
    """Return a sentence with the command that a word after `group` probably stands for, or "".

    Only a terminal gets it, so that a script reads the same error as from etcd's programs.
    """
    if not sys.stderr.isatty():
        return ""
    return command_advice(group.path, typed, [command.name for command in group.commands])


def _first_word(path: Sequence[Command], words: Sequence[str]) -> str:
    """Return the first word that is neither a flag nor the value of one, or ""."""
    for previous, word in pairwise(("", *words)):
        is_value = previous in _flags_with_value(path)
        if not (word.startswith("-") or is_value):
            return word
    return ""


def _flags_with_value(path: Sequence[Command]) -> set[str]:
    """Return the long and short spellings of all flags that can take the next word as their value."""
    flags = [flag for group in path for flag in group.flags if not isinstance(flag.default, bool)]
    return {label for flag in flags for label in (f"--{flag.name}", f"-{flag.short}")}


def _result_of_help(root: Command, words: list[str], *, by_prefix: bool) -> HelpRequested | UsageError:
    """Return the exception that `help WORDS` should raise. Words after the last command name are ignored."""
    if words[:1] in (["help"], ["--help"], ["-h"]):
        return HelpRequested(help_command(root))
    command = root
    for word in words:
        child = command.child(word, by_prefix=by_prefix)
        if child is None and command is root:
            topics = " ".join(f"`{word}`" for word in words)
            return UsageError(f"Unknown help topic [{topics}]", root)
        if child is None:
            break
        command = child
    return HelpRequested(command)


def help_command(root: Command) -> Command:
    """Return the built-in `help` command."""
    return Command(
        "help",
        "Help about any command",
        usage=f"{root.name} help [command] [flags]",
        parents=(root.name,),
        long="Help provides help for any command in the application.\n"
        f"Simply type {root.name} help [path to command] for full details.",
        title=root.titles[-1] if root.titles else "",
    )


def help_flag(command: Command) -> Flag:
    """Return the built-in `--help` flag of a command."""
    return Flag("help", False, f"help for {command.name}", short="h")


def _parse_flag(flags: Sequence[Flag], word: str, remaining: list[str]) -> tuple[Flag, str]:
    """Return the flag in `word` and its unparsed value, which may be popped from `remaining`."""
    if word.startswith("--"):
        name, equals, value = word[2:].partition("=")
        flag = next((flag for flag in flags if flag.name == name), None)
        if flag is None:
            raise _UnknownFlag(f"unknown flag: --{name}", f"--{name}")
        label = word
    else:
        name = word[1]
        value = word[2:].removeprefix("=")
        equals = value
        flag = next((flag for flag in flags if flag.short == name), None)
        if flag is None:
            raise _UnknownFlag(f"unknown shorthand flag: '{name}' in {word}", word.partition("=")[0])
        if isinstance(flag.default, bool) and word[2:3] not in ("", "="):
            remaining.append(f"-{word[2:]}")  # combined short flags, as in `-ab`
            return flag, "true"
        label = f"'{name}' in {word}"
    if equals:
        return flag, value
    if isinstance(flag.default, bool):
        return flag, "true"
    if not remaining:
        raise ValueError(f"flag needs an argument: {label}")
    return flag, remaining.pop()


def _unknown_command(group: Command, typed: str) -> UsageError:
    """Return the error for a word that is not a subcommand of `group`."""
    # After a group that only etcdpy has, the word is often an archive's URL, which may contain a password.
    shown = printable(hide_in_setting(typed)) if group.is_addition else typed
    elsewhere = find_program([*group.path.split()[1:], typed])
    advice = f"\n\n{elsewhere}\n" if elsewhere else _suggestions(group, typed)
    text = f'unknown command "{shown}" for "{group.path}"{advice}'
    meant = "" if elsewhere or _synonyms(group, typed) else subcommand_advice(group, typed)
    is_listed = any(f"`{group.path} {name}`" in meant for name in advice.split())
    return UsageError(
        text, None, hint=f"Run '{group.path} --help' for usage.", advice="" if is_listed else meant
    )


def _suggestions(group: Command, typed: str) -> str:
    """Return a "Did you mean this?" hint that lists similar command names, or an empty string."""
    similar = _synonyms(group, typed) or [
        command.name
        for command in group.commands
        if _edit_distance(typed.lower(), command.name.lower()) <= SUGGESTION_DISTANCE_MAX
        or command.name.lower().startswith(typed.lower())
    ]
    return "\n\nDid you mean this?\n" + "".join(f"\t{name}\n" for name in similar) if similar else ""


def _synonyms(group: Command, typed: str) -> list[str]:
    """Return the commands that mean the same as a program's first argument."""
    if group.path not in OWN_COMMANDS:
        return []
    return [command for command, words in SYNONYMS.items() if typed.lower() in words]


def _edit_distance(left: str, right: str) -> int:
    """Return the Levenshtein distance between two strings."""
    row = list(range(len(right) + 1))
    for i, letter in enumerate(left, 1):
        diagonal, row[0] = row[0], i
        for j, other in enumerate(right, 1):
            diagonal, row[j] = row[j], min(row[j] + 1, row[j - 1] + 1, diagonal + (letter != other))
    return row[-1]
