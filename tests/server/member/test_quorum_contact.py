"""A leader confirms renewals only as long as any successor covers them, however few ticks it gets."""

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.raft.messages import Entry, EntryType, Message, MessageType
from etcdpy.server.apply.requests import wrap_request
from etcdpy.server.interfaces import renewal_batches
from etcdpy.server.member.quorum_contact import QuorumContact
from tests.raft.network import Network
from tests.server.three_members import LEASE, TICK_S, ThreeMembers
from tests.simulation.network import Cut

pytestmark = [pytest.mark.land, pytest.mark.patches]  # the simulator puts its own disk under the member

TTL_S = 5
ELECTION_S = 1.0


def test_contact_is_counted_from_the_sending_of_a_heartbeat():
    network = Network((1, 2, 3))
    now = 100.0
    contact = QuorumContact(network.elect(1), lambda: now, 10, TICK_S)
    assert not contact.is_recent()
    contact.mark()
    network.tick(1)
    network.turn(1)
    now = 100.9  # the responses are slow
    contact.mark()
    assert not contact.is_recent()
    network.settle()
    now = 100.99
    assert contact.is_recent()
    now = 101.0
    assert not contact.is_recent()


def test_a_sole_voter_needs_no_contact():
    network = Network((1,), learners=(2,))
    assert QuorumContact(network.elect(1), lambda: 100.0, 10, TICK_S).is_recent()


def test_the_time_in_which_the_machine_was_suspended_counts():
    cluster = ThreeMembers(election_timeout_ms=1000)
    leader = cluster.elect()
    cluster.run_for(0.5)
    assert leader.member.is_confirmed_leader
    leader.machine.suspended_s += ELECTION_S
    assert not leader.member.is_confirmed_leader


def test_after_an_offer_of_the_leadership_each_renewal_waits_for_a_quorum():
    """The offer may arrive at any time, and a renewal at a successor of etcd cancels its extension."""
    cluster = ThreeMembers(election_timeout_ms=1000)
    leader = cluster.elect()
    cluster.propose(leader, "lease_grant", pb.LeaseGrantRequest(ID=LEASE, TTL=TTL_S))
    cluster.is_held = lambda message: message.type is MessageType.TIMEOUT_NOW
    leader.member.transfer_leadership(cluster.others(leader)[0].node.id, lambda error: None)
    cluster.run_for(2 * ELECTION_S)
    results = []
    assert leader.api.maybe_renew_lease(LEASE) is None
    leader.api.renew_lease(LEASE, results.append)
    assert results == []
    cluster.run_for(TICK_S)
    assert results[0].response.TTL == TTL_S
    cluster.run_for(TTL_S + 5 * TICK_S)
    assert leader.member.state.lessor.lookup(LEASE) is None


@pytest.mark.parametrize("tick_s", [TICK_S, 1.9 * TICK_S, 8 * TICK_S])
def test_a_leader_that_is_cut_off_renews_for_less_than_an_election_timeout(tick_s):
    cluster = ThreeMembers(election_timeout_ms=1000)
    leader = cluster.elect()
    cluster.propose(leader, "lease_grant", pb.LeaseGrantRequest(ID=LEASE, TTL=TTL_S))
    cluster.keep_alive(0.5)
    cluster.disconnect(leader, *cluster.others(leader))
    cut_at, confirmed_at = cluster.clock.now, []
    while leader.member.is_leader:
        if leader.api.maybe_renew_lease(LEASE):
            confirmed_at.append(cluster.clock.now)
        leader.api.renew_lease(LEASE, lambda result: result.error or confirmed_at.append(cluster.clock.now))
        cluster.tick(leader)
        cluster.pass_time(tick_s)
    assert confirmed_at
    assert max(confirmed_at) < cut_at + ELECTION_S


@pytest.mark.parametrize(("waited_s", "count"), [(0.5 * ELECTION_S, 1), (1.5 * ELECTION_S, 0)])
def test_a_forwarded_write_is_held_for_an_election_timeout_by_the_clock(waited_s, count):
    cluster = ThreeMembers(election_timeout_ms=1000)
    leader = cluster.elect()
    absent, follower = cluster.others(leader)
    cluster.disconnect(absent, leader, follower)
    leader.member.transfer_leadership(absent.member.member_id, lambda error: None)
    for _ in range(9):
        cluster.tick(leader)
        cluster.pass_time(TICK_S / 10)
    put = pb.PutRequest(key=b"k").SerializeToString()
    data = wrap_request("put", put, follower.member.request_ids.next_encoded(), "", 0)
    entries = [Entry(0, 0, EntryType.NORMAL, data)]
    leader.raft_loop.step(
        Message(MessageType.PROP, to=leader.node.id, from_=follower.node.id, entries=entries)
    )
    cluster.pass_time(waited_s)  # without ticks
    cluster.run_for(5 * TICK_S)
    assert leader.member.state.store.range(b"k").count == count


def test_a_former_leader_does_not_deny_a_lease_that_its_successor_has_granted():
    cluster = ThreeMembers(election_timeout_ms=1000, pre_vote=True)
    old = cluster.elect()
    cluster.run_for(1.0)
    pairs = [(old.node.id, other.node.id) for other in cluster.others(old)]
    old.world.network.cut([*pairs, *(pair[::-1] for pair in pairs)], Cut.REFUSE)
    cluster.run_until(lambda: any(one.member.is_leader for one in cluster.others(old)))
    new = next(one for one in cluster.others(old) if one.member.is_leader)
    cluster.propose(new, "lease_grant", pb.LeaseGrantRequest(ID=LEASE, TTL=60))
    assert old.member.is_confirmed_leader

    results, batches = [], []
    old.api.renew_lease(LEASE, results.append)
    old.api.lease_time_to_live(pb.LeaseTimeToLiveRequest(ID=LEASE), results.append)
    old.peer_api.renew_leases(renewal_batches.encode([LEASE]), lambda status, body: batches.append(body))
    assert (results, batches) == ([], [renewal_batches.encode([renewal_batches.MUST_WAIT])])
    cluster.reconnect()
    cluster.run_until(lambda: len(results) == 2)
    assert all(result.response.TTL >= 59 for result in results)
