"""What the Raft loop decides at a tick, also at the limits of its times."""

from unittest.mock import Mock, patch

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.interfaces.errors import Timeout, TimeoutDueToConnectionLost, TimeoutDueToLeaderFail
from etcdpy.server.loop.lost_proposals import LostProposals
from etcdpy.server.loop.raft_loop import BLOCKED_S
from etcdpy.server.member import member_log
from tests.server.three_members import TICK_S, ThreeMembers, disk, stalled_flush

pytestmark = [pytest.mark.land, pytest.mark.patches]


@pytest.fixture
def cluster():
    return ThreeMembers(election_timeout_ms=1000)


def test_raft_keeps_ticking_until_a_save_is_older_than_a_heartbeat_interval(cluster):
    leader = cluster.elect()
    cluster.run_for(1)
    leader.machine.speed = disk(60)
    with (
        patch.object(leader.member, "clock", return_value=0.0) as clock,
        patch.object(leader.node, "tick") as tick,
    ):
        leader.run_pending(leader.propose, "put", pb.PutRequest(key=b"key"))
        cluster.pass_time(0.001)
        assert leader.member.wakeup.is_saving
        for intervals in (0.5, 1, 1.5):
            clock.return_value = intervals * TICK_S
            leader.raft_loop.tick()
    assert tick.call_count == 2


@pytest.mark.parametrize("is_replica", [False, True])
def test_only_a_read_replica_forgets_a_silent_leader(cluster, is_replica):
    process = cluster.processes[0]
    process.member.is_read_replica = is_replica
    with patch.object(process.node, "forget_silent_leader") as forget:
        process.raft_loop.tick()
    assert forget.called == is_replica


@pytest.mark.parametrize(("delay", "work", "is_logged"), [(1, 1, False), (0, 2, True), (2, 0, True)])
def test_a_late_tick_or_long_work_is_logged(cluster, delay, work, is_logged):
    process = cluster.processes[0]
    process.member.scheduler.note("work", work * BLOCKED_S)
    with patch.object(member_log, "loop_blocked") as log:
        process.raft_loop.check_delay(delay * BLOCKED_S)
    assert log.called == is_logged


def test_the_deadline_of_a_flush_is_set_when_it_begins_to_hold_back_writes(cluster):
    leader = cluster.elect()
    backend = leader.member.state.backend
    with (
        stalled_flush(cluster, leader),
        patch.object(backend, "open_operations", 1 << 30),
        patch("etcdpy.server.loop.raft_loop.extra_flush_s", return_value=0) as extra,
    ):
        cluster.propose(cluster.others(leader)[0], "put", pb.PutRequest(key=b"key"))
        cluster.run_for(1)
    extra.assert_called_once()


@pytest.mark.parametrize(
    ("found_at", "error"),
    [
        (None, Timeout),
        (9, Timeout),
        (10, TimeoutDueToLeaderFail),
        (12, TimeoutDueToLeaderFail),
        (13, Timeout),
    ],
)
def test_a_timeout_is_blamed_on_the_leader_if_another_was_found_soon_after_the_proposal(found_at, error):
    member = Mock(leader_found_at=found_at, clock=lambda: 20)
    member.metrics.proposals_failed = 0
    member.inbox.withdraw.return_value = False
    member.config.election_timeout_ms = 1000
    member.node.leader = 0
    assert type(LostProposals(member, Mock()).timeout_error(Mock(started_at=10, data=b""))) is error


@pytest.mark.parametrize(
    ("since", "error"),
    [
        ([9, None], Timeout),
        ([11, None], TimeoutDueToConnectionLost),
        ([9, None, None], TimeoutDueToConnectionLost),
    ],
)
def test_a_timeout_at_the_leader_is_blamed_on_connections_unless_a_quorum_has_lasted(since, error):
    member = Mock(leader_found_at=None, member_id=1, clock=lambda: 20, node=Mock(leader=1))
    member.metrics.proposals_failed = 0
    member.inbox.withdraw.return_value = False
    member.config.election_timeout_ms = 1000
    member.state.membership.members = [Mock(id=id_) for id_ in range(1, len(since) + 2)]
    lost = LostProposals(member, Mock(active_since=dict(enumerate(since, 2)).get))
    assert type(lost.timeout_error(Mock(started_at=10, data=b""))) is error
