"""How a member that has stepped aside refuses calls, so that their clients repeat them elsewhere."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from etcdpy.api.rpc.grpc.errors import Code, Unprocessed
from etcdpy.api.rpc.grpc.router import RpcType
from etcdpy.api.rpc.port import connection
from etcdpy.client import AsyncClient, Unavailable
from etcdpy.net.http2 import ErrorCode
from etcdpy.net.http2.frames import GOAWAY
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.unprocessed import UNPROCESSED_TRAILER
from etcdpy.server.interfaces.errors import Damaged, DataLoss, Timeout
from etcdpy.server.interfaces.proposals import Result
from etcdpy.server.repair.damage_guard import Guard
from tests.api.rpc.grpc_wire import MemoryClient, router_of
from tests.api.rpc.harness import run_async
from tests.api.rpc.listening import GrpcPeer, Peer, client_port, on_both_loops, port_member

pytestmark = pytest.mark.land

GO = ("user-agent", "kube-apiserver grpc-go/1.83.2")
PUT, RANGE = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range"
REQUEST = pb.PutRequest(key=b"key").SerializeToString()


class RefusingGuard(Guard):
    refusal = None


def refusing_member(refusal):
    member = port_member()
    member.guard = RefusingGuard()
    member.state.damage.is_healthy = False
    member.guard.refusal = refusal
    return member


async def connect(listeners):
    peer = await GrpcPeer.connect(listeners.urls[0])
    peer.send_preface()
    return peer


@on_both_loops
async def test_a_go_client_gets_goaway_before_the_refusal_of_a_write(tmp_path):
    async with client_port(tmp_path, member=refusing_member(Damaged())) as listeners:
        writer, reader = await connect(listeners), await connect(listeners)
        assert (await writer.call(PUT, REQUEST, GO)).reset == ErrorCode.REFUSED_STREAM
        assert "damaged" in (await reader.call(RANGE, REQUEST, GO)).status[1]
        for peer in (writer, reader):
            assert peer.goaway is not None
            assert await peer.until_closed() == (ErrorCode.NO_ERROR, b"")


@on_both_loops
async def test_other_clients_get_the_cause_and_keep_their_connection(tmp_path):
    async with client_port(tmp_path, member=refusing_member(Damaged())) as listeners:
        peer = await connect(listeners)
        response = await peer.call(PUT, REQUEST)
        assert response.status[0] == Code.UNAVAILABLE
        assert UNPROCESSED_TRAILER in response.trailers.items()
        assert (await peer.call("/grpc.health.v1.Health/Check", b"", GO)).status[0] == Code.OK
        assert peer.goaway is None


@on_both_loops
async def test_a_halted_last_copy_sends_nobody_away(tmp_path):
    async with client_port(tmp_path, member=refusing_member(DataLoss("halted"))) as listeners:
        peer = await connect(listeners)
        response = await peer.call(PUT, REQUEST, GO)
        assert (response.status[0], peer.goaway) == (Code.DATA_LOSS, None)
        assert UNPROCESSED_TRAILER not in response.trailers.items()


@on_both_loops
async def test_only_the_preface_of_http2_is_delayed(tmp_path):
    member, loop = refusing_member(Damaged()), asyncio.get_running_loop()
    async with client_port(tmp_path, member=member) as listeners:
        started = loop.time()
        peer = await connect(listeners)
        assert (await (await Peer.connect(listeners.urls[0])).http_request())[0] == 200
        await peer.read_frame()
        assert loop.time() - started > connection.PREFACE_DELAY_S / 2  # a timer never fires much too early


def test_one_write_can_be_refused_on_a_connection_that_stays_open():
    def refuse(call, data):
        raise Unprocessed(Timeout(), ends_connection=False)

    client = MemoryClient(router_of(RpcType.UNARY, refuse))
    assert {client.call(b"", GO).reset for _ in range(2000)} == {ErrorCode.REFUSED_STREAM}
    assert not [frame for frame in client.control if frame.kind == GOAWAY]


@run_async
async def test_our_client_repeats_only_the_writes_that_were_not_processed(tmp_path):
    aside, healthy, failing = refusing_member(Damaged()), port_member(), port_member()
    failing.propose = lambda kind, data, done, *_: done(Result(error=Damaged()))
    healthy.propose = lambda kind, data, done, *_: done(Result(revision=7))
    async with AsyncExitStack() as stack:
        ports = [
            await stack.enter_async_context(client_port(tmp_path, member=one))
            for one in (aside, healthy, failing)
        ]
        aside_url, healthy_url, failing_url = (one.urls[0] for one in ports)
        async with AsyncClient([aside_url, healthy_url], timeout=30) as client:
            assert (await client.put("key", "value")).header.revision == 7
        for urls, maybe_applied in (([aside_url], False), ([failing_url, healthy_url], True)):
            async with AsyncClient(urls, timeout=30) as client:
                with pytest.raises(Unavailable, match="damaged") as raised:
                    await client.put("key", "value")
            assert raised.value.maybe_applied is maybe_applied
