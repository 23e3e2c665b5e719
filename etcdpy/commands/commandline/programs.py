"""The commands of each program. Errors use these tables to name the right program.

The tables are static because importing the command tree of `etcdpyutl` loads the whole storage layer.
"""

from collections.abc import Sequence
from typing import Final

OWN_COMMANDS: Final = {
    "etcdpyctl": (
        *("apply", "backup now", "cp", "doctor", "dump", "edit", "find", "history"),
        *(
            "kube deleted",
            "kube undelete",
            "lost-writes",
            "ls",
            "mv",
            "rollback",
            "switchover",
            "top",
            "usage",
        ),
    ),
    "etcdpyutl": (
        *("backup export", "backup list", "backup restore", "backup verify"),
        *("export", "import", "link", "recover", "recover-cluster", "salvage", "verify"),
    ),
}
# The commands that the programs share with etcd's. `version` and `completion` belong to both.
ETCD_COMMANDS: Final = {
    "etcdpy": ("gateway", "grpc-proxy"),
    "etcdpyctl": (
        *("alarm", "auth", "check", "compaction", "defrag", "del", "downgrade", "elect", "endpoint", "get"),
        *("lease", "lock", "make-mirror", "member", "move-leader", "put", "role", "snapshot save", "txn"),
        *("user", "watch"),
    ),
    "etcdpyutl": ("defrag", "hashkv", "migrate", "snapshot restore", "snapshot status"),
}
# Words that people try for a command, although they are not spelled like it.
SYNONYMS: Final = {
    "etcdpyctl rollback": ("undo", "revert", "rewind", "restore", "undelete"),
    "etcdpyctl kube undelete": ("undelete",),
    "etcdpyutl backup restore": ("restore",),
    "etcdpyutl snapshot restore": ("restore",),
    "etcdpyctl snapshot save": ("save",),
    "etcdpyctl history": ("log", "logs", "changes", "diff", "blame"),
    "etcdpyctl get": ("read", "cat", "show"),
    "etcdpyctl put": ("set", "write", "create", "update"),
    "etcdpyctl del": ("delete", "remove", "rm"),
    "etcdpyctl ls": ("list", "keys", "tree"),
    "etcdpyctl endpoint status": ("status", "info"),
    "etcdpyctl endpoint health": ("health", "cluster-health", "ping"),
    "etcdpyctl doctor": ("diagnose", "health", "repair", "fix"),
    "etcdpyutl recover": ("repair", "fix"),
    "etcdpyctl usage": ("size", "space", "df"),
}


def find_program(words: Sequence[str]) -> str:
    """Return a sentence that names the program of the command at the start of `words`, or ""."""
    for program, commands in OWN_COMMANDS.items():
        for command in commands:
            if command.split() == list(words[: len(command.split())]):
                return f'"{command}" is a command of {program}: run `{program} {command}`'
    return ""
