"""Lease checkpoints: after a change of the leader a lease keeps its remaining TTL."""

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.interfaces.errors import Timeout
from etcdpy.server.interfaces.proposals import Result
from tests.server.three_members import LEASE, ThreeMembers
from tests.simulation.machine import SMALL_LIMITS

pytestmark = [pytest.mark.land, pytest.mark.patches]  # the simulator puts its own disk under the member

TTL_S, LATER_S = 100, 20


def cluster_with_old_lease(*, gate):
    cluster = ThreeMembers(feature_gates=f"LeaseCheckpoint={gate}")
    cluster.propose(cluster.elect(), "lease_grant", pb.LeaseGrantRequest(ID=LEASE, TTL=TTL_S))
    cluster.run_for(LATER_S)
    return cluster


def checkpoints(cluster):
    return [process.member.state.lessor.lookup(LEASE).remaining_ttl for process in cluster.processes]


def change_leader(cluster):
    """Return the new leader, and the seconds that it has left for the lease."""
    old = cluster.leader()
    new = cluster.others(old)[0]
    old.member.transfer_leadership(new.member.member_id, lambda error: None)
    cluster.run_until(lambda: new.member.state.lessor.is_primary)
    return new, new.member.state.lessor.time_to_live(LEASE, cluster.clock.now)


def test_new_leader_continues_with_the_remaining_ttl_until_a_renewal():
    cluster = cluster_with_old_lease(gate="true")
    remaining = pytest.approx(TTL_S - LATER_S, abs=SMALL_LIMITS.checkpoint_interval_s + 1)
    assert checkpoints(cluster) == [remaining] * 3

    leader, left_s = change_leader(cluster)
    assert left_s == remaining

    renewals = []
    leader.run_pending(leader.api.renew_lease, LEASE, renewals.append)
    cluster.run_until(lambda: bool(renewals) and checkpoints(cluster) == [0, 0, 0])
    assert renewals[0].response.TTL == TTL_S


def test_without_the_feature_gate_a_new_leader_restores_the_full_ttl():
    cluster = cluster_with_old_lease(gate="false")
    assert checkpoints(cluster) == [0, 0, 0]
    _, left_s = change_leader(cluster)
    assert left_s == pytest.approx(TTL_S, abs=1)


@pytest.mark.parametrize("error", [None, Timeout()])
def test_one_checkpoint_is_in_flight_and_it_counts_until_it_is_known_to_be_applied(error):
    cluster = ThreeMembers(feature_gates="LeaseCheckpoint=true", auto_compaction_retention="0")
    leader, in_flight = cluster.elect(), []
    lessor = leader.member.state.lessor
    cluster.propose(leader, "lease_grant", pb.LeaseGrantRequest(ID=LEASE, TTL=TTL_S))
    leader.member.propose_as_leader = lambda _kind, _request, done: in_flight.append(done)
    cluster.run_for(2 * SMALL_LIMITS.checkpoint_interval_s + 1)
    (done,) = in_flight
    done(Result(error=error))
    assert lessor.has_checkpoint(lessor.lookup(LEASE)) == (error is not None)
    cluster.run_for(0.5)
    assert len(in_flight) == 2
