"""Keeps a database file in the page cache, so that the event loop does not wait for the disk.

With the kernel's read-ahead, each page fault of the event loop reads up to megabytes that it does not need.
Without it, a scan reads the file page by page. So read-ahead is off, and a thread reads the file in order:
when it is opened, and again when page faults show that the cache has lost it. A file that does not fit into
the cache cannot be warmed, and keeps read-ahead for its scans.
"""

import os
import resource
from threading import Event, Thread
from time import monotonic
from typing import Final

from etcdpy.backend.mapping import Mapping

# Closing the database waits for one chunk.
CHUNK_BYTES: Final = 4 << 20
# After so many successive chunks from the cache, `wait` returns.
CACHED_CHUNKS_MIN: Final = 16
CHECK_INTERVAL_S: Final = 0.2
# Page faults that read the disk between two checks. A scan of a cold file has more, also on a rotating disk.
FAULTS_MAX: Final = 16
# Pause after a repeated pass, as a multiple of its duration. Other programs may need the cache too.
PAUSE_RATIO: Final = 4


class Warmer:
    """The thread that warms one file.

    Args:
        descriptor: the file. It must stay open until `stop` returns.
        cache_bytes: size of the largest file that is warmed.
    """

    def __init__(self, descriptor: int, mapping: Mapping, cache_bytes: int) -> None:
        self._descriptor = descriptor
        self._mapping = mapping
        self._cache_bytes = cache_bytes
        self._stopped = Event()
        self._warm = Event()
        self._worker = Thread(target=self._run, name="backend-warmer", daemon=True)
        self._worker.start()

    def wait(self, timeout_s: float) -> None:
        """Wait until the file is read, or is found in the cache."""
        self._warm.wait(timeout_s)

    def stop(self) -> None:
        self._stopped.set()
        self._worker.join()

    def _run(self) -> None:
        try:
            if self._fits():
                self._mapping.set_read_ahead(is_enabled=False)
                self._keep_warm()
        except OSError:
            pass  # the reads that need a damaged part report it
        finally:
            self._mapping.set_read_ahead(is_enabled=True)
            self._warm.set()

    def _fits(self) -> bool:
        return os.fstat(self._descriptor).st_size <= self._cache_bytes

    def _keep_warm(self) -> None:
        self._read_file()
        self._warm.set()
        faults = _usage().ru_majflt
        while not self._stopped.wait(CHECK_INTERVAL_S) and self._fits():
            if _usage().ru_majflt - faults > FAULTS_MAX:
                began = monotonic()
                self._read_file()
                self._stopped.wait(PAUSE_RATIO * (monotonic() - began))
            faults = _usage().ru_majflt

    def _read_file(self) -> None:
        """Read the file into the cache. Sending it to the null device copies nothing."""
        cached_chunks = 0
        with open(os.devnull, "wb") as null:
            for offset in range(0, os.fstat(self._descriptor).st_size, CHUNK_BYTES):
                if self._stopped.is_set():
                    return
                blocks = _usage().ru_inblock
                os.sendfile(null.fileno(), self._descriptor, offset, CHUNK_BYTES)
                # The kernel reads ahead of this thread, so single chunks of a cold file are cached too.
                cached_chunks = cached_chunks + 1 if _usage().ru_inblock == blocks else 0
                if cached_chunks == CACHED_CHUNKS_MIN:
                    self._warm.set()


def _usage() -> resource.struct_rusage:
    return resource.getrusage(resource.RUSAGE_SELF)
