"""A large list is read once if it fits into the memory budget, and otherwise twice."""

import json
from contextlib import asynccontextmanager

import pytest

from etcdpy.api.rpc.services.list_buffer import BUFFERED_BYTES_MAX, CHUNK_BYTES, CHUNK_KEYS_MAX, ListBuffer
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.wire.responses import kv_fields
from etcdpy.storage.backend import Bucket
from tests.api.rpc.harness import run_async
from tests.api.rpc.http_peer import HttpPeer, b64
from tests.api.rpc.large_lists import (
    KEYS,
    LISTS,
    MIB,
    OK,
    RANGE,
    TXN,
    Compacting,
    Queues,
    read_rest,
    send_lists,
    small_port,
    start_response,
)
from tests.api.rpc.listening import connections, open_peer
from tests.net.http2 import wire
from tests.support.connections import open_streams
from tests.support.waiting import wait_until

pytestmark = pytest.mark.land

LARGE_KEYS = 22
# An eighth of this budget holds one list, but not two.
BUDGET = 256 * MIB


@asynccontextmanager
async def large_list(tmp_path, budget=BUDGET):
    """Run a port with a list of 22 MiB. At its end, `small_port` checks that all memory was released."""
    async with small_port(tmp_path, response_bytes_total_max=budget) as scene:
        for number in range(LARGE_KEYS):
            scene.member.write(b"klarge%02d" % number, bytes([number]) * MIB)
        yield scene


@pytest.mark.parametrize("path", [RANGE, TXN])
@run_async
async def test_list_that_fits_needs_the_store_no_more_and_is_no_backlog(tmp_path, path):
    async with large_list(tmp_path) as scene:
        store = scene.member.state.store
        expected = b"".join(kv_fields(store.range(b"k", b"l").kvs))
        peer, stream_id = await start_response(scene, path, LISTS[path][0](LARGE_KEYS))
        assert scene.shared.memory.used >= LARGE_KEYS * MIB
        assert all(one.grpc.client.may_buffer for one in connections(scene.listeners))
        scene.member.write(b"klarge21")
        compacting = Compacting(scene, 0.1)
        compacting.compact()
        assert not compacting.waits_after(0)
        while store.compactor.step():
            pass
        response = await read_rest(peer, stream_id)
        assert (response.status, LISTS[path][1](response.messages)) == (OK, KEYS + LARGE_KEYS)
        assert expected in response.messages[0]


@run_async
async def test_unread_lists_cause_no_memory_pressure_and_are_freed_when_cancelled(tmp_path):
    async with large_list(tmp_path) as scene:
        started = [await start_response(scene, RANGE, LISTS[RANGE][0](LARGE_KEYS + n)) for n in range(4)]
        assert LARGE_KEYS * MIB < scene.shared.memory.used < BUDGET // 8
        assert scene.peak < scene.shared.short_bytes
        assert LISTS[RANGE][1]((await read_rest(*started.pop())).messages) == KEYS + LARGE_KEYS
        for peer, stream_id in started:
            peer.write(wire.reset(stream_id))
        await wait_until(lambda: not scene.shared.memory.used)


@run_async
async def test_flood_of_large_lists_stays_within_the_budget(tmp_path):
    async with large_list(tmp_path) as scene:
        peers = [await open_peer(scene.url, window=100) for _ in range(5)]
        for peer in peers:
            send_lists(peer, 40)
        await wait_until(lambda: sum(open_streams(one) for one in connections(scene.listeners)) == 200)
        await wait_until(lambda: not any(work.size for work in scene.member.work.kinds))
        assert scene.peak < BUDGET * 3 // 4


@run_async
async def test_list_that_will_not_fit_is_not_buffered_in_vain(tmp_path):
    async with large_list(tmp_path, 160 * MIB) as scene:
        for number in range(4):
            scene.member.write(b"k%03d" % number, bytes(MIB))  # the first values decide the estimate
        await start_response(scene, TXN, LISTS[TXN][0](LARGE_KEYS))
        assert scene.peak < 8 * MIB


@run_async
async def test_damage_at_the_end_fails_the_list_before_it_begins(tmp_path):
    async with large_list(tmp_path) as scene:
        backend = scene.member.state.backend
        backend.put(Bucket.INDEX, b"klarge21", backend.get(Bucket.INDEX, b"k000"))
        peer = await open_peer(scene.url)
        response = await peer.call(RANGE, pb.RangeRequest(key=b"k", range_end=b"l").SerializeToString())
        assert "another key" in response.status[1]
        assert not response.data


@run_async
async def test_gateway_converts_a_buffered_list(tmp_path):
    async with large_list(tmp_path) as scene:
        peer = await HttpPeer.connect(scene.url)
        response = await peer.request("/v3/kv/range", json.dumps({"key": b64(b"k"), "range_end": b64(b"l")}))
        assert len(response.fields["kvs"]) == KEYS + LARGE_KEYS
        assert scene.peak >= LARGE_KEYS * MIB


@pytest.mark.parametrize("size", [10, 1000])
def test_steps_are_bounded_on_any_machine(size):
    shared, kvs = Queues().shared, [b"%0*d" % (size, number) for number in range(5000)]
    shared.set_limits(1 << 40, 1 << 40)
    first = kv_fields(kvs[:2500])
    buffer, chunks = ListBuffer(shared, first, sum(map(len, first))), []
    buffer.add(kv_fields(kvs[2500:]))
    assert not buffer.has_capacity(BUFFERED_BYTES_MAX)
    while shared.memory.used:
        chunks.append(buffer.take())
    assert b"".join(chunks) == b"".join(kv_fields(kvs))
    assert max(map(len, chunks)) <= (size + 3) * min(CHUNK_KEYS_MAX, CHUNK_BYTES // size + 1)


def test_joined_keys_of_several_steps_stay_in_chunks_of_their_own():
    buffer = ListBuffer(Queues().shared, [b"", b"first", b"", b"second"], 11)
    assert [buffer.take(), buffer.take()] == [b"first", b"second"]
