"""Watches certificate, key and CRL files from a background thread, because their file system may hang.

A handshake should see a file that has just been replaced, so it triggers a check in the thread and waits
briefly for the result. If the file system is slow, the handshake uses the cached contents. The thread also
polls once per second, which keeps the cache fresh on a slow file system.
"""

import errno
import threading
import time
import weakref
from collections.abc import Sequence
from typing import NamedTuple
lazy from pathlib import Path

from etcdpy.net.tls.settings import FileContent, Stamps, file_stamps

# Maximum time that handshakes wait for file checks. It limits each wait and also the total per second.
WAIT_S_MAX = 0.04
# Waking the thread takes a while on busy CPUs, and an API server opens hundreds of connections at its start.
# So after this many checks in a second, handshakes reuse the last one for a moment.
BURST_CHECKS = 20
REUSE_S = 0.05
POLL_S = 1.0
# Files count as unreadable when a check takes longer than this.
HUNG_S = 5.0


class _Version(NamedTuple):
    stamps: Stamps | None
    contents: tuple[FileContent, ...]


class WatchedFiles:
    """The current contents of a set of files. The watcher thread exits when this object is freed.

    Args:
        bytes_max: the maximum number of bytes read from each file.
        may_block: read in the calling thread, which has no other work and can afford to block.
    """

    def __init__(self, paths: Sequence[Path], bytes_max: int = -1, *, may_block: bool = False) -> None:
        self._paths = paths
        self._bytes_max = bytes_max
        self._is_direct = may_block or not paths
        silence = TimeoutError(errno.ETIMEDOUT, "the file system does not respond")
        self._hung = tuple(FileContent(path, silence) for path in paths)
        self._version = _Version(None, self._hung)
        self._looking_since: float | None = None
        self._second = 0
        self._waited_s = 0.0
        self._checks = 0  # in that second
        self._checked_at = 0.0
        self._threads = 0
        if not self._is_direct:
            self._start_thread().wait(HUNG_S)

    @property
    def cached(self) -> tuple[FileContent, ...]:
        """The contents at the thread's last check. Unlike `read`, this never waits."""
        return self._version.contents

    def read(self) -> tuple[FileContent, ...]:
        """Return the file contents in path order. The same tuple is returned until a file changes."""
        if self._is_direct:
            self._version = self._look()
            return self._version.contents
        now = time.monotonic()
        since = self._looking_since
        if since is not None and now - since > WAIT_S_MAX:
            # The blocked system call may never return, even if the path has become readable again.
            if now - since > HUNG_S * 2 ** (self._threads - 1):
                self._start_thread()
            return self._hung if now - since > HUNG_S else self._version.contents
        if int(now) != self._second:
            self._second = int(now)
            self._waited_s = 0.0
            self._checks = 0
        if self._checks >= BURST_CHECKS and now - self._checked_at < REUSE_S:
            return self._version.contents
        self._checks += 1
        self._checked_at = now
        looked = self._next_look
        self._wanted.set()
        if self._waited_s < WAIT_S_MAX:
            looked.wait(WAIT_S_MAX)
            self._waited_s += time.monotonic() - now
        return self._version.contents

    def _start_thread(self) -> threading.Event:
        """Start a new watcher thread. Return an event that is set after the thread's first check."""
        self._threads += 1
        self._wanted = threading.Event()
        looked = threading.Event()
        self._next_look = looked
        arguments = (weakref.ref(self), self._wanted)
        threading.Thread(target=_watch, args=arguments, name="etcdpy-tls-files", daemon=True).start()
        return looked

    def _refresh(self, wanted: threading.Event) -> bool:
        """Check the files once from a watcher thread. Return False if that thread has been replaced."""
        wanted.clear()
        looked, self._next_look = self._next_look, threading.Event()
        self._looking_since = self._looking_since or time.monotonic()
        version = self._look()
        if wanted is not self._wanted:
            return False
        self._version = version
        self._looking_since = None
        self._threads = 1
        looked.set()
        return True

    def _look(self) -> _Version:
        """Read the files if they have changed, or could not be read the last time."""
        stamps = file_stamps(self._paths)
        last = self._version
        if stamps == last.stamps and all(isinstance(file.data, bytes) for file in last.contents):
            return last
        return _Version(stamps, tuple(FileContent.read(path, self._bytes_max) for path in self._paths))


def _watch(reference: weakref.ref[WatchedFiles], wanted: threading.Event) -> None:
    while (files := reference()) is not None and files._refresh(wanted):
        del files
        wanted.wait(POLL_S - time.monotonic() % POLL_S)  # all watchers wake together, which costs less
