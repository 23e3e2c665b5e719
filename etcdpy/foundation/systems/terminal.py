"""Whether a person can type on standard input."""

import os
import sys


def is_input_terminal() -> bool:
    """Return whether standard input is a terminal. On Windows, `isatty` is also true for the device NUL."""
    if sys.platform == "win32" and os.isatty(0):
        import ctypes
        import msvcrt

        handle = ctypes.c_void_p(msvcrt.get_osfhandle(0))
        return bool(ctypes.WinDLL("kernel32").GetConsoleMode(handle, ctypes.byref(ctypes.c_ulong())))
    return os.isatty(0)
