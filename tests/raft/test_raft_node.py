"""The interface of `RawNode`: start, `ready` and `advance`, and which messages it drops."""

from collections.abc import Mapping
from itertools import product

import pytest

from etcdpy.raft.errors import LogDiverged
from etcdpy.raft.log import Log
from etcdpy.raft.messages import (
    LOCAL_TYPES,
    ConfChange,
    ConfChangeType,
    ConfState,
    Entry,
    EntryType,
    HardState,
    Message,
    MessageType,
    ReadState,
    Role,
    Snapshot,
    SoftState,
)
from etcdpy.raft.raw_node import Config, RawNode
from etcdpy.raft.tracker import ProgressState
from tests.raft.network import Network, answers, fixed, log_of, member_with

THREE = (1, 2, 3)


def leader() -> Network:
    network = Network((1,))
    network.elect(1)
    return network


def test_a_new_member_has_nothing_to_do() -> None:
    member = member_with(1, THREE, 1, 1, term=1, vote=2)
    assert not member.node.has_ready()
    ready = member.node.ready()
    assert (ready.soft_state, ready.hard_state, ready.entries, ready.messages, ready.must_sync) == (
        None,
        None,
        [],
        [],
        False,
    )
    member.node.advance(ready)


@pytest.mark.parametrize("term", [1, 2], ids=["its own term", "a later term"])
def test_a_member_remembers_that_it_has_had_a_leader(term) -> None:
    node = member_with(1, THREE, 1, term=1).node
    node.step(Message(MessageType.VOTE, from_=3, to=1, term=1, index=1, log_term=1))
    assert not node.has_had_leader
    node.step(Message(MessageType.HEARTBEAT, from_=2, to=1, term=term))
    node.forget_leader()
    assert (node.leader, node.ready().soft_state, node.has_had_leader) == (0, None, True)


def test_a_leader_has_had_a_leader() -> None:
    member = member_with(1, (1,), 1, term=1)
    member.node.campaign()
    assert not member.node.has_had_leader
    while member.node.has_ready():
        member.node.advance(member.node.ready())
    assert member.node.has_had_leader


def test_a_member_starts_from_its_saved_state() -> None:
    node = member_with(1, THREE, 1, 2, 2, term=3, vote=2, commit=1).node
    assert (node.id, node.term, node.vote, node.commit, node.applied) == (1, 3, 2, 1, 0)
    assert (node.first_index, node.last_index, node.leader, node.role) == (1, 3, 0, Role.FOLLOWER)
    assert [node.term_at(index) for index in range(5)] == [0, 1, 2, 2, None]


def test_a_member_without_a_configuration_does_not_campaign() -> None:
    node = RawNode(Config(id=1, randrange=fixed()))
    for _ in range(50):
        node.tick()
    assert not node.has_ready()
    assert (node.conf_state, node.snapshot.index) == (ConfState(), 0)


@pytest.mark.parametrize(
    ("state", "entries"),
    [
        (HardState(1, 0, 3), log_of(1, 1)),
        (HardState(1, 0, 0), log_of(1, first=2)),
        (HardState(), [Entry(1, 1), Entry(1, 3)]),
    ],
)
def test_a_log_that_contradicts_itself_is_refused(state: HardState, entries: list[Entry]) -> None:
    with pytest.raises(LogDiverged):
        RawNode(Config(id=1, randrange=fixed()), hard_state=state, entries=entries)


def test_a_commit_index_below_the_snapshot_is_raised_to_it() -> None:
    node = RawNode(
        Config(id=1, randrange=fixed()),
        hard_state=HardState(2, 0, 3),
        snapshot=Snapshot(5, 2, ConfState([1])),
    )
    assert (node.commit, node.applied, node.first_index) == (5, 5, 6)


def test_there_is_one_ready_at_a_time() -> None:
    network = leader()
    network[1].propose([b"x"])
    ready = network[1].ready()
    assert not network[1].has_ready()
    with pytest.raises(AssertionError):
        network[1].ready()
    with pytest.raises(AssertionError):
        network[1].advance(type(ready)())
    network[1].advance(ready)
    assert network[1].has_ready()


def test_the_next_ready_has_the_effects_of_calls_before_advance() -> None:
    network = leader()
    node = network[1]
    node.propose([b"a"])
    ready = node.ready()
    node.propose([b"b"])
    node.tick()
    node.read_index(b"r")
    node.advance(ready)
    following = node.ready()
    assert [entry.data for entry in following.entries] == [b"b"]
    assert [entry.data for entry in following.committed_entries] == [b"a"]
    assert following.read_states == [ReadState(1, b"r")]


def test_states_are_returned_only_when_they_change() -> None:
    member = member_with(1, THREE, term=1)
    member.node.step(Message(MessageType.HEARTBEAT, from_=2, to=1, term=1))
    ready = member.turn()
    assert (ready.soft_state, ready.hard_state) == (SoftState(2, Role.FOLLOWER), None)
    member.node.step(Message(MessageType.HEARTBEAT, from_=2, to=1, term=1))
    assert member.turn().soft_state is None
    member.node.step(Message(MessageType.HEARTBEAT, from_=2, to=1, term=2))
    assert member.turn().hard_state == HardState(2, 0, 0)


def test_a_commit_index_alone_need_not_be_synced() -> None:
    network = leader()
    network[1].propose([b"x"])
    assert network.turn(1).must_sync
    ready = network.turn(1)
    assert (ready.hard_state, ready.must_sync) == (HardState(1, 1, 2), False)


def test_a_commit_index_that_covers_a_configuration_change_is_synced() -> None:
    network = leader()
    network[1].propose_conf_change(ConfChange(ConfChangeType.ADD_LEARNER_NODE, 2))
    network.turn(1)
    ready = network.turn(1)
    assert ([entry.type for entry in ready.committed_entries], ready.entries) == ([EntryType.CONF_CHANGE], [])
    assert ready.must_sync
    network[1].propose([b"x"])
    network.turn(1)
    assert not network.turn(1).must_sync


@pytest.mark.parametrize("kind", sorted(LOCAL_TYPES))
def test_local_messages_are_dropped_when_they_come_from_outside(kind: MessageType) -> None:
    member = member_with(1, (1,))
    member.node.step(Message(kind, from_=2, to=1, term=1))
    assert (member.node.has_ready(), member.node.term) == (False, 0)


def test_messages_without_a_sender_or_from_this_member_are_dropped() -> None:
    member = member_with(1, THREE, term=1)
    for sender in (0, 1):
        member.node.step(Message(MessageType.HEARTBEAT, from_=sender, to=1, term=5))
    assert (member.node.term, member.node.leader) == (1, 0)


def test_responses_of_non_members_are_dropped() -> None:
    member = member_with(1, THREE, term=1)
    member.node.step(Message(MessageType.VOTE_RESP, from_=9, to=1, term=5))
    assert member.node.term == 1
    member.node.step(Message(MessageType.HEARTBEAT, from_=9, to=1, term=5))
    assert member.node.leader == 9  # the leader may be a member that is not known here yet


def test_an_own_proposal_that_was_forwarded_back_is_accepted() -> None:
    network = Network(THREE)
    network.elect(1)
    network[1].step(Message(MessageType.PROP, from_=1, to=1, entries=[Entry(0, 0, EntryType.NORMAL, b"x")]))
    network.settle()
    assert network.members[2].applied_data == [b"x"]


def test_only_voter_gets_the_same_read_index_without_a_ready() -> None:
    network = leader()
    network[1].propose([b"x"])
    ready = network[1].ready()
    assert network[1].read_index_alone() == 1
    network[1].read_index(b"r")
    network[1].advance(ready)
    assert network[1].ready().read_states == [ReadState(1, b"r")]


def test_no_read_index_alone_with_other_voters_or_before_the_first_commit_of_the_term():
    three = Network(THREE)
    three.elect(1)
    assert [three[id_].read_index_alone() for id_ in THREE] == [0, 0, 0]
    network = leader()
    network.members[1].restart()
    assert network[1].read_index_alone() == 0
    network[1].campaign()
    while network[1].commit == 1:
        assert network[1].read_index_alone() == 0
        network.turn(1)
    assert network[1].read_index_alone() == 2


@pytest.mark.parametrize(
    ("state", "expected"),
    [
        (ConfState([1]), True),
        (ConfState([1], [2]), True),
        (ConfState([1, 2]), False),
        (ConfState([2]), False),
        (ConfState(), False),
    ],
)
def test_a_member_is_alone_if_it_is_the_only_voter(state: ConfState, expected: bool) -> None:
    assert RawNode(Config(id=1, randrange=fixed()), conf_state=state).is_alone is expected


@pytest.mark.parametrize(
    ("kind", "expected"), [(ConfChangeType.ADD_LEARNER_NODE, 1), (ConfChangeType.ADD_NODE, 0)]
)
def test_read_index_alone_ends_with_a_second_voter(kind, expected):
    node = leader()[1]
    node.apply_conf_change(ConfChange(kind, 2))
    assert node.read_index_alone() == expected


@pytest.mark.parametrize("bytes_max", [0, 39, 40, 41, 79, 80, 1000])
def test_entries_are_read_up_to_a_size_but_at_least_one(bytes_max):
    log = Log(2, 1, [Entry(1, index, data=bytes(32)) for index in range(3, 7)])
    assert log.size_bytes == 4 * 40
    for low, high in product(range(3, 8), range(9)):
        expected = list(range(low, min(high, 6) + 1))[: max(bytes_max // 40, 1)]
        assert [entry.index for entry in log.entries_from(low, high, bytes_max)] == expected


def test_status_shows_progress_on_a_leader_only() -> None:
    network = Network(THREE, learners=(4,))
    network.elect(1)
    status = network[1].status()
    assert (status.role, status.leader, status.conf_state) == (Role.LEADER, 1, ConfState([1, 2, 3], [4]))
    assert sorted(status.progress_by_id) == [1, 2, 3, 4]
    assert status.progress_by_id[4].is_learner
    assert status.progress_by_id[2].state is ProgressState.REPLICATE
    assert network[2].status().progress_by_id == {}


def test_events_are_passed_to_the_trace() -> None:
    events: list[tuple[str, Mapping[str, object]]] = []
    member = member_with(7, (7,), trace=lambda event, facts: events.append((event, facts)))
    events.clear()
    member.node.campaign()
    answers(member)
    assert [event for event, _ in events] == ["became_pre_candidate", "became_candidate", "became_leader"]
    assert events[-1][1] == {"id": 7, "term": 1, "last_index": 1}


@pytest.mark.parametrize(
    "settings",
    [
        {"id": 0},
        {"election_ticks": 1},
        {"heartbeat_ticks": 0},
        {"inflight_messages_max": 0},
        {"message_bytes_max": 0},
    ],
)
def test_invalid_settings_are_refused(settings: dict[str, int]) -> None:
    with pytest.raises(AssertionError):
        Config(**{"id": 1, "randrange": fixed(), **settings})  # type: ignore[arg-type]


def test_entries_in_the_log_have_their_encoded_bytes() -> None:
    network = Network(THREE)
    network.elect(1)
    network[1].propose([b"a", b"b"])
    ready = network[1].ready()
    assert all(entry.encoded for entry in ready.entries)
    for message in ready.messages:
        assert [entry.encoded for entry in message.entries] == [entry.encoded for entry in ready.entries]
    network[1].advance(ready)


def test_entries_without_encoded_bytes_are_encoded_when_they_are_appended() -> None:
    member = member_with(1, THREE)
    member.node.step(Message(MessageType.APP, from_=2, to=1, term=1, entries=log_of(1, 1)))
    assert all(entry.encoded for entry in member.turn().entries)


def test_the_learner_of_a_single_voter_gets_all_entries() -> None:
    network = Network((1,), learners=(2,))
    network.elect(1)
    network.propose(1, b"x")
    assert network.members[2].applied_data == [b"x"]
