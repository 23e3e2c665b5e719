"""Free the space of a large deleted file in pieces.

The kernel frees a deleted file when its last descriptor is closed. That takes seconds for gigabytes, and a
volume with the mount option `discard` serves little else meanwhile. Between pieces, the syncs of the log and
the page faults of the event loop get their turn.

Truncating the wrong file would lose the database. So a file is truncated only if all of this holds:

- The caller has deleted it, or has replaced it and synced the directory.
- Its link count has fallen to zero. Some FUSE file systems always report zero, which proves nothing.
- No other descriptor or map refers to it, such as that of a program that is copying it.
"""

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from threading import Thread
from typing import Final
lazy from pathlib import Path

from etcdpy.foundation.systems.files import check_sole_user, posix_files

PIECE_BYTES: Final = 4 << 20
# Freeing a smaller file at once delays nobody.
LARGE_BYTES: Final = 64 << 20


def is_large(descriptor: int) -> bool:
    return os.fstat(descriptor).st_size >= LARGE_BYTES


def shrink_to_nothing(descriptor: int) -> None:
    """Truncate a file from its end, one piece at a time. Raises OSError."""
    for piece in range(os.fstat(descriptor).st_size // PIECE_BYTES, -1, -1):
        os.ftruncate(descriptor, piece * PIECE_BYTES)


def has_links(descriptor: int) -> bool:
    return os.fstat(descriptor).st_nlink > 0


def close_deleted(descriptor: int) -> None:
    """Close a file that had links until the caller deleted it. Free a large one in pieces first."""
    with suppress(OSError):  # closing frees the rest
        if is_large(descriptor) and not has_links(descriptor):
            check_sole_user(descriptor)
            shrink_to_nothing(descriptor)
    os.close(descriptor)


def start_deletion(delete: Callable[[], None]) -> Thread | None:
    """Run `delete` in a new thread, and return that. If the process can start none, run it now."""
    thread = Thread(target=delete, name="file-deletion", daemon=True)
    try:
        thread.start()
    except RuntimeError:
        delete()
        return None
    return thread


@contextmanager
def freed_in_background(path: Path) -> Iterator[None]:
    """Let a thread free the large file that the block deletes or replaces at `path`."""
    descriptor = -1
    is_deleted = False
    with suppress(OSError):
        found = path.stat()
        if found.st_size >= LARGE_BYTES and found.st_nlink:
            descriptor = posix_files.open(path, os.O_RDWR)
    try:
        yield
        is_deleted = True
    finally:
        if descriptor >= 0:
            start_deletion(partial(close_deleted if is_deleted else os.close, descriptor))
