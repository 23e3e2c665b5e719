"""Load pages into the page cache in other threads, before the event loop reads them.

A page fault stops the event loop for as long as the disk takes, and with it heartbeats and all clients. If
the file is too large to be kept warm (see `warming`), work therefore *fetches* its pages first: a thread
makes the same lookups in a view of the flushed data, and discards what it finds.

A fetch changes no result. The event loop reads the rows again, and meets any error itself. It also continues
if a fetch fails or hangs, or if the file has been replaced meanwhile.

Some work fetches nothing, and waits for the disk in short steps (see `budget`): lagging watchers, snapshots,
hashes, usage scans, lists sorted by value or in a write's response, compares of ranges in a read-only Txn,
and everything on a member with known damage.
"""

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from enum import Enum, auto
from functools import partial
from threading import Timer
from typing import TYPE_CHECKING, Final

from etcdpy.foundation.systems.usage import disk_reads
from etcdpy.storage.backend.reader import Reader

if TYPE_CHECKING:
    from etcdpy.storage.backend.environment import Database

# The lookups of one fetch. They run in another thread, so they may use only the view and objects that the
# event loop does not change. They yield after each read, so that they can be ended.
Lookups = Callable[[Reader], Iterator[None]]

# Threads per queue. Each running fetch takes a reader slot.
THREADS_MAX: Final = 4
# A fetch has hung if it makes no lookup between two checks, which are this far apart.
CHECK_INTERVAL_S: Final = 1.0
# A fetch costs more than a short request. After this many in a row have found their pages in memory, requests
# and entries go without, until the event loop has had to read from the disk.
HITS_MAX: Final = 1000


class Queue(Enum):
    """What a fetch is for. Each queue has its own threads, so that long fetches do not delay short ones."""

    ENTRIES = auto()
    REQUESTS = auto()  # their first step
    SCANS = auto()  # the later steps of lists, compactions and the scrubber


class _Threads:
    """The threads of one queue. They start when they are first needed.

    Attributes:
        lookups: the number of their lookups so far.
        hung_at: the value of `lookups` at which all threads were found to hang.
        hits: the number of fetches since the last one that has read from the disk.
    """

    def __init__(self, queue: Queue) -> None:
        self.pool = ThreadPoolExecutor(THREADS_MAX, f"backend-fetcher-{queue.name.lower()}")
        self.lookups = 0
        self.hung_at = -1
        self.hits = 0
        self._loop_reads = -1

    def is_cached(self) -> bool:
        """Return whether the recent fetches were needless, and the event loop has not missed them since."""
        if self.hits < HITS_MAX:
            return False
        reads = disk_reads()
        if 0 <= self._loop_reads < reads:
            self.hits = 0
            self._loop_reads = -1
            return False
        self._loop_reads = reads
        return True


class _Fetch:
    """One fetch. Its thread writes only `lookups` and `is_hit`.

    Attributes:
        lookups: the number of its lookups so far, or -1 while it is queued.
        seen: its progress at the last check.
    """

    def __init__(self, threads: _Threads) -> None:
        self.threads = threads
        self.lookups = -1
        self.seen: tuple[int, int] | None = None
        self.is_hit = False
        self.is_over = False


class Fetcher:
    """Runs the fetches of one backend. Its methods belong to the event loop.

    Attributes:
        check_interval_s: see `CHECK_INTERVAL_S`.
    """

    def __init__(self, call_soon: Callable[[Callable[[], None]], object]) -> None:
        self._call_soon = call_soon
        self._threads = {queue: _Threads(queue) for queue in Queue}
        self._pending: dict[_Fetch, Callable[[], None]] = {}
        self._timer: Timer | None = None
        self._is_closed = False
        self.check_interval_s = CHECK_INTERVAL_S

    def submit(self, queue: Queue, database: Database, lookups: Lookups, done: Callable[[], None]) -> bool:
        """Start a fetch, unless it is needless or impossible.

        Returns:
            Whether `done` follows, in a later iteration of the event loop. If not, the caller just continues.
        """
        threads = self._threads[queue]
        if self._is_closed or threads.hung_at == threads.lookups:
            return False
        if queue is not Queue.SCANS and threads.is_cached():
            return False
        fetch = _Fetch(threads)
        try:
            self._watch()
            threads.pool.submit(self._run, fetch, database, lookups)
        except RuntimeError:  # the system allows no further thread
            fetch.is_over = True
            return False
        self._pending[fetch] = done
        return True

    def close(self) -> None:
        """End all fetches early, and wait until no thread uses the database. Their callbacks still follow."""
        self._is_closed = True
        timer, self._timer = self._timer, None
        if timer is not None:
            timer.cancel()
            timer.join()
        for threads in self._threads.values():
            threads.pool.shutdown()

    def _run(self, fetch: _Fetch, database: Database, lookups: Lookups) -> None:
        fetch.lookups = 0
        reads = disk_reads()
        # Damaged rows can cause any error. The event loop reports it if it needs those rows.
        with suppress(Exception):
            if not (fetch.is_over or self._is_closed):
                self._look_up(fetch, database, lookups)
        fetch.is_hit = disk_reads() == reads
        fetch.threads.lookups += 1
        self._call_soon(partial(self._end, fetch))

    def _look_up(self, fetch: _Fetch, database: Database, lookups: Lookups) -> None:
        with database.view() as view:
            for _ in lookups(view):
                fetch.lookups += 1
                fetch.threads.lookups += 1
                if fetch.is_over or self._is_closed:
                    break

    def _end(self, fetch: _Fetch) -> None:
        done = self._pending.pop(fetch, None)
        if done is not None:
            fetch.is_over = True
            fetch.threads.hits = fetch.threads.hits + 1 if fetch.is_hit else 0
            done()

    def _watch(self) -> None:
        if self._timer is None:
            timer = Timer(self.check_interval_s, self._call_soon, [self._end_hung])
            timer.daemon = True
            timer.start()
            self._timer = timer

    def _end_hung(self) -> None:
        """Stop waiting for the fetches that make no progress.

        If the disk hangs, the event loop then hangs too, and the other members elect a new leader. A slow
        disk or a long queue ends no fetch, because the event loop would only wait in its place.
        """
        self._timer = None
        if self._is_closed:
            return
        for fetch in self._pending:
            threads = fetch.threads
            is_queued = fetch.lookups < 0
            progress = fetch.lookups, threads.lookups if is_queued else 0
            if progress == fetch.seen:
                if is_queued:
                    threads.hung_at = progress[1]
                self._call_soon(partial(self._end, fetch))
            fetch.seen = progress
        if self._pending:
            with suppress(RuntimeError):  # the next fetch tries again
                self._watch()
