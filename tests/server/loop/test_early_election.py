"""Followers that can tell that their leader is gone elect another early. In all other cases they wait."""

from dataclasses import replace
from unittest.mock import Mock

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.raft.messages import CAMPAIGN_EARLY, Message, MessageType
from etcdpy.server.loop.leader_monitor import LeaderMonitor
from tests.server.three_members import LEASE, TICK_S, ThreeMembers
from tests.simulation.network import Cut

pytestmark = [pytest.mark.land, pytest.mark.patches]  # the simulator puts its own disk under the member

ELECTION_S = 1.0


def start(**settings):
    cluster = ThreeMembers(election_timeout_ms=1000, **{"pre_vote": True, **settings})
    leader = cluster.elect()
    cluster.propose(leader, "lease_grant", pb.LeaseGrantRequest(ID=LEASE, TTL=60))
    cluster.run_for(1)
    return cluster, leader, *sorted(cluster.others(leader), key=lambda one: one.member.member_id)


def cut(leader, *followers, is_refusing=True):
    pairs = [(leader.member.member_id, one.member.member_id) for one in followers]
    leader.world.network.cut(
        [*pairs, *(pair[::-1] for pair in pairs)], Cut.REFUSE if is_refusing else Cut.NO_ROUTE
    )


def terms(cluster):
    return {process.node.term for process in cluster.processes}


def test_the_first_follower_is_elected_after_two_heartbeats_and_extends_leases_for_longer():
    cluster, leader, first, second = start()
    term = leader.node.term
    cut(leader, first, second)
    cluster.run_for(1.5 * TICK_S)
    assert terms(cluster) == {term}
    cluster.run_for(1.5 * TICK_S)
    assert (first.member.is_leader, first.node.term) == (True, term + 1)
    left_s = first.member.state.lessor.lookup(LEASE).expires_at - cluster.clock.now
    assert left_s == pytest.approx(60 + 2 * ELECTION_S, abs=2 * TICK_S)


def test_the_winner_of_a_transfer_extends_leases_for_as_long():
    cluster, leader, first, _ = start()  # the former leader may be cut off before it learns of the winner
    leader.member.transfer_leadership(first.member.member_id, lambda error: None)
    lessor = first.member.state.lessor
    cluster.run_until(lambda: lessor.is_primary)
    left_s = lessor.lookup(LEASE).expires_at - cluster.clock.now
    assert left_s == pytest.approx(60 + 2 * ELECTION_S, abs=2 * TICK_S)


def test_the_second_follower_is_elected_if_its_log_is_longer():
    cluster, leader, first, second = start()
    cut(leader, first, is_refusing=False)
    cluster.propose(leader, "put", pb.PutRequest(key=b"k"))
    cut(leader, first, second)
    cluster.run_for(5.5 * TICK_S)
    assert (second.member.is_leader, second.node.term) == (True, leader.node.term + 1)


def test_two_followers_that_poll_at_once_do_not_split_the_vote():
    cluster, leader, first, second = start()
    cut(leader, first, second)
    cluster.pass_time(2 * TICK_S)
    for process in (first, second, second):
        cluster.tick(process)
    cluster.pass_time(TICK_S)
    assert (first.member.is_leader, first.node.term) == (True, leader.node.term + 1)


@pytest.mark.parametrize("case", ["no refusal", "no pre-vote", "leader is heard"])
def test_there_is_no_early_election_unless_all_conditions_hold(case):
    cluster, leader, first, second = start(pre_vote=case != "no pre-vote")
    term = leader.node.term
    if case == "leader is heard":
        pairs = [(one.member.member_id, leader.member.member_id) for one in (first, second)]
        leader.world.network.cut(pairs, Cut.REFUSE)
    else:
        cut(leader, first, second, is_refusing=case != "no refusal")
    cluster.run_for(0.75 * ELECTION_S)
    assert terms(cluster) == {term}


def test_a_leader_is_reported_only_while_it_is_both_silent_and_refusing():
    node, connections, now = Mock(id=1, leader=2, term=1), Mock(), 0.0
    monitor = LeaderMonitor(node, connections, lambda: now, TICK_S)
    now = 10.0
    monitor.received(Message(MessageType.HEARTBEAT, 1, 2, 1))  # the first message of a new leader
    monitor.report()
    assert not node.mock_calls
    now = 11.0
    monitor.received(Message(MessageType.PRE_VOTE, 1, 3, 2, context=CAMPAIGN_EARLY))
    connections.is_gone.return_value = False
    monitor.report()
    assert [bool(one.args[0]) for one in node.report_leader_gone.call_args_list] == [True, False]


def test_one_follower_that_is_refused_changes_nothing():
    cluster, leader, first, _ = start()
    term, changes = leader.node.term, first.member.metrics.leader_changes
    cut(leader, first)
    cluster.run_for(0.75 * ELECTION_S)
    cluster.reconnect()
    cluster.run_for(ELECTION_S)
    assert (terms(cluster), first.member.metrics.leader_changes) == ({term}, changes)


@pytest.mark.parametrize("has_failed", [False, True])
@pytest.mark.parametrize("context", [b"", CAMPAIGN_EARLY])
def test_a_candidate_of_etcd_gets_no_early_vote(context, has_failed):
    cluster, leader, first, second = start()
    cut(leader, first, second)
    cluster.is_held = lambda message: True
    cluster.run_for(3 * TICK_S)
    node = first.node
    request = Message(MessageType.VOTE, node.id, second.node.id, node.term + 1, context=CAMPAIGN_EARLY)
    if has_failed:
        cluster.deliver(request)  # its log is too short, and the member has no leader afterwards
    cluster.deliver(
        replace(request, term=node.term + 1, log_term=node.term, index=node.last_index, context=context)
    )
    assert (node.vote == second.node.id and node.term > leader.node.term) == bool(context)


def test_a_leader_that_was_elected_early_postpones_a_transfer():
    cluster, leader, first, second = start()
    cut(leader, first, second)
    cluster.run_until(lambda: first.member.is_leader)
    elected_at, results = cluster.clock.now, []
    first.member.transfer_leadership(second.member.member_id, results.append)
    cluster.run_until(lambda: second.member.is_leader)
    assert cluster.clock.now - elected_at == pytest.approx(ELECTION_S, abs=1.5 * TICK_S)
    cluster.run_until(lambda: bool(results))
    assert results == [None]


def test_a_renewal_at_the_new_leader_does_not_undo_the_extension():
    cluster, leader, first, second = start()
    cluster.propose(leader, "lease_grant", pb.LeaseGrantRequest(ID=LEASE + 1, TTL=3))
    cut(leader, first, second)
    lessor = first.member.state.lessor
    cluster.run_until(lambda: lessor.is_primary)
    lessor.renew(LEASE + 1, cluster.clock.now)
    cluster.run_for(3 + 1.5 * ELECTION_S)  # the former leader may have confirmed a later renewal
    assert lessor.lookup(LEASE + 1) is not None
    cluster.run_for(ELECTION_S)
    assert lessor.lookup(LEASE + 1) is None
