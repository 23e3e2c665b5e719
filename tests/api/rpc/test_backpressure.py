"""Under overload, calls wait for their turn: none is refused, memory stays bounded, and others pass."""

import asyncio
import itertools
import json
from contextlib import suppress

import grpc
import pytest

from etcdpy.api.rpc.grpc.backpressure import (
    NARROW_WINDOW_BYTES,
    READ_BYTES,
    REQUEST_TOO_SLOW,
    STALL_S,
    WRITE_BYTES_MAX,
    WRITE_OVERHEAD_BYTES,
    Client,
    Need,
)
from etcdpy.api.rpc.port.connection import TURN_WRITE_BYTES_MAX
from etcdpy.api.rpc.port.listeners import FIRST_WINDOW_BYTES
from etcdpy.api.rpc.port.overload_report import Reason
from etcdpy.foundation.metrics import exposition
from etcdpy.net.http2 import ErrorCode
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.state.mvcc.values import Values
from etcdpy.storage.backend import Backend
from tests.api.rpc.grpc_wire import pack_message
from tests.api.rpc.harness import run_async
from tests.api.rpc.http_peer import HttpPeer, b64
from tests.api.rpc.large_lists import (
    GATEWAY_LIST,
    KEYS,
    KIB,
    LIMIT,
    LISTS,
    MIB,
    OK,
    PUT,
    RANGE,
    RANGE_STREAM,
    TXN,
    VALUE,
    Queues,
    gateway_list,
    keys_of_range,
    leave_gateway_list_unread,
    list_request,
    open_window,
    pass_time,
    send_lists,
    small_port,
)
from tests.api.rpc.listening import (
    WATCH,
    connections,
    open_peer,
)
from tests.net.http2 import wire
from tests.support.waiting import wait_until

pytestmark = pytest.mark.land


@pytest.fixture(params=["warm", "slow", pytest.param("cold", marks=pytest.mark.patches)])
def _disk(request, monkeypatch):
    """With a slow disk, the chunks of a list are small. With a cold one, each waits for a fetch."""

    def fetch(_backend, _queue, _lookups, done):
        asyncio.get_running_loop().call_soon(done)
        return True

    if request.param == "slow":
        request.getfixturevalue("slow_disk")
    if request.param == "cold":
        always = property(lambda _: True, lambda _, _value: None)
        monkeypatch.setattr(Backend, "is_cold", always, raising=False)
        monkeypatch.setattr(Backend, "fetch", fetch)
        monkeypatch.setattr(Values, "uncached_records", lambda _, entries: entries)


async def watch(peer, key):
    stream_id = peer.open_stream(WATCH)
    create = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=key))
    peer.write(wire.body(stream_id, pack_message(create.SerializeToString())))
    await peer.messages(stream_id, 1)
    return stream_id


async def read_events(peer, stream_id, count):
    """Return the values of the first events of a watch."""
    response, values = peer.responses[stream_id], []
    while len(values) < count:
        assert not response.is_ended
        await peer.read_frame()
        data = response.data
        while len(data) >= 5 and len(data) >= (end := 5 + int.from_bytes(data[1:5], "big")):
            values += [event.kv.value for event in pb.WatchResponse.FromString(bytes(data[5:end])).events]
            del data[:end]
    return values


# Reads.


@pytest.mark.parametrize("path", LISTS)
@pytest.mark.usefixtures("_disk")
@run_async
async def test_more_lists_than_fit_into_memory_all_succeed(tmp_path, path):
    async with small_port(tmp_path) as scene:
        peer = await open_peer(scene.url)
        for stream_id in send_lists(peer, 60, path):
            response = await peer.response(stream_id)
            assert (response.status, LISTS[path][1](response.messages)) == (OK, KEYS)
        assert scene.shared.queues.waits[Need.READ]
        assert 0 < scene.backlog_peak < LIMIT // 4
        # A response keeps its memory until its last byte is sent, and the timing decides how many are half
        # sent. So the memory may pass a quarter, but stays below the threshold for large responses.
        assert scene.peak < LIMIT // 2


def test_connection_with_a_backlog_starts_no_read_although_there_is_memory():
    shared = Queues().shared
    client, other = Client(shared, "client"), Client(shared, "other")
    client.reserve(LIMIT // 16 - 1)
    assert client.admits(Need.READ, READ_BYTES)
    client.reserve(1)
    assert not client.admits(Need.READ, READ_BYTES)
    assert other.admits(Need.READ, READ_BYTES)


@pytest.mark.parametrize("path", [RANGE, RANGE_STREAM])
@pytest.mark.usefixtures("_disk")
@run_async
async def test_client_may_read_its_last_list_first(tmp_path, path):
    async with small_port(tmp_path) as scene:
        peer = await open_peer(scene.url, window=100)
        for stream_id in reversed(send_lists(peer, 30, path)):
            open_window(peer, stream_id)
            response = await peer.response(stream_id)
            assert (response.status, LISTS[path][1](response.messages)) == (OK, KEYS)
        assert scene.peak < LIMIT // 2


@pytest.mark.usefixtures("_disk")
@run_async
async def test_small_calls_and_other_clients_pass_waiting_lists(tmp_path):
    async with small_port(tmp_path) as scene:
        peer, other = await open_peer(scene.url, window=20_000), await open_peer(scene.url)
        watching = await watch(peer, b"put")
        send_lists(peer, 200)
        await wait_until(lambda: scene.shared.is_short)
        small_list = pb.RangeRequest(key=b"k", range_end=b"l", limit=3).SerializeToString()
        assert keys_of_range((await peer.call(RANGE, small_list)).messages) == 3
        assert keys_of_range(
            (await peer.call(RANGE, pb.RangeRequest(key=b"k000").SerializeToString())).messages
        )
        assert (await peer.call(PUT, pb.PutRequest(key=b"put", value=b"1").SerializeToString())).status == OK
        assert await read_events(peer, watching, 1) == [b"1"]
        assert keys_of_range((await other.call(RANGE, list_request(0).SerializeToString())).messages) == KEYS
        assert scene.shared.waiting_calls(Need.READ) > 100
        assert scene.peak < LIMIT // 2


@pytest.mark.usefixtures("_disk")
@run_async
async def test_lists_of_a_client_that_has_gone_are_not_read(tmp_path):
    async with small_port(tmp_path) as scene:
        peer = await open_peer(scene.url, window=100)
        send_lists(peer, 200)
        await wait_until(lambda: scene.shared.is_short and scene.shared.waiting_calls(Need.READ) > 100)
        peer.abort()
        await wait_until(lambda: not scene.port.connections and not scene.port.response_bytes)
        assert scene.member.metrics.reads.count < 100
        assert not scene.shared.queues.size


@run_async
async def test_readers_of_one_large_value_share_it(tmp_path):
    async with small_port(tmp_path) as scene:
        scene.member.write(b"large", bytes(MIB))
        peers = [await open_peer(scene.url, window=100) for _ in range(20)]
        for peer in peers:
            peer.send_request(
                RANGE, pb.RangeRequest(key=b"large", serializable=True, limit=1).SerializeToString()
            )
        await wait_until(lambda: all(one.queued_bytes for one in connections(scene.listeners)))
        assert scene.port.response_bytes < 2 * MIB


@run_async
async def test_sorted_lists_whose_indexes_take_all_memory_do_not_wait_for_themselves(tmp_path):
    async with small_port(tmp_path, response_bytes_total_max=256 * KIB) as scene:
        for number in range(1500):
            scene.member.write(b"k-small%04d" % number, bytes(100))
        fields = {"sort_order": "DESCEND", "sort_target": "MOD"}
        request = pb.RangeRequest(key=b"k", range_end=b"l", **fields).SerializeToString()
        body = json.dumps({**json.loads(GATEWAY_LIST), **fields})
        peers = [await open_peer(scene.url) for _ in range(2)]
        gateways = [await HttpPeer.connect(scene.url) for _ in range(2)]
        lists = asyncio.gather(*(peer.call(RANGE, request) for peer in peers))
        pages = asyncio.gather(*(peer.request("/v3/kv/range", body) for peer in gateways))
        assert [keys_of_range(one.messages) for one in await lists] == [KEYS + 1500] * 2
        assert [len(one.fields["kvs"]) for one in await pages] == [KEYS + 1500] * 2


@run_async
async def test_one_list_at_a_time_sorts_while_memory_is_short(tmp_path):
    async with small_port(tmp_path) as scene:
        by_value = {"sort_order": "DESCEND", "sort_target": "VALUE"}
        request = pb.RangeRequest(key=b"k", range_end=b"l", keys_only=True, **by_value).SerializeToString()
        scene.member.state.store.rows_max = 5
        peers = [await open_peer(scene.url) for _ in range(30)]
        responses = await asyncio.gather(*(peer.call(RANGE, request) for peer in peers))
        assert [keys_of_range(one.messages) for one in responses] == [KEYS] * 30
        assert LIMIT // 4 < scene.peak < LIMIT * 3 // 4


@run_async
async def test_overdue_large_event_is_not_starved_by_smaller_responses(tmp_path):
    async with small_port(tmp_path) as scene:
        peer = await open_peer(scene.url)
        stream_id = await watch(peer, b"large")
        others = Client(scene.shared, "others")
        others.reserve(LIMIT // 2 - MIB)
        scene.member.write(b"large", bytes(MIB))
        assert scene.shared.waiting_calls(Need.MESSAGE)
        pass_time(scene, 0)
        assert await read_events(peer, stream_id, 1) == [bytes(MIB)]
        others.reserve(-others.reserved_bytes)


# Streams that are not read.


@run_async
async def test_unread_streams_are_reset_alone_while_memory_is_short(tmp_path):
    async with small_port(tmp_path) as scene:
        peer = await open_peer(scene.url, window=100)
        watching = await watch(peer, b"quiet")
        open_window(peer, watching)
        streams = send_lists(peer, 200)
        await wait_until(lambda: scene.shared.is_short)
        pass_time(scene, 0, STALL_S - 1)
        assert not scene.log.find(Reason.UNREAD_STREAM.value)
        pass_time(scene, STALL_S + 1)
        assert (await peer.response(streams[0])).reset == ErrorCode.ENHANCE_YOUR_CALM
        scene.member.write(b"quiet", b"1")
        assert await read_events(peer, watching, 1) == [b"1"]
        (line,) = scene.log.find(Reason.UNREAD_STREAM.value)
        assert line["remote-addr"] == "{}:{}".format(*peer.writer.get_extra_info("sockname"))
        assert f'{{reason="unread_stream"}} {line["total"]}\n' in exposition(scene.port.families())


@run_async
async def test_unread_stream_ends_nothing_while_there_is_memory(tmp_path):
    async with small_port(tmp_path) as scene:
        scene.member.write(b"large", bytes(2 * MIB))
        peer = await open_peer(scene.url, window=100)
        await watch(peer, b"quiet")
        stream_id = peer.send_request(RANGE, pb.RangeRequest(key=b"large").SerializeToString())
        await wait_until(lambda: scene.port.response_bytes > MIB)
        pass_time(scene, 0, 1, 100, 200)
        open_window(peer, stream_id)
        assert (await peer.response(stream_id)).status == OK


# Watches.


@run_async
async def test_one_large_event_for_many_watchers_counts_once(tmp_path):
    async with small_port(tmp_path) as scene:
        peers = [await open_peer(scene.url, window=100) for _ in range(24)]
        streams = [await watch(peer, b"large") for peer in peers]
        scene.member.write(b"large", bytes(MIB))
        await wait_until(lambda: all(one.queued_bytes for one in connections(scene.listeners)))
        pass_time(scene, 0)
        assert scene.port.response_bytes < 2 * MIB
        for peer, stream_id in zip(peers, streams, strict=True):
            open_window(peer, stream_id)
            assert await read_events(peer, stream_id, 1) == [bytes(MIB)]


@pytest.mark.release
@run_async
async def test_watchers_without_memory_fall_behind_and_compactions_wait_for_them(tmp_path):
    async with small_port(tmp_path) as scene:
        peers = [await open_peer(scene.url, window=100) for _ in range(24)]
        streams = [await watch(peer, b"w%d" % number) for number, peer in enumerate(peers)]
        values = [bytes([1]) * 500_000, b"small", bytes([2]) * 500_000]
        for value in values:
            for number in range(len(peers)):
                scene.member.write(b"w%d" % number, value)
        assert scene.shared.waiting_calls(Need.MESSAGE)
        store = scene.member.state.store
        store.compact(store.revision)
        assert store.compactor.is_held
        for peer, stream_id in zip(peers, streams, strict=True):
            open_window(peer, stream_id)
        readers = [read_events(peer, one, 3) for peer, one in zip(peers, streams, strict=True)]
        assert await asyncio.gather(*readers) == [values] * len(peers)
        assert not store.compactor.is_held
        assert scene.peak < LIMIT * 3 // 4


@run_async
async def test_connections_with_much_to_send_leave_turns_of_the_loop_to_others(tmp_path):
    async with small_port(tmp_path) as scene:
        peers = [await open_peer(scene.url) for _ in range(30)]
        for peer in peers:
            await watch(peer, b"large")
        scene.member.write(b"large", bytes(MIB))
        await asyncio.sleep(0)
        unsent = sum(one.queued_bytes for one in connections(scene.listeners))
        assert 30 * MIB - unsent < 2 * TURN_WRITE_BYTES_MAX


# Writes.


def send_puts(peer, count):
    return [peer.send_request(PUT, pb.PutRequest(key=b"p%04d" % n).SerializeToString()) for n in range(count)]


def proposed_keys(member):
    return [pb.PutRequest.FromString(data).key for _, data in member.proposals]


@pytest.mark.release
@run_async
async def test_flood_of_writes_waits_in_order_and_others_pass_it(tmp_path):
    async with small_port(tmp_path) as scene:
        member, peer, other = scene.member, await open_peer(scene.url), await open_peer(scene.url)
        member.delays_responses = True
        streams = send_puts(peer, 1500)
        await wait_until(lambda: len(member.proposals) + scene.shared.waiting_calls(Need.WRITE) == 1500)
        other.send_request(PUT, pb.PutRequest(key=b"other").SerializeToString())
        await wait_until(lambda: b"other" in proposed_keys(member))
        peer.write(wire.reset(streams.pop(1400)))
        await peer.call()  # the reset has arrived

        def all_proposed():
            assert len(member.delayed) <= WRITE_BYTES_MAX // WRITE_OVERHEAD_BYTES + 1
            member.release()
            return len(member.proposals) == 1500 and not scene.shared.write_bytes

        assert len(member.proposals) < 1400
        await wait_until(all_proposed)
        assert [(await peer.response(one)).status for one in streams] == [OK] * 1499
        own = [key for key in proposed_keys(member) if key != b"other"]
        assert own == [b"p%04d" % number for number in range(1500) if number != 1400]
        assert not scene.shared.writers


@pytest.mark.release
@run_async
async def test_flood_of_small_writes_does_not_keep_out_a_large_one(tmp_path):
    async with small_port(tmp_path, request_bytes_total_max=16 * MIB) as scene:
        member, peer = scene.member, await open_peer(scene.url)
        member.delays_responses = True
        for _ in range(1200):
            peer.send_request(PUT, pb.PutRequest(key=b"p", value=bytes(4000)).SerializeToString())
        await wait_until(lambda: len(member.proposals) + scene.shared.waiting_calls(Need.WRITE) == 1200)
        options = [("grpc.enable_http_proxy", 0)]
        async with grpc.aio.insecure_channel(scene.url.removeprefix("http://"), options) as channel:
            put = channel.unary_unary(PUT, pb.PutRequest.SerializeToString)
            call = put(pb.PutRequest(key=b"other", value=bytes(100_000)))
            await wait_until(lambda: b"other" in proposed_keys(member))
            await wait_until(lambda: member.release() or len(member.proposals) == 1201)
            member.release()
            await call


@run_async
async def test_writes_do_not_wait_for_each_other_without_a_leader(tmp_path):
    """Otherwise they would time out one group after the other."""
    async with small_port(tmp_path) as scene:
        scene.member.delays_responses, scene.member.leader_id = True, 0
        send_puts(await open_peer(scene.url), 1500)
        await wait_until(lambda: len(scene.member.proposals) == 1500)
        scene.member.release()


@run_async
async def test_writes_with_large_responses_slow_down_until_they_are_read(tmp_path):
    async with small_port(tmp_path) as scene:
        scene.member.write(b"large", bytes(300_000))
        read = pb.RequestOp(request_range=pb.RangeRequest(key=b"large"))
        request = pb.TxnRequest(success=[pb.RequestOp(request_put=pb.PutRequest(key=b"p")), read])
        peer = await open_peer(scene.url, window=100)
        streams = [peer.send_request(TXN, request.SerializeToString()) for _ in range(80)]
        await wait_until(lambda: scene.shared.waiting_calls(Need.WRITE))
        for stream_id in streams:
            open_window(peer, stream_id)
        assert [(await peer.response(one)).status for one in streams] == [OK] * 80


@pytest.mark.release
@run_async
async def test_clients_keep_the_responses_of_their_writes_although_they_exceed_the_limit(tmp_path):
    async with small_port(tmp_path) as scene:
        scene.member.write(b"large", bytes(900_000))
        scene.member.delays_responses = True
        read = pb.RequestOp(request_range=pb.RangeRequest(key=b"large"))
        request = pb.TxnRequest(success=[pb.RequestOp(request_put=pb.PutRequest(key=b"p")), read])
        peers = [await open_peer(scene.url) for _ in range(25)]
        calls = asyncio.gather(*(peer.call(TXN, request.SerializeToString()) for peer in peers))
        await wait_until(lambda: len(scene.member.delayed) == 25)
        scene.member.release()
        assert scene.port.response_bytes > LIMIT
        assert [one.status for one in await calls] == [OK] * 25


@pytest.mark.release
@run_async
async def test_writes_of_many_connections_stay_in_their_sockets_while_memory_is_short(tmp_path):
    async with small_port(tmp_path, request_bytes_total_max=8 * MIB) as scene:
        member = scene.member
        member.delays_responses = True
        peers = [await open_peer(scene.url) for _ in range(4)]
        request = pb.PutRequest(key=b"p", value=bytes(16_000)).SerializeToString()
        streams = [[peer.send_request(PUT, request) for _ in range(200)] for peer in peers]
        await wait_until(lambda: all(one.grpc.should_pause for one in connections(scene.listeners)))
        await wait_until(lambda: member.release() or len(member.proposals) == 800)
        for peer, own in zip(peers, streams, strict=True):
            assert [(await peer.response(one)).status for one in own] == [OK] * 200


@pytest.mark.release
@run_async
async def test_large_requests_wait_in_a_real_client(tmp_path):
    async with small_port(tmp_path, request_bytes_total_max=16 * MIB) as scene:
        member = scene.member
        member.delays_responses = True
        options = [("grpc.enable_http_proxy", 0)]
        async with grpc.aio.insecure_channel(scene.url.removeprefix("http://"), options) as channel:
            put = channel.unary_unary(PUT, pb.PutRequest.SerializeToString)
            calls = [
                asyncio.ensure_future(put(pb.PutRequest(key=b"p", value=bytes(300_000)))) for _ in range(150)
            ]
            await wait_until(lambda: scene.shared.waiting_calls(Need.REQUEST) > 100)
            assert await channel.unary_unary("/etcdserverpb.Maintenance/Status")(b"")
            await wait_until(lambda: member.release() or all(call.done() for call in calls))
            await asyncio.gather(*calls)
        assert len(member.proposals) == 150
        assert scene.request_peak < 16 * MIB


@run_async
async def test_streams_have_a_narrow_window_while_their_connection_has_a_backlog_of_requests(tmp_path):
    async def next_window():
        while True:
            frame = await peer.read_frame()
            if frame.kind == wire.SETTINGS and len(frame.payload) == 6:
                return int.from_bytes(frame.payload[2:], "big")

    async with small_port(tmp_path, request_bytes_total_max=4 * MIB) as scene:
        peer = await open_peer(scene.url)
        streams = [peer.open_stream(PUT) for _ in range(150)]
        for stream_id in streams:
            peer.write(wire.body(stream_id, b"\0" + MIB.to_bytes(4, "big") + bytes(16_000)))
        assert await next_window() == NARROW_WINDOW_BYTES
        peer.write(b"".join(map(wire.reset, streams)))
        await peer.call()
        pass_time(scene, 0)
        assert await next_window() == FIRST_WINDOW_BYTES


@run_async
async def test_request_that_holds_scarce_memory_has_to_arrive_if_another_client_waits(tmp_path):
    def announce_large_put(peer):
        stream_id = peer.open_stream(PUT)
        peer.write(wire.body(stream_id, b"\0" + (3 * MIB // 2).to_bytes(4, "big")))
        return stream_id

    async with small_port(tmp_path, request_bytes_total_max=4 * MIB) as scene:
        peer, other = await open_peer(scene.url), await open_peer(scene.url)
        stream_id = announce_large_put(peer)
        announce_large_put(peer)
        await wait_until(lambda: scene.shared.waiting_calls(Need.REQUEST) == 1)
        pass_time(scene, 0, STALL_S + 1)
        assert not scene.log.find(Reason.SLOW_REQUEST.value), "a client on a slow link delays only itself"
        announce_large_put(other)
        await wait_until(lambda: scene.shared.waiting_calls(Need.REQUEST) == 2)
        pass_time(scene, STALL_S + 2)
        assert (await peer.response(stream_id)).status == (REQUEST_TOO_SLOW.code, REQUEST_TOO_SLOW.message)
        assert scene.log.find(Reason.SLOW_REQUEST.value)


@run_async
async def test_request_larger_than_the_room_does_not_wait_for_a_small_stalled_one(tmp_path):
    async with small_port(tmp_path, request_bytes_total_max=4 * MIB) as scene:
        for size in (200_000, 3 * MIB // 2):
            peer = await open_peer(scene.url)
            peer.write(wire.body(peer.open_stream(PUT), b"\0" + size.to_bytes(4, "big")))
            await wait_until(lambda size=size: scene.shared.receiving_bytes >= size)


# The gateway.


@pytest.mark.release
@pytest.mark.parametrize("path", ["range", "txn"])
@pytest.mark.usefixtures("_disk")
@run_async
async def test_lists_of_the_gateway_use_the_same_memory(tmp_path, path):
    async with small_port(tmp_path) as scene:
        scene.member.state.store.rows_max = 10  # so that all lists begin before the first has its size
        peers = [await HttpPeer.connect(scene.url) for _ in range(40)]
        requests = [peer.request(f"/v3/kv/{path}", gateway_list(path, n)) for n, peer in enumerate(peers)]
        responses = await asyncio.gather(*requests)
        alone = await peers[0].request(f"/v3/kv/{path}", gateway_list(path))
        assert alone.body.count(b64(VALUE)) == KEYS
        assert [response.body for response in responses] == [alone.body] * 40
        assert LIMIT // 8 < scene.peak < LIMIT * 5 // 8


@pytest.mark.parametrize("path", ["range", "txn"])
@pytest.mark.usefixtures("_disk")
@run_async
async def test_one_huge_list_of_the_gateway_leaves_memory_for_others(tmp_path, path):
    async with small_port(tmp_path) as scene:
        with await leave_gateway_list_unread(scene, path):
            request = pb.RangeRequest(key=b"k0", range_end=b"k1").SerializeToString()
            assert keys_of_range((await (await open_peer(scene.url)).call(RANGE, request)).messages) == KEYS


@run_async
async def test_list_of_the_gateway_that_fails_has_no_end(tmp_path):
    async with small_port(tmp_path) as scene:
        with await leave_gateway_list_unread(scene, "range") as raw:
            store = scene.member.state.store
            scene.member.write(b"later")
            store.compact(store.revision)
            store.compactor.break_holds()
            received = bytearray()
            with suppress(ConnectionResetError):
                while data := await scene.port.loop.sock_recv(raw, MIB):
                    received += data
        assert received.startswith(b"HTTP/1.1 200")
        assert not received.endswith(b"0\r\n\r\n")


@pytest.mark.release
@run_async
async def test_watchers_of_the_gateway_fall_behind_and_miss_nothing(tmp_path):
    async with small_port(tmp_path) as scene:
        peers = [await HttpPeer.connect(scene.url) for _ in range(20)]
        for peer in peers:
            peer.send_request("/v3/watch", json.dumps({"create_request": {"key": b64(b"large")}}))
            await peer.head()
            await peer.receive_chunk()
        scene.member.write(b"large", bytes(500_000))
        assert scene.shared.waiting_calls(Need.MESSAGE)
        for line in await asyncio.gather(*(peer.receive_chunk() for peer in peers)):
            assert json.loads(line)["result"]["events"][0]["kv"]["value"] == b64(bytes(500_000))
        assert scene.peak < LIMIT * 3 // 4


@run_async
async def test_large_requests_of_the_gateway_wait_for_memory(tmp_path):
    async with small_port(tmp_path, request_bytes_total_max=4 * MIB) as scene:
        body = json.dumps({"key": b64(b"p"), "value": b64(bytes(600_000))})
        peers = [await HttpPeer.connect(scene.url) for _ in range(12)]
        responses = await asyncio.gather(*(peer.request("/v3/kv/put", body) for peer in peers))
        assert [response.status for response in responses] == [200] * 12
        assert scene.shared.queues.waits[Need.REQUEST]


@run_async
async def test_client_of_the_gateway_that_reads_nothing_is_closed_while_memory_is_short(tmp_path):
    async with small_port(tmp_path) as scene:
        with await leave_gateway_list_unread(scene, "txn"):
            seconds = itertools.count(0, STALL_S / 3)
            await wait_until(lambda: pass_time(scene, next(seconds)) or not scene.port.connections)
        assert scene.log.find(Reason.UNREAD_CONNECTION.value)


# The operator.


@run_async
async def test_slowed_client_is_named_in_the_log_but_not_in_metrics(tmp_path):
    async with small_port(tmp_path) as scene:
        peer = await open_peer(scene.url, window=100)
        send_lists(peer, 200)
        await wait_until(lambda: scene.shared.is_short and scene.shared.waiting_calls(Need.READ) > 100)
        scene.port.report_slowed_clients()
        assert not scene.log.find("slowing down a client"), "a short wait is not reported"
        for _ in range(3):
            scene.port.report_slowed_clients()
        (line,) = scene.log.find("slowing down a client")
        address = "{}:{}".format(*peer.writer.get_extra_info("sockname"))
        assert (line["remote-addr"], list(line["waiting-calls"])) == (address, ["Range"])
        metrics = exposition(scene.port.families())
        assert "\netcdpy_clients_slowed 1\n" in metrics
        assert address not in metrics
