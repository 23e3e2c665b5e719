"""Linearizable reads (thesis 6.4) and leadership transfer (thesis 3.10)."""

from typing import Any

import pytest

from etcdpy.raft.errors import ProposalDropped
from etcdpy.raft.messages import ConfChange, ConfChangeType, Message, MessageType, ReadState, Role
from tests.raft.network import Network, answers, member_with

THREE = (1, 2, 3)


def cluster(**options: Any) -> Network:
    network = Network(THREE, **options)
    network.elect(1)
    return network


def echo(round_: int, from_: int = 2) -> Message:
    """Return the response to a heartbeat of member 1."""
    return Message(MessageType.HEARTBEAT_RESP, from_=from_, to=1, term=1, context=round_.to_bytes(8, "big"))


# ---- 6.4: read-only queries without a log entry


def test_a_read_has_the_commit_index_at_the_time_of_its_request() -> None:
    network = cluster()
    network.propose(1, b"x")
    commit = network[1].commit
    network[1].read_index(b"r1")
    network.turn(1)
    network[1].propose([b"y"])
    network.settle()
    assert network.members[1].reads == [ReadState(commit, b"r1")]
    assert network[1].commit > commit


def test_the_leader_exchanges_heartbeats_with_a_majority_before_it_responds() -> None:
    network = cluster()
    network.isolate(1)
    network[1].read_index(b"r1")
    network.settle()
    assert network.members[1].reads == []
    network.heal()
    network.isolate(3)
    network.tick(1)  # any later heartbeat confirms it
    network.settle()
    assert network.members[1].reads == [ReadState(1, b"r1")]


def test_an_acknowledgement_of_a_newer_read_confirms_all_older_ones_in_order() -> None:
    network = cluster()
    network.isolate(1)
    for context in (b"r1", b"r2", b"r3"):
        network[1].read_index(context)
    network.settle()
    network.heal()
    network[1].step(echo(2))
    network.turn(1)
    assert [read.context for read in network.members[1].reads] == [b"r1", b"r2"]
    network.tick(1)
    network.settle()
    assert [read.context for read in network.members[1].reads] == [b"r1", b"r2", b"r3"]


@pytest.mark.parametrize("context", [b"", b"r1", b"\x01", (2).to_bytes(8, "big"), (1).to_bytes(9, "big")])
def test_acknowledgements_of_learners_and_of_unknown_contexts_are_ignored(context: bytes) -> None:
    network = Network((1, 2), learners=(3,))
    network.elect(1)
    network.isolate(2)
    network[1].read_index(b"r1")
    network.settle()
    network[1].step(Message(MessageType.HEARTBEAT_RESP, from_=2, to=1, term=1, context=context))
    network.settle()
    assert network.members[1].reads == []
    network[1].step(echo(1))
    network.settle()
    assert network.members[1].reads == [ReadState(1, b"r1")]


def test_a_late_response_does_not_confirm_a_read_behind_a_repeated_request() -> None:
    """Followers of etcd 3.5.1 repeat the context of a request."""
    network = cluster()
    network.isolate(1)
    network[1].read_index(b"repeated")
    network.turn(1)
    network[1].step(echo(1, from_=2))
    network[1].read_index(b"later")
    network[1].read_index(b"repeated")
    network[1].step(echo(1, from_=3))
    network.settle()
    assert network.members[1].reads == [ReadState(1, b"repeated")]


def test_responses_to_different_rounds_confirm_the_earlier_one() -> None:
    network = Network((1, 2, 3, 4, 5))
    network.elect(1)
    network.isolate(1)
    network[1].read_index(b"r1")
    network[1].read_index(b"r2")
    network[1].step(echo(2, from_=2))
    network[1].step(echo(1, from_=2))  # overtaken on its way
    network.settle()
    assert network.members[1].reads == []
    network[1].step(echo(1, from_=3))
    network.settle()
    assert [read.context for read in network.members[1].reads] == [b"r1"]
    network[1].step(echo(2, from_=4))
    network.settle()
    assert [read.context for read in network.members[1].reads] == [b"r1", b"r2"]


@pytest.mark.parametrize("voters", [(1,), THREE])
def test_reads_wait_for_the_first_commit_of_the_term(voters: tuple[int, ...]) -> None:
    network = Network(voters)
    network[1].campaign()
    while network[1].role is not Role.LEADER:
        network.turn_all()
        network.deliver()
    network[1].read_index(b"r1")
    assert network[1].commit == 0
    network.settle()
    assert network.members[1].reads == [ReadState(1, b"r1")]


def test_a_single_voter_confirms_a_read_at_once() -> None:
    network = Network((1,))
    network.elect(1)
    network[1].read_index(b"r1")
    assert network[1].ready().read_states == [ReadState(1, b"r1")]


def test_a_follower_requests_the_index_from_its_leader() -> None:
    network = cluster()
    network.propose(1, b"x")
    network[3].read_index(b"r1")
    network.settle()
    assert network.members[3].reads == [ReadState(2, b"r1")]
    assert network.members[1].reads == []


def test_a_follower_without_a_leader_drops_reads() -> None:
    member = member_with(1, THREE)
    member.node.read_index(b"r1")
    assert not member.node.has_ready()


def test_pending_reads_are_dropped_when_leadership_ends() -> None:
    network = cluster()
    network.isolate(1)
    network[1].read_index(b"r1")
    network.tick(1, 20)
    assert network[1].role is Role.FOLLOWER
    network.settle()
    network.heal()
    for id_ in (2, 3):
        network[id_].forget_leader()
    network.elect(1)
    network.tick(1)
    network.settle()
    assert network.members[1].reads == []


def test_reads_that_wait_for_the_first_commit_are_dropped_with_the_term() -> None:
    network = cluster()
    network.dropped_types = {MessageType.APP}
    network[2].forget_leader()
    network[3].forget_leader()
    network.elect(2)
    network[2].read_index(b"r1")
    network[2].step(Message(MessageType.HEARTBEAT, from_=3, to=2, term=9))
    network.heal()
    for id_ in (1, 2, 3):
        network[id_].forget_leader()
    network.elect(2)
    assert network.members[2].reads == []


def test_a_deposed_leader_cannot_serve_a_stale_read() -> None:
    network = cluster(check_quorum=False)
    network.isolate(1)
    network[2].campaign()
    network.settle()
    network.propose(2, b"new")
    network[1].read_index(b"r1")
    network.settle()
    network.heal()
    network.tick(1)
    network.settle()
    assert network[1].role is Role.FOLLOWER
    assert network.members[1].reads == []


# ---- 3.10: leadership transfer


def test_leadership_is_transferred_at_once_to_an_up_to_date_member() -> None:
    network = cluster()
    network[1].transfer_leader(2)
    assert [(m.type, m.to) for m in network.turn(1).messages] == [(MessageType.TIMEOUT_NOW, 2)]
    network[2].step(Message(MessageType.TIMEOUT_NOW, from_=1, to=2, term=1))
    network.settle()
    assert network.leaders() == [2]
    assert network[2].term == 2


def test_the_transferee_campaigns_without_a_pre_vote_and_past_the_leader_lease() -> None:
    network = cluster()
    network[2].step(Message(MessageType.TIMEOUT_NOW, from_=1, to=2, term=1))
    assert {(m.type, m.context) for m in network.turn(2).messages} == {
        (MessageType.VOTE, b"CampaignTransfer")
    }


def test_the_leader_first_completes_the_log_of_the_transferee() -> None:
    network = cluster()
    network.isolate(3)
    network.propose(1, b"x")
    network.heal()
    network[1].transfer_leader(3)
    assert MessageType.TIMEOUT_NOW not in {m.type for m in network.turn(1).messages}
    network.tick(1)
    network.settle()
    assert network.leaders() == [3]
    assert network.members[3].applied_data == [b"x"]


def test_the_prior_leader_stops_accepting_proposals_until_the_transfer_ends() -> None:
    network = cluster()
    network.isolate(3)
    network[1].transfer_leader(3)
    assert network[1].status().transferee == 3
    with pytest.raises(ProposalDropped):
        network[1].propose([b"x"])
    network[1].step(Message(MessageType.PROP, from_=2, to=1, entries=[]))


def test_a_transfer_is_aborted_after_an_election_timeout() -> None:
    network = cluster()
    network.isolate(3)
    network[1].transfer_leader(3)
    for _ in range(10):
        network.tick(1)
        network.settle()
    assert (network[1].role, network[1].status().transferee) == (Role.LEADER, 0)
    network.propose(1, b"x")
    assert network.members[2].applied_data == [b"x"]


def test_transfers_do_not_keep_a_leader_without_a_quorum_in_office() -> None:
    network = cluster()
    network.isolate(1)
    for tick in range(20):
        network[1].transfer_leader(2 + tick % 2)
        network.tick(1)
        network.settle()
    assert network[1].role is not Role.LEADER


def test_a_transfer_gets_a_whole_election_timeout() -> None:
    network = cluster()
    network.isolate(3)
    network.tick(1, 5)
    network[1].transfer_leader(3)
    for _ in range(9):
        network.tick(1)
        network.settle()
    assert network[1].status().transferee == 3


def test_a_leader_that_loses_its_term_forgets_the_transfer() -> None:
    network = cluster()
    network.isolate(3)
    network[1].transfer_leader(3)
    network[1].step(Message(MessageType.HEARTBEAT, from_=2, to=1, term=9))
    assert network[1].status().transferee == 0


def test_a_second_transfer_replaces_the_first_and_repeating_one_changes_nothing() -> None:
    network = cluster()
    network.isolate(3)
    network[1].transfer_leader(3)
    network.turn(1)
    network[1].transfer_leader(3)
    assert not network[1].has_ready()
    network[1].transfer_leader(2)
    network.settle()
    assert network.leaders() == [2]


@pytest.mark.parametrize("to", [1, 4, 77])
def test_leadership_is_not_transferred_to_the_leader_itself_learners_or_non_members(to: int) -> None:
    network = Network(THREE, learners=(4,))
    network.elect(1)
    network[1].transfer_leader(to)
    assert not network[1].has_ready()
    network.propose(1, b"x")


def test_a_follower_forwards_a_transfer_request() -> None:
    network = cluster()
    network[2].transfer_leader(3)
    network.settle()
    assert network.leaders() == [3]
    member = member_with(1, THREE)
    member.node.transfer_leader(2)
    assert answers(member) == []


def test_a_transfer_to_a_member_that_is_removed_is_aborted() -> None:
    network = cluster()
    network.isolate(3)
    network[1].propose_conf_change(ConfChange(ConfChangeType.REMOVE_NODE, 3))
    network[1].transfer_leader(3)
    network.settle()
    assert network[1].status().transferee == 0


def test_a_removed_or_learning_member_ignores_timeout_now() -> None:
    member = member_with(4, THREE, term=1, learners=(4,))
    member.node.step(Message(MessageType.TIMEOUT_NOW, from_=1, to=4, term=1))
    assert (member.node.role, member.node.term) == (Role.FOLLOWER, 1)


def test_a_candidate_ignores_timeout_now() -> None:
    member = member_with(1, THREE, pre_vote=False)
    member.node.campaign()
    member.node.step(Message(MessageType.TIMEOUT_NOW, from_=2, to=1, term=1))
    assert (member.node.role, member.node.term) == (Role.CANDIDATE, 1)
