"""File locks that exclude other members and tools, including etcd's, on local and network file systems.

etcd takes `flock` on its database. On its log, it takes a byte-range lock on Linux, and `flock` elsewhere.
The two kinds ignore each other on a local disk of Linux, so each file needs the kind that etcd uses.

NFS and SMB implement `flock` as a byte-range lock on the whole file (see flock(2)). On NFS, an exclusive lock
therefore needs a descriptor that is open for writing. On SMB, it makes reads and writes through all other
descriptors fail, even in the same process.

On Windows, all locks are the byte-range lock that etcd takes on its database.

A lock is held until its descriptor is closed.
"""

import errno
import os
import struct
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final
lazy from pathlib import Path

_HELD_BY_ANOTHER: Final = (errno.EAGAIN, errno.EACCES)
# Linux's F_OFD_SETLK and its `struct flock`: type, whence, start, length, pid. Darwin has a command of that
# name too, but orders the fields differently.
_LINUX_OFD_SETLK: Final = 37
_LINUX_FLOCK: Final = struct.Struct("hhqqi0q")
# A lock on this byte conflicts with a lock on the whole file, but covers no data.
_FAR_OFFSET: Final = 1 << 62

if sys.platform == "win32":
    from etcdpy.foundation.systems import windows_files

    lock = windows_files.lock
    unlock = windows_files.unlock

    @contextmanager
    def claim_directory(path: Path) -> Iterator[bool]:
        # A directory cannot be locked, and a lock file would make it look occupied.
        status = path.stat()
        with windows_files.claim_name(f"etcdpy-{status.st_dev:x}-{status.st_ino:x}") as is_claimed:
            yield is_claimed

else:
    import fcntl

    def lock(descriptor: int, *, is_shared: bool, waits: bool) -> None:
        """Take a `flock`. Raises OSError, also if the file is locked already and `waits` is false."""
        kind = fcntl.LOCK_SH if is_shared else fcntl.LOCK_EX
        fcntl.flock(descriptor, kind if waits else kind | fcntl.LOCK_NB)

    def unlock(descriptor: int) -> None:
        fcntl.flock(descriptor, fcntl.LOCK_UN)

    @contextmanager
    def claim_directory(path: Path) -> Iterator[bool]:
        """Lock a directory during the block. Yield False if it is locked already."""
        descriptor = os.open(path, os.O_RDONLY)
        try:
            is_claimed = True
            with suppress(OSError):  # not every file system can lock a directory
                is_claimed = try_lock(descriptor, path)
            yield is_claimed
        finally:
            os.close(descriptor)


def try_lock(descriptor: int, path: Path, *, is_shared: bool = False) -> bool:
    """Lock a database or a lock file. Return False if it is locked already.

    Raises:
        OSError: the file system cannot lock the file.
    """
    try:
        if not _try_flock(descriptor, is_shared=is_shared):
            return False
        if is_shared or not _blocks_reads(path):
            return True
        unlock(descriptor)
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
    return _try_flock(descriptor, is_shared=False)


def lock_error(path: Path, cause: OSError) -> OSError:
    """Return an error that names the file which could not be locked."""
    return OSError(cause.errno, f"the file system cannot lock this file ({cause.strerror})", str(path))


def _try_flock(descriptor: int, *, is_shared: bool) -> bool:
    try:
        lock(descriptor, is_shared=is_shared, waits=False)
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
