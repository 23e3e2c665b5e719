"""The system calls behind `foundation.fsync` that not every system has."""

import errno
import os
import sys
from typing import Final
lazy import ctypes
lazy from pathlib import Path

from etcdpy.foundation.paths import is_directory
from etcdpy.foundation.systems import c_library
from etcdpy.foundation.systems.files import UNSUPPORTED

if sys.platform == "win32":
    # Windows syncs only what is open for writing.
    SYNC_ACCESS: Final = os.O_WRONLY

    def try_full_sync(descriptor: int) -> bool:
        return False

    def is_optional(path: Path) -> bool:
        return is_directory(path)

else:
    import fcntl

    SYNC_ACCESS: Final = os.O_RDONLY

    def try_full_sync(descriptor: int) -> bool:
        """Sync with `F_FULLFSYNC`. Return False if the OS or the file system does not support it."""
        command = getattr(fcntl, "F_FULLFSYNC", None)
        if command is None:
            return False
        try:
            fcntl.fcntl(descriptor, command)
        except OSError as error:
            if error.errno not in UNSUPPORTED:
                raise
            return False
        return True

    def is_optional(path: Path) -> bool:
        """Return whether a failed sync of `path` is normal. Windows promises none for a directory."""
        return False


_WRITE_AND_WAIT: Final = 7  # all three flags of Linux's `sync_file_range`


def write_back(descriptor: int, start: int, length: int) -> bool:
    """Write a part of a file to the drive. Return False if the system does not support this."""
    if sys.platform != "linux":
        return False
    write = c_library().sync_file_range
    if write(descriptor, ctypes.c_int64(start), ctypes.c_int64(length), _WRITE_AND_WAIT) == 0:
        return True
    number = ctypes.get_errno()
    if number in (errno.ENOSYS, errno.EPERM, *UNSUPPORTED):
        return False
    raise OSError(number, os.strerror(number))
