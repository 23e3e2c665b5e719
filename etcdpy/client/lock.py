"""Locks that are shared between processes and machines."""

from __future__ import annotations

from typing import TYPE_CHECKING

from etcdpy.client.lock_queue import QueueEntry
from etcdpy.client.sync_async import AsyncMixin, SyncMixin, run_sync, sync_or_async

if TYPE_CHECKING:
    from types import TracebackType
    from typing import Self


class BaseLock(QueueEntry):
    """Common part of `Lock` and `AsyncLock`. A lock is held by one client, not by one thread or task.

    A lock is held only while its lease is held; otherwise `check` raises an error. A write that must not
    happen after the loss needs `condition` among the conditions of its transaction.
    """

    @sync_or_async
    async def acquire(self, timeout: float | None = None) -> bool:
        """Wait until this client holds the lock. Return False if it does not within `timeout` seconds.

        Raises:
            LeaseNotFound, DeadlineExceeded: the lease was lost while waiting.
            NotHeld: this object, or its lease, holds or awaits the lock already.
        """
        return await self._acquire(b"", timeout)

    @sync_or_async
    async def release(self) -> None:
        """Release the lock. Raises NotHeld."""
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
