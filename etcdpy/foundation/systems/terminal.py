"""Whether a person can type on standard input, and how to erase a terminal."""

import os
import sys
lazy import ctypes
lazy import msvcrt


def is_input_terminal() -> bool:
    """Return whether standard input is a terminal. On Windows, `isatty` is also true for the device NUL."""
    if sys.platform == "win32" and os.isatty(0):
        handle = ctypes.c_void_p(msvcrt.get_osfhandle(0))
        return bool(ctypes.WinDLL("kernel32").GetConsoleMode(handle, ctypes.byref(ctypes.c_ulong())))
    return os.isatty(0)


def clear_screen_text() -> str:
    """Return the text that erases a terminal, or an empty line if the terminal may not understand that."""
    if sys.platform == "win32":
        return "\x1b[H\x1b[J" if "WT_SESSION" in os.environ else "\n"  # set by Windows Terminal
    return "\n" if os.environ.get("TERM") == "dumb" else "\x1b[H\x1b[J"
