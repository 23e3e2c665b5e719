"""Starts members in a tenth of a second: a helper process imports the server once and forks for each member.

Most of a member's startup time is spent on imports. A `Starter` controls the helper process with one line of
JSON per command: fork a member, send it a signal, or wait for it to exit. Every member is a separate process
and can be killed like any other. No member outlives its starter: the helper kills all members when its
standard input is closed, even if the parent process was killed, and the kernel kills them when the helper
dies.

This works only on Linux (`can_fork`); elsewhere `Cluster` starts each member as a new program.
"""

import contextlib
import ctypes
import gc
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
import traceback
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, NoReturn

import etcdpy
from etcdpy.config.logs.line_queue import flush_all
from etcdpy.foundation.paths import is_present
from etcdpy.foundation.systems.processes import CAN_FORK_SERVERS

STOP_SECONDS_MAX: Final = 10.0
WAIT_SECONDS_MAX: Final = 0.05
_PR_SET_PDEATHSIG: Final = 1
_EXIT_UNCAUGHT: Final = 1
# The helper's source code. It injects `cli.main`, because this package must not import `etcdpy.commands.cli`.
_BOOT: Final = """
import gc, sys
gc.disable()  # until a member begins to run
sys.path.append(sys.argv[1])
from etcdpy.commands import cli
from etcdpy.testing.starter import Helper
Helper(cli.main).run()
"""


class StarterFailed(Exception):
    """The helper process has exited. The message is its standard error output."""


def can_fork() -> bool:
    """Return whether this platform supports starting members by fork."""
    return CAN_FORK_SERVERS


class StartedProcess:
    """A member's process. Implements the part of `subprocess.Popen` that `Cluster` uses."""

    def __init__(self, starter: Starter, pid: int) -> None:
        self.pid = pid
        self.returncode: int | None = None
        self._starter = starter

    def poll(self) -> int | None:
        """Return the exit code (negative if killed by a signal), or None if the process is running."""
        if self.returncode is None:
            self.returncode = self._starter.send(do="wait", pid=self.pid, seconds=0)
        return self.returncode

    def wait(self, timeout: float) -> int:
        """Wait for the process to exit and return its exit code. Raises subprocess.TimeoutExpired."""
        deadline = time.monotonic() + timeout
        while self.returncode is None:
            left = deadline - time.monotonic()
            if left <= 0:
                raise subprocess.TimeoutExpired(f"member {self.pid}", timeout)
            # Wait in short intervals, so that commands from other threads are not blocked.
            self.returncode = self._starter.send(do="wait", pid=self.pid, seconds=min(left, WAIT_SECONDS_MAX))
        return self.returncode

    def send_signal(self, which: signal.Signals) -> None:
        """Send a signal, unless the process has already exited."""
        if self.returncode is None:  # after the exit, the pid may belong to another member
            self._starter.send(do="signal", pid=self.pid, signal=int(which))

    def kill(self) -> None:
        """Kill the process with SIGKILL."""
        self.send_signal(signal.SIGKILL)


class Starter:
    """Starts members by forking. Thread-safe. Leaving the `with` block kills all remaining members."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._errors = tempfile.TemporaryFile()  # noqa: SIM115 - closed by `close`
        self._helper = subprocess.Popen(
            # Avoid `-m`, which would let modules in the current directory shadow ours.
            [sys.executable, "-P", "-c", _BOOT, str(Path(etcdpy.__file__).parent.parent)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=self._errors,
            # Use a separate process group, so that members survive Ctrl-C while the tests clean up.
            process_group=0,
        )

    def launch(
        self,
        arguments: Sequence[str],
        environment: Mapping[str, str],
        log: Path,
        directory: Path | None = None,
    ) -> StartedProcess:
        """Start a member with these flags in `directory`; its standard error is appended to `log`."""
        pid = self.send(
            do="launch",
            arguments=list(arguments),
            environment=dict(environment),
            log=str(log),
            directory=str(directory or os.curdir),
        )
        return StartedProcess(self, pid)

    def adopt(self, directory: Path) -> None:
        """Make the helper delete this directory when it exits, even if the tests are killed."""
        self.send(do="adopt", directory=str(directory))

    def send(self, **order: object) -> Any:
        """Send a command to the helper and return its result. Raises StarterFailed."""
        with self._lock:
            helper = self._helper
            assert helper.stdin is not None and helper.stdout is not None, "opened with pipes"  # noqa: PT018
            try:
                helper.stdin.write(json.dumps(order).encode() + b"\n")
                helper.stdin.flush()
                answer = helper.stdout.readline()
            except (OSError, ValueError) as error:
                raise StarterFailed(f"no members can be started: {error}") from error
            if not answer:
                self._errors.seek(0)
                raise StarterFailed(self._errors.read().decode(errors="replace"))
        return json.loads(answer)

    def close(self) -> None:
        """Stop the helper and all remaining members."""
        assert self._helper.stdin is not None, "opened with pipes"
        with contextlib.suppress(OSError):
            self._helper.stdin.close()
        try:
            self._helper.wait(STOP_SECONDS_MAX)
        except subprocess.TimeoutExpired:
            self._helper.kill()
            self._helper.wait(STOP_SECONDS_MAX)
        assert self._helper.stdout is not None, "opened with pipes"
        self._helper.stdout.close()
        self._errors.close()

    def __enter__(self) -> Starter:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Helper:
    """The helper process, which executes commands until EOF. It is single-threaded, so forking is safe.

    Args:
        program: runs a member with its arguments and returns the exit code.
    """

    def __init__(self, program: Callable[[list[str]], int]) -> None:
        self._program = program
        self._running: set[int] = set()
        self._codes: dict[int, int] = {}
        self._directories: list[str] = []
        self._orders = {
            "launch": self._launch,
            "signal": self._signal,
            "wait": self._wait,
            "adopt": self._adopt,
        }

    def run(self) -> None:
        """Import everything that members need, then execute commands."""
        import uvloop  # noqa: F401

        import etcdpy.embed  # noqa: F401

        gc.freeze()
        signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGCHLD})
        try:
            self._serve()
        finally:
            self._end()

    def _serve(self) -> None:
        for line in sys.stdin.buffer:
            order = json.loads(line)
            answer = self._orders[order["do"]](order)
            sys.stdout.buffer.write(json.dumps(answer).encode() + b"\n")
            sys.stdout.buffer.flush()

    def _end(self) -> None:
        for pid in self._running:
            os.kill(pid, signal.SIGKILL)
        for pid in self._running:
            os.waitpid(pid, 0)
        for directory in self._directories:
            shutil.rmtree(directory, ignore_errors=True)

    def _adopt(self, order: dict[str, Any]) -> None:
        self._directories = [directory for directory in self._directories if is_present(Path(directory))]
        self._directories.append(order["directory"])

    def _launch(self, order: dict[str, Any]) -> int:
        pid = os.fork()
        if not pid:
            self._run_member(order)
        self._running.add(pid)
        self._codes.pop(pid, None)  # forget the exit code of an earlier member with this pid
        return pid

    def _run_member(self, order: dict[str, Any]) -> NoReturn:
        """Run the member in the forked process and exit."""
        code = _EXIT_UNCAUGHT
        try:
            ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
            signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGCHLD})
            nothing = os.open(os.devnull, os.O_RDWR)
            log = os.open(order["log"], os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
            for source, target in ((nothing, 0), (nothing, 1), (log, 2)):
                os.dup2(source, target)
            os.chdir(order["directory"])
            os.environ.clear()
            os.environ.update(order["environment"])
            sys.argv = ["etcdpy", *order["arguments"]]
            gc.enable()
            code = self._program(order["arguments"])
        except BaseException:
            traceback.print_exc()
            raise
        finally:
            # Never return, because the helper's loop would continue in this process.
            sys.stderr.flush()
            flush_all()
            os._exit(code)

    def _signal(self, order: dict[str, Any]) -> None:
        if order["pid"] in self._running:
            os.kill(order["pid"], order["signal"])

    def _wait(self, order: dict[str, Any]) -> int | None:
        deadline = time.monotonic() + order["seconds"]
        while True:
            self._reap(order["pid"])
            left = deadline - time.monotonic()
            if order["pid"] not in self._running or left <= 0:
                return self._codes.get(order["pid"])
            signal.sigtimedwait({signal.SIGCHLD}, left)

    def _reap(self, pid: int) -> None:
        """Collect the exit code if the member has exited. Until then, its pid cannot be reused."""
        if pid in self._running:
            ended, status = os.waitpid(pid, os.WNOHANG)
            if ended:
                self._running.remove(pid)
                self._codes[pid] = os.waitstatus_to_exitcode(status)
