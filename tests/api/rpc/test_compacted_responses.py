"""A compaction waits for responses that are being read. When it cannot wait, their clients learn why."""

import asyncio
from contextlib import asynccontextmanager, suppress

import grpc
import pytest

from etcdpy.api.rpc.grpc.errors import Code
from etcdpy.api.rpc.http import gateway
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.tasks.compaction_holds import HOLD_S_MAX
from tests.api.rpc.harness import run_async
from tests.api.rpc.large_lists import (
    KEYS,
    LISTS,
    MIB,
    OK,
    RANGE,
    RANGE_STREAM,
    TXN,
    WINDOW,
    Compacting,
    leave_gateway_list_unread,
    read_rest,
    small_port,
    start_response,
)
from tests.net.http2 import wire

pytestmark = pytest.mark.land

LINE = "ended a response that delayed a compaction"
LARGE_KEYS = 20
ALL = pb.RangeRequest(key=b"k", range_end=b"l")
WRITING_TXN = pb.TxnRequest(
    success=[{"request_put": {"key": b"put"}}, {"request_range": ALL}, {"request_range": ALL}]
)
REASON = "the response is incomplete: its revision has been compacted before the client had read it"
ETCD_TEXT = "etcdserver: mvcc: required revision has been compacted"


@asynccontextmanager
async def large_store(tmp_path, quota_share=0.1):
    async with small_port(tmp_path) as scene:
        for number in range(LARGE_KEYS):
            scene.member.write(b"k-large%d" % number, bytes(MIB))
        compacting = Compacting(scene, quota_share)
        yield scene, compacting
        del compacting.holds  # it would keep the calls until its next tick


async def read_some(peer, stream_id):
    size = len(peer.responses[stream_id].data)
    peer.write(wire.window_update(stream_id, WINDOW))
    while len(peer.responses[stream_id].data) < size + WINDOW:
        await peer.read_frame()


@pytest.mark.parametrize("path", LISTS)
@run_async
async def test_response_that_is_being_read_finishes_although_the_quota_is_reached(tmp_path, path):
    async with large_store(tmp_path, quota_share=1) as (scene, compacting):
        peer, stream_id = await start_response(scene, path, LISTS[path][0](LARGE_KEYS))
        compacting.compact()
        for _ in range(int(HOLD_S_MAX) - 1):
            await read_some(peer, stream_id)
            assert compacting.waits_after(1)
        response = await read_rest(peer, stream_id)
        assert (response.status, LISTS[path][1](response.messages)) == (OK, KEYS + LARGE_KEYS)
        assert not compacting.waits_after(1)
        assert not scene.log.find(LINE)


@pytest.mark.parametrize(("quota_share", "seconds"), [(0.5, HOLD_S_MAX), (0.85, 11), (0.97, 3)])
@run_async
async def test_unread_response_ends_sooner_in_a_fuller_database(tmp_path, quota_share, seconds):
    async with large_store(tmp_path, quota_share) as (scene, compacting):
        peer, _ = await start_response(scene, RANGE, ALL)
        compacting.compact()
        assert compacting.waits_after(seconds - 1)
        assert not compacting.waits_after(1)
        (line,) = scene.log.find(LINE)
        address = "{}:{}".format(*peer.writer.get_extra_info("sockname"))
        assert (line["remote-addr"], line["method"]) == (address, RANGE)


@pytest.mark.parametrize("is_read", [False, True])
@run_async
async def test_unread_response_ends_before_fast_writes_reach_the_quota(tmp_path, is_read):
    async with large_store(tmp_path, quota_share=0.3) as (scene, compacting):
        peer, stream_id = await start_response(scene, RANGE, ALL)
        compacting.compact()
        while compacting.backend.live_bytes < 90 and compacting.waits_after(1, tick_s=0.1):
            compacting.backend.live_bytes += 4
            if is_read:
                await read_some(peer, stream_id)
        assert (compacting.backend.live_bytes >= 90) == is_read


@run_async
async def test_nearly_full_database_does_not_wait_for_a_response_that_has_long_been_unread(tmp_path):
    async with large_store(tmp_path, quota_share=0.85) as (scene, compacting):
        await start_response(scene, RANGE, ALL)
        compacting.waits_after(11)
        compacting.compact()
        assert not compacting.waits_after(0)


@run_async
async def test_pause_of_the_member_does_not_count(tmp_path):
    async with large_store(tmp_path, quota_share=0.85) as (scene, compacting):
        await start_response(scene, RANGE, ALL)
        compacting.compact()
        assert compacting.waits_after(2, tick_s=2 * HOLD_S_MAX)


@run_async
async def test_queued_compactions_do_not_add_up_their_limits(tmp_path):
    async with large_store(tmp_path) as (scene, compacting):
        peers = []
        for _ in range(2):
            peers.append(await start_response(scene, RANGE, ALL))
            compacting.compact()
        assert not compacting.waits_after(HOLD_S_MAX)
        while not compacting.store.compactor.is_held:
            compacting.store.compactor.step()
        assert not compacting.waits_after(0)


@pytest.mark.parametrize(
    ("path", "request_", "text"),
    [
        (RANGE, ALL, f"etcdserver: {REASON}"),
        (RANGE, pb.RangeRequest(key=b"k", range_end=b"l", revision=KEYS + LARGE_KEYS), ETCD_TEXT),
        (RANGE_STREAM, ALL, ETCD_TEXT),
        (TXN, pb.TxnRequest(success=[{"request_range": ALL}]), f"etcdserver: {REASON}"),
    ],
)
@run_async
async def test_status_says_why_a_response_has_ended(tmp_path, path, request_, text):
    async with large_store(tmp_path) as (scene, compacting):
        peer, stream_id = await start_response(scene, path, request_)
        compacting.compact()
        assert not compacting.waits_after(HOLD_S_MAX)
        assert (await read_rest(peer, stream_id)).status == (Code.OUT_OF_RANGE, text)


@pytest.mark.parametrize("agent", ["grpc-go/1.80.0", "grpc-java-netty/1.70.0"])
@run_async
async def test_client_of_an_applied_txn_learns_that_it_was_applied(tmp_path, agent):
    """Go needs a valid message before the status. Java would pass such a message on as the result."""
    async with large_store(tmp_path) as (scene, compacting):
        peer, stream_id = await start_response(scene, TXN, WRITING_TXN, ("user-agent", agent))
        applied = f"the txn was applied at revision {compacting.store.revision} (success branch)"
        compacting.compact()
        assert not compacting.waits_after(HOLD_S_MAX)
        response = await read_rest(peer, stream_id)
        assert response.status == (Code.UNKNOWN, f"etcdserver: {applied}, but {REASON}")
        if "go" in agent:
            _, *lists = pb.TxnResponse.FromString(response.messages[0]).responses
            assert [one.response_range.more for one in lists] == [True, True]
        else:
            assert len(response.data) < int.from_bytes(response.data[1:5], "big")
        assert scene.peak < 4 * MIB


@run_async
async def test_grpcio_reports_a_status_in_the_middle_of_a_message(tmp_path):
    async with large_store(tmp_path) as (scene, compacting):
        options = [("grpc.enable_http_proxy", 0), ("grpc.max_receive_message_length", -1)]
        async with grpc.aio.insecure_channel(scene.url.removeprefix("http://"), options) as channel:
            call = channel.unary_unary(RANGE)(ALL.SerializeToString())
            compactor = compacting.store.compactor
            while not any(one.progress() for one in compactor.responses()):
                await asyncio.sleep(0)
            compacting.compact()
            assert not compacting.waits_after(HOLD_S_MAX)
            assert (await call.code(), await call.details()) == (
                grpc.StatusCode.OUT_OF_RANGE,
                f"etcdserver: {REASON}",
            )


@run_async
async def test_list_of_the_gateway_ends_with_the_reason(tmp_path, monkeypatch):
    monkeypatch.setattr(gateway, "metadata_of", lambda _: {"user-agent": "grpc-go/1.80.0"})
    async with small_port(tmp_path) as scene:
        compacting, received = Compacting(scene, 0.1), bytearray()
        with await leave_gateway_list_unread(scene, "range") as raw:
            compacting.compact()
            assert not compacting.waits_after(HOLD_S_MAX)
            with suppress(ConnectionResetError):
                while data := await scene.port.loop.sock_recv(raw, MIB):
                    received += data
        assert f'\n{{"error":{{"code":11,"message":"etcdserver: {REASON}"}}}}\n'.encode() in received
        assert not received.endswith(b"0\r\n\r\n")
