"""Follows certificate, key and revocation files in a thread, because their mount may hang.

A handshake should see a file that has just been replaced, so it asks the thread to look, and waits for that
while the file system responds quickly. Otherwise it gets the last contents. The thread also looks once in a
second, which keeps them fresh on a slow mount.
"""

from __future__ import annotations

import errno
import threading
import time
import weakref
from typing import TYPE_CHECKING, NamedTuple

from etcdpy.tls.settings import FileContent, file_stamps

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from etcdpy.tls.settings import Stamps

# Handshakes stop waiting when they have waited so long within one second. It also limits a single wait.
WAIT_S_MAX = 0.04
POLL_S = 1.0
# Files that do not respond for so long count as unreadable.
HUNG_S = 5.0


class _Version(NamedTuple):
    stamps: Stamps | None
    contents: tuple[FileContent, ...]


class WatchedFiles:
    """The current contents of some files. Its thread ends when this object is no longer referenced.

    Args:
        bytes_max: how much of a file is read.
        may_block: read in the caller's thread, which serves nothing else.
    """

    def __init__(self, paths: Sequence[Path], bytes_max: int = -1, *, may_block: bool = False) -> None:
        self._paths = paths
        self._bytes_max = bytes_max
        self._is_direct = may_block or not paths
        silence = TimeoutError(errno.ETIMEDOUT, "the file system does not respond")
        self._hung = tuple(FileContent(path, silence) for path in paths)
        self._version = _Version(None, self._hung)
        self._looking_since: float | None = None
        self._second, self._waited_s = 0, 0.0
        self._threads = 0
        if not self._is_direct:
            self._start_thread().wait(HUNG_S)

    def read(self) -> tuple[FileContent, ...]:
        """Return the contents in the order of the paths; the same object as long as nothing has changed."""
        if self._is_direct:
            self._version = self._look()
            return self._version.contents
        now, since = time.monotonic(), self._looking_since
        if since is not None and now - since > WAIT_S_MAX:
            # The call may never return, although the path leads to a working file by now.
            if now - since > HUNG_S * 2 ** (self._threads - 1):
                self._start_thread()
            return self._hung if now - since > HUNG_S else self._version.contents
        if int(now) != self._second:
            self._second, self._waited_s = int(now), 0.0
        looked = self._next_look
        self._wanted.set()
        if self._waited_s < WAIT_S_MAX:
            looked.wait(WAIT_S_MAX)
            self._waited_s += time.monotonic() - now
        return self._version.contents

    def _start_thread(self) -> threading.Event:
        """Start a thread, which replaces any earlier one. Return the event for the end of its first look."""
        self._threads += 1
        self._wanted = threading.Event()
        looked = self._next_look = threading.Event()
        arguments = (weakref.ref(self), self._wanted)
        threading.Thread(target=_watch, args=arguments, name="etcdpy-tls-files", daemon=True).start()
        return looked

    def _refresh(self, wanted: threading.Event) -> bool:
        """Look at the files for the thread that waits for `wanted`. Return False if it has been replaced."""
        wanted.clear()
        looked, self._next_look = self._next_look, threading.Event()
        self._looking_since = self._looking_since or time.monotonic()
        version = self._look()
        if wanted is not self._wanted:
            return False
        self._version, self._looking_since = version, None
        self._threads = 1
        looked.set()
        return True

    def _look(self) -> _Version:
        """Read the files if they have changed, or could not be read the last time."""
        stamps, last = file_stamps(self._paths), self._version
        if stamps == last.stamps and all(isinstance(one.data, bytes) for one in last.contents):
            return last
        return _Version(stamps, tuple(FileContent.read(path, self._bytes_max) for path in self._paths))


def _watch(reference: weakref.ref[WatchedFiles], wanted: threading.Event) -> None:
    while (files := reference()) is not None and files._refresh(wanted):
        del files
        wanted.wait(POLL_S)
