"""Watches through the proxy that start at a revision that it has not seen yet."""

import shutil

import pytest

from etcdpy.proto import rpc_pb2 as pb
from tests.support.waiting import eventually

pytestmark = pytest.mark.release


def watch(member, key, start_revision=0):
    stream = member.watch_stream()
    stream.create(key=key, start_revision=start_revision)
    assert stream.wait(lambda: stream.responses)
    return stream


def revisions_of(stream):
    return [event.kv.mod_revision for response in stream.responses for event in response.events]


def test_future_watches_block_no_progress_request_and_get_exactly_their_events(member):
    revision = member.through.revision()
    streams = {start: watch(member, b"k", start) for start in (revision + 3, revision + 1)}
    for key in (b"other", b"k"):  # the second shares the cluster watch of another client
        bystander = watch(member, key)
        bystander.progress()
        assert bystander.wait(lambda stream=bystander: stream.responses[-1].watch_id == -1, 30)
        assert bystander.responses[-1].header.revision == revision
    for _ in range(3):
        last = member.direct.put(b"k").header.revision
    for start, stream in streams.items():
        assert stream.wait(lambda stream=stream: last in revisions_of(stream))
        assert revisions_of(stream) == list(range(start, last + 1))


def test_a_watch_gets_the_events_that_were_written_past_the_proxy(member):
    member.direct.put(b"k")
    start = member.direct.put(b"k").header.revision
    stream = watch(member, b"k", start)
    last = member.direct.put(b"k").header.revision
    assert stream.wait(lambda: last in revisions_of(stream))
    assert revisions_of(stream) == [start, last]


def test_a_far_start_is_cancelled_with_the_compact_revision(member):
    bystander = watch(member, b"k")  # the other watches could share its cluster watch
    unreachable = watch(member, b"k", 2**63 - 3)
    for compacted in (1, 3):
        if compacted > 1:
            for _ in range(3):
                member.direct.put(b"k")
            member.direct.call(pb.CompactionRequest(revision=compacted))
        streams = [watch(member, key, 10**9) for key in (b"k", b"other")]
        for stream in streams:
            assert stream.wait(lambda stream=stream: stream.responses[-1].canceled)
            assert stream.responses[-1].compact_revision == compacted
    last = member.direct.put(b"k").header.revision
    assert bystander.wait(lambda: last in revisions_of(bystander))
    assert len(unreachable.responses) == 1


def test_all_clients_of_a_shared_watch_learn_that_the_revision_went_back_a_little(member):
    streams = [watch(member, b"k") for _ in range(2)]
    for _ in range(5):
        last = member.direct.put(b"k").header.revision
    for stream in streams:
        assert stream.wait(lambda stream=stream: last in revisions_of(stream))
    eventually(lambda: member.watchers() == 1)
    member.server.kill()
    shutil.rmtree(member.server.data_directory)
    member.server.start()
    for stream in streams:
        assert stream.wait(lambda stream=stream: stream.responses[-1].canceled)
        assert stream.responses[-1].compact_revision == 1
