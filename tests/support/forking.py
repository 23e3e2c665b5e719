"""Starts members by fork, which saves half a second of imports for each.

Benchmarks start the installed program, as do tests that change its command or Python's environment.
"""

import atexit
import functools
import os
import sys
from contextlib import suppress
from pathlib import Path
from urllib.parse import unquote

from etcdpy.testing.cluster import Cluster, ClusterMember
from etcdpy.testing.starter import Starter, can_fork

from .programs import etcdpy_command
from .tiers import is_test_run


def _import_settings() -> dict[str, str]:
    """Return the variables that have no effect after the imports."""
    names = ("PYTHONPATH", "PYTHONHASHSEED", "ETCDPY_PURE", "LD_PRELOAD")
    return {name: os.environ[name] for name in names if name in os.environ}


_FIRST_SETTINGS = _import_settings()
USUAL_COMMANDS = (etcdpy_command(), (sys.executable, "-m", "etcdpy"))


class ForkingCluster(Cluster):
    """A cluster that forks the members for which this makes no difference."""

    _archives: frozenset[str] = frozenset()

    def launch(self, member: ClusterMember) -> None:
        is_usual = self.command in USUAL_COMMANDS and not member.command_prefix
        forks = is_usual and is_test_run() and can_fork() and _import_settings() == _FIRST_SETTINGS
        self._starter = _shared_starter() if forks else None
        self._install_archive()
        super().launch(member)

    def _install_archive(self) -> None:
        """Create the directory of a new `--backup-url` once, as an operator does."""
        for argument in (*self.command, *self.flags):
            flag, _, url = argument.partition("=")
            if flag == "--backup-url" and url.startswith(("/", "file:///")) and url not in self._archives:
                self._archives |= {url}
                with suppress(OSError):  # it exists, or the test has put a file in its way
                    Path(unquote(url.removeprefix("file://"))).mkdir(0o700, parents=True)


@functools.cache
def _shared_starter() -> Starter:
    starter = Starter()
    atexit.register(starter.close)
    return starter
