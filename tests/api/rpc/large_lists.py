"""A port with little memory for responses, and clients that request large lists and read them slowly."""

import asyncio
import json
from contextlib import asynccontextmanager
from types import SimpleNamespace

from etcdpy.api.rpc.grpc.backpressure import READ_BYTES, Backpressure
from etcdpy.config.settings import Config
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.interfaces.scheduler import Scheduler
from etcdpy.server.tasks.compaction_holds import CompactionHolds
from tests.api.rpc.fakes import RecordingCall
from tests.api.rpc.http_peer import b64
from tests.api.rpc.listening import (
    LogRecorder,
    client_port,
    connect_with_small_buffer,
    connections,
    limits,
    open_peer,
    port_member,
)
from tests.net.http2 import wire
from tests.support.waiting import wait_until

KIB, MIB = 1 << 10, 1 << 20
RANGE, RANGE_STREAM, PUT, TXN = (f"/etcdserverpb.KV/{one}" for one in ("Range", "RangeStream", "Put", "Txn"))
LIMIT = 16 * MIB
KEYS, VALUE = 100, bytes(4000)
OK = (0, "")
WINDOW = 100


@asynccontextmanager
async def small_port(tmp_path, **bounds):
    """Run a port with little memory and a list of 400 kB.

    `peak` is the most memory that responses have taken. `backlog_peak` is the most that a connection has held
    of it without the parts that it had sent.
    """
    member, log = port_member(), LogRecorder()
    for number in range(KEYS):
        member.write(b"k%03d" % number, VALUE)
    hub = member.state.hub
    hub.on_unsynced = member.work.job("watches", hub.catch_up, int).wake
    bounds = limits(**{"response_bytes_total_max": LIMIT, **bounds})
    async with client_port(tmp_path, member=member, limits=bounds, log=log, has_timers=False) as listeners:
        port = listeners.port
        scene = SimpleNamespace(
            member=member, listeners=listeners, port=port, shared=port.backpressure, log=log
        )
        scene.url, scene.peak, scene.request_peak, scene.backlog_peak = listeners.urls[0], 0, 0, 0

        async def sample():
            while True:
                scene.peak = max(scene.peak, port.response_bytes)
                scene.request_peak = max(scene.request_peak, port.request_bytes)
                backlogs = [one.grpc.client.held_bytes for one in connections(listeners) if one.grpc]
                scene.backlog_peak = max([scene.backlog_peak, *backlogs])
                await asyncio.sleep(0)

        sampler = asyncio.create_task(sample())
        try:
            yield scene
            assert not sampler.done(), sampler.exception()
        finally:
            sampler.cancel()
    # The router's checks forget ended streams, which count until then.
    await wait_until(lambda: port.router.run_checks() or not (port.response_bytes or port.request_bytes))
    shared = port.backpressure
    assert (shared.queues.size, shared.receiving_bytes, shared.socket_bytes) == (0, 0, 0)


def list_request(number):
    """Each has another limit, so that no two share a response."""
    return pb.RangeRequest(key=b"k", range_end=b"l", limit=KEYS + number)


def keys_of_range(messages):
    return len(pb.RangeResponse.FromString(messages[0]).kvs)


LISTS = {
    RANGE: (list_request, keys_of_range),
    RANGE_STREAM: (
        list_request,
        lambda messages: sum(
            len(pb.RangeStreamResponse.FromString(one).range_response.kvs) for one in messages
        ),
    ),
    TXN: (
        lambda number: pb.TxnRequest(success=[pb.RequestOp(request_range=list_request(number))]),
        lambda messages: len(pb.TxnResponse.FromString(messages[0]).responses[0].response_range.kvs),
    ),
}


def send_lists(peer, count, path=RANGE):
    return [peer.send_request(path, LISTS[path][0](number).SerializeToString()) for number in range(count)]


def open_window(peer, stream_id):
    peer.write(wire.window_update(stream_id, 1 << 30))


def pass_time(scene, *seconds):
    now = scene.port.loop.time()
    for later in seconds:
        scene.port.tick(now + later)


GATEWAY_LIST = json.dumps({"key": b64(b"k"), "range_end": b64(b"l")})


def gateway_list(path, number=0):
    fields = {**json.loads(GATEWAY_LIST), "limit": 10_000 + number}
    return json.dumps(fields if path == "range" else {"success": [{"request_range": fields}]})


async def leave_gateway_list_unread(scene, path):
    """Return the socket of a client whose list is larger than the limit and than the socket's buffers."""
    for number in range(20):
        scene.member.write(b"k-large%d" % number, bytes(MIB))
    raw, loop = await connect_with_small_buffer(scene.url)
    body = gateway_list(path)
    head = f"POST /v3/kv/{path} HTTP/1.1\r\nHost: x\r\nContent-Length: {len(body)}\r\n\r\n"
    await loop.sock_sendall(raw, (head + body).encode())
    await wait_until(lambda: any(one.unsent_bytes for one in scene.listeners.http.connections))
    return raw


class Compacting:
    """The compactions of a port's member, on a clock that the test advances."""

    def __init__(self, scene, quota_share):
        self._member, self._now = scene.member, 0.0
        self.store = scene.member.state.store
        quota, backend = SimpleNamespace(limit_bytes=100), SimpleNamespace(live_bytes=100 * quota_share)
        state = SimpleNamespace(store=self.store, quota=quota, backend=backend)
        self.backend = backend
        self.holds = CompactionHolds(
            SimpleNamespace(state=state, config=Config(), log=scene.log, clock=float)
        )

    def compact(self):
        self._member.write(b"later")
        self.store.compact(self.store.revision)
        self.holds.note_scheduled()

    def waits_after(self, ticks, tick_s=1):
        """Let time pass, and return whether the compaction still waits."""
        for _ in range(int(ticks)):
            self._now += tick_s
            self.holds.tick(self._now)
        return self.holds.must_wait()


async def start_response(scene, path, request, *fields):
    """Return a client and its stream once the response has begun. It stalls until its window is opened."""
    peer = await open_peer(scene.url, window=WINDOW)
    stream_id = peer.send_request(path, request.SerializeToString(), *fields)
    while stream_id not in peer.responses or len(peer.responses[stream_id].data) < WINDOW:
        await peer.read_frame()
    await wait_until(lambda: not any(work.size for work in scene.member.work.kinds))
    return peer, stream_id


async def read_rest(peer, stream_id):
    open_window(peer, stream_id)
    return await peer.response(stream_id)


class Queues:
    """Backpressure on a scheduler that the test runs. `started` has the names of the resumed reads."""

    def __init__(self):
        self.scheduled, self.started = [], []
        self.scheduler = Scheduler(self.scheduled.append, lambda: 0.0)
        self.shared = Backpressure(self.scheduler, lambda: True)
        self.shared.set_limits(LIMIT, LIMIT)

    def wait(self, client, name, size):
        call = RecordingCall()
        client.wait_to_read(call, size, min(size, READ_BYTES), lambda: self.started.append(name))
        return call

    def run(self):
        self.shared.wake()
        while self.scheduled:
            self.scheduled.pop()()
