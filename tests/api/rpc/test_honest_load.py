"""The largest loads that we expect from well-behaved clients pass with the default limits.

Each limit must exceed these loads. They run here, in the tests of the limit's package, or in `benchmarks/`:

- Connections: 5,000 idle ones with `ulimit -n 8192`; 10,000 with a watch each, over TLS, in 1 GiB.
- Streams: 20,000 watches on one connection; 10,000 watchers while a million keys are deleted.
- Responses: 5,000 lists or events of 1 MB, in 1 GiB; a list that takes Kubernetes' timeout of a minute.
- Requests: 32 KiB of headers; a Txn with 128 compares and 128 operations per branch; a link of 1 MB/s.
- Waiting writes: 50,000 of 1 KiB, or 80 of 1.5 MB, behind a large delete.
- Maintenance: hashes of 64 revisions; 16 overlapping snapshots, or 1,000 that start together.
- Leases: 5,000 that expire together; 1,500 renewals on a follower while the leader pauses; 10,000 renewals a
  second to an etcd leader that is 50 ms away.
- Peers: an etcd follower with 1,000 idle connections; 100 members that dial a joining one.
- Backup: an outage of a day with 900 MB of writes; 21,000 marks in a segment; 1,000 keys in `--identity`.
- Tools: `apply` of 100,000 keys of 1 KB; `rollback` of 200,000 keys or of 3 MiB values; 4 MiB of metrics for
  doctor; 100 viewers of the console.
"""

import asyncio
import json

import pytest

from etcdpy import embed
from etcdpy.api.rpc.grpc.router import RpcType
from etcdpy.api.rpc.port.listeners import HELD_BYTES_MIN
from etcdpy.client import AsyncClient
from etcdpy.config.settings import Config
from tests.api.rpc.grpc_wire import PATH, pack_message, router_of
from tests.api.rpc.harness import listening, make_port
from tests.api.rpc.listening import GrpcPeer, Peer, run_on
from tests.net.http2 import wire
from tests.support.waiting import wait_until

pytestmark = pytest.mark.land


def test_forty_of_the_largest_requests_and_responses_fit_into_the_least_memory():
    message, calls = bytes(Config().max_request_bytes), []
    packed = pack_message(message)
    pieces = [packed[start : start + 16_384] for start in range(0, len(packed), 16_384)]

    async def scenario():
        router = router_of(RpcType.UNARY, lambda call, data: calls.append(call))
        limits = {"request_bytes_total_max": HELD_BYTES_MIN, "response_bytes_total_max": HELD_BYTES_MIN}
        async with listening(make_port(router, **limits)) as number:
            peer = await GrpcPeer.connect(f"http://127.0.0.1:{number}")
            peer.send_preface()
            streams = []
            for count in range(1, 41):
                streams.append(peer.open_stream(PATH))
                frames = [wire.body(streams[-1], piece) for piece in pieces]
                peer.write(b"".join([*frames, wire.body(streams[-1], end=True)]))
                await wait_until(lambda count=count: len(calls) == count)
            for call in calls:
                call.reply(message)
            for stream_id in streams:
                assert (await peer.response(stream_id)).status == (0, "")

    run_on("asyncio", scenario)


def test_hashes_of_64_revisions_wait_together():
    async def scenario():
        async with embed.member() as server, AsyncClient(server.client_urls[0]) as client:
            await asyncio.gather(*(client.put("key", "") for _ in range(64)))
            errors = []
            for revision in range(2, 66):
                server.api.hash_kv(revision, lambda _, error: errors.append(error))
            await wait_until(lambda: len(errors) == 64)
            assert errors == [None] * 64

    run_on("asyncio", scenario)


def test_the_gateway_takes_the_largest_txn_with_a_large_head():
    puts = [{"request_put": {"key": f"{number:04}", "value": "AAAA" * 1000}} for number in range(128)]
    compares = [{"key": "AAAA", "target": "VERSION", "result": "EQUAL", "version": 0}] * 128
    body = json.dumps({"compare": compares, "success": puts, "failure": puts}).encode()
    head = b"POST /v3/kv/txn HTTP/1.1\r\nHost: x\r\nCookie: %b\r\nContent-Length: %d\r\n\r\n"

    async def scenario():
        async with embed.member() as server:
            peer = await Peer.connect(server.client_urls[0])
            status, text = await peer.http_request(head % (b"c" * 32_768, len(body)) + body)
            peer.close()
            assert (status, len(json.loads(text)["responses"])) == (200, 128)

    run_on("asyncio", scenario)


@pytest.mark.release
def test_the_gateway_takes_as_many_operations_as_max_txn_ops_allows(tmp_path):
    config = Config.for_test(tmp_path)
    config.max_txn_ops = 51_000
    puts = [{"request_put": {"key": f"{number:08}", "value": "AAAA"}} for number in range(51_000)]
    body = json.dumps({"failure": puts}).encode()
    head = b"POST /v3/kv/txn HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n" % len(body)

    async def scenario():
        async with embed.member(config) as server:
            peer = await Peer.connect(server.client_urls[0])
            status, text = await peer.http_request(head + body)
            peer.close()
            assert (status, json.loads(text).get("succeeded")) == (200, True)

    run_on("asyncio", scenario)


@pytest.mark.release
def test_a_thousand_passwords_wait_together(tmp_path):
    config = Config.for_test(tmp_path)
    config.bcrypt_cost = 4

    async def scenario():
        async with embed.member(config) as server:
            errors = []
            for _ in range(1000):
                server.api.hash_password("secret", lambda _, error: errors.append(error))
            await wait_until(lambda: len(errors) == 1000)
            assert errors == [None] * 1000

    run_on("asyncio", scenario)
