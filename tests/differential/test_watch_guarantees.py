"""Guarantees of a watch stream, tested on etcd and on etcdpy."""

from contextlib import closing
from typing import TYPE_CHECKING

import pytest

from etcdpy.proto import kv_pb2
from etcdpy.proto import rpc_pb2 as pb

if TYPE_CHECKING:
    from tests.support.client import Client, WatchStream

pytestmark = pytest.mark.land


FRAGMENT_BYTES_MAX = (
    1_572_864 + 512 * 1024
)  # --max-request-bytes and the overhead that gRPC messages may have
LARGE_VALUES, LARGE_VALUE_BYTES = 40, 100_000  # in total about two fragments
WATCHES = 200


def event_responses(stream: WatchStream, watch_id: int) -> list[pb.WatchResponse]:
    return [response for response in stream.responses if response.watch_id == watch_id and response.events]


def event_count(stream: WatchStream, watch_id: int) -> int:
    return sum(len(response.events) for response in event_responses(stream, watch_id))


def put_large_values(client: Client) -> None:
    operations = [
        pb.RequestOp(request_put=pb.PutRequest(key=b"large/%02d" % number, value=bytes(LARGE_VALUE_BYTES)))
        for number in range(LARGE_VALUES)
    ]
    for first in range(0, LARGE_VALUES, 10):
        client.call(pb.TxnRequest(success=operations[first : first + 10]))


@pytest.mark.release
def test_large_response_is_fragmented_only_on_request(either_client: Client) -> None:
    put_large_values(either_client)
    with closing(either_client.watch_stream()) as stream:
        stream.create(key=b"large/", range_end=b"large0", prev_kv=True, watch_id=1, fragment=True)
        stream.create(key=b"large/", range_end=b"large0", prev_kv=True, watch_id=2)
        assert stream.wait(lambda: sum(response.created for response in stream.responses) == 2)
        either_client.call(pb.DeleteRangeRequest(key=b"large/", range_end=b"large0"))
        check_fragments(stream)


@pytest.mark.parametrize("either_server", ["candidate"], indirect=True)
def test_old_events_are_fragmented_only_on_request(either_client: Client) -> None:
    """Not run on etcd, which does not split events that it finds before it has confirmed the watch."""
    put_large_values(either_client)
    start = either_client.call(pb.DeleteRangeRequest(key=b"large/", range_end=b"large0")).header.revision
    old_events = {"key": b"large/", "range_end": b"large0", "prev_kv": True, "start_revision": start}
    with closing(either_client.watch_stream()) as stream:
        stream.create(**old_events, watch_id=1, fragment=True)
        stream.create(**old_events, watch_id=2)
        check_fragments(stream)


def check_fragments(stream: WatchStream) -> None:
    """Check that watch 1 gets the large values in fragments, and watch 2 gets the same events whole."""
    assert stream.wait(lambda: event_count(stream, 1) == event_count(stream, 2) == LARGE_VALUES)
    fragments, complete = event_responses(stream, 1), event_responses(stream, 2)
    assert len(fragments) > 1
    assert all(response.ByteSize() <= FRAGMENT_BYTES_MAX for response in fragments)
    assert [response.fragment for response in fragments] == [True] * (len(fragments) - 1) + [False]
    assert not any(response.fragment for response in complete)
    assert max(response.ByteSize() for response in complete) > FRAGMENT_BYTES_MAX
    events = [
        [event for response in responses for event in response.events] for responses in (fragments, complete)
    ]
    assert events[0] == events[1]


@pytest.mark.release
def test_every_watch_receives_every_revision_once(either_client: Client) -> None:
    """Half of the watches start at an old revision, while new writes arrive."""
    start = either_client.put(b"shared/0").header.revision
    with closing(either_client.watch_stream()) as stream:
        for number in range(WATCHES):
            at = start if number % 2 else 0
            stream.create(key=b"shared/", range_end=b"shared0", start_revision=at, watch_id=number + 1)
            if number % 20 == 0:
                last = either_client.put(b"shared/%d" % number).header.revision

        def complete() -> bool:
            last_seen = {r.watch_id: r.events[-1].kv.mod_revision for r in stream.responses if r.events}
            return len(last_seen) == WATCHES and set(last_seen.values()) == {last}

        created = stream.wait(lambda: sum(r.created for r in stream.responses) == WATCHES)
        last = either_client.put(b"shared/last").header.revision
        assert created
        assert stream.wait(complete)
        for number in range(WATCHES):
            revisions = [e.kv.mod_revision for r in event_responses(stream, number + 1) for e in r.events]
            assert revisions == sorted(set(revisions)), f"watch {number + 1} saw {revisions}"
            if number % 2:
                assert revisions == list(range(start, last + 1))


def test_one_transaction_is_one_response(either_client: Client) -> None:
    with closing(either_client.watch_stream()) as stream:
        stream.create(key=b"txn/", range_end=b"txn0", prev_kv=True, watch_id=1)
        assert stream.wait(lambda: len(stream.responses) == 1)
        either_client.put(b"txn/old", b"before")
        put = pb.RequestOp(request_put=pb.PutRequest(key=b"txn/new", value=b"v"))
        delete = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"txn/old"))
        revision = either_client.ask(pb.TxnRequest(success=[put, delete]), pb.TxnResponse).header.revision
        assert stream.wait(lambda: len(stream.responses) == 3)
        response = stream.responses[2]
    assert response.header.revision == revision
    first, second = response.events
    assert (first.type, first.kv.key, first.kv.mod_revision) == (kv_pb2.Event.PUT, b"txn/new", revision)
    assert not first.HasField("prev_kv")
    assert (second.type, second.kv.key, second.kv.mod_revision) == (kv_pb2.Event.DELETE, b"txn/old", revision)
    assert second.prev_kv.value == b"before"


def test_previous_value_is_from_the_revision_before(either_client: Client) -> None:
    """This includes a transaction that puts and deletes a key.

    Only a delete without an upper bound may do this.
    """
    either_client.put(b"zz/old", b"before")
    operations = [
        pb.RequestOp(request_put=pb.PutRequest(key=b"zz/old", value=b"during")),
        pb.RequestOp(request_put=pb.PutRequest(key=b"zz/new", value=b"during")),
        pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"zz/", range_end=b"\x00")),
    ]
    with closing(either_client.watch_stream()) as stream:
        stream.create(key=b"zz/", range_end=b"\x00", prev_kv=True, watch_id=1)
        assert stream.wait(lambda: len(stream.responses) == 1)
        revision = either_client.ask(pb.TxnRequest(success=operations), pb.TxnResponse).header.revision
        stream.create(key=b"zz/", range_end=b"\x00", prev_kv=True, watch_id=2, start_revision=revision)
        assert stream.wait(lambda: event_count(stream, 1) == event_count(stream, 2) == 4)
        (live,), (late,) = event_responses(stream, 1), event_responses(stream, 2)
    for response in (live, late):
        previous = [(event.kv.key, event.prev_kv.value) for event in response.events]
        assert previous == [
            (b"zz/old", b"before"),
            (b"zz/new", b""),
            (b"zz/new", b""),
            (b"zz/old", b"before"),
        ]


def test_watch_from_a_compacted_revision_is_cancelled(either_client: Client) -> None:
    """The watch is created and then cancelled with the compacted revision.

    The server still accepts a cancel request.
    """
    revision = [either_client.put(b"gone", b"%d" % number) for number in range(5)][-1].header.revision
    either_client.call(pb.CompactionRequest(revision=revision, physical=True))
    with closing(either_client.watch_stream()) as stream:
        stream.create(key=b"gone", start_revision=revision - 2, watch_id=9)
        assert stream.wait(lambda: len(stream.responses) == 2)
        created, canceled = stream.responses
        stream.cancel_watch(9)
        assert stream.wait(lambda: len(stream.responses) == 3)
        answer = stream.responses[2]
    assert (created.created, created.canceled, created.watch_id) == (True, False, 9)
    assert (canceled.canceled, canceled.compact_revision, canceled.watch_id) == (True, revision, 9)
    assert (canceled.header.revision, canceled.cancel_reason) == (0, "")
    assert (answer.canceled, answer.compact_revision, answer.watch_id) == (True, 0, 9)


def test_cancelled_watch_receives_nothing_and_others_continue(either_client: Client) -> None:
    with closing(either_client.watch_stream()) as stream:
        stream.create(key=b"quiet", watch_id=1)
        stream.create(key=b"quiet", watch_id=2)
        stream.cancel_watch(1)
        assert stream.wait(lambda: any(r.canceled for r in stream.responses))
        either_client.put(b"quiet")
        assert stream.wait(lambda: event_count(stream, 2) == 1)
        stream.create(key=b"quiet", watch_id=1)  # the id can be used again
        assert stream.wait(lambda: sum(r.created for r in stream.responses) == 3)
        assert event_count(stream, 1) == 0
        assert not stream.responses[-1].canceled


def test_watch_waits_for_a_future_revision(either_client: Client) -> None:
    now = either_client.revision()
    with closing(either_client.watch_stream()) as stream:
        stream.create(key=b"future", start_revision=now + 3, watch_id=1)
        assert stream.wait(lambda: len(stream.responses) == 1)
        for number in range(5):
            either_client.put(b"future", b"%d" % number)
        assert stream.wait(lambda: event_count(stream, 1) == 3)
        assert event_responses(stream, 1)[0].events[0].kv.mod_revision == now + 3


def test_negative_start_is_cancelled(either_client: Client) -> None:
    """etcd 3.5.1 cancels the watch in a second response, later releases in the first one."""
    with closing(either_client.watch_stream()) as stream:
        stream.create(key=b"negative", start_revision=-1_000_000)
        assert stream.wait(lambda: any(response.canceled for response in stream.responses))
