"""Opens, reads, extends, maps and renames files.

`posix_files` has these functions with their behaviour on Unix: `open`, `pread`, `pwrite`, `ftruncate`,
`fchmod`, `rename` and `unlink`. On Unix it is the module `os` itself.
"""

import errno
import mmap
import os
import select
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import IO, Final
lazy import ctypes
lazy import shutil
lazy import tempfile
lazy from pathlib import Path

from etcdpy.foundation.systems import c_library

if sys.platform == "win32":
    from etcdpy.foundation.systems import windows_files

    posix_files = windows_files
else:
    import fcntl

    posix_files = os


# Errors from a file system that does not support an operation (SMB, for example). Any other error means data
# loss.
UNSUPPORTED: Final = (errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY, errno.EINVAL)
# Whether a file that is mapped, or that LMDB has open, cannot be renamed, deleted or shortened.
PINS_MAPPED_FILES: Final[bool] = sys.platform == "win32"
# Whether a map cannot be longer than its file.
EXTENDS_MAPPED_FILES: Final[bool] = sys.platform == "win32"
# Whether the mode of a file says who may use it. Windows reports each file as open to all.
HAS_MODES: Final[bool] = sys.platform != "win32"
PROGRAM_SUFFIX: Final[str] = ".exe" if sys.platform == "win32" else ""
# Writes of this size to a pipe are never mixed with those of another writer.
ATOMIC_PIPE_BYTES: Final[int] = getattr(select, "PIPE_BUF", 512)
# The flag that keeps a terminal from becoming the controlling one when it is opened.
NO_TERMINAL: Final[int] = getattr(os, "O_NOCTTY", 0)


def is_root() -> bool:
    """Return whether this process can give files to other users."""
    return sys.platform != "win32" and os.geteuid() == 0


def reserve(descriptor: int, length: int) -> bool:
    """Extend a file with Linux's `fallocate`. Return False if the system or the file system lacks it.

    glibc's `posix_fallocate` would then write to each block, which takes 15,000 writes for a segment.
    """
    if sys.platform == "linux":
        # musl has only the second name, and its offsets always have 64 bits.
        fallocate = getattr(c_library(), "fallocate64", None) or c_library().fallocate
        if fallocate(descriptor, 0, ctypes.c_int64(0), ctypes.c_int64(length)) == 0:
            return True
        number = ctypes.get_errno()
        # A seccomp filter refuses with EPERM.
        if number not in UNSUPPORTED and number not in (errno.ENOSYS, errno.EPERM, errno.EINTR):
            raise OSError(number, os.strerror(number))
    return False


def check_sole_user(descriptor: int) -> None:
    """Raise OSError if the file is open or mapped elsewhere, or if the system cannot tell."""
    if sys.platform == "linux":
        # Only the sole user of a file gets a write lease. The default signal for a conflict would be fatal.
        fcntl.fcntl(descriptor, fcntl.F_SETSIG, signal.SIGURG)
        fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_UNLCK)
    else:
        raise OSError("this system has no file leases")


def punch_hole(data: mmap.mmap, start: int, length: int) -> None:
    """Free the disk space of some pages of a mapped file, if the system and the file system can."""
    if sys.platform == "linux":
        with suppress(OSError):
            data.madvise(mmap.MADV_REMOVE, start, length)


if sys.platform == "win32":

    def map_file(descriptor: int, *, is_writable: bool) -> mmap.mmap:
        position = os.lseek(descriptor, 0, os.SEEK_CUR)
        try:
            return mmap.mmap(descriptor, 0, access=mmap.ACCESS_WRITE if is_writable else mmap.ACCESS_READ)
        finally:
            os.lseek(descriptor, position, os.SEEK_SET)  # `mmap` has rewound the file

    def release_pages(data: mmap.mmap) -> None:
        """Do nothing: Windows takes the pages away when it needs them."""

    def volume_bytes(directory: Path) -> tuple[int, int]:
        usage = shutil.disk_usage(directory)
        return usage.total, usage.free

    def volume_bytes_of(file: IO[bytes]) -> tuple[int, int]:
        return volume_bytes(Path(file.name).parent)

    @contextmanager
    def reopenable_file(directory: Path | None) -> Iterator[IO[bytes]]:
        # LMDB and `open` cannot open a file that is to be deleted when it is closed.
        descriptor, name = tempfile.mkstemp(prefix="etcdpy-", dir=directory)
        os.close(descriptor)
        try:
            with open(name, "w+b", buffering=0) as file:
                yield file
        finally:
            with suppress(OSError):
                os.unlink(name)

else:

    def map_file(descriptor: int, *, is_writable: bool) -> mmap.mmap:
        """Map a whole file, and keep its position. Raises OSError, or ValueError if the file is empty."""
        size = os.fstat(descriptor).st_size  # `mmap` would hide an error of this call
        if is_writable:
            return mmap.mmap(descriptor, size)
        # A mount with direct I/O refuses shared maps.
        return mmap.mmap(descriptor, size, mmap.MAP_PRIVATE, mmap.PROT_READ)

    def release_pages(data: mmap.mmap) -> None:
        """Unmap the pages that were read. They stay in the page cache for the next access."""
        data.madvise(mmap.MADV_DONTNEED)

    def volume_bytes(directory: Path) -> tuple[int, int]:
        """Return the size of a directory's volume, and its space that is free for unprivileged processes."""
        return _in_bytes(os.statvfs(directory))

    def volume_bytes_of(file: IO[bytes]) -> tuple[int, int]:
        """Like `volume_bytes`, for a `reopenable_file`."""
        return _in_bytes(os.fstatvfs(file.fileno()))

    def _in_bytes(volume: os.statvfs_result) -> tuple[int, int]:
        return volume.f_blocks * volume.f_frsize, volume.f_bavail * volume.f_frsize

    @contextmanager
    def reopenable_file(directory: Path | None) -> Iterator[IO[bytes]]:
        """Yield an unbuffered temporary file. It can be opened again by its name, or else in `/dev/fd`."""
        with tempfile.TemporaryFile(dir=directory, buffering=0) as file:
            yield file
