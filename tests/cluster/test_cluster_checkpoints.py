"""Lease checkpoints: after a change of the leader a lease keeps its remaining TTL."""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.state.lease import NotPrimary
from tests.support.inprocess import cluster, leader_of, put, run
from tests.support.waiting import wait_until

if TYPE_CHECKING:
    from pathlib import Path

    from etcdpy import embed
    from etcdpy.server.proposals import Result

LEASE, TTL_S, LATER_S = 7, 1000, 400


async def grant(leader: embed.Server) -> None:
    answered: asyncio.Future[Result] = asyncio.get_running_loop().create_future()
    request = pb.LeaseGrantRequest(ID=LEASE, TTL=TTL_S)
    leader.member.propose("lease_grant", request.SerializeToString(), answered.set_result)
    assert (await answered).error is None


def remaining(server: embed.Server) -> int:
    lease = server.member.state.lessor.lookup(LEASE)
    return -1 if lease is None else lease.remaining_ttl


def left(server: embed.Server) -> int:
    """Return the remaining seconds on the leader, 0 before it has started to measure them."""
    try:
        return server.member.state.lessor.time_to_live(LEASE, time.monotonic())
    except NotPrimary:
        return 0


def pass_time(server: embed.Server) -> None:
    """Run the background tasks of the member as if some time had passed."""
    server._runtime.background.tick(time.monotonic() + LATER_S)


@pytest.mark.parametrize("gate", [True, False])
def test_remaining_ttl_is_replicated_if_the_feature_gate_is_on(tmp_path: Path, gate: bool) -> None:
    async def scenario() -> None:
        async with cluster(tmp_path, feature_gates=f"LeaseCheckpoint={str(gate).lower()}") as servers:
            leader = leader_of(servers)
            assert leader is not None
            started = time.monotonic()
            await grant(leader)
            await wait_until(lambda: all(remaining(server) == 0 for server in servers))
            now = time.monotonic()
            leader.member.state.lessor.expired(now)  # starts to measure
            pass_time(leader)
            # A checkpoint would be in the log before this write.
            await put(leader, b"after", b"the checkpoint")
            await wait_until(lambda: all(server.member.state.store.revision == 2 for server in servers))
            if not gate:
                assert [remaining(server) for server in servers] == [0, 0, 0]
                return
            least = TTL_S - LATER_S - (time.monotonic() - started) - 1
            assert all(least <= remaining(server) <= TTL_S - LATER_S for server in servers)

            handed_over = asyncio.get_running_loop().create_future()
            target = next(server for server in servers if server is not leader)
            leader.member.transfer_leadership(target.member.member_id, handed_over.set_result)
            assert await handed_over is None
            await wait_until(lambda: target.member.is_leader)
            await wait_until(lambda: left(target) > 0)
            assert left(target) <= TTL_S - LATER_S + 1

            # A renewal restores the full TTL on all members.
            renewed: asyncio.Future[Result] = asyncio.get_running_loop().create_future()
            target.api.renew_lease(LEASE, renewed.set_result)
            assert (await renewed).response.TTL == TTL_S
            await wait_until(lambda: all(remaining(server) == 0 for server in servers))

    run(scenario())
