"""Runs iptables: detects the features of its version, handles locking and classifies its errors."""

import contextlib
import os
import re
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from typing import Final

from etcdpy.foundation.systems import locks

COMMAND_SECONDS_MAX: Final = 30.0
WAIT_SECONDS: Final = 10
# The lock file that iptables 1.4.20 and later use. For older versions, we take this lock ourselves.
PROGRAM_LOCK: Final = "/run/xtables.lock"
# This file is unique to each network namespace, so we lock it instead of creating a lock file.
NETWORK_LOCK: Final = "/proc/self/ns/net"


class FirewallError(Exception):
    """iptables failed. The exception's text is the iptables error message."""


class FirewallUnavailable(FirewallError):
    """iptables is not installed, or this process lacks permission to use it."""


class DoesNotExist(FirewallError):
    """There is no such chain or rule."""


class AlreadyExists(FirewallError):
    """A chain with this name already exists."""


# Errors are classified by message, because exit codes are ambiguous. iptables never translates messages.
_ERRORS: Final = (
    (FirewallUnavailable, "Permission denied|Operation not permitted", "needs root (CAP_NET_ADMIN): "),
    (FirewallUnavailable, "failed to execute|exec of", "cannot be started: "),
    # iptables 1.8.9 reports "is incompatible" when asked to list a missing chain.
    (DoesNotExist, "matching rule exist|No chain/|does not exist|is incompatible|load target", ""),
    (AlreadyExists, "Chain already exists", ""),
)


@dataclass(frozen=True, slots=True)
class Program:
    """An installed iptables or ip6tables.

    Attributes:
        command: the program, optionally after a prefix that runs it in another network namespace.
        version: the major, minor and patch version.
        mode: `nf_tables` or `legacy`. The kernel applies the rules of both modes.
    """

    command: tuple[str, ...]
    version: tuple[int, int, int]
    mode: str

    @property
    def has_check(self) -> bool:
        """Whether this version has a `--check` option that matches rules exactly."""
        # Before 1.8.10, legacy `ip6tables --check` ignores differences in ports and other matches.
        is_wrong = self.mode == "legacy" and "ip6tables" in self.command[-1] and self.version < (1, 8, 10)
        return self.version >= (1, 4, 11) and not is_wrong

    @property
    def has_wait(self) -> bool:
        """Whether this version has `--wait`, which waits for other processes to finish their changes."""
        return self.version >= (1, 4, 20)

    @property
    def has_random_fully(self) -> bool:
        """Whether the SNAT and MASQUERADE targets support `--random-fully`."""
        return self.version >= (1, 6, 2)

    def run(self, *arguments: str) -> str:
        """Run iptables with these arguments and return its output."""
        if not self.has_wait:
            with locked(PROGRAM_LOCK):
                return execute(*self.command, *arguments)
        # Before 1.6.0, `--wait` takes no timeout.
        seconds = [str(WAIT_SECONDS)] if self.version >= (1, 6, 0) else []
        return execute(*self.command, "--wait", *seconds, *arguments)

    def save(self, table: str) -> str:
        """Return a table as text, including its counters."""
        return execute(*self._companion("save"), "--counters", "--table", table)

    def restore(self, table: str, text: str) -> None:
        """Replace a table atomically."""
        command = (*self._companion("restore"), "--counters", "--table", table)
        if self.version >= (1, 6, 2):
            execute(*command, "--wait", str(WAIT_SECONDS), text=text)
            return
        with locked(PROGRAM_LOCK):
            execute(*command, text=text)

    def _companion(self, name: str) -> tuple[str, ...]:
        return (*self.command[:-1], f"{self.command[-1]}-{name}")


@cache
def find_program(command: tuple[str, ...]) -> Program:
    """Detect the version and mode of the iptables that `command` runs. Raises FirewallUnavailable."""
    text = execute(*command, "--version")
    match = re.search(r"v(\d+)\.(\d+)\.(\d+)(?: \((\w+)\))?", text)
    if match is None:
        raise FirewallUnavailable(f"{command[-1]} has an unknown version: {text.strip()}")
    return Program(command, (int(match[1]), int(match[2]), int(match[3])), match[4] or "legacy")


def execute(*command: str, text: str = "") -> str:
    """Run a command with `text` as its standard input and return its output. Raises FirewallError."""
    try:
        done = subprocess.run(
            command, input=text, capture_output=True, text=True, timeout=COMMAND_SECONDS_MAX, check=False
        )
    except FileNotFoundError as error:
        raise FirewallUnavailable(f"{command[0]} is not installed") from error
    except subprocess.TimeoutExpired as error:
        raise FirewallError(f"{' '.join(command)}: no result within {COMMAND_SECONDS_MAX} s") from error
    if done.returncode == 0:
        return done.stdout
    message = done.stderr.strip() or f"exit code {done.returncode}"
    for kind, pattern, explanation in _ERRORS:
        if re.search(pattern, message):
            raise kind(f"{explanation}{message}")
    raise FirewallError(message)


@contextlib.contextmanager
def locked(path: str) -> Iterator[None]:
    """Hold an exclusive lock on a file, which blocks both other threads and other processes."""
    descriptor = os.open(path, os.O_RDONLY | os.O_CREAT, 0o600)
    try:
        locks.lock(descriptor, is_shared=False, waits=True)
        yield
    finally:
        os.close(descriptor)
