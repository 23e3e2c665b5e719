"""Expiry after stalls, and work on more leases than fit into one step."""

from dataclasses import replace

import pytest

from etcdpy.api.rpc.services.lease import Lease
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.interfaces.errors import DataLoss, Timeout
from etcdpy.server.interfaces.proposals import Result
from etcdpy.server.interfaces.scheduler import Scheduler
from etcdpy.server.repair.damage_guard import DamageGuard
from etcdpy.server.requests.lease_lists import Listings, list_keys
from etcdpy.server.tasks import lease_expiry
from etcdpy.server.tasks.lease_expiry import LeaseExpiry
from tests.api.rpc.fakes import FakeMember, RecordingCall
from tests.server.three_members import LEASE, TICK_S, ThreeMembers

pytestmark = [pytest.mark.land, pytest.mark.patches]  # the simulator puts its own disk under the member

TTL_S = 3


def leader_with_lease(**settings):
    cluster = ThreeMembers(**settings)
    leader = cluster.elect()
    cluster.propose(leader, "lease_grant", pb.LeaseGrantRequest(ID=LEASE, TTL=TTL_S))
    cluster.keep_alive(0.5)
    return cluster, leader.member.state.lessor


def test_stall_of_the_leader_does_not_count_against_a_lease():
    cluster, lessor = leader_with_lease()
    cluster.pass_time(2 * TTL_S)  # without ticks
    cluster.run_for(TTL_S - 3 * TICK_S)
    assert lessor.lookup(LEASE) is not None
    cluster.run_for(8 * TICK_S)
    assert lessor.lookup(LEASE) is None


def test_under_constant_overload_an_abandoned_lease_ends_within_twice_its_ttl():
    cluster, lessor = leader_with_lease()
    renewed_at = cluster.clock.now
    cluster.run_until(lambda: cluster.pass_time(3 * TICK_S) or lessor.lookup(LEASE) is None)
    assert 1.5 * TTL_S < cluster.clock.now - renewed_at < 2 * TTL_S


def test_time_without_contact_to_a_quorum_does_not_count_against_a_lease(monkeypatch):
    cluster, lessor = leader_with_lease()
    expires_at = lessor.lookup(LEASE).expires_at
    with monkeypatch.context() as patch:
        patch.setattr(cluster.leader().member.quorum_contact, "is_recent", lambda: False)
        cluster.run_for(1.0)
    cluster.run_for(0.5)
    assert lessor.lookup(LEASE).expires_at - expires_at == pytest.approx(1.0, abs=2 * TICK_S)


def test_no_lease_expires_while_forwarded_renewals_wait_for_unapplied_entries(monkeypatch):
    cluster, lessor = leader_with_lease(feature_gates="FastLeaseKeepAlive=false")
    waiting = []
    with monkeypatch.context() as patch:
        patch.setattr(cluster.leader().member, "when_caught_up", waiting.append)
        cluster.run_for(TTL_S + 1)
    assert lessor.lookup(LEASE) is not None
    for done in waiting:
        done(None)
    cluster.run_for(5 * TICK_S)
    assert lessor.lookup(LEASE) is None


def test_no_lease_expires_while_the_members_disagree_and_each_gets_its_full_ttl_afterwards():
    cluster, lessor = leader_with_lease()
    leader = cluster.leader()
    cluster.run_for(TTL_S - 1)
    damage = leader.member.state.damage
    damage.is_undecided, damage.set_opponents = True, lambda *_: None
    cluster.run_for(2)
    assert lessor.lookup(LEASE) is not None
    damage.is_undecided = False
    cluster.run_for(TTL_S)
    assert lessor.lookup(LEASE) is not None
    cluster.run_for(leader.member.lease_extension_s + 5 * TICK_S)
    assert lessor.lookup(LEASE) is None


def test_revocations_in_flight_are_limited_and_those_that_fail_are_repeated(monkeypatch):
    monkeypatch.setattr(lease_expiry, "REVOKES_MAX", 2)
    cluster, lessor = leader_with_lease(auto_compaction_retention="0")
    leader, in_flight = cluster.leader(), []
    for lease_id in (1, 2, 3):
        cluster.propose(leader, "lease_grant", pb.LeaseGrantRequest(ID=lease_id, TTL=TTL_S))
    with monkeypatch.context() as patch:
        patch.setattr(
            leader.member, "propose_as_leader", lambda _kind, _request, done: in_flight.append(done)
        )
        cluster.run_for(TTL_S + 1)
    assert len(in_flight) == 2
    for done in in_flight:
        done(Result(error=Timeout()))
    cluster.run_for(1)
    assert len(lessor) == 2
    cluster.run_until(lambda: len(lessor) == 0)


@pytest.mark.parametrize("obstacle", [None, "damaged key", "later term"])
def test_a_damaged_leader_revokes_only_intact_keys_and_only_in_its_term(monkeypatch, obstacle):
    cluster, lessor = leader_with_lease()
    leader, checks = cluster.leader(), []
    expiry = leader.runtime.background.leases
    with monkeypatch.context() as patch:
        patch.setattr(leader.member.state.damage, "findings", ["damage"])
        patch.setattr(DamageGuard, "check_revoke", lambda _guard, _lease_id, done: checks.append(done))
        expiry._revoke(LEASE)
    for successor in (cluster.others(leader)[0], leader) if obstacle == "later term" else ():
        cluster.leader().member.transfer_leadership(successor.member.member_id, lambda _: None)
        cluster.run_until(lambda successor=successor: cluster.leader() is successor)
    leader.run_pending(checks[0], DataLoss("unreadable") if obstacle == "damaged key" else None)
    cluster.run_for(3 * TICK_S)
    assert (lessor.lookup(LEASE) is None, expiry._backlog()) == (obstacle is None, 0)


def test_expiry_does_not_wait_for_a_long_heartbeat_interval():
    cluster, lessor = leader_with_lease()
    member, renewed_at = cluster.leader().member, cluster.clock.now
    member.config = replace(member.config, heartbeat_interval_ms=5000, election_timeout_ms=50_000)
    member.quorum_contact.is_recent = lambda: True  # as with that election timeout
    LeaseExpiry(member, cluster.leader().platform.loop).tick(renewed_at)
    cluster.pass_time(TTL_S + 3 * TICK_S)
    assert lessor.lookup(LEASE) is None


def test_busy_jobs_take_one_step_in_all_between_two_batches_of_expired_leases():
    cluster = ThreeMembers(rows_max=5)
    leader = cluster.elect()
    lessor, unexpired = leader.member.state.lessor, []
    for lease_id in range(1, 31):
        leader.propose("lease_grant", pb.LeaseGrantRequest(ID=lease_id, TTL=TTL_S))
    cluster.run_until(lambda: len(lessor) == 30)
    lessor.promote(cluster.clock.now, 0.0)  # gives all leases the same deadline

    def step():
        unexpired.append(sum(not lease.has_expired for lease in lessor.leases()))
        return unexpired[-1] > 0

    for name in "abcd":
        leader.member.scheduler.job(name, step, int).wake()
    cluster.run_until(lambda: len(lessor) == 0)
    between_batches = [count for count in unexpired if 0 < count < 30]
    assert between_batches
    assert len(between_batches) == len(set(between_batches))


@pytest.mark.parametrize("is_applied", [True, False])
def test_a_renewal_is_confirmed_only_when_no_checkpoint_can_undo_it(is_applied):
    cluster = ThreeMembers()
    leader = cluster.elect()
    cluster.propose(leader, "lease_grant", pb.LeaseGrantRequest(ID=LEASE, TTL=60))
    cluster.run_for(TICK_S)
    lessor, results = leader.member.state.lessor, []
    ((_, remaining),) = lessor.checkpoints_due(cluster.clock.now + 30)
    checkpoint = pb.LeaseCheckpoint(ID=LEASE, remaining_TTL=remaining)
    leader.member.propose_as_leader("lease_checkpoint", pb.LeaseCheckpointRequest(checkpoints=[checkpoint]))
    if is_applied:
        cluster.run_until(lambda: lessor.lookup(LEASE).remaining_ttl == remaining)
    assert leader.api.maybe_renew_lease(LEASE) is None
    leader.api.renew_lease(LEASE, results.append)
    assert results == []
    cluster.run_until(lambda: bool(results))
    assert (results[0].response.TTL, lessor.lookup(LEASE).next_ttl) == (60, 60)


def stepping(member):
    """Give a member a scheduler with steps of ten rows, and return its pending callbacks."""
    pending = []
    member.work = Scheduler(pending.append, rows_max=10, slice_s=0.0, clock=lambda: 0.0)
    return pending


def run_all(pending):
    steps = 0
    while pending:
        pending.pop(0)()
        steps += 1
    return steps


def list_through_service(member):
    call = RecordingCall()
    Lease(member).leases(call, b"")
    return call.sent


def test_leases_are_listed_in_steps_by_their_deadlines():
    member = FakeMember()
    pending, lessor = stepping(member), member.state.lessor
    for lease_id in range(1, 101):
        lessor.grant(lease_id, 10 + lease_id * 7 % 100)
    lessor.expired(0.0)
    replies = list_through_service(member)
    lessor.revoke(1)
    assert run_all(pending) >= 19
    listed = [lease.ID for lease in pb.LeaseLeasesResponse.FromString(replies[0]).leases]
    assert listed == sorted(range(1, 101), key=lambda lease_id: lease_id * 7 % 100)


def test_list_waits_until_the_leases_of_a_snapshot_are_loaded():
    member = FakeMember()
    pending, lessor = stepping(member), member.state.lessor
    lessor.grant(LEASE, 60)
    lessor.load([])
    replies = list_through_service(member)
    run_all(pending)
    assert not replies
    lessor.load_some()
    run_all(pending)
    assert [lease.ID for lease in pb.LeaseLeasesResponse.FromString(replies[0]).leases] == [LEASE]


def test_keys_are_listed_in_steps_as_they_were_at_the_start():
    member = FakeMember()
    pending, lessor = stepping(member), member.state.lessor
    lease, keys = lessor.grant(LEASE, 60), [b"%03d" % number for number in range(100)]
    for key in keys:
        lessor.attach(LEASE, key)
    listings, first, second, errors = Listings(member.work), [], [], []
    listings.run(list_keys(lease, 10, first.extend), errors.append)
    lessor.detach(LEASE, keys[0])
    listings.run(list_keys(lease, 10, second.extend), errors.append)
    assert run_all(pending) >= 38
    assert (first, second, errors) == (keys, keys[1:], [None, None])
