"""Writes whose status hides what has happened to them."""

from math import inf
from types import SimpleNamespace

import grpc
import pytest

from etcdpy import embed
from etcdpy.api.rpc.http.gateway_call import GatewayCall
from etcdpy.config.logs.logger import Logger
from etcdpy.operations.audit.keys import SUMMED_PARTS_MAX, KeyLines
from etcdpy.operations.audit.recorder import WRITES as WRITE_LEVEL
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.interfaces.errors import Timeout
from tests.operations.audit.auditing import brief, get, never, put, read_lines
from tests.support.client import OPTIONS, UNARY
from tests.support.connections import open_calls
from tests.support.inprocess import cluster, configurations, isolate, leader_of, run
from tests.support.waiting import wait_until

pytestmark = pytest.mark.patches

NO_SPACE = {"code": "ResourceExhausted", "error": "etcdserver: mvcc: database space exceeded"}
WRITES = {
    "put": pb.PutRequest(key=b"k"),
    "short txn": pb.TxnRequest(compare=[never()], success=[put(b"other")], failure=[put(b"k")]),
    "txn": pb.TxnRequest(compare=[never()], success=[put(b"other")], failure=[get(b"a", b"z"), put(b"k")]),
}


def send(channel, request):
    return channel.unary_unary(UNARY[type(request)][0])(request.SerializeToString())


def connect(server):
    return grpc.aio.insecure_channel(server.client_urls[0].removeprefix("http://"), OPTIONS)


def lines_of(path):
    return [brief(line) | {"via": None} for line in read_lines(path)]


@pytest.mark.parametrize("name", WRITES)
def test_write_that_is_applied_beyond_the_quota_has_changed(tmp_path, name):
    async def scenario():
        (config,) = configurations(tmp_path, 1, audit_log_path=str(path), unsafe_no_fsync=True)
        server = await embed.start(config, Logger.silent())
        quota = server.member.state.quota
        quota.limit_bytes = 1
        quota.refresh()
        server.api.has_space = lambda request: True  # as if the quota had been reached after this check
        async with connect(server) as channel:
            for _ in range(2):
                assert await send(channel, WRITES[name]).code() is grpc.StatusCode.RESOURCE_EXHAUSTED
        await server.stop()

    path = tmp_path / "audit.log"
    run(scenario())
    applied, refused = lines_of(path)
    assert applied == {"op": "put", "key": "k", "via": None, **NO_SPACE, "outcome": "changed", "revision": 2}
    assert refused["outcome"] == "refused"


def test_calls_that_end_before_any_check_cannot_flood_the_log(tmp_path):
    async def scenario():
        (config,) = configurations(tmp_path, 1, audit_log_path=str(path), unsafe_no_fsync=True)
        server = await embed.start(config, Logger.silent())
        router = server._listeners.port.router
        for request in [
            pb.TxnRequest(success=[put(b"k")] * 4000),
            pb.AuthenticateRequest(name="root"),
            *[pb.AuthUserAddRequest(name="eve")] * 1000,
        ]:
            call = GatewayCall(UNARY[type(request)][0], {}, "10.0.0.1:1", None)
            router.follow(router.method(call.path), call, request.SerializeToString())
            call.cancel()
        await server.stop()

    path = tmp_path / "audit.log"
    run(scenario())
    assert [(line["op"], line["outcome"], line.get("count")) for line in lines_of(path)] == [
        ("txn", "unknown", None),
        ("login", "refused", None),
        *[("user_add", "unknown", None)] * 18,
        ("user_add", "unknown", 982),
    ]


def test_only_the_start_of_a_refused_txn_is_examined():
    seen = []
    recorder = SimpleNamespace(
        skips_range=lambda *_: True, record=lambda *line, **more: seen.append((line[:3], more))
    )
    request = pb.TxnRequest(success=[{}, {"request_txn": {}}] * SUMMED_PARTS_MAX, failure=[put(b"late")])
    KeyLines(recorder, "", None, None).whole_txn(request, "refused")
    assert seen == [((WRITE_LEVEL, "txn", ""), {"is_skipped": False})]


@pytest.mark.release
def test_cancelled_write_is_recorded_when_it_commits_and_a_lost_one_is_unknown(tmp_path):
    async def scenario():
        async with cluster(tmp_path, audit_log_path=str(path)) as servers:
            leader = leader_of(servers)
            held, propose = [], leader.api.propose
            leader.api.propose = lambda *arguments: held.append(arguments)
            async with connect(leader) as channel:
                call = send(channel, WRITES["put"])
                await wait_until(lambda: held)
                call.cancel()
                await wait_until(
                    lambda: not any(open_calls(one) for one in leader._listeners.port.connections)
                )
                propose(*held[0][:-1])  # as if Raft had accepted it before the cancellation
                await wait_until(lambda: leader.member.state.store.revision == 2)
                # An isolated leader soon steps down, so the request has to arrive first.
                send(channel, WRITES["txn"])
                await wait_until(lambda: len(held) == 2)
                leader.api.propose = propose
                isolate(servers, leader)
                propose(*held[1])
                await wait_until(lambda: len(leader.member.inbox.pending))
                leader.member.inbox.pending.expire(inf, lambda _: Timeout())

    path = tmp_path / "audit.log"
    run(scenario())
    assert [(line["key"], line["code"], line["outcome"]) for line in lines_of(path)] == [
        ("k", "Canceled", "changed"),
        ("other", "Unavailable", "unknown"),
        ("k", "Unavailable", "unknown"),
    ]
