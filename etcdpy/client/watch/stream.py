"""Runs many watches over one stream, and resumes them on a new stream if it breaks.

A watch records the first revision that it has not delivered yet. On a new stream it is created from that
revision, so no event is lost. Older events are dropped, so none is duplicated. This works because a server
never splits the events of one revision over several responses, except as fragments, which are joined here.

etcd needs quadratic time to make fragments: minutes for the deletion of 100,000 keys, during which the stream
is silent. So a watch starts without them. gRPC does not apply `max_message_bytes` to watches, because that
would make fragments necessary, and joined fragments need the same memory. This module applies it instead.
A response can still be too large for protobuf (2 GiB) or for a proxy. The stream is then reopened, and the
watches that it had request fragments. As on any new stream, an idle watch may find its revision compacted.

A member uses the watch ids that we choose, and answers create requests in order. etcd's gRPC proxy assigns
its own ids and can answer out of order. Therefore only one create request is in flight until the first
response shows that the server uses our ids.

A watch that resumes at a revision which the member has not reached waits for it. That is right if the member
lags. After a restore, it would skip the new writes. A linearizable read distinguishes the two cases.

An idle watch resumes after the last progress notification, or a compaction would end it although it has lost
nothing. But in old releases of etcd, a requested one can overtake events. So that counts only once the member
has reported a newer version.
"""

import math
import re
from collections import OrderedDict, deque
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from enum import Enum
from typing import TYPE_CHECKING, Final

import grpc
lazy from google.protobuf.message import Message

from etcdpy.client import rpcs
from etcdpy.client.errors import (
    TEXT_COMPACTED,
    TEXT_PERMISSION_DENIED,
    AuthFailed,
    CompactedError,
    EtcdError,
    ForkError,
    PermissionDenied,
    ResourceExhausted,
    Unimplemented,
    WatchEnded,
    error_from_status,
)
from etcdpy.client.keys import FIRST_KEY
from etcdpy.client.settings import Endpoint, Settings, limits_responses
from etcdpy.client.transport.persistent_stream import PersistentStream
from etcdpy.client.transport.retry import (
    PAUSE_MAX_S,
    is_stream_interrupted,
    is_token_refusal_text,
    may_have_been_applied,
)
from etcdpy.proto import rpc_pb2 as pb
lazy from etcdpy.client.transport import Condition
lazy from etcdpy.client.transport.caller import Caller
lazy from etcdpy.proto import kv_pb2

if TYPE_CHECKING:
    from etcdpy.client.namespace import Namespace

# If a watch buffers more unread events than this, it is cancelled at the server, and created again once its
# consumer has caught up.
BUFFERED_EVENTS_MAX: Final = 50_000
_PROGRESS_ID: Final = -1
# The first etcd patch releases in which a requested progress notification never overtakes events.
_ORDERED_PROGRESS_SINCE: Final = {(3, 4): 31, (3, 5): 13}
# The errors of gRPC and of protobuf for a message that is too large.
_TOO_LARGE: Final = re.compile(
    "message larger than max|message too large|exception deserializing", re.IGNORECASE
)
# Matches a gRPC status as Go formats it in the `cancel_reason` of a watch.
_STATUS: Final = re.compile(r"rpc error: code = (\w+) desc = (.*)", re.DOTALL)
_CODES: Final = {code.name.replace("_", "").lower(): code for code in grpc.StatusCode}


@dataclass(slots=True)
class ReceivedBatch:
    """A `Batch` whose events are still protobuf messages."""

    revision: int
    events: list[kv_pb2.Event]
    is_in_order: bool = True
    """False for a requested progress notification, which may have overtaken events."""


class Stage(Enum):
    """The state of a watch at the server."""

    CREATING = "the creation has no response yet"
    OPEN = "the server sends its events"
    PAUSED = "cancelled at the server until the user has caught up"
    ENDED = "cancelled or failed"


@dataclass(slots=True)
class _ProgressOrder:
    """What is known about the requested progress notifications of one stream."""

    is_asked: bool = False
    follows_events: bool = False


@dataclass(slots=True, eq=False)
class WatchState:
    """One watch: its request, its position and the events that its user has not read yet."""

    request: pb.WatchCreateRequest
    changed: Condition
    next_revision: int
    """The first revision not delivered yet; 0 until the server has reported where the watch starts."""
    stage: Stage = Stage.CREATING
    header: pb.ResponseHeader | None = None
    """The header of the response that created the watch."""
    start_revision: int = 0
    """The first revision that the watch delivers; 0 until the watch is created."""
    resumed_at: int = 0
    """The member's revision when the watch was last created again; 0 until then."""
    earlier_requests: int = 0
    """The progress requests that its stream had sent before its creation."""
    reported: tuple[int, _ProgressOrder] | None = None
    """The revision of the last answer to a later request, and whether that can be trusted."""
    error: EtcdError | None = None
    batches: deque[ReceivedBatch] = field(default_factory=deque)
    buffered_events: int = 0
    watch_id: int = 0
    fragments: list[kv_pb2.Event] = field(default_factory=list)
    namespace: Namespace | None = None
    """The namespace whose prefix was added to the keys in `request` and must be removed from events."""
    needs_fragments: bool = False
    """Whether a response on the watch's stream was too large, and `request` allows fragments."""

    @property
    def was_created(self) -> bool:
        """Whether the server has accepted the watch."""
        return self.header is not None

    @property
    def reached_revision(self) -> int:
        """The last revision before the watch's position that the cluster is known to have had."""
        if self.next_revision > self.start_revision or self.header is None:
            return self.next_revision - 1
        return min(self.next_revision - 1, self.header.revision)  # the start may be in the future

    @property
    def is_ready(self) -> bool:
        """Whether a read would return without waiting."""
        return bool(self.batches) or self.stage is Stage.ENDED


class WatchStream(PersistentStream[pb.WatchRequest, pb.WatchResponse]):
    """The watches of one stream. Public methods acquire the lock themselves."""

    def __init__(self, caller: Caller, *, buffered_events_max: int = BUFFERED_EVENTS_MAX) -> None:
        super().__init__(caller, rpcs.WATCH, "watch")
        self._buffered_events_max = buffered_events_max
        self._watches: dict[WatchState, None] = {}
        self._by_id: dict[int, WatchState] = {}
        self._unsent: OrderedDict[WatchState, None] = OrderedDict()
        """The watches whose create request is held back until an earlier one is answered."""
        self._creating: deque[WatchState] = deque()
        self._keeps_ids: bool | None = None
        """Whether the server keeps the watch ids that we choose; None until it has created a watch."""
        self._last_id = 0
        self._ahead: dict[WatchState, int] = {}
        """The watches that have resumed at a member with an older revision, and how far each had come."""
        self._requests = 0
        """The number of progress requests since the stream was last opened."""
        self._responses = 0
        """The number of responses to them."""
        self._order = _ProgressOrder()
        self._is_limited = limits_responses(caller.settings)

    # Methods for `BaseWatch`.

    def add(self, request: pb.WatchCreateRequest, namespace: Namespace | None = None) -> WatchState:
        """Create a watch. The default namespace is that of the stream's `Caller`. Raises Closed."""
        namespace = namespace or self.caller.namespace
        if namespace is not None:
            request = namespace.enter_copy(request)
        with self.lock:
            condition = self.caller.transport.new_condition(self.lock)
            watch = WatchState(request, condition, request.start_revision, namespace=namespace)
            self._watches[watch] = None
            try:
                self.ensure_running()
            except EtcdError:
                del self._watches[watch]
                raise
            self._send_create(watch)
            return watch

    def cancel(self, watch: WatchState) -> None:
        """Cancel a watch because its user has closed it."""
        with self.lock:
            if watch.stage is not Stage.ENDED:
                self._send_cancel(watch)
                self._end_watch(watch, None)
                self.close_if_idle()

    def pop_batch(self, watch: WatchState) -> ReceivedBatch | None:
        """Return the next batch, or None if none has arrived."""
        with self.lock:
            if not watch.batches:
                return None
            batch = watch.batches.popleft()
            watch.buffered_events -= len(batch.events)
            if watch.stage is Stage.PAUSED and not watch.batches:
                self._send_create(watch)
            return batch

    def request_progress(self) -> None:
        """Request a progress notification, which covers all watches of the stream."""
        with self.lock:
            self._requests += 1
            self.send(pb.WatchRequest(progress_request=pb.WatchProgressRequest()))

    # Hooks of `PersistentStream`.

    def is_needed(self) -> bool:
        return bool(self._watches)

    def on_open(self) -> None:
        self._by_id.clear()
        self._unsent.clear()
        self._creating.clear()
        self._keeps_ids = None
        self._requests = 0
        self._responses = 0
        self._order = _ProgressOrder()
        for watch in self._watches:
            if watch.stage is not Stage.PAUSED:
                self._send_create(watch)

    def can_reopen(self, error: EtcdError) -> bool:
        if isinstance(error, AuthFailed):  # a call is waiting for each of these
            for watch in [watch for watch in self._watches if not watch.was_created]:
                self._end_watch(watch, error)
        if not (_TOO_LARGE.search(error.text) and may_have_been_applied(error)):  # excludes large requests
            return super().can_reopen(error)
        unsplit = [watch for watch in self._watches if watch.request.fragment and not watch.needs_fragments]
        for watch in unsplit:
            watch.needs_fragments = True
        return bool(unsplit)

    def on_failure(self, error: EtcdError) -> None:
        for watch in list(self._watches):
            self._end_watch(watch, error)

    def after_fork(self) -> None:
        super().after_fork()
        self._ahead = {}
        for watch in self._watches:
            watch.batches.clear()
        self.on_failure(ForkError("the watch belongs to the parent process"))

    def on_response(self, response: pb.WatchResponse) -> None:
        if response.created:
            watch = self._match_creation(response)
        elif response.watch_id == _PROGRESS_ID and not response.canceled:
            self._responses += 1
            self._deliver_progress(response.header)
            return
        else:
            watch = self._by_id.get(response.watch_id)
        if watch is None or watch.stage in (Stage.ENDED, Stage.PAUSED):
            return  # sent before the server received our cancellation
        if response.canceled:
            self._handle_cancelled(watch, response)
        elif response.created:
            self._handle_created(watch, response.header)
        elif self._is_limited and (error := self._find_size_error(watch, response)):
            self._send_cancel(watch)
            self._end_watch(watch, error)
            self.close_if_idle()
        else:
            self._handle_events(watch, response)

    # Creating and cancelling watches.

    def _send_create(self, watch: WatchState) -> None:
        watch.stage = Stage.CREATING
        watch.fragments = []
        if watch.reported is not None and watch.reported[1].follows_events:
            watch.next_revision = max(watch.next_revision, watch.reported[0] + 1)
        self._unsent[watch] = None
        self._send_creations()

    def _send_creations(self) -> None:
        while self._unsent and (self._keeps_ids or not self._creating):
            watch, _ = self._unsent.popitem(last=False)
            self._send_creation(watch)

    def _send_creation(self, watch: WatchState) -> None:
        self._last_id += 1
        watch.watch_id = self._last_id
        watch.earlier_requests = self._requests
        request = pb.WatchCreateRequest()
        request.CopyFrom(watch.request)
        request.start_revision = self._choose_start(watch)
        request.watch_id = watch.watch_id
        request.fragment = watch.needs_fragments
        self._creating.append(watch)
        self.send(pb.WatchRequest(create_request=request))

    def _choose_start(self, watch: WatchState) -> int:
        """Return the start revision for a watch's create request."""
        return watch.next_revision

    def _match_creation(self, response: pb.WatchResponse) -> WatchState | None:
        """Return the watch that this `created` response belongs to, and record its server-side id."""
        if not self._creating:
            return None
        watch = self._creating.popleft()
        if not response.canceled:
            if self._keeps_ids is None:
                self._keeps_ids = response.watch_id == watch.watch_id
            watch.watch_id = response.watch_id
            self._by_id[watch.watch_id] = watch
            if watch.stage is Stage.ENDED:
                self._send_cancel(watch)
        self._send_creations()
        return watch

    def _handle_created(self, watch: WatchState, header: pb.ResponseHeader) -> None:
        self.confirm_token()
        watch.stage = Stage.OPEN
        if watch.next_revision == 0:
            watch.next_revision = header.revision + 1
        if watch.header is None:  # keep the original values when the watch resumes on a new stream
            watch.header = header
            watch.start_revision = watch.next_revision
        else:
            watch.resumed_at = header.revision
            if header.revision < watch.reached_revision:
                self._suspect_restore(watch)
        self._notify(watch)

    def _suspect_restore(self, watch: WatchState) -> None:
        is_checking = bool(self._ahead)
        self._ahead[watch] = watch.reached_revision
        if not is_checking:
            self.caller.transport.run_in_background(self._check_for_restore(), "restore-check")

    async def _check_for_restore(self) -> None:
        """End the watches that have seen revisions which the cluster no longer has."""
        with self.lock:
            ahead = dict(self._ahead)
        while ahead:
            is_answered, revision = await self._read_revision(next(iter(ahead)))
            with self.lock:
                for watch, reached in ahead.items():
                    if revision and revision < reached and watch.stage is not Stage.ENDED:
                        self._send_cancel(watch)
                        self._end_watch(watch, _restore_error(reached, revision))
                    if is_answered or watch.stage is Stage.ENDED:
                        del self._ahead[watch]
                self.close_if_idle()
                ahead = dict(self._ahead)
            if not is_answered:
                await self.caller.transport.sleep(PAUSE_MAX_S)

    async def _read_revision(self, watch: WatchState) -> tuple[bool, int]:
        """Return whether the cluster has answered, and its revision. That is 0 after a refusal."""
        request = pb.RangeRequest(key=watch.request.key or FIRST_KEY, count_only=True)
        try:
            return True, (await self.caller.call(rpcs.RANGE, request)).header.revision
        except EtcdError as error:
            return not is_stream_interrupted(error), 0

    def _handle_cancelled(self, watch: WatchState, response: pb.WatchResponse) -> None:
        reason = response.cancel_reason
        # etcd 3.5 reports an unknown token as "permission denied" when it cancels a watch.
        is_about_token = is_token_refusal_text(reason) or (
            self.is_token_unconfirmed and reason.endswith(TEXT_PERMISSION_DENIED)
        )
        if is_about_token and self.reopen_with_new_token():
            return
        if watch.resumed_at and 0 < response.compact_revision < watch.next_revision:
            self._handle_ahead(watch)
        elif response.compact_revision:
            # etcd keeps a compacted watch until we cancel it, and meanwhile reports no progress on the
            # stream.
            self._send_cancel(watch)
            self._end_watch(
                watch,
                CompactedError(
                    reason or TEXT_COMPACTED,
                    grpc.StatusCode.OUT_OF_RANGE,
                    compact_revision=response.compact_revision,
                ),
            )
        else:
            self._forget_id(watch)
            self._end_watch(watch, error_from_reason(reason))
            if is_token_refusal_text(reason):
                # These have the same token, and each refusal would take a round trip.
                for unsent in list(self._unsent):
                    self._end_watch(unsent, error_from_reason(reason))
        self.close_if_idle()

    def _handle_ahead(self, watch: WatchState) -> None:
        """Handle a resumed watch that the member has cancelled, because it is ahead of a restored cluster."""
        if watch.resumed_at < watch.reached_revision:
            self._send_cancel(watch)
            self._end_watch(watch, _restore_error(watch.reached_revision, watch.resumed_at))
        else:  # it has seen none of the lost revisions, and waits for its start on purpose
            self._create_again(watch)

    def _create_again(self, watch: WatchState) -> None:
        self._send_cancel(watch)
        self._send_create(watch)

    def _send_cancel(self, watch: WatchState) -> None:
        """Cancel a watch at the server. If its id is not known yet, `_match_creation` does so later."""
        if self._forget_id(watch):
            self.send(pb.WatchRequest(cancel_request=pb.WatchCancelRequest(watch_id=watch.watch_id)))

    def _forget_id(self, watch: WatchState) -> bool:
        """Stop routing responses to a watch. Return False if it has no server-side id."""
        if self._by_id.get(watch.watch_id) is not watch:
            return False
        del self._by_id[watch.watch_id]
        return True

    def _end_watch(self, watch: WatchState, error: EtcdError | None) -> None:
        watch.stage = Stage.ENDED
        watch.error = error
        self._watches.pop(watch, None)
        self._unsent.pop(watch, None)
        self._notify(watch)

    # Events.

    def _find_size_error(self, watch: WatchState, response: pb.WatchResponse) -> EtcdError | None:
        """Apply `max_message_bytes` to each event, or to the whole response if it must not be split."""
        error = find_size_error(self.caller.settings, [response])
        if error is None:
            return None
        wanted = [event for event in response.events if event.kv.mod_revision >= watch.next_revision]
        if watch.request.fragment or len(wanted) < len(response.events):
            return find_size_error(self.caller.settings, wanted)
        return error

    def _handle_events(self, watch: WatchState, response: pb.WatchResponse) -> None:
        if watch.namespace is not None:
            watch.namespace.leave_events(response.events)
        watch.fragments += [
            event for event in response.events if event.kv.mod_revision >= watch.next_revision
        ]
        if response.fragment:
            return
        events, watch.fragments = watch.fragments, []
        if response.events and not events:
            return  # all of these events were already delivered
        # A response with events reports the store's revision, but more events up to it may still follow.
        revision = events[-1].kv.mod_revision if events else response.header.revision
        watch.next_revision = max(watch.next_revision, revision + 1)
        self._deliver(watch, ReceivedBatch(revision, events))

    def _deliver_progress(self, header: pb.ResponseHeader) -> None:
        """Deliver the response to `request_progress` to all open watches."""
        for watch in self._watches:
            if watch.stage is Stage.OPEN:
                if watch.earlier_requests < self._responses:  # or it may answer a request before the creation
                    watch.reported = header.revision, self._order
                self._deliver(watch, ReceivedBatch(header.revision, [], is_in_order=False))
        self._ask_for_order(header.member_id)

    def _ask_for_order(self, member_id: int) -> None:
        """Find out, once for each stream, whether its progress notifications can overtake events."""
        order = self._order
        target = self._target

        async def ask(endpoint: Endpoint) -> None:
            with suppress(EtcdError):  # without an answer, the watches resume after their last events
                order.follows_events = await has_ordered_progress(
                    self.caller, endpoint, self.caller.settings.timeout, member_id
                )

        if target is not None and not order.is_asked:
            order.is_asked = True
            self.caller.transport.run_in_background(ask(target), "version-check")

    def _deliver(self, watch: WatchState, batch: ReceivedBatch) -> None:
        watch.batches.append(batch)
        watch.buffered_events += len(batch.events)
        if watch.buffered_events > self._buffered_events_max:
            self._send_cancel(watch)
            watch.stage = Stage.PAUSED
        self._notify(watch)

    def _notify(self, watch: WatchState) -> None:
        watch.changed.notify()


async def has_ordered_progress(
    caller: Caller, endpoint: Endpoint, timeout: float | None, member_id: int = 0
) -> bool:
    """Return whether requested progress notifications never overtake events there. Raises EtcdError.

    Args:
        member_id: the member that must answer, unless it is 0. An endpoint may lead to several.
    """
    try:
        status = await caller.call(rpcs.STATUS, pb.StatusRequest(), timeout=timeout, endpoint=endpoint.text)
    except PermissionDenied:
        return True  # only newer releases restrict the Status RPC
    except Unimplemented:
        return False
    if member_id not in (0, status.header.member_id):
        return False
    major, minor, patch = (int(part) for part in [*re.findall(r"\d+", status.version), 0, 0, 0][:3])
    return (major, minor) > (3, 5) or patch >= _ORDERED_PROGRESS_SINCE.get((major, minor), math.inf)


def find_size_error(settings: Settings, messages: Iterable[Message]) -> EtcdError | None:
    """Return the error that gRPC would report if one of these messages exceeds `max_message_bytes`."""
    for message in messages if limits_responses(settings) else ():
        if (size := message.ByteSize()) > settings.max_message_bytes:
            text = f"CLIENT: Received message larger than max ({size} vs. {settings.max_message_bytes})"
            return ResourceExhausted(text, grpc.StatusCode.RESOURCE_EXHAUSTED)
    return None


def _restore_error(reached: int, revision: int) -> CompactedError:
    text = f"the cluster has gone back from revision {reached} to {revision}, as after a restore"
    return CompactedError(text, grpc.StatusCode.OUT_OF_RANGE, compact_revision=revision)


def error_from_reason(text: str) -> EtcdError:
    """Convert the `cancel_reason` of a watch to an exception."""
    status = _STATUS.fullmatch(text)
    if text == TEXT_PERMISSION_DENIED:  # from etcd's gRPC proxy
        return error_from_status(grpc.StatusCode.PERMISSION_DENIED, text)
    if status is None:
        return WatchEnded(text or "the server has ended the watch")
    return error_from_status(_CODES.get(status[1].lower(), grpc.StatusCode.UNKNOWN), status[2])
