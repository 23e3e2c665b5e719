"""Progress on the proxy's shared streams, with a member that the test plays."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from etcdpy.api.rpc.services import watch_starts
from etcdpy.api.rpc.services.watch_packs import pack
from etcdpy.client import Settings, rpcs
from etcdpy.commands.proxy.grpc import cluster_stream, watches
from etcdpy.commands.proxy.grpc.client_watches import ClientWatches
from etcdpy.commands.proxy.grpc.cluster import ClusterClient
from etcdpy.commands.proxy.grpc.cluster_stream import EMPTY_WATCH, ClusterStream
from etcdpy.commands.proxy.grpc.namespace import Namespace
from etcdpy.commands.proxy.grpc.watches import JoinedWatches
from etcdpy.proto import rpc_pb2 as pb

pytestmark = pytest.mark.land

REVISION = 100
WAIT_S = 30


class Proxy:
    """The proxy's watches. The member creates or refuses a watch at once, and sends the rest when told to."""

    def __init__(self, monkeypatch):
        self.cluster = ClusterClient(Settings())
        self.cluster.note(pb.ResponseHeader(revision=REVISION))
        self.joined = JoinedWatches(Namespace(b""))
        self.progress_requests = asyncio.Queue()
        self.watches = {}
        self.start_revisions = []
        monkeypatch.setattr(cluster_stream, "PROGRESS_WAIT_S", 0)
        monkeypatch.setattr(cluster_stream, "REPEAT_PAUSE_S", 0)
        monkeypatch.setattr(ClusterStream, "ensure_running", lambda _: None)
        monkeypatch.setattr(ClusterStream, "send", lambda stream, request: self._receive(stream, request))

    def _receive(self, stream, request):
        if request.HasField("progress_request"):
            self.progress_requests.put_nowait(stream)
        elif request.HasField("create_request"):
            creation = request.create_request
            self.watches[creation.key] = (stream, creation.watch_id)
            self.start_revisions.append(creation.start_revision)
            is_refused = creation.range_end == EMPTY_WATCH.range_end
            asyncio.get_running_loop().call_soon(
                lambda: respond(stream, creation.watch_id, created=True, canceled=is_refused)
            )

    async def watch(self, key, start_revision=0):
        """Create a watch and request progress. Return the queue of the client's further responses."""
        responses, call = asyncio.Queue(), Mock(pending_bytes=0, metadata={})
        call.client.shared.is_short = False
        call.send = lambda data: responses.put_nowait(pb.WatchResponse.FromString(data))
        call.send_parts = lambda parts: call.send(b"".join(parts))
        ClientWatches(call, self.cluster, self.joined)
        creation = {"key": key, "start_revision": start_revision}
        call.on_message(pb.WatchRequest(create_request=creation).SerializeToString())
        call.on_message(pb.WatchRequest(progress_request={}).SerializeToString())
        assert (await responses.get()).created
        return responses

    async def next_request(self):
        """Leave the progress requests so far unanswered. Return the stream of the next one."""
        while not self.progress_requests.empty():
            self.progress_requests.get_nowait()
        return await self.progress_requests.get()


def respond(stream, watch_id, **fields):
    stream.on_response(pb.WatchResponse(header={"revision": REVISION}, watch_id=watch_id, **fields))


@pytest.fixture
def run(monkeypatch):
    async def main(scenario):
        proxy = Proxy(monkeypatch)
        async with proxy.cluster, asyncio.timeout(WAIT_S):
            await scenario(proxy)

    return lambda scenario: asyncio.run(main(scenario))


def test_a_late_answer_does_not_overtake_the_events_of_a_newer_watch(run):
    async def scenario(proxy):
        await proxy.watch(b"early")
        stream = await proxy.progress_requests.get()
        late = await proxy.watch(b"late", start_revision=1)
        await proxy.next_request()
        assert proxy.watches[b"late"][0] is stream
        respond(stream, -1)
        respond(*proxy.watches[b"late"], events=[{"kv": {"key": b"late", "mod_revision": 2}}])
        assert (await late.get()).events
        await proxy.next_request()
        for _ in range(stream._requests - 1):  # the member was slow, and has dropped none
            respond(stream, -1)
        progress = await late.get()
        assert (progress.watch_id, progress.header.revision) == (-1, REVISION)

    run(scenario)


@pytest.mark.parametrize(
    ("is_reconnected", "compact_revision", "continues"),
    [(True, REVISION, True), (True, REVISION + 1, True), (True, REVISION + 2, False), (False, 50, False)],
    ids=["at the progress", "after it", "beyond it", "the progress has overtaken the loss"],
)
def test_a_compaction_of_reported_revisions_ends_no_resumed_watch(
    run, is_reconnected, compact_revision, continues
):
    async def scenario(proxy):
        responses = await proxy.watch(b"k", start_revision=2)
        stream = await proxy.progress_requests.get()
        respond(stream, -1)
        assert (await responses.get()).header.revision == REVISION
        if is_reconnected:
            stream.on_open()
            await asyncio.sleep(0)  # the member creates the watch
        old_watch = proxy.watches[b"k"]
        respond(*old_watch, canceled=True, compact_revision=compact_revision)
        while responses.empty() and proxy.watches[b"k"] == old_watch:
            await asyncio.sleep(0)
        if continues:
            await asyncio.sleep(0)
            respond(*proxy.watches[b"k"], events=[{"kv": {"key": b"k", "mod_revision": REVISION + 1}}])
        response = await responses.get()
        expected = (1, 0) if continues else (0, compact_revision)
        assert (len(response.events), response.compact_revision) == expected

    run(scenario)


def test_a_dropped_request_is_repeated_until_it_is_answered(run):
    async def scenario(proxy):
        responses = await proxy.watch(b"k")
        for _ in range(3):
            stream = await proxy.progress_requests.get()
        respond(stream, -1)
        assert (await responses.get()).watch_id == -1
        while stream._is_requesting:
            await asyncio.sleep(0)

    run(scenario)


def test_new_watches_avoid_a_stream_with_many_dropped_requests(run):
    async def scenario(proxy):
        await proxy.watch(b"old")
        for _ in range(cluster_stream.UNANSWERED_MAX):
            stream = await proxy.progress_requests.get()
        await proxy.watch(b"new")
        assert proxy.watches[b"new"][0] is not stream

    run(scenario)


def test_a_watch_from_the_next_revision_has_no_start_revision_on_a_new_stream_either(run):
    async def scenario(proxy):
        await proxy.watch(b"k", REVISION + 1)
        proxy.watches[b"k"][0].on_open()
        assert proxy.start_revisions[0] == 0
        assert not any(proxy.start_revisions)

    run(scenario)


def test_a_future_watch_survives_a_compaction_before_its_start(run):
    async def scenario(proxy):
        start = REVISION + 50
        responses = await proxy.watch(b"k", start)
        respond(*proxy.watches[b"k"], canceled=True, compact_revision=start)
        await asyncio.sleep(0)
        events = [{"kv": {"key": b"k", "mod_revision": revision}} for revision in (start - 1, start)]
        respond(*proxy.watches[b"k"], events=events)
        assert [event.kv.mod_revision for event in (await responses.get()).events] == [start]

    run(scenario)


def test_a_far_start_survives_if_the_member_only_lags(run, monkeypatch):
    start = REVISION + 2 * watch_starts.AHEAD_MAX
    read = AsyncMock(side_effect=[(False, 0), (True, start - 1)])  # at first, there is no quorum
    monkeypatch.setattr(ClusterStream, "_read_revision", read)
    monkeypatch.setattr(watch_starts, "PAUSE_S", 0)

    async def scenario(proxy):
        responses = await proxy.watch(b"k", start)
        stream, watch_id = proxy.watches[b"k"]
        while stream._far_ahead:
            await asyncio.sleep(0)
        assert read.await_count == 2
        respond(stream, watch_id, events=[put_event(b"k", start)])
        assert revisions_of(await responses.get()) == [start]

    run(scenario)


def put_event(key, revision, value=b""):
    return {"kv": {"key": key, "mod_revision": revision, "value": value}}


def revisions_of(response):
    return [event.kv.mod_revision for event in response.events]


def test_events_that_arrive_before_a_round_keep_their_own_responses(run):
    async def scenario(proxy):
        responses = await proxy.watch(b"k")
        stream, watch_id = proxy.watches[b"k"]
        packs = []
        for revision in (101, 102, 103):
            response = pb.WatchResponse(header={}, watch_id=watch_id, events=[put_event(b"k", revision)])
            packs.append(pack(response.SerializeToString()))
        stream.on_response(pb.WatchResponse.FromString(b"".join(packs)))
        for revision in (101, 102, 103):
            response = await responses.get()
            assert (response.header.revision, revisions_of(response)) == (revision, [revision])

    run(scenario)


def test_a_periodic_notification_keeps_its_place_between_events(run):
    async def scenario(proxy):
        responses = await proxy.watch(b"k")
        stream, watch_id = proxy.watches[b"k"]
        respond(stream, watch_id, events=[put_event(b"k", 101)])
        stream.on_response(pb.WatchResponse(header={"revision": 102}, watch_id=watch_id))
        respond(stream, watch_id, events=[put_event(b"k", 103)])
        revisions = []
        while 103 not in revisions:
            revisions += revisions_of(await responses.get())
        assert revisions == [101, 103]

    run(scenario)


def test_a_higher_revision_before_a_restore_does_not_hold_up_progress(run):
    async def scenario(proxy):
        proxy.cluster.note(pb.ResponseHeader(revision=50 * REVISION))
        responses = asyncio.Queue()
        call = Mock(pending_bytes=0, metadata={})
        call.send = lambda data: responses.put_nowait(pb.WatchResponse.FromString(data))
        ClientWatches(call, proxy.cluster, proxy.joined)
        for fields in ({"progress_request": {}}, {"create_request": {"key": b"k"}}, {"progress_request": {}}):
            call.on_message(pb.WatchRequest(**fields).SerializeToString())
        assert [(await responses.get()).created for _ in range(2)] == [False, True]
        respond(await proxy.next_request(), -1)
        assert (await responses.get()).header.revision == REVISION

    run(scenario)


@pytest.mark.parametrize(
    ("rpc", "message", "is_lowered"),
    [
        (rpcs.RANGE, pb.RangeRequest(), True),
        (rpcs.PUT, pb.PutRequest(), True),
        (rpcs.TXN, pb.TxnRequest(success=[{"request_put": {}}]), True),
        (rpcs.TXN, pb.TxnRequest(), False),
        (rpcs.RANGE, pb.RangeRequest(serializable=True), False),
    ],
)
def test_a_linearizable_response_shows_that_a_restore_has_lowered_the_revision(run, rpc, message, is_lowered):
    async def scenario(proxy):
        lost = 50 * REVISION
        proxy.cluster.note(pb.ResponseHeader(revision=lost))
        response = rpc.response(header={"revision": REVISION})
        proxy.cluster.caller_for = lambda _: Mock(call=AsyncMock(return_value=response))
        await proxy.cluster.forward(rpc, Mock(is_abandoned=False, deadline=None), message)
        assert proxy.cluster.header.revision == (REVISION if is_lowered else lost)
        if is_lowered:  # the first would block progress requests, and the member has to judge the others
            for start in (REVISION + 1, REVISION + 2, lost + 1):
                await proxy.watch(b"%d" % start, start)
            assert [start for start in proxy.start_revisions if start] == [REVISION + 2, lost + 1]

    run(scenario)


def test_a_large_event_before_the_start_of_a_watch_does_not_end_it(run):
    async def scenario(proxy):
        proxy.cluster = ClusterClient(Settings(max_message_bytes=1000))
        proxy.cluster.note(pb.ResponseHeader(revision=REVISION))
        responses = await proxy.watch(b"k", REVISION + 2)
        for revision, size in ((REVISION + 1, 2000), (REVISION + 2, 1)):
            event = {"kv": {"key": b"k", "mod_revision": revision, "value": bytes(size)}}
            respond(*proxy.watches[b"k"], events=[event])
        assert [event.kv.mod_revision for event in (await responses.get()).events] == [REVISION + 2]

    run(scenario)


def test_a_watch_ends_if_its_events_cannot_be_delivered(run, monkeypatch):
    async def scenario(proxy):
        asyncio.get_running_loop().set_exception_handler(Mock())
        responses = await proxy.watch(b"key")
        monkeypatch.setattr(watches, "EncodedEvents", Mock(side_effect=MemoryError))
        respond(*proxy.watches[b"key"], events=[{"kv": {"key": b"key", "mod_revision": REVISION + 1}}])
        response = await responses.get()
        assert response.canceled
        assert "failed to deliver" in response.cancel_reason

    run(scenario)
