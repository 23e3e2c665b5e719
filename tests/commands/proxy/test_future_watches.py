"""Watches through the proxy that start at a revision that it has not seen yet."""

import pytest

pytestmark = pytest.mark.cluster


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
