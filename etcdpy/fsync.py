"""Makes files and directories durable. No other module calls `fsync`.

On macOS `fsync` only passes the data to the drive, which may keep it in its cache. `F_FULLFSYNC` also flushes
that cache. LMDB syncs its own file in the same way. All functions raise `OSError`.
"""

from __future__ import annotations

import errno
import os
import sys
from typing import TYPE_CHECKING, Final

if sys.platform != "win32":  # the client library also runs there
    import fcntl

if TYPE_CHECKING:
    from pathlib import Path

# Errors of a file system that lacks an operation, for example SMB. Any other error means that data is lost.
UNSUPPORTED: Final = (errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY, errno.EINVAL)


def sync_file(descriptor: int) -> None:
    """Write the content and the metadata of an open file to disk."""
    if not _try_full_sync(descriptor):
        os.fsync(descriptor)


def sync_data(descriptor: int) -> None:
    """Write the content and the size of an open file to disk. Its time stamps may be lost."""
    if not _try_full_sync(descriptor):
        getattr(os, "fdatasync", os.fsync)(descriptor)


def sync_path(path: Path) -> None:
    """Write a file to disk, or the names in a directory."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        sync_file(descriptor)
    finally:
        os.close(descriptor)


def sync_name(path: Path) -> None:
    """Write a new name to disk, in a directory that the user has chosen.

    It is not an error if that directory cannot be read or its file system cannot sync directories.
    """
    try:
        sync_path(path.parent)
    except OSError as error:
        if error.errno not in (errno.EACCES, errno.EPERM, *UNSUPPORTED):
            raise


def _try_full_sync(descriptor: int) -> bool:
    """Sync with `F_FULLFSYNC`. Return False if the system or the file system does not have it."""
    command = None if sys.platform == "win32" else getattr(fcntl, "F_FULLFSYNC", None)
    if command is None:
        return False
    try:
        fcntl.fcntl(descriptor, command)
    except OSError as error:
        if error.errno not in UNSUPPORTED:
            raise
        return False
    return True
