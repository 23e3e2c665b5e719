"""A client that asks for packs gets the same responses in the same order, in fewer messages."""

import asyncio

from etcdpy.api.rpc.services.watch import COPIED_BYTES_MAX
from etcdpy.api.rpc.services.watch_packs import PACK_BYTES_MAX, PACKS_METADATA, unpack
from etcdpy.proto import rpc_pb2 as pb
from tests.api.rpc.fakes import FakeMember
from tests.api.rpc.test_watch_service import Stream

KEYS = [b"%03d" % number for number in range(100)]


def compare_streams(scenario):
    """Run a scenario for a client with packs and one without. Return the former's messages."""

    async def main():
        member = FakeMember()
        streams = [Stream(member), Stream(member, metadata={PACKS_METADATA: "true"})]
        for stream in streams:
            for key in KEYS:
                stream.create(key)
            stream.receive()
        scenario(member, streams)
        await asyncio.sleep(0)
        return [stream.receive() for stream in streams]

    plain, packed = asyncio.run(main())
    assert all(message.HasField("header") for message in plain)
    assert [response for message in packed for response in unpack(message)] == plain
    return packed


def test_the_responses_of_one_iteration_share_a_message():
    def scenario(member, _):
        for key in KEYS:
            member.write(key, b"value")

    (pack,) = compare_streams(scenario)
    assert len(unpack(pack)) == len(KEYS)


def test_a_full_pack_is_sent_at_once():
    def scenario(member, _):
        for key in KEYS:
            member.write(key, bytes(1000))

    packs = compare_streams(scenario)
    assert max(pack.ByteSize() for pack in packs) < PACK_BYTES_MAX + 2000


def test_no_other_response_overtakes_a_pack():
    def scenario(member, streams):
        member.write(KEYS[0], b"before a large event")
        member.write(KEYS[0], bytes(COPIED_BYTES_MAX))
        for request in ({"progress_request": {}}, {"cancel_request": {}}, {"create_request": {"key": b"k"}}):
            member.write(KEYS[1], b"before an answer")
            for stream in streams:
                stream.send(**request)

    assert len(compare_streams(scenario)) == 8


def test_an_ordinary_response_without_a_header_is_no_pack():
    response = pb.WatchResponse(watch_id=7, canceled=True)
    assert unpack(response) == [response]
