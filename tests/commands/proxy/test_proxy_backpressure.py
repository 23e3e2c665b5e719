"""`etcdpy grpc-proxy` lets calls wait for their turn, as a member does."""

import pytest

from etcdpy.proto import rpc_pb2 as pb
from tests.api.rpc.listening import GrpcPeer, run_on
from tests.net.http2 import wire
from tests.support.client import Client
from tests.support.proxies import GrpcProxy
from tests.support.scrape import fetch, parse
from tests.support.server import Server
from tests.support.waiting import wait_until

pytestmark = pytest.mark.release


def test_lists_wait_in_the_proxy_until_the_client_reads(candidate, tmp_path):
    def metric(name, **labels):
        return parse(fetch(proxy.endpoint, "/proxy/metrics").text).value(name, **labels)

    def are_all_unread_or_waiting():
        unread, waiting = (
            metric("etcdpy_client_response_bytes"),
            metric("etcdpy_client_waiting_calls", need="read"),
        )
        return 16 << 20 < unread < 18 << 20 and unread // 1_000_000 + waiting == 60

    async def scenario():
        peer = await GrpcPeer.connect(f"http://{proxy.endpoint}")
        peer.send_preface(opens_connection=False)
        request = pb.RangeRequest(key=b"k", range_end=b"l").SerializeToString()
        streams = [peer.send_request("/etcdserverpb.KV/Range", request) for _ in range(60)]
        await wait_until(are_all_unread_or_waiting)
        peer.write(wire.window_update(0, 1 << 30))
        assert [(await peer.response(one)).status for one in streams] == [(0, "")] * 60
        await wait_until(lambda: not metric("etcdpy_client_response_bytes"))

    with Server(candidate, tmp_path / "server") as server, Client(server.endpoint) as client:
        for key in (b"k1", b"k2"):
            client.put(key, bytes(500_000))
        with GrpcProxy(candidate, tmp_path / "proxy", [server.endpoint]) as proxy:
            run_on("asyncio", scenario)
