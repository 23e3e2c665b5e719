"""Delivers the changes of a view to iterators and callbacks, each at its own pace.

The view never waits for a reader. It keeps a bounded backlog for each reader. If the backlog overflows, the
view keeps only the snapshot that the reader saw last, and the reader gets the differences between that
snapshot and the current one.
"""

import asyncio
import inspect
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any, Final, Literal, Self

from etcdpy.client.arguments import checked_timeout
from etcdpy.client.errors import Closed
from etcdpy.client.sync_async import AsyncMixin, AsyncResource, SyncResource, run_sync, sync_or_async
from etcdpy.client.view.snapshot import Entry, Transition, ViewSnapshot, differences, snapshot_of
lazy from etcdpy.client.view.follower import Follower

# Maximum size of one reader's backlog: about 30,000 small changes.
BACKLOG_BYTES_MAX: Final = 16 << 20
_CHANGE_OVERHEAD_BYTES: Final = 500


@dataclass(slots=True)
class Change[T, K = bytes]:
    """A change to a single key in a view.

    Attributes:
        type: "invalid" means that the new value cannot be decoded. The key is then missing from the view,
            unless `keep_last_good` is set.
        value: the key's value in the view after the change, or None.
        previous: the key's value in the view before the change, or None.
        revision: the revision of the write. If a deletion was detected by comparing snapshots, this is the
            revision of the change set instead.
        error: for "invalid", the exception that `decode` raised.
    """

    type: Literal["put", "delete", "invalid"]
    key: K
    value: T | None
    previous: T | None
    revision: int
    error: Exception | None = None


@dataclass(slots=True)
class ChangeSet[T, K = bytes]:
    """All changes since the previous change set. It is iterable, and never splits a transaction.

    Attributes:
        changes: the changes, oldest first. After a reconnection or a backlog overflow, only the last change
            to each key is included.
        snapshot: the contents of the view after these changes.
    """

    changes: list[Change[T, K]]
    snapshot: ViewSnapshot[T, K]

    @property
    def revision(self) -> int:
        """The revision of `snapshot`. It can decrease if the cluster is restored from a backup."""
        return self.snapshot.revision

    def __iter__(self) -> Iterator[Change[T, K]]:
        return iter(self.changes)


class BaseChanges[T, K = bytes]:
    """Base class of `Changes` and `AsyncChanges`."""

    def __init__(self, follower: Follower, *, initial: bool) -> None:
        self._follower = follower
        self._is_closed = False
        with follower.lock:
            follower.check_open()
            self._seen: ViewSnapshot[T, K] = snapshot_of(0, {}) if initial else follower.snapshot
            self._backlog: list[Transition] | None = None if initial else []
            """The changes since `_seen`; None if they must be computed by comparing snapshots."""
            self._backlog_bytes = 0
            follower.readers.add(self)

    @sync_or_async
    async def next(self, timeout: float | None = None) -> ChangeSet[T, K]:
        """Wait for changes, and return all changes since the previous call.

        Raises:
            TimeoutError: nothing has changed within `timeout` seconds.
            Closed: this iterator, its view or its client is closed.
        """
        return await self._next(checked_timeout(timeout))

    @sync_or_async
    async def close(self) -> None:
        """Stop reporting changes."""
        self._close()

    async def _exit(self, error: BaseException | None) -> None:
        self._close()

    def _add(self, transitions: list[Transition] | None, size_bytes: int) -> None:
        """Append to the backlog; None stands for unknown changes. The follower's lock must be held."""
        self._backlog_bytes += size_bytes
        if transitions is None or self._backlog is None or self._backlog_bytes > BACKLOG_BYTES_MAX:
            self._backlog = None
        else:
            self._backlog += transitions

    async def _next(self, timeout: float | None) -> ChangeSet[T, K]:
        follower = self._follower
        follower.resume_if_forked()
        deadline = None if timeout is None else time.monotonic() + timeout
        while (found := self._take()) is None:
            follower.check_open()
            left = None if deadline is None else max(deadline - time.monotonic(), 0.0)
            if not await follower.changed.wait_for(self._is_ready, left):
                raise TimeoutError(f"no change of {follower.keys!r} in {timeout} s")
        return found

    async def _next_or_none(self) -> ChangeSet[T, K] | None:
        """Return the next change set, or None once the user has closed this iterator or its view."""
        try:
            return await self._next(None)
        except Closed:
            if self._is_closed or self._follower.is_closed_by_user:
                return None
            raise

    def _is_ready(self) -> bool:
        return self._backlog != [] or self._is_closed or self._follower.has_ended

    def _take(self) -> ChangeSet[T, K] | None:
        with self._follower.lock:
            if self._is_closed:
                raise Closed("the iterator of changes is closed")
            before = self._seen
            transitions = self._backlog
            after = self._follower.snapshot
            self._seen = after
            self._backlog = []
            self._backlog_bytes = 0
        if transitions is None:
            transitions = differences(before, after)
        return ChangeSet([_change(*transition) for transition in transitions], after) if transitions else None

    def _close(self) -> None:
        with self._follower.lock:
            self._is_closed = True
            self._backlog = []
            self._follower.readers.discard(self)
            self._follower.callbacks.pop(self, None)
            self._follower.changed.notify()

    async def _run_callback(self, callback: Callable[[ChangeSet[T, K]], object]) -> None:
        """Pass each change set to a callback, until this iterator or the view has ended."""
        problem = self._follower._caller.problems.reporter(f"a callback of {self._follower.keys!r}")
        while not self._follower.has_ended:
            try:
                found = await self._next(None)
            except Closed:
                break
            try:
                result = callback(found)
                if isinstance(self, AsyncMixin) and inspect.isawaitable(result):
                    await result
                problem.resolve()
            except (Exception, asyncio.CancelledError) as error:
                if isinstance(self, AsyncMixin) and (task := asyncio.current_task()) and task.cancelling():
                    raise
                problem.report(f"it has raised {type(error).__name__}", trace=error)
        problem.close()


class Changes[T, K = bytes](BaseChanges[T, K], SyncResource):
    """An iterator over a view's change sets. It ends when any thread closes the iterator or the view."""

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> ChangeSet[T, K]:
        found = run_sync(self._next_or_none())
        if found is None:
            raise StopIteration
        return found


class AsyncChanges[T, K = bytes](BaseChanges[T, K], AsyncResource):
    """An asynchronous iterator over a view's change sets. It ends when it or the view is closed."""

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> ChangeSet[T, K]:
        found = await self._next_or_none()
        if found is None:
            raise StopAsyncIteration
        return found


def backlog_bytes(transitions: list[Transition]) -> int:
    """Estimate the memory that these transitions occupy in a backlog."""
    old_bytes = sum(len(old.stored) for old, _, _ in transitions if old is not None)
    return old_bytes + _CHANGE_OVERHEAD_BYTES * len(transitions)


def _change(old: Entry | None, new: Entry | None, revision: int) -> Change[Any, Any]:
    previous = None if old is None else old.value
    if new is None:
        assert old is not None, "a transition has an entry on one side at least"
        return Change("delete", old.name, None, previous, revision)
    kind: Literal["put", "invalid"] = "put" if new.error is None else "invalid"
    return Change(kind, new.name, new.value, previous, revision, new.error)
