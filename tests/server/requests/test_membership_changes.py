"""Checks before a membership change is proposed."""

from typing import Any
from unittest.mock import MagicMock, Mock, patch

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.raft.messages import Message, MessageType
from etcdpy.server.interfaces.errors import (
    BadLeaderTransferee,
    LearnerNotReady,
    MemberBadUrls,
    MemberNotEnoughStarted,
    Stopped,
    Timeout,
    Unhealthy,
)
from etcdpy.server.loop.committed_entries import REMOVED_STOP_DELAY_S
from etcdpy.server.requests.membership_changes import CONNECTED_S, Reconfiguration
from etcdpy.state.cluster.member import MemberRecord
from etcdpy.state.cluster.membership import Membership, PeerUrlExists, TooManyLearners
from etcdpy.state.cluster.v2_format import ClusterState
from etcdpy.state.mvcc.errors import Finding
from tests.server.three_members import TICK_S, ThreeMembers

NOW = 100.0
CONNECTED_SINCE = {"up": 1.0, "new": NOW - CONNECTED_S / 2}
LEARNER = 9
ADD = pb.MemberAddRequest(peerURLs=["http://127.0.0.1:1"])
ADD_LEARNER = pb.MemberAddRequest(peerURLs=["http://127.0.0.1:1"], isLearner=True)
PROMOTE = pb.MemberPromoteRequest(ID=LEARNER)


def refusal(
    peers: str, request: Any, *, strict: bool = True, match: int = 90, read_error: Exception | None = None
) -> type | None:
    """Ask leader 1. It has 100 entries, a connected learner, and voters from 2 on in the states `peers`."""
    states = dict(enumerate(peers.split(), 2)) | {LEARNER: "up"}
    records = {
        id_: MemberRecord(id_, name="" if state == "unstarted" else "n", is_learner=id_ == LEARNER)
        for id_, state in ({1: "up"} | states).items()
    }
    member = Mock(member_id=1, clock=lambda: NOW, confirm_read=lambda done: done(read_error))
    member.config.strict_reconfig_check = strict
    member.config.election_ticks = 10
    member.metrics.failed_promotions = {}
    member.node.status().progress_by_id = {1: Mock(match=100), LEARNER: Mock(match=match, silent_ticks=0)}
    member.state.membership = Membership(MagicMock(get=lambda *_: None), learners_max=2)
    member.state.membership.replace(ClusterState(records))
    connections = Mock(active_since=lambda id_: CONNECTED_SINCE.get(states.get(id_)))
    results: list[Any] = []
    Reconfiguration(member, connections, lambda: 0).change(request, results.append)
    assert len(results) + member.propose_conf_change.call_count == 1
    return type(results[0].error) if results else None


@pytest.mark.parametrize(
    ("peers", "change", "error"),
    [
        *(
            (peers, change, error)
            for change in (ADD, ADD_LEARNER)
            for peers, error in [
                ("", None),
                ("down", Unhealthy),
                ("up down", Unhealthy),
                ("up new", Unhealthy),
                ("up up", None),
                ("up up up down", None),
            ]
        ),
        ("up unstarted", ADD, MemberNotEnoughStarted),
        ("up unstarted", ADD_LEARNER, Unhealthy),
        ("", pb.MemberRemoveRequest(ID=1), MemberNotEnoughStarted),
        ("up", pb.MemberRemoveRequest(ID=2), None),
        ("up up", pb.MemberRemoveRequest(ID=1), None),
        ("up down", pb.MemberRemoveRequest(ID=1), Unhealthy),
        ("up down", pb.MemberRemoveRequest(ID=2), Unhealthy),
        ("up down", pb.MemberRemoveRequest(ID=3), None),
        ("up down", pb.MemberRemoveRequest(ID=LEARNER), None),
        ("up up down", pb.MemberRemoveRequest(ID=2), None),
        ("up up down down", pb.MemberRemoveRequest(ID=2), Unhealthy),
        ("up unstarted", pb.MemberRemoveRequest(ID=2), MemberNotEnoughStarted),
        ("up unstarted", PROMOTE, None),
        ("unstarted unstarted", PROMOTE, MemberNotEnoughStarted),
    ],
)
def test_the_strict_check_refuses_changes_that_could_lose_the_quorum(peers, change, error) -> None:
    assert refusal(peers, change) is error
    assert refusal(peers, change, strict=False) is None


def test_some_checks_do_not_depend_on_the_strict_flag() -> None:
    assert refusal("up", PROMOTE, strict=False, match=89) is LearnerNotReady
    assert refusal("up", ADD_LEARNER, strict=False, read_error=Timeout()) is Timeout
    assert refusal("up", pb.MemberUpdateRequest(ID=2, peerURLs=["host"]), strict=False) is MemberBadUrls


@pytest.mark.patches  # the simulator replaces the disk
def test_a_refused_learner_stays_out_of_the_log_also_through_a_lagging_member() -> None:
    cluster = ThreeMembers(strict_reconfig_check=False, max_learners=1)
    leader = cluster.elect()
    lagging = cluster.others(leader)[0]

    def change(process: Any, request: Any) -> Any:
        results: list[Any] = []
        process.api.change_members(request, results.append)
        cluster.is_held = lambda message: process is leader and message.to == lagging.member.member_id
        cluster.run_until(lambda: bool(results))
        return results[0]

    def add(process: Any, host: int) -> Any:
        return change(process, pb.MemberAddRequest(peerURLs=[f"http://10.0.1.{host}:2380"], isLearner=True))

    cluster.run_for(5)  # until the members have published themselves and the version
    added = add(leader, 1).response.member
    cluster.run_for(1)  # the id of a new member depends on the second
    last_index = leader.node.last_index
    assert not lagging.member.state.membership.learners
    assert isinstance(add(lagging, 2).error, TooManyLearners)
    assert isinstance(add(lagging, 1).error, PeerUrlExists)
    assert leader.node.last_index == last_index

    moved: list[Any] = []
    leader.api.move_leader(added.ID, moved.append)
    assert [type(result.error) for result in moved] == [BadLeaderTransferee]
    with patch.object(lagging.peers.calls, "promote") as forward:
        lagging.api.change_members(pb.MemberPromoteRequest(ID=added.ID), moved.append)
    forward.assert_called_once()

    change(leader, pb.MemberRemoveRequest(ID=added.ID))
    assert lagging.member.state.membership.learners
    assert add(lagging, 2).error is None


@pytest.mark.patches
def test_a_learner_is_promoted_only_while_the_leader_receives_its_responses() -> None:
    cluster = ThreeMembers(strict_reconfig_check=False)
    leader = cluster.elect()

    def change(request: Any) -> Any:
        results: list[Any] = []
        leader.api.change_members(request, results.append)
        cluster.run_until(lambda: bool(results))
        return results[0]

    def respond(kind: MessageType) -> None:
        node = leader.node
        cluster.deliver(
            Message(kind, to=leader.member.member_id, from_=learner, term=node.term, index=node.last_index)
        )

    cluster.run_for(5)  # until the members have published themselves and the version
    learner = change(ADD_LEARNER).response.member.ID
    respond(MessageType.APP_RESP)
    cluster.run_for(leader.member.config.election_timeout_ms / 1000 + TICK_S)
    assert leader.node.status().progress_by_id[learner].match == leader.node.last_index
    assert isinstance(change(pb.MemberPromoteRequest(ID=learner)).error, LearnerNotReady)

    respond(MessageType.HEARTBEAT_RESP)  # an idle cluster has no other responses
    cluster.run_for(leader.member.config.election_timeout_ms / 2000)
    assert change(pb.MemberPromoteRequest(ID=learner)).error is None


@pytest.mark.patches
def test_a_removed_member_fails_its_waiting_writes_before_it_stops() -> None:
    cluster = ThreeMembers(strict_reconfig_check=False)
    leader = cluster.elect()
    removed = cluster.others(leader)[0]
    cluster.run_for(5)
    cluster.is_held = lambda message: message.type is MessageType.PROP
    results: list[Any] = []
    removed.member.propose("put", pb.PutRequest(key=b"k").SerializeToString(), results.append)
    leader.api.change_members(pb.MemberRemoveRequest(ID=removed.member.member_id), lambda _: None)
    cluster.run_until(lambda: removed.api.is_removed)
    assert not removed.api.is_healthy_voter
    cluster.run_for(REMOVED_STOP_DELAY_S / 2)
    assert [type(result.error) for result in results] == [Stopped]


@pytest.mark.patches
@pytest.mark.parametrize("is_damaged", [False, True])
def test_a_change_that_arrives_in_a_database_takes_effect(is_damaged: bool) -> None:
    cluster = ThreeMembers(strict_reconfig_check=False, snapshot_count=20, max_wals=1, pre_vote=True)
    leader = cluster.elect()
    follower = cluster.others(leader)[0]
    cluster.run_for(2)
    state, added = follower.member.state, []
    cluster.disconnect(follower, *cluster.others(follower))
    leader.api.change_members(
        pb.MemberAddRequest(peerURLs=["http://10.0.1.1:2380"], isLearner=True), added.append
    )
    if is_damaged:
        follower.member.note_damage(Finding("an index entry is damaged"))
    else:
        for _ in range(25):
            cluster.propose(leader, "put", pb.PutRequest(key=b"key", value=bytes(1000)))
    cluster.run_until(lambda: bool(added))
    follower.member.is_learner = True  # as if the database also contained its promotion
    assert (follower.api.is_capable, follower.api.is_healthy_voter) == (True, False)
    cluster.reconnect()
    with patch.object(follower.peers, "reset_peers", wraps=follower.peers.reset_peers) as reset_peers:
        cluster.run_until(lambda: follower.member.state is not state, checks_each_event=True)
    assert follower.node.conf_state.learners == [added[0].response.member.ID]
    assert (follower.member.is_learner, reset_peers.called) == (False, True)
