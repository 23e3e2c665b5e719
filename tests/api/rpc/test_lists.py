"""Responses with long lists of keys are sent in parts and cached for repeated requests."""

import asyncio
import gc

import pytest

from etcdpy.api.rpc.services import Health, make_router
from etcdpy.api.rpc.services.kv import KV
from etcdpy.api.rpc.services.range_call import RangeCall
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.wire.responses import LIST_BYTES_MIN
from tests.api.rpc.fakes import FakeMember, RecordingCall, read_range
from tests.api.rpc.grpc_wire import MemoryClient, pack_message
from tests.api.rpc.harness import run_async, serving_member
from tests.net.http2 import wire
from tests.support.collector import without_collector

pytestmark = pytest.mark.land

RANGE = "/etcdserverpb.KV/Range"
ALL = pb.RangeRequest(key=b"k", range_end=b"l")


def member_with_keys(count: int = 300, size: int = 1000) -> FakeMember:
    member = FakeMember()
    for number in range(count):
        member.write(b"k%04d" % number, b"%04d" % number * (size // 4))
    assert count * size > LIST_BYTES_MIN
    return member


def expected_response(member: FakeMember, request: pb.RangeRequest = ALL) -> pb.RangeResponse:
    """Build the response from a read of the store."""
    found = read_range(member.state.store, request)
    response = pb.RangeResponse(count=found.count, more=found.more)
    response.header.cluster_id, response.header.member_id = member.cluster_id, member.member_id
    response.header.revision, response.header.raft_term = member.state.store.revision, member.raft_term
    for kv in found.kvs:
        response.kvs.add().ParseFromString(kv)
    return response


@pytest.mark.usefixtures("transport")
@run_async
async def test_cached_list_is_correct_after_each_change() -> None:
    member = member_with_keys()
    changes = [
        lambda: member.write(b"k0100", b"changed"),
        lambda: member.write(b"k0100x", b"new"),
        lambda: member.delete(b"k0000"),
        lambda: member.write(b"elsewhere", b"changes only the revision"),
        lambda: setattr(member, "raft_term", 3),
        lambda: member.write(b"l", b"the end of the range"),
    ]
    async with serving_member(member) as client:
        for change in changes:
            for _ in range(3):
                assert await client.send(RANGE, ALL, pb.RangeResponse) == expected_response(member)
            change()
        assert await client.send(RANGE, ALL, pb.RangeResponse) == expected_response(member)
    assert member.state.store.range_cache.is_used


@pytest.mark.usefixtures("transport")
@run_async
async def test_cached_list_is_only_used_for_equal_requests() -> None:
    member = member_with_keys()
    requests = [
        ALL,
        pb.RangeRequest(key=b"k", range_end=b"l", serializable=True),
        pb.RangeRequest(key=b"k", range_end=b"l", limit=200),
        pb.RangeRequest(key=b"k", range_end=b"l", limit=-1),
        pb.RangeRequest(key=b"k0001", range_end=b"\0"),
        pb.RangeRequest(key=b"k", range_end=b"l", revision=250),
        pb.RangeRequest(key=b"k", range_end=b"l", revision=member.state.store.revision),
        pb.RangeRequest(key=b"k", range_end=b"l", min_mod_revision=100),
        pb.RangeRequest(key=b"k", range_end=b"l", sort_order=pb.RangeRequest.DESCEND),
        pb.RangeRequest(key=b"k", range_end=b"l", sort_target=pb.RangeRequest.VALUE),
        pb.RangeRequest(key=b"k", range_end=b"l", count_only=True),
        pb.RangeRequest(key=b"k", range_end=b"l", keys_only=True),
    ]
    async with serving_member(member) as client:
        for _ in range(3):
            for request in requests:
                response = await client.send(RANGE, request, pb.RangeResponse)
                assert response == expected_response(member, request), request


@run_async
async def test_cached_list_requires_read_permission() -> None:
    member = member_with_keys()
    async with serving_member(member) as client:
        for _ in range(3):
            await client.send(RANGE, ALL, pb.RangeResponse)
        assert member.state.store.range_cache.is_used
        member.state.auth.is_enabled = True
        assert (await client.expect_error(RANGE, ALL))[0] == 3  # user name is empty


def test_cached_ranges_are_counted() -> None:
    member = member_with_keys()
    client = MemoryClient(make_router(member, Health()))
    counts = []
    for _ in range(4):
        before = member.metrics.reads.count
        client.call(ALL.SerializeToString(), path=RANGE)
        counts.append(member.metrics.reads.count - before)
    assert counts == [1] * 4


def test_cached_and_uncached_responses_have_equal_bytes() -> None:
    member = member_with_keys()
    client = MemoryClient(make_router(member, Health()))
    responses = [client.call(ALL.SerializeToString(), path=RANGE).messages for _ in range(3)]
    assert responses[0] == responses[1] == responses[2]
    assert pb.RangeResponse.FromString(responses[0][0]) == expected_response(member)


@pytest.mark.parametrize("requests_before", [0, 2])
def test_list_is_sent_through_a_small_window(requests_before: int) -> None:
    member = member_with_keys()
    client = MemoryClient(make_router(member, Health()), stream_window=0)
    for _ in range(requests_before):
        stream_id = client.open(path=RANGE)
        client.body(stream_id, pack_message(ALL.SerializeToString()), end=True)
        client.reset(stream_id)
    stream_id = client.open(path=RANGE)
    client.body(stream_id, pack_message(ALL.SerializeToString()), end=True)
    response = client.response(stream_id)
    assert not response.data
    while not response.is_ended:
        client.send_window_update(stream_id, 7001)
    assert pb.RangeResponse.FromString(response.messages[0]) == expected_response(member)
    assert client.engine.sender.queued_bytes == 0


@pytest.mark.parametrize("end", ["reset", "connection", "deadline"])
def test_list_is_dropped_or_completed_after_cancel_disconnect_or_deadline(end: str) -> None:
    member = member_with_keys()
    client = MemoryClient(make_router(member, Health()), stream_window=50_000)
    stream_id = client.open(("grpc-timeout", "5S"), path=RANGE)
    client.body(stream_id, pack_message(ALL.SerializeToString()), end=True)
    assert len(client.response(stream_id).data) == 50_000
    assert not client.layer.calls  # the call has ended; its response is still being sent
    if end == "reset":
        client.reset(stream_id)
        assert client.engine.sender.queued_bytes == 0
    elif end == "connection":
        client.engine.connection_lost()
        assert client.engine.sender.queued_bytes == 0
    else:
        client.advance(6)
        client.send_window_update(stream_id, 1_000_000)
        assert pb.RangeResponse.FromString(client.response(stream_id).messages[0]) == expected_response(
            member
        )


def test_unread_lists_count_in_full_for_their_connection() -> None:
    member = member_with_keys()
    client = MemoryClient(make_router(member, Health()), stream_window=0)
    size = len(expected_response(member).SerializeToString()) + 5
    for _ in range(10):
        stream_id = client.open(path=RANGE)
        client.body(stream_id, pack_message(ALL.SerializeToString()), end=True)
    assert client.engine.sender.queued_bytes == 10 * size
    assert wire.GOAWAY not in {one.kind for one in client.control}


def start_lists(member: FakeMember, number: int, request: pb.RangeRequest = ALL) -> list[RecordingCall]:
    calls = [RecordingCall() for _ in range(number)]
    service = KV(member)
    for call in calls:
        RangeCall(service, member, call, request.key, request).run()
    return calls


async def responses_of(calls: list[RecordingCall]) -> list[pb.RangeResponse]:
    while not all(call.closed for call in calls):
        await asyncio.sleep(0)
    return [pb.RangeResponse.FromString(call.sent[0]) for call in calls]


@run_async
async def test_equal_requests_wait_for_a_list_that_is_being_read() -> None:
    member = member_with_keys()
    store = member.state.store
    store.rows_max = 20
    before = expected_response(member)
    early = start_lists(member, 10)
    assert len(store.range_cache.get((b"k", b"l", 0, False)).followers) == 8
    member.write(b"k0299", b"changed")
    late = start_lists(member, 2)
    assert await responses_of(early) == [before] * 10
    assert await responses_of(late + start_lists(member, 1)) == [expected_response(member)] * 3
    assert all(call.closed for call in start_lists(member, 1)), "the list is not cached"


@run_async
async def test_waiting_requests_are_answered_if_the_reading_one_is_cancelled() -> None:
    member = member_with_keys()
    member.state.store.rows_max = 20
    calls = start_lists(member, 4)
    calls.pop(1).cancel()
    assert await responses_of(calls) == [expected_response(member)] * 3


@pytest.mark.parametrize("is_cancelled", [False, True], ids=["shared", "read again"])
@run_async
async def test_requests_that_have_waited_for_a_list_are_freed_without_the_collector(is_cancelled):
    member = member_with_keys()
    member.state.store.rows_max = 20
    with without_collector():
        calls = start_lists(member, 4)
        if is_cancelled:
            calls.pop(1).cancel()
        await responses_of(calls)
        assert not [holder for holder in gc.get_referrers(*calls) if isinstance(holder, RangeCall)]
