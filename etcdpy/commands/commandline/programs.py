"""The commands that etcd's programs lack, by program. Errors use this table to name the right program.

The table is static because importing the command tree of `etcdpyutl` loads the whole storage layer.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Sequence

OWN_COMMANDS: Final = {
    "etcdpyctl": (
        *("apply", "backup now", "doctor", "dump", "edit", "history"),
        *("kube deleted", "kube undelete", "ls", "rollback", "usage"),
    ),
    "etcdpyutl": (
        *("backup export", "backup list", "backup restore", "backup verify"),
        *("export", "import", "link", "recover", "salvage", "verify"),
    ),
}


def find_program(words: Sequence[str]) -> str:
    """Return a sentence that names the program of the command at the start of `words`, or ""."""
    for program, commands in OWN_COMMANDS.items():
        for command in commands:
            if command.split() == list(words[: len(command.split())]):
                return f'"{command}" is a command of {program}: run `{program} {command}`'
    return ""
