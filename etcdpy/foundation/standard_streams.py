"""Replaces closed standard streams, as Go's runtime does."""

from __future__ import annotations

import os
import sys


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
