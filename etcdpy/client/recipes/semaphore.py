"""Semaphores: locks that a limited number of clients can hold at the same time.

Each client stores its limit in its wait-queue key. A client respects its own limit and the limits in all
older keys, so the number of holders never exceeds any holder's limit.
"""

from typing import Final

from etcdpy.client.recipes.unique_entry import UniqueEntry, recipe_prefix
from etcdpy.client.sync_async import AsyncResource, SyncResource, sync_or_async
lazy from etcdpy.client.keys import Key
lazy from etcdpy.client.lease import AsyncLease, Lease
lazy from etcdpy.client.recipes.waiting_line import LineCalls
lazy from etcdpy.client.results import KeyValue

# Twice the limit must fit into the 64-bit `limit` field of a Range request.
_LIMIT_MAX: Final = 2**62


class BaseSemaphore(UniqueEntry):
    """Base class of `Semaphore` and `AsyncSemaphore`. One object holds at most one permit.

    A permit is held only while its lease is held. Once the permit is lost, `check` raises an error. To make
    sure that a write fails if the permit has been lost, send it in a transaction guarded by `condition`.
    """

    def __init__(
        self, client: LineCalls, name: Key, limit: int, ttl: int, lease: Lease | AsyncLease | None
    ) -> None:
        if type(limit) is bool or not hasattr(limit, "__index__"):
            raise TypeError(f"`limit` is a whole number of holders, not {limit!r}")
        if not 1 <= limit <= _LIMIT_MAX:
            raise ValueError(f"`limit` is a number of holders from 1 to 2**62, not {limit}")
        super().__init__(client, recipe_prefix(name, "semaphore"), ttl, lease)
        self._limit = limit

    @sync_or_async
    async def acquire(self, timeout: float | None = None) -> bool:
        """Acquire a permit. Return False if none becomes available within `timeout` seconds.

        Raises:
            LeaseNotFound, DeadlineExceeded: the lease was lost during the wait.
            NotHeld: this object already holds a permit or is waiting for one.
        """
        return await self._acquire_permit(timeout)

    @sync_or_async
    async def release(self) -> None:
        """Release the permit. Raises NotHeld if none was acquired, or if it has been lost."""
        await self._release_held()

    async def _enter(self) -> None:
        await self._acquire_permit(None)

    async def _acquire_permit(self, timeout: float | None) -> bool:
        return await self._acquire(b"%d" % self._limit, timeout)

    def _limit_of(self, other: KeyValue) -> int:
        return int(other.value) if other.value.isdigit() else self._limit


class Semaphore(BaseSemaphore, SyncResource):
    """A semaphore. A `with` block holds one permit. If that was lost, leaving raises NotHeld."""


class AsyncSemaphore(BaseSemaphore, AsyncResource):
    """A semaphore. An `async with` block holds one permit. If that was lost, leaving raises NotHeld."""
