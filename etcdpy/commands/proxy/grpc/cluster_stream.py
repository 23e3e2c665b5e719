"""A watch stream to the cluster, which carries the watches of all clients with the same token."""

import asyncio
import contextlib
import sys
from collections.abc import Callable, Hashable
from operator import attrgetter
from typing import Final

import grpc

from etcdpy.api.rpc.services import watch_starts
from etcdpy.api.rpc.services.watch_packs import decode_user_label, unpack
from etcdpy.client import rpcs
from etcdpy.client.errors import TEXT_COMPACTED, CompactedError, EtcdError
from etcdpy.client.keys import FIRST_KEY
from etcdpy.client.watch.stream import ReceivedBatch, Stage, WatchState, WatchStream
from etcdpy.proto import rpc_pb2 as pb
lazy from etcdpy.client.transport.caller import Caller
lazy from etcdpy.commands.proxy.grpc.rounds import Rounds

# A member does not answer a progress request while a watch lags. After this time, the proxy checks for that.
PROGRESS_WAIT_S: Final = 0.25
# The pause before a progress request is repeated.
REPEAT_PAUSE_S: Final = 0.05
# A member cancels a watch of a compacted revision at once, unless it has not applied that compaction yet.
COMPACTED_WAIT_S: Final = 5.0
# With this many unanswered progress requests, a stream takes no new watches.
UNANSWERED_MAX: Final = 8
# A member always answers this request, with a refusal that has a header. It needs no permission.
EMPTY_WATCH: Final = pb.WatchCreateRequest(key=b"b", range_end=b"a")
# The audience of a watch whose member never checks its permission again.
UNCHECKED: Final = "unchecked"


class ClusterStream(WatchStream):
    """A `WatchStream` that combines the progress requests of many clients.

    A progress response does not say which request it answers, and the answer to an earlier request would be
    too old for a later one. So one request is in flight, and all that arrive meanwhile share the next.

    A response says nothing about a watch that was created after its request. It can still arrive between that
    watch's creation and its events, because etcd's `created` responses overtake events and progress. Nor can
    a late response be told from a dropped request. But the nth response answers the nth request or a later
    one. So a watch that was created after n requests ignores the first n responses.

    A member answers no progress request on a stream until the start revisions of all its watches exist. One
    client's watch from the next revision would block all others. So a watch whose start may be in the future
    is created without one, and `WatchStream` drops its earlier events. If the member turns out to have that
    revision already, the watch is created again from there. The member cannot see that such a watch starts
    far ahead, so this class applies the rule of `watch_starts` itself.

    Args:
        tokens: the clients' tokens, which `caller` sends.
        rounds: runs the callbacks of the watches.
        note_header: is called with the header of each response.
        may_be_future: returns whether a watch may have to wait for this start revision.

    Attributes:
        audiences: for each created watch, a value that is equal for all clients that may share it.
        progress: for each watch, the last progress response since it was last created.
    """

    def __init__(
        self,
        caller: Caller,
        tokens: Hashable,
        rounds: Rounds,
        note_header: Callable[[pb.ResponseHeader], None],
        may_be_future: Callable[[int], bool],
    ) -> None:
        # Batches never pile up here, because a slow client leaves its cluster watch. Pausing after one large
        # revision would only create the watch again, with a token that may have expired.
        super().__init__(caller, buffered_events_max=sys.maxsize)
        self._tokens = tokens
        self.audiences: dict[WatchState, Hashable] = {}
        self.progress: dict[WatchState, int] = {}
        self._rounds = rounds
        self._callbacks: dict[WatchState, Callable[[], None]] = {}
        self._note_header = note_header
        self._may_be_future = may_be_future
        self._started_early: set[WatchState] = set()
        """The watches that were created without their start revision."""
        self._far_ahead: set[WatchState] = set()
        """The watches that start far ahead of their member, until it is known whether that only lags."""
        self._askers: dict[Callable[[], bool], None] = {}
        self._is_requesting = False
        self._asked = asyncio.Event()
        self._answered = asyncio.Event()

    @property
    def takes_watches(self) -> bool:
        """Whether new watches should use this stream. Each dropped request delays their first progress."""
        return self._requests - self._responses < UNANSWERED_MAX

    def is_in_doubt(self, watch: WatchState) -> bool:
        """Return whether a watch is being checked, because a restore may have replaced its revisions."""
        return watch in self._ahead or watch in self._far_ahead

    def follow(self, request: pb.WatchCreateRequest, on_change: Callable[[], None]) -> WatchState:
        """Create a watch. `on_change` is called in the round after its creation, a batch, or its end."""
        watch = self.add(request)
        self._callbacks[watch] = on_change
        return watch

    def queue_progress_request(self, asker: Callable[[], bool], *, is_urgent: bool = True) -> None:
        """Request progress as soon as no earlier request is in flight.

        `asker` is called before each request, and returns whether it still needs one. A member drops a
        request if any watch of the stream lags, so the request is repeated until then. Only an urgent
        request ends the pause before a repetition.
        """
        self._askers[asker] = None
        if is_urgent:
            self._asked.set()
        if not self._is_requesting:
            self._is_requesting = True
            self.caller.transport.run_in_background(self._send_progress_requests(), "progress")

    async def _send_progress_requests(self) -> None:
        while askers := [asker for asker in self._askers if asker()]:
            self._askers = dict.fromkeys(askers)
            self._asked.clear()
            self._answered.clear()
            self.request_progress()
            try:
                await asyncio.wait_for(self._answered.wait(), PROGRESS_WAIT_S)
            except TimeoutError:
                await self._wait_for_member()
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._asked.wait(), REPEAT_PAUSE_S)
        self._askers.clear()
        self._is_requesting = False

    async def _wait_for_member(self) -> None:
        """Wait until the member has read all requests, so that a slow member gets no further ones."""
        if self.is_needed() and not self.caller.is_closed:
            watch = self.add(EMPTY_WATCH)
            await watch.changed.wait_for(lambda: watch.stage is Stage.ENDED, None)

    def on_response(self, response: pb.WatchResponse) -> None:
        responses = unpack(response)
        self._note_header(max(responses, key=attrgetter("header.revision")).header)
        for unpacked in responses:
            super().on_response(unpacked)
        self._rounds.count_waiting(response)

    def _notify(self, watch: WatchState) -> None:
        callback = self._callbacks.get(watch)
        if callback is None:
            super()._notify(watch)
        else:
            self._rounds.add(callback)

    def _deliver(self, watch: WatchState, batch: ReceivedBatch) -> None:
        if batch.events and watch.batches and watch.batches[-1].events:
            earlier = watch.batches[-1]
            earlier.revision = batch.revision
            earlier.events += batch.events
            watch.buffered_events += len(batch.events)
        else:
            super()._deliver(watch, batch)

    def _send_creation(self, watch: WatchState) -> None:
        self.progress.pop(watch, None)
        super()._send_creation(watch)

    def _choose_start(self, watch: WatchState) -> int:
        if self._may_be_future(watch.next_revision):
            self._started_early.add(watch)
            return 0
        self._started_early.discard(watch)
        return watch.next_revision

    def _match_creation(self, response: pb.WatchResponse) -> WatchState | None:
        watch = super()._match_creation(response)
        if watch in self._callbacks and not response.canceled:
            label = decode_user_label(response)
            # While authentication is off, a member does not know whose token it has got. But it will go by
            # that token once authentication is on.
            self.audiences[watch] = UNCHECKED if label is None else label or self._tokens
        return watch

    def _handle_created(self, watch: WatchState, header: pb.ResponseHeader) -> None:
        if watch in self._started_early and header.revision >= watch.next_revision:
            self._create_again(watch)
        else:
            super()._handle_created(watch, header)
            if watch_starts.is_far_ahead(watch.next_revision, header.revision) and not self.is_in_doubt(
                watch
            ):
                self._far_ahead.add(watch)
                self.caller.transport.run_in_background(self._check_start(watch), "start-check")

    async def _check_start(self, watch: WatchState) -> None:
        """End a watch if it starts far ahead of the cluster, and not only of its member."""
        is_answered = False
        revision = 0
        while not is_answered and watch.stage is not Stage.ENDED:
            is_answered, revision = await self._read_revision(watch)
            await asyncio.sleep(watch_starts.PAUSE_S)
        if revision and watch_starts.is_far_ahead(watch.start_revision, revision):
            compact_revision = await self._find_compact_revision(watch.request.key or FIRST_KEY)
            if watch.stage is not Stage.ENDED:
                code = grpc.StatusCode.OUT_OF_RANGE
                self._send_cancel(watch)
                self._end_watch(
                    watch, CompactedError(TEXT_COMPACTED, code, compact_revision=compact_revision)
                )
                self.close_if_idle()
        self._far_ahead.discard(watch)

    async def _find_compact_revision(self, key: bytes) -> int:
        """Return the cluster's compact revision, or else 1. Only the cancellation of a watch reports it."""
        # Without a compaction, that watch would make the member read its whole history. So a read goes first.
        with contextlib.suppress(EtcdError):
            try:
                await self.caller.call(rpcs.RANGE, pb.RangeRequest(key=key, revision=1, count_only=True))
            except CompactedError:
                probe = self.add(pb.WatchCreateRequest(key=key, start_revision=1))
                await probe.changed.wait_for(lambda: probe.stage is Stage.ENDED, COMPACTED_WAIT_S)
                self.cancel(probe)
                if isinstance(probe.error, CompactedError):
                    return probe.error.compact_revision
        return 1

    def _handle_cancelled(self, watch: WatchState, response: pb.WatchResponse) -> None:
        if watch in self._started_early and 0 < response.compact_revision <= watch.next_revision:
            self._create_again(watch)  # it has lost only events that no client wants
        else:
            super()._handle_cancelled(watch, response)

    def cancel(self, watch: WatchState) -> None:
        """Cancel a watch, or forget one that has ended."""
        super().cancel(watch)
        self.audiences.pop(watch, None)
        self.progress.pop(watch, None)

    def _end_watch(self, watch: WatchState, error: EtcdError | None) -> None:
        self._started_early.discard(watch)
        super()._end_watch(watch, error)
        self._callbacks.pop(watch, None)

    def _deliver_progress(self, header: pb.ResponseHeader) -> None:
        revision = header.revision
        for watch in self._watches:
            if watch.stage is Stage.OPEN and watch.earlier_requests < self._responses:
                if watch in self._callbacks:
                    self.progress[watch] = revision
                self._deliver(watch, ReceivedBatch(revision, [], is_in_order=False))
        # If the watches saw this response after the next request, they would take it for that one's answer.
        self._rounds.run()
        self._answered.set()
