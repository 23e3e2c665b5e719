"""Locks that are shared between processes and machines."""

from etcdpy.client.recipes.lock_queue import QueueEntry
from etcdpy.client.sync_async import AsyncResource, SyncResource, sync_or_async


class BaseLock(QueueEntry):
    """Base class of `Lock` and `AsyncLock`. A lock is held by a client, not by a thread or task.

    A lock is held only while its lease is held. Once the lock is lost, `check` raises an error. To make sure
    that a write fails if the lock has been lost, send it in a transaction guarded by `condition`.
    """

    @sync_or_async
    async def acquire(self, timeout: float | None = None) -> bool:
        """Acquire the lock. Return False if it does not become available within `timeout` seconds.

        Raises:
            LeaseNotFound, DeadlineExceeded: the lease was lost during the wait.
            NotHeld: the lock is already held or requested through this object, or with the same lease.
        """
        return await self._acquire(b"", timeout)

    @sync_or_async
    async def release(self) -> None:
        """Release the lock. Raises NotHeld if it was not acquired, or has been lost."""
        await self._release_held()

    async def _enter(self) -> None:
        await self._acquire(b"", None)


class Lock(BaseLock, SyncResource):
    """A lock that is held during a `with` block. If it was lost, leaving raises NotHeld."""


class AsyncLock(BaseLock, AsyncResource):
    """A lock that is held during an `async with` block. If it was lost, leaving raises NotHeld."""
