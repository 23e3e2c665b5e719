"""Leader election: at most one candidate leads at a time, and any client can observe the leader."""

from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import aclosing, suppress
from dataclasses import replace

from etcdpy.client import op
from etcdpy.client.errors import CompactedError, EtcdError, NotHeld
from etcdpy.client.keys import as_bytes, prefix
from etcdpy.client.recipes import waiting_line
from etcdpy.client.recipes.lock_queue import QueueEntry
from etcdpy.client.sync_async import AsyncResource, SyncResource, sync_or_async, sync_or_async_iterator
lazy from etcdpy.client.results import Event, Header, KeyValue
lazy from etcdpy.client.watch import BaseWatch


class BaseElection(QueueEntry):
    """Base class of `Election` and `AsyncElection`."""

    @sync_or_async
    async def campaign(self, value: str | bytes, timeout: float | None = None) -> bool:
        """Wait until this client is the leader. After `timeout` seconds, withdraw and return False.

        Args:
            value: published to other clients while this client is the leader, for example its address.

        Raises:
            LeaseNotFound, DeadlineExceeded: the lease was lost during the wait.
            NotHeld: this object is already a candidate, or its key was deleted during the wait.
        """
        return await self._acquire(as_bytes(value), timeout)

    @sync_or_async
    async def proclaim(self, value: str | bytes) -> None:
        """Publish a new value as the leader. Raises NotHeld if this client is not the leader."""
        claim = self._held_claim()
        assert claim.lease is not None
        put = op.put(claim.key, value, lease=claim.lease.id)
        if not (await self._client._run(op.txn(self.condition, put))).succeeded:
            claim.is_owner = False
            self._was_lost = True
            raise NotHeld(f"the key {claim.key!r} is gone")

    @sync_or_async
    async def resign(self) -> None:
        """Give up the leadership, if this client has it. A running `campaign` raises NotHeld.

        Raises:
            EtcdError: the cluster could not be reached. The leadership lasts at most as long as its lease.
        """
        await self._release()

    @sync_or_async
    async def leader(self) -> KeyValue | None:
        """Return the leader's key and value, or None if there is no leader."""
        return (await self._client._run(op.get(prefix(self._prefix), sort_by="create", limit=1))).kv

    @sync_or_async_iterator
    async def observe(self) -> AsyncIterator[KeyValue]:
        """Yield the current leader, then yield again whenever the leader changes or proclaims a value.

        A leader is skipped if its successor took over in the same revision.
        """
        async with aclosing(self._observe()) as leaders:
            async for _, leader in leaders:
                yield leader

    async def _observe(self) -> AsyncGenerator[tuple[Header, KeyValue]]:
        """Yield each leader together with a header that holds the revision at which it was observed."""
        last_revision = 0
        while True:
            found = await self._client._run(op.get(prefix(self._prefix)))
            candidates = {kv.key: kv for kv in found.kvs}
            header = found.header
            pending: deque[Event] = deque()
            watch = await self._client._watch(prefix(self._prefix), start_revision=header.revision + 1)
            try:
                while True:
                    leader = min(candidates.values(), key=lambda kv: kv.create_revision, default=None)
                    if leader is not None and leader.mod_revision != last_revision:
                        last_revision = leader.mod_revision
                        yield header, leader
                    while not pending:
                        pending.extend(await self._next_events(watch, candidates))
                    header = replace(header, revision=pending[0].revision)
                    _apply_revision(pending, candidates)
            except CompactedError, TimeoutError:
                continue  # read the candidates again
            finally:
                watch._cancel()

    async def _next_events(self, watch: BaseWatch, candidates: dict[bytes, KeyValue]) -> Sequence[Event]:
        """Wait for events. Raise TimeoutError if the watch has missed some, as behind etcd's gRPC proxy."""
        is_behind = False
        while True:
            try:
                return (await watch._next_batch(waiting_line.RECHECK_S)).events
            except TimeoutError:
                if is_behind:  # until now, the events could have been on their way
                    raise
            with suppress(EtcdError):  # the watch outlasts an outage, and reports any other error itself
                found = await self._client._run(op.get(prefix(self._prefix), keys_only=True))
                known = {(kv.key, kv.mod_revision) for kv in candidates.values()}
                is_behind = {(kv.key, kv.mod_revision) for kv in found.kvs} != known


def _apply_revision(events: deque[Event], candidates: dict[bytes, KeyValue]) -> None:
    """Pop all events of the oldest revision and apply them to `candidates`."""
    revision = events[0].revision
    while events and events[0].revision == revision:
        event = events.popleft()
        if event.type == "delete":
            candidates.pop(event.key, None)
        else:
            candidates[event.key] = event.kv


class Election(BaseElection, SyncResource):
    """An election. Leaving its `with` block resigns, and raises NotHeld if the leadership was lost."""


class AsyncElection(BaseElection, AsyncResource):
    """An election. Leaving its `async with` block resigns, and raises NotHeld if the leadership was lost."""
