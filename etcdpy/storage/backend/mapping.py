"""System calls on LMDB's memory map of a file: locking it in memory, and controlling read-ahead.

py-lmdb supports neither call and does not expose the map's address, which is read from `/proc/self/maps`.
"""

import ctypes
import errno
import mmap
import os
from pathlib import Path
from typing import Final

from etcdpy.foundation.systems import c_library

MLOCK_ONFAULT: Final = 1


class Mapping:
    """The memory map of an open database. It must not be used after the database is closed.

    Raises:
        OSError: the map cannot be found, for example on a system other than Linux.
    """

    def __init__(self, path: Path) -> None:
        ranges = find_mappings(path)
        if not ranges:
            raise OSError(f"{path} is not in /proc/self/maps")
        self._libc = c_library()
        self._path = path
        self._start, self._end = ranges[0]
        self._locked_bytes = 0

    def set_read_ahead(self, *, is_enabled: bool) -> None:
        """Set whether a page fault also reads the pages after it.

        With MADV_NORMAL, Linux would spare each page that was accessed. When memory is full, one page fault
        then visits all mapped pages before it evicts any, which takes over a second for 9 GB.
        """
        self._advise(mmap.MADV_SEQUENTIAL if is_enabled else mmap.MADV_RANDOM)

    def release(self) -> None:
        """Unmap the pages that were read. They stay in the page cache for the next access."""
        self._advise(mmap.MADV_DONTNEED)

    def _advise(self, advice: int) -> None:
        self._libc.madvise(ctypes.c_void_p(self._start), ctypes.c_size_t(self._end - self._start), advice)

    def lock(self, size_bytes: int) -> None:
        """Lock the first `size_bytes` in memory. Each page is locked when it is first accessed.

        The kernel counts the whole range against `ulimit -l`, so the unused part of the map is not locked.

        Raises:
            OSError: the memory cannot be locked, usually because of that limit.
        """
        if size_bytes <= self._locked_bytes:
            return
        if not hasattr(self._libc, "mlock2"):
            raise OSError(errno.ENOSYS, f"cannot lock {self._path} in memory: that needs glibc 2.27 or later")
        start = self._start + self._locked_bytes
        length = size_bytes - self._locked_bytes
        if self._libc.mlock2(ctypes.c_void_p(start), ctypes.c_size_t(length), MLOCK_ONFAULT):
            number = ctypes.get_errno()
            raise OSError(
                number,
                f"cannot lock {self._path} in memory: {os.strerror(number)}. The locked memory limit "
                f"(ulimit -l, or LimitMEMLOCK of systemd) must be above its size, {size_bytes >> 10} KiB",
            )
        self._locked_bytes = size_bytes

    def unlock(self) -> None:
        if self._locked_bytes:
            self._libc.munlock(ctypes.c_void_p(self._start), ctypes.c_size_t(self._locked_bytes))
            self._locked_bytes = 0


def find_mappings(path: Path) -> list[tuple[int, int]]:
    """Return the address ranges at which this process has mapped the file."""
    real = os.fsencode(path.resolve())
    found = []
    for line in Path("/proc/self/maps").read_bytes().splitlines():
        fields = line.split(maxsplit=5)
        if len(fields) == 6 and fields[5] == real:
            start, _, end = fields[0].partition(b"-")
            found.append((int(start, 16), int(end, 16)))
    return found
