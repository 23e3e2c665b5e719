"""The JSON gateway on the client port: routes, headers, errors and streams in both directions."""

import asyncio
import json
from typing import TYPE_CHECKING

import pytest

from etcdpy.api.rpc.grpc.call_metrics import CallCounts
from etcdpy.api.rpc.grpc.errors import Code, RpcError
from etcdpy.api.rpc.http.gateway import (
    HTTP_STATUS,
    KEPT_LINES_MAX,
    KEPT_MESSAGE_BYTES_MAX,
    VALUES_MAX,
    Gateway,
    Route,
    metadata_of,
)
from etcdpy.api.rpc.http.gateway_call import GatewayCall
from etcdpy.api.rpc.http.gateway_routes import ROUTES
from etcdpy.api.rpc.services import Health, make_router
from etcdpy.api.rpc.services.lease import QUEUED_RENEWALS_MAX
from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.proto.rpc_pb2 import WatchRequest, WatchResponse
from etcdpy.server.interfaces.errors import NotSupported
from etcdpy.state.auth.errors import InvalidAuthToken
from tests.api.rpc.fakes import FakeMember, FakeSnapshot
from tests.api.rpc.http_peer import HttpPeer, b64
from tests.api.rpc.listening import Peer, client_port, on_both_loops, port_member
from tests.support.waiting import wait_until

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.land

RECEIVE_BYTES_MAX = 1_572_864 + 512 * 1024


KEY = b64(b"key")


@on_both_loops
async def test_range_returns_what_was_put(tmp_path: Path) -> None:
    async with client_port(tmp_path) as listeners:
        peer = await HttpPeer.connect(listeners.urls[0])
        response = await peer.request("/v3/kv/put", f'{{"key":"{KEY}","value":"{KEY}"}}')
        assert (response.status, response.headers["content-type"]) == (200, "application/json")
        assert response.headers["grpc-metadata-content-type"] == "application/grpc"
        assert response.fields["header"]["revision"] == "2"
        for path in ("/v3/kv/range", "/v3beta/kv/range"):
            response = await peer.request(path, f'{{"key":"{KEY}"}}')
            (kv,) = response.fields["kvs"]
            assert kv == {
                "key": KEY,
                "create_revision": "2",
                "mod_revision": "2",
                "version": "1",
                "value": KEY,
            }
        peer.close()


@pytest.mark.parametrize("release", ["resume_reading", "cancel"])
@on_both_loops
async def test_paused_reader_continues_when_its_call_resumes_or_ends(release: str) -> None:
    call = GatewayCall("/", {}, "peer", None)
    call.pause_reading()
    reader = asyncio.create_task(call.wait_readable())
    await asyncio.sleep(0)
    assert not reader.done()
    getattr(call, release)()
    await asyncio.sleep(0)
    assert reader.done()


def test_watchers_share_a_few_short_lines() -> None:
    method = make_router(port_member(), Health()).method("/etcdserverpb.Watch/Watch")  # type: ignore[arg-type]
    route = Route(method, WatchRequest, WatchResponse)
    messages = [
        WatchResponse(watch_id=number + 1).SerializeToString() for number in range(KEPT_LINES_MAX + 1)
    ]
    first = route.line_of(messages[0])
    assert route.line_of(messages[0]) is first
    for number, message in enumerate(messages):
        assert route.line_of(message) == b'{"result":{"watch_id":"%d"}}\n' % (number + 1)
    assert route.line_of(messages[0]) is not first
    long = WatchResponse(cancel_reason="x" * KEPT_MESSAGE_BYTES_MAX).SerializeToString()
    assert route.line_of(long) is not route.line_of(long)


@pytest.mark.patches
@on_both_loops
async def test_large_range_is_read_and_encoded_in_steps(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Other clients are served between the steps."""
    monkeypatch.setattr("etcdpy.api.rpc.services.large_response.RESPONSE_KEYS_MAX", 10)
    monkeypatch.setattr("etcdpy.state.mvcc.range_reader.STEP_ROWS_MAX", 7)
    monkeypatch.setattr("etcdpy.api.rpc.http.gateway.SLICE_S", 0.0)
    member = port_member()
    for number in range(100):
        member.write(b"k%03d" % number, bytes(1000))
    steps: list[object] = []
    add = member.work.add
    monkeypatch.setattr(member.work, "add", lambda step, lane: (steps.append(step), add(step, lane)))
    async with client_port(tmp_path, member=member) as listeners:
        peer = await HttpPeer.connect(listeners.urls[0])
        response = await peer.request(
            "/v3/kv/range", f'{{"key":"{b64(bytes(1))}","range_end":"{b64(bytes(1))}"}}'
        )
        assert [kv["key"] for kv in response.fields["kvs"]] == [
            b64(b"k%03d" % number) for number in range(100)
        ]
        assert response.fields["count"] == "100"
        assert len(steps) > 10
        assert "content-length" not in response.headers
        assert (await peer.request("/v3/kv/range", f'{{"key":"{KEY}"}}')).status == 200
        peer.close()


@pytest.mark.release
@on_both_loops
async def test_every_grpc_method_has_a_path(tmp_path: Path) -> None:
    member = port_member()
    router = make_router(member, Health())  # type: ignore[arg-type]
    served = set(ROUTES)
    assert set(router.paths) - served == {
        "/etcdpy.Learner/CatchUp",
        "/etcdpy.Overload/SlowedClients",
        "/etcdpy.Recovery/Describe",
        "/etcdpy.Top/Count",
        "/etcdpy.Usage/Scan",
        "/etcdserverpb.KV/RangeStream",
        "/grpc.health.v1.Health/Check",
        "/grpc.health.v1.Health/List",
        "/grpc.health.v1.Health/Watch",
    }
    paths = Gateway(router, RECEIVE_BYTES_MAX).paths
    assert len(paths) == len(set(paths)) == len(served) + 3
    async with client_port(tmp_path, member=member) as listeners:
        for path in paths:
            peer = await HttpPeer.connect(listeners.urls[0])
            response = await peer.request(path, "{x")
            fields = response.fields
            assert (response.status, fields.get("error", fields)["code"]) == (400, 3), path
            response = await peer.request(path, "{}", Grpc_Timeout="50m")
            assert response.headers["content-type"] == "application/json", path
            assert response.status != 404 or "Not Found" not in response.body, path
            peer.close()


@on_both_loops
async def test_unknown_paths_and_methods_are_rejected(tmp_path: Path) -> None:
    async with client_port(tmp_path) as listeners:
        peer = await HttpPeer.connect(listeners.urls[0])
        for path in ("/v3/", "/v3/kv", "/v3/kv/range/", "/v3/KV/range", "/v3beta/x", "/v3/v3/kv/range"):
            response = await peer.request(path)
            assert (response.status, response.body) == (404, '{"code":5,"message":"Not Found"}')
        for method in ("GET", "PUT", "DELETE", "PATCH"):
            response = await peer.request("/v3/kv/range", "{}", method)
            assert (response.status, response.body) == (501, '{"code":12,"message":"Method Not Allowed"}')
        response = await peer.request("/v3/kv/range", "", "OPTIONS")
        assert (response.status, response.body) == (200, "")
        assert (await peer.request("/v3")).status == 307
        for path in ("/v3alpha/kv/range", "/v2/keys"):
            assert (await peer.request(path)).body == "404 page not found\n"
        peer.close()


@on_both_loops
async def test_gateway_can_be_disabled(tmp_path: Path) -> None:
    async with client_port(tmp_path, enable_grpc_gateway=False) as listeners:
        peer = await HttpPeer.connect(listeners.urls[0])
        response = await peer.request("/v3/kv/range", f'{{"key":"{KEY}"}}')
        assert (response.status, response.body) == (404, "404 page not found\n")
        peer.close()


@on_both_loops
async def test_errors_have_status_code_and_message(tmp_path: Path) -> None:
    member = port_member()
    async with client_port(tmp_path, member=member) as listeners:
        peer = await HttpPeer.connect(listeners.urls[0])
        response = await peer.request("/v3/kv/put", "{}")
        assert response.body == '{"code":3,"message":"etcdserver: key is not provided"}'
        assert (response.status, response.headers["content-type"]) == (400, "application/json")
        assert "grpc-metadata-content-type" not in response.headers
        put = f'{{"key":"{KEY}"}}'
        member.propose_error = InvalidAuthToken()
        response = await peer.request("/v3/kv/put", put)
        assert (response.status, response.fields["code"]) == (401, 16)
        assert response.headers["www-authenticate"] == "etcdserver: invalid auth token"
        member.propose_error = NotSupported("é")
        response = await peer.request("/v3/kv/put", put)
        assert (response.status, response.fields["message"]) == (501, "etcdserver: not supported: é")
        large = b64(bytes(RECEIVE_BYTES_MAX + 1))
        response = await peer.request("/v3/kv/put", f'{{"key":"{KEY}","value":"{large}"}}')
        assert (response.status, response.fields["code"]) == (429, 8)
        assert response.fields["message"].startswith("grpc: received message larger than max (")
        peer.close()
        peer = await HttpPeer.connect(listeners.urls[0])
        response = await peer.request("/v3/kv/put", " " * (2 * RECEIVE_BYTES_MAX + 1))
        assert (response.status, response.fields["code"]) == (429, 8)
        peer.abort()


def test_every_grpc_code_has_an_http_status() -> None:
    assert set(HTTP_STATUS) == set(Code)


def test_headers_become_metadata() -> None:
    headers = {
        "authorization": "token",
        "grpc-metadata-hasleader": "true",
        "grpc-metadata-token": "mine",
        "accept": "*/*",
        "grpc-timeout": "5S",
        "x-own": "nothing",
        "token": "nothing",
        "hasleader": "true",
    }
    assert metadata_of(headers) == {
        "authorization": "token",
        "grpcgateway-authorization": "token",
        "hasleader": "true",
        "token": "mine",
        "grpcgateway-accept": "*/*",
    }


@on_both_loops
async def test_metadata_and_timeouts_are_applied(tmp_path: Path) -> None:
    member = port_member()
    member.leader_id = 0
    async with client_port(tmp_path, member=member) as listeners:
        peer = await HttpPeer.connect(listeners.urls[0])
        body = f'{{"key":"{KEY}"}}'
        response = await peer.request("/v3/kv/range", body, Grpc_Metadata_hasleader="true")
        assert (response.status, response.fields["message"]) == (503, "etcdserver: no leader")
        response = await peer.request("/v3/watch", body, Grpc_Metadata_hasleader="true")
        assert (response.status, response.body) == (
            503,
            '{"error":{"code":14,"message":"etcdserver: no leader"}}\n',
        )
        member.delays_responses = True
        response = await peer.request("/v3/kv/range", body, Grpc_Timeout="50m")
        assert (response.status, response.body) == (504, '{"code":4,"message":"context deadline exceeded"}')
        response = await peer.request("/v3/kv/range", body, Grpc_Timeout="soon")
        assert response.body == '{"code":3,"message":"invalid grpc-timeout: soon"}'
        peer.close()


@pytest.mark.release
@on_both_loops
async def test_watch_sends_events_while_the_request_continues(tmp_path: Path) -> None:
    member = port_member()
    async with client_port(tmp_path, member=member) as listeners:
        peer = await HttpPeer.connect(listeners.urls[0])
        peer.send_request("/v3/watch", None)
        peer.send_chunk(f'{{"create_request":{{"key":"{KEY}","watch_id":"7"}}}}')
        head = await peer.head()
        assert (head.status, head.headers["transfer-encoding"]) == (200, "chunked")
        assert head.headers["grpc-metadata-content-type"] == "application/grpc"
        assert head.headers["x-accel-buffering"] == "no"
        created = json.loads(await peer.receive_chunk())["result"]
        assert (created["created"], created["watch_id"]) == (True, "7")
        member.write(b"key", b"one")
        event = json.loads(await peer.receive_chunk())["result"]["events"][0]
        assert event == {
            "kv": {
                "key": KEY,
                "create_revision": "2",
                "mod_revision": "2",
                "version": "1",
                "value": b64(b"one"),
            }
        }
        member.delete(b"key")
        assert json.loads(await peer.receive_chunk())["result"]["events"][0]["type"] == "DELETE"
        peer.send_chunk('{"cancel_re')
        peer.send_chunk('quest":{"watch_id":7}}{"progress_request":{}}')
        assert json.loads(await peer.receive_chunk())["result"]["canceled"] is True
        peer.write(b"0\r\n\r\n")  # ends the request, not the watch
        member.write(b"key", b"two")
        assert member.state.hub.synced_watchers == 0
        peer.abort()


@pytest.mark.release
@on_both_loops
async def test_each_message_of_a_stream_is_a_chunk(tmp_path: Path) -> None:
    """Some clients treat each chunk as a message."""
    member = port_member()
    async with client_port(tmp_path, member=member) as listeners:
        peer = await HttpPeer.connect(listeners.urls[0])
        peer.send_request("/v3/watch", None)
        await wait_until(lambda: len(listeners.http.tasks) == 1)
        for _ in range(5):
            peer.send_chunk(f'{{"create_request":{{"key":"{KEY}"}}}}' * 3)
        await peer.head()
        created = [json.loads(await peer.receive_chunk()) for _ in range(15)]
        assert all(one["result"]["created"] for one in created)
        member.write(b"key", b"1")
        events = [json.loads(await peer.receive_chunk()) for _ in range(15)]
        assert all(len(one["result"]["events"]) == 1 for one in events)
        peer.close()


@pytest.mark.release
@on_both_loops
async def test_message_that_is_encoded_in_slices_is_a_chunk(tmp_path, monkeypatch):
    monkeypatch.setattr("etcdpy.api.rpc.http.gateway.SLICE_S", 0.0)
    member = port_member()
    async with client_port(tmp_path, member=member) as listeners:
        peer = await HttpPeer.connect(listeners.urls[0])
        peer.send_request("/v3/watch", None)
        peer.send_chunk(f'{{"create_request":{{"key":"{KEY}"}}}}')
        await peer.head()
        await peer.receive_chunk()
        for value in (bytes(100_000), b"small"):
            member.write(b"key", value)
            (event,) = json.loads(await peer.receive_chunk())["result"]["events"]
            assert event["kv"]["value"] == b64(value)
        peer.close()


@on_both_loops
async def test_message_with_too_many_values_is_rejected(tmp_path: Path) -> None:
    async with client_port(tmp_path) as listeners:
        peer = await HttpPeer.connect(listeners.urls[0])
        response = await peer.request("/v3/kv/txn", '{"success":[' + "{}," * (VALUES_MAX + 1) + "{}]}")
        assert (response.status, response.fields["code"]) == (400, 3)
        peer.close()


@pytest.mark.release
@on_both_loops
async def test_watch_ends_when_the_client_disconnects(tmp_path: Path) -> None:
    member = port_member()
    async with client_port(tmp_path, member=member) as listeners:
        peer = await HttpPeer.connect(listeners.urls[0])
        peer.send_request("/v3/watch", f'{{"create_request":{{"key":"{KEY}"}}}}')
        await peer.head()
        assert "created" in await peer.receive_chunk()
        assert member.state.hub.synced_watchers == 1
        peer.abort()
        await wait_until(lambda: member.state.hub.synced_watchers == 0)


@pytest.mark.release
@on_both_loops
async def test_slow_client_slows_down_its_watch(tmp_path: Path) -> None:
    member = port_member()
    hub = member.state.hub
    async with client_port(tmp_path, member=member) as listeners:
        peer = await HttpPeer.connect(listeners.urls[0])
        peer.send_request("/v3/watch", f'{{"create_request":{{"key":"{KEY}"}}}}')
        await peer.head()
        await peer.receive_chunk()
        peer.writer.transport.pause_reading()  # type: ignore[attr-defined]
        write_count = 0
        while not hub.slow_watchers:
            member.write(b"key", bytes(500_000))
            write_count += 1
            await asyncio.sleep(0)
            assert write_count < 200, "the watch is not slowed down"
        peer.writer.transport.resume_reading()  # type: ignore[attr-defined]
        received = ""
        while received.count("mod_revision") < write_count:
            received += await peer.receive_chunk()
            hub.catch_up()
        revisions = [
            int(event["kv"]["mod_revision"])
            for line in received.splitlines()
            for event in json.loads(line)["result"]["events"]
        ]
        assert revisions == list(range(2, write_count + 2))
        peer.abort()


@on_both_loops
async def test_malformed_first_message_fails_the_call(tmp_path: Path) -> None:
    async with client_port(tmp_path) as listeners:
        for body in ("{x}", "x", '{"ID":', '{"ID":"x"}'):
            peer = await HttpPeer.connect(listeners.urls[0])
            response = await peer.request("/v3/lease/keepalive", body)
            assert (response.status, response.fields["error"]["code"]) == (400, 3)
            assert response.headers["content-type"] == "application/json"
            peer.close()


@on_both_loops
async def test_malformed_later_message_ends_the_stream(tmp_path: Path) -> None:
    member = port_member()
    member.state.lessor.grant(7, 60)
    async with client_port(tmp_path, member=member) as listeners:
        peer = await HttpPeer.connect(listeners.urls[0])
        for body in ('{"ID":7}x', '{"ID":7}{"ID":', '{"ID":7}{"ID":[]}', '{"ID":7}'):
            response = await peer.request("/v3/lease/keepalive", body)
            assert response.status == 200
            assert response.fields["result"]["TTL"] == "60"
        response = await peer.request("/v3/lease/keepalive", "")
        assert (response.status, response.body) == (200, "")
        many = QUEUED_RENEWALS_MAX * 3
        response = await peer.request("/v3/lease/keepalive", '{"ID":7}' * many)
        assert len(response.body.splitlines()) == many
        peer.close()


@on_both_loops
async def test_stream_ends_with_an_error_line(tmp_path: Path) -> None:
    member = port_member()
    member.state.lessor.grant(7, 60)
    async with client_port(tmp_path, member=member) as listeners:
        peer = await HttpPeer.connect(listeners.urls[0])
        peer.send_request("/v3/lease/keepalive", None)
        peer.send_chunk('{"ID":7}')
        assert (await peer.head()).status == 200
        assert "result" in await peer.receive_chunk()
        member.other_error = NotSupported("that")
        peer.send_chunk('{"ID":7}')
        assert (
            await peer.receive_chunk()
            == '{"error":{"code":12,"message":"etcdserver: not supported: that"}}\n'
        )
        assert await peer.receive_chunk() == ""
        peer.close()
        peer = await HttpPeer.connect(listeners.urls[0])
        response = await peer.request("/v3/maintenance/snapshot")
        assert (response.status, response.body) == (
            501,
            '{"error":{"code":12,"message":"etcdserver: not supported: that"}}\n',
        )
        peer.close()


@pytest.mark.release
@on_both_loops
async def test_snapshot_is_read_as_fast_as_the_client_receives_it(tmp_path: Path) -> None:
    member = port_member()
    content = bytes(range(256)) * 4096 * 12
    member.snapshot = FakeSnapshot(content)
    async with client_port(tmp_path, member=member) as listeners:
        peer = await HttpPeer.connect(listeners.urls[0])
        peer.send_request("/v3/maintenance/snapshot")
        response = await peer.response()
        results = [json.loads(line)["result"] for line in response.body.splitlines()]
        assert "".join(result["blob"] for result in results[:1]).startswith(b64(content[:300]))
        assert results[-1].get("remaining_bytes") is None
        assert len(results) == len(content) // (32 * 1024) + 1
        assert member.snapshot.is_closed
        peer.close()
        member.snapshot = FakeSnapshot(content)
        peer = await HttpPeer.connect(listeners.urls[0])
        peer.send_request("/v3/maintenance/snapshot")
        await peer.head()
        assert member.snapshot.position < len(content)
        peer.abort()
        await wait_until(lambda: member.snapshot.is_closed)


@pytest.mark.release
@on_both_loops
async def test_disconnect_while_waiting_for_a_lock_deletes_the_key(tmp_path: Path) -> None:
    member = port_member()
    for lease in (1, 2):
        member.state.lessor.grant(lease, 60)
    async with client_port(tmp_path, member=member) as listeners:
        peer = await HttpPeer.connect(listeners.urls[0])
        response = await peer.request("/v3/lock/lock", f'{{"name":"{KEY}","lease":1}}')
        assert response.fields["key"] == b64(b"key/1")
        waiting = await HttpPeer.connect(listeners.urls[0])
        waiting.send_request("/v3/lock/lock", f'{{"name":"{KEY}","lease":2}}')
        await wait_until(lambda: member.state.hub.synced_watchers == 1)
        waiting.abort()
        await wait_until(lambda: find_key(member, b"key/2") is None)
        assert find_key(member, b"key/1") is not None
        peer.close()


def find_key(member: FakeMember, key: bytes) -> KeyValue | None:
    data = member.state.store.get(key)
    return None if data is None else KeyValue.FromString(data)


@pytest.mark.release
@on_both_loops
async def test_port_stops_during_a_watch(tmp_path: Path) -> None:
    member = port_member()
    async with client_port(tmp_path, member=member) as listeners:
        peer = await HttpPeer.connect(listeners.urls[0])
        peer.send_request("/v3/watch", f'{{"create_request":{{"key":"{KEY}"}}}}')
        await peer.head()
        await peer.receive_chunk()
        Peer.open.remove(peer)
        await listeners.stop()
        await peer.read_to_end()
        assert member.state.hub.synced_watchers == 0
        Peer.open.append(peer)


class TestCall:
    """`GatewayCall` keeps the rules of `Call`."""

    def _call(self) -> GatewayCall:
        return GatewayCall("/x", {}, "", None)

    @pytest.mark.parametrize("end", ["reply", "finish", "fail", "cancel"])
    def test_call_ends_once(self, end: str) -> None:
        async def main() -> None:
            call = self._call()
            cancelled = []
            call.on_cancel = lambda: cancelled.append(1)
            arguments = {"reply": [b"a"], "fail": [RpcError(Code.UNKNOWN, "x")]}.get(end, [])
            getattr(call, end)(*arguments)
            assert call.closed
            status = call.status
            call.send(b"late")
            call.finish()
            call.cancel()
            assert call.status is status
            assert call.take_messages() == ([b"a"] if end == "reply" else [])
            assert len(cancelled) == (end == "cancel")

        asyncio.run(main())

    @pytest.mark.parametrize("ends", [["half_close", "cancel"], ["cancel"]])
    def test_end_of_the_request_counts_as_one_message(self, ends: list[str]) -> None:
        """The same holds for gRPC."""

        async def main() -> None:
            call = self._call()
            call.counts = CallCounts()
            for end in ends:
                getattr(call, end)()
            assert call.counts.received == 1

        asyncio.run(main())

    def test_service_is_notified_when_the_client_has_read(self) -> None:
        async def main() -> None:
            call = self._call()
            notified = []
            call.on_writable = lambda: notified.append(call.pending_bytes)
            call.send(bytes(10_000))
            call.mark_written(call.take_messages())
            assert (notified, call.pending_bytes) == ([], 0)
            for _ in range(5):
                call.send(bytes(10_000))
            messages = call.take_messages()
            assert call.pending_bytes == 50_000
            call.mark_written(messages[:1])
            assert notified == []
            call.mark_written(messages[1:])
            assert notified == [0]

        asyncio.run(main())
