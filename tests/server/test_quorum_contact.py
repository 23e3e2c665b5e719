"""A leader confirms renewals only as long as any successor covers them, however few ticks it gets."""

from __future__ import annotations

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.raft.messages import Entry, EntryType, Message, MessageType
from etcdpy.server.apply.requests import wrap_request
from etcdpy.server.quorum_contact import QuorumContact
from tests.raft.network import Network
from tests.server.three_members import LEASE, TICK_S, ThreeMembers

pytestmark = pytest.mark.patches  # the simulator puts its own disk under the member

TTL_S = 5
ELECTION_S = 1.0


def test_contact_is_counted_from_the_sending_of_a_heartbeat():
    network = Network((1, 2, 3))
    contact = QuorumContact(network.elect(1), ELECTION_S, 10)
    assert not contact.is_recent(100.0)
    contact.mark(100.0)
    network.tick(1)
    network.turn(1)
    contact.mark(100.9)  # the responses are slow
    assert not contact.is_recent(100.9)
    network.settle()
    assert contact.is_recent(100.99)
    assert not contact.is_recent(101.0)


def test_a_sole_voter_needs_no_contact():
    network = Network((1,), learners=(2,))
    assert QuorumContact(network.elect(1), ELECTION_S, 10).is_recent(100.0)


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
    leader.member.step(Message(MessageType.PROP, to=leader.node.id, from_=follower.node.id, entries=entries))
    cluster.pass_time(waited_s)  # without ticks
    cluster.run_for(5 * TICK_S)
    assert leader.member.state.store.range(b"k").count == count
