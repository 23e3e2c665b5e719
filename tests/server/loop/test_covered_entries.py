"""Entries that the database already contains, after a restart, a snapshot or a repair, have no effect."""

from unittest.mock import Mock

import pytest

from etcdpy.raft import codec
from etcdpy.raft.messages import ConfChange, ConfChangeType, Entry, EntryType
from etcdpy.server.interfaces.damage import Damage
from etcdpy.server.loop.committed_entries import CommittedEntries
from etcdpy.state.cluster.membership import MemberExists
from etcdpy.state.mvcc.errors import Finding
from etcdpy.storage.backend import BackendError

pytestmark = [pytest.mark.land, pytest.mark.patches]


@pytest.fixture
def member():
    """A member whose database contains the first two entries."""
    member = Mock(applied_index=0, is_stopped=False)
    member.scheduler.rows_max = 100
    member.node.has_unsaved_snapshot = False
    member.state.backend.configure_mock(consistent_index=2, is_cold=False)
    member.state.lessor.is_loading = False
    member.state.applier.touched = 0
    member.state.damage = Damage()
    return member


@pytest.fixture
def committed(member):
    comparison = Mock(trail=Mock(applied=0), begin_epoch=lambda: Mock(applied=0))
    return CommittedEntries(member, Mock(comparison=comparison), Mock(), Mock())


def additions(*indexes):
    """Return entries that each add the member whose ID is their index."""
    changes = {
        index: codec.encode_conf_change(ConfChange(ConfChangeType.ADD_NODE, index)) for index in indexes
    }
    return [Entry(1, index, EntryType.CONF_CHANGE, data) for index, data in changes.items()]


def added_ids(member):
    stored = [call.args[0].node_id for call in member.state.membership.apply.call_args_list]
    in_raft = [call.args[0].node_id for call in member.node.apply_conf_change.call_args_list]
    assert stored == list(filter(None, in_raft))
    return stored


def run_step(member):
    member.scheduler.job.call_args.args[1]()


def test_a_replay_never_moves_the_consistent_index_back(member, committed):
    for index in (1, 2, 3):
        committed.add(additions(index))
    member.state.backend.set_consistent.assert_called_once_with(3, 1)
    assert added_ids(member) == [3]


def test_a_halted_member_adopts_only_the_changes_that_its_database_lacks(member, committed):
    member.state.damage.add(Finding("damage"))
    member.state.damage.halt()
    committed.add([*additions(1, 2, 3), Entry(1, 4)])
    run_step(member)
    assert (added_ids(member), member.applied_index) == ([3], 3)
    member.reads.fail.assert_called_once()
    member.state.backend.set_consistent.assert_not_called()


def test_a_snapshot_ends_the_wait_for_a_flush_of_the_old_database(member, committed):
    committed.awaits_flush = True
    committed.add(additions(1, 2, 3))
    member.applied_index = 5
    committed.skip_to(5)
    committed.add(additions(6))
    assert added_ids(member) == [6]


@pytest.mark.parametrize(
    ("error", "is_replaced", "resumes"),
    [(None, False, True), (BackendError("cannot write"), False, False), (None, True, False)],
)
def test_a_large_entry_is_staged_only_after_a_flush_of_the_current_database(
    member, committed, error, is_replaced, resumes
):
    backend = member.state.backend
    member.state.applier.configure_mock(is_busy=True, needs_flush=True, rows=1, resume=lambda rows: None)
    committed.add([Entry(1, 1), Entry(1, 2), Entry(1, 3, data=b"large")])
    assert committed.awaits_flush
    backend.set_consistent.assert_not_called()
    if is_replaced:
        member.state.backend = Mock()
    backend.flush_before_staging.call_args.args[0](error)
    assert committed.awaits_flush is not resumes


def test_a_repair_continues_after_the_last_entry_of_its_database(member, committed):
    committed.awaits_flush = True
    committed.add(additions(1, 2, 3, 4, 5))
    committed.cover(4)
    member.node.has_unsaved_snapshot = True
    run_step(member)
    assert added_ids(member) == [], "Raft already uses the snapshot's configuration"
    member.node.has_unsaved_snapshot = False
    run_step(member)
    assert added_ids(member) == [5]


def test_the_leases_of_a_snapshot_are_loaded_before_any_entry_is_applied(member, committed):
    member.state.lessor.is_loading = True
    committed.skip_to(0)
    member.scheduler.job().wake.assert_called_once()
    committed.add(additions(1))
    assert added_ids(member) == []


def test_a_stopped_member_applies_nothing(member, committed):
    committed.waiting.extend(additions(1, 2, 3))
    member.is_stopped = True
    run_step(member)
    assert member.applied_index == 0


def test_a_refused_change_does_not_change_the_quorum(member, committed):
    member.state.membership.apply.side_effect = MemberExists
    committed.add(additions(1, 2, 3))
    assert member.node.apply_conf_change.call_args.args[0].node_id == 0
