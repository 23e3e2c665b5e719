"""Runs a user's command that must end, with all its children, as soon as a condition fails.

On Unix, the command gets a process group of its own. It then no longer receives what a terminal or a
supervisor sends to our group, so signals are passed on, and it gets the terminal when it needs it.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from typing import TYPE_CHECKING, Any, Final

from etcdpy.foundation.systems.processes import start_command

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

POLL_S: Final = 0.02
# The time between SIGTERM and SIGKILL.
TERMINATION_S: Final = 2.0
# SIGKILL cannot be passed on. This program kills the group if its input ends, which means that we have died.
_GUARD: Final = "import os, sys; os.read(0, 1); os.killpg(int(sys.argv[1]), 9)"

if sys.platform == "win32":

    def run_while(words: Sequence[str], may_continue: Callable[[], bool], **options: Any) -> int:
        """Run a command in a job, and return its exit code. Raises OSError."""
        process = start_command(words, **options)
        try:
            while process.poll() is None and may_continue():
                time.sleep(POLL_S)
        finally:
            process.kill()
        return process.wait()

else:

    def run_while(words: Sequence[str], may_continue: Callable[[], bool], **options: Any) -> int:
        """Run a command in the main thread, and return its `returncode`. Raises OSError.

        Its children outlive it only if it ends by itself, while `may_continue` still returns True.

        Args:
            options: those of `Popen`.
        """
        with ExitStack() as stack:
            group = _Group(start_command(words, process_group=0, **options), may_continue, stack)
            while not group.has_exited() and may_continue():
                time.sleep(POLL_S)
            if group.is_interrupted or not may_continue():
                group.end()
            return group.leader.wait()

    class _Group:
        """The process group of a command. `stack` takes back the handlers, the guard and the terminal."""

        def __init__(
            self, leader: subprocess.Popen[bytes], may_continue: Callable[[], bool], stack: ExitStack
        ) -> None:
            self._may_continue = may_continue
            self.leader = leader
            self._is_signalled = False
            self._terminal: int | None = None
            stack.push(lambda kind, *_: self.end() if kind else None)
            for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT, signal.SIGTSTP):
                if signal.getsignal(number) != signal.SIG_IGN:  # as under nohup
                    stack.callback(signal.signal, number, signal.signal(number, self._pass_on))
            guard = subprocess.Popen(
                [sys.executable, "-I", "-S", "-c", _GUARD, str(leader.pid)],
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                start_new_session=True,
            )
            stack.enter_context(guard)
            stack.callback(guard.kill)
            with suppress(OSError):
                self._terminal = os.open("/dev/tty", os.O_RDWR)
                stack.callback(os.close, self._terminal)
                stack.callback(self._hand_over, leader.pid, os.getpgrp())

        @property
        def is_interrupted(self) -> bool:
            return self._is_signalled or (self.leader.returncode or 0) < 0

        def has_exited(self) -> bool:
            """Return whether the leader has exited. If the terminal has stopped it, act like a shell."""
            if self.leader.returncode is not None:
                return True
            pid, status = os.waitpid(self.leader.pid, os.WNOHANG | os.WUNTRACED)
            if not pid:
                return False
            if not os.WIFSTOPPED(status):
                self.leader.returncode = os.waitstatus_to_exitcode(status)
                return True
            if os.WSTOPSIG(status) in (signal.SIGTTIN, signal.SIGTTOU):  # as when sudo asks for a password
                if self._hand_over(os.getpgrp(), pid):
                    self._send(signal.SIGCONT)
                else:
                    os.killpg(0, signal.SIGTSTP)  # the shell reports a stopped job, and `fg` continues it
            elif self._hand_over(pid, os.getpgrp()):  # Ctrl-Z, while the command had the terminal
                os.killpg(0, signal.SIGTSTP)
            return False

        def end(self) -> None:
            """Terminate all processes, and kill those that are left after `TERMINATION_S`."""
            self._send(signal.SIGTERM)
            self._send(signal.SIGCONT)
            deadline = time.monotonic() + TERMINATION_S
            while (self.leader.poll() is None or self._send(0)) and time.monotonic() < deadline:
                time.sleep(POLL_S)
            self._send(signal.SIGKILL)
            self.leader.kill()  # it may have left the group

        def _pass_on(self, number: int, _frame: object) -> None:
            if number != signal.SIGTSTP:
                self._is_signalled = True
                self._send(number)
                return
            self._send(signal.SIGSTOP)
            os.kill(os.getpid(), signal.SIGSTOP)
            if self._may_continue():
                self._send(signal.SIGCONT)

        def _send(self, number: int) -> bool:
            """Signal the group, and return whether it has a process that we may signal."""
            try:
                os.killpg(self.leader.pid, number)
            except (ProcessLookupError, PermissionError):
                return False
            return True

        def _hand_over(self, owner: int, successor: int) -> bool:
            """Give the terminal to another group, if `owner` has it."""
            # The kernel would stop a process in the background that takes the terminal.
            mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTTOU])
            try:
                if self._terminal is None or os.tcgetpgrp(self._terminal) != owner:
                    return False
                os.tcsetpgrp(self._terminal, successor)
            except OSError:  # the terminal has hung up
                return False
            finally:
                signal.pthread_sigmask(signal.SIG_SETMASK, mask)
            return True
