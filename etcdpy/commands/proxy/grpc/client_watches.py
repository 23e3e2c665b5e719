"""The proxy's Watch service, which manages the watches on each client stream."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any, Final

from etcdpy.api.rpc.grpc.backpressure import Need
from etcdpy.api.rpc.grpc.errors import FAULTS, to_rpc_error
from etcdpy.api.rpc.grpc.request_decoding import decode_request
from etcdpy.api.rpc.services.watch import (
    DUPLICATE_ID,
    GRPC_OVERHEAD_BYTES,
    INVALID_WATCH_ID,
    PENDING_BYTES_MAX,
    fragments,
)
from etcdpy.client.errors import CompactedError, WatchEnded
from etcdpy.commands.proxy.grpc.cluster import rpc_error
from etcdpy.proto import kv_pb2 as kv
from etcdpy.proto import rpc_pb2 as pb

if TYPE_CHECKING:
    from etcdpy.api.rpc.grpc.call import Call
    from etcdpy.client.errors import EtcdError
    from etcdpy.commands.proxy.grpc.cluster import ClusterClient
    from etcdpy.commands.proxy.grpc.watches import EncodedEvents, JoinedWatches

# Larger responses are fragmented if the client requests it. The size matches a member's default limit.
FRAGMENT_BYTES: Final = 1536 * 1024 + GRPC_OVERHEAD_BYTES
UNWANTED_TYPES: Final = {
    pb.WatchCreateRequest.NOPUT: kv.Event.PUT,
    pb.WatchCreateRequest.NODELETE: kv.Event.DELETE,
}


class ClientWatches:
    """All watches on one client's Watch stream.

    The next request is read only after the cluster has answered the previous create request. This keeps
    responses in order, and ensures that a watch is created before it can be cancelled.
    """

    def __init__(self, call: Call, cluster: ClusterClient, joined: JoinedWatches) -> None:
        self.call = call
        self.cluster = cluster
        self.joined = joined
        self._watchers: dict[int, ClientWatch] = {}
        self._next_id = 0
        self._slow: list[ClientWatch] = []
        self._has_waited = False
        self._unreported: set[ClientWatch] = set()
        """Watches that have not reported progress since the client's last progress request."""
        self._creating: ClientWatch | None = None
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
                self._create(request.create_request)
            case "cancel_request":
                self._cancel(request.cancel_request.watch_id)
            case "progress_request":
                self._request_progress()
            case _:
                pass
        if self._creating is not None or self.call.pending_bytes > PENDING_BYTES_MAX:
            self.call.pause_reading()

    def _create(self, request: pb.WatchCreateRequest) -> None:
        watch_id = request.watch_id
        if not watch_id:
            while self._next_id in self._watchers:
                self._next_id += 1
            watch_id = self._next_id
            self._next_id += 1
        self._creating = ClientWatch(self, watch_id, request)
        self.joined.add(self._creating)

    def _request_progress(self) -> None:
        self._unreported = {watcher for watcher in self._watchers.values() if watcher.is_open}
        if self._unreported:
            self.joined.request_progress(self._unreported)
        else:
            self.send(pb.WatchResponse(header=self.cluster.header, watch_id=INVALID_WATCH_ID))

    def _cancel(self, watch_id: int) -> None:
        watcher = self._watchers.pop(watch_id, None)
        if watcher is not None:
            self.joined.remove(watcher)
            self.send(pb.WatchResponse(header=self.cluster.header, watch_id=watch_id, canceled=True))
            self.report(watcher)

    # Responses.

    def send(self, response: pb.WatchResponse) -> None:
        """Send a response without events."""
        self.call.send(response.SerializeToString())

    def created(self, watcher: ClientWatch) -> None:
        """Respond to a create request that the cluster has accepted."""
        if watcher.watch_id in self._watchers:
            self.joined.remove(watcher)
            self.refuse(DUPLICATE_ID, watcher.watch_id)
            return
        self._watchers[watcher.watch_id] = watcher
        self.send(pb.WatchResponse(header=watcher.header, watch_id=watcher.watch_id, created=True))
        self._read_next()

    def refuse(self, reason: str, watch_id: int) -> None:
        """Send the response for a rejected create request, and free its watch ID for reuse."""
        if self._next_id == watch_id + 1:
            self._next_id = watch_id
        self.send(
            pb.WatchResponse(
                header=self.cluster.header,
                watch_id=INVALID_WATCH_ID,
                created=True,
                canceled=True,
                cancel_reason=reason,
            )
        )
        self._read_next()

    def _read_next(self) -> None:
        self._creating = None
        if self.call.pending_bytes <= PENDING_BYTES_MAX:
            self.call.resume_reading()

    def report(self, watcher: ClientWatch) -> None:
        """Record that a watch has reported progress or ended. After the last watch, reply to the client."""
        if watcher in self._unreported:
            self._unreported.remove(watcher)
            if not self._unreported and self._watchers:
                slowest = min(self._watchers.values(), key=lambda one: one.header.revision)
                self.send(pb.WatchResponse(header=slowest.header, watch_id=INVALID_WATCH_ID))

    def pause(self, watcher: ClientWatch) -> None:
        """Pause a watch until the client has read its pending responses."""
        self._slow.append(watcher)

    def has_memory(self, fields: list[bytes]) -> bool:
        """Return whether the events fit in the memory budget. If they don't, retry when memory frees up."""
        call = self.call
        size = call.memory_of(sum(map(len, fields)), max(fields, key=len))
        has_waited, self._has_waited = self._has_waited, False
        if call.client.has_room(Need.MESSAGE, size, has_waited):
            return True
        if not self._slow:
            call.client.wait(call, Need.MESSAGE, size, self._continue_paused)
        return False

    # Transport callbacks.

    def _on_writable(self) -> None:
        if self._creating is None:
            self.call.resume_reading()
        self._continue_paused()

    def _continue_paused(self) -> None:
        slow, self._slow = self._slow, []
        self._has_waited = bool(slow)
        for watcher in slow:
            if self._watchers.get(watcher.watch_id) is watcher:
                self.joined.add(watcher)

    def _close(self) -> None:
        watchers, self._watchers = list(self._watchers.values()), {}
        if self._creating is not None:
            watchers.append(self._creating)
        for watcher in watchers:
            self.joined.remove(watcher)


class ClientWatch:
    """One watch of a client. Implements `watches.Watcher`.

    Attributes:
        header: the header of the latest response. All events up to its revision have been sent.
        is_open: whether more events can follow. A closed watch keeps its ID until the client cancels it.
    """

    def __init__(self, watches: ClientWatches, watch_id: int, request: pb.WatchCreateRequest) -> None:
        self.keys = watches.joined.namespace.enter_range(request.key, request.range_end)
        self.stream = watches.cluster.watch_stream_for(watches.call, request.start_revision)
        self.next_revision = request.start_revision
        self.watch_id = watch_id
        self.header = pb.ResponseHeader()
        self.is_open = False
        self._watches = watches
        self._request = request
        self._unwanted = frozenset(UNWANTED_TYPES[one] for one in request.filters if one in UNWANTED_TYPES)

    def created(self, header: pb.ResponseHeader) -> None:
        """Send the `created` response, unless this is an existing watch resuming on a new cluster watch."""
        if not self.is_open:
            self.is_open = True
            self.header = header
            self._watches.created(self)

    def deliver(self, header: pb.ResponseHeader, events: EncodedEvents) -> bool:
        """Send events. If the client is slow or memory is low, pause the watch and return False."""
        call = self._watches.call
        if call.pending_bytes > PENDING_BYTES_MAX:
            self._watches.pause(self)
            return False
        wanted = events.fields(self.next_revision, prev_kv=self._request.prev_kv, unwanted=self._unwanted)
        if wanted and call.client.shared.is_short and not self._watches.has_memory(wanted):
            self._watches.pause(self)
            return False
        self.header = header
        if wanted:
            prefix = pb.WatchResponse(header=header, watch_id=self.watch_id).SerializeToString()
            bytes_max = FRAGMENT_BYTES if self._request.fragment else sys.maxsize
            for parts in fragments(prefix, wanted, bytes_max):
                call.send_parts(parts)
        return True

    def progress(self, header: pb.ResponseHeader) -> None:
        """Record the watch's progress, and send a progress notification if the client requested one."""
        if header.revision < self.header.revision:
            return  # the shared cluster watch still lags behind this watch
        self.header = header
        if self._request.progress_notify:
            self._send()
        self._watches.report(self)

    def ended(self, error: EtcdError) -> None:
        """Notify the client that the cluster has rejected or ended the watch."""
        reason = error.text if isinstance(error, WatchEnded) else str(rpc_error(error))
        was_open, self.is_open = self.is_open, False
        if not was_open:
            self._watches.refuse(reason, self.watch_id)
        elif isinstance(error, CompactedError) and error.compact_revision:
            response = pb.WatchResponse(header=self.header, watch_id=self.watch_id, canceled=True)
            response.header.ClearField("revision")  # as in etcd
            response.compact_revision = error.compact_revision
            self._watches.send(response)
        else:
            self._send(canceled=True, cancel_reason=reason)
        self._watches.report(self)

    def _send(self, **fields: Any) -> None:
        self._watches.send(pb.WatchResponse(header=self.header, watch_id=self.watch_id, **fields))
