"""File locks that prevent a member from starting while its files are read or changed."""

import math
import os
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Final
lazy from pathlib import Path

from etcdpy.foundation.paths import is_file
from etcdpy.foundation.systems.files import posix_files
from etcdpy.foundation.systems.locks import try_lock
from etcdpy.operations.invocation.errors import CommandError
from etcdpy.operations.offline.database import check_is_placed, is_lmdb
from etcdpy.operations.offline.ownership import create_for_owner
lazy from etcdpy.server.startup.bootstrap import Layout

LOCK_FILE_NAME: Final = "lock"
RETRY_S: Final = 0.05


@contextmanager
def lock_data_directory(layout: Layout, timeout_s: float) -> Iterator[Callable[[], None]]:
    """Take the lock that a running member holds, and yield a function that releases it early.

    etcd locks the database file; etcdpy uses a lock file.

    Args:
        timeout_s: how long to wait for a running member to stop; 0 waits indefinitely.

    Raises:
        CommandError: a member is still running after the timeout.
    """
    path = layout.backend
    flags = os.O_RDWR if os.access(path, os.W_OK) else os.O_RDONLY  # a read-only file can still be replaced
    if is_lmdb(path):
        create_for_owner(path, layout.lock)
        path = layout.lock
        flags = os.O_RDWR | os.O_CREAT
    with ExitStack() as stack:
        stack.enter_context(_locked(path, timeout_s, flags, is_shared=False))
        yield stack.close


@contextmanager
def lock_database(database: Path, timeout_s: float) -> Iterator[None]:
    """Lock a database file for reading, whether or not it is in a data directory. Raises CommandError."""
    path = database.parent.parent / LOCK_FILE_NAME if is_lmdb(database) else database
    if not is_file(path):  # nothing to lock: a copy, a pipe, or a directory that no member has used
        yield
        return
    with _locked(path, timeout_s):
        yield


@contextmanager
def lock_for_reading(layout: Layout, timeout_s: float, *, includes_database: bool = True) -> Iterator[None]:
    """Lock an etcdpy data directory without creating a file, even if its database is damaged or missing."""
    if includes_database:
        check_is_placed(layout.backend)
    with ExitStack() as stack:
        for path in (layout.lock, layout.backend) if includes_database else (layout.lock,):
            if is_file(path):
                stack.enter_context(_locked(path, timeout_s))
        yield


@contextmanager
def _locked(
    path: Path, timeout_s: float, flags: int = os.O_RDONLY, *, is_shared: bool = True
) -> Iterator[None]:
    """Poll for the lock, because `flock` has no timeout. Raises CommandError after the timeout."""
    deadline = time.monotonic() + (timeout_s or math.inf)
    descriptor = posix_files.open(path, flags, 0o600)
    try:
        while not try_lock(descriptor, path, is_shared=is_shared):
            if time.monotonic() + RETRY_S > deadline:
                raise CommandError(f"{path} is in use by another process: stop the member first")
            time.sleep(RETRY_S)
        yield
    finally:
        os.close(descriptor)
