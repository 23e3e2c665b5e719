"""Locks that are shared between processes and machines."""

from __future__ import annotations

from typing import TYPE_CHECKING

from etcdpy.client.recipes.lock_queue import QueueEntry
from etcdpy.client.sync_async import AsyncMixin, SyncMixin, run_sync, sync_or_async

if TYPE_CHECKING:
    from types import TracebackType
    from typing import Self


class BaseLock(QueueEntry):
    """Base class of `Lock` and `AsyncLock`. A lock is held by a client, not by a thread or task.

    A lock is held only while its lease is held. Once the lock is lost, `check` raises an error. To prevent a
    write after such a loss, add `condition` to the write's transaction.
    """

    @sync_or_async
    async def acquire(self, timeout: float | None = None) -> bool:
        """Acquire the lock. Return False if it does not become available within `timeout` seconds.

        Raises:
            LeaseNotFound, DeadlineExceeded: the lease was lost while waiting.
            NotHeld: this object, or its lease, already holds the lock or is waiting for it.
        """
        return await self._acquire(b"", timeout)

    @sync_or_async
    async def release(self) -> None:
        """Release the lock. Raises NotHeld if it was not acquired."""
        await self._withdraw(self._owned_claim() or self._held_claim())


class Lock(BaseLock, SyncMixin):
    """A lock that is held for the duration of a `with` block."""

    def __enter__(self) -> Self:
        run_sync(self._acquire(b"", None))
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        run_sync(self._release())


class AsyncLock(BaseLock, AsyncMixin):
    """A lock that is held for the duration of an `async with` block."""

    async def __aenter__(self) -> Self:
        await self._acquire(b"", None)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._release()
