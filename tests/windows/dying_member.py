"""Runs a member that kills itself at a step of its work: `python dying_member.py ORDER_FILE FLAG...`.

The file may appear at any time. It holds a regular expression for a step, such as `after rename 0.tmp 1.wal`.
"""

import os
import re
import signal
import sys
from pathlib import Path

ORDER_FILE = Path(sys.argv[1])


def reach(step):
    if ORDER_FILE.exists() and re.fullmatch(ORDER_FILE.read_text(), step):
        ORDER_FILE.unlink()
        os.kill(os.getpid(), signal.SIGTERM)  # this is TerminateProcess on Windows


def observe(owner, name, verb):
    function = getattr(owner, name)

    def observed(*arguments, **options):
        paths = [Path(path) for path in arguments if isinstance(path, str | Path)]
        if ORDER_FILE in paths:
            return function(*arguments, **options)
        step = " ".join([verb, *(path.name for path in paths)])
        reach(f"before {step}")
        result = function(*arguments, **options)
        reach(f"after {step}")
        return result

    setattr(owner, name, observed)


if __name__ == "__main__":
    del sys.path[0]  # the names of test helpers would hide modules
    from etcdpy.commands.cli import main
    from etcdpy.storage.backend.defragment import Copy
    from etcdpy.storage.backend.environment import Database

    observe(os, "rename", "rename")
    observe(os, "replace", "rename")
    observe(Copy, "_append", "copy")
    observe(Database, "grow", "growth")
    sys.exit(main(sys.argv[2:]))
