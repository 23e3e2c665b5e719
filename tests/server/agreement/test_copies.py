"""To whom a member sends its database, and what damage it reports to its peers. The clock is simulated."""

import pytest

from etcdpy.server.agreement.copies import Recipient
from etcdpy.server.interfaces.comparison_messages import DataReport, Found
from tests.server.agreement.comparing_cluster import ComparingCluster, damage
from tests.server.repair.damaged_cluster import damage_record, halt

pytestmark = [pytest.mark.land, pytest.mark.patches]  # the simulator replaces the disk


def standing(process):
    return process.runtime.background.comparison.standing


def copy_obstacle(sender, recipient, *, is_repair):
    return sender.runtime.background.copies.obstacle(Recipient(recipient.machine.id, is_repair))


def test_a_member_that_differs_without_a_cause_gets_only_raft_snapshots_and_sends_nothing():
    cluster = ComparingCluster()
    leader, wrong, right = cluster.roles
    cluster.go_wrong(wrong, "skipped key")
    cluster.run_until(lambda: damage(wrong).is_outvoted and not damage(leader).is_disputed)
    assert "found no damage" in copy_obstacle(leader, wrong, is_repair=True)
    assert not copy_obstacle(leader, wrong, is_repair=False)
    assert not copy_obstacle(leader, right, is_repair=True)
    assert "no majority confirms it" in copy_obstacle(wrong, right, is_repair=False)


def test_a_damaged_member_sends_nothing():
    leader, damaged, _ = ComparingCluster().roles
    damage_record(damaged, b"a")
    assert copy_obstacle(damaged, leader, is_repair=False) == "the database is damaged"


def test_a_difference_counts_although_only_the_peer_knows_it():
    leader, first, second = ComparingCluster().roles
    index = leader.member.applied_index
    standing(leader).heard(DataReport(first.machine.id, index, opponents=frozenset({second.machine.id})))
    assert not standing(leader).is_in_doubt
    standing(leader).heard(DataReport(second.machine.id, index, opponents=frozenset({leader.machine.id})))
    assert standing(leader).is_in_doubt
    assert not copy_obstacle(leader, first, is_repair=True)
    assert "found no damage" in copy_obstacle(leader, second, is_repair=True)


def test_a_member_reports_its_worst_damage():
    cluster = ComparingCluster()
    process = cluster.wrong
    assert standing(process).own_report().found is Found.NOTHING
    damage_record(process, b"a")
    assert standing(process).own_report().found is Found.RECORDS
    halt(process)
    assert standing(process).own_report().found is Found.INDEX
    assert standing(cluster.restart(process, is_unreadable=True)).own_report().found is Found.FILE


def test_a_bad_index_still_explains_a_difference_after_the_file_is_lost():
    cluster = ComparingCluster()
    wrong = cluster.wrong
    wrong.peers.calls.request_database = lambda *_: None
    cluster.go_wrong(wrong, "hidden key")
    cluster.run_until(lambda: damage(wrong).is_found and damage(wrong).opponents)
    cluster.run_for(1)
    assert standing(cluster.restart(wrong, is_unreadable=True)).own_report().found is Found.INDEX
