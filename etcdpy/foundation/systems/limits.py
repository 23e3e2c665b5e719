"""The limits of this process: its memory, its address space and its open files. None means no limit."""

import ctypes
import os
import sys
from contextlib import suppress
from typing import Final

from etcdpy.foundation.systems import c_library

# OPEN_MAX on macOS. macOS reports an infinite hard limit but may reject a soft limit above this value.
MACOS_DESCRIPTORS_MAX: Final = 10_240

if sys.platform == "win32":

    class _MemoryStatus(ctypes.Structure):
        """MEMORYSTATUSEX."""

        _fields_ = (
            ("length", ctypes.c_uint32),
            ("load", ctypes.c_uint32),
            ("physical_bytes", ctypes.c_uint64),
            ("others", ctypes.c_uint64 * 6),
        )

    def physical_bytes() -> int:
        status = _MemoryStatus(length=ctypes.sizeof(_MemoryStatus))
        if not ctypes.windll.kernel32.GlobalMemoryStatusEx(ctypes.byref(status)):
            raise ctypes.WinError()
        return int(status.physical_bytes)

    def data_limit_bytes() -> int | None:
        return None

    def address_limit_bytes() -> int | None:
        return None

    def descriptor_limit() -> int | None:
        return None  # only files count, and sockets do not

    def raise_descriptor_limit() -> None:
        """Do nothing, because there is no limit."""

else:
    import resource

    def physical_bytes() -> int:
        """Return the memory of the machine."""
        return os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")

    def data_limit_bytes() -> int | None:
        """Return `ulimit -d`."""
        return _soft_limit(resource.RLIMIT_DATA)

    def address_limit_bytes() -> int | None:
        """Return `ulimit -v`."""
        return _soft_limit(resource.RLIMIT_AS)

    def descriptor_limit() -> int | None:
        """Return the maximum number of file descriptors that this process may open."""
        limit = _soft_limit(resource.RLIMIT_NOFILE)
        if sys.platform == "darwin":  # it reports any limit that was set, but stops at kern.maxfilesperproc
            limit = int(c_library().getdtablesize())
        return limit

    def raise_descriptor_limit() -> None:
        """Raise the soft file descriptor limit to the hard limit, as Go programs do.

        Each connection needs a descriptor. The limit is process-wide, so an embedded member leaves it alone.
        """
        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        for wanted in (hard, MACOS_DESCRIPTORS_MAX):
            if soft != hard and (wanted == hard or wanted > soft):
                with suppress(ValueError, OSError):
                    resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
                    return

    def _soft_limit(which: int) -> int | None:
        soft, _ = resource.getrlimit(which)
        return None if soft == resource.RLIM_INFINITY else soft
