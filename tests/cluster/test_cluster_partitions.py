"""Partitions between members in one process, made by blocking traffic in their peer transports.

Tests that something does not happen for a while run on the simulated clock.
The expected behaviour is that of the Raft thesis, sections 4.2.3, 6.2, 6.4 and 9.6.
"""

import asyncio
from typing import TYPE_CHECKING

import pytest

from etcdpy.proto import rpc_pb2 as pb
from tests.server.three_members import ThreeMembers
from tests.support.inprocess import cluster, cut, isolate, leader_of, put, read, run
from tests.support.waiting import wait_until

if TYPE_CHECKING:
    from pathlib import Path

    from etcdpy.server.interfaces.proposals import Result

pytestmark = pytest.mark.land


# A member without a leader campaigns at least once in two election timeouts.
CAMPAIGNS = 5


@pytest.mark.patches
def test_isolated_member_does_not_depose_the_leader() -> None:
    """Thesis 9.6: with pre-vote a member that cannot reach a quorum does not raise its term."""
    members = ThreeMembers()
    leader = members.elect()
    term = leader.member.raft_term
    alone, other = members.others(leader)
    members.disconnect(alone, leader, other)
    members.run_until(lambda: alone.member.leader_id == 0)
    members.run_for(CAMPAIGNS * 2 * alone.member.config.election_timeout_ms / 1000)
    assert alone.member.raft_term == term
    members.propose(leader, "put", pb.PutRequest(key=b"a"))
    members.reconnect()
    members.run_until(lambda: bool(alone.member.state.store.range(b"a").kvs))
    assert (members.leader(), leader.member.raft_term) == (leader, term)


def test_leader_without_a_quorum_steps_down(tmp_path: Path) -> None:
    """Thesis 6.2 and 6.4: it serves no reads and no writes."""

    async def scenario() -> None:
        async with cluster(tmp_path) as servers:
            old = leader_of(servers)
            assert old is not None
            await put(old, b"a", b"before")
            majority = [server for server in servers if server is not old]
            isolate(servers, old)
            stale_read = asyncio.ensure_future(read(old, b"a"))
            stale_put: list[Result] = []
            request = pb.PutRequest(key=b"a", value=b"of a minority")
            old.member.propose("put", request.SerializeToString(), stale_put.append)
            await wait_until(lambda: leader_of(majority) is not None)
            assert (await put(majority[0], b"a", b"after")).error is None
            await wait_until(lambda: old.member.leader_id == 0)
            assert not stale_read.done()
            assert not stale_put
            isolate(servers, old, heal=True)
            # The pending read waits for the new leader, and returns a value that this leader has committed.
            assert await stale_read == b"after"
            await wait_until(lambda: leader_of(servers) in majority)
            assert [await read(server, b"a") for server in servers] == [b"after"] * 3

    run(scenario())


@pytest.mark.patches
def test_members_with_a_leader_do_not_vote_for_another_one() -> None:
    """Thesis 4.2.3: a member that is disconnected only from the leader gets no votes from the others."""
    members = ThreeMembers()
    leader = members.elect()
    members.run_for(1.0)  # until the logs are equal, because a member with a shorter log gets no votes anyway
    term = leader.member.raft_term
    half_cut, _ = members.others(leader)
    members.disconnect(half_cut, leader)
    members.run_until(lambda: half_cut.member.leader_id == 0)
    members.run_for(CAMPAIGNS * 2 * half_cut.member.config.election_timeout_ms / 1000)
    assert (leader.member.is_leader, leader.member.raft_term) == (True, term)
    members.propose(leader, "put", pb.PutRequest(key=b"a"))


def test_three_of_five_members_continue(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with cluster(tmp_path, 5) as servers:
            leader = leader_of(servers)
            assert leader is not None
            minority = [leader, next(server for server in servers if server is not leader)]
            majority = [server for server in servers if server not in minority]
            for one in minority:
                for other in majority:
                    cut(one, other)
            await wait_until(lambda: leader_of(majority) is not None)
            assert (await put(majority[0], b"a", b"three")).error is None
            for one in minority:
                for other in majority:
                    cut(one, other, heal=True)
            await wait_until(lambda: leader_of(servers) is not None)
            assert [await read(server, b"a") for server in servers] == [b"three"] * 5

    run(scenario())
