"""A read waits according to its size: neither smaller nor larger reads keep it from finishing."""

import asyncio
import json

import pytest

from etcdpy.api.rpc.grpc.backpressure import CROWDED_STEPS, READ_BYTES, Client, Need
from etcdpy.api.rpc.grpc.size_classes import class_of
from etcdpy.api.rpc.services.kv import KV
from etcdpy.api.rpc.services.read_sizes import estimate_range
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.state.auth import AuthInfo
from etcdpy.state.mvcc import RangeReader
from etcdpy.storage.backend import BackendCorrupt
from tests.api.rpc.fakes import FakeMember, RecordingCall
from tests.api.rpc.harness import run_async
from tests.api.rpc.http_peer import HttpPeer, b64
from tests.api.rpc.large_lists import (
    KIB,
    LIMIT,
    LISTS,
    MIB,
    OK,
    RANGE,
    RANGE_STREAM,
    TXN,
    Queues,
    list_request,
    open_window,
    pass_time,
    send_lists,
    small_port,
)
from tests.api.rpc.listening import open_peer
from tests.support.waiting import wait_until

pytestmark = pytest.mark.land

SMALL = {"key": b"s", "range_end": b"t"}
MODEST_RANGES = [
    pb.RangeRequest(**SMALL, limit=10),
    pb.RangeRequest(**SMALL, count_only=True),
    pb.RangeRequest(**SMALL, limit=1, sort_order="DESCEND", sort_target="MOD"),
    pb.RangeRequest(key=b"value"),
]
MODEST_READS = [
    *((RANGE, one) for one in MODEST_RANGES),
    *((TXN, pb.TxnRequest(success=[{"request_range": one}])) for one in MODEST_RANGES),
    (TXN, pb.TxnRequest(compare=[pb.Compare(**SMALL, target="VERSION", version=1)])),
    (RANGE_STREAM, MODEST_RANGES[0]),
]


def write_modest_keys(member):
    """Write a value of 100 kB, and more small keys than one step visits."""
    member.state.store.rows_max = 128
    member.write(b"value", bytes(100_000))
    for number in range(200):
        member.write(b"s%03d" % number)


@pytest.mark.parametrize("path", [RANGE, RANGE_STREAM, TXN])
@run_async
async def test_modest_reads_pass_the_lists_of_their_connection(tmp_path, path):
    async with small_port(tmp_path) as scene:
        write_modest_keys(scene.member)
        peer = await open_peer(scene.url, window=100)
        send_lists(peer, 200, path)
        await wait_until(lambda: scene.shared.is_short)
        for method, request in MODEST_READS:
            stream_id = peer.send_request(method, request.SerializeToString())
            open_window(peer, stream_id)
            assert (await asyncio.wait_for(peer.response(stream_id), 10)).status == OK
        assert scene.shared.waiting_calls(Need.READ) > 50


@run_async
async def test_modest_reads_pass_while_lists_of_other_connections_fill_the_memory(tmp_path):
    async with small_port(tmp_path) as scene:
        write_modest_keys(scene.member)
        lists, peer = await open_peer(scene.url, window=100), await open_peer(scene.url)
        others = Client(scene.shared, "others")
        others.reserve(LIMIT * 5 // 8)
        send_lists(lists, 20)
        await wait_until(lambda: scene.shared.waiting_calls(Need.READ) == 19)
        for method, request in MODEST_READS:
            assert (await asyncio.wait_for(peer.call(method, request.SerializeToString()), 10)).status == OK
        gateway = await HttpPeer.connect(scene.url)
        assert (await gateway.request("/v3/kv/range", json.dumps({"key": b64(b"value")}))).status == 200
        txn = {
            "success": [{"request_range": {"key": b64(key), "range_end": b64(b"w")}} for key in (b"s", b"v")]
        }
        assert (await asyncio.wait_for(gateway.request("/v3/kv/txn", json.dumps(txn)), 10)).status == 200
        assert scene.shared.waiting_calls(Need.READ) == 19
        others.reserve(-others.reserved_bytes)


def test_large_read_starts_although_smaller_ones_keep_the_memory_full():
    queues = Queues()
    smaller = Client(queues.shared, "smaller")
    smaller.reserve(LIMIT * 5 // 8)
    for _ in range(50):
        queues.wait(smaller, "smaller", 100 * KIB)
    large = [queues.wait(Client(queues.shared, "large"), "large", 50 * MIB) for _ in range(3)]
    for number, call in enumerate(large):
        queues.run()
        assert queues.started.count("large") == number + 1, "one at a time, so memory stays bounded"
        call.finish()


def test_size_classes_take_turns_for_admission():
    queues = Queues()
    for name, size, count in (("large", 4 * MIB, 100), ("smaller", MIB, 2)):
        for _ in range(count):
            queues.wait(Client(queues.shared, name), name, size)
    queues.run()
    assert queues.started[:5] == ["large", "smaller", "large", "smaller", "large"]


@pytest.mark.parametrize("user", ["", "root"])
def test_size_classes_take_turns_for_steps(user):
    queues, steps = Queues(), []
    for name, size, count in (("large", 4 * MIB, 100), ("smaller", MIB, 2)):
        for _ in range(count):
            client = Client(queues.shared, name)
            client.user = user
            client.add_step(queues.scheduler, lambda name=name: steps.append(name), size)
    queues.run()
    # The first step finds no other one waiting, and so skips the queue of its class.
    assert steps[1:6] == ["large", "smaller", "large", "smaller", "large"]


@pytest.mark.parametrize("have_begun", [False, True])
def test_reads_queue_by_size_while_many_calls_wait_for_cpu_time(have_begun):
    queues = Queues()
    client = Client(queues.shared, "client")
    for _ in range(CROWDED_STEPS):
        assert client.admits(Need.READ, READ_BYTES)
        queues.scheduler.add(list, client if have_begun else None)
    assert not client.admits(Need.READ, READ_BYTES)


def read_in_a_crowd(path, limit, reserved_bytes=0):
    """Request a page while many calls wait for CPU time. Return whether it had to wait, and start over."""
    member, queues, call = FakeMember(), Queues(), RecordingCall()
    for number in range(200):
        member.write(b"k%03d" % number, bytes(10_000))
    for _ in range(CROWDED_STEPS):
        queues.scheduler.add(list)
    call.client = Client(queues.shared, "client")
    call.client.reserve(reserved_bytes)
    request = pb.RangeRequest(key=b"k", range_end=b"l", limit=limit)
    if path == TXN:
        KV(member).txn(call, pb.TxnRequest(success=[{"request_range": request}]).SerializeToString())
    else:
        KV(member).range(call, request.SerializeToString())
    queues.run()
    assert LISTS[path][1](call.sent) == limit
    return queues.shared.queues.waits[Need.READ] > 0


@pytest.mark.parametrize("path", [RANGE, TXN])
def test_page_keeps_its_first_step_unless_it_is_large_or_memory_is_low(path):
    assert not read_in_a_crowd(path, 4)
    assert not read_in_a_crowd(path, 50)
    assert read_in_a_crowd(path, 150)
    assert read_in_a_crowd(path, 50, LIMIT // 2)


@pytest.mark.patches
def test_page_starts_over_if_its_estimate_has_met_damage(monkeypatch):
    def fail(*_):
        raise BackendCorrupt("bad page")

    monkeypatch.setattr(RangeReader, "_estimate_rest", fail)
    assert read_in_a_crowd(RANGE, 50)


@pytest.mark.parametrize(
    ("fields", "size"),
    [
        ({}, 3_000_000),
        ({"limit": 200}, 200_000),
        ({"limit": 10}, 300),
        ({"count_only": True}, 0),
        ({"sort_order": "DESCEND", "sort_target": "MOD"}, 3_000_000),
    ],
)
def test_estimate_is_within_one_size_class(fields, size):
    member = FakeMember()
    for number in range(3000):
        member.write(b"k%04d" % number, bytes(50_000 if number % 50 == 49 else 10))
    store = member.state.store
    estimate = estimate_range(store, pb.RangeRequest(key=b"k", range_end=b"l", **fields))
    assert abs(class_of(estimate) - class_of(size)) <= 1


@run_async
async def test_log_names_the_user_whose_calls_fill_the_queue_of_a_shared_connection(tmp_path):
    async with small_port(tmp_path) as scene:
        auth = scene.member.state.auth
        auth.is_enabled, auth.check_read = True, lambda *_: None
        auth.identify = lambda token: AuthInfo(token, auth.revision)
        peer = await open_peer(scene.url, window=100)
        for number in range(200):
            peer.send_request(RANGE, list_request(number).SerializeToString(), ("token", "flooder"))
        await wait_until(lambda: scene.shared.is_short and scene.shared.waiting_calls(Need.READ) > 100)
        for _ in range(2):
            pass_time(scene, 0)
            await peer.call(RANGE, pb.RangeRequest(key=b"none").SerializeToString(), ("token", "victim"))
            scene.port.report_slowed_clients()
        (line,) = scene.log.find("slowing down a client")
        assert line["user"] == "flooder"
