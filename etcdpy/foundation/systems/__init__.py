"""The differences between operating systems. No other package asks which system this is.

Each module has one topic, with its implementations for Unix and for Windows side by side. They are chosen at
the import, so a frequent call costs no more than the function of the standard library that it stands for.
"""

from __future__ import annotations

import sys
import time
from functools import cache
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from ctypes import CDLL

NEEDS_UNIX: Final = (
    "{} needs Linux or macOS; on Windows, run it in WSL or Docker. Only etcdpyctl and etcdpy.client run here."
)
# A clock that keeps running while the machine is suspended, unlike `time.monotonic` on Linux and macOS.
BOOT_CLOCK: Final[int | None] = getattr(
    time, "CLOCK_MONOTONIC" if sys.platform == "darwin" else "CLOCK_BOOTTIME", None
)
# The system's name in version texts and logs, as Go has it.
SYSTEM_NAME: Final = "windows" if sys.platform == "win32" else sys.platform


def is_unix() -> bool:
    """Return whether the system has the file locks and resource limits of Unix."""
    try:
        import fcntl  # noqa: F401
        import resource  # noqa: F401
    except ImportError:
        return False
    return sys.platform != "win32"


@cache
def c_library() -> CDLL:
    """Return the C library. Cached, because each `CDLL` creates a class that only the GC can free."""
    import ctypes  # slow to import, and rarely needed

    return ctypes.CDLL(None, use_errno=True)


def c_function(name: str) -> Any:
    """Return a function of the C library, or None if the system lacks it."""
    return None if sys.platform == "win32" else getattr(c_library(), name, None)


def linux_syscall() -> Any:
    """Return Linux's `syscall`, which keeps the GIL during a call, or None on other systems."""
    if sys.platform != "linux":
        return None
    import ctypes

    function = ctypes.PyDLL(None, use_errno=True).syscall
    function.restype = ctypes.c_long
    return function
