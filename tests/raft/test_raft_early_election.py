"""Elections before the election timeout, after a report that the leader is gone."""

import pytest

from etcdpy.raft.early_election import YIELD_TICKS
from etcdpy.raft.messages import CAMPAIGN_EARLY, CAMPAIGN_TRANSFER, Message, MessageType
from tests.raft.lone_follower import ELECTION_TICKS, follower, polling_ticks, responds
from tests.raft.network import Network, answers


def test_only_an_early_request_is_answered_early_and_only_with_the_same_report():
    assert responds(follower(), CAMPAIGN_EARLY)
    assert not responds(follower(), b"")
    assert not responds(follower(is_leader_gone=False), CAMPAIGN_EARLY)
    assert not responds(follower(pre_vote=False), CAMPAIGN_EARLY)


@pytest.mark.parametrize("learners", [[], [5]])
def test_followers_poll_in_the_order_of_their_ids(learners):
    members = [follower(id_, learners=learners) for id_ in (2, 3, 4)]
    assert [polling_ticks(member, 6) for member in members] == [[1, 4], [2, 5], [3, 6]]


def test_follower_does_not_poll_after_the_report_was_withdrawn():
    member = follower()
    member.node.report_leader_gone(False)
    assert polling_ticks(member, 6) == []


def test_message_of_the_leader_withdraws_the_report():
    member = follower()
    member.node.step(Message(MessageType.HEARTBEAT, from_=1, to=3, term=1))
    answers(member)
    assert not responds(member, CAMPAIGN_EARLY)


@pytest.mark.parametrize(("ticks", "expected"), [(ELECTION_TICKS - 1, [1]), (ELECTION_TICKS, [])])
def test_report_after_the_election_timeout_is_ignored(ticks, expected):
    assert polling_ticks(follower(2, ticks=ticks), 1) == expected


@pytest.mark.parametrize(("id_", "expected"), [(3, [5]), (4, [YIELD_TICKS + 1])])
def test_follower_that_has_granted_an_early_pre_vote_lets_that_candidate_finish(id_, expected):
    member = follower(id_)
    assert responds(member, CAMPAIGN_EARLY)
    assert polling_ticks(member, 5) == expected


def test_of_two_polling_followers_with_the_same_log_the_lower_id_wins():
    def polling():
        member = follower()
        assert polling_ticks(member, 2) == [2]
        return member

    assert responds(polling(), CAMPAIGN_EARLY, from_=2)
    assert not responds(polling(), CAMPAIGN_EARLY, from_=4)
    assert responds(polling(), CAMPAIGN_EARLY, from_=4, index=2)
    assert responds(polling(), CAMPAIGN_EARLY, from_=4, kind=MessageType.VOTE)
    assert responds(follower(), CAMPAIGN_EARLY, from_=4)


@pytest.mark.parametrize("term", [2, 3])
def test_failed_early_election_does_not_shorten_the_election_timeout_for_others(term):
    member = follower(ticks=4)
    assert responds(member, CAMPAIGN_EARLY, kind=MessageType.VOTE)
    assert (member.node.term, member.node.leader) == (2, 0)
    for _ in range(ELECTION_TICKS - 4):
        assert not responds(member, b"", kind=MessageType.VOTE, from_=4, term=term)
        member.node.tick()
    assert responds(member, b"", kind=MessageType.VOTE, from_=4, term=term)


def test_false_report_does_not_prevent_a_transfer():
    assert responds(follower(), CAMPAIGN_TRANSFER, kind=MessageType.VOTE)


def test_only_an_early_election_and_a_transfer_can_overlap_with_the_former_leader():
    network = Network((1, 2, 3))
    assert not network.elect(1).is_elected_early
    network[1].transfer_leader(2)
    network.settle()
    assert network[2].is_elected_early
    network.isolate(2)
    for id_ in (1, 3):
        network[id_].report_leader_gone(True)
    network.tick(1)
    network.settle()
    assert network[1].is_elected_early


def network_with_postponed_transfer(to):
    """Return a cluster in which member 2 has won an early election, because member 1 is gone."""
    network = Network((1, 2, 3))
    network.elect(1)
    network.isolate(1)
    for id_ in (2, 3):
        network[id_].report_leader_gone(True)
    network.tick(2)
    network.settle()
    network[2].transfer_leader(to)
    return network


def test_winner_postpones_a_transfer_by_one_election_timeout():
    network = network_with_postponed_transfer(3)
    for _ in range(ELECTION_TICKS):
        network.settle()
        assert network[3].leader == 2
        network.tick(2)
    network.settle()
    assert network[2].leader == 3


def test_postponed_transfer_that_fails_is_not_started_again():
    network = network_with_postponed_transfer(1)
    for _ in range(2 * ELECTION_TICKS):
        network.tick(2)
        network.settle()
    assert (network[2].leader, network[2].takes_proposals) == (2, True)
