"""File locks that prevent a member from starting while its files are read or changed."""

from __future__ import annotations

import fcntl
import os
import time
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING, Final

from etcdpy.commands.commandline.errors import CommandError
from etcdpy.commands.utl.database import is_lmdb

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from etcdpy.server.startup.bootstrap import Layout


LOCK_FILE_NAME: Final = "lock"
RETRY_S: Final = 0.05


@contextmanager
def lock_data_directory(layout: Layout, timeout_s: float) -> Iterator[None]:
    """Take the lock that a running member holds. etcd locks the database file; etcdpy uses a lock file.

    Args:
        timeout_s: how long to wait for a running member to stop; 0 waits indefinitely.

    Raises:
        CommandError: a member is still running after the timeout.
    """
    flags = os.O_RDONLY
    path = layout.backend
    if is_lmdb(path):
        path, flags = layout.lock, os.O_RDWR | os.O_CREAT
    with _locked(path, flags, timeout_s):
        yield


@contextmanager
def lock_database(database: Path, timeout_s: float) -> Iterator[None]:
    """Lock a database file, whether or not it is in a data directory. Raises CommandError."""
    path = database.parent.parent / LOCK_FILE_NAME if is_lmdb(database) else database
    if not path.is_file():  # nothing to lock: a copy, a pipe, or a directory that no member has used
        yield
        return
    with _locked(path, os.O_RDONLY, timeout_s):
        yield


@contextmanager
def lock_for_reading(layout: Layout, timeout_s: float) -> Iterator[None]:
    """Lock an etcdpy data directory without creating a file, even if its database is damaged or missing."""
    with ExitStack() as stack:
        for path in (layout.lock, layout.backend):
            if path.is_file():
                stack.enter_context(_locked(path, os.O_RDONLY, timeout_s))
        yield


@contextmanager
def _locked(path: Path, flags: int, timeout_s: float) -> Iterator[None]:
    descriptor = os.open(path, flags | os.O_CLOEXEC, 0o600)
    try:
        if timeout_s:
            _lock_until(path, descriptor, time.monotonic() + timeout_s)
        else:
            fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)


def _lock_until(path: Path, descriptor: int, deadline: float) -> None:
    """Poll for the lock, because `flock` has no timeout. Raises CommandError after the deadline."""
    while True:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            if time.monotonic() + RETRY_S > deadline:
                raise CommandError(f"{path} is in use by another process: stop the member first") from None
            time.sleep(RETRY_S)
        else:
            return
