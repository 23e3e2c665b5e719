"""Requests to the leader, with a change of leader while they are pending."""

import asyncio
import time
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from aiohttp import web
from aiohttp.test_utils import RawTestServer

from etcdpy.api.peer.calls import PeerCalls, try_urls
from etcdpy.net.http1.client import HttpClient
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.member.origin import Lineage

if TYPE_CHECKING:
    from etcdpy.server.interfaces.proposals import Result

FROZEN, NEXT, OWN = 1, 2, 3
LEASE, TTL_S = 7, 60


def test_request_to_a_frozen_leader_is_sent_again_to_the_new_leader() -> None:
    async def scenario() -> None:
        is_received = asyncio.Event()

        async def freeze(request: web.BaseRequest) -> web.StreamResponse:
            is_received.set()
            await asyncio.Event().wait()
            raise AssertionError("the event is never set")

        async def renew(request: web.BaseRequest) -> web.StreamResponse:
            if request.path != "/leases":
                return web.Response(status=404, text="404 page not found")
            return web.Response(body=pb.LeaseKeepAliveResponse(ID=LEASE, TTL=TTL_S).SerializeToString())

        async with (
            RawTestServer(freeze) as frozen,
            RawTestServer(renew) as other,
        ):
            urls = {FROZEN: (f"http://127.0.0.1:{frozen.port}",), NEXT: (f"http://127.0.0.1:{other.port}",)}
            members = {id_: SimpleNamespace(id=id_, peer_urls=urls[id_]) for id_ in urls}
            member: Any = SimpleNamespace(
                cluster_id=1,
                history_id=SimpleNamespace(lineage=Lineage()),
                leader_id=FROZEN,
                clock=time.monotonic,
                request_timeout_s=3600.0,
                state=SimpleNamespace(membership=members),
            )
            client = HttpClient()
            calls = PeerCalls(member, client, SimpleNamespace(member_id=OWN))
            completed: asyncio.Future[Result] = asyncio.get_running_loop().create_future()
            calls.renew_lease(LEASE, completed.set_result)
            await is_received.wait()
            member.leader_id = NEXT
            calls.leader_changed(NEXT)
            response = (await completed).response
            assert isinstance(response, pb.LeaseKeepAliveResponse)
            assert response.TTL == TTL_S
            await calls.stop()
            await client.close()

    asyncio.run(asyncio.wait_for(scenario(), 30))


def test_connections_of_concurrent_requests_are_used_again() -> None:
    async def scenario() -> None:
        transports, together = set(), asyncio.Barrier(40)

        async def answer(request):
            transports.add(request.transport)
            await together.wait()
            return web.Response()

        async with RawTestServer(answer) as server:
            client, url = HttpClient(), f"http://127.0.0.1:{server.port}"
            for _ in range(2):
                await asyncio.gather(*(client.request("GET", url, "/", seconds=30) for _ in range(40)))
            await client.close()
        assert len(transports) == 40

    asyncio.run(scenario())


def test_url_that_has_failed_is_tried_last(socket_dir) -> None:
    async def scenario() -> None:
        async def answer(request):
            return web.Response(body=b"found")

        def ask(url):
            asked.append(url)
            return client.request("GET", url, "/", seconds=30)

        async with RawTestServer(answer) as server:
            client, asked = HttpClient(), []
            dead, live = f"unix://{socket_dir}/none", f"http://127.0.0.1:{server.port}"
            for _ in range(2):
                assert await try_urls(client, (dead, live), ask, lambda status, body: body) == b"found"
            await client.close()
        assert asked == [dead, live, live]

    asyncio.run(scenario())


def test_member_that_has_become_the_leader_does_not_connect_to_itself() -> None:
    async def scenario() -> None:
        member = SimpleNamespace(cluster_id=1, leader_id=OWN, clock=time.monotonic, request_timeout_s=30.0)
        local = SimpleNamespace(member_id=OWN, renew_leases=lambda _, done: done(200, TTL_S.to_bytes(8)))
        calls, results = PeerCalls(member, None, local), asyncio.Queue()
        calls.renew_lease(LEASE, results.put_nowait)
        assert (await results.get()).response.TTL == TTL_S
        await calls.stop()

    asyncio.run(asyncio.wait_for(scenario(), 30))
