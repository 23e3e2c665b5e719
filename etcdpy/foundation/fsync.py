"""Makes files and directories durable. No other module calls `fsync`.

On macOS, `fsync` only passes the data to the drive, which may keep it in its cache. `F_FULLFSYNC` also
flushes that cache. LMDB syncs its own file in the same way. All functions can raise `OSError`.
"""

from __future__ import annotations

import errno
import os
import sys
from threading import Event, Thread
from typing import TYPE_CHECKING, Final

from etcdpy.foundation.systems import c_library, is_unix

if _HAS_FCNTL := is_unix():  # `etcdpyctl` also runs on Windows
    import fcntl

if TYPE_CHECKING:
    from pathlib import Path

# Errors from a file system that does not support an operation (SMB, for example). Any other error means data
# loss.
UNSUPPORTED: Final = (errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY, errno.EINVAL)
# Write errors that go away once disk space is freed.
NO_ROOM: Final = (errno.ENOSPC, errno.EDQUOT)

BACKGROUND_INTERVAL_S: Final = 0.05
PIECE_BYTES: Final = 4 << 20
_WRITE_AND_WAIT: Final = 7  # all three flags of Linux's `sync_file_range`


def sync_file(descriptor: int) -> None:
    """Sync the contents and metadata of an open file to disk."""
    if not _try_full_sync(descriptor):
        os.fsync(descriptor)


def sync_data(descriptor: int) -> None:
    """Sync the contents and size of an open file to disk. Its timestamps may not be synced."""
    if not _try_full_sync(descriptor):
        getattr(os, "fdatasync", os.fsync)(descriptor)


def sync_path(path: Path) -> None:
    """Sync a file, or the entries of a directory, to disk."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        sync_file(descriptor)
    except OSError as error:
        error.filename = str(path)
        raise
    finally:
        os.close(descriptor)


def sync_name(path: Path) -> None:
    """Sync the directory entry of a new file in a user-chosen directory.

    The sync is skipped if that directory is unreadable or its file system cannot sync directories.
    """
    try:
        sync_path(path.parent)
    except OSError as error:
        if error.errno not in (errno.EACCES, errno.EPERM, *UNSUPPORTED):
            raise


class BackgroundSync:
    """Context manager that writes a growing file to disk in chunks. The caller must still fsync the file.

    Disk I/O then runs while the file is still being written. A WAL sync on the same disk also waits for at
    most one chunk, instead of for the whole file.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._ended = Event()
        self._is_abandoned = False
        self._error: OSError | None = None
        self._worker = Thread(target=self._run, name="background-sync", daemon=True)

    def __enter__(self) -> None:
        self._worker.start()

    def __exit__(self, kind: object, *_exception: object) -> None:
        self._is_abandoned = kind is not None
        self._ended.set()
        self._worker.join()
        # The OS may report a write error to only one sync call, so the final fsync could miss it.
        if self._error is not None and kind is None:
            raise self._error

    def _run(self) -> None:
        try:
            with self._path.open("rb", buffering=0) as file:
                self._follow(file.fileno())
        except OSError as error:
            self._error = error

    def _follow(self, descriptor: int) -> None:
        start = 0
        is_complete = False
        while not self._is_abandoned:
            if start + PIECE_BYTES <= os.fstat(descriptor).st_size:
                if not _write_piece(descriptor, start):
                    return
                start += PIECE_BYTES
            elif is_complete:
                return
            else:
                is_complete = self._ended.wait(BACKGROUND_INTERVAL_S)


def _write_piece(descriptor: int, start: int) -> bool:
    """Write back `PIECE_BYTES` of a file to the drive. Return False if the system does not support this."""
    if sys.platform != "linux":
        return False
    import ctypes  # slow to import, and rarely needed

    write = c_library().sync_file_range
    if write(descriptor, ctypes.c_int64(start), ctypes.c_int64(PIECE_BYTES), _WRITE_AND_WAIT) == 0:
        return True
    number = ctypes.get_errno()
    if number in (errno.ENOSYS, errno.EPERM, *UNSUPPORTED):
        return False
    raise OSError(number, os.strerror(number))


def _try_full_sync(descriptor: int) -> bool:
    """Sync with `F_FULLFSYNC`. Return False if the OS or the file system does not support it."""
    command = getattr(fcntl, "F_FULLFSYNC", None) if _HAS_FCNTL else None
    if command is None:
        return False
    try:
        fcntl.fcntl(descriptor, command)
    except OSError as error:
        if error.errno not in UNSUPPORTED:
            raise
        return False
    return True
