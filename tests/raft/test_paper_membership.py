"""Cluster membership: thesis chapter 4, one change at a time.

Each test name is a rule of the paper.
"""

from typing import TYPE_CHECKING, Any

import pytest

from etcdpy.raft import codec
from etcdpy.raft.errors import IllegalConfChange, ProposalDropped
from etcdpy.raft.messages import (
    ConfChange,
    ConfChangeType,
    ConfState,
    Entry,
    EntryType,
    Message,
    MessageType,
    Role,
)
from tests.raft.network import Network, log_of, member_with

if TYPE_CHECKING:
    from etcdpy.raft.raw_node import RawNode

THREE = (1, 2, 3)
ADD, REMOVE, UPDATE, LEARNER = (
    ConfChangeType.ADD_NODE,
    ConfChangeType.REMOVE_NODE,
    ConfChangeType.UPDATE_NODE,
    ConfChangeType.ADD_LEARNER_NODE,
)


def cluster(**options: Any) -> Network:
    network = Network(THREE, **options)
    network.elect(1)
    return network


def change(network: Network, id_: int, what: ConfChange) -> None:
    network[id_].propose_conf_change(what)
    network.settle()


# ---- 4.1: one at a time


def test_a_server_uses_a_new_configuration_when_its_entry_is_applied() -> None:
    network = cluster()
    network[1].propose_conf_change(ConfChange(ADD, 4))
    network.turn(1)
    assert network[1].conf_state.voters == [1, 2, 3]
    network.settle()
    assert [network[id_].conf_state.voters for id_ in THREE] == [[1, 2, 3, 4]] * 3


def test_a_new_member_gets_the_log_from_the_leader_and_then_votes() -> None:
    network = Network(THREE, strangers=(4,))
    network.elect(1)
    network.propose(1, b"x")
    change(network, 1, ConfChange(ADD, 4))
    assert network[4].conf_state.voters == [1, 2, 3, 4]
    network.isolate(3)
    network.propose(1, b"y")  # three of four
    assert network.members[4].applied_data == [b"y"]  # x came with the snapshot
    assert network.members[1].applied_data == [b"x", b"y"]
    network.isolate(2)
    network.propose(1, b"z")  # two of four
    assert network.members[1].applied_data == [b"x", b"y"]


def test_only_one_change_may_be_in_progress() -> None:
    network = cluster()
    network.isolate(1)
    before = network[1].last_index
    network[1].propose_conf_change(ConfChange(ADD, 4))
    network[1].propose_conf_change(ConfChange(ADD, 5))
    network.turn(1)
    types = [entry.type for entry in network.members[1].disk.entries[before:]]
    assert types == [EntryType.CONF_CHANGE, EntryType.NORMAL]
    assert network.members[1].disk.entries[-1].data == b""


def save_without_applying(node: RawNode) -> None:
    while node.has_ready():
        node.advance(node.ready(), applied=node.applied)


def accepts_change(node: RawNode) -> bool:
    node.propose_conf_change(ConfChange(ADD, 9))
    return node.entries(node.last_index, node.last_index)[0].type is EntryType.CONF_CHANGE


@pytest.mark.parametrize("kind", [ADD, REMOVE, UPDATE, LEARNER])
def test_a_committed_change_is_in_progress_until_it_is_applied(kind: ConfChangeType) -> None:
    node = Network((1,), learners=(2,)).elect(1)
    first = Entry(0, 0, EntryType.CONF_CHANGE, codec.encode_conf_change(ConfChange(kind, 2)))
    node.step(Message(MessageType.PROP, from_=2, to=1, entries=[Entry(0, 0), first]))
    index = node.last_index
    save_without_applying(node)
    node.applied_to(index - 1)
    assert node.commit == index
    assert not accepts_change(node)
    assert not accepts_change(node), "a refusal does not end the first change"
    node.applied_to(index)
    assert accepts_change(node)


def test_the_last_uncommitted_entry_of_an_earlier_leader_counts_as_a_change() -> None:
    node = member_with(1, (1,), 1, 1, 1, commit=1).node
    node.campaign()
    save_without_applying(node)
    node.applied_to(2)
    assert not accepts_change(node)
    node.applied_to(3)
    assert accepts_change(node)


@pytest.mark.parametrize("cause", ["timeout", "transfer", "leader gone"])
@pytest.mark.parametrize("index", [1, 2, 3])
def test_no_campaign_begins_while_a_committed_change_is_being_applied(cause: str, index: int) -> None:
    node = member_with(1, THREE, term=1).node
    entries = log_of(1, 1, 1)
    entries[index - 1] = Entry(1, index, EntryType.CONF_CHANGE, codec.encode_conf_change(ConfChange(ADD, 4)))
    node.step(Message(MessageType.APP, from_=2, to=1, term=1, entries=entries, commit=3))
    save_without_applying(node)
    if cause == "transfer":
        node.step(Message(MessageType.TIMEOUT_NOW, from_=2, to=1, term=1))
    for _ in range(30):
        node.report_leader_gone(cause == "leader gone")
        node.tick()
    assert (node.role, node.ready().messages) == (Role.FOLLOWER, [])


@pytest.mark.parametrize("index", [1, 2, 3])
def test_the_commit_of_a_change_is_synced_wherever_it_is_in_the_batch(index: int) -> None:
    node = member_with(1, THREE, term=1).node
    entries = log_of(1, 1, 1)
    entries[index - 1] = Entry(1, index, EntryType.CONF_CHANGE, codec.encode_conf_change(ConfChange(ADD, 4)))
    node.step(Message(MessageType.APP, from_=2, to=1, term=1, entries=entries))
    save_without_applying(node)
    node.step(Message(MessageType.HEARTBEAT, from_=2, to=1, term=1, commit=3))
    assert node.ready().must_sync


def test_the_second_of_two_changes_in_one_proposal_is_refused() -> None:
    network = cluster()
    data = codec.encode_conf_change(ConfChange(ADD, 4))
    entries = [Entry(0, 0, EntryType.CONF_CHANGE, data), Entry(0, 0, EntryType.CONF_CHANGE, data)]
    network[1].step(Message(MessageType.PROP, from_=2, to=1, entries=entries))
    assert [entry.type for entry in network.turn(1).entries] == [EntryType.CONF_CHANGE, EntryType.NORMAL]


def test_a_new_leader_refuses_changes_until_earlier_entries_are_applied() -> None:
    network = cluster()
    network.isolate(1)
    network[2].campaign()
    network[3].forget_leader()
    network[2].forget_leader()
    network.settle()
    assert network[2].role is Role.CANDIDATE or network[2].role is Role.LEADER
    member = member_with(1, (1,), 1, 1, term=1)
    member.node.campaign()
    member.turn()
    member.turn()
    assert member.node.role is Role.LEADER
    member.node.propose_conf_change(ConfChange(ADD, 2))
    assert [entry.type for entry in member.turn().entries] == [EntryType.NORMAL] * 2


def test_the_next_change_may_follow_once_the_last_is_applied() -> None:
    network = Network((1,), strangers=(2, 3))
    network.elect(1)
    change(network, 1, ConfChange(ADD, 2))
    change(network, 1, ConfChange(ADD, 3))
    assert network[3].conf_state.voters == [1, 2, 3]
    change(network, 1, ConfChange(REMOVE, 2))
    assert network[1].conf_state.voters == [1, 3]


def test_a_smaller_configuration_may_commit_waiting_entries() -> None:
    network = Network((1, 2))
    network.elect(1)
    network[1].propose_conf_change(ConfChange(REMOVE, 2))
    network[1].propose([b"x"])
    network.dropped_types = {MessageType.APP_RESP}
    network.settle()
    assert network[1].commit == 1
    network.heal()
    network[1].step(Message(MessageType.APP_RESP, from_=2, to=1, term=1, index=2))
    network.isolate(2)
    network.settle()  # the removal is committed by both, what follows by 1 alone
    assert network.members[1].applied_data == [b"x"]


def test_a_change_of_node_zero_and_an_update_have_no_effect() -> None:
    network = cluster()
    before = network[1].conf_state
    for what in (ConfChange(ADD, 0), ConfChange(REMOVE, 0), ConfChange(UPDATE, 2), ConfChange(REMOVE, 77)):
        change(network, 1, what)
        assert network[1].conf_state == before


def test_a_follower_forwards_a_change() -> None:
    network = cluster()
    change(network, 3, ConfChange(ADD, 4))
    assert network[1].conf_state.voters == [1, 2, 3, 4]


def test_the_last_voter_cannot_be_removed() -> None:
    network = Network((1,))
    network.elect(1)
    change(network, 1, ConfChange(REMOVE, 1))
    assert network[1].conf_state.voters == [1]
    with pytest.raises(IllegalConfChange):
        network[1].apply_conf_change(ConfChange(REMOVE, 1))
    assert network[1].conf_state.voters == [1]


def test_an_impossible_change_is_logged_as_an_entry_without_effect() -> None:
    network = Network((1,))
    network.elect(1)
    network[1].propose_conf_change(ConfChange(REMOVE, 1))
    assert [entry.type for entry in network.turn(1).entries] == [EntryType.NORMAL]


def test_a_malformed_change_of_a_follower_is_dropped_before_anything_changes() -> None:
    network = cluster()
    bad = Entry(0, 0, EntryType.CONF_CHANGE, b"\xff\xff")
    network[1].step(Message(MessageType.PROP, from_=2, to=1, entries=[Entry(0, 0), bad]))
    assert not network[1].has_ready()


# ---- 4.2.1: learners


def test_a_learner_gets_the_log_but_does_not_count() -> None:
    network = Network((1, 2), learners=(3,))
    network.elect(1)
    network.propose(1, b"x")
    assert network.members[3].applied_data == [b"x"]
    network.isolate(2)
    network.propose(1, b"y")
    assert network[3].last_index == network[1].last_index
    assert network.members[1].applied_data == [b"x"]


def test_a_learner_becomes_voter_and_keeps_its_progress() -> None:
    network = Network((1, 2), learners=(3,))
    network.elect(1)
    network.propose(1, b"x")
    match = network[1].status().progress_by_id[3].match
    assert match > 0
    network[1].apply_conf_change(ConfChange(ADD, 3))
    progress = network[1].status().progress_by_id[3]
    assert (progress.match, progress.is_learner) == (match, False)
    assert network[1].conf_state == ConfState([1, 2, 3])


def test_a_voter_becomes_learner_and_no_longer_campaigns() -> None:
    network = cluster()
    change(network, 1, ConfChange(LEARNER, 3))
    assert network[3].conf_state == ConfState([1, 2], [3])
    network[3].campaign()
    assert network[3].role is Role.FOLLOWER
    before = network[1].conf_state
    change(network, 1, ConfChange(LEARNER, 3))
    assert network[1].conf_state == before


def test_a_learner_can_be_removed() -> None:
    network = Network((1, 2), learners=(3,))
    network.elect(1)
    change(network, 1, ConfChange(REMOVE, 3))
    assert network[1].conf_state == ConfState([1, 2])
    assert 3 not in network[1].status().progress_by_id


# ---- 4.2.2, 4.2.3: removing the leader, disruptive servers


def test_a_removed_leader_keeps_leading_but_drops_proposals() -> None:
    network = cluster()
    change(network, 1, ConfChange(REMOVE, 1))
    assert network[1].role is Role.LEADER
    assert network[1].conf_state.voters == [2, 3]
    with pytest.raises(ProposalDropped):
        network[1].propose([b"x"])
    network[2].propose([b"y"])
    network.settle()
    assert network.members[2].applied_data == []


def test_a_removed_leader_does_not_confirm_reads_for_the_one_remaining_voter() -> None:
    network = Network((1, 2))
    network.elect(1)
    change(network, 1, ConfChange(REMOVE, 1))
    network.isolate(1)
    network.elect(2)
    network.propose(2, b"new")
    assert (network[1].role, network[1].conf_state.voters) == (Role.LEADER, [2])
    assert network[1].commit < network[2].commit
    assert network[1].read_index_alone() == 0
    network[1].read_index(b"stale")
    network.settle()
    assert network.members[1].reads == []


def test_entries_proposed_before_its_removal_are_committed_without_the_leader_itself() -> None:
    network = cluster()
    network[1].propose_conf_change(ConfChange(REMOVE, 1))
    network[1].propose([b"x"])
    network.settle()
    assert network.members[2].applied_data == [b"x"]


def test_a_removed_server_cannot_disrupt_the_cluster() -> None:
    network = cluster()
    network.cut((1, 3), (2, 3))
    change(network, 1, ConfChange(REMOVE, 3))
    network.heal()
    for _ in range(50):
        network.tick(3)
        network.settle()
        network.tick(1)
        network.tick(2)
        network.settle()
    assert (network.leaders(), network[1].term) == ([1], 1)


def test_messages_of_a_removed_member_change_nothing() -> None:
    network = cluster()
    change(network, 1, ConfChange(REMOVE, 3))
    before = network[1].status()
    network[1].step(Message(MessageType.APP_RESP, from_=3, to=1, term=9, index=1))
    network[1].step(Message(MessageType.HEARTBEAT_RESP, from_=3, to=1, term=1))
    assert network[1].status() == before


def test_a_leader_demoted_to_learner_leads_until_another_is_elected() -> None:
    network = cluster()
    change(network, 1, ConfChange(LEARNER, 1))
    assert network[1].role is Role.LEADER
    network.propose(1, b"x")
    assert network.members[2].applied_data == [b"x"]


def test_an_uncommitted_change_does_not_prevent_a_campaign_after_a_compaction() -> None:
    network = cluster()
    network.propose(1, b"a", b"b")
    network.members[2].make_snapshot()
    network[2].compact(network[2].applied)
    network.dropped_types = {MessageType.APP_RESP}
    change(network, 1, ConfChange(ADD, 4))
    assert network[2].last_index > network[2].commit
    network[2].campaign()
    assert network[2].role is Role.PRE_CANDIDATE
