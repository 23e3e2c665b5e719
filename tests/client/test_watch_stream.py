"""`WatchStream` without a server: the watches it creates, and that every event is delivered once."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcdpy.client import Client, CompactedError, PermissionDenied, Settings, WatchEnded
from etcdpy.client.errors import TEXT_INVALID_TOKEN, TEXT_PERMISSION_DENIED
from etcdpy.client.sync_async import run_sync
from etcdpy.client.transport.caller import Caller
from etcdpy.client.transport.sync_transport import SyncTransport
from etcdpy.client.watch.stream import Stage, WatchState, WatchStream, error_from_reason
from etcdpy.proto import kv_pb2
from etcdpy.proto import rpc_pb2 as pb

pytestmark = pytest.mark.land


class ListStream(WatchStream):
    """A `WatchStream` that appends its requests to a list."""

    def __init__(self, **settings: Any) -> None:
        caller = Caller(Settings(**settings), SyncTransport(Settings(**settings)))
        super().__init__(caller, buffered_events_max=5)
        self.sent: list[pb.WatchRequest] = []

    def ensure_running(self) -> None:
        pass

    def _suspect_restore(self, watch: WatchState) -> None:
        pass  # there is no server to read from

    def send(self, request: pb.WatchRequest) -> None:
        self.sent.append(request)

    def connect(self) -> list[pb.WatchCreateRequest]:
        """Open a new stream and return the creations that were sent on it."""
        self.sent.clear()
        self.on_open()
        return [one.create_request for one in self.sent]


def put(revision: int, key: bytes = b"k") -> kv_pb2.Event:
    return kv_pb2.Event(kv=kv_pb2.KeyValue(key=key, mod_revision=revision))


def response(watch_id: int, revision: int, events: Any = (), **fields: Any) -> pb.WatchResponse:
    header = pb.ResponseHeader(revision=revision)
    return pb.WatchResponse(header=header, watch_id=watch_id, events=events, **fields)


def open_watch(stream: ListStream, start: int = 0, now: int = 10) -> WatchState:
    watch = stream.add(pb.WatchCreateRequest(key=b"k", start_revision=start))
    (request,) = stream.connect()
    stream.on_response(response(request.watch_id, now, created=True))
    return watch


def delivered_revisions(stream: ListStream, watch: WatchState) -> list[int]:
    revisions = []
    while (batch := stream.pop_batch(watch)) is not None:
        revisions += [event.kv.mod_revision for event in batch.events]
    return revisions


def test_watch_from_now_resumes_at_the_revision_of_its_creation() -> None:
    stream = ListStream()
    watch = open_watch(stream, now=10)
    assert watch.was_created
    assert [one.start_revision for one in stream.connect()] == [11]


def test_creation_without_a_response_is_repeated_from_now() -> None:
    stream = ListStream()
    stream.add(pb.WatchCreateRequest(key=b"k"))
    assert [one.start_revision for one in stream.connect()] == [0]
    assert [one.start_revision for one in stream.connect()] == [0]


@pytest.mark.parametrize(("reason", "ended"), [(TEXT_INVALID_TOKEN, 10), (TEXT_PERMISSION_DENIED, 2)])
def test_a_refused_token_ends_the_unsent_watches_at_once(reason: str, ended: int) -> None:
    stream = ListStream()
    watches = [stream.add(pb.WatchCreateRequest(key=b"k")) for _ in range(10)]
    stream.connect()
    stream.reopen_with_new_token = lambda: False  # type: ignore[method-assign]
    for _ in range(2):
        stream.on_response(response(-1, 10, created=True, canceled=True, cancel_reason=reason))
    assert [watch.error.text for watch in watches if watch.error] == [reason] * ended


def test_watch_resumes_after_the_last_event() -> None:
    stream = ListStream()
    watch = open_watch(stream)
    stream.on_response(response(watch.watch_id, 30, [put(12), put(15)]))
    assert delivered_revisions(stream, watch) == [12, 15]
    # The header's 30 is the revision of the store; events between 15 and 30 may still follow.
    assert [one.start_revision for one in stream.connect()] == [16]


def test_watch_resumes_after_a_progress_notification() -> None:
    stream = ListStream()
    watch = open_watch(stream)
    stream.on_response(response(watch.watch_id, 30))
    assert [one.start_revision for one in stream.connect()] == [31]


def test_requested_progress_of_an_unknown_version_does_not_change_the_position() -> None:
    stream = ListStream()
    watch = open_watch(stream)
    stream.on_response(response(-1, 30))
    batch = stream.pop_batch(watch)
    assert batch is not None
    assert (batch.revision, batch.events) == (30, [])
    assert [one.start_revision for one in stream.connect()] == [11]


def answer_status(stream: ListStream, status: pb.StatusResponse | Exception) -> None:
    async def call(*_: Any, **__: Any) -> pb.StatusResponse:
        if isinstance(status, Exception):
            raise status
        return status

    stream._target = stream.caller.current_endpoint
    stream.caller.call = call  # type: ignore[method-assign,assignment]
    stream.caller.transport.run_in_background = lambda work, _: run_sync(work)  # type: ignore[method-assign,assignment]


@pytest.mark.parametrize(
    ("status", "start"),
    [
        (pb.StatusResponse(version="3.5.13", header={"member_id": 1}), 31),
        (pb.StatusResponse(version="3.5.12", header={"member_id": 1}), 11),
        (pb.StatusResponse(version="3.7.0", header={"member_id": 2}), 11),
        (WatchEnded("no answer"), 11),
    ],
    ids=["in order", "it may overtake", "another member", "unknown"],
)
def test_watch_resumes_after_requested_progress_that_cannot_overtake(status: Any, start: int) -> None:
    stream = ListStream()
    watch = open_watch(stream)
    answer_status(stream, status)
    stream.request_progress()
    stream.on_response(pb.WatchResponse(header={"revision": 30, "member_id": 1}, watch_id=-1))
    assert [one.start_revision for one in stream.connect()] == [start]
    # The version of the next member says nothing about that notification.
    answer_status(stream, pb.StatusResponse(version="3.7.0"))
    stream.on_response(response(-1, 30))
    assert watch.stage is Stage.CREATING
    assert [one.start_revision for one in stream.connect()] == [start]


def test_progress_that_was_requested_before_a_watch_does_not_move_it() -> None:
    stream = ListStream()
    open_watch(stream)
    answer_status(stream, pb.StatusResponse(version="3.7.0"))
    stream.request_progress()
    late = stream.add(pb.WatchCreateRequest(key=b"k", start_revision=2))
    stream.on_response(response(late.watch_id, 30, created=True))
    stream.on_response(response(-1, 30))
    stream.on_open()
    assert [watch.next_revision for watch in stream._watches] == [31, 2]


def test_fragments_are_joined_and_incomplete_ones_are_dropped() -> None:
    stream = ListStream()
    watch = open_watch(stream)
    stream.on_response(response(watch.watch_id, 12, [put(12, b"a")], fragment=True))
    assert stream.pop_batch(watch) is None
    assert [one.start_revision for one in stream.connect()] == [11]
    stream.on_response(response(watch.watch_id, 12, created=True))
    stream.on_response(response(watch.watch_id, 12, [put(12, b"a")], fragment=True))
    stream.on_response(response(watch.watch_id, 12, [put(12, b"b")]))
    batch = stream.pop_batch(watch)
    assert batch is not None
    assert [event.kv.key for event in batch.events] == [b"a", b"b"]


@pytest.mark.parametrize("limit", [-1, 4 << 20])
@pytest.mark.parametrize("prev_kv", [False, True])
def test_fragments_are_requested_only_after_a_response_was_too_large(limit: int, prev_kv: bool) -> None:
    stream = ListStream(max_message_bytes=limit)
    watch = stream.add(pb.WatchCreateRequest(key=b"k", fragment=True, prev_kv=prev_kv))
    stream.add(pb.WatchCreateRequest(key=b"whole"))
    assert [one.fragment for one in stream.connect()] == [False]
    assert stream.can_reopen(error_from_reason("rpc error: code = Internal desc = Received RST_STREAM"))
    large_request = "rpc error: code = ResourceExhausted desc = grpc: received message larger than max"
    assert not stream.can_reopen(error_from_reason(large_request))
    assert [one.fragment for one in stream.connect()] == [False]
    too_large = error_from_reason("rpc error: code = ResourceExhausted desc = message larger than max")
    assert stream.can_reopen(too_large)
    stream.connect()
    stream.on_response(response(watch.watch_id, 10, created=True))
    assert [one.create_request.fragment for one in stream.sent] == [True, False]
    assert not stream.can_reopen(too_large)
    stream.add(pb.WatchCreateRequest(key=b"later", fragment=True))
    assert not stream.sent[-1].create_request.fragment


def test_repeated_events_are_dropped() -> None:
    stream = ListStream()
    watch = open_watch(stream)
    stream.on_response(response(watch.watch_id, 12, [put(11), put(12)]))
    stream.on_response(response(watch.watch_id, 13, [put(12), put(13)]))
    assert delivered_revisions(stream, watch) == [11, 12, 13]


def test_compaction_ends_the_watch_and_reports_the_revision() -> None:
    stream = ListStream()
    watch = open_watch(stream, start=3)
    stream.on_response(response(watch.watch_id, 12, canceled=True, compact_revision=9))
    assert watch.stage is Stage.ENDED
    assert isinstance(watch.error, CompactedError)
    assert watch.error.compact_revision == 9
    assert stream.connect() == []


def test_refusal_without_id_belongs_to_the_oldest_creation() -> None:
    stream = ListStream()
    first = stream.add(pb.WatchCreateRequest(key=b"a"))
    second = stream.add(pb.WatchCreateRequest(key=b"b"))
    stream.connect()
    reason = "rpc error: code = PermissionDenied desc = etcdserver: permission denied"
    stream.on_response(response(-1, 5, created=True, canceled=True, cancel_reason=reason))
    assert isinstance(first.error, PermissionDenied)
    stream.on_response(response(second.watch_id, 5, created=True))
    assert second.stage is Stage.OPEN


def test_creations_are_sent_together_once_the_server_has_used_an_id_of_ours() -> None:
    stream = ListStream()
    watches = [stream.add(pb.WatchCreateRequest(key=b"k")) for _ in range(3)]
    assert len(stream.connect()) == 1
    stream.on_response(response(watches[0].watch_id, 5, created=True))
    assert len(stream.sent) == 3


def test_proxy_that_numbers_watches_itself_gets_one_creation_at_a_time() -> None:
    stream = ListStream()
    watches = [stream.add(pb.WatchCreateRequest(key=b"k")) for _ in range(6)]
    stream._last_id = 0
    stream.connect()
    stream.cancel(watches.pop())  # it is never sent
    for number in range(5):
        assert sum(one.HasField("create_request") for one in stream.sent) == number + 1
        if number == 2:
            stream.cancel(watches[2])  # our id for it is that of the next one at the proxy
        stream.on_response(response(number, 10, created=True))
    assert [one.cancel_request.watch_id for one in stream.sent if one.HasField("cancel_request")] == [2]
    for number in range(5):
        stream.on_response(response(number, 20, [put(11 + number)]))
    assert [delivered_revisions(stream, watch) for watch in watches] == [[11], [12], [], [14], [15]]
    assert len(stream.sent) == 6


def test_errors_for_cancel_reasons() -> None:
    assert isinstance(error_from_reason(""), WatchEnded)
    assert isinstance(error_from_reason("because"), WatchEnded)
    assert error_from_reason("rpc error: code = NoSuchCode desc = x").text == "x"


def test_watch_of_a_slow_user_is_paused_and_resumed() -> None:
    stream = ListStream()
    watch = open_watch(stream)
    stream.sent.clear()
    stream.on_response(response(watch.watch_id, 20, [put(number) for number in range(11, 18)]))
    assert watch.stage is Stage.PAUSED
    assert [one.WhichOneof("request_union") for one in stream.sent] == ["cancel_request"]
    stream.on_response(response(watch.watch_id, 20, [put(18)]))
    assert stream.connect() == []
    assert delivered_revisions(stream, watch) == list(range(11, 18))
    assert [one.create_request.start_revision for one in stream.sent] == [18]


def test_cancelled_watch_ignores_later_responses() -> None:
    stream = ListStream()
    watch = open_watch(stream)
    stream.cancel(watch)
    assert stream.sent[-1].cancel_request.watch_id == watch.watch_id
    stream.on_response(response(watch.watch_id, 20, [put(11)]))
    stream.on_response(response(watch.watch_id, 20, canceled=True))
    assert (watch.error, list(watch.batches)) == (None, [])
    assert not stream.is_needed()


class WatchScenario:
    """A server that sends one key's history in pieces over a connection that can break at any time."""

    def __init__(self) -> None:
        self.stream = ListStream()
        self.revision = 10
        self.history: list[int] = []
        self.watch = open_watch(self.stream, now=self.revision)
        self.seen: list[int] = []
        self._sent_to = self.revision + 1

    def step(self, action: str, count: int) -> None:
        getattr(self, action)(count)
        if self.watch.stage is Stage.CREATING:
            self._sent_to = self.stream.sent[-1].create_request.start_revision
            self.stream.on_response(response(self.watch.watch_id, self.revision, created=True))

    def write(self, count: int) -> None:
        self.history += range(self.revision + 1, self.revision + 1 + count)
        self.revision += count

    def send(self, count: int, **fields: Any) -> None:
        chosen = [one for one in self.history if one >= self._sent_to][:count]
        if chosen:
            self.stream.on_response(
                response(self.watch.watch_id, self.revision, [put(one) for one in chosen], **fields)
            )
            self._sent_to = chosen[-1] + 1

    def send_fragment(self, count: int) -> None:
        self.send(count, fragment=True)
        self.disconnect(count)

    def send_again(self, count: int) -> None:
        """Send the same events twice, which no server should do."""
        self._sent_to = max(self._sent_to - count, 11)
        self.send(count)

    def send_progress(self, _count: int) -> None:
        if self._sent_to > self.revision:
            self.stream.on_response(response(self.watch.watch_id, self.revision))

    def disconnect(self, _count: int) -> None:
        self.stream.connect()

    def read(self, _count: int) -> None:
        self.seen += delivered_revisions(self.stream, self.watch)


ACTIONS = ["write", "send", "send_fragment", "send_again", "send_progress", "disconnect", "read"]
steps = st.tuples(st.sampled_from(ACTIONS), st.integers(1, 4))


@pytest.mark.release
@given(st.lists(steps, max_size=60))
def test_every_event_is_delivered_once_and_in_order(actions: list[tuple[str, int]]) -> None:
    scenario = WatchScenario()
    for action, count in actions:
        scenario.step(action, count)
    while len(scenario.seen) < len(scenario.history):
        before = len(scenario.seen)
        scenario.step("read", 0)
        scenario.step("disconnect", 0)
        scenario.step("send", 4)
        scenario.step("read", 0)
        assert len(scenario.seen) > before, "no progress"
    assert scenario.seen == scenario.history


def test_watch_with_a_closed_client_raises() -> None:
    client = Client("127.0.0.1:1", timeout=0.1)
    client.close()
    with pytest.raises(Exception, match="closed"):
        client.watch("k")
