"""The command `link`, which creates `etcd`, `etcdctl` and `etcdutl` symlinks to etcdpy's programs."""

import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from etcdpy.foundation.paths import is_link, is_present, is_taken
from etcdpy.operations.invocation.errors import CommandError
lazy from etcdpy.operations.invocation.options import Options

PROGRAMS: Final = {"etcd": "etcdpy", "etcdctl": "etcdpyctl", "etcdutl": "etcdpyutl"}


def link(arguments: Sequence[str], options: Options) -> None:
    """Create the three symlinks in a directory. Existing files are never replaced."""
    if len(arguments) != 1:
        raise CommandError("link needs one directory")
    directory = Path(arguments[0])
    installed = Path(sys.argv[0]).resolve().parent
    links = {directory / name: installed / program for name, program in PROGRAMS.items()}
    for path, program in links.items():
        if not is_present(program):
            raise CommandError(f"{program} does not exist; run the installed program etcdpyutl")
        if is_taken(path) and path.resolve() != program:
            raise CommandError(f"{path} exists already")
    directory.mkdir(parents=True, exist_ok=True)
    for path, program in links.items():
        if not is_link(path):
            path.symlink_to(program)
