"""File locks that exclude other members and tools, including etcd's, on local and network file systems.

etcd takes `flock` on its database. On its log, it takes a byte-range lock on Linux, and `flock` elsewhere.
The two kinds ignore each other on a local disk of Linux, so each file needs the kind that etcd uses.

NFS and SMB implement `flock` as a byte-range lock on the whole file (see flock(2)). On NFS, an exclusive lock
therefore needs a descriptor that is open for writing. On SMB, it makes reads and writes through all other
descriptors fail, even in the same process.

A lock is held until its descriptor is closed.
"""

import errno
import fcntl
import os
import struct
import sys
from pathlib import Path
from typing import Final

_HELD_BY_ANOTHER: Final = (errno.EAGAIN, errno.EACCES)
# Linux's F_OFD_SETLK and its `struct flock`: type, whence, start, length, pid. Darwin has a command of that
# name too, but orders the fields differently.
_LINUX_OFD_SETLK: Final = 37
_LINUX_FLOCK: Final = struct.Struct("hhqqi0q")
# A lock on this byte conflicts with a lock on the whole file, but covers no data.
_FAR_OFFSET: Final = 1 << 62


def try_lock(descriptor: int, path: Path, *, is_shared: bool = False) -> bool:
    """Lock a database or a lock file. Return False if it is locked already.

    Raises:
        OSError: the file system cannot lock the file.
    """
    try:
        if not _try_flock(descriptor, fcntl.LOCK_SH if is_shared else fcntl.LOCK_EX):
            return False
        if is_shared or not _blocks_reads(path):
            return True
        fcntl.flock(descriptor, fcntl.LOCK_UN)
        return try_range_lock(descriptor)
    except OSError as error:
        raise lock_error(path, error) from error


def try_range_lock(descriptor: int) -> bool:
    """Lock a segment of the log exclusively. Return False if it is locked already. Raises OSError."""
    if sys.platform == "linux":
        far_byte = _LINUX_FLOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, _FAR_OFFSET, 1, 0)
        try:
            fcntl.fcntl(descriptor, _LINUX_OFD_SETLK, far_byte)
        except OSError as error:
            if error.errno in _HELD_BY_ANOTHER:
                return False
            if error.errno != errno.EINVAL:  # where the kernel lacks this command, etcd uses `flock` too
                raise
        else:
            return True
    return _try_flock(descriptor, fcntl.LOCK_EX)


def lock_error(path: Path, cause: OSError) -> OSError:
    """Return an error that names the file which could not be locked."""
    return OSError(cause.errno, f"the file system cannot lock this file ({cause.strerror})", str(path))


def _try_flock(descriptor: int, kind: int) -> bool:
    try:
        fcntl.flock(descriptor, kind | fcntl.LOCK_NB)
    except OSError as error:
        if error.errno in _HELD_BY_ANOTHER:
            return False
        raise
    return True


def _blocks_reads(path: Path) -> bool:
    """Return whether the lock on a file makes a read through another descriptor fail."""
    try:
        with path.open("rb", buffering=0) as other:
            other.read(1)
    except OSError as error:
        return error.errno == errno.EACCES and error.filename is None  # only `open` gives a file name
    return False
