"""A client's Watch stream in the proxy, when the cluster's streams answer in an unlucky order."""

import asyncio
from unittest.mock import Mock

import grpc
import pytest

from etcdpy.client import CompactedError
from etcdpy.commands.proxy.grpc.client_watches import ClientWatches
from etcdpy.commands.proxy.grpc.namespace import Namespace
from etcdpy.commands.proxy.grpc.watch_events import EncodedEvents
from etcdpy.proto import kv_pb2 as kv
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.state.mvcc.watch.events import RESPONSE_BYTES_MAX

pytestmark = pytest.mark.land


def at(revision):
    return pb.ResponseHeader(revision=revision)


class Stream:
    """`ClientWatches` between a client and cluster watches that the test plays."""

    def __init__(self):
        self.sent = []
        self.joined = Mock(namespace=Namespace(b""))
        self._call = Mock(pending_bytes=0)
        self._call.client.shared.is_short = False
        self._call.send = lambda data: self.sent.append(pb.WatchResponse.FromString(data))
        self._call.send_parts = lambda parts: self._call.send(b"".join(parts))
        ClientWatches(self._call, Mock(header=at(10)), self.joined)

    def create(self, start_revision, **fields):
        request = pb.WatchRequest(create_request={"key": b"k", "start_revision": start_revision, **fields})
        self._call.on_message(request.SerializeToString())
        return self.joined.add.call_args.args[0]

    async def request_progress(self):
        self._call.on_message(pb.WatchRequest(progress_request={}).SerializeToString())
        await asyncio.sleep(0)

    def progress_revisions(self):
        return [one.header.revision for one in self.sent if one.watch_id == -1]


def deliver(watcher, revision):
    event = kv.Event(kv=kv.KeyValue(key=b"k", mod_revision=revision))
    is_taken = watcher.deliver(at(revision), EncodedEvents(at(revision), [event], Namespace(b""), 1))
    if is_taken:
        watcher.next_revision = revision + 1
    return is_taken


def answer_progress(watcher, revision):
    watcher.progress_requested()
    watcher.progress(at(revision), is_periodic=False)


def test_nothing_of_a_watch_overtakes_the_creation_of_an_earlier_one():
    stream = Stream()
    slow, busy, compacted = stream.create(11), stream.create(5), stream.create(2)
    for watcher in (busy, compacted):
        watcher.created(at(10))
    assert not deliver(busy, 5)
    compacted.ended(CompactedError("", grpc.StatusCode.OUT_OF_RANGE, compact_revision=3))
    assert not stream.sent
    slow.created(at(10))
    found = [(one.watch_id, one.created, one.compact_revision) for one in stream.sent]
    assert found == [(0, True, 0), (1, True, 0), (2, True, 0), (2, False, 3)]
    assert stream.joined.add.call_args.args == (busy,)  # fetches its events again
    assert busy.next_revision == 5


def test_progress_waits_for_the_old_events_of_a_watch_that_was_created_meanwhile():
    async def scenario():
        stream = Stream()
        current = stream.create(11)
        current.created(at(10))
        await stream.request_progress()
        old = stream.create(5)
        old.created(at(10))
        answer_progress(current, 10)
        assert not stream.progress_revisions()
        assert deliver(old, 5)
        answer_progress(old, 10)
        assert stream.progress_revisions() == [10]

    asyncio.run(scenario())


def test_progress_is_not_behind_an_event_that_the_client_has():
    async def scenario():
        stream = Stream()
        idle, busy = stream.create(11), stream.create(11)
        for watcher in (idle, busy):
            watcher.created(at(10))
        await stream.request_progress()
        answer_progress(idle, 10)
        assert deliver(busy, 11)
        answer_progress(busy, 11)
        assert not stream.progress_revisions()
        answer_progress(idle, 12)
        assert stream.progress_revisions() == [11]

    asyncio.run(scenario())


def test_a_large_response_of_the_cluster_is_split_between_revisions():
    stream = Stream()
    watcher = stream.create(3)
    watcher.created(at(10))
    value = bytes(RESPONSE_BYTES_MAX // 3)
    revisions = [2, 3, 4, 5, 6, 6, 6, 6, 7, 9]
    events = [kv.Event(kv={"key": b"k", "value": value, "mod_revision": revision}) for revision in revisions]
    assert watcher.deliver(at(9), EncodedEvents(at(9), events, Namespace(b""), 1))
    responses = stream.sent[1:]
    assert [event for response in responses for event in response.events] == events[1:]
    found = [(response.header.revision, len(response.events), response.fragment) for response in responses]
    assert found == [(4, 2, False), (5, 1, False), (6, 4, False), (9, 2, False)]


def test_only_revisions_from_before_the_creation_share_a_response():
    stream = Stream()
    watcher = stream.create(9)
    watcher.created(at(10))
    events = [kv.Event(kv={"key": b"k", "mod_revision": revision}) for revision in (9, 10, 11, 12, 12, 14)]
    assert watcher.deliver(at(14), EncodedEvents(at(14), events, Namespace(b""), 1))
    found = [(response.header.revision, len(response.events)) for response in stream.sent[1:]]
    assert found == [(10, 2), (11, 1), (12, 2), (14, 1)]


def test_progress_does_not_fall_for_a_watch_that_is_catching_up():
    async def scenario():
        stream = Stream()
        idle = stream.create(11)
        idle.created(at(10))
        await stream.request_progress()
        answer_progress(idle, 100)
        await stream.request_progress()
        old = stream.create(5)
        old.created(at(100))
        assert deliver(old, 50)
        answer_progress(idle, 100)
        assert stream.progress_revisions() == [100]
        answer_progress(old, 100)
        assert stream.progress_revisions() == [100, 100]

    asyncio.run(scenario())


def test_a_progress_request_gets_one_revision_although_its_watches_report_several():
    async def scenario():
        stream = Stream()
        watchers = [stream.create(11, progress_notify=True) for _ in range(2)]
        for watcher in watchers:
            watcher.created(at(10))
        await stream.request_progress()
        answer_progress(watchers[0], 30)
        answer_progress(watchers[1], 20)
        assert [(response.watch_id, response.header.revision) for response in stream.sent[2:]] == [(-1, 20)]

    asyncio.run(scenario())


def test_no_progress_lets_a_client_resume_before_the_start_of_its_watch():
    async def scenario():
        stream = Stream()
        watcher = stream.create(20, progress_notify=True)
        watcher.created(at(10))
        for revision in (18, 19):
            watcher.progress(at(revision), is_periodic=True)
            await stream.request_progress()
            answer_progress(watcher, revision)
        found = [(response.watch_id, response.header.revision) for response in stream.sent[1:]]
        assert found == [(0, 19), (-1, 19)]

    asyncio.run(scenario())
