"""Makes the standard streams behave like those of a Go program."""

import io
import os
import sys


def require_utf8() -> None:
    """Exit if Python was told to convert arguments, variables and file names with a legacy encoding.

    Go passes them on as bytes. A key, a cluster token or a path would get other bytes than with etcd.
    """
    if (encoding := sys.getfilesystemencoding()) != "utf-8":
        sys.exit(f"Error: this program needs Python's UTF-8 mode instead of {encoding}: set PYTHONUTF8=1")


def write_utf8() -> None:
    """Write UTF-8 and LF. Windows would give a pipe its legacy encoding, which lacks most letters."""
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(encoding="utf-8", errors=stream.errors, newline="\n")


def open_missing_streams() -> None:
    """Open the null device for each of the descriptors 0, 1 and 2 that is closed.

    Otherwise the next file to be opened would get that number, and log lines would be written into it.
    """
    for descriptor, name in enumerate(("stdin", "stdout", "stderr")):
        try:
            os.fstat(descriptor)
        except OSError:
            opened = os.open(os.devnull, os.O_RDWR)  # the lowest free number, which is `descriptor`
            os.set_inheritable(opened, True)
            if getattr(sys, name) is None:
                mode = "w" if descriptor else "r"
                stream = os.fdopen(opened, mode, encoding="utf-8", errors="backslashreplace", closefd=False)
                setattr(sys, name, stream)
                setattr(sys, f"__{name}__", stream)
