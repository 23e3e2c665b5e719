"""Runs a user's command that must end, with all its children, as soon as a condition fails.

On Unix, the command gets a process group of its own. It then no longer receives what a terminal or a
supervisor sends to our group, so signals are passed on, and it gets the terminal when it needs it.
"""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from typing import Any, Final

from etcdpy.foundation.systems.processes import start_command

POLL_S: Final = 0.02
# The time between SIGTERM and SIGKILL.
TERMINATION_S: Final = 2.0
# SIGKILL cannot be passed on. This program kills the groups if its input ends, which means that we have died.
_GUARD: Final = """\
import contextlib, os, sys
os.read(0, 1)
for group in sys.argv[1:]:
    with contextlib.suppress(OSError):
        os.killpg(int(group), 9)
"""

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
            # A group's leader cannot start a session, so `setsid` would fork, and return before its job ends.
            # Another process therefore creates the group. Until it is reaped, no other group can get that id.
            placeholder = stack.enter_context(_start_python("input()", process_group=0))
            try:
                command = start_command(words, process_group=placeholder.pid, **options)
            finally:
                placeholder.kill()
            group = _Group(command, placeholder, may_continue, stack)
            while not group.has_exited() and may_continue():
                time.sleep(POLL_S)
            if group.is_interrupted or not may_continue():
                group.end()
            return group.command.wait()

    def _start_python(code: str, *arguments: str, **options: Any) -> subprocess.Popen[bytes]:
        return subprocess.Popen(
            [sys.executable, "-I", "-S", "-c", code, *arguments],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            **options,
        )

    class _Group:
        """The process group of a command, and the one that it may create, as `timeout` does.

        `stack` takes back the handlers, the guard and the terminal.
        """

        def __init__(
            self,
            command: subprocess.Popen[bytes],
            placeholder: subprocess.Popen[bytes],
            may_continue: Callable[[], bool],
            stack: ExitStack,
        ) -> None:
            self._may_continue = may_continue
            self.command = command
            self._placeholder = placeholder
            self._ids = (placeholder.pid, command.pid)
            self._is_signalled = False
            self._terminal: int | None = None
            stack.push(lambda kind, *_: self.end() if kind else None)
            for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT, signal.SIGTSTP):
                if signal.getsignal(number) != signal.SIG_IGN:  # as under nohup
                    stack.callback(signal.signal, number, signal.signal(number, self._pass_on))
            guard = _start_python(_GUARD, *map(str, self._ids), start_new_session=True)
            stack.enter_context(guard)
            stack.callback(guard.kill)
            with suppress(OSError):
                self._terminal = os.open("/dev/tty", os.O_RDWR)
                stack.callback(os.close, self._terminal)
                for group in self._ids:
                    stack.callback(self._hand_over, group, os.getpgrp())

        @property
        def is_interrupted(self) -> bool:
            return self._is_signalled or (self.command.returncode or 0) < 0

        def has_exited(self) -> bool:
            """Return whether the command has exited. If the terminal has stopped it, act like a shell."""
            if self.command.returncode is not None:
                return True
            pid, status = os.waitpid(self.command.pid, os.WNOHANG | os.WUNTRACED)
            if not pid:
                return False
            if not os.WIFSTOPPED(status):
                self.command.returncode = os.waitstatus_to_exitcode(status)
                return True
            if os.WSTOPSIG(status) in (signal.SIGTTIN, signal.SIGTTOU):  # as when sudo asks for a password
                if self._hand_over(os.getpgrp(), os.getpgid(pid)):
                    self._send(signal.SIGCONT)
                else:
                    os.killpg(0, signal.SIGTSTP)  # the shell reports a stopped job, and `fg` continues it
            elif self._hand_over(os.getpgid(pid), os.getpgrp()):  # Ctrl-Z, while it had the terminal
                os.killpg(0, signal.SIGTSTP)
            return False

        def end(self) -> None:
            """Terminate all processes, and kill those that are left after `TERMINATION_S`."""
            self._placeholder.wait()  # otherwise it would count as a process that is left
            self._send(signal.SIGTERM)
            self._send(signal.SIGCONT)
            deadline = time.monotonic() + TERMINATION_S
            while (self.command.poll() is None or self._send(0)) and time.monotonic() < deadline:
                time.sleep(POLL_S)
            self._send(signal.SIGKILL)
            self.command.kill()  # it may have left the group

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
            """Signal both groups, and return whether they have a process that we may signal."""
            is_sent = False
            for group in self._ids:
                with suppress(ProcessLookupError, PermissionError):
                    os.killpg(group, number)
                    is_sent = True
            return is_sent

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
