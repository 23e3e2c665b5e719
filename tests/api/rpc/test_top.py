"""A member counts exactly what its clients do during a Count RPC, on every transport."""

import asyncio
import json
import queue
import threading
import urllib.error
import urllib.request
from base64 import b64encode
from contextlib import contextmanager, suppress
from types import SimpleNamespace

import aiohttp
import grpc
import pytest

from etcdpy import embed
from etcdpy.api.rpc.services import top
from etcdpy.client import Client as FullClient
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.top_pb2 import TopRequest, TopResponse
from tests.support.client import Client
from tests.support.console import PASSWORD, enable_auth
from tests.support.waiting import SECONDS_MAX, eventually

pytestmark = pytest.mark.land


class Member:
    """A member in a thread of this process. The test decides when its counts end."""

    def __init__(self):
        self.timers = queue.SimpleQueue()
        self.started = queue.SimpleQueue()

    async def run(self):
        self.loop = asyncio.get_running_loop()
        self.stopping = asyncio.Event()
        async with embed.member() as server:
            self.url = server.client_urls[0]
            self.endpoint = self.url.removeprefix("http://")
            self.started.put(None)
            await self.stopping.wait()

    def call_later(self, _seconds, *action):
        self.timers.put(action)
        return SimpleNamespace(cancel=lambda: None)

    def start_count(self, token="", **fields):
        request = TopRequest(**{"duration_ms": 1000, "depth": 2, "separator": b"/", **fields})
        call = self.channel.unary_unary(
            "/etcdpy.Top/Count", TopRequest.SerializeToString, TopResponse.FromString
        )
        return call.future(request, metadata=[("token", token)] if token else [])

    @contextmanager
    def counting(self, token="", **fields):
        """Yield a response, which is filled at the end of the block."""
        future = self.start_count(token, **fields)
        action = self.timers.get(timeout=SECONDS_MAX)
        response = TopResponse()
        yield response
        self.loop.call_soon_threadsafe(*action)
        response.CopyFrom(future.result(SECONDS_MAX))

    def post(self, path, body):
        request = urllib.request.Request(f"{self.url}/v3/{path}", body.encode())
        try:
            with urllib.request.urlopen(request, timeout=SECONDS_MAX) as response:
                return response.status
        except urllib.error.HTTPError as error:
            with error:
                return error.code


@pytest.fixture
def member(monkeypatch):
    member = Member()
    monkeypatch.setattr(top, "asyncio", SimpleNamespace(get_running_loop=lambda: member))
    thread = threading.Thread(target=lambda: asyncio.run(member.run()))
    thread.start()
    member.started.get(timeout=SECONDS_MAX)
    try:
        with grpc.insecure_channel(member.endpoint) as member.channel:
            yield member
    finally:
        member.loop.call_soon_threadsafe(member.stopping.set)
        thread.join()


@pytest.fixture
def client(member):
    with Client(member.endpoint) as client:
        yield client


def sums(rows, name, *fields):
    return {getattr(row, name): tuple(getattr(row, field) for field in fields) for row in rows}


def test_requests_and_their_bytes(member, client):
    for number in range(3):
        client.put(b"/app/large/%d" % number, bytes(500))
    txn = pb.TxnRequest(success=[{"request_put": {"key": b"/app/txn/a", "value": b"/secret/value/"}}])
    requests = {
        b"/app/put/": pb.PutRequest(key=b"/app/put/a", value=b"/secret/value/"),
        b"/app/large/": pb.RangeRequest(key=b"/app/large/", range_end=b"/app/large0"),
        b"/app/txn/": txn,
        b"": pb.LeaseGrantRequest(TTL=60),
    }
    with member.counting() as counted:
        expected = {
            prefix: (3, 3 * request.ByteSize(), sum(client.call(request).ByteSize() for _ in range(3)))
            for prefix, request in requests.items()
        }
    assert sums(counted.prefixes, "prefix", "requests", "received_bytes", "sent_bytes") == expected
    assert counted.prefixes[0].prefix == b"/app/large/"
    assert sums(counted.addresses, "address", "requests") == {"127.0.0.1": (12,)}
    assert sums(counted.methods, "method", "requests")["/etcdserverpb.KV/Txn"] == (3,)
    assert counted.connections[0].address.startswith("127.0.0.1:")
    assert b"secret" not in counted.SerializeToString()


@pytest.mark.release
def test_large_responses_and_streams(member, client):
    for batch in range(30):
        puts = [{"key": b"/a/b/%d-%d" % (batch, number), "value": bytes(1000)} for number in range(100)]
        client.call(pb.TxnRequest(success=[{"request_put": put} for put in puts]))
    lease = client.call(pb.LeaseGrantRequest(TTL=600)).ID
    request = pb.RangeRequest(key=b"/a/b/", range_end=b"/a/b0")
    with member.counting() as counted:
        size = client.call(request).ByteSize()
        parts = client.stream("/etcdserverpb.KV/RangeStream", request, pb.RangeStreamResponse)
        client.keep_alive(lease)
    methods = sums(counted.methods, "method", "requests", "failures", "sent_bytes")
    assert methods["/etcdserverpb.KV/Range"] == (1, 0, pytest.approx(size, abs=10))
    streamed = sum(part.ByteSize() for part in parts)
    assert methods["/etcdserverpb.KV/RangeStream"] == (1, 0, pytest.approx(streamed, rel=0.001))
    assert methods["/etcdserverpb.Lease/LeaseKeepAlive"][:2] == (1, 0)


def test_watchers_and_events(member, client):
    def events():
        return sum(len(response.events) for response in stream.responses)

    stream = client.watch_stream()
    for key in (b"/a/old/", b"/a/old/", b"/a/idle/"):
        stream.create(key=key, range_end=key[:-1] + b"0")
    assert stream.wait(lambda: len(stream.responses) == 3)
    with member.counting():
        client.put(b"/a/old/0")
        assert stream.wait(lambda: events() == 2)
    with member.counting() as counted, member.counting(depth=1) as other:
        stream.create(key=b"/a/short/key", watch_id=7)
        stream.create(key=b"/a/empty/b", range_end=b"/a/empty/a")
        assert stream.wait(lambda: len(stream.responses) == 7)
        for key in (b"/a/old/1", b"/a/old/2", b"/a/short/key"):
            client.put(key, bytes(1000))
        assert stream.wait(lambda: events() == 7)
        stream.cancel_watch(7)
        assert stream.wait(lambda: stream.responses[-1].canceled)
    stream.close()
    watches = [row for row in counted.connections if row.method.endswith("Watch")]
    assert sums(watches, "prefix", "requests", "failures", "watchers", "events") == {
        b"/a/old/": (0, 0, 2, 4),
        b"/a/idle/": (0, 0, 1, 0),
        b"/a/short/": (1, 0, 0, 1),
        b"/a/empty/": (1, 1, 0, 0),
        b"": (1, 0, 0, 0),
    }
    assert sum(row.sent_bytes for row in watches) == sum(part.ByteSize() for part in stream.responses[7:-1])
    assert other.methods == counted.methods
    assert other.prefixes[0].prefix == b"/a/"


def test_the_gateway_and_websocket(member):
    def key(text):
        return b64encode(text).decode()

    async def watch():
        async with aiohttp.ClientSession() as session, session.ws_connect(f"{member.url}/v3/watch") as socket:
            await socket.send_json({"create_request": {"key": key(b"/web/socket/a")}})
            await socket.receive_json(timeout=SECONDS_MAX)
            await asyncio.to_thread(member.post, "kv/put", json.dumps({"key": key(b"/web/socket/a")}))
            assert (await socket.receive_json(timeout=SECONDS_MAX))["result"]["events"]

    with member.counting() as counted:
        assert member.post("kv/range", json.dumps({"key": key(b"/web/json/a")})) == 200
        assert member.post("kv/range", "{") == 400
        asyncio.run(watch())
    assert sums(counted.prefixes, "prefix", "requests", "failures", "events") == {
        b"/web/json/": (1, 0, 0),
        b"/web/socket/": (2, 0, 1),
        b"": (1, 1, 0),
    }
    assert all(row.sent_bytes for row in counted.prefixes if row.prefix)


@pytest.mark.release
def test_users_and_refusals(member, client):
    with FullClient(member.endpoint) as setup:
        enable_auth(setup)
    root = client.log_in("root", PASSWORD).token
    with member.counting(root) as counted:
        client.log_in("alice", PASSWORD)
        client.range(b"/allowed/a")
        for _ in range(2):
            assert "permission denied" in client.outcome(pb.PutRequest(key=b"/denied/a")).text
        with pytest.raises(grpc.RpcError, match="larger than max"):
            client.put(b"/allowed/a", bytes(3 << 20))
        with pytest.raises(grpc.RpcError, match="unknown"):
            member.channel.unary_unary("/made.Up/Method")(b"")
        alice, client.token = client.token, "invalid"
        assert "invalid auth token" in client.outcome(pb.RangeRequest(key=b"/allowed/a")).text
    assert sums(counted.users, "user", "requests", "failures") == {
        "root": (1, 0),
        "alice": (4, 3),
        "": (2, 2),
    }
    assert "(unknown)" in [row.method for row in counted.methods]
    for secret in (PASSWORD, root, alice):
        assert secret.encode() not in counted.SerializeToString()
    assert "permission denied" in member.start_count(alice).exception(SECONDS_MAX).details()
    assert "user name is empty" in member.start_count().exception(SECONDS_MAX).details()


def test_a_count_from_before_authentication_shows_nothing(member):
    with pytest.raises(grpc.RpcError, match="permission denied"):  # noqa: SIM117
        with member.counting(), FullClient(member.endpoint) as setup:
            enable_auth(setup)


def test_counts_are_limited_and_end_with_their_calls(member):
    def has_started():
        futures.append(member.start_count())
        with suppress(queue.Empty):
            return member.timers.get(timeout=0.2)

    assert "depth must be" in member.start_count(depth=0).exception(SECONDS_MAX).details()
    futures = [member.start_count() for _ in range(top.COUNTS_MAX)]
    for _ in futures:
        member.timers.get(timeout=SECONDS_MAX)
    assert "already running 8 times" in member.start_count().exception(SECONDS_MAX).details()
    futures[0].cancel()
    eventually(has_started)
    for future in futures:
        future.cancel()
