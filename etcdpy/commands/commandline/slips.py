"""Pure functions that say what a mistyped flag or command probably stands for."""

from collections.abc import Collection, Sequence
from typing import Final

from etcdpy.commands.commandline.programs import ETCD_COMMANDS, OWN_COMMANDS, SYNONYMS
lazy from etcdpy.foundation.similar_names import SUGGESTIONS_MAX, closest_name

# The least ratio of difflib for a suggestion. Two swapped letters in a word of four give 0.75.
SIMILARITY_MIN: Final = 0.75
# Names that people try, although they are not spelled like the flag or subcommand.
_OTHER_NAMES: Final = {
    "endpoints": ("host", "port", "url", "server", "address", "peers"),
    "write-out": ("o", "output", "format", "json"),
    "prefix": ("r", "recursive"),
    "cacert": ("ca", "ca-file", "trusted-ca-file"),
    "cert": ("cert-file",),
    "key": ("key-file",),
    "user": ("u", "username"),
    "yes": ("y",),
    "list": ("ls", "show"),
    "add": ("create", "new"),
    "grant": ("create", "new", "add"),
    "remove": ("rm", "del", "delete"),
    "delete": ("rm", "remove"),
    "revoke": ("rm", "del", "delete", "remove"),
    "timetolive": ("ttl",),
}
_SERVER_WORDS: Final = {
    "etcdpy": ("start", "run", "serve", "server"),
    "etcdpy --help": ("help",),
    "etcdpy --version": ("version",),
}


def flag_advice(word: str, names: Collection[str]) -> str:
    """Return a question that names the flags which an unknown one resembles, or ""."""
    return _question([f"--{name}" for name in _similar(word.lstrip("-"), names)])


def command_advice(group: str, typed: str, names: Collection[str]) -> str:
    """Return a question that names the commands which a word after `group` may stand for, or ""."""
    words = [*group.split()[1:], typed]
    meant = _elsewhere(words) or [f"{group} {name}" for name in _similar(typed, names)]
    return _question([f"`{command}`" for command in meant])


def server_advice(arguments: Sequence[str]) -> str:
    """Return a sentence if the server's first argument seems to be a command, or ""."""
    if not arguments or arguments[0].startswith("-"):
        return ""
    typed = arguments[0]
    meant = [command for command, words in {**_SERVER_WORDS, **SYNONYMS}.items() if typed in words]
    meant = _elsewhere(arguments[:2]) or _elsewhere([typed]) or meant
    if not meant:
        commands = _first_words()
        meant = [command for name in _similar(typed, commands) for command in commands[name]]
    question = _question([f"`{command}`" for command in meant])
    return question and f"etcdpy is the server, and has no such command. {question}"


def _all_commands() -> list[list[str]]:
    tables = (*ETCD_COMMANDS.items(), *OWN_COMMANDS.items())
    return [[program, *command.split()] for program, commands in tables for command in commands]


def _first_words() -> dict[str, list[str]]:
    return {words[1]: _elsewhere(words[1:2]) for words in _all_commands()}


def _elsewhere(typed: Sequence[str]) -> list[str]:
    """Return the commands of any program that begin with these words."""
    end = len(typed) + 1
    return list(dict.fromkeys(" ".join(words[:end]) for words in _all_commands() if words[1:end] == [*typed]))


def _similar(typed: str, names: Collection[str]) -> list[str]:
    typed = typed.lower().replace("_", "-")
    if known := [name for name in names if typed == name or typed in _OTHER_NAMES.get(name, ())]:
        return known
    if swapped := [name for name in names if name[:1] == typed[:1] and sorted(name) == sorted(typed)]:
        return swapped
    longer = [name for name in names if name.startswith(typed) or typed in name.split("-")]
    if len(typed) > 1 and 0 < len(longer) <= SUGGESTIONS_MAX:
        return longer
    return [meant] if (meant := closest_name(typed, names, SIMILARITY_MIN)) else []


def _question(choices: Sequence[str]) -> str:
    return f"Did you mean {' or '.join(choices)}?" if choices else ""
