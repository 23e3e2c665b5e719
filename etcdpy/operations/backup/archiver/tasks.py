"""Runs coroutines that await a member's callbacks. asyncio is not used, because the simulator lacks it."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Generator

    from etcdpy.server.member import Member
    from etcdpy.server.platform import Worker

T = TypeVar("T")


class Callback(Generic[T]):
    """An awaitable operation. `start` receives a callback, which takes the result and the error."""

    def __init__(self, start: Callable[[Callable[[T | None, Exception | None], None]], object]) -> None:
        self.start = start

    def __await__(self) -> Generator[Callback[T], Any, T]:
        return cast("T", (yield self))


def in_thread(worker: Worker, job: Callable[[], T]) -> Callback[T]:
    """Return an awaitable that runs a blocking job."""
    return Callback(lambda done: worker.run(job, done))


class Guard:
    """Runs the archiver's work on the event loop, and skips all work after an unexpected error.

    Args:
        on_error: called with that error.
    """

    def __init__(self, on_error: Callable[[Exception], None]) -> None:
        self._on_error = on_error
        self.error: Exception | None = None

    def run(self, work: Callable[[], None]) -> None:
        if self.error is None:
            try:
                work()
            except Exception as error:  # noqa: BLE001 - a backup must not end the member
                self.error = error
                self._on_error(error)


class Task:
    """Runs one coroutine at a time. The coroutine is not resumed after the member has stopped."""

    def __init__(self, member: Member, guard: Guard) -> None:
        self._member = member
        self._guard = guard
        self._coroutine: Coroutine[Callback[Any], Any, None] | None = None

    @property
    def is_running(self) -> bool:
        return self._coroutine is not None

    def start(self, coroutine: Coroutine[Any, Any, None]) -> None:
        assert self._coroutine is None, "the task is running"
        self._coroutine = coroutine
        self._resume(None, None)

    def _resume(self, result: object, error: Exception | None) -> None:
        self._guard.run(partial(self._step, result, error))

    def _step(self, result: object, error: Exception | None) -> None:
        coroutine = self._coroutine
        assert coroutine is not None, "a callback was called twice"
        if self._member.is_stopped:
            coroutine.close()
            return
        try:
            awaited = coroutine.send(result) if error is None else coroutine.throw(error)
        except StopIteration:
            self._coroutine = None
        else:
            awaited.start(self._resume)
