"""Threads that run store requests concurrently. They are daemons, so a hung request does not block exit."""

import queue
import threading
from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Final

from etcdpy.foundation import threads

# At 30 ms per request, this many concurrent reads fetch about 1,000 small files per second.
AHEAD_FILES_MAX: Final = 32
AHEAD_BYTES_MAX: Final = 64 << 20


class ReadAhead[T]:
    """Reads numbered files before they are needed. A read error is raised only if that file is requested.

    The threads are reused until `close`, because starting a thread waits for the OS scheduler, which is slow
    under load.

    Args:
        keys: the files that will probably be requested, in ascending order.
        size_of: returns how much memory the result for a key uses.
    """

    def __init__(
        self, read: Callable[[int], T], keys: Sequence[int], size_of: Callable[[int], int] = lambda _: 0
    ) -> None:
        self._read = read
        self._keys = keys
        self._size_of = size_of
        self._started: deque[tuple[int, int, Future[T]]] = deque()  # key, size and result
        self._started_bytes = 0
        self._next_position = 0
        self._threads = 0
        self._jobs: queue.SimpleQueue[tuple[int, Future[T]] | None] = queue.SimpleQueue()

    def get(self, key: int) -> T:
        """Return the result for a key, and start reading ahead from there."""
        started = self._started
        keys = self._keys
        while started and started[0][0] < key:
            self._take()
        self._next_position = max(self._next_position, bisect_left(keys, key))
        while len(started) < AHEAD_FILES_MAX and self._next_position < len(keys):
            if not self._start(keys[self._next_position]):
                break
            self._next_position += 1
        return self._take().result() if started and started[0][0] == key else self._read(key)

    def close(self) -> None:
        """Let the threads exit after their reads. This does not wait for them."""
        for _ in range(self._threads):
            self._jobs.put(None)

    def _take(self) -> Future[T]:
        _, size, future = self._started.popleft()
        self._started_bytes -= size
        return future

    def _start(self, key: int) -> bool:
        """Start reading a file. Return False if that would exceed the memory limit or no thread can run."""
        size = self._size_of(key)
        if self._started_bytes + size > AHEAD_BYTES_MAX:
            return False
        if self._threads <= len(self._started):
            with suppress(RuntimeError):  # out of threads or address space
                threading.Thread(target=self._work, name="backup-read", daemon=True).start()
                self._threads += 1
        if not self._threads:
            return False
        future: Future[T] = Future()
        self._started.append((key, size, future))
        self._started_bytes += size
        self._jobs.put((key, future))
        return True

    def _work(self) -> None:
        while (job := self._jobs.get()) is not None:
            threads.complete(job[1], partial(self._read, job[0]))
            del job  # an idle thread must not keep a result in memory


class Feeder:
    """Pushes pieces to a function that pulls from an iterator. The function runs in its own thread."""

    def __init__(self, consume: Callable[[Iterator[bytes]], object], name: str) -> None:
        self._pieces: queue.Queue[bytes] = queue.Queue(maxsize=2)
        self._is_cancelled = False
        self._outcome = threads.start(self._run, consume, name=name)

    def write(self, data: bytes) -> None:
        """Pass a piece to the function. Re-raises its exception."""
        with suppress(queue.ShutDown):  # the function has ended
            self._pieces.put(data)
            return
        self._outcome.result()

    def finish(self) -> None:
        """Signal the end of the input and wait for the function. Re-raises its exception."""
        self._pieces.shutdown()
        self._outcome.result()

    def close(self) -> None:
        """Cancel the function by raising EOFError from its input, and wait for it. Idempotent."""
        self._is_cancelled = True
        self._pieces.shutdown()
        self._outcome.exception()

    def _input(self) -> Iterator[bytes]:
        with suppress(queue.ShutDown):
            while True:
                yield self._pieces.get()
        if self._is_cancelled:
            raise EOFError("the input was cancelled")

    def _run(self, consume: Callable[[Iterator[bytes]], object]) -> None:
        try:
            consume(self._input())
        finally:
            self._pieces.shutdown(immediate=True)  # otherwise `write` would block on a full queue
