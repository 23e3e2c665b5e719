"""While a save of the log hangs, leases live on, and only a leader that stalls alone is replaced."""

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.raft.messages import MessageType
from etcdpy.server.interfaces.errors import Timeout
from tests.server.three_members import LEASE, ThreeMembers, disk

pytestmark = [pytest.mark.land, pytest.mark.patches]

TTL = 10


@pytest.fixture
def cluster():
    cluster = ThreeMembers(
        election_timeout_ms=1000,
        pre_vote=True,
        snapshot_count=100_000,
        auto_compaction_retention="0",
        feature_gates="",
    )
    leader = cluster.elect()
    cluster.run_for(2)
    cluster.propose(leader, "lease_grant", pb.LeaseGrantRequest(ID=LEASE, TTL=TTL))
    return cluster


def stall(cluster, processes, seconds):
    """Write a key, whose save takes this long on the given members."""
    for process in processes:
        process.machine.speed = disk(seconds)
    cluster.leader().propose("put", pb.PutRequest(key=b"key"))
    cluster.run_for(0.1)
    for process in processes:
        assert process.member.wakeup.is_saving
        process.machine.speed = disk(0.0)


@pytest.mark.parametrize("seconds", [0.5, 3, 3 * TTL])
def test_a_stall_of_all_disks_causes_no_election_and_ends_no_lease(cluster, seconds):
    leader = cluster.leader()
    term = leader.node.term
    stall(cluster, cluster.processes, seconds)
    cluster.run_for(seconds + 2)
    cluster.propose(leader, "put", pb.PutRequest(key=b"after"))
    assert [process.node.term for process in cluster.processes] == [term] * 3
    assert leader.member.state.lessor.lookup(LEASE) is not None
    cluster.run_for(TTL)
    assert leader.member.state.lessor.lookup(LEASE) is None


def test_a_leader_whose_log_hangs_is_replaced(cluster):
    leader = cluster.leader()
    stall(cluster, [leader], 60)
    cluster.run_for(4)
    assert cluster.leader() in cluster.others(leader)
    cluster.propose(cluster.leader(), "put", pb.PutRequest(key=b"after"))


def test_a_leader_whose_log_hangs_forwards_waiting_keep_alives_to_its_successor(cluster):
    leader = cluster.leader()
    stall(cluster, [leader], 60)
    cluster.is_held = lambda message: message.to == leader.node.id
    cluster.run_for(1.2)
    results = []
    for _ in range(2):  # the first starts a round of confirmation, and the second waits for the next round
        leader.run_pending(leader.api.renew_lease, LEASE, results.append)
        cluster.run_for(1)
    assert results == [], "the member does not know whether it has a successor"
    cluster.is_held = lambda message: False
    cluster.run_for(1)
    assert [result.response.TTL for result in results] == [TTL, TTL]
    assert not leader.member.state.lessor.is_primary


def test_a_linearizable_read_times_out_while_the_log_hangs(cluster):
    follower = cluster.others(cluster.leader())[0]
    stall(cluster, [follower], 60)
    errors = []
    follower.run_pending(follower.member.confirm_read, errors.append)
    cluster.run_for(follower.member.request_timeout_s + 1)
    assert [type(error) for error in errors] == [Timeout]


def test_responses_to_heartbeats_do_not_pile_up_while_the_log_hangs(cluster):
    follower = cluster.others(cluster.leader())[0]
    stall(cluster, [follower], 10)
    arrived = []
    cluster.is_held = arrived.append

    def responses():
        kinds = [message.type for message in arrived if message.from_ == follower.node.id]
        return kinds.count(MessageType.HEARTBEAT_RESP)

    cluster.run_until(responses)
    assert responses() < 20
    arrived.clear()
    cluster.run_for(0.5)
    assert responses() > 0
