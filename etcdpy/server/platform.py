"""What a member needs from the machine it runs on: clock, event loop, threads, disk, random numbers.

`embed` passes the real ones, the simulator its own (`etcdpy.testing.simulation.machine`).
"""

from __future__ import annotations

import time
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Protocol, TypeVar

from etcdpy import wal
from etcdpy.backend.volume import volume_of
from etcdpy.lease.lessor import CHECKPOINT_INTERVAL_S
from etcdpy.raft.config import MIB
from etcdpy.server.extension import Extension
from etcdpy.systems import BOOT_CLOCK

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Callable
    from concurrent.futures import Executor
    from pathlib import Path

    from etcdpy.auth import Tokens
    from etcdpy.backend.volume import Volume
    from etcdpy.server.scheduler import Scheduler
    from etcdpy.server.startup.databases import Databases

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Limits:
    """Sizes that no flag changes. The simulator makes them small, so that a short run reaches them."""

    segment_bytes: int = wal.SEGMENT_BYTES
    message_bytes_max: int = MIB
    inflight_messages_max: int = 512
    checkpoint_interval_s: int = CHECKPOINT_INTERVAL_S
    # A lower --snapshot-count or --snapshot-catchup-entries asks for early snapshots: followers
    # are then not served from the write-ahead log.
    catch_up_snapshot_count_min: int = 10_000
    catch_up_entries_min: int = 5_000
    # Applied entries leave the log in memory after one to two such periods, unless that log is small.
    log_age_s: float = 60.0
    aging_log_bytes_min: int = MIB // 4
    # The waiting times of self-maintenance are multiplied by this.
    maintenance_time_scale: float = 1.0


DEFAULT_LIMITS = Limits()
_BOOT_CLOCK = time.monotonic if BOOT_CLOCK is None else partial(time.clock_gettime, BOOT_CLOCK)


@dataclass(slots=True)
class Platform:
    """Clock, event loop, disk, threads and random numbers of one member.

    Attributes:
        clock: monotonic time in seconds. `boot_clock` also counts while the machine is suspended.
        unix_ns: time of day.
        randrange: returns a random number from 0 up to, but not including, its argument.
        files: the file system of the write-ahead log and of raft snapshots.
        tokens: the implementation that `--auth-token` selects.
        worker: runs long jobs in threads. `login_worker` runs those that hash passwords, in
            `login_threads` threads.
        scheduler: runs long work in short steps on the event loop.
        extension: class of the replicated data that another package adds.
        volume_of: returns size and free space of the file system that has a directory.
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
    """The part of a `Platform` that the replicated state needs. The replay of a backup has no more."""

    tokens: Tokens
    scheduler: Scheduler
    limits: Limits
    extension: type[Extension]


class Timer(Protocol):
    """Runs callbacks on the event loop after a delay."""

    def call_later(self, delay_s: float, callback: Callable[[], None]) -> object: ...


class Worker(Protocol):
    """Runs jobs in other threads."""

    def run(self, job: Callable[[], T], done: Callable[[T | None, Exception | None], None]) -> None:
        """Run `job` in a thread, then `done` on the event loop with its result or its error."""


class MemberLoop:
    """Schedules the callbacks of one member on the event loop.

    Every callback runs inside `Member.run`, so an exception in a callback ends the member instead of only
    being logged by the event loop.
    """

    run: Callable[[Callable[[], None]], None]
    call_soon: Callable[[Callable[[], None]], object]
    """Runs a callback in the next iteration of the event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop

    def attach(self, run: Callable[[Callable[[], None]], None]) -> None:
        """Set `Member.run`. `server.runtime` does this before the event loop can call back."""
        self.run = run
        self.call_soon = partial(self._loop.call_soon, run)  # type: ignore[arg-type]  # the callback follows

    def call_from_thread(self, callback: Callable[[], None]) -> None:
        """Run `callback` on the event loop, from any thread. Does nothing after the loop is closed."""
        try:
            # `self.run` is looked up later, because a thread may call before it has been set.
            self._loop.call_soon_threadsafe(self._run_later, callback)
        except RuntimeError:
            pass

    def _run_later(self, callback: Callable[[], None]) -> None:
        self.run(callback)

    def call_later(self, delay_s: float, callback: Callable[[], None]) -> None:
        self._loop.call_later(delay_s, self.run, callback)

    def add_reader(self, descriptor: int, callback: Callable[[], None]) -> None:
        """Run `callback` whenever `descriptor` is readable."""
        self._loop.add_reader(descriptor, self.run, callback)

    def run_in_executor(
        self, pool: Executor | None, job: Callable[[], T], done: Callable[[asyncio.Future[T]], None]
    ) -> None:
        """Run `job` in a thread, then `done` on the event loop."""
        future = self._loop.run_in_executor(pool, job)
        future.add_done_callback(lambda ended: self.run(lambda: done(ended)))


class ThreadWorker:
    """`Worker` with the threads of `pool`, or of the event loop's default executor."""

    def __init__(self, loop: MemberLoop, pool: Executor | None = None) -> None:
        self._loop = loop
        self._pool = pool

    def run(self, job: Callable[[], T], done: Callable[[T | None, Exception | None], None]) -> None:
        """Run `job` in a thread, then `done` on the event loop with its result or its error."""

        def finished(future: asyncio.Future[T]) -> None:
            error = future.exception()
            if error is None:
                done(future.result(), None)
            else:
                done(None, error if isinstance(error, Exception) else RuntimeError(repr(error)))

        self._loop.run_in_executor(self._pool, job, finished)
