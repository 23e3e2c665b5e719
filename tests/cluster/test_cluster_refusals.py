"""Errors that clients cannot cause on purpose, provoked by changing the state of members in this process."""

import asyncio
from types import SimpleNamespace
from typing import TYPE_CHECKING, cast

import pytest

from etcdpy.api.rpc.grpc.errors import to_rpc_error
from etcdpy.config.logs.logger import Logger
from etcdpy.embed import start
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.interfaces.errors import Stopped
from etcdpy.server.requests.downgrade import handle_downgrade
from tests.server.three_members import TICK_S, ThreeMembers
from tests.support.client import Client, Refusal
from tests.support.inprocess import cluster, configurations, put, run

if TYPE_CHECKING:
    from pathlib import Path

    from google.protobuf.message import Message

    from etcdpy import embed
    from etcdpy.server.interfaces.proposals import Result
    from etcdpy.server.member.member import Member

pytestmark = pytest.mark.land

TOO_MANY = Refusal("UNKNOWN", "etcdserver: too many requests")
TRANSFER = "etcdserver: request timed out, leader transfer took too long"
CONNECTION_LOST = "etcdserver: request timed out, possibly due to connection lost"


class ReconnectedPeers:
    """Connections that were lost and restored without being noticed."""

    def __init__(self, active_since: float) -> None:
        self._active_since = active_since

    def active_since(self, member_id: int) -> float | None:
        return self._active_since

    def is_gone(self, member_id: int) -> bool:
        return False

    def is_lost(self, member_id: int) -> bool:
        return False


def write_during_a_lost_connection() -> Result:
    members = ThreeMembers()
    leader = members.elect()
    members.run_for(3 * leader.member.config.election_timeout_ms / 1000)  # else the election is the reason
    follower, _ = members.others(leader)
    follower.raft_loop._connections = follower.raft_loop._lost._connections = ReconnectedPeers(
        follower.member.clock() + TICK_S
    )
    members.disconnect(follower, leader)
    results: list[Result] = []
    follower.member.propose("put", pb.PutRequest(key=b"k").SerializeToString(), results.append)
    members.run_for(TICK_S)
    members.reconnect()
    members.run_until(lambda: bool(results))
    return results[0]


def transfer_leadership_to_an_isolated_member() -> Result:
    members = ThreeMembers()
    leader = members.elect()
    alone, other = members.others(leader)
    members.run_for(1.0)
    members.disconnect(alone, leader, other)
    results: list[Result] = []
    leader.api.move_leader(alone.member.member_id, results.append)
    members.run_until(lambda: bool(results))
    return results[0]


@pytest.mark.patches
def test_timeouts_name_their_reason() -> None:
    write, transfer = write_during_a_lost_connection(), transfer_leadership_to_an_isolated_member()
    assert write.error is not None
    assert to_rpc_error(write.error).message == CONNECTION_LOST
    assert transfer.error is not None
    assert to_rpc_error(transfer.error).message == TRANSFER


def refused_writes(server: embed.Server) -> list[Message | Refusal]:
    with Client(server.client_urls[0].removeprefix("http://")) as client:
        requests = [
            pb.PutRequest(key=b"k"),
            pb.DeleteRangeRequest(key=b"k"),
            pb.TxnRequest(success=[pb.RequestOp(request_put=pb.PutRequest(key=b"k"))]),
            pb.CompactionRequest(revision=1),
            pb.LeaseGrantRequest(TTL=9),
            pb.LeaseRevokeRequest(ID=9),
        ]
        return [client.outcome(request) for request in requests]


@pytest.mark.patches
def test_writes_are_refused_when_too_many_wait(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario() -> None:
        async with cluster(tmp_path, size=1) as servers:
            monkeypatch.setattr("etcdpy.server.member.member.WAITING_BYTES_MAX", -1)
            refused = await asyncio.to_thread(refused_writes, servers[0])
            assert refused == [TOO_MANY] * 6

    run(scenario())


def test_downgrade_without_a_cluster_version_is_refused() -> None:
    membership = SimpleNamespace(cluster_version=None, downgrade_target=None)
    member = SimpleNamespace(
        confirm_read=lambda done: done(None),
        state=SimpleNamespace(membership=membership),
        log=Logger.silent(),
    )
    answers: list[Result] = []
    request = pb.DowngradeRequest(action=pb.DowngradeRequest.VALIDATE, version="3.5")
    handle_downgrade(cast("Member", member), request, answers.append)
    error = answers[0].error
    assert error is not None
    assert to_rpc_error(error).message == "etcdserver: cluster version not found during downgrade"


def test_failed_member_ends_leadership_transfers(tmp_path: Path) -> None:
    """Otherwise `Server.stop`, which transfers the leadership first, would wait forever."""

    async def scenario() -> None:
        async with cluster(tmp_path, size=1) as servers:
            member, errors = servers[0].member, list[Exception | None]()
            member.transfer_leadership(1, errors.append)
            member.fail("failed by the test", OSError())
            member.transfer_leadership(1, errors.append)
            assert [type(error) for error in errors] == [Stopped, Stopped]

    run(scenario())


def test_stopped_member_refuses_writes(tmp_path: Path) -> None:
    async def scenario() -> None:
        (config,) = configurations(tmp_path, 1)
        server = await start(config, Logger.silent())
        await server.stop()
        result = await put(server, b"k", b"v")
        assert result.error is not None
        assert to_rpc_error(result.error).message == "etcdserver: server stopped"

    run(scenario())
