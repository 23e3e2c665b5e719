"""What a new role or round forgets, and what late messages must not change."""

import pytest

from etcdpy.raft.messages import (
    CAMPAIGN_EARLY,
    ConfChange,
    ConfChangeType,
    ConfState,
    EntryType,
    Message,
    MessageType,
    Role,
    Snapshot,
)
from tests.raft.lone_follower import ELECTION_TICKS, follower, polling_ticks, responds
from tests.raft.network import Member, answers, log_of, member_with

VOTERS = (1, 2, 3)


def receive(member: Member, kind: str, from_: int, **fields) -> list[Message]:
    fields.setdefault("term", member.node.term)
    member.node.step(Message(MessageType[kind], to=member.id, from_=from_, **fields))
    return answers(member)


def tick(member: Member, count: int = 1) -> list[Message]:
    for _ in range(count):
        member.node.tick()
    return answers(member)


def elect(member: Member) -> Member:
    member.node.campaign()
    answers(member)
    receive(member, "VOTE_RESP", 2)
    assert member.node.role is Role.LEADER
    return member


def leader(*, acknowledged: tuple[int, ...] = (2,), **options) -> Member:
    """Return member 1 as the leader of term 2, with three entries."""
    member = elect(member_with(1, VOTERS, 1, 1, pre_vote=False, **options))
    for id_ in acknowledged:
        receive(member, "APP_RESP", id_, index=3)
    return member


def depose(member: Member) -> None:
    receive(member, "HEARTBEAT", 2, term=member.node.term + 1)


def kinds(messages: list[Message]) -> list[str]:
    return [message.type.name for message in messages]


# ---- elections


def test_pre_votes_of_two_rounds_do_not_add_up() -> None:
    regular, early = member_with(2, (1, 2, 3, 4), 1), follower(2)
    for voter in (3, 4):
        tick(regular, ELECTION_TICKS)
        assert polling_ticks(early, 3)
        for member in (regular, early):
            assert receive(member, "PRE_VOTE_RESP", voter, term=2) == []


@pytest.mark.parametrize(
    "change", [None, "old term", "later term", "withdrawn", "yielded", "refused another"]
)
def test_an_early_pre_vote_counts_only_in_its_own_poll(change: str | None) -> None:
    member = follower()
    tick(member, 2)
    receive(member, "PRE_VOTE_RESP", 2, term=2)
    if change == "withdrawn":
        member.node.report_leader_gone(False)
    elif change in ("yielded", "refused another"):
        assert responds(member, CAMPAIGN_EARLY, index=int(change == "yielded"))
    receive(member, "PRE_VOTE_RESP", 4, term={"old term": 1, "later term": 3}.get(change, 2))
    assert (member.node.role is Role.CANDIDATE) == (change in (None, "refused another"))
    assert not member.node.is_elected_early


def test_a_new_report_starts_the_turns_again() -> None:
    member = follower()
    tick(member)
    member.node.report_leader_gone(False)
    member.node.report_leader_gone(True)
    assert polling_ticks(member, 3) == [2]


def test_only_a_follower_with_a_leader_accepts_a_report_that_it_is_gone() -> None:
    member = member_with(1, VOTERS)
    member.node.report_leader_gone(True)
    assert polling_ticks(member, 3) == []
    tick(member, ELECTION_TICKS)
    for kind in ("PRE_VOTE_RESP", "VOTE_RESP"):
        receive(member, kind, 2, term=1)
    member.node.report_leader_gone(True)
    assert not responds(member, CAMPAIGN_EARLY)


def test_an_early_election_ignores_no_leader_and_corrects_an_old_candidate() -> None:
    member = follower()
    assert kinds(receive(member, "HEARTBEAT", 2, term=3)) == ["HEARTBEAT_RESP"]
    assert responds(member, b"", term=2)


def test_a_rejected_pre_vote_brings_the_newer_term() -> None:
    member = member_with(1, VOTERS, 1)
    tick(member, ELECTION_TICKS)
    receive(member, "PRE_VOTE_RESP", 2, term=5, reject=True)
    assert (member.node.role, member.node.term) == (Role.FOLLOWER, 5)


@pytest.mark.parametrize("kind", ["VOTE", "PRE_VOTE"])
def test_no_vote_is_given_in_a_term_that_has_a_leader(kind: str) -> None:
    assert receive(follower(is_leader_gone=False), kind, 2, index=9, log_term=1)[0].reject


@pytest.mark.parametrize("cause", ["HEARTBEAT", "APP", "SNAP", "VOTE", "APP_RESP", "timeout"])
def test_the_election_timer_starts_again(cause: str) -> None:
    member = member_with(1, VOTERS, term=1)
    tick(member, ELECTION_TICKS - 1)
    if cause == "timeout":
        tick(member)
    else:
        receive(
            member, cause, 2, term=1 + (cause == "APP_RESP"), snapshot=Snapshot(1, 1, ConfState([*VOTERS]))
        )
    assert tick(member, ELECTION_TICKS - 1) == []
    assert kinds(tick(member)) == ["PRE_VOTE"] * 2


@pytest.mark.parametrize("end", [None, "released", "leader"])
def test_a_member_abstains_until_it_is_released_or_has_had_a_leader(end: str | None) -> None:
    member = member_with(1, VOTERS, 1)
    member.node.abstain(True)
    if end == "released":
        member.node.abstain(False)
    elif end == "leader":
        receive(member, "HEARTBEAT", 2)
    assert bool(tick(member, ELECTION_TICKS)) == bool(end)
    assert responds(member, b"") == responds(member, b"", kind=MessageType.VOTE) == bool(end)


def test_a_learner_forgets_its_leader_after_an_election_timeout() -> None:
    member = member_with(4, VOTERS, 1, learners=[4])
    receive(member, "HEARTBEAT", 1)
    for ticks, leader_id in [(ELECTION_TICKS - 1, 1), (1, 0)]:
        tick(member, ticks)
        assert member.node.has_recent_leader == bool(leader_id)
        member.node.forget_silent_leader()
        assert (member.node.leader, member.node.has_ready()) == (leader_id, not leader_id)


@pytest.mark.parametrize(("kind", "term"), [(MessageType.VOTE, 1), (MessageType.APP_RESP, 2)])
def test_a_new_vote_or_term_alone_is_synced(kind: MessageType, term: int) -> None:
    node = member_with(1, VOTERS, term=1).node
    node.step(Message(kind, to=1, from_=2, term=term))
    assert node.has_ready()
    assert node.ready().must_sync


# ---- leaders


@pytest.mark.parametrize("acknowledged", [(), (2,)])
def test_a_read_of_an_earlier_term_is_never_confirmed(acknowledged: tuple[int, ...]) -> None:
    member = leader(acknowledged=acknowledged)
    member.node.read_index(b"old")
    depose(member)
    receive(elect(member), "APP_RESP", 2, index=4)
    member.node.read_index(b"new")
    receive(member, "HEARTBEAT_RESP", 2, context=answers(member)[0].context)
    assert [read.context for read in member.reads] == [b"new"]


def test_a_leader_without_responses_steps_down_one_timeout_after_its_election() -> None:
    member = member_with(1, VOTERS, pre_vote=False)
    tick(member, ELECTION_TICKS + 5)
    receive(member, "VOTE_RESP", 2)
    tick(member, ELECTION_TICKS - 1)
    assert member.node.role is Role.LEADER
    assert (tick(member), member.node.role) == ([], Role.FOLLOWER)


def test_a_new_leader_changes_no_member_before_it_has_applied_its_log() -> None:
    node = leader(acknowledged=()).node
    node.propose_conf_change(ConfChange(ConfChangeType.ADD_NODE, 4))
    assert node.entries(4, 4)[0].type is EntryType.NORMAL


def test_a_transfer_waits_for_the_whole_log_and_is_remembered_for_the_term() -> None:
    member = leader()
    node = member.node
    node.propose([b"a", b"b"])
    answers(member)
    node.transfer_leader(2)
    assert kinds(answers(member)) == ["APP"]
    node.apply_conf_change(ConfChange(ConfChangeType.ADD_LEARNER_NODE, 4))
    for index in (4, 5):
        assert node.is_leader_without_transfer
        assert ("TIMEOUT_NOW" in kinds(receive(member, "APP_RESP", 2, index=index))) == (index == 5)
    assert receive(member, "APP_RESP", 2, index=5) == []
    tick(member, ELECTION_TICKS)
    assert (node.takes_proposals, node.is_leader_without_transfer) == (True, False)
    depose(member)
    assert not node.is_leader_without_transfer
    assert elect(member).node.is_leader_without_transfer


@pytest.mark.parametrize("last", ["follower", "own disk", "smaller quorum"])
def test_all_followers_learn_a_commit_at_once(last: str) -> None:
    member = leader(acknowledged=(2, 3))
    node = member.node
    node.propose([b"a"])
    if last != "own disk":
        answers(member)
    if last == "smaller quorum":
        node.adopt_configuration(ConfState([1], [2, 3]))
    sent = answers(member) if last == "smaller quorum" else receive(member, "APP_RESP", 2, index=4)
    assert [one.to for one in sent if one.commit == 4] == [2, 3]


def test_a_later_configuration_replaces_all_members() -> None:
    node = member_with(4, [1], learners=[4]).node
    node.adopt_configuration(ConfState([4, 5], [3]))
    assert node.conf_state == ConfState([4, 5], [3])


def test_an_old_acknowledgement_does_not_end_a_probe() -> None:
    member = leader()
    member.node.report_unreachable(2)
    for index, state in [(2, "PROBE"), (3, "REPLICATE")]:
        receive(member, "APP_RESP", 2, index=index)
        assert member.node.status().progress_by_id[2].state.name == state


@pytest.mark.parametrize("end", ["snapshot", "removal", "new leader", "caught up"])
def test_a_follower_lags_once_and_only_while_it_needs_compacted_entries(end: str) -> None:
    member = leader(has_compacted_entries=True)
    node = member.node
    node.compact(member.make_snapshot().index)
    for _ in range(2):
        receive(member, "HEARTBEAT_RESP", 3)
    assert node.lagging_followers == [3]
    if end == "snapshot":
        node.send_snapshot(3)
        assert (kinds(answers(member)), node.lagging_followers) == (["SNAP"], [])
        receive(member, "APP_RESP", 3, index=2)
        assert node.status().progress_by_id[3].pending_snapshot == 3
    elif end == "removal":
        node.adopt_configuration(ConfState([1, 2]))
    elif end == "new leader":
        depose(member)
    else:
        receive(member, "APP_RESP", 3, index=3)
    assert node.next_lagging_follower() is None
    assert kinds(answers(member)) == ["APP"] * (end == "caught up")


def test_a_postponed_transfer_ends_with_its_term() -> None:
    member = follower(2, check_quorum=False)
    tick(member)
    for term in (2, 4):
        for kind in ("PRE_VOTE_RESP", "VOTE_RESP"):
            for voter in (3, 4):
                receive(member, kind, voter, term=term)
        assert (member.node.role, member.node.is_elected_early) == (Role.LEADER, term == 2)
        if term == 2:
            member.node.transfer_leader(3)
            receive(member, "HEARTBEAT", 1, term=3)
            tick(member, 2 * ELECTION_TICKS)
    tick(member)
    assert member.node.takes_proposals


def test_an_acknowledgement_fills_the_whole_window() -> None:
    member = leader(message_bytes_max=1, inflight_messages_max=3)
    member.node.propose([b"a"] * 5)
    answers(member)
    assert [one.index for one in receive(member, "APP_RESP", 3, index=3) if one.entries] == [3, 4, 5]


# ---- followers


def test_a_snapshot_replaces_the_log_only_if_it_is_new_and_has_this_member() -> None:
    restored = []
    member = member_with(
        4, VOTERS, 1, 1, learners=[4], trace=lambda _, facts: restored.append(facts.get("restored"))
    )
    node = member.node
    for index, learners, is_restored, commit in [
        (2, [4], False, 2),
        (9, [], False, 2),
        (9, [4], True, 9),
        (5, [4], False, 9),
    ]:
        snapshot = Snapshot(index, 1, ConfState([*VOTERS], learners))
        node.step(Message(MessageType.SNAP, to=4, from_=1, term=1, snapshot=snapshot))
        assert restored[-1] == node.has_unsaved_snapshot == (node.snapshot is snapshot) == is_restored
        assert answers(member)[0].index == commit
    (response,) = receive(member, "APP", 1, index=2, log_term=1, entries=log_of(1, first=3))
    assert (response.index, response.reject) == (9, False)


def test_an_empty_append_that_leaves_entries_uncommitted_is_acknowledged() -> None:
    assert kinds(receive(member_with(2, VOTERS, 1, 1), "APP", 1, index=2, log_term=1, commit=1)) == [
        "APP_RESP"
    ]


def test_entries_may_be_applied_later_and_compacted_one_by_one() -> None:
    member = member_with(1, VOTERS, 1, 1, commit=2)
    node = member.node
    node.advance(node.ready(), applied=0)
    for index in (1, 2):
        assert node.applied == index - 1
        node.applied_to(index)
        assert member.make_snapshot() is member.make_snapshot()
        node.compact(index)
        assert node.first_index == index + 1
