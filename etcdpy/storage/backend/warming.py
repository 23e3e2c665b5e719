"""Keep a database file in the page cache, so that the event loop does not wait for the disk.

With kernel read-ahead, each page fault on the event loop reads up to megabytes of unneeded data. Without it,
a scan reads the file one page at a time. So read-ahead is turned off, and a thread *warms* the cache by
reading the file sequentially: when it is opened, and again when page faults show that it was evicted.

A file that does not fit in the cache cannot be warmed. It gets read-ahead only during scans, because the
lookups of a list would otherwise read many times their size, and evict the index.
"""

import os
from threading import Event, Thread
from time import monotonic
from typing import Final

from etcdpy.foundation.systems.usage import major_faults, read_blocks
lazy from etcdpy.storage.backend.mapping import Mapping

# Bytes read per system call. Closing the database has to wait for at most one such read.
CHUNK_BYTES: Final = 4 << 20
# `wait` returns early once this many consecutive chunks were already in the page cache.
CACHED_CHUNKS_MIN: Final = 16
CHECK_INTERVAL_S: Final = 0.2
# The interval after a check that has found no fault. Each check wakes an otherwise idle process.
QUIET_INTERVAL_S: Final = 1.0
# The file is warmed again if there are more major page faults than this between two checks. A scan of a cold
# file exceeds this limit even on a rotating disk.
FAULTS_MAX: Final = 16
# Pause after re-reading the file, as a multiple of the read time. Other programs may need the cache too.
PAUSE_RATIO: Final = 4


class Warmer:
    """The thread that keeps one file in the page cache.

    Args:
        descriptor: the file. It must stay open until `stop` returns.
        cache_bytes: larger files are not warmed.
    """

    def __init__(self, descriptor: int, mapping: Mapping, cache_bytes: int) -> None:
        self._descriptor = descriptor
        self._mapping = mapping
        self._cache_bytes = cache_bytes
        self._stopped = Event()
        self._warm = Event()
        self._has_given_up = False
        mapping.set_read_ahead(is_enabled=False)
        self._worker = Thread(target=self._run, name="backend-warmer", daemon=True)
        self._worker.start()

    def wait(self, timeout_s: float) -> None:
        """Wait until the file has been read into the page cache, or appears to be cached already."""
        self._warm.wait(timeout_s)

    def set_scanning(self, is_scanning: bool) -> None:
        """Turn read-ahead on or off, unless the file is kept warm. Any thread may call this."""
        if self._has_given_up:
            self._mapping.set_read_ahead(is_enabled=is_scanning)

    def stop(self) -> None:
        self._stopped.set()
        self._worker.join()
        self._has_given_up = False

    def _run(self) -> None:
        try:
            if self._fits():
                self._keep_warm()
        except OSError:
            pass  # an I/O error is reported later, by the read that needs the data
        finally:
            self._has_given_up = True
            self._warm.set()

    def _fits(self) -> bool:
        return os.fstat(self._descriptor).st_size <= self._cache_bytes

    def _keep_warm(self) -> None:
        self._read_file()
        self._warm.set()
        faults = major_faults()
        interval_s = CHECK_INTERVAL_S
        while not self._stopped.wait(interval_s) and self._fits():
            new_faults = major_faults() - faults
            interval_s = CHECK_INTERVAL_S if new_faults else QUIET_INTERVAL_S
            if new_faults > FAULTS_MAX:
                began = monotonic()
                self._read_file()
                self._stopped.wait(PAUSE_RATIO * (monotonic() - began))
            faults = major_faults()

    def _read_file(self) -> None:
        """Read the file into the page cache, using `sendfile` to the null device to avoid copying."""
        cached_chunks = 0
        with open(os.devnull, "wb") as null:
            for offset in range(0, os.fstat(self._descriptor).st_size, CHUNK_BYTES):
                if self._stopped.is_set():
                    return
                blocks = read_blocks()
                os.sendfile(null.fileno(), self._descriptor, offset, CHUNK_BYTES)
                # Count only consecutive hits, because kernel read-ahead also caches some chunks of a cold
                # file.
                cached_chunks = cached_chunks + 1 if read_blocks() == blocks else 0
                if cached_chunks == CACHED_CHUNKS_MIN:
                    self._warm.set()
