"""Load records into the page cache in other threads, before the event loop reads them.

A page fault stops the event loop for as long as the disk takes, and with it heartbeats and all clients. If
the file is too large to be kept warm (see `warming`), lists and compactions therefore *fetch* their records.
A fetch changes no result: the event loop reads the records again, and meets any error itself.
"""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Final

import lmdb

from etcdpy.storage.backend.buckets import Bucket
from etcdpy.storage.backend.environment import Database
from etcdpy.storage.backend.errors import BackendError

# Each running fetch takes a reader slot.
THREADS_MAX: Final = 4


class Fetcher:
    """The threads that fetch for one backend. They start when they are first needed."""

    def __init__(self, call_soon: Callable[[Callable[[], None]], object]) -> None:
        self._call_soon = call_soon
        self._threads = ThreadPoolExecutor(THREADS_MAX, "backend-fetcher")
        self._is_closed = False

    def submit(
        self, database: Database, records: list[bytes], bytes_max: int, done: Callable[[], None]
    ) -> None:
        """Read records until they add up to `bytes_max`. Afterwards, call `done` on the event loop."""
        try:
            future = self._threads.submit(self._read, database, records, bytes_max)
        except RuntimeError:  # closed, or the system allows no further thread
            self._call_soon(done)
        else:
            future.add_done_callback(lambda _: self._call_soon(done))

    def close(self) -> None:
        """End all fetches early, and wait until no thread uses the database."""
        self._is_closed = True
        self._threads.shutdown()

    def _read(self, database: Database, records: list[bytes], bytes_max: int) -> None:
        with suppress(lmdb.Error, BackendError), database.view() as view:
            for record in records:
                if bytes_max <= 0 or self._is_closed:
                    return
                bytes_max -= len(view.get(Bucket.KEY, record) or b"")
