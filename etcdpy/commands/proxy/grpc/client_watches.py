"""The proxy's Watch service, which manages the watches on each client stream."""

import asyncio
import contextlib
import sys
from collections import deque
from typing import Any, Final

from etcdpy.api.rpc.grpc.backpressure import Need
from etcdpy.api.rpc.grpc.call import WRITABLE_BYTES
from etcdpy.api.rpc.grpc.errors import FAULTS, Code, RpcError, to_rpc_error
from etcdpy.api.rpc.grpc.request_decoding import decode_request
from etcdpy.api.rpc.services.watch import (
    DUPLICATE_ID,
    GRPC_OVERHEAD_BYTES,
    INVALID_WATCH_ID,
    PENDING_BYTES_MAX,
    fragments,
)
from etcdpy.client.errors import CompactedError, EtcdError, PermissionDenied, WatchEnded
from etcdpy.client.transport.retry import is_token_refused
from etcdpy.commands.proxy.grpc.cluster import rpc_error
from etcdpy.commands.proxy.grpc.watches import Selection
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.state.mvcc.watch.backlog import UnsentResponses
lazy from etcdpy.api.rpc.grpc.call import Call
lazy from etcdpy.commands.proxy.grpc.cluster import ClusterClient
lazy from etcdpy.commands.proxy.grpc.cluster_stream import ClusterStream
lazy from etcdpy.commands.proxy.grpc.watch_events import EncodedEvents, Response
lazy from etcdpy.commands.proxy.grpc.watches import JoinedWatches

# Larger responses are fragmented if the client requests it. The size matches a member's default limit.
FRAGMENT_BYTES: Final = 1536 * 1024 + GRPC_OVERHEAD_BYTES
# Copying events up to this size for each client costs less than sending them as a shared part.
SMALL_RESPONSE_BYTES: Final = 1024
FILTERS: Final = frozenset({pb.WatchCreateRequest.NOPUT, pb.WatchCreateRequest.NODELETE})
# Reading from a client pauses at this many unanswered requests.
QUEUED_REQUESTS_MAX: Final = 1024
# The text must not name the token's error. A client without a password would treat that as permanent.
LOG_IN_AGAIN: Final = RpcError(
    Code.UNAVAILABLE, "grpc-proxy: the cluster no longer accepts the credentials of this watch stream"
)


class ClientWatches:
    """All watches on one client's Watch stream.

    A create request goes to the cluster at once. But all requests take effect in order, each after the
    cluster has answered the earlier ones. Clients match `created` responses by their order, a refused watch
    uses no ID, and a watch must be created before it can be cancelled.
    """

    def __init__(self, call: Call, cluster: ClusterClient, joined: JoinedWatches) -> None:
        self.call = call
        self.cluster = cluster
        self.joined = joined
        self._watchers: dict[int, ClientWatch] = {}
        self._next_id = 0
        self._slow: list[ClientWatch] = []
        self.unsent = UnsentResponses()
        self._has_waited = False
        self._accepted: pb.ResponseHeader | None = None
        self._queue: deque[ClientWatch | pb.WatchCancelRequest | pb.WatchProgressRequest] = deque()
        self._fetching_header: asyncio.Task[None] | None = None
        self._unreported: set[ClientWatch] = set()
        """The watches that the next progress response waits for."""
        self._has_progress_request = False
        """Whether a progress request has arrived since `_unreported` was filled."""
        self._is_progress_scheduled = False
        call.on_message = self._on_message
        call.on_cancel = self._close
        call.on_writable = self._on_writable

    # Requests.

    def _on_message(self, data: bytes) -> None:
        try:
            request = decode_request(pb.WatchRequest, data)
        except FAULTS as error:
            self._close()
            self.call.fail(to_rpc_error(error, in_stream=True))
            return
        match request.WhichOneof("request_union"):
            case "create_request":
                watcher = ClientWatch(self, request.create_request)
                self._queue.append(watcher)
                self.joined.add(watcher)
            case "cancel_request":  # a copy, because the message may have large unknown fields
                self._queue.append(pb.WatchCancelRequest(watch_id=request.cancel_request.watch_id))
            case "progress_request":
                self._queue.append(pb.WatchProgressRequest())
            case _:
                pass
        self._answer_queued()
        if self._is_full():
            self.call.pause_reading()

    def _is_full(self) -> bool:
        # Without the cluster's revision, every start revision looks like a future one and is requested twice.
        limit = QUEUED_REQUESTS_MAX if self.cluster.has_header else 1
        return len(self._queue) >= limit or self.call.pending_bytes > PENDING_BYTES_MAX

    def advance(self) -> None:
        """Answer the requests that no longer wait for the cluster, and read further ones."""
        self._answer_queued()
        if not self._is_full():
            self.call.resume_reading()

    def _answer_queued(self) -> None:
        queue = self._queue
        while queue and self._is_ready(queue[0]):
            request = queue.popleft()
            if isinstance(request, ClientWatch):
                self._answer_creation(request)
            elif isinstance(request, pb.WatchCancelRequest):
                self._cancel(request.watch_id)
            else:
                self._on_progress_request()

    def _is_ready(self, request: ClientWatch | pb.WatchCancelRequest | pb.WatchProgressRequest) -> bool:
        if isinstance(request, ClientWatch):
            return request.is_accepted or request.error is not None
        if isinstance(request, pb.WatchCancelRequest) or self.cluster.has_header:
            return True
        if self._fetching_header is None:
            self._fetching_header = asyncio.get_running_loop().create_task(self._fetch_header())
            self._fetching_header.add_done_callback(lambda _: self.advance())
        return self._fetching_header.done()

    async def _fetch_header(self) -> None:
        with contextlib.suppress(EtcdError):
            await self.cluster.fetch_header(None)

    def _answer_creation(self, watcher: ClientWatch) -> None:
        if not watcher.is_accepted:
            assert watcher.error is not None, "the cluster has not answered"
            self._refuse(cancel_reason(watcher.error))
            return
        if not watcher.watch_id:
            while self._next_id in self._watchers:
                self._next_id += 1
            watcher.watch_id = self._next_id
            self._next_id += 1
        elif watcher.watch_id in self._watchers:
            self.joined.remove(watcher)
            self._refuse(DUPLICATE_ID)
            return
        self._watchers[watcher.watch_id] = watcher
        watcher.open()

    def _refuse(self, reason: str) -> None:
        self.send(
            pb.WatchResponse(
                header=self.cluster.header,
                watch_id=INVALID_WATCH_ID,
                created=True,
                canceled=True,
                cancel_reason=reason,
            )
        )

    def _cancel(self, watch_id: int) -> None:
        watcher = self._watchers.pop(watch_id, None)
        if watcher is not None:
            self.joined.remove(watcher)
            self.send(pb.WatchResponse(header=self.cluster.header, watch_id=watch_id, canceled=True))
            self.report(watcher)

    # Progress.

    def _on_progress_request(self) -> None:
        if not self._watchers:
            self._send_progress(self.cluster.header)
            return
        self._has_progress_request = True
        if not self._is_progress_scheduled:  # a burst of requests needs only one pass over the watches
            self._is_progress_scheduled = True
            asyncio.get_running_loop().call_soon(self._start_progress)

    def _start_progress(self) -> None:
        self._is_progress_scheduled = False
        if self._has_progress_request and not self._unreported:
            self._has_progress_request = False
            self._await_progress({watcher for watcher in self._watchers.values() if watcher.is_open})

    def _await_progress(self, watchers: set[ClientWatch], *, is_urgent: bool = True) -> None:
        self._unreported = watchers
        for watcher in watchers:
            watcher.awaits_progress = True
            watcher.is_progress_due = False
        if watchers:
            self.joined.request_progress(watchers, is_urgent=is_urgent)
        else:
            self._answer_progress()

    def report(self, watcher: ClientWatch) -> None:
        """Record that a watch has reported progress or ended. After the last watch, reply to the client."""
        if watcher in self._unreported:
            self._unreported.remove(watcher)
            watcher.awaits_progress = False
            watcher.is_progress_due = False
            if not self._unreported:
                self._answer_progress()

    def _answer_progress(self) -> None:
        """Send a revision that every watch has reached and none has passed.

        Clients resume all their watches after that revision, so any other would lose or repeat events. The
        revision never falls for an open watch. Like a member, the proxy does not answer if one starts later.
        """
        watchers = [watcher for watcher in self._watchers.values() if watcher.is_open]
        newest = max(
            (min(watcher.next_revision - 1, watcher.header.revision) for watcher in watchers), default=0
        )
        reported = max((watcher.reported_revision for watcher in watchers), default=0)
        if lagging := {watcher for watcher in watchers if watcher.header.revision < max(newest, reported)}:
            # After a reconnection, the member itself can be behind what was reported, and for long.
            self._await_progress(lagging, is_urgent=newest >= reported)
            return
        headers = (watcher.header for watcher in watchers)
        header = min(headers, key=lambda candidate: candidate.revision, default=self.cluster.header)
        if all(watcher.may_report(header.revision) for watcher in watchers):
            for watcher in watchers:
                watcher.reported_revision = header.revision
            self._send_progress(header)
        self._start_progress()

    def _send_progress(self, header: pb.ResponseHeader) -> None:
        self.send(pb.WatchResponse(header=header, watch_id=INVALID_WATCH_ID))

    # Responses.

    def send(self, response: pb.WatchResponse) -> None:
        """Send a response without events."""
        self.call.send(response.SerializeToString())

    def accepts(self, header: pb.ResponseHeader) -> bool:
        """Return whether the client reads fast enough for the events of the response with this header.

        A paused watch has to fetch its events from the cluster again. So unlike a member, the proxy buffers
        events while it has memory, and gives a response to all watches of the stream, which share its bytes.
        """
        call = self.call
        if header is self._accepted or call.pending_bytes <= PENDING_BYTES_MAX or call.client.may_buffer:
            self._accepted = header
            return True
        return False

    def has_backlog(self) -> bool:
        """Return whether the client is so far behind that revisions may share a response."""
        return self.call.pending_bytes > PENDING_BYTES_MAX and self.unsent.are_backlog(len(self._watchers))

    def pause(self, watcher: ClientWatch) -> None:
        """Pause a watch until the client has read its pending responses."""
        self._slow.append(watcher)

    def has_memory(self, responses: list[Response]) -> bool:
        """Return whether the events fit in the memory budget. If they don't, retry when memory frees up."""
        call = self.call
        blocks = [block for response in responses for block in response.blocks]
        size = call.memory_of(sum(map(len, blocks)), max(blocks, key=len))
        has_waited, self._has_waited = self._has_waited, False
        if call.client.has_room(Need.MESSAGE, size, has_waited):
            return True
        if not self._slow:
            call.client.wait(call, Need.MESSAGE, size, self._continue_paused)
        return False

    # Transport callbacks.

    def _on_writable(self) -> None:
        self.advance()
        self._continue_paused()

    def _continue_paused(self) -> None:
        slow, self._slow = self._slow, []
        self._has_waited = bool(slow)
        for watcher in slow:
            if self._watchers.get(watcher.watch_id) is watcher:
                self.joined.add(watcher)

    def _close(self) -> None:
        watchers = list(self._watchers.values())
        self._watchers = {}
        watchers += (request for request in self._queue if isinstance(request, ClientWatch))
        self._queue.clear()
        self._unreported = set()
        if self._fetching_header is not None:
            self._fetching_header.cancel()
        for watcher in watchers:
            self.joined.remove(watcher)


class ClientWatch:
    """One watch of a client, to which `JoinedWatches` delivers.

    Attributes:
        selection: the events that the client wants.
        next_revision: the first revision that the client has not received; 0 to start from now.
        header: the header of the latest response. All events up to its revision have been sent.
        reported_revision: that of the last answer to a progress request while the watch was open.
        is_accepted: whether the cluster has created the watch.
        is_open: whether the client knows the watch, and more events can follow. A closed watch keeps its ID
            until the client cancels it.
        error: the reason why the cluster has rejected or ended the watch.
        awaits_progress: whether the client has requested progress, and the watch has not reported it yet.
        is_progress_due: whether that request has also been sent to the cluster.
    """

    def __init__(self, watches: ClientWatches, request: pb.WatchCreateRequest) -> None:
        key, range_end = watches.joined.namespace.enter_range(request.key, request.range_end)
        self.selection = Selection(key, range_end, request.prev_kv, FILTERS.intersection(request.filters))
        self.next_revision = request.start_revision
        self.watch_id = request.watch_id
        self.header = pb.ResponseHeader()
        self.reported_revision = 0
        self.is_accepted = False
        self.is_open = False
        self.error: EtcdError | None = None
        self.awaits_progress = False
        self.is_progress_due = False
        self._has_missed_events = False
        self._created_revision = 0  # the revisions up to this one were history when the watch started
        self._id_field = b""
        self._watches = watches
        self._request = request

    def choose_stream(self) -> ClusterStream:
        """Return the stream for a new cluster watch with the client's token."""
        return self._watches.cluster.watch_stream_for(self._watches.call)

    def created(self, header: pb.ResponseHeader) -> None:
        """Queue the `created` response, unless this is an existing watch resuming on a new cluster watch."""
        if not self.is_accepted:
            self.is_accepted = True
            self._created_revision = header.revision
            self.header.CopyFrom(header)
            self._watches.advance()

    def open(self) -> None:
        """Send the `created` response, and catch up on what happened while it waited for earlier ones."""
        self.is_open = True
        self._id_field = pb.WatchResponse(watch_id=self.watch_id).SerializeToString()
        self._send(created=True)
        self.header.revision = min(self.header.revision, self.next_revision - 1)
        if self.error is not None:
            self.ended(self.error)
        elif self._has_missed_events:
            self._watches.joined.add(self)

    def deliver(self, header: pb.ResponseHeader, events: EncodedEvents) -> bool:
        """Send events. If the client is slow or memory is low, pause the watch and return False."""
        if not self.is_open:
            self._has_missed_events = True
            return False
        call = self._watches.call
        if not self._watches.accepts(header):
            self._watches.pause(self)
            return False
        merged_revision = header.revision if self._watches.has_backlog() else self._created_revision
        wanted = events.responses(self.next_revision, merged_revision)
        if wanted and call.client.shared.is_short and not self._watches.has_memory(wanted):
            self._watches.pause(self)
            return False
        self.header = header
        self._watches.unsent.add(len(wanted), call.pending_bytes <= WRITABLE_BYTES)
        bytes_max = FRAGMENT_BYTES if self._request.fragment else sys.maxsize
        for header_field, blocks in wanted:
            if len(blocks) == 1 and len(blocks[0]) <= SMALL_RESPONSE_BYTES:
                call.send(header_field + self._id_field + blocks[0])
            else:
                for parts in fragments(header_field + self._id_field, blocks, bytes_max):
                    call.send_parts(parts)
        return True

    def progress_requested(self) -> None:
        """Let the next notification answer the client's request, which was just sent to the cluster."""
        self.is_progress_due = self.awaits_progress

    def may_report(self, revision: int) -> bool:
        """Return whether a client that resumes after `revision` gets no events from before its start."""
        return revision + 1 >= self._request.start_revision

    def progress(self, header: pb.ResponseHeader, *, is_periodic: bool) -> None:
        """Record that all events up to the header's revision were delivered.

        A periodic notification is passed on if the client wants those. Any other answers a progress request.
        """
        if not self.is_open or header.revision < self.header.revision:
            return  # the client does not know the watch yet, or the shared cluster watch lags behind it
        self.header = header
        # The answer to a request can be ahead of the one for the whole stream, which would then seem to fall.
        if is_periodic and self._request.progress_notify and self.may_report(header.revision):
            self._send()
        if self.is_progress_due:
            self._watches.report(self)

    def ended(self, error: EtcdError) -> None:
        """Notify the client that the cluster has rejected or ended the watch."""
        self.error = error
        was_open, self.is_open = self.is_open, False
        if not was_open:
            self._watches.advance()
        elif is_token_refused(error) or isinstance(error, PermissionDenied):
            # The watch had to be created again, with a token that may have expired since. A client gets a new
            # token only for a new stream. etcd 3.5 reports an unknown token as "permission denied".
            self._watches.call.abort(LOG_IN_AGAIN)
        elif isinstance(error, CompactedError) and error.compact_revision:
            response = pb.WatchResponse(header=self.header, watch_id=self.watch_id, canceled=True)
            response.header.ClearField("revision")  # as in etcd
            response.compact_revision = error.compact_revision
            self._watches.send(response)
        else:
            self._send(canceled=True, cancel_reason=cancel_reason(error))
        self._watches.report(self)

    def _send(self, **fields: Any) -> None:
        self._watches.send(pb.WatchResponse(header=self.header, watch_id=self.watch_id, **fields))


def cancel_reason(error: EtcdError) -> str:
    """Return the text with which a member reports this error in a watch response."""
    return error.text if isinstance(error, WatchEnded) else str(rpc_error(error))
