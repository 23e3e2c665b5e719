"""The Watch service (etcdserverpb.Watch), which multiplexes many watches on one stream.

The watch hub encodes events once for all watchers. A response consists of a header, the watch ID and those
encoded events.

Queuing events for a slow client would take unlimited memory. So while a stream has too many unsent bytes, or
the server is low on memory, `deliver` refuses events and the hub remembers each watcher's position. When the
stream can send again, it resumes delivery from the hub. The responses to a client's requests cannot be
deferred in this way, so a backed-up stream stops reading requests.

A watcher gets one response for each revision. Only if its stream has refused events because of a backlog,
the hub merges the revisions that it has missed.

The hub has to read refused events from the store again, in a *catch-up pass* that serves many watchers at
once. If a stream took only the first responses of each pass, the same revisions would be read again and
again. So a stream that has accepted one response of a pass also accepts the others, as far as memory allows.
"""

from typing import TYPE_CHECKING, Final

from etcdpy.api.rpc.grpc.backpressure import SMALL_BYTES, Need
from etcdpy.api.rpc.grpc.call import WRITABLE_BYTES
from etcdpy.api.rpc.grpc.errors import FAULTS, Code, RpcError, to_rpc_error
from etcdpy.api.rpc.grpc.request_decoding import decode_request
from etcdpy.api.rpc.grpc.router import Method, RpcType
from etcdpy.api.rpc.services.base import Service
from etcdpy.api.rpc.services.watch_packs import PACKS_METADATA, encode_user_label, pack
from etcdpy.api.rpc.services.watch_rights import STEP_WATCHERS_MAX, RightsChecks, StreamRights
from etcdpy.api.rpc.services.watch_starts import StartChecks
from etcdpy.proto.rpc_pb2 import WatchCreateRequest, WatchRequest, WatchResponse
from etcdpy.proto.wire.protobuf import encode_varint
from etcdpy.state.mvcc.watch import EmptyWatchRange, WatchConnection
from etcdpy.state.mvcc.watch.backlog import UnsentResponses

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from etcdpy.api.rpc.grpc.call import Call
    from etcdpy.api.rpc.grpc.member_view import MemberView
    from etcdpy.state.mvcc.watch import Watcher
    from etcdpy.state.mvcc.watch.events import EncodedEvents

# A client with more unsent bytes than this counts as slow. This is several times the typical flow-control
# window, but small compared with the largest response.
PENDING_BYTES_MAX: Final = 1024 * 1024
# All watches of a stream may get an event at the same moment, and then even a fast client has many unsent
# bytes. While memory is plentiful and there is no backlog, the limit is therefore this much for each watch.
PENDING_BYTES_PER_WATCH: Final = 256 * 1024
# The limit if the client is our gRPC proxy. Each response costs the proxy time, however small it is. With a
# low limit, `deliver` refuses events sooner, and the hub later sends several revisions in one response. The
# proxy splits that for its clients.
PROXY_PENDING_BYTES_MAX: Final = 128 * 1024
# etcd's estimate of gRPC's per-message overhead. Responses larger than `max_request_bytes` plus this are
# fragmented.
GRPC_OVERHEAD_BYTES: Final = 512 * 1024

# Joining the events to a response's header copies them once for each watcher. Above this size they are sent
# as a separate part, which all watchers share. Smaller batches never need fragments.
COPIED_BYTES_MAX: Final = SMALL_BYTES
# Event batches above this size are sent as parts, because joining them would take over a millisecond.
JOINED_BYTES_MAX: Final = 2 * 1024 * 1024

INVALID_WATCH_ID: Final = -1
DUPLICATE_ID: Final = "mvcc: duplicate watch ID provided on the WatchStream"
EMPTY_RANGE: Final = "mvcc: watcher range is empty"
NEGATIVE_START: Final = "etcdserver: mvcc: required revision has been compacted"

_WATCH_ID: Final = b"\x10"  # WatchResponse.watch_id = 2
# That field for the first IDs, so that most responses need not encode it. The ID 0 is left out.
_ID_FIELDS: Final = [b"", *[_WATCH_ID + encode_varint(watch_id) for watch_id in range(1, 1024)]]
_FRAGMENT: Final = b"\x38\x01"  # WatchResponse.fragment = 7, true
# Maximum size of a response without events: header (46 bytes), watch ID (11), fragment flag (2), rounded up.
_ENVELOPE_BYTES_MAX: Final = 64


class Watch(Service):
    """Handles the Watch RPC."""

    def __init__(self, member: MemberView, *, is_rewound: bool = False) -> None:
        super().__init__(member)  # mypyc leaks instances that inherit `__init__`
        self._checks = RightsChecks(member)
        self._starts = StartChecks(member, is_rewound=is_rewound)
        self.streams = self._checks.streams

    def methods(self) -> list[Method]:
        return [Method("/etcdserverpb.Watch/Watch", RpcType.BIDI_STREAM, self.watch)]

    def watch(self, call: Call, data: bytes) -> None:
        """Serve one stream of watches."""
        WatchStream(self._member, self.header, call, self._checks, self._starts).start()


class WatchStream:
    """One Watch stream with its watches. It receives their events from the watch hub.

    A half-close by the client does not end the stream.
    """

    def __init__(
        self,
        member: MemberView,
        header: Callable[[int], bytes],
        call: Call,
        checks: RightsChecks,
        starts: StartChecks,
    ) -> None:
        self._member = member
        self._hub = member.state.hub
        self._clock = member.clock
        self._times = member.metrics.watching
        self._header = header
        self._call = call
        self._watchers: dict[int, Watcher] = {}
        self._next_id = 0
        self._progress_requests = 0
        """The progress requests without an answer. The hub has at most one of them at a time."""
        self._is_reading = True
        self._shared = call.client.shared
        if call.client.watches is None:
            call.client.watches = WatchConnection()
        self._reads_packs = PACKS_METADATA in call.metadata
        self._slow_bytes = PROXY_PENDING_BYTES_MAX if self._reads_packs else PENDING_BYTES_MAX
        # Whether `deliver` has refused events for a slow client. If so, `_on_writable` must resume the hub.
        self._has_refused = False
        self._unsent = UnsentResponses()
        self._origin: object = None
        """The `EncodedEvents.origin` of the last catch-up pass from which a response was accepted."""
        self._awaits_memory = False
        self._has_waited = False
        """Whether the stream has just waited for memory. This holds for one check of `_has_memory`."""
        self._is_open = False
        self._fragment_bytes = member.config.max_request_bytes + GRPC_OVERHEAD_BYTES
        self._checks = checks
        self._starts = starts
        self._rights = StreamRights(member, call, checks, self._watchers)

    def start(self) -> None:
        """Register with the hub and receive requests."""
        self._is_open = True
        self._hub.open_stream(self)
        self._call.on_message = self._on_message
        self._call.on_cancel = self._close
        self._call.on_writable = self._on_writable

    # Client requests.

    def _on_message(self, data: bytes) -> None:
        try:
            request = decode_request(WatchRequest, data)
        except FAULTS as error:
            self._close()
            self._call.fail(to_rpc_error(error, in_stream=True))
            return
        is_refused = False
        match request.WhichOneof("request_union"):
            case "create_request":
                is_refused = not self._create(request.create_request)
            case "cancel_request":
                self._cancel(request.cancel_request.watch_id)
            case "progress_request":
                self._send_progress()
            case _:
                pass
        if (traffic := self._shared.traffic) is not None:
            created = request.create_request
            account = self._rights.account
            traffic.watch_requested(
                self._call, account, created.key, created.range_end, len(data), is_refused
            )
        pending_max = WRITABLE_BYTES if self._shared.is_short else self._pending_bytes_max()
        if self._is_reading and self._call.pending_bytes > pending_max:
            self._is_reading = False
            self._call.pause_reading()

    def _create(self, request: WatchCreateRequest) -> bool:
        """Create a watch or refuse it. Return whether it was created."""
        if request.start_revision < 0:
            self._reject(request, NEGATIVE_START)
            return False
        refusal = self._rights.admit(request.key, request.range_end)
        if refusal is not None:
            self._reject(request, str(refusal), refusal)
            return False
        watch_id = request.watch_id or self._free_id()
        try:
            # As in etcd, an empty range is reported before a duplicate ID, and does not consume a watch ID.
            watcher = self._hub.watch(
                request.key,
                request.range_end,
                request.start_revision,
                watch_id=watch_id,
                sink=self,
                connection=self._call.client.watches,
                prev_kv=request.prev_kv,
                filters=request.filters,
                fragment=request.fragment,
                progress_notify=request.progress_notify,
            )
        except EmptyWatchRange:
            self._reject(request, EMPTY_RANGE)
            return False
        if watch_id in self._watchers:
            self._hub.cancel(watcher)
            self._reject(request, DUPLICATE_ID)
            return False
        if not request.watch_id:
            self._next_id = watch_id + 1
        self._watchers[watch_id] = watcher
        if self._call.observation is not None:
            self._call.observation.watching(request, None)
        created = WatchResponse(watch_id=watch_id, created=True)
        if self._reads_packs:
            created.MergeFromString(encode_user_label(self._user_label()))
        self._send_created(created)
        if request.start_revision:
            self._starts.add(watcher)
        return True

    def _user_label(self) -> str:
        """Return the label for a watch that has just been admitted. See `watch_packs`."""
        auth = self._member.state.auth
        account = self._rights.account
        return auth.label_of(account) if auth.is_enabled and account is not None else ""

    def _free_id(self) -> int:
        free = self._next_id
        while free in self._watchers:
            free += 1
        return free

    def _reject(self, request: WatchCreateRequest, reason: str, status: RpcError | None = None) -> None:
        if self._call.observation is not None:
            self._call.observation.watching(request, status or RpcError(Code.INVALID_ARGUMENT, reason))
        self._send_created(
            WatchResponse(watch_id=INVALID_WATCH_ID, created=True, canceled=True, cancel_reason=reason)
        )

    def _cancel(self, watch_id: int) -> None:
        watcher = self._watchers.pop(watch_id, None)
        if watcher is not None:
            self._remove(watcher)
            self._send(WatchResponse(watch_id=watch_id, canceled=True), self._hub.revision)

    def _remove(self, watcher: Watcher) -> None:
        self._hub.cancel(watcher)
        self._starts.forget(watcher)
        if (traffic := self._shared.traffic) is not None:
            traffic.collect(self._call, self._rights.account, watcher, None)

    def _send_progress(self) -> None:
        self._progress_requests += 1
        if self._progress_requests == 1:
            self._hub.request_progress(self._watchers.values(), self._answer_progress)

    def _answer_progress(self, revision: int | None) -> None:
        """Answer a progress request. Any that arrived in the meantime get a single additional response."""
        has_more = self._progress_requests > 1
        self._progress_requests = 0
        if revision is not None:
            self._send_revision(WatchResponse(watch_id=INVALID_WATCH_ID), revision)
        if has_more:
            self._send_progress()

    def _send_created(self, response: WatchResponse) -> None:
        """Respond to a create request."""
        started = self._clock()
        self._send(response, self._hub.revision)
        self._times.controls_s.observe(self._clock() - started)

    def _send_revision(self, response: WatchResponse, revision: int) -> None:
        """Send a response that has no events and reports the revision that the watcher has reached."""
        started = self._clock()
        self._send(response, revision)
        self._times.responded(self._clock() - started)

    def _send(self, response: WatchResponse, revision: int) -> None:
        self._call.send(self._header(revision) + response.SerializeToString())

    # Callbacks from the watch hub.

    def deliver(self, watcher: Watcher, revision: int, events: EncodedEvents) -> bool:
        """Send events in one response, or return False while the client is slow or memory is short.

        A stream that has lost a permission refuses all events until it is ended.
        """
        if self._rights.checked_at != self._checks.withdrawals and not self._rights.allows(watcher):
            return False
        call = self._call
        pending_bytes = call.pending_bytes
        if pending_bytes > self._slow_bytes and not self._may_queue(events):
            self._has_refused = True
            return False
        shared = self._shared
        if shared.memory.used >= shared.short_bytes and not self._has_memory(events):
            return False
        if events.origin is not None:
            self._origin = events.origin
        self._unsent.add(1, pending_bytes <= WRITABLE_BYTES)
        if not events.header:
            events.header = self._header(revision)
        watch_id = watcher.watch_id
        is_small = 0 <= watch_id < len(_ID_FIELDS)
        id_field = _ID_FIELDS[watch_id] if is_small else _WATCH_ID + encode_varint(watch_id)
        if shared.traffic is not None:
            watcher.counted_events += len(events)
            watcher.counted_bytes += len(events.header) + len(id_field) + events.size
        if events.size > COPIED_BYTES_MAX:
            self._send_large(watcher, events.header + id_field, events)
        elif self._reads_packs:
            call.send_joinable(pack(b"%b%b%b" % (events.header, id_field, events.data)))
        else:
            call.send(b"%b%b%b" % (events.header, id_field, events.data))
        return True

    def _may_queue(self, events: EncodedEvents) -> bool:
        """Return whether a stream with many unsent bytes takes another response."""
        if not self._has_backlog() and self._call.pending_bytes <= self._pending_bytes_max():
            return True
        if events.origin is None or events.origin is not self._origin:
            return False
        # Watches share the bytes of their events, but `pending_bytes` counts them once for each watch. It
        # overstates the memory, so the memory that is really in use decides here.
        shared = self._shared
        if shared.memory.used + events.size <= shared.short_bytes // 2:
            return True
        return self._memory_of(events) == 0

    def _has_backlog(self) -> bool:
        return self._reads_packs or self._unsent.are_backlog(len(self._watchers))

    def _memory_of(self, events: EncodedEvents) -> int:
        """Return the memory that sending events adds, which is 0 if another response has queued their bytes.

        This must look at the buffer that `_send_large` will queue: the joined events, or the separate fields
        if they are too large to join.
        """
        largest = events.data if events.size <= JOINED_BYTES_MAX else events.largest_part
        return self._call.memory_of(events.size, largest)

    def _pending_bytes_max(self) -> int:
        """Return the unsent bytes above which this stream counts as slow.

        The limit grows with the number of watches, but one stream must not use up the shared memory. Queued
        bytes reduce `spare_bytes`, so a stream stops at half of the memory that was spare.
        """
        spare_bytes = self._shared.short_bytes - self._shared.memory.used
        return max(PENDING_BYTES_MAX, min(len(self._watchers) * PENDING_BYTES_PER_WATCH, spare_bytes))

    def _has_memory(self, events: EncodedEvents) -> bool:
        """Return whether the events fit in the memory budget. If they do not, schedule a later delivery."""
        call = self._call
        size = events.size
        if size > COPIED_BYTES_MAX:
            size = self._memory_of(events)
        has_waited, self._has_waited = self._has_waited, False
        if call.client.has_room(Need.MESSAGE, size, has_waited):
            return True
        self._hub.hold_back(self)
        if not self._awaits_memory:
            self._awaits_memory = True
            call.client.wait(call, Need.MESSAGE, size, self._resume_with_memory)
        return False

    def _resume_with_memory(self) -> None:
        self._awaits_memory = False
        self._has_waited = True
        self._hub.resume(self, had_backlog=self._has_backlog())

    def _send_large(self, watcher: Watcher, prefix: bytes, events: EncodedEvents) -> None:
        """Send events without copying them for each watcher."""
        if watcher.fragment and events.size + _ENVELOPE_BYTES_MAX >= self._fragment_bytes:
            for parts in fragments(prefix, events.fields, self._fragment_bytes):
                self._call.send_parts(parts)
        elif events.size > JOINED_BYTES_MAX:
            self._call.send_parts([prefix, *events.fields])
        else:
            self._call.send_parts([prefix, events.data])

    def compacted(self, watcher: Watcher, compact_revision: int) -> None:
        """End a watch whose next revision was compacted. Its id stays in use until the client cancels it."""
        response = WatchResponse(watch_id=watcher.watch_id, canceled=True, compact_revision=compact_revision)
        self._send_revision(response, 0)

    def unreadable(self, watcher: Watcher, error: Exception) -> None:
        """End a watch that needs a damaged record, or the whole stream if another member can serve it."""
        status = to_rpc_error(error)
        if status.code is Code.UNAVAILABLE:
            self._call.abort(status)
        else:
            response = WatchResponse(watch_id=watcher.watch_id, canceled=True, cancel_reason=str(status))
            self._send_revision(response, 0)

    def progress(self, watcher: Watcher, revision: int) -> None:
        """Send a progress notification."""
        self._send_revision(WatchResponse(watch_id=watcher.watch_id), revision)

    # Callbacks from the transport.

    def _on_writable(self) -> None:
        if not self._is_reading:
            self._is_reading = True
            self._call.resume_reading()
        if self._has_refused:
            self._has_refused = False
            self._hub.resume(self, had_backlog=self._has_backlog())

    def _close(self) -> None:
        if self._is_open:
            self._is_open = False
            self._rights.close()
            self._hub.close_stream(self)
            self._cancel_watchers()

    def _cancel_watchers(self) -> None:
        """Remove the watchers of a closed stream from the hub, in steps."""
        for _ in range(STEP_WATCHERS_MAX):
            if not self._watchers:
                return
            self._remove(self._watchers.popitem()[1])
        self._member.work.add(self._cancel_watchers, self._checks.lane)


def fragments(prefix: bytes, events: Iterable[bytes], bytes_max: int) -> Iterator[list[bytes]]:
    """Split encoded events into responses smaller than `bytes_max`, and yield each as a list of parts.

    Every response starts with `prefix` and has at least one event. All but the last are marked as fragments.
    """
    fields: list[bytes] = []
    size = len(prefix) + len(_FRAGMENT)
    for field in events:
        if fields and size + len(field) >= bytes_max:
            yield [prefix, _FRAGMENT, *fields]
            fields = []
            size = len(prefix) + len(_FRAGMENT)
        fields.append(field)
        size += len(field)
    yield [prefix, *fields]
