"""Coalesces watches on the same range, so that one cluster watch serves any number of clients.

Each new client watch first gets its own cluster watch, created with the client's token, so that the cluster
checks the permission and the start revision. Once that watch catches up with another cluster watch on the
same range, the client switches to the shared watch and the original watch is cancelled.

A client leaves a shared watch if it reads too slowly or if the shared watch ends. It then starts over with
its own cluster watch, from the first revision that it has not received.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Protocol

from etcdpy.client.errors import Closed
from etcdpy.client.watch.stream import Stage
from etcdpy.proto import rpc_pb2 as pb

if TYPE_CHECKING:
    from collections.abc import Iterable

    from etcdpy.client.errors import EtcdError
    from etcdpy.client.watch.stream import ReceivedBatch, WatchStream
    from etcdpy.commands.proxy.grpc.namespace import Namespace
    from etcdpy.proto import kv_pb2 as kv

    # A key range as (key, range_end).
    Range = tuple[bytes, bytes]


class Watcher(Protocol):
    """The interface of a client's watch, as used by `JoinedWatches`.

    Attributes:
        keys: the watched range, including the namespace prefix.
        stream: the watch stream to the cluster that carries the client's token.
        next_revision: the first revision that the client has not received; 0 to start from now.
    """

    keys: Range
    stream: WatchStream
    next_revision: int

    def created(self, header: pb.ResponseHeader) -> None:
        """Called when the cluster has created the watch."""

    def deliver(self, header: pb.ResponseHeader, events: EncodedEvents) -> bool:
        """Send events to the client. Return False if the client is too slow to stay on the shared watch."""
        ...

    def progress(self, header: pb.ResponseHeader) -> None:
        """Called when all events up to the header's revision have been delivered."""

    def ended(self, error: EtcdError) -> None:
        """Called when the cluster has rejected or ended the watch."""


class EncodedEvents:
    """The events of one response from the cluster, encoded once and shared by all clients."""

    def __init__(self, events: list[kv.Event], namespace: Namespace) -> None:
        self._events = events
        self._namespace = namespace
        self._encoded: dict[tuple[int, bool, frozenset[int]], list[bytes]] = {}

    def fields(self, from_revision: int, *, prev_kv: bool, unwanted: frozenset[int]) -> list[bytes]:
        """Return the encoded WatchResponse events from `from_revision` onward, excluding `unwanted` types."""
        kind = (max(from_revision, self._events[0].kv.mod_revision), prev_kv, unwanted)
        found = self._encoded.get(kind)
        if found is None:
            found = self._encoded[kind] = [
                self._encode(event, prev_kv=prev_kv)
                for event in self._events
                if event.kv.mod_revision >= from_revision and event.type not in unwanted
            ]
        return found

    def _encode(self, event: kv.Event, *, prev_kv: bool) -> bytes:
        response = pb.WatchResponse(events=[event])
        if not prev_kv:
            response.events[0].ClearField("prev_kv")
        self._namespace.leave(response)
        return response.SerializeToString()


class ClusterWatch:
    """One watch on the cluster, and the client watches that receive its events.

    Attributes:
        keys: the watched range.
        stream: the watch stream that carries this watch.
        watchers: the client watches, as an ordered set.
        next_revision: the first revision not yet delivered; 0 until the cluster has created the watch.
    """

    def __init__(self, watches: JoinedWatches, first: Watcher) -> None:
        self.keys = first.keys
        self.stream = first.stream
        self.watchers = {first: None}
        self.next_revision = 0
        self._watches = watches
        key, range_end = first.keys
        # Always request previous values and progress notifications; they are filtered per client.
        self._state = first.stream.add(
            pb.WatchCreateRequest(
                key=key,
                range_end=range_end,
                start_revision=first.next_revision,
                prev_kv=True,
                progress_notify=True,
                fragment=True,
            )
        )

    def cancel(self) -> None:
        """Cancel the watch on the cluster."""
        self.stream.cancel(self._state)

    async def run(self) -> None:
        """Deliver events until no client is left."""
        state = self._state
        await state.changed.wait_for(lambda: state.was_created or state.stage is Stage.ENDED, None)
        if state.header is not None:
            self.next_revision = state.start_revision
            for watcher in list(self.watchers):
                watcher.next_revision = self.next_revision
                watcher.created(state.header)
        while self.watchers and not self._watches.join(self):
            await state.changed.wait_for(lambda: state.is_ready, None)
            batch = self.stream.pop_batch(state)
            if batch is not None:
                self._deliver(batch)
            elif self.watchers:
                assert state.error is not None, "the watch was cancelled although it has clients"
                self._watches.ended(self, state.error)

    def _deliver(self, batch: ReceivedBatch) -> None:
        header = pb.ResponseHeader()
        header.MergeFrom(self._state.header or header)
        header.revision = batch.revision
        if not batch.events:
            for watcher in list(self.watchers):
                watcher.progress(header)
            return
        self.next_revision = batch.revision + 1
        events = EncodedEvents(batch.events, self._watches.namespace)
        self._watches.coalesced_events += len(self.watchers) - 1
        for watcher in list(self.watchers):
            if watcher.next_revision > batch.revision:
                continue
            if watcher.deliver(header, events):
                watcher.next_revision = self.next_revision
            else:
                self._watches.remove(watcher)


class JoinedWatches:
    """All watches of the proxy, coalesced by key range.

    Attributes:
        coalesced_events: the number of cluster responses saved by coalescing.
    """

    def __init__(self, namespace: Namespace) -> None:
        self.namespace = namespace
        self._by_range: dict[Range, dict[ClusterWatch, None]] = {}
        self._by_watcher: dict[Watcher, ClusterWatch] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self.coalesced_events = 0

    @property
    def coalesced_watchers(self) -> int:
        """The number of cluster watches saved by coalescing."""
        return len(self._by_watcher) - sum(map(len, self._by_range.values()))

    def add(self, watcher: Watcher) -> None:
        """Start delivering events to a watcher, from its `next_revision`."""
        watch = ClusterWatch(self, watcher)
        self._by_range.setdefault(watcher.keys, {})[watch] = None
        self._by_watcher[watcher] = watch
        task = asyncio.get_running_loop().create_task(watch.run())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def remove(self, watcher: Watcher) -> None:
        """Stop delivering events to a watcher."""
        watch = self._by_watcher.pop(watcher, None)
        if watch is not None:
            del watch.watchers[watcher]
            if not watch.watchers:
                self._forget(watch)

    def join(self, watch: ClusterWatch) -> bool:
        """Merge `watch` into another cluster watch on the same range that is not ahead of it.

        Return whether such a watch was found.
        """
        if not watch.next_revision:
            return False
        for other in self._by_range[watch.keys]:
            if other is not watch and 0 < other.next_revision <= watch.next_revision:
                other.watchers.update(watch.watchers)
                self._by_watcher.update(dict.fromkeys(watch.watchers, other))
                self._forget(watch)
                return True
        return False

    def ended(self, watch: ClusterWatch, error: EtcdError) -> None:
        """Handle the end of a cluster watch.

        If the watch was shared, each client retries separately, because the error may affect only one client.
        """
        self._forget(watch)
        watchers, watch.watchers = watch.watchers, {}
        for watcher in watchers:
            del self._by_watcher[watcher]
            if len(watchers) == 1 or isinstance(error, Closed):
                watcher.ended(error)
            else:
                self.add(watcher)

    def request_progress(self, watchers: Iterable[Watcher]) -> None:
        """Request a progress notification from the cluster for the given watchers."""
        for stream in {self._by_watcher[one].stream for one in watchers if one in self._by_watcher}:
            stream.request_progress()

    def _forget(self, watch: ClusterWatch) -> None:
        """Unregister a cluster watch and cancel it."""
        watches = self._by_range[watch.keys]
        del watches[watch]
        if not watches:
            del self._by_range[watch.keys]
        watch.cancel()
