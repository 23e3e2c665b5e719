"""Membership changes on running members: learners, promotion, removal, and refused changes.

The expected refusals are the responses of etcd 3.5.1 to the same requests.
"""

import asyncio
from typing import TYPE_CHECKING

import pytest

from etcdpy import embed
from etcdpy.config.logs.logger import Logger
from etcdpy.config.settings import Config
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.interfaces.errors import LearnerNotReady
from etcdpy.state.cluster.membership import PeerUrlExists, TooManyLearners
from tests.support.client import Client, Refusal
from tests.support.quorum import MixedCluster
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from pathlib import Path

    from etcdpy.server.interfaces.proposals import Result
    from tests.support.programs import Kind

pytestmark = pytest.mark.land


DEADLINE_S = 60.0


async def change(server: embed.Server, request: pb.MemberAddRequest | pb.MemberPromoteRequest) -> Result:
    completed: asyncio.Future[Result] = asyncio.get_running_loop().create_future()
    server.api.change_members(request, completed.set_result)
    return await completed


@pytest.mark.release
def test_refused_changes_stay_refused_after_a_restart(tmp_path: Path) -> None:
    async def scenario() -> None:
        config = Config.for_test(tmp_path)
        server = await embed.start(config, Logger.silent())
        added = await change(server, pb.MemberAddRequest(peerURLs=["http://127.0.0.1:1"], isLearner=True))
        assert added.error is None
        learners = server.member.node.conf_state.learners
        refused = await change(server, pb.MemberAddRequest(peerURLs=["http://127.0.0.1:2"], isLearner=True))
        assert isinstance(refused.error, TooManyLearners)
        taken = await change(
            server, pb.MemberAddRequest(peerURLs=["http://127.0.0.1:1", "http://127.0.0.1:3"])
        )
        assert isinstance(taken.error, PeerUrlExists)
        lagging = await change(server, pb.MemberPromoteRequest(ID=learners[0]))
        assert isinstance(lagging.error, LearnerNotReady)
        await server.stop()

        restarted = await embed.start(config, Logger.silent())
        assert restarted.member.node.conf_state.learners == learners
        assert restarted.member.node.conf_state.voters == [restarted.member.member_id]
        await restarted.stop()

    asyncio.run(asyncio.wait_for(scenario(), DEADLINE_S))


def test_learner_is_promoted_becomes_leader_and_is_removed(candidate: Kind, tmp_path: Path) -> None:
    with MixedCluster(tmp_path, [candidate] * 3, ["--strict-reconfig-check=false"]) as cluster:
        learner = cluster.new_member("learner", candidate)
        cluster.join(learner, learner=True)
        identity = cluster.id_of(learner)
        with Client(learner.endpoint) as client:
            assert isinstance(client.outcome(pb.RangeRequest(key=b"a")), Refusal)
            assert not isinstance(client.outcome(pb.RangeRequest(key=b"a", serializable=True)), Refusal)
            assert isinstance(client.outcome(pb.PutRequest(key=b"a")), Refusal)
            assert cluster.status(learner).isLearner
        follower = next(member for member in cluster.members if member is not cluster.leader())
        # The follower forwards the request: only the leader knows the progress of the learner.
        eventually(lambda: cluster.ctl("member", "promote", f"{identity:x}", members=[follower]) is not None)
        eventually(lambda: not cluster.status(learner).isLearner)
        cluster.move_leader(learner)
        with Client(learner.endpoint) as client:
            client.put(b"a", b"written while the former learner leads")
        cluster.remove_member(learner)
        process = learner.process
        assert process is not None
        assert process.wait(DEADLINE_S) == 0
        assert "permanently removed from the cluster" in learner.log_path.read_text()
        # It cannot start again.
        cluster.launch(learner)
        assert learner.process is not None
        assert learner.process.wait(DEADLINE_S) == 0
        with Client(cluster.leader().endpoint) as client:
            assert client.range(b"a").count == 1


@pytest.mark.release
def test_learner_that_missed_its_removal_ends(candidate: Kind, tmp_path: Path) -> None:
    """It gets no more entries and starts no election. It only notices that its streams are refused."""
    with MixedCluster(tmp_path, [candidate], ["--strict-reconfig-check=false"]) as cluster:
        learner = cluster.new_member("learner", candidate)
        cluster.join(learner, learner=True)
        removal = pb.MemberRemoveRequest(ID=cluster.id_of(learner))
        cluster.kill(learner)
        with Client(cluster.leader().endpoint) as client:
            assert not isinstance(client.outcome(removal), Refusal)
        cluster.launch(learner)
        assert learner.process is not None
        assert learner.process.wait(DEADLINE_S) == 0
        assert "permanently removed from the cluster" in learner.log_path.read_text()


@pytest.mark.release
def test_changes_that_would_endanger_the_quorum_are_refused(candidate: Kind, tmp_path: Path) -> None:
    with MixedCluster(tmp_path, [candidate] * 3) as cluster:
        leader = cluster.leader()
        others = [member for member in cluster.members if member is not leader]
        identities = {member.name: cluster.id_of(member) for member in cluster.members}
        cluster.kill(others[0])
        # A stopped member can be removed. Of the two remaining ones none can, because one of them is stopped.
        eventually(lambda: cluster.ctl("member", "remove", f"{identities[others[0].name]:x}") is not None)
        cluster.members.remove(others[0])
        cluster.kill(others[1])
        refusal = cluster.ctl("member", "remove", f"{identities[leader.name]:x}", members=[leader])
        assert refusal is None
