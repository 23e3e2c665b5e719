"""The KV service, on our own gRPC server and on grpcio's."""

import asyncio
from typing import Any

import pytest

from etcdpy.api.rpc.services.kv import KV
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.interfaces.errors import LeaderChanged
from tests.api.rpc.fakes import FakeConfig, FakeMember, RecordingCall, read_range
from tests.api.rpc.harness import CallFailed, run_async, serving_member

RANGE = "/etcdserverpb.KV/Range"
RANGE_STREAM = "/etcdserverpb.KV/RangeStream"
PUT = "/etcdserverpb.KV/Put"
DELETE = "/etcdserverpb.KV/DeleteRange"
TXN = "/etcdserverpb.KV/Txn"
pytestmark = pytest.mark.usefixtures("transport")

COMPACT = "/etcdserverpb.KV/Compact"


def all_keys(**options: Any) -> pb.RangeRequest:
    return pb.RangeRequest(key=b"\0", range_end=b"\0", **options)


def header(member: FakeMember, revision: int) -> pb.ResponseHeader:
    return pb.ResponseHeader(
        cluster_id=member.cluster_id,
        member_id=member.member_id,
        revision=revision,
        raft_term=member.raft_term,
    )


def write_keys(member: FakeMember, count: int, size: int = 1) -> None:
    for number in range(count):
        member.write(b"k%04d" % number, b"v" * size)


@run_async
async def test_range_returns_what_was_put() -> None:
    member = FakeMember()
    async with serving_member(member) as client:
        request = pb.PutRequest(key=b"a", value=b"1")
        assert await client.send(PUT, request, pb.PutResponse) == pb.PutResponse(header=header(member, 2))
        request = pb.PutRequest(key=b"a", value=b"2", prev_kv=True)
        response = await client.send(PUT, request, pb.PutResponse)
        assert (response.header.revision, response.prev_kv.value) == (3, b"1")
        response = await client.send(RANGE, pb.RangeRequest(key=b"a"), pb.RangeResponse)
        assert response.header == header(member, 3)
        assert (response.count, response.more, response.kvs[0].value) == (1, False, b"2")
        response = await client.send(RANGE, pb.RangeRequest(key=b"none"), pb.RangeResponse)
        assert response == pb.RangeResponse(header=header(member, 3))


@run_async
async def test_unknown_fields_are_not_proposed() -> None:
    member = FakeMember()
    data = pb.PutRequest(key=b"a", value=b"1").SerializeToString()
    async with serving_member(member) as client:
        await client.call(PUT, data + b"\x78\x05")
    assert member.proposals == [("put", data)]


@run_async
async def test_linearizable_range_waits_and_returns_later_writes() -> None:
    member = FakeMember()
    member.delays_responses = True
    linearizable_call = RecordingCall(RANGE)
    from etcdpy.api.rpc.services.kv import KV

    service = KV(member)
    service.range(linearizable_call, pb.RangeRequest(key=b"a").SerializeToString())
    serializable_call = RecordingCall(RANGE)
    service.range(serializable_call, pb.RangeRequest(key=b"a", serializable=True).SerializeToString())
    assert not linearizable_call.closed
    assert pb.RangeResponse.FromString(serializable_call.sent[0]).count == 0
    write_keys(member, 1)
    member.write(b"a")
    member.release()
    assert pb.RangeResponse.FromString(linearizable_call.sent[0]).count == 1


@run_async
async def test_reads_fail_without_confirmation_or_with_a_future_revision() -> None:
    member = FakeMember()
    async with serving_member(member) as client:
        future = pb.RangeRequest(key=b"a", revision=9)
        text = "etcdserver: mvcc: required revision is a future revision"
        assert await client.expect_error(RANGE, future) == (11, text)
        future.serializable = True
        assert await client.expect_error(RANGE, future) == (11, text)
        member.read_error = LeaderChanged()
        for path, request in (
            (RANGE, pb.RangeRequest(key=b"a")),
            (TXN, pb.TxnRequest(success=[pb.RequestOp(request_range=pb.RangeRequest(key=b"a"))])),
        ):
            assert await client.expect_error(path, request) == (14, "etcdserver: leader changed")


@run_async
async def test_delete_and_compact() -> None:
    member = FakeMember()
    write_keys(member, 3)
    async with serving_member(member) as client:
        request = pb.DeleteRangeRequest(key=b"k0001", range_end=b"\0", prev_kv=True)
        response = await client.send(DELETE, request, pb.DeleteRangeResponse)
        assert (response.header, response.deleted) == (header(member, 5), 2)
        assert [kv.key for kv in response.prev_kvs] == [b"k0001", b"k0002"]
        response = await client.send(COMPACT, pb.CompactionRequest(revision=4), pb.CompactionResponse)
        assert response == pb.CompactionResponse(header=header(member, 5))
        text = "etcdserver: mvcc: required revision has been compacted"
        assert await client.expect_error(COMPACT, pb.CompactionRequest(revision=4)) == (11, text)
        assert await client.expect_error(RANGE, pb.RangeRequest(key=b"a", revision=3)) == (11, text)


@run_async
async def test_only_writing_txns_are_proposed() -> None:
    member = FakeMember()
    put = pb.RequestOp(request_put=pb.PutRequest(key=b"a", value=b"1"))
    get = pb.RequestOp(request_range=pb.RangeRequest(key=b"a"))
    async with serving_member(member) as client:
        response = await client.send(TXN, pb.TxnRequest(success=[put, get]), pb.TxnResponse)
        assert (response.header, response.succeeded) == (header(member, 2), True)
        assert response.responses[1].response_range.kvs[0].value == b"1"
        response = await client.send(TXN, pb.TxnRequest(success=[get]), pb.TxnResponse)
        assert response.header == header(member, 2)
        assert response.responses[0].response_range.count == 1
        response = await client.send(TXN, pb.TxnRequest(), pb.TxnResponse)
        assert response == pb.TxnResponse(header=header(member, 2), succeeded=True)
    assert [kind for kind, _ in member.proposals] == ["txn"]


@run_async
async def test_serializable_txns_need_no_quorum() -> None:
    member = FakeMember(read_error=LeaderChanged())
    get = pb.RequestOp(request_range=pb.RangeRequest(key=b"a", serializable=True))
    async with serving_member(member) as client:
        await client.send(TXN, pb.TxnRequest(success=[get]), pb.TxnResponse)
        await client.send(TXN, pb.TxnRequest(), pb.TxnResponse)


@run_async
async def test_invalid_requests_are_not_proposed() -> None:
    member = FakeMember(config=FakeConfig(max_txn_ops=2))
    put = pb.RequestOp(request_put=pb.PutRequest(key=b"a"))
    get = pb.RequestOp(request_range=pb.RangeRequest(key=b"a"))
    rejections = [
        (RANGE, pb.RangeRequest(), "key is not provided"),
        (RANGE_STREAM, pb.RangeRequest(), "key is not provided"),
        (PUT, pb.PutRequest(value=b"a"), "key is not provided"),
        (PUT, pb.PutRequest(key=b"a", value=b"a", ignore_value=True), "value is provided"),
        (PUT, pb.PutRequest(key=b"a", lease=1, ignore_lease=True), "lease is provided"),
        (DELETE, pb.DeleteRangeRequest(), "key is not provided"),
        (TXN, pb.TxnRequest(success=[put] * 3), "too many operations in txn request"),
        (TXN, pb.TxnRequest(success=[put, get, get]), "too many operations in txn request"),
        (TXN, pb.TxnRequest(success=[put] * 2), "duplicate key given in txn request"),
        (TXN, pb.TxnRequest(success=[pb.RequestOp()]), "key not found"),
        (TXN, pb.TxnRequest(compare=[pb.Compare()]), "key is not provided"),
    ]
    async with serving_member(member) as client:
        for path, request, text in rejections:
            assert await client.expect_error(path, request) == (3, f"etcdserver: {text}")
    assert member.proposals == []


@run_async
async def test_without_space_only_requests_that_add_data_are_rejected() -> None:
    member = FakeMember(has_free_space=False)
    text = "etcdserver: mvcc: database space exceeded"
    async with serving_member(member) as client:
        assert await client.expect_error(PUT, pb.PutRequest(key=b"a")) == (8, text)
        assert await client.expect_error(TXN, pb.TxnRequest()) == (8, text)
        puts = [pb.RequestOp(request_put=pb.PutRequest(key=key)) for key in (b"a", b"b")]
        assert await client.expect_error(TXN, pb.TxnRequest(success=puts)) == (8, text)
        assert await client.expect_error("/etcdserverpb.Lease/LeaseGrant", pb.LeaseGrantRequest()) == (
            8,
            text,
        )
        await client.send(DELETE, pb.DeleteRangeRequest(key=b"a"), pb.DeleteRangeResponse)
        await client.send(RANGE, pb.RangeRequest(key=b"a"), pb.RangeResponse)


# RangeStream.


def merge(messages: list[bytes]) -> pb.RangeResponse:
    """Merge the messages of a RangeStream into one response."""
    whole = pb.RangeResponse()
    for message in messages:
        whole.MergeFrom(pb.RangeStreamResponse.FromString(message).range_response)
    return whole


@pytest.mark.parametrize(
    "options",
    [{}, {"limit": 7}, {"limit": 10}, {"limit": 25}, {"limit": 100}, {"revision": 40}, {"keys_only": True}],
)
def test_merged_range_stream_equals_range(options: dict[str, int]) -> None:
    @run_async
    async def run() -> None:
        member = FakeMember()
        write_keys(member, 100, 50)
        request = all_keys(**options)
        async with serving_member(member) as client:
            whole = await client.send(RANGE, request, pb.RangeResponse)
            assert merge(await client.stream(RANGE_STREAM, request)) == whole

    run()


@run_async
async def test_merged_range_stream_of_large_values_equals_range() -> None:
    member = FakeMember()
    write_keys(member, 100, 3000)
    async with serving_member(member) as client:
        whole = await client.send(RANGE, all_keys(), pb.RangeResponse)
        assert merge(await client.stream(RANGE_STREAM, all_keys())) == whole


@run_async
async def test_only_the_last_message_has_header_count_and_more() -> None:
    member = FakeMember()
    write_keys(member, 100)
    async with serving_member(member) as client:
        messages = await client.stream(RANGE_STREAM, all_keys())
    pieces = [pb.RangeStreamResponse.FromString(message).range_response for message in messages]
    # After a small message, the next one has twice as many keys.
    assert [len(piece.kvs) for piece in pieces] == [10, 20, 40, 30]
    assert [piece.HasField("header") for piece in pieces] == [False, False, False, True]
    assert [piece.count for piece in pieces] == [0, 0, 0, 100]


@run_async
async def test_messages_with_large_values_have_fewer_keys() -> None:
    member = FakeMember(config=FakeConfig(max_request_bytes=1000))
    write_keys(member, 40, 300)
    async with serving_member(member) as client:
        messages = await client.stream(RANGE_STREAM, all_keys())
    sizes = [len(pb.RangeStreamResponse.FromString(message).range_response.kvs) for message in messages]
    assert sizes[:3] == [10, 5, 5]
    assert sum(sizes) == 40


@run_async
async def test_empty_range_and_count_are_streamed_in_one_message() -> None:
    member = FakeMember()
    async with serving_member(member) as client:
        empty = await client.stream(RANGE_STREAM, all_keys())
        assert [merge([message]) for message in empty] == [pb.RangeResponse(header=header(member, 1))]
        write_keys(member, 30)
        counted = await client.stream(RANGE_STREAM, all_keys(count_only=True))
        assert [merge([message]) for message in counted] == [
            pb.RangeResponse(header=header(member, 31), count=30)
        ]


@run_async
async def test_range_stream_rejects_sort_orders_and_filters() -> None:
    member = FakeMember()
    orders = "RangeStream does not support custom sort orders"
    filters = "RangeStream does not support revision filters"
    async with serving_member(member) as client:
        for options, text in [
            ({"sort_order": pb.RangeRequest.DESCEND}, orders),
            ({"sort_order": pb.RangeRequest.ASCEND, "sort_target": pb.RangeRequest.MOD}, orders),
            ({"min_mod_revision": 1}, filters),
            ({"max_create_revision": 1}, filters),
        ]:
            with pytest.raises(CallFailed) as caught:
                await client.stream(RANGE_STREAM, all_keys(**options))
            assert caught.value.args == (12, text)
        await client.stream(RANGE_STREAM, all_keys(sort_order=pb.RangeRequest.ASCEND))


@pytest.mark.parametrize("disk", ["fast", "slow"])
@run_async
async def test_a_sort_target_without_an_order_sorts_the_whole_range(request, disk) -> None:
    if disk == "slow":
        request.getfixturevalue("slow_disk")
    member = FakeMember()
    oldest_first = [b"k%02d" % number for number in reversed(range(30))]
    for key in oldest_first:
        member.write(key, b"v")
    async with serving_member(member) as client:
        for limit in (0, 1, 10, 11, 30):
            message = all_keys(sort_target="CREATE", limit=limit)
            whole = await client.send(RANGE, message, pb.RangeResponse)
            assert [kv.key for kv in whole.kvs] == oldest_first[: limit or None]
            assert (whole.count, whole.more) == (30, 0 < limit < 30)
            assert merge(await client.stream(RANGE_STREAM, message)) == whole
            txn = pb.TxnRequest(success=[{"request_range": message}])
            response = await client.send("/etcdserverpb.KV/Txn", txn, pb.TxnResponse)
            assert response.responses[0].response_range.kvs == whole.kvs


def slow_stream(member: FakeMember) -> RecordingCall:
    """Start a RangeStream over all keys whose client does not read."""
    call = RecordingCall(RANGE_STREAM)
    call.is_writable = False
    KV(member).range_stream(call, all_keys().SerializeToString())
    return call


async def run_event_loop(count: int = 50) -> None:
    """Run the event loop for some iterations."""
    for _ in range(count):
        await asyncio.sleep(0)


@pytest.mark.land
@run_async
async def test_range_stream_waits_for_a_slow_client_and_keeps_its_revision() -> None:
    member = FakeMember()
    write_keys(member, 64, 1024 * 1024)
    call = slow_stream(member)
    await run_event_loop()
    # The first message of ten keys already exceeds the limit of pending bytes.
    assert len(call.queued) == 1
    write_keys(member, 1)
    while not call.closed:
        call.flush()
        await run_event_loop()
    call.flush()
    whole = merge(call.sent)
    assert (whole.count, len(whole.kvs), whole.header.revision) == (64, 64, 65)
    assert {len(kv.value) for kv in whole.kvs} == {1024 * 1024}


@pytest.mark.land
@run_async
async def test_compaction_waits_for_range_streams_for_a_limited_time() -> None:
    member = FakeMember()
    write_keys(member, 64, 1024 * 1024)
    store = member.state.store
    receiving, stalled = slow_stream(member), slow_stream(member)
    await run_event_loop()
    write_keys(member, 64)
    store.compact(store.revision)
    assert store.compactor.step(10_000)
    while not receiving.closed:
        receiving.flush()
        await run_event_loop()
    receiving.flush()
    assert {len(kv.value) for kv in merge(receiving.sent).kvs} == {1024 * 1024}
    store.compactor.break_holds()
    assert not store.compactor.is_held
    stalled.flush()
    await run_event_loop()
    assert stalled.error is not None
    assert stalled.error.message == "etcdserver: mvcc: required revision has been compacted"


@run_async
async def test_cancelled_range_stream_does_not_delay_compaction() -> None:
    member = FakeMember()
    write_keys(member, 64, 1024 * 1024)
    call = slow_stream(member)
    await run_event_loop()
    write_keys(member, 2)
    member.state.store.compact(member.state.store.revision)
    assert member.state.store.compactor.is_held
    call.cancel()
    assert not member.state.store.compactor.is_held


# Responses too large for memory.


@pytest.fixture(params=[1 << 30, 500_000, 0], ids=["read once", "short of memory", "read twice"])
def small_responses(monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest) -> None:
    """Treat responses with more than ten keys as large."""
    monkeypatch.setattr("etcdpy.api.rpc.services.list_buffer.BUFFERED_BYTES_MAX", request.param)
    monkeypatch.setattr("etcdpy.api.rpc.services.large_response.RESPONSE_KEYS_MAX", 10)
    monkeypatch.setattr("etcdpy.state.mvcc.range_reader.STEP_ROWS_MAX", 7)


@pytest.mark.land
@pytest.mark.patches
@pytest.mark.usefixtures("small_responses")
@run_async
async def test_large_response_equals_small_one() -> None:
    member = FakeMember()
    write_keys(member, 100, 300)
    write_keys(member, 50, 20_000)
    old = member.state.store.revision
    for number in range(0, 40, 3):
        member.write(b"k%04d" % number, b"later")
    requests = [
        all_keys(),
        all_keys(limit=30),
        all_keys(limit=99),
        all_keys(limit=100),
        all_keys(revision=old),
        all_keys(revision=old - 60, limit=77),
        all_keys(keys_only=True),
        pb.RangeRequest(key=b"k0005", range_end=b"k0070", serializable=True),
        pb.RangeRequest(key=b"k0005", range_end=b"\0"),
        all_keys(sort_order="DESCEND"),
        all_keys(sort_order="DESCEND", sort_target="VALUE", keys_only=True, limit=20),
        all_keys(sort_target="MOD", limit=30),
        all_keys(min_mod_revision=old - 20, limit=5),
        all_keys(revision=old - 20, count_only=True),
    ]
    async with serving_member(member) as client:
        for request in requests:
            expected = read_range(member.state.store, request)
            response = await client.send(RANGE, request, pb.RangeResponse)
            assert [kv.SerializeToString() for kv in response.kvs] == expected.kvs
            assert (response.count, response.more) == (expected.count, expected.more)
            assert response.header == header(member, expected.revision)


@pytest.mark.patches
@pytest.mark.usefixtures("small_responses")
@run_async
async def test_large_range_with_future_revision_is_rejected() -> None:
    member = FakeMember()
    write_keys(member, 30)
    async with serving_member(member) as client:
        with pytest.raises(CallFailed) as refused:
            await client.send(RANGE, all_keys(revision=99), pb.RangeResponse)
        assert refused.value.args[1] == "etcdserver: mvcc: required revision is a future revision"


@pytest.mark.patches
@pytest.mark.usefixtures("small_responses")
@run_async
async def test_writes_during_a_large_response_are_not_in_it() -> None:
    member = FakeMember()
    write_keys(member, 60, 1000)
    request = all_keys(revision=member.state.store.revision)
    expected = read_range(member.state.store, request).kvs
    async with serving_member(member) as client:
        reading = asyncio.ensure_future(client.send(RANGE, all_keys(), pb.RangeResponse))
        for number in range(200):
            await asyncio.sleep(0)
            if number % 10 == 0:
                member.write(b"k%04d" % (number % 60), b"new")
        response = await reading
    later = {kv.mod_revision for kv in response.kvs}
    assert max(later) == response.header.revision, "the header does not have the revision of the response"
    again = read_range(member.state.store, all_keys(revision=response.header.revision)).kvs
    assert [kv.SerializeToString() for kv in response.kvs] == again
    assert len(again) == len(expected)
