"""Coalesces watches on the same range, so that one cluster watch serves any number of clients.

Only watches with the same filters and the same `prev_kv` are coalesced. Previous values and unwanted events
can cost a member much more than what the client has asked for.

Each new client watch first gets its own cluster watch, created with the client's token, so that the cluster
checks the permission and the start revision. Once that watch catches up with another cluster watch on the
same range, the client switches to the shared watch and the original watch is cancelled.

A member ends a cluster watch when its user loses the permission, and knows nothing of the other clients. So a
watch is shared only within its *audience*: the clients of one user. If the member never checks a watch again,
all clients are one audience, and `account_polls` checks each of them.

A client leaves a shared watch if it reads too slowly or if the shared watch ends. It then starts over with
its own cluster watch, from the first revision that it has not received.

Before etcd 3.5.13, the answer to a progress request could overtake events, so it does not move that revision.
But a client that has got the answer would resume after it. So a compaction up to it does not end the watch.
"""

from collections.abc import Hashable, Iterable
from typing import NamedTuple

from etcdpy.client.errors import Closed, CompactedError, EtcdError
from etcdpy.commands.proxy.grpc.account_polls import AccountPolls
from etcdpy.commands.proxy.grpc.cluster_stream import UNCHECKED
from etcdpy.commands.proxy.grpc.watch_events import EncodedEvents
from etcdpy.proto import rpc_pb2 as pb
lazy from etcdpy.client.watch.stream import ReceivedBatch
lazy from etcdpy.commands.proxy.grpc.client_watches import ClientWatch
lazy from etcdpy.commands.proxy.grpc.namespace import Namespace


class Selection(NamedTuple):
    """The events that a watch selects. The keys include the namespace prefix."""

    key: bytes
    range_end: bytes
    prev_kv: bool
    filters: frozenset[pb.WatchCreateRequest.FilterType]


class ClusterWatch:
    """One watch on the cluster, and the client watches that receive its events.

    Attributes:
        selection: the events that the watch receives.
        audience: see `ClusterStream.audiences`; None until the cluster has created the watch.
        first: the client watch whose token and start revision the cluster has checked.
        stream: the watch stream that carries this watch.
        watchers: the client watches, as an ordered set.
        next_revision: the first revision not yet delivered; 0 until the cluster has created the watch.
    """

    def __init__(self, watches: JoinedWatches, first: ClientWatch) -> None:
        selection = first.selection
        self.selection = selection
        self.audience: Hashable = None
        self.first = first
        self.stream = first.choose_stream()
        self.watchers = {first: None}
        self.next_revision = 0
        self._watches = watches
        # Progress notifications are filtered per client. `fragment` only allows the stream to request
        # fragments after a response was too large; the proxy makes those for its clients itself.
        self._state = self.stream.follow(
            pb.WatchCreateRequest(
                key=selection.key,
                range_end=selection.range_end,
                start_revision=first.next_revision,
                prev_kv=selection.prev_kv,
                filters=selection.filters,
                progress_notify=True,
                fragment=True,
            ),
            self._advance,
        )

    @property
    def is_in_doubt(self) -> bool:
        """Whether a restore may have replaced the revisions that the watch has reached, or it has failed."""
        return self._state.error is not None or self.stream.is_in_doubt(self._state)

    def was_ahead(self, error: EtcdError) -> bool:
        """Return whether an error means that the cluster lacks the revisions that the watch has reached."""
        return isinstance(error, CompactedError) and 0 < error.compact_revision < self._state.next_revision

    def has_overtaken(self, compact_revision: int) -> bool:
        """Return whether the member had reported progress over the revisions that it now calls lost."""
        return self.stream.progress.get(self._state, 0) + 1 >= compact_revision

    def cancel(self) -> None:
        """Cancel the watch on the cluster."""
        self.stream.cancel(self._state)

    def request_progress(self, *, is_urgent: bool = True) -> None:
        """Request progress from the cluster until no client of this watch awaits it."""
        self.stream.queue_progress_request(self._mark_progress_due, is_urgent=is_urgent)

    def _mark_progress_due(self) -> bool:
        waiting = [watcher for watcher in self.watchers if watcher.awaits_progress]
        for watcher in waiting:
            watcher.progress_requested()
        return bool(waiting)

    def _advance(self) -> None:
        """Pass on to the clients what the cluster has sent."""
        try:
            self._deliver_all()
        except Exception:
            # The batch has left the queue. If the watch went on, some clients would miss its events.
            if self.watchers:
                self._watches.ended(self, EtcdError("the proxy has failed to deliver an event"))
            raise

    def _deliver_all(self) -> None:
        state = self._state
        audience = self.stream.audiences.get(state)
        if audience != self.audience and self.watchers:
            if list(self.watchers) != [self.first]:
                # The watch was created again, for example on another kind of member.
                self._watches.ended(self, EtcdError("the clients of a watch may be different users"))
                return
            self._watches.set_audience(self, audience)
        if not self.next_revision and state.header is not None:
            self.next_revision = state.start_revision
            for watcher in list(self.watchers):
                watcher.next_revision = self.next_revision
                watcher.created(state.header)
        while self.watchers and not self._watches.join(self) and state.is_ready:
            batch = self.stream.pop_batch(state)
            if batch is not None:
                self._deliver(batch)
            else:
                assert state.error is not None, "the watch was cancelled although it has clients"
                self._watches.ended(self, state.error)

    def _deliver(self, batch: ReceivedBatch) -> None:
        header = pb.ResponseHeader()
        header.MergeFrom(self._state.header or header)
        header.revision = batch.revision
        if not batch.events:
            for watcher in list(self.watchers):
                if batch.is_in_order:  # lets an idle watch start over after a compaction
                    watcher.next_revision = max(watcher.next_revision, batch.revision + 1)
                # The answer to another client's earlier request would be too old.
                if batch.is_in_order or watcher.is_progress_due:
                    watcher.progress(header, is_periodic=batch.is_in_order)
            return
        self.next_revision = batch.revision + 1
        events = EncodedEvents(header, batch.events, self._watches.namespace, len(self.watchers))
        self._watches.coalesced_events += len(self.watchers) - 1
        for watcher in list(self.watchers):
            if watcher.next_revision > batch.revision:
                continue
            if watcher.deliver(header, events):
                watcher.next_revision = self.next_revision
            else:
                self._watches.remove(watcher)


class JoinedWatches:
    """All watches of the proxy, coalesced by their selections and audiences.

    Attributes:
        coalesced_events: the number of cluster responses saved by coalescing.
    """

    def __init__(self, namespace: Namespace) -> None:
        self.namespace = namespace
        self._joinable: dict[tuple[Selection, Hashable], dict[ClusterWatch, None]] = {}
        self._by_watcher: dict[ClientWatch, ClusterWatch] = {}
        self.coalesced_events = 0
        self._unchecked_watches = 0
        self._polls = AccountPolls(self)

    @property
    def coalesced_watchers(self) -> int:
        """The number of cluster watches saved by coalescing."""
        return len(self._by_watcher) - sum(map(len, self._joinable.values()))

    @property
    def has_unchecked(self) -> bool:
        """Whether any watch is on a member that never checks its permission again."""
        return self._unchecked_watches > 0

    def unchecked_watchers(self) -> list[ClientWatch]:
        """Return the watchers on such members, and those whose member has not answered yet."""
        return [watcher for watcher, watch in self._by_watcher.items() if watch.audience in (UNCHECKED, None)]

    def add(self, watcher: ClientWatch) -> None:
        """Start delivering events to a watcher, from its `next_revision`."""
        watch = ClusterWatch(self, watcher)
        self._register(watch)
        self._by_watcher[watcher] = watch
        if watcher.awaits_progress:
            watch.request_progress()

    def remove(self, watcher: ClientWatch) -> None:
        """Stop delivering events to a watcher."""
        watch = self._by_watcher.pop(watcher, None)
        if watch is not None:
            del watch.watchers[watcher]
            if not watch.watchers:
                self._forget(watch)

    def refuse(self, watcher: ClientWatch, error: EtcdError) -> None:
        """End a watcher that has lost its permission, unless it has been removed."""
        if watcher in self._by_watcher:
            self.remove(watcher)
            watcher.ended(error)

    def set_audience(self, watch: ClusterWatch, audience: Hashable) -> None:
        """Record with which clients a cluster watch may be shared."""
        self._unregister(watch)
        watch.audience = audience
        self._register(watch)

    def join(self, watch: ClusterWatch) -> bool:
        """Merge `watch` into another cluster watch of the same selection and audience that is not ahead.

        Return whether such a watch was found.
        """
        # In a watch of a restored cluster, clients that are ahead would skip its writes without an error.
        if not watch.next_revision or watch.is_in_doubt:
            return False
        for other in self._joinable[watch.selection, watch.audience]:
            if (
                other is not watch
                and 0 < other.next_revision <= watch.next_revision
                and not other.is_in_doubt
            ):
                other.watchers.update(watch.watchers)
                self._by_watcher.update(dict.fromkeys(watch.watchers, other))
                self._forget(watch)
                self.request_progress(watcher for watcher in watch.watchers if watcher.awaits_progress)
                watch.watchers = {}
                return True
        return False

    def ended(self, watch: ClusterWatch, error: EtcdError) -> None:
        """Handle the end of a cluster watch.

        If the watch was shared, each client retries separately, because the error may affect only one client.
        That can be a client that has already left. But a restore affects all, and a retry would hide it.
        """
        compact_revision = error.compact_revision if isinstance(error, CompactedError) else 0
        has_overtaken = watch.has_overtaken(compact_revision)
        self._forget(watch)
        watchers = list(watch.watchers)
        watch.watchers = {}
        for watcher in watchers:
            del self._by_watcher[watcher]
        for watcher in watchers:
            is_compacted = watcher.next_revision < compact_revision
            if isinstance(error, Closed) or watch.was_ahead(error):
                watcher.ended(error)
            elif is_compacted and compact_revision <= watcher.reported_revision + 1 and not has_overtaken:
                watcher.next_revision = compact_revision
                self.add(watcher)
            elif is_compacted or watchers == [watch.first]:
                watcher.ended(error)
            else:
                self.add(watcher)

    def request_progress(self, watchers: Iterable[ClientWatch], *, is_urgent: bool = True) -> None:
        """Request a progress notification from the cluster for the given watchers."""
        for watcher in watchers:
            if watcher in self._by_watcher:
                self._by_watcher[watcher].request_progress(is_urgent=is_urgent)

    def _forget(self, watch: ClusterWatch) -> None:
        """Unregister a cluster watch and cancel it."""
        self._unregister(watch)
        watch.cancel()

    def _register(self, watch: ClusterWatch) -> None:
        self._joinable.setdefault((watch.selection, watch.audience), {})[watch] = None
        if watch.audience == UNCHECKED:
            self._unchecked_watches += 1
            self._polls.start(watch.stream.caller)

    def _unregister(self, watch: ClusterWatch) -> None:
        watches = self._joinable[watch.selection, watch.audience]
        del watches[watch]
        if not watches:
            del self._joinable[watch.selection, watch.audience]
        if watch.audience == UNCHECKED:
            self._unchecked_watches -= 1
