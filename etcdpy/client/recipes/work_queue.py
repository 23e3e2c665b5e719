"""Work queues. Items are delivered in order, and each is held by one worker at a time until it is done.

`queue_keys` describes the stored keys.
"""

import os
from collections.abc import Iterable
from dataclasses import replace
from functools import partial
from typing import Final

from etcdpy.client import op, rpcs
from etcdpy.client.bulk import read_keys
from etcdpy.client.errors import EtcdError, LeaseNotFound, NotSent
from etcdpy.client.keys import Key, as_bytes, prefix
from etcdpy.client.paging import read_pages
from etcdpy.client.recipes.queue_item import AsyncQueueItem, QueueItem
from etcdpy.client.recipes.queue_keys import QueueKeys, reads_of
from etcdpy.client.recipes.queue_retries import DeadLetter, RetryPolicy, decode_dead_letter
from etcdpy.client.recipes.unique_entry import recipe_prefix
from etcdpy.client.recipes.waiting_line import LineCalls, check_lease_arguments, is_temporary
from etcdpy.client.sync_async import AsyncMixin, SyncMixin, sync_or_async, sync_or_async_resource
lazy from etcdpy.client.lease import AsyncLease, Lease
lazy from etcdpy.client.results import KeyValue

# By default a server accepts 128 operations per transaction, and `put_many` needs a few for bookkeeping.
PUT_ITEMS_MAX: Final = 100
_PAGE_LETTERS: Final = 100


class BaseWorkQueue:
    """Base class of `WorkQueue` and `AsyncWorkQueue`. Threads or tasks can share one object."""

    def __init__(
        self,
        client: LineCalls,
        name: Key,
        ttl: int,
        lease: Lease | AsyncLease | None,
        retry_delay: float,
        max_deliveries: int | None,
    ) -> None:
        check_lease_arguments(ttl, lease)
        self._policy = RetryPolicy(retry_delay, max_deliveries)
        self._client = client
        self._name = name
        self._keys = QueueKeys(recipe_prefix(name, "queue"))
        self._ttl = ttl
        self._lease = lease
        self._spare_names: dict[int, list[bytes]] = {}
        """Reusable names of wait-queue keys, by process id. Reusing them leaves fewer tombstones."""

    @sync_or_async
    async def put(self, value: str | bytes) -> None:
        """Append an item to the queue. The request is retried if a member fails, but never applied twice.

        Raises:
            EtcdError: the item was not added. If the error has `maybe_applied` set, the outcome is unknown.
        """
        await self._put([as_bytes(value)])

    @sync_or_async
    async def put_many(self, values: Iterable[str | bytes]) -> None:
        """Append up to 100 items atomically, with the same guarantees as `put`."""
        if isinstance(values, str | bytes):
            raise TypeError("`values` is a collection of items; use `put` for a single one")
        items = [as_bytes(value) for value in values]
        if len(items) > PUT_ITEMS_MAX:
            raise ValueError(f"one transaction adds at most {PUT_ITEMS_MAX} items, not {len(items)}")
        if items:
            await self._put(items)

    @sync_or_async_resource(QueueItem, AsyncQueueItem)
    async def get(self, timeout: float | None = None) -> QueueItem | AsyncQueueItem:
        """Take the oldest available item, waiting if there is none. Workers are served in arrival order.

        The item stays in the queue until it is done. Use it in a `with` block, or call `done` or `release`.

        Raises:
            TimeoutError: no item was ready within `timeout` seconds. A delayed item does not count as ready.
            Closed: the client was closed.
            LeaseNotFound, DeadlineExceeded: the lease was lost during the wait.
            ResourceExhausted: the item exceeds `max_message_bytes`. This counts as a failed delivery.
        """
        cls: type[QueueItem | AsyncQueueItem] = AsyncQueueItem if isinstance(self, AsyncMixin) else QueueItem
        spare_names = self._spare_names.setdefault(os.getpid(), [])
        item = cls(self._client, self._keys, self._ttl, self._lease, spare_names, self._policy)
        if not await item._acquire(b"", timeout):
            raise TimeoutError(f"no item of the queue {self._name!r} in {timeout} s")
        return item

    @sync_or_async
    async def size(self) -> int:
        """Return the number of unfinished items. Held and delayed items count, but dead letters do not."""
        done = await self._client._run(
            self._keys.read_state(op.get(prefix(self._keys.items), count_only=True))
        )
        # Count the items of dead letters, because an operator may have deleted such an item itself.
        dead = [self._keys.items + id for id in self._keys.state_from(done).dead]
        _, found = await read_keys(self._client, dead, count_only=True)
        return reads_of(done)[-1].count - sum(result.count for result in found)

    @sync_or_async
    async def dead_letters(self) -> list[DeadLetter]:
        """Return the items that have reached `max_deliveries`, in the order in which they were added."""
        markers = await self._read_dead_in_slots()
        _, items = await read_keys(self._client, [self._keys.items + id for id in markers])
        letters = [
            replace(decode_dead_letter(id, marker.value), value=item.value or b"")
            for (id, marker), item in zip(markers.items(), items, strict=True)
        ]
        request = op.get(prefix(self._keys.dead), limit=_PAGE_LETTERS).request
        async for page in read_pages(partial(self._client._send, rpcs.RANGE), request, is_pinned=False):
            letters += [decode_dead_letter(kv.key.removeprefix(self._keys.dead), kv.value) for kv in page.kvs]
        return sorted(letters, key=lambda letter: letter.id)

    @sync_or_async
    async def retry_dead_letter(self, letter: DeadLetter | str) -> bool:
        """Move a dead letter back to the front of the queue. It keeps its id; its delivery count is reset.

        Args:
            letter: a dead letter or its id.

        Returns:
            False if the queue has no such dead letter, for example because another client has retried it.
        """
        id = _id_of(letter)
        if (found := (await self._client._run(op.get(self._keys.dead + id))).kv) is not None:
            txn = self._keys.revive(found, decode_dead_letter(id, found.value).value)
        elif (marker := (await self._read_dead_in_slots()).get(id)) is not None:
            txn = self._keys.revive_in_slot(id, marker)
        else:
            return False
        return (await self._client._run(txn)).succeeded

    @sync_or_async
    async def delete_dead_letter(self, letter: DeadLetter | str) -> bool:
        """Delete a dead letter, given as an object or an id. Return False if it does not exist."""
        id = _id_of(letter)
        if (await self._client._run(op.delete(self._keys.dead + id))).deleted:
            return True
        marker = (await self._read_dead_in_slots()).get(id)
        return (
            marker is not None and (await self._client._run(self._keys.delete_in_slot(id, marker))).succeeded
        )

    async def _read_dead_in_slots(self) -> dict[bytes, KeyValue]:
        return self._keys.state_from(await self._client._run(self._keys.read_state())).dead

    async def _put(self, values: list[bytes]) -> None:
        """Add items. If one member times out, retry on each of the other members.

        This does not use `Calls._retry`, because each error changes the next request and `maybe_applied`.
        """
        client = self._client
        token = os.urandom(8).hex().encode()
        attempts_left = len(client.endpoints) + 1
        txn = None
        maybe_applied = False
        while True:
            attempts_left -= 1
            try:
                if txn is None:
                    lease = await client._receipt_lease()
                    revision = (await client._run(op.get(self._keys.cursor))).header.revision
                    txn = self._keys.add(values, revision, token, lease)
                await client._send(rpcs.TXN, txn.request, repeatable=True, writes=True)
            except EtcdError as error:
                maybe_applied = txn is not None and (maybe_applied or error.maybe_applied)
                error.maybe_applied = maybe_applied
                if isinstance(error, LeaseNotFound):
                    client._lease_stream.receipts.usable_until = 0.0
                    # Earlier receipts expired with the lease, so a retry could add duplicates.
                    txn = None
                    can_repeat = not maybe_applied
                else:
                    can_repeat = is_temporary(error) and not isinstance(error, NotSent)
                if not (can_repeat and attempts_left):
                    raise
            else:
                return


def _id_of(letter: object) -> bytes:
    id = letter.id if isinstance(letter, DeadLetter) else letter
    if not isinstance(id, str):
        raise TypeError(f"`letter` is a `DeadLetter` or its id as str, not {type(letter).__name__}")
    return id.encode()


class WorkQueue(BaseWorkQueue, SyncMixin):
    """A queue whose items are delivered at least once."""


class AsyncWorkQueue(BaseWorkQueue, AsyncMixin):
    """A queue whose items are delivered at least once, for asyncio."""
