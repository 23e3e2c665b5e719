"""Leaders that are paused while another one is elected, or that fail, with simulated disks and clocks."""

from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.interfaces.errors import LeaderChanged, Stopped, Timeout, TimeoutLeaderTransfer
from etcdpy.server.interfaces.proposals import Result
from etcdpy.server.requests.member_api import MemberApi
from tests.server.three_members import LEASE, TICK_S, ThreeMembers, disk

if TYPE_CHECKING:
    from tests.simulation.machine import Process

pytestmark = [pytest.mark.land, pytest.mark.patches]  # the simulator puts its own disk under the member

TTL_S = 5
FROZEN_S = 6.0


def test_revocations_that_waited_for_a_save_do_not_reach_the_next_leader() -> None:
    cluster = ThreeMembers()
    old = cluster.elect()
    cluster.propose(old, "lease_grant", pb.LeaseGrantRequest(ID=LEASE, TTL=TTL_S))
    cluster.propose(old, "put", pb.PutRequest(key=b"k", value=b"v", lease=LEASE))
    cluster.keep_alive(1.0)

    old.machine.speed = disk(FROZEN_S + 1)
    put = pb.PutRequest(key=b"other")
    old.member.propose("put", put.SerializeToString(), lambda result: None)
    old.run_pending()  # the save begins
    old.machine.speed = disk(0.0)
    cluster.frozen = old
    cluster.keep_alive(FROZEN_S)
    assert cluster.elect() is not old

    # It continues: two ticks, then the messages of its peers, and finally the save ends.
    assert old.member.is_leader
    cluster.tick(old)
    cluster.tick(old)
    cluster.frozen = None
    for message in cluster.unread:
        old.raft_loop.step(message)
    assert not old.member.is_leader
    cluster.keep_alive(2.0)
    for process in cluster.processes:
        assert process.member.state.store.range(b"k").count == 1, process.machine.name


class Forwarding:
    """Records the requests that are forwarded to another leader."""

    def __init__(self) -> None:
        self.renewed: list[int] = []
        self.looked_up: list[int] = []

    def renew_lease(self, lease_id: int, done: object) -> None:
        self.renewed.append(lease_id)

    def lease_time_to_live(self, request: pb.LeaseTimeToLiveRequest, done: object) -> None:
        self.looked_up.append(request.ID)

    def promote(self, member_id: int, token: str, done: object, proposer: object) -> None:
        raise AssertionError("no promotion is expected")


def api_of(process: Process, forwarding: Forwarding) -> MemberApi:
    runtime = process.runtime
    space, hashing = runtime.background.space, runtime.background.hashing
    unused: Any = SimpleNamespace(authenticate=None, hash_password=None)
    return MemberApi(process.member, unused, forwarding, space, runtime.snapshots, hashing, unused)


def pause_leader(cluster: ThreeMembers) -> Process:
    """Grant a lease, pause the leader until it has a successor, and return it."""
    old = cluster.elect()
    cluster.propose(old, "lease_grant", pb.LeaseGrantRequest(ID=LEASE, TTL=TTL_S))
    cluster.frozen = old
    cluster.keep_alive(FROZEN_S)
    cluster.frozen = None
    return old


def test_a_leader_forwards_lease_requests_after_a_pause() -> None:
    cluster = ThreeMembers()
    old = pause_leader(cluster)

    # Requests before and after its first tick.
    forwarding, results = Forwarding(), []
    api = api_of(old, forwarding)
    for _ in range(2):
        assert old.member.is_leader
        assert api.maybe_renew_lease(LEASE) is None
        api.renew_lease(LEASE, results.append)
        api.lease_time_to_live(pb.LeaseTimeToLiveRequest(ID=LEASE), results.append)
        cluster.tick(old)
    cluster.keep_alive(1.0)
    assert (forwarding.renewed, forwarding.looked_up, results) == ([LEASE] * 2, [LEASE] * 2, [])


def test_a_forwarded_renewal_is_not_forwarded_again_after_a_pause() -> None:
    """Its sender has asked the next leader meanwhile. A late copy would lengthen the lease."""
    cluster = ThreeMembers()
    old = pause_leader(cluster)

    answers: list[tuple[int, bytes]] = []
    renewal = pb.LeaseKeepAliveRequest(ID=LEASE).SerializeToString()
    old.peer_api.renew_lease(renewal, lambda status, body: answers.append((status, body)))
    cluster.run_until(lambda: bool(answers))
    assert answers == [(400, b"not a primary lessor")]


def test_a_renewal_that_waits_for_a_revocation_is_forwarded_to_the_next_leader() -> None:
    cluster = ThreeMembers()
    old = cluster.elect()
    cluster.propose(old, "lease_grant", pb.LeaseGrantRequest(ID=LEASE, TTL=TTL_S))
    old.member.propose_as_leader = lambda *arguments: None  # its revocations are never committed
    lease = old.member.state.lessor.lookup(LEASE)
    assert lease is not None
    cluster.run_until(lambda: lease.has_expired)
    forwarding, results = Forwarding(), []
    api_of(old, forwarding).renew_lease(LEASE, results.append)
    assert (forwarding.renewed, results) == ([], [])
    cluster.disconnect(old, *cluster.others(old))
    cluster.run_until(lambda: not old.member.state.lessor.is_primary)
    assert (forwarding.renewed, results) == ([LEASE], [])


def test_a_leader_only_proposal_fails_on_a_follower() -> None:
    cluster = ThreeMembers()
    leader = cluster.elect()
    follower = next(process for process in cluster.processes if process is not leader)
    results: list[Result] = []
    follower.member.propose_as_leader("lease_revoke", pb.LeaseRevokeRequest(ID=LEASE), results.append)
    follower.member.propose_entry(lambda _: b"expiry", results.append, as_leader=True)
    cluster.run_for(TICK_S)
    assert [type(result.error) for result in results] == [LeaderChanged] * 2


@pytest.mark.parametrize("is_replaced", [False, True])
def test_a_renewal_whose_checkpoint_stays_is_not_confirmed(monkeypatch, is_replaced) -> None:
    cluster = ThreeMembers()
    old = cluster.elect()
    cluster.propose(old, "lease_grant", pb.LeaseGrantRequest(ID=LEASE, TTL=60))
    cluster.run_for(TICK_S)
    assert old.member.state.lessor.checkpoints_due(cluster.clock.now + 30)
    forwarding, results, proposed = Forwarding(), [], []
    monkeypatch.setattr(old.member, "propose_as_leader", lambda kind, request, done: proposed.append(done))
    api_of(old, forwarding).renew_lease(LEASE, results.append)
    cluster.run_until(lambda: bool(proposed))
    if is_replaced:
        old.member.transfer_leadership(cluster.others(old)[0].node.id, lambda error: None)
        cluster.run_until(lambda: not old.member.is_leader)
    proposed[0](Result(error=Timeout()))
    errors = [type(result.error) for result in results]
    assert (forwarding.renewed, errors) == (([LEASE], []) if is_replaced else ([], [Timeout]))


def test_after_a_short_pause_renewals_are_read_before_leases_are_revoked() -> None:
    cluster = ThreeMembers()
    leader = cluster.elect()
    cluster.propose(leader, "lease_grant", pb.LeaseGrantRequest(ID=LEASE, TTL=TTL_S))
    cluster.keep_alive(1.0)
    lessor = leader.member.state.lessor
    lease = lessor.lookup(LEASE)
    assert lease is not None
    cluster.run_until(lambda: cluster.clock.now >= lease.expires_at - TICK_S)
    cluster.pass_time(2 * TICK_S)  # no ticks; a renewal arrives that is read after the next tick
    assert lease.expires_at < cluster.clock.now
    cluster.tick(leader)
    assert lessor.renew(LEASE, cluster.clock.now) == lease.ttl
    cluster.keep_alive(2.0)
    assert lessor.lookup(LEASE) is lease


def test_a_lease_without_renewal_is_revoked_soon_after_its_ttl() -> None:
    cluster = ThreeMembers()
    leader = cluster.elect()
    cluster.propose(leader, "lease_grant", pb.LeaseGrantRequest(ID=LEASE, TTL=TTL_S))
    granted_at = cluster.clock.now
    cluster.run_until(lambda: leader.member.state.lessor.lookup(LEASE) is None)
    assert TTL_S - TICK_S < cluster.clock.now - granted_at < TTL_S + 5 * TICK_S


def test_a_leader_that_fails_ends_the_transfer_of_its_leadership() -> None:
    """A server that stops waits for the transfer."""
    cluster = ThreeMembers()
    leader = cluster.elect().member
    target = next(voter for voter in leader.node.conf_state.voters if voter != leader.member_id)
    errors: list[Exception | None] = []
    leader.transfer_leadership(target, errors.append)
    leader.stop()
    leader.transfer_leadership(target, errors.append)
    assert [type(error) for error in errors] == [Stopped, Stopped]


def test_a_transfer_fails_if_another_member_than_its_target_takes_over() -> None:
    cluster = ThreeMembers()
    leader = cluster.elect()
    absent, other = cluster.others(leader)
    cluster.frozen = absent
    results: list[Result] = []
    for target in (absent, other):
        leader.api.move_leader(target.node.id, results.append)
    cluster.run_until(lambda: len(results) == 2)
    assert [type(result.error) for result in results] == [type(None), TimeoutLeaderTransfer]
