"""A removed leader stays the leader until the other members know that its removal is committed."""

from typing import TYPE_CHECKING

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.interfaces.errors import LearnerNotReady
from tests.server.three_members import ThreeMembers

if TYPE_CHECKING:
    from etcdpy.server.interfaces.proposals import Result
    from tests.simulation.machine import Process

pytestmark = [pytest.mark.land, pytest.mark.patches]  # the simulator puts its own disk under the member


def change(
    cluster: ThreeMembers, leader: Process, request: pb.MemberAddRequest | pb.MemberRemoveRequest
) -> Result:
    results: list[Result] = []
    leader.api.change_members(request, results.append)
    leader.run_pending()
    cluster.run_until(lambda: bool(results))
    assert results[0].error is None
    return results[0]


def test_a_removed_leader_promotes_no_learner_that_is_behind() -> None:
    cluster = ThreeMembers()
    leader = cluster.elect()
    cluster.pass_time(6.0)  # a membership change needs connections that have lasted for some seconds
    leader = cluster.elect()
    added = change(cluster, leader, pb.MemberAddRequest(peerURLs=["http://10.0.1.1:2380"], isLearner=True))
    assert isinstance(added.response, pb.MemberAddResponse)
    change(cluster, leader, pb.MemberRemoveRequest(ID=leader.member.member_id))
    assert leader.member.is_leader
    results: list[Result] = []
    leader.api.change_members(pb.MemberPromoteRequest(ID=added.response.member.ID), results.append)
    assert isinstance(results[0].error, LearnerNotReady)
