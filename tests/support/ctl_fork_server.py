"""Runs hundreds of `etcdpyctl` commands without starting Python for each of them.

A server process imports all modules of `etcdpyctl` and forks for each command, so every command has its own
process with its own arguments, environment and standard streams. This file, run as a script, is that server
process: it reads a line of JSON for each command and writes a line with its exit code.
"""

import json
import os
import subprocess
import sys
from typing import TYPE_CHECKING, Self

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from pathlib import Path

MODULES = (
    "kv",
    "txn",
    "lease",
    "watch",
    "cluster",
    "endpoint",
    "auth",
    "lock",
    "mirror",
    "check",
    "alarm",
    "snapshot",
)


class ForkServer:
    """Starts and controls the server process. A context manager."""

    def __init__(self) -> None:
        self._process = subprocess.Popen(
            [sys.executable, __file__], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )

    def run(
        self, arguments: Sequence[str], environment: Mapping[str, str], stdin: Path, out: Path, err: Path
    ) -> int:
        """Run one command and return its exit code, which is negative for a signal."""
        command = {
            "arguments": list(arguments),
            "environment": dict(environment),
            "streams": [str(stdin), str(out), str(err)],
        }
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._process.stdin.write(json.dumps(command) + "\n")
        self._process.stdin.flush()
        return int(self._process.stdout.readline())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._process.kill()
        self._process.communicate()


def serve() -> None:
    """Run the commands that arrive on standard input."""
    import importlib

    from etcdpy.commands.ctl import main as ctl

    for module in MODULES:
        importlib.import_module(f"etcdpy.commands.ctl.{module}")
    for line in sys.stdin:
        command = json.loads(line)
        if not hasattr(os, "fork"):
            print(run_program(command), flush=True)  # noqa: T201 - a program
            continue
        child = os.fork()
        if child == 0:
            os.environ.clear()
            os.environ.update(command["environment"])
            sys.argv = ["etcdpyctl", *command["arguments"]]
            for number, path in enumerate(command["streams"]):
                os.dup2(os.open(path, os.O_RDONLY if number == 0 else os.O_WRONLY | os.O_TRUNC), number)
            sys.stdin = open(0, closefd=False)  # noqa: SIM115 - the process ends with it
            ctl.run()
        _, status = os.waitpid(child, 0)
        sys.stdout.write(f"{os.waitstatus_to_exitcode(status)}\n")
        sys.stdout.flush()


def run_program(command: dict) -> int:
    """Start a new Python for a command, on a system that cannot fork."""
    source, out, err = command["streams"]
    words = [sys.executable, "-m", "etcdpy.commands.ctl.main", *command["arguments"]]
    with open(source, "rb") as stdin, open(out, "wb") as stdout, open(err, "wb") as stderr:
        return subprocess.call(words, env=command["environment"], stdin=stdin, stdout=stdout, stderr=stderr)


if __name__ == "__main__":
    serve()
