"""Which databases a damaged member installs, and when it deletes a file. The clock is simulated."""

from unittest.mock import patch

import pytest

from etcdpy.config.logs.logger import Logger
from etcdpy.raft.messages import Snapshot
from etcdpy.server.repair import repair
from etcdpy.server.repair.file_decisions import LOG_WAIT_S
from tests.server.agreement.comparing_cluster import ComparingCluster
from tests.server.repair.damaged_cluster import (
    NO_ROOM,
    Cluster,
    damage_record,
    halt,
    obstacle,
    refuse_databases,
)
from tests.server.space_cluster import set_free
from tests.server.three_members import disk

pytestmark = [pytest.mark.land, pytest.mark.patches]  # the simulator replaces the disk


class PullingCluster(Cluster):
    """A halted follower has asked the other one for a database. Only the test sends databases.

    Attributes:
        asked: the id of the member that got the latest request.
    """

    def __init__(self):
        super().__init__()
        self.first_leader, self.damaged, self.source = self.roles
        self.repair = self.damaged.runtime.background.repair
        self.database = self.damaged.machine.database
        self.files = self.damaged.machine.received
        self.asked = None
        self.damaged.peers.calls.request_database = self._note_request
        halt(self.damaged)
        self.run_until(lambda: self.asked)
        assert self.asked == self.source.machine.id, "a follower is asked before the leader"

    def _note_request(self, member_id, _index, _failed):
        self.asked = member_id

    @property
    def is_replaced(self):
        return self.damaged.machine.database is not self.database

    def send(self, sender, *, index_error=0, term_error=0):
        """Deliver a member's database. The errors are added to the index and the term that it claims."""
        self.run_until(lambda: sender.machine.database.index == self.first_leader.node.commit)
        index = sender.machine.database.index + index_error
        self.files[index] = sender.machine.database.copy()
        head = Snapshot(index, sender.node.term + term_error, sender.node.conf_state)
        self.repair.receive(head, sender.machine.id)


@pytest.mark.parametrize(
    "error",
    [
        pytest.param({"term_error": -1}, id="earlier term"),
        pytest.param({"term_error": 1}, id="later term"),
        pytest.param({"index_error": 1}, id="beyond the log"),
    ],
)
def test_a_database_that_does_not_match_the_log_is_dropped_for_that_of_another_source(error):
    cluster = PullingCluster()
    cluster.send(cluster.source, **error)
    cluster.run_for(LOG_WAIT_S + 2)
    assert (cluster.is_replaced, cluster.files) == (False, {})
    assert cluster.asked == cluster.first_leader.machine.id
    cluster.send(cluster.first_leader)
    cluster.await_repair()


def test_a_database_that_is_older_than_the_applied_entries_is_dropped_at_once():
    cluster = PullingCluster()
    cluster.send(cluster.source, index_error=-1)
    cluster.run_for(1)
    assert (cluster.is_replaced, cluster.files) == (False, {})


def test_a_database_waits_until_its_last_entry_is_saved():
    cluster = PullingCluster()
    cluster.damaged.machine.speed = disk(5.0)
    cluster.put(cluster.first_leader, b"a", b"2")
    cluster.send(cluster.source)
    cluster.run_for(1)
    assert not cluster.is_replaced
    cluster.damaged.machine.speed = disk(0.0)
    cluster.await_repair()


def test_no_database_is_deleted_or_installed_while_a_raft_snapshot_is_being_saved():
    cluster = PullingCluster()
    with patch.object(type(cluster.damaged.node), "has_unsaved_snapshot", True):
        cluster.send(cluster.first_leader, index_error=1)
        assert cluster.files
        cluster.send(cluster.source)
        cluster.repair.tick(cluster.clock.now)
        assert not cluster.is_replaced
    cluster.await_repair()


def test_a_database_that_was_not_requested_does_not_displace_the_received_one():
    cluster = PullingCluster()
    cluster.send(cluster.source)
    cluster.send(cluster.first_leader)
    cluster.await_repair()


def test_a_database_with_the_index_of_a_refused_one_must_be_sent_again():
    """Files are named by their index, so the second transfer may have kept the refused file."""
    cluster = PullingCluster()
    for sender in (cluster.first_leader, cluster.source):
        cluster.send(sender)
        cluster.run_for(1)
        assert (cluster.is_replaced, cluster.files) == (False, {})
    cluster.send(cluster.source)
    cluster.await_repair()


def test_the_database_of_a_source_is_no_longer_wanted_once_that_reports_damage():
    cluster = PullingCluster()
    ids = [cluster.source.machine.id, cluster.first_leader.machine.id]
    assert list(map(cluster.repair.wants_database_of, ids)) == [True, False]
    cluster.source.peers.calls.request_database = lambda *_: None
    halt(cluster.source)
    cluster.run_for(2)
    assert list(map(cluster.repair.wants_database_of, ids)) == [False, True]


def test_a_full_volume_is_logged_once_and_tried_again_when_over_a_tenth_of_the_file_is_freed():
    cluster = Cluster()
    follower = cluster.roles[1]
    tenth = follower.backend.size_bytes // 10
    set_free(follower, 0)
    with refuse_databases(follower, NO_ROOM) as got, patch.object(Logger, "error") as logged:
        damage_record(follower, b"a")
        for free_bytes, transfers in ((0, 1), (tenth, 1), (tenth + 1, 2)):
            set_free(follower, free_bytes)
            cluster.run_for(3)
            assert got.call_count == transfers
    assert sum("is not being repaired" in call.args[0] for call in logged.call_args_list) == 1


def test_a_member_does_not_halt_for_a_deletion_that_its_system_refuses(monkeypatch):
    monkeypatch.setattr(repair, "PINS_MAPPED_FILES", True)
    cluster = Cluster()
    cluster.run_for(3)
    follower = cluster.roles[1]
    database = follower.machine.database
    set_free(follower, database.live_bytes)
    with refuse_databases(follower, NO_ROOM):
        damage_record(follower, b"a")
        cluster.run_for(5)
    assert "does not fit" in obstacle(follower).text
    assert (follower.member.state.damage.is_halted, follower.machine.database) == (False, database)


def test_a_file_that_is_mostly_free_pages_makes_enough_room_for_its_replacement():
    cluster = Cluster()
    cluster.run_for(3)
    follower = cluster.roles[1]
    database = follower.machine.database
    database.peak_bytes = 10 * database.live_bytes
    set_free(follower, 0)
    with refuse_databases(follower, NO_ROOM, is_refusing=lambda: follower.machine.database is database):
        damage_record(follower, b"a")
        cluster.await_repair()


def test_a_file_that_differs_from_the_peers_is_not_deleted_to_make_room():
    cluster = ComparingCluster()
    wrong = cluster.wrong
    with refuse_databases(wrong, NO_ROOM):
        database = cluster.go_wrong(wrong, "hidden key")
        set_free(wrong, database.live_bytes)
        cluster.run_for(10)
    assert "does not fit" in obstacle(wrong).text
    assert wrong.machine.database is database


def test_the_old_file_is_removed_when_a_flush_waits_for_space():
    cluster = Cluster()
    follower = cluster.roles[1]
    damage_record(follower, b"a")
    cluster.await_repair()
    cluster.run_for(2)
    assert follower.machine.damaged_database is not None
    follower.backend.lack_of_room = NO_ROOM
    cluster.run_for(2)
    assert follower.machine.damaged_database is None
