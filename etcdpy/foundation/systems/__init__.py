"""The differences between operating systems. Only this package checks the platform.

Each module has one topic, with its implementations for Unix and for Windows side by side. They are chosen at
the import, so a frequent call costs no more than the function of the standard library that it stands for.

    features        what does not run on Windows, and the sentence that refuses it
    files           opening, reading, mapping and renaming; `windows_files` has the calls for Windows
    syncs           the calls behind `foundation.fsync`
    locks           locks on files and directories
    limits, usage   the memory and the descriptors that a process may use, and what it has used
    signals         the signals that end a process
    sockets         socket options and the event loop; `windows_loop` is the loop for Windows
    processes       starting, stopping and pausing children; `jobs` holds them together on Windows
    process_groups  ending a user's command with all its children
    programs        finding a program by its name
    shells          the syntax of commands that are printed for a shell
    terminal        whether a person types the input
    waits           waits that Ctrl-C can end
"""

import sys
import time
from functools import cache
from typing import Any, Final
lazy import ctypes
lazy from ctypes import CDLL

# A clock that keeps running while the machine is suspended, unlike `time.monotonic` on Linux and macOS.
BOOT_CLOCK: Final[int | None] = getattr(
    time, "CLOCK_MONOTONIC" if sys.platform == "darwin" else "CLOCK_BOOTTIME", None
)
# Whether `/proc` describes this process. Wine shows that of Linux, without the calls to interpret it.
HAS_PROC: Final[bool] = sys.platform == "linux"
# The system's name in version texts and logs, as Go has it.
SYSTEM_NAME: Final = "windows" if sys.platform == "win32" else sys.platform


@cache
def c_library() -> CDLL:
    """Return the C library. Cached, because each `CDLL` creates a class that only the GC can free."""
    return ctypes.CDLL(None, use_errno=True)


def c_function(name: str) -> Any:
    """Return a function of the C library, or None if the system lacks it."""
    return None if sys.platform == "win32" else getattr(c_library(), name, None)


def linux_syscall() -> Any:
    """Return Linux's `syscall`, which keeps the GIL during a call, or None on other systems."""
    if sys.platform != "linux":
        return None
    function = ctypes.PyDLL(None, use_errno=True).syscall
    function.restype = ctypes.c_long
    return function
