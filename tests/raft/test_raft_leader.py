"""A leader's rounds of heartbeats, and what it forgets between terms."""

import pytest

from etcdpy.raft.messages import MessageType, Role
from etcdpy.raft.tracker import ProgressState
from tests.raft.network import Network, answers


def test_heartbeats_are_sent_once_in_each_interval():
    network = Network((1, 2), heartbeat_ticks=3)
    network.elect(1)
    sent = []
    for _ in range(9):
        network.tick(1)
        sent.append(len(answers(network.members[1])))
    assert sent == [0, 0, 1] * 3


def test_round_is_confirmed_when_a_quorum_has_echoed_it():
    network = Network((1, 2, 3))
    leader = network.elect(1)
    network.tick(1)
    network.settle()
    assert (leader.sent_round, leader.confirmed_round) == (1, 1)
    network.isolate(1)
    network.tick(1)
    network.settle()
    assert (leader.sent_round, leader.confirmed_round) == (2, 1)


def test_single_voter_with_a_learner_answers_a_read_once():
    network = Network((1,), learners=(2,))
    network.elect(1).read_index(b"r")
    network.tick(1)
    network.settle()
    assert [read.context for read in network.members[1].reads] == [b"r"]


def test_leader_of_a_later_term_forgets_what_followers_have_acknowledged():
    """Another leader may have replaced these entries in the meantime."""
    network = Network((1, 2, 3))
    network.elect(1)
    network.propose(1, b"a")
    network[1].transfer_leader(2)
    network.settle()
    network.dropped_types = {MessageType.APP}
    network[2].transfer_leader(1)
    network.settle()
    followers = [network[1].status().progress_by_id[id_] for id_ in (2, 3)]
    assert [(one.match, one.state) for one in followers] == [(0, ProgressState.PROBE)] * 2


def test_a_change_of_role_that_is_not_in_the_table_fails():
    network = Network((1, 2))
    network.elect(1)
    with pytest.raises(AssertionError, match="a LEADER cannot become CANDIDATE"):
        network[1]._core.become_candidate()
    with pytest.raises(AssertionError, match="a FOLLOWER cannot become LEADER"):
        network[2]._core.become_leader()
    assert [(network[id_].role, network[id_].term) for id_ in (1, 2)] == [
        (Role.LEADER, 1),
        (Role.FOLLOWER, 1),
    ]
