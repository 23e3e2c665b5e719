"""Threads that overlap the requests to a store. They are daemons, so a request that hangs delays no exit."""

from __future__ import annotations

import queue
import threading
from bisect import bisect_left
from concurrent.futures import Future
from typing import TYPE_CHECKING, Final, Generic, TypeVar

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

T = TypeVar("T")

# With 30 ms for a request, this reads a thousand small files in a second.
AHEAD_FILES_MAX: Final = 32
AHEAD_BYTES_MAX: Final = 64 << 20


class ReadAhead(Generic[T]):
    """Reads numbered files before they are needed. An error is raised only if its file is requested.

    Args:
        keys: the files that will probably be requested, in ascending order.
        size_of: returns the memory that the result for a key takes.
    """

    def __init__(
        self, read: Callable[[int], T], keys: Sequence[int], size_of: Callable[[int], int] = lambda _: 0
    ) -> None:
        self._read = read
        self._keys = keys
        self._size_of = size_of
        self._started: dict[int, Future[T]] = {}

    def get(self, key: int) -> T:
        """Return the result for a key, and begin to read the following ones."""
        position, size, wanted = bisect_left(self._keys, key), 0, {}
        for one in self._keys[position : position + AHEAD_FILES_MAX]:
            size += self._size_of(one)
            if size > AHEAD_BYTES_MAX:
                break
            wanted[one] = self._started.get(one) or self._start(one)
        self._started = wanted
        return wanted.pop(key).result() if key in wanted else self._read(key)

    def _start(self, key: int) -> Future[T]:
        future: Future[T] = Future()

        def run() -> None:
            try:
                future.set_result(self._read(key))
            except BaseException as error:  # noqa: BLE001 - raised in the thread that needs the result
                future.set_exception(error)

        try:
            threading.Thread(target=run, name="backup-read", daemon=True).start()
        except RuntimeError:  # the limit of threads or of address space
            run()
        return future


class Feeder:
    """Passes pieces to a function that pulls its input, and that therefore runs in a thread of its own."""

    def __init__(self, consume: Callable[[Iterator[bytes]], object], name: str) -> None:
        self._pieces: queue.Queue[bytes | None] = queue.Queue(maxsize=2)
        self._error: BaseException | None = None
        self._is_cancelled = self._is_ended = False
        self._worker = threading.Thread(target=self._run, args=(consume,), name=name, daemon=True)
        self._worker.start()

    def write(self, data: bytes) -> None:
        if self._error is not None:
            raise self._error
        self._pieces.put(data)

    def finish(self) -> None:
        """End the input and wait for the function. Raises its error."""
        self._join()
        if self._error is not None:
            raise self._error

    def close(self) -> None:
        """Make the input of an unfinished function raise EOFError, and wait for it. May be called again."""
        self._is_cancelled = True
        self._join()

    def _join(self) -> None:
        if self._worker.is_alive():
            self._pieces.put(None)
            self._worker.join()

    def _input(self) -> Iterator[bytes]:
        yield from iter(self._pieces.get, None)
        self._is_ended = True
        if self._is_cancelled:
            raise EOFError("the input was cancelled")

    def _run(self, consume: Callable[[Iterator[bytes]], object]) -> None:
        try:
            consume(self._input())
        except BaseException as error:  # noqa: BLE001 - raised in the writing thread
            self._error = error
        while not self._is_ended:  # the writing thread must not wait for room in the queue
            self._is_ended = self._pieces.get() is None
