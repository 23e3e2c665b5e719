"""Batches of renewals at the leader, and renewals while it is behind with applying."""

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.interfaces import renewal_batches as batches
from tests.server.three_members import LEASE, ThreeMembers

pytestmark = [pytest.mark.land, pytest.mark.patches]  # the simulator puts its own disk under the member

TTL_S = 60


@pytest.fixture
def cluster():
    cluster = ThreeMembers()
    cluster.propose(cluster.elect(), "lease_grant", pb.LeaseGrantRequest(ID=LEASE, TTL=TTL_S))
    return cluster


def renew(cluster, process, body):
    answers = []
    process.peer_api.renew_leases(body, lambda *answer: answers.append(answer))
    cluster.run_until(lambda: bool(answers))
    return answers[0]


def test_only_the_leader_answers_a_batch(cluster):
    leader, body = cluster.leader(), batches.encode([8, LEASE])
    assert renew(cluster, leader, body) == (200, batches.encode([batches.MUST_WAIT, TTL_S]))
    assert renew(cluster, cluster.others(leader)[0], body)[0] == 503


@pytest.mark.parametrize("size", [7, 8 * (batches.RENEWALS_MAX + 1)])
def test_malformed_batch_is_refused(cluster, size):
    assert renew(cluster, cluster.leader(), bytes(size)) == (400, b"error unmarshalling request")


def test_after_a_pause_known_leases_do_not_wait_for_unapplied_entries(cluster):
    leader = cluster.leader()
    member = leader.member
    leader.raft_loop.committed.add = lambda entries: None  # like a large entry that takes seconds
    member.propose("lease_grant", pb.LeaseGrantRequest(ID=8, TTL=TTL_S).SerializeToString(), lambda _: None)
    cluster.run_until(lambda: member.commit_index > member.applied_index)
    cluster.pass_time(member.config.election_timeout_ms / 1000)
    assert not member.is_confirmed_leader
    answer = renew(cluster, leader, batches.encode([8, LEASE]))
    assert answer == (200, batches.encode([batches.MUST_WAIT, TTL_S]))
