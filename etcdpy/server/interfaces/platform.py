"""A member's system dependencies: clock, event loop, threads, disk and random numbers.

`lifecycle` supplies the real implementations, and the simulator supplies simulated ones
(`tests.simulation.machine`).
"""

import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Protocol
lazy import asyncio
lazy from concurrent.futures import Executor
lazy from pathlib import Path

from etcdpy.foundation.memory import scale_to_memory
from etcdpy.foundation.systems import BOOT_CLOCK
from etcdpy.raft.config import MIB
from etcdpy.server.interfaces.extension import Extension
from etcdpy.state.lease.lessor import CHECKPOINT_INTERVAL_S
from etcdpy.storage import wal
from etcdpy.storage.backend.volume import Volume, volume_of
lazy from etcdpy.storage.backend import Backend
lazy from etcdpy.storage.backend.metrics import BackendMetrics

if TYPE_CHECKING:
    from etcdpy.server.interfaces.scheduler import Scheduler
    from etcdpy.state.auth import Tokens


@dataclass(frozen=True, slots=True)
class Limits:
    """Limits that no flag controls. The simulator lowers them, so that a short run reaches them."""

    segment_bytes: int = wal.SEGMENT_BYTES
    message_bytes_max: int = MIB
    inflight_messages_max: int = 512
    checkpoint_interval_s: int = CHECKPOINT_INTERVAL_S
    # If --snapshot-count or --snapshot-catchup-entries is below these values, the user wants early snapshots,
    # so followers are not caught up from the WAL.
    catch_up_snapshot_count_min: int = 10_000
    catch_up_entries_min: int = 5_000
    # Applied entries are evicted from the in-memory log once their age is between one and two times this
    # value. Nothing is evicted from a small log.
    log_age_s: float = 60.0
    aging_log_bytes_min: int = MIB // 4
    # About this much of the applied log stays in memory, if followers can catch up from the WAL.
    applied_log_bytes: int = scale_to_memory(MIB, 4 * MIB)
    # Multiplier for the wait times of automatic maintenance.
    maintenance_time_scale: float = 1.0


DEFAULT_LIMITS = Limits()
_BOOT_CLOCK = time.monotonic if BOOT_CLOCK is None else partial(time.clock_gettime, BOOT_CLOCK)


@dataclass(slots=True)
class Platform:
    """Clock, event loop, disk, threads and random numbers of one member.

    Attributes:
        clock: monotonic time in seconds. `boot_clock` also advances while the machine is suspended.
        unix_ns: wall-clock time in nanoseconds.
        randrange: returns a random number from 0 up to, but not including, its argument.
        files: the file system for the WAL and Raft snapshots.
        tokens: the implementation that `--auth-token` selects.
        worker: runs long jobs in threads. `login_worker` hashes passwords in `login_threads` threads.
        scheduler: runs long work in short steps on the event loop.
        extension: the class for additional replicated data (see `server.interfaces.extension`).
        volume_of: returns the size and free space of the file system that contains a directory.
    """

    loop: MemberLoop
    clock: Callable[[], float]
    unix_ns: Callable[[], int]
    randrange: Callable[[int], int]
    files: wal.Files
    databases: Databases
    tokens: Tokens
    worker: Worker
    login_worker: Worker
    scheduler: Scheduler
    login_threads: int = 1
    limits: Limits = DEFAULT_LIMITS
    extension: type[Extension] = Extension
    volume_of: Callable[[Path], Volume | None] = volume_of
    boot_clock: Callable[[], float] = _BOOT_CLOCK


class StatePlatform(Protocol):
    """The subset of `Platform` that the replicated state needs. Backup replay provides only this."""

    tokens: Tokens
    scheduler: Scheduler
    limits: Limits
    extension: type[Extension]


class Databases(Protocol):
    """Opens and replaces a member's database. The simulator has its own implementation."""

    @property
    def is_empty(self) -> bool:
        """Whether there is no database yet."""

    def open(self, metrics: BackendMetrics | None = None) -> Backend:
        """Open or create the database. Pass `metrics` to keep using existing counters."""

    def open_stand_in(self) -> Backend:
        """Open an empty database that has no file of its own, and leave the member's database untouched."""

    def check_at_next_start(self, reason: str) -> None:
        """Make the next start check the whole database before it is used, unless `install` replaces it."""

    def keep_damaged(self) -> None:
        """Keep the database under another name when `install` replaces it, if that is possible."""

    def drop_damaged(self) -> None:
        """Remove the database that `keep_damaged` has kept, if any."""

    def keep_differing(self, index: int) -> None:
        """Keep the database for good, under a name with the index of the snapshot that will replace it."""

    def give_up(self, backend: Backend) -> None:
        """Delete the file of a halted backend, which has no rows afterwards. Raises OSError, BackendError."""

    def install(self, index: int) -> None:
        """Replace the database with the one received in the snapshot at `index`. It must be closed first.

        Raises:
            OSError: no database was received for that index.
        """

    def clean(self, up_to_index: int | None = None) -> None:
        """Remove received databases that were not installed: all of them, or those up to `up_to_index`."""


class Timer(Protocol):
    """Runs callbacks on the event loop after a delay."""

    def call_later(self, delay_s: float, callback: Callable[[], None]) -> object: ...


class Worker(Protocol):
    """Runs jobs in other threads."""

    def run[T](self, job: Callable[[], T], done: Callable[[T | None, Exception | None], None]) -> None:
        """Run `job` in a thread, then call `done` on the event loop with the job's result or error."""


class MemberLoop:
    """Schedules the callbacks of one member on the event loop.

    Every callback runs inside `Member.run`, so an exception in a callback stops the member instead of only
    being logged by the event loop.
    """

    run: Callable[[Callable[[], None]], None]
    call_soon: Callable[[Callable[[], None]], object]
    """Runs a callback in the next iteration of the event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.event_loop = loop

    def attach(self, run: Callable[[Callable[[], None]], None]) -> None:
        """Set `run` to `Member.run`. `server.runtime` does this before any callback can fire."""
        self.run = run
        self.call_soon = partial(self.event_loop.call_soon, run)  # type: ignore[arg-type]  # the callback follows

    def call_from_thread(self, callback: Callable[[], None]) -> None:
        """Run `callback` on the event loop, from any thread. Does nothing after the loop is closed."""
        try:
            # Look up `self.run` later, because a thread may get here before `attach` has set it.
            self.event_loop.call_soon_threadsafe(lambda: self.run(callback))
        except RuntimeError:
            pass

    def call_later(self, delay_s: float, callback: Callable[[], None]) -> None:
        self.event_loop.call_later(delay_s, self.run, callback)

    def add_reader(self, descriptor: int, callback: Callable[[], None]) -> None:
        """Run `callback` whenever `descriptor` is readable."""
        self.event_loop.add_reader(descriptor, self.run, callback)


class ThreadWorker:
    """A `Worker` that uses `pool`, or the event loop's default executor."""

    def __init__(self, loop: MemberLoop, pool: Executor | None = None) -> None:
        self._loop = loop
        self._pool = pool

    def run[T](self, job: Callable[[], T], done: Callable[[T | None, Exception | None], None]) -> None:

        def finished(future: asyncio.Future[T]) -> None:
            error = future.exception()
            if error is None:
                done(future.result(), None)
            else:
                done(None, error if isinstance(error, Exception) else RuntimeError(repr(error)))

        loop = self._loop
        future = loop.event_loop.run_in_executor(self._pool, job)
        future.add_done_callback(lambda ended: loop.run(partial(finished, ended)))
