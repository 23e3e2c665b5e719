"""Every proposal is answered within the request timeout. If raft has not taken it by then, it never does."""

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.raft.errors import ProposalDropped
from etcdpy.server.interfaces.errors import CallerDeadline, Timeout
from tests.server.three_members import LEASE, ThreeMembers

pytestmark = [pytest.mark.land, pytest.mark.patches]  # the simulator puts its own disk under the member


def new_urls(process, number):
    return pb.MemberUpdateRequest(ID=process.member.member_id, peerURLs=[f"http://10.0.9.{number}:2380"])


def run_for(cluster, seconds):
    end = cluster.clock.now + seconds
    cluster.run_until(lambda: cluster.clock.now >= end)


def test_a_membership_change_at_a_member_without_a_leader_is_withdrawn():
    cluster = ThreeMembers()
    leader = cluster.elect()
    alone = next(one for one in cluster.processes if one is not leader)
    members = leader.api.member_list()
    cluster.is_held = lambda message: alone.member.member_id in (message.to, message.from_)
    cluster.run_until(lambda: not alone.member.leader_id)

    results = []
    alone.api.change_members(new_urls(alone, 1), results.append)
    run_for(cluster, alone.member.request_timeout_s + 1)
    assert [type(result.error) for result in results] == [CallerDeadline]

    cluster.is_held = lambda message: False
    cluster.propose(alone, "put", pb.PutRequest(key=b"k"))
    run_for(cluster, 1)
    assert [one.peerURLs for one in leader.api.member_list()] == [one.peerURLs for one in members]


@pytest.mark.parametrize("at_leader", [True, False])
def test_two_membership_changes_at_once_are_both_answered(at_leader):
    cluster = ThreeMembers()
    leader = cluster.elect()
    run_for(cluster, 3)
    process = next(one for one in cluster.processes if (one is leader) == at_leader)
    results = []
    for number in (1, 2):
        process.api.change_members(new_urls(process, number), results.append)
    run_for(cluster, process.member.request_timeout_s + 1)
    assert [type(result.error) for result in results] == [type(None), Timeout]
    assert len(process.member.inbox.pending) == 0


def test_a_decision_of_the_leader_is_withdrawn_too(monkeypatch):
    cluster = ThreeMembers()
    leader = cluster.elect()
    cluster.propose(leader, "lease_grant", pb.LeaseGrantRequest(ID=LEASE, TTL=600))
    results = []

    def refuse(datas):
        raise ProposalDropped("too many bytes are not committed yet")

    with monkeypatch.context() as patched:
        patched.setattr(leader.node, "propose", refuse)
        leader.member.propose_as_leader("lease_revoke", pb.LeaseRevokeRequest(ID=LEASE), results.append)
        cluster.run_until(lambda: bool(results))
    run_for(cluster, 1)
    assert isinstance(results[0].error, CallerDeadline)
    assert leader.member.state.lessor.lookup(LEASE) is not None
