"""Checks before a membership change is proposed."""

from types import SimpleNamespace
from typing import Any

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.raft.messages import MessageType
from etcdpy.server.base.errors import Stopped, Unhealthy
from etcdpy.server.loop.committed_entries import REMOVED_STOP_DELAY_S
from etcdpy.server.requests.membership_changes import CONNECTED_S, Reconfiguration
from etcdpy.state.cluster.membership import PeerUrlExists, TooManyLearners
from tests.server.three_members import ThreeMembers

NOW = 100.0


class Cluster:
    """Voters of which the first handles the requests. `since` are the start times of its connections."""

    def __init__(self, voters: int, *since: float | None, strict: bool = True) -> None:
        members = [SimpleNamespace(id=number, name="n") for number in range(1, voters + 1)]
        membership = SimpleNamespace(voters=members, can_add_voter=lambda: True, check=lambda _: None)
        self.proposed = 0
        member: Any = SimpleNamespace(
            member_id=1,
            clock=lambda: NOW,
            config=SimpleNamespace(strict_reconfig_check=strict),
            state=SimpleNamespace(membership=membership),
            confirm_read=lambda done: done(None),
            propose_conf_change=self._propose,
        )
        connections: Any = SimpleNamespace(active_since=dict(enumerate(since, 2)).get)
        self.reconfiguration = Reconfiguration(member, connections, lambda: 0)

    def _propose(self, *_: object) -> None:
        self.proposed += 1

    def refuses_to_add(self, *, is_learner: bool) -> bool:
        errors: list[Exception | None] = []
        request = pb.MemberAddRequest(peerURLs=["http://127.0.0.1:1"], isLearner=is_learner)
        self.reconfiguration.change(request, lambda result: errors.append(result.error))
        assert len(errors) + self.proposed == 1
        assert all(isinstance(error, Unhealthy) for error in errors)
        return bool(errors)


@pytest.mark.parametrize("is_learner", [False, True])
def test_no_member_is_added_if_the_quorum_could_be_lost(is_learner: bool) -> None:
    long_ago, just_now = 1.0, NOW - CONNECTED_S / 2
    assert Cluster(3, long_ago, None).refuses_to_add(is_learner=is_learner)
    assert Cluster(3, long_ago, just_now).refuses_to_add(is_learner=is_learner)
    assert not Cluster(3, long_ago, long_ago).refuses_to_add(is_learner=is_learner)
    assert not Cluster(3, long_ago, None, strict=False).refuses_to_add(is_learner=is_learner)
    assert not Cluster(5, long_ago, long_ago, long_ago, None).refuses_to_add(is_learner=is_learner)
    assert Cluster(2, None).refuses_to_add(is_learner=is_learner)
    assert not Cluster(1).refuses_to_add(is_learner=is_learner)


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

    change(leader, pb.MemberRemoveRequest(ID=added.ID))
    assert lagging.member.state.membership.learners
    assert add(lagging, 2).error is None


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
