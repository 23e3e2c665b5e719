"""The Watch service: create, cancel, progress, fragments and slow clients."""

import pytest

from etcdpy.api.rpc.services.watch import GRPC_OVERHEAD_BYTES, PENDING_BYTES_MAX, fragments
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.kv_pb2 import Event, KeyValue
from etcdpy.server.interfaces.errors import Damaged, DataLoss
from etcdpy.state.mvcc import records
from etcdpy.state.mvcc.watch.events import encode_event, join_fields
from etcdpy.state.mvcc.watch.watcher import STEP_ROWS_MAX
from tests.api.rpc.fakes import WATCH, FakeConfig, FakeMember, Stream
from tests.api.rpc.harness import run_async, serving_member

pytestmark = pytest.mark.usefixtures("transport")


@pytest.fixture
def member() -> FakeMember:
    return FakeMember()


@pytest.fixture
def stream(member: FakeMember) -> Stream:
    return Stream(member)


def test_watch_is_created_and_receives_events(member: FakeMember, stream: Stream) -> None:
    member.write(b"a", b"0")
    stream.create()
    (created,) = stream.receive()
    assert (created.created, created.watch_id, created.canceled) == (True, 0, False)
    assert created.header == pb.ResponseHeader(
        cluster_id=member.cluster_id, member_id=member.member_id, revision=2, raft_term=2
    )
    member.write(b"a", b"1")
    member.write(b"b", b"2")
    member.delete(b"a")
    put, deleted = stream.receive()
    assert (put.header.revision, put.header.cluster_id, put.watch_id) == (3, member.cluster_id, 0)
    assert (put.events[0].type, put.events[0].kv.value, put.events[0].kv.mod_revision) == (0, b"1", 3)
    assert deleted.header.revision == 5
    assert (deleted.events[0].type, deleted.events[0].kv.key) == (Event.DELETE, b"a")


def test_ids_start_at_zero_and_skip_used_ones(stream: Stream) -> None:
    for watch_id in (1, 2, 9, 0, 0):
        stream.create(watch_id=watch_id)
    stream.send(cancel_request={"watch_id": 3})
    stream.create()
    assert [response.watch_id for response in stream.receive()] == [1, 2, 9, 0, 3, 3, 4]


def test_events_have_the_id_of_their_watch(member: FakeMember, stream: Stream) -> None:
    for watch_id in (7, 1023, 0, 1024, -5):
        stream.create(watch_id=watch_id)
    stream.create(b"b")
    stream.receive()
    member.write(b"a")
    assert sorted(response.watch_id for response in stream.receive()) == [-5, 0, 7, 1023, 1024]


def rejection(stream: Stream) -> str:
    (response,) = stream.receive()
    assert (response.created, response.canceled, response.watch_id) == (True, True, -1)
    assert response.header.revision == stream.member.state.store.revision
    return response.cancel_reason


def test_used_id_is_rejected(member: FakeMember, stream: Stream) -> None:
    stream.create(watch_id=5)
    stream.receive()
    stream.create(watch_id=5)
    assert rejection(stream) == "mvcc: duplicate watch ID provided on the WatchStream"
    member.write(b"a")
    assert [response.watch_id for response in stream.receive()] == [5]


def test_empty_range_is_rejected(stream: Stream) -> None:
    stream.create(b"b", range_end=b"a")
    assert rejection(stream) == "mvcc: watcher range is empty"
    stream.create(b"b", range_end=b"b")
    assert rejection(stream) == "mvcc: watcher range is empty"


def test_negative_start_revision_is_rejected(stream: Stream) -> None:
    stream.create(start_revision=-1)
    assert rejection(stream) == "etcdserver: mvcc: required revision has been compacted"


@pytest.mark.parametrize("watch_id", [0, 4])
def test_rejected_watch_does_not_use_an_id(stream: Stream, watch_id: int) -> None:
    stream.create(b"b", range_end=b"a", watch_id=watch_id)
    stream.receive()
    stream.create(watch_id=watch_id)
    assert [(response.watch_id, response.canceled) for response in stream.receive()] == [(watch_id, False)]


def test_ids_of_cancelled_watches_are_not_reused(stream: Stream) -> None:
    stream.create()
    stream.send(cancel_request=pb.WatchCancelRequest(watch_id=0))
    stream.create()
    assert [response.watch_id for response in stream.receive()] == [0, 0, 1]


def test_watches_receive_the_keys_of_their_range(member: FakeMember, stream: Stream) -> None:
    stream.create(b"b", range_end=b"d", watch_id=1)
    stream.create(b"b", range_end=b"\0", watch_id=2)
    stream.create(b"", range_end=b"\0", watch_id=3)
    stream.receive()
    received: dict[bytes, list[int]] = {}
    for key in (b"a", b"c", b"d"):
        member.write(key)
        received[key] = sorted(response.watch_id for response in stream.receive())
    assert received == {b"a": [3], b"c": [1, 2, 3], b"d": [2, 3]}


def test_past_events_are_sent_in_one_response(member: FakeMember, stream: Stream) -> None:
    for value in (b"1", b"2", b"3"):
        member.write(b"a", value)
    stream.create(start_revision=3)
    (created,) = stream.receive()
    assert created.created
    member.state.hub.catch_up()
    (response,) = stream.receive()
    assert [event.kv.value for event in response.events] == [b"2", b"3"]
    assert response.header.revision == 4


def test_filters_and_previous_values_are_applied(member: FakeMember, stream: Stream) -> None:
    stream.create(filters=[pb.WatchCreateRequest.NOPUT], prev_kv=True)
    stream.create(filters=[pb.WatchCreateRequest.NODELETE], prev_kv=True)
    stream.receive()
    member.write(b"a", b"1")
    member.write(b"a", b"2")
    member.delete(b"a")
    received = [(response.watch_id, response.events[0]) for response in stream.receive()]
    assert [watch_id for watch_id, _ in received] == [1, 1, 0]
    assert [event.HasField("prev_kv") for _, event in received] == [False, True, True]
    assert [event.prev_kv.value for _, event in received] == [b"", b"1", b"2"]


def test_compacted_history_cancels_the_watch(member: FakeMember, stream: Stream) -> None:
    for _ in range(4):
        member.write(b"a")
    member.state.store.compact(4)
    stream.create(start_revision=2)
    (created,) = stream.receive()
    assert (created.created, created.canceled) == (True, False)
    member.state.hub.catch_up()
    (cancelled,) = stream.receive()
    assert (cancelled.canceled, cancelled.compact_revision, cancelled.watch_id) == (True, 4, 0)
    assert (cancelled.header.revision, cancelled.header.raft_term) == (0, 2)
    assert (cancelled.cancel_reason, len(cancelled.events)) == ("", 0)
    stream.send(cancel_request=pb.WatchCancelRequest(watch_id=0))
    stream.send(cancel_request=pb.WatchCancelRequest(watch_id=0))
    (response,) = stream.receive()
    assert (response.canceled, response.watch_id, response.compact_revision) == (True, 0, 0)


def test_cancelled_watch_receives_no_events(member: FakeMember, stream: Stream) -> None:
    stream.create()
    stream.create(watch_id=9)
    stream.receive()
    stream.send(cancel_request=pb.WatchCancelRequest(watch_id=9))
    (response,) = stream.receive()
    assert (response.canceled, response.watch_id, response.cancel_reason) == (True, 9, "")
    assert response.header.revision == 1
    member.write(b"a")
    assert [response.watch_id for response in stream.receive()] == [0]


def test_unknown_id_and_empty_request_get_no_response(stream: Stream) -> None:
    stream.send(cancel_request=pb.WatchCancelRequest(watch_id=3))
    stream.send()
    assert stream.receive() == []
    assert not stream.call.closed


def test_progress_request_returns_the_revision(member: FakeMember, stream: Stream) -> None:
    stream.send(progress_request=pb.WatchProgressRequest())
    assert stream.receive() == []
    stream.create()
    member.write(b"b")
    stream.receive()
    stream.send(progress_request=pb.WatchProgressRequest())
    (response,) = stream.receive()
    assert (response.watch_id, response.header.revision, len(response.events)) == (-1, 2, 0)
    assert not response.created
    stream.create(start_revision=1)
    stream.receive()
    stream.send(progress_request=pb.WatchProgressRequest())
    assert stream.receive() == []
    member.state.hub.catch_up()
    stream.send(progress_request=pb.WatchProgressRequest())
    assert summaries(stream) == [(-1, 2, 0)]


def summaries(stream: Stream) -> list[tuple[int, int, int]]:
    """Return the ID, the header's revision and the number of events of each response."""
    return [(each.watch_id, each.header.revision, len(each.events)) for each in stream.receive()]


def collect(member: FakeMember, key: bytes) -> None:
    txn = member.state.store.begin()
    txn.put(key, b"")
    events = txn.end()
    member.state.hub.collect(member.state.store.revision, events)


def test_collected_events_precede_a_cancellation(member: FakeMember, stream: Stream) -> None:
    stream.create(watch_id=7)
    collect(member, b"a")
    stream.send(cancel_request={"watch_id": 7})
    assert summaries(stream) == [(7, 1, 0), (7, 2, 1), (7, 2, 0)]


def test_a_new_watch_gets_all_events_after_its_first_header(member: FakeMember, stream: Stream) -> None:
    txn = member.state.store.begin()
    txn.put(b"a", b"")
    events = txn.end()
    stream.create()
    member.publish(events)
    assert summaries(stream) == [(0, 1, 0), (0, 2, 1)]


@pytest.mark.parametrize("error", [DataLoss("damaged"), Damaged()], ids=["last copy", "has peers"])
def test_damage_ends_the_stream_only_if_another_member_can_serve_it(member, stream, error):
    stream.create(watch_id=7)
    stream.receive()
    member.state.hub.end_all(error)
    ended = [(each.watch_id, each.canceled, "damaged" in each.cancel_reason) for each in stream.receive()]
    expected = ([], True) if isinstance(error, Damaged) else ([(7, True, True)], False)
    assert (ended, stream.call.closed) == expected


class TestProgressBehindOtherStreams:
    @pytest.fixture(autouse=True)
    def fill_outbox(self, member: FakeMember, stream: Stream) -> None:
        stream.create(watch_id=7, progress_notify=True)
        stream.receive()
        member.state.hub.tick(0.0)
        other = Stream(member)
        for _ in range(STEP_ROWS_MAX + 1):
            other.create(b"other")
        collect(member, b"other")

    def test_waiting_requests_share_a_later_response(self, member: FakeMember, stream: Stream) -> None:
        for _ in range(3):
            stream.send(progress_request={})
        member.write(b"a")
        assert summaries(stream) == [(-1, 2, 0), (7, 3, 1), (-1, 3, 0)]

    def test_a_notification_is_not_ahead_of_the_events(self, member: FakeMember, stream: Stream) -> None:
        member.state.hub.tick(600.0)
        member.write(b"a")
        assert summaries(stream) == [(7, 2, 0), (7, 3, 1)]

    def test_a_newer_watch_that_lags_prevents_the_response(self, member: FakeMember, stream: Stream) -> None:
        stream.send(progress_request={})
        stream.create(b"other", start_revision=1)
        member.state.hub.drain()
        assert [each.created for each in stream.receive()] == [True]


def test_progress_is_sent_periodically(member: FakeMember, stream: Stream) -> None:
    stream.create(progress_notify=True)
    stream.create()
    stream.receive()
    hub = member.state.hub
    assert hub.tick(0.0) == 0
    assert hub.tick(600.0) == 1  # the interval of one stream has ended
    (response,) = stream.receive()
    assert (response.watch_id, response.header.revision, len(response.events)) == (0, 1, 0)
    assert member.metrics.watching.responses_s.count == 1
    assert (hub.tick(1199.0), hub.tick(1200.0)) == (0, 1)


class TestFragments:
    MAX = 1000 + GRPC_OVERHEAD_BYTES

    @pytest.fixture
    def member(self) -> FakeMember:
        return FakeMember(config=FakeConfig(max_request_bytes=1000))

    def write(self, member: FakeMember, count: int, size: int) -> None:
        txn = member.state.store.begin()
        for number in range(count):
            txn.put(b"a%d" % number, b"v" * size)
        member.publish(txn.end())

    def test_large_response_is_fragmented(self, member: FakeMember, stream: Stream) -> None:
        stream.create(range_end=b"b", fragment=True, watch_id=6)
        stream.call.sent.clear()
        self.write(member, 10, 130_000)
        assert all(len(message) < self.MAX for message in stream.call.sent)
        parts = stream.receive()
        assert [part.fragment for part in parts] == [True, True, False]
        assert [len(part.events) for part in parts] == [4, 4, 2]
        assert {(part.watch_id, part.header.revision) for part in parts} == {(6, 2)}
        keys = [event.kv.key for part in parts for event in part.events]
        assert keys == [b"a%d" % number for number in range(10)]

    def test_the_header_counts_towards_the_limit(self, member: FakeMember, stream: Stream) -> None:
        stream.create(range_end=b"b", fragment=True, watch_id=-6)
        for size in range(self.MAX // 2 - 50, self.MAX // 2 - 20, 4):
            self.write(member, 2, size)
        assert self.MAX - 9 <= max(map(len, stream.call.sent)) < self.MAX

    def test_response_without_fragment_option_is_not_split(self, member: FakeMember, stream: Stream) -> None:
        stream.create(range_end=b"b", watch_id=6)
        stream.receive()
        self.write(member, 10, 130_000)
        self.write(member, 10, 230_000)
        assert summaries(stream) == [(6, 2, 10), (6, 3, 10)]

    def test_single_event_and_small_response_are_not_split(self, member: FakeMember, stream: Stream) -> None:
        stream.create(range_end=b"b", fragment=True)
        stream.receive()
        self.write(member, 1, self.MAX)
        self.write(member, 3, 100_000)
        assert [(len(part.events), part.fragment) for part in stream.receive()] == [(1, False), (3, False)]

    def test_event_above_the_limit_is_a_fragment_of_its_own(self, member: FakeMember, stream: Stream) -> None:
        stream.create(range_end=b"b", fragment=True)
        stream.receive()
        self.write(member, 3, self.MAX)
        assert [(len(part.events), part.fragment) for part in stream.receive()] == [
            (1, True),
            (1, True),
            (1, False),
        ]


class TestSlowClients:
    def test_slow_client_receives_all_events_later(self, member: FakeMember, stream: Stream) -> None:
        stream.create()
        stream.receive()
        stream.call.is_writable = False
        member.write(b"a", b"x" * PENDING_BYTES_MAX)
        member.write(b"a", b"1")
        member.write(b"a", b"2")
        assert len(stream.call.queued) == 1
        stream.call.is_writable = True
        stream.call.flush()
        member.write(b"a", b"3")
        member.state.hub.catch_up()
        values = [event.kv.value for response in stream.receive() for event in response.events]
        assert values[1:] == [b"1", b"2", b"3"]

    @pytest.mark.parametrize(("responses", "sizes"), [(511, [1, 1, 1]), (512, [3])])
    def test_revisions_are_merged_only_behind_512_unsent_responses(self, member, stream, responses, sizes):
        stream.create()
        member.write(b"a")  # what the client has read does not count
        stream.receive()
        stream.call.is_writable = False
        member.write(b"a", bytes(PENDING_BYTES_MAX // 2))
        for _ in range(responses - 2):
            member.write(b"a")
        for value in (bytes(PENDING_BYTES_MAX // 2), b"1", b"2", b"3"):
            member.write(b"a", value)
        stream.call.is_writable = True
        stream.call.flush()
        member.state.hub.catch_up()
        assert [len(response.events) for response in stream.receive()] == [1] * responses + sizes

    @pytest.mark.parametrize(("spare_mib", "accepted"), [(64, 100), (2, 70)])
    def test_a_batch_for_many_watches_is_queued_if_memory_allows(
        self, member, stream, monkeypatch, spare_mib, accepted
    ):
        shared = stream.call.client.shared
        monkeypatch.setattr(shared, "short_bytes", shared.memory.used + (spare_mib << 20))
        for _ in range(100):
            stream.create()
        stream.call.is_writable = False
        member.write(b"a", bytes(30_000))
        assert len(stream.call.queued) == accepted

    def test_four_revisions_are_no_backlog_however_many_watches_get_them(self, member, stream):
        for _ in range(200):
            stream.create()
        stream.call.is_writable = False
        for _ in range(4):
            member.write(b"a", bytes(3000))
        assert len(stream.call.queued) == 800

    def test_requests_of_a_slow_client_are_not_read(self, member: FakeMember, stream: Stream) -> None:
        stream.create()
        stream.call.is_writable = False
        for _ in range(2):
            member.write(b"a", b"x" * (PENDING_BYTES_MAX + 1))
            member.write(b"a", b"refused")
            stream.send()
            assert not stream.call.is_reading
            stream.call.flush()
            assert stream.call.is_reading
            member.state.hub.catch_up()
            stream.call.flush()
            assert stream.receive()[-1].events[0].kv.value == b"refused"

    @pytest.mark.parametrize("spare_bytes", [0, 1])
    def test_fewer_unsent_bytes_stop_requests_if_memory_is_short(
        self, member, stream, monkeypatch, spare_bytes
    ):
        stream.create()
        stream.call.is_writable = False
        member.write(b"a", bytes(100_000))
        shared = stream.call.client.shared
        monkeypatch.setattr(shared, "short_bytes", shared.memory.used + spare_bytes)
        stream.send()
        assert stream.call.is_reading == bool(spare_bytes)

    @pytest.mark.patches
    def test_each_shortage_of_memory_only_delays_the_events(self, member, stream, monkeypatch):
        client, waiting, answers = stream.call.client, [], []
        monkeypatch.setattr(client.shared, "short_bytes", 0)
        client.wait = lambda call, need, size, resume: waiting.append(resume)
        stream.create()
        stream.create()
        for last in (3, 5):
            stream.receive()
            client.has_room = lambda *_: False
            member.write(b"a")
            member.write(b"a")
            member.state.store.compact(last)
            client.has_room = lambda need, size, is_overdue: answers.append(is_overdue) or True
            waiting.pop()()
            member.state.hub.catch_up()
            assert summaries(stream) == [(one, at, 1) for one in (0, 1) for at in (last - 1, last)]
        assert (waiting, answers) == ([], [True, False, False, False] * 2)

    def test_slow_client_does_not_delay_other_streams(self, member: FakeMember, stream: Stream) -> None:
        other = Stream(member)
        stream.create()
        other.create()
        other.receive()
        stream.call.is_writable = False
        member.write(b"a", b"x" * PENDING_BYTES_MAX)
        member.write(b"a", b"1")
        assert len(other.receive()) == 2


def test_watches_end_when_the_client_disconnects(member: FakeMember, stream: Stream) -> None:
    stream.create()
    stream.create(start_revision=100)
    assert member.state.hub.synced_watchers == 2
    stream.call.cancel()
    assert member.state.hub.synced_watchers == 0


def test_malformed_request_ends_the_stream(member: FakeMember, stream: Stream) -> None:
    stream.create()
    assert stream.call.on_message is not None
    stream.call.on_message(b"\x0a\xff")
    assert stream.call.error is not None
    assert int(stream.call.error.code) == 13
    assert member.state.hub.synced_watchers == 0


@run_async
async def test_watch_continues_after_a_half_close() -> None:
    member = FakeMember()
    async with serving_member(member) as client:
        call = client.open(WATCH)
        request = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"a"))
        await call.write(request.SerializeToString())
        assert pb.WatchResponse.FromString(await call.read()).created
        await call.done_writing()
        await client.call("/etcdserverpb.KV/Put", pb.PutRequest(key=b"a").SerializeToString())
        response = pb.WatchResponse.FromString(await call.read())
        assert response.events[0].kv.key == b"a"
        call.cancel()


def test_joined_events_are_split_into_fragments_between_whole_events() -> None:
    kvs = [KeyValue(key=b"%d" % number, value=bytes(1000)).SerializeToString() for number in range(1000)]
    fields = [encode_event(records.Event(records.PUT, b"", kv, 2, True, 0, None), None) for kv in kvs]
    messages = [b"".join(parts) for parts in fragments(b"", join_fields(fields), 400_000)]
    responses = [pb.WatchResponse.FromString(message) for message in messages]
    assert max(map(len, messages)) < 400_000
    assert [response.fragment for response in responses] == [True, True, False]
    assert [event.kv.SerializeToString() for response in responses for event in response.events] == kvs


@pytest.mark.parametrize("bytes_max", range(20, 30))
def test_fragments_are_filled_to_just_below_the_limit(bytes_max: int) -> None:
    sizes = [len(b"".join(parts)) for parts in fragments(b"prefix", [b"e"] * 99, bytes_max)]
    assert set(sizes[:-1]) == {bytes_max - 1}
