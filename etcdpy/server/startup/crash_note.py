"""The note that a crashed or halted member leaves for its next start.

LMDB can crash on a damaged page, and would do so again after each restart. A start that finds the note
therefore checks the whole database first. The note is a file of zero bytes, allocated in advance because a
signal handler overwrites it and the disk may be full. A power cut or SIGKILL leaves it blank.
"""

import faulthandler
import os
from contextlib import suppress
from typing import Final
lazy from pathlib import Path

from etcdpy.foundation.systems.files import posix_files
from etcdpy.server.interfaces.errors import PermanentlyRemoved, UnreadableEntry
from etcdpy.state.cluster.bootstrap import BootstrapError
from etcdpy.storage.backend import BackendCorrupt, BackendError
from etcdpy.storage.wal import WalError

NAME: Final = "crash-note"
NOTE_BYTES: Final = 4096


class CrashNote:
    """The note in one directory. No method raises an I/O error, because a member can run without it."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / NAME
        self._descriptor = -1

    def arm(self) -> None:
        """Make a fatal signal write the stack of the crashed thread to the note. This affects the process."""
        if self._descriptor < 0:
            with suppress(OSError):
                self._descriptor = posix_files.open(self._path, os.O_WRONLY | os.O_CREAT, 0o600)
                faulthandler.enable(self._descriptor, all_threads=False)
                if not os.fstat(self._descriptor).st_size:
                    self._overwrite("")

    def read(self) -> str:
        """Return the text of the note, or "" if it is blank. An unreadable note may hide a crash."""
        try:
            with self._path.open("rb") as file:
                return file.read(NOTE_BYTES).partition(b"\x00")[0].decode(errors="replace").strip()
        except FileNotFoundError, NotADirectoryError, PermissionError:  # this user cannot have written one
            return ""
        except OSError:
            return f"the disk cannot read {self._path}"

    def write(self, error: BaseException) -> None:
        """Record the error that is stopping the member."""
        self._overwrite(f"{type(error).__name__}: {error}")

    def clear(self) -> None:
        if self.read():
            self._overwrite("")

    def _overwrite(self, text: str) -> None:
        # Not truncated, which would free the allocated space.
        with (
            suppress(OSError),
            open(posix_files.open(self._path, os.O_WRONLY | os.O_CREAT, 0o600), "wb") as file,
        ):
            file.write(text.encode(errors="replace")[:NOTE_BYTES].ljust(NOTE_BYTES, b"\x00"))


def may_be_damage(error: Exception) -> bool:
    """Return whether a damaged database could have caused the error that has stopped the member."""
    if isinstance(error, BackendError):
        return isinstance(error, BackendCorrupt)
    return not isinstance(
        error, PermanentlyRemoved | BootstrapError | UnreadableEntry | WalError | OSError | MemoryError
    )
