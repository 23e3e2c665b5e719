"""The commands of etcdctl 3.5 that work on files: `snapshot restore`, `snapshot status`, `defrag --data-dir`.

etcd 3.6 moved them to etcdutl, but scripts for 3.5 still use them. Here they run `etcdpyutl`. They are not in
the regular command tree, so help pages and completions omit them. This module is imported only when parsing
with the regular tree finds no command to run.
"""

import sys
from collections.abc import Sequence
from dataclasses import replace
from functools import partial

from etcdpy.commands.commandline.parser import Command, Flag, define_command
from etcdpy.commands.ctl.commands import ROOT, SNAPSHOT, resume_collector
from etcdpy.operations.invocation.errors import CommandError
lazy from etcdpy.commands.utl.commands import RESTORE_FLAGS
lazy from etcdpy.commands.utl.main import main
lazy from etcdpy.operations.invocation.options import Options


def is_requested(command: Command | None, argv: Sequence[str]) -> bool:
    """Return whether `argv` might name a moved command. `command` is the point at which parsing stopped."""
    if command is SNAPSHOT:
        words = [word for word in argv if word not in ("", "s")]  # `s` abbreviates `save`
        return any(name.startswith(word) for name in ("restore", "status") for word in words)
    return command is ROOT.child("defrag") and any(word.partition("=")[0] == "--data-dir" for word in argv)


def command_tree() -> Command:
    """Return the command tree extended with the moved commands."""
    moved = (_moved("snapshot restore", RESTORE_FLAGS), _moved("snapshot status", ()))
    changed = {
        "snapshot": replace(SNAPSHOT, commands=(*SNAPSHOT.commands, *moved)),
        "defrag": _defrag(),
    }
    return replace(ROOT, commands=tuple(changed.get(command.name, command) for command in ROOT.commands))


def _moved(path: str, flags: tuple[Flag, ...]) -> Command:
    run = partial(_run_etcdpyutl, path, flags)
    return define_command(f"{ROOT.name} {path} <filename>", _warning(path), run, flags)


def _defrag() -> Command:
    """Return `defrag` with an added `--data-dir` flag. Without that flag, it defragments the endpoints."""
    online = ROOT.child("defrag")
    data_dir = Flag("data-dir", "", _warning("defrag"))
    assert online is not None

    def run(arguments: Sequence[str], options: Options) -> None:
        assert online.run is not None
        if options.text(data_dir.name):
            _run_etcdpyutl("defrag", (data_dir,), arguments, options)
        else:
            online.run(arguments, options)

    return replace(online, flags=(*online.flags, data_dir), run=run)


def _run_etcdpyutl(path: str, flags: Sequence[Flag], arguments: Sequence[str], options: Options) -> None:
    resume_collector()
    sys.stderr.write(f"{_warning(path)}\n\n")
    names = options.given & {"write-out", *(flag.name for flag in flags)}
    code = main([*path.split(), *(f"--{name}={options.values[name]}" for name in names), "--", *arguments])
    if code:
        raise CommandError("", code)


def _warning(path: str) -> str:
    return f"Deprecated: Use `etcdpyutl {path}` instead."
