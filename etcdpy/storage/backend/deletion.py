"""Free the space of a large deleted file in pieces.

The kernel frees a deleted file when its last descriptor is closed. That takes seconds for gigabytes, and a
volume with the mount option `discard` serves little else meanwhile. Between pieces, the syncs of the log and
the page faults of the event loop get their turn.
"""

import fcntl
import os
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Thread
from typing import Final

PIECE_BYTES: Final = 4 << 20
# Freeing a smaller file at once delays nobody.
LARGE_BYTES: Final = 64 << 20


def is_large(descriptor: int) -> bool:
    return os.fstat(descriptor).st_size >= LARGE_BYTES


def shrink_to_nothing(descriptor: int) -> None:
    """Truncate a file from its end, one piece at a time. Raises OSError."""
    for piece in range(os.fstat(descriptor).st_size // PIECE_BYTES, -1, -1):
        os.ftruncate(descriptor, piece * PIECE_BYTES)


def close_gradually(descriptor: int) -> None:
    """Close a file. If that would delete a large file, free it in pieces first."""
    with suppress(OSError):  # closing frees the rest
        if is_large(descriptor) and _is_last_reference(descriptor):
            shrink_to_nothing(descriptor)
    os.close(descriptor)


@contextmanager
def freed_in_background(path: Path) -> Iterator[None]:
    """If the block deletes or replaces a large file at `path`, let a thread free its space afterwards."""
    descriptor = -1
    with suppress(OSError):
        if path.stat().st_size >= LARGE_BYTES:
            descriptor = os.open(path, os.O_RDWR | os.O_CLOEXEC)
    try:
        yield
    finally:
        if descriptor >= 0:
            Thread(target=close_gradually, args=(descriptor,), name="file-deletion", daemon=True).start()


def _is_last_reference(descriptor: int) -> bool:
    """Whether the file has no name, and is not open or mapped elsewhere, for example by a copying program.

    Raises:
        OSError: it is open elsewhere, or the file system cannot tell.
    """
    if sys.platform == "linux" and not os.fstat(descriptor).st_nlink:
        # Only the sole user of a file gets a write lease. The default signal for a conflict would be fatal.
        fcntl.fcntl(descriptor, fcntl.F_SETSIG, signal.SIGURG)
        fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_UNLCK)
        return True
    return False
