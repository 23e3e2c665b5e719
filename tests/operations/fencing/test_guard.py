"""What the guard of an old member does when a recovered peer answers it."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from etcdpy.operations.fencing import guard
from etcdpy.operations.fencing.records import History, LogTail, MemberReport, Record
from etcdpy.raft.messages import Message, MessageType
from tests.raft.network import member_with

pytestmark = pytest.mark.land

OLD = History(1, 5)
READ = LogTail(OLD, 1, {2: 102}, 2, {2: 2}, frozenset({1, 2, 3}))
RECORD = Record(50, frozenset({OLD}), (READ,))
RECOVERED = MemberReport(History(2, 6), 9, "new", ("http://new:2380",), has_leader=True, record=RECORD)


@pytest.fixture
def member(tmp_path, monkeypatch):
    """An old member without a leader, all of whose writes the recovery has read."""
    member = Mock(cluster_id=OLD.cluster_id, member_id=1, is_stopped=False, leader_id=0, clock=float)
    member.node = member_with(1, (1, 2, 3), 1, term=1).node
    member.history_id.value = OLD.history_id
    member.config.initial_advertise_peer_urls = ()
    member.metrics.leader_changes = 0
    monkeypatch.setattr(guard, "exchange", AsyncMock(return_value=RECOVERED))
    monkeypatch.setattr(guard, "read_tail", lambda *_: READ)
    monkeypatch.setattr(guard, "layout", lambda _: Mock(wal_dir=tmp_path))
    monkeypatch.setattr(guard.files, "read_set_aside", Mock())
    monkeypatch.setattr(guard, "PAUSE_S", 0)
    monkeypatch.setattr(guard, "SERVING_PAUSE_S", 0)
    return member


def is_fenced(member):
    async def meet():
        guard.Guard(Mock(member=member), Mock(), Mock()).met_recovered(
            "http://new:2380", is_own_cluster=False
        )
        await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})

    asyncio.run(meet())
    return member.fail.called


def test_a_member_that_has_had_no_leader_is_fenced_whatever_its_metrics_say(member):
    member.metrics.leader_changes = 1
    assert is_fenced(member)


def test_a_member_is_not_stopped_if_it_has_lost_its_leader_before_that_was_counted(member):
    member.node.step(Message(MessageType.HEARTBEAT, from_=2, to=1, term=1))
    member.node.forget_leader()
    assert not is_fenced(member)
