"""A client that asks for packs gets the same responses in the same order, in fewer messages."""

import asyncio

import pytest

from etcdpy.api.rpc.grpc.router import Method, Router, RpcType
from etcdpy.api.rpc.port.http2_call import BATCH_BYTES
from etcdpy.api.rpc.services.watch import COPIED_BYTES_MAX, PROXY_PENDING_BYTES_MAX
from etcdpy.api.rpc.services.watch_packs import PACKS_METADATA, unpack
from etcdpy.proto import rpc_pb2 as pb
from tests.api.rpc.fakes import WATCH, FakeMember, Stream
from tests.api.rpc.harness import run_async, serving, serving_member

pytestmark = pytest.mark.land

KEYS = [b"%03d" % number for number in range(100)]
LAST_VALUE = b"last"


async def receive(call):
    return pb.WatchResponse.FromString(await call.read())


async def open_watches(client, metadata):
    call = client.open(WATCH, metadata=metadata)
    for key in KEYS:
        await call.write(pb.WatchRequest(create_request={"key": key}).SerializeToString())
        assert (await receive(call)).created
    return call


async def receive_all(call):
    messages = [await receive(call)]
    while not any(event.kv.value == LAST_VALUE for event in unpack(messages[-1])[-1].events):
        messages.append(await receive(call))
    call.cancel()
    return messages


def compare_streams(writes):
    """Write within one iteration of the event loop. Return the messages of the client that asks for packs."""

    async def main():
        member = FakeMember()
        async with serving_member(member) as client:
            calls = [await open_watches(client, metadata) for metadata in ([], [(PACKS_METADATA, "true")])]
            for key, value in [*writes, (KEYS[0], LAST_VALUE)]:
                member.write(key, value)
            return [await receive_all(call) for call in calls]

    plain, packed = asyncio.run(main())
    assert all(message.HasField("header") for message in plain)
    assert [response for message in packed for response in unpack(message)] == plain
    return packed


def test_the_responses_of_one_iteration_share_a_message():
    (pack,) = compare_streams([(key, b"value") for key in KEYS])
    assert len(unpack(pack)) == len(KEYS) + 1


def test_a_full_pack_is_not_extended():
    packs = compare_streams([(key, bytes(1000)) for key in KEYS])
    assert max(pack.ByteSize() for pack in packs) < BATCH_BYTES + 2000


def test_a_pack_does_not_overtake_an_ordinary_response():
    messages = compare_streams([(KEYS[0], b"before a large event"), (KEYS[0], bytes(COPIED_BYTES_MAX))])
    assert [message.HasField("header") for message in messages] == [False, True, False]


def test_a_response_for_the_proxy_does_not_wait_for_the_next_iteration():
    member = FakeMember()
    stream = Stream(member, metadata={PACKS_METADATA: "true"})
    stream.create(KEYS[0])
    stream.receive()
    member.write(KEYS[0], b"value")
    (pack,) = stream.receive()
    assert unpack(pack)[0].events[0].kv.value == b"value"


def test_a_proxy_that_lags_gets_only_a_short_queue():
    member = FakeMember()
    stream = Stream(member, metadata={PACKS_METADATA: "true"})
    stream.create(KEYS[0])
    stream.call.is_writable = False
    for _ in range(500):
        member.write(KEYS[0], bytes(1000))
    assert PROXY_PENDING_BYTES_MAX < stream.call.pending_bytes < 200_000


def test_an_ordinary_response_without_a_header_is_no_pack():
    response = pb.WatchResponse(watch_id=7, canceled=True)
    assert unpack(response) == [response]


@run_async
async def test_only_consecutive_joinable_messages_are_joined():
    def answer(call, _):
        call.send_joinable(b"a")
        call.send_joinable(b"b")
        call.send(b"c")
        call.send_joinable(b"d")
        call.finish()

    async with serving(Router(FakeMember(), [Method(WATCH, RpcType.SERVER_STREAM, answer)])) as client:
        assert await client.stream(WATCH, pb.WatchRequest()) == [b"ab", b"c", b"d"]
