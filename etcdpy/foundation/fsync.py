"""Makes files and directories durable. No other module calls `fsync`.

On macOS, `fsync` only passes the data to the drive, which may keep it in its cache. `F_FULLFSYNC` also
flushes that cache. LMDB syncs its own file in the same way. All functions can raise `OSError`.
"""

import errno
import os
from threading import Event, Thread
from typing import Final
lazy from pathlib import Path

from etcdpy.foundation.systems.files import UNSUPPORTED, posix_files
from etcdpy.foundation.systems.syncs import SYNC_ACCESS, is_optional, try_full_sync, write_back

# Write errors that go away once disk space is freed.
NO_ROOM: Final = (errno.ENOSPC, errno.EDQUOT)

BACKGROUND_INTERVAL_S: Final = 0.05
PIECE_BYTES: Final = 4 << 20


def sync_file(descriptor: int) -> None:
    """Sync the contents and metadata of an open file to disk."""
    if not try_full_sync(descriptor):
        os.fsync(descriptor)


def sync_data(descriptor: int) -> None:
    """Sync the contents and size of an open file to disk. Its timestamps may not be synced."""
    if not try_full_sync(descriptor):
        getattr(os, "fdatasync", os.fsync)(descriptor)


def sync_path(path: Path) -> None:
    """Sync a file, or the entries of a directory, to disk."""
    try:
        descriptor = posix_files.open(path, SYNC_ACCESS)
        try:
            sync_file(descriptor)
        finally:
            os.close(descriptor)
    except OSError as error:
        error.filename = str(path)
        if not is_optional(path):
            raise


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
                if not write_back(descriptor, start, PIECE_BYTES):
                    return
                start += PIECE_BYTES
            elif is_complete:
                return
            else:
                is_complete = self._ended.wait(BACKGROUND_INTERVAL_S)
