"""Members compare their data, and a wrong one is neither served nor copied. The clock is simulated."""

from unittest.mock import patch

import pytest

from etcdpy.config.logs.logger import Logger
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.raft.messages import ConfChange, ConfChangeType
from etcdpy.server.agreement import comparison
from etcdpy.server.agreement.disagreement import DISAGREEMENT_NAME
from etcdpy.server.agreement.sum_scans import SumScans
from etcdpy.server.interfaces.errors import Outvoted, Undecided
from etcdpy.server.repair.damage_guard import DamageGuard
from etcdpy.server.repair.obstacles import NO_MAJORITY, NOT_COMPARED, SOURCES_DIFFER, UNDECIDED, UNEXPLAINED
from etcdpy.server.startup.bootstrap import layout
from etcdpy.state.mvcc.records import REVISION_BYTES
from etcdpy.storage import wal
from etcdpy.storage.backend import Bucket
from tests.server.agreement.comparing_cluster import (
    KEY,
    LOST_CHANGES,
    ComparingCluster,
    act_as_etcd,
    damage,
    ids,
    lose,
    refusal,
    scene_with_accounts,
    store_wrongly,
    tie,
    without_own_comparisons,
)
from tests.server.repair.damaged_cluster import (
    damage_record,
    halt,
    lag,
    obstacle,
    records,
    value,
)

pytestmark = [pytest.mark.land, pytest.mark.patches]  # the simulator replaces the disk


@pytest.mark.release
@pytest.mark.parametrize("fault", ["skipped entry", "skipped key"])
def test_a_wrong_member_steps_aside_and_waits_for_a_person(fault):
    scene = ComparingCluster()
    wrong, leader = scene.wrong, scene.first_leader
    database = scene.go_wrong(wrong, fault)
    scene.run_without_outage(lambda: damage(wrong).is_outvoted, leader, scene.right)
    scene.run_for(4)
    assert isinstance(wrong.api.guard.refusal, Outvoted)
    assert damage(wrong).opponents == ids(leader, scene.right)
    assert [(damage(one).opponents, one.api.guard.refusal) for one in (leader, scene.right)] == [
        (ids(wrong), None)
    ] * 2
    scene.run_for(60)
    assert (obstacle(wrong), wrong.machine.database) == (UNEXPLAINED, database)
    assert not leader.member.state.alarms.active


def test_a_member_whose_index_explains_the_difference_is_repaired_and_keeps_its_file():
    scene = ComparingCluster()
    database = scene.go_wrong(scene.wrong, "hidden key")
    scene.run_until(lambda: scene.wrong.machine.database is not database)
    scene.await_agreement()
    assert scene.wrong.machine.differing_databases == [database]
    directory = layout(scene.wrong.machine.config).snap_dir
    assert not any(DISAGREEMENT_NAME in one.machine.disk.list_directory(directory) for one in scene.processes)


def test_a_changed_index_entry_does_not_decide_a_compare():
    scene = ComparingCluster()
    wrong = scene.wrong
    entry = wrong.machine.database.buckets[Bucket.INDEX][KEY]
    revision = wrong.member.state.store.current(KEY).mod_revision
    wrong.backend.damage(Bucket.INDEX, KEY, entry[:7] + bytes([entry[7] ^ 1]) + entry[8:])
    compare = pb.Compare(key=KEY, target=pb.Compare.MOD, mod_revision=revision)
    put = pb.RequestOp(request_put=pb.PutRequest(key=KEY, value=b"2"))
    scene.propose(scene.right, "txn", pb.TxnRequest(compare=[compare], success=[put]))
    scene.await_agreement()
    assert (value(wrong, KEY), wrong.machine.differing_databases) == (b"2", [])


def test_an_outvoted_leader_hands_over():
    scene = ComparingCluster()
    scene.go_wrong(scene.first_leader, "skipped key")
    scene.run_until(lambda: scene.leader() not in (None, scene.first_leader))
    assert damage(scene.first_leader).is_outvoted


@pytest.mark.release
@pytest.mark.parametrize("role", [0, 1, 2])
@pytest.mark.parametrize("then", ["nothing", "many writes", "a compaction"])
def test_a_record_that_changes_before_it_is_stored_is_noticed(role, then, monkeypatch):
    monkeypatch.setattr(comparison, "STORED_REVISIONS_MAX", 3)
    scene = ComparingCluster()
    wrong, scene.right = scene.roles[role], scene.roles[role - 1]
    with patch.object(comparison.Comparison, "tick"):
        store_wrongly(scene, wrong)
        for _ in range(0 if then == "nothing" else 10):
            scene.write(b"later")
        if then == "a compaction":
            revision = scene.right.member.state.store.revision
            scene.propose(scene.right, "compaction", pb.CompactionRequest(revision=revision))
    scene.run_for(5)
    assert damage(wrong).is_outvoted
    scene.disconnect(wrong, *scene.others(wrong))
    assert damage(scene.restart(wrong)).is_outvoted


def flush_by_hand(backend):
    """Make a simulated backend flush only on request. As in a real one, only a flush adds checksums."""
    last = backend.last
    backend.should_flush = lambda now: False
    backend.last = lambda bucket: backend.view().last(bucket) if bucket == Bucket.SUMS else last(bucket)


def test_stored_records_are_compared_although_members_flush_at_different_times():
    scene = ComparingCluster()
    *others, wrong = sorted(scene.processes, key=lambda one: one.machine.id)
    scene.right = others[0]
    for process in scene.processes:
        flush_by_hand(process.backend)
    store_wrongly(scene, wrong)
    for turn in range(6):
        for process in [wrong] if turn % 2 else others:
            process.backend.flush()
        for _ in range(5):
            scene.write(b"later")
            scene.run_for(0.4)
    assert damage(wrong).is_outvoted


def test_stored_records_are_still_compared_after_a_restart():
    scene = ComparingCluster()
    first, *later = sorted(scene.processes, key=lambda one: one.machine.id)
    wrong = scene.restart(later[-1])
    scene.right = first
    scene.run_for(5)
    store_wrongly(scene, wrong)
    scene.run_until(lambda: damage(wrong).is_outvoted)


def test_equal_marks_do_not_confirm_a_member_whose_stored_records_differ(monkeypatch):
    monkeypatch.setattr(comparison, "STORED_REVISIONS_MAX", 0)
    scene = ComparingCluster()
    store_wrongly(scene, scene.wrong)
    scene.run_for(3)
    scene.restart(scene.right)
    scene.run_until(lambda: damage(scene.wrong).is_outvoted)


@pytest.mark.parametrize("is_compacted", [False, True])
def test_a_difference_from_before_a_restart_is_noticed(is_compacted):
    scene = ComparingCluster()
    with patch.object(comparison.Comparison, "tick"):
        scene.go_wrong(scene.wrong, "skipped key")
        if is_compacted:
            scene.write(b"later")
            revision = scene.right.member.state.store.revision
            scene.propose(scene.right, "compaction", pb.CompactionRequest(revision=revision))
        scene.run_for(1)
        wrong = scene.restart(scene.wrong)
    scene.run_until(lambda: damage(wrong).is_outvoted)


def test_an_outvoted_member_stays_aside_after_a_restart_without_its_peers():
    scene = ComparingCluster()
    scene.go_wrong(scene.wrong, "skipped key")
    scene.run_for(4)
    scene.disconnect(scene.wrong, *scene.others(scene.wrong))
    wrong = scene.restart(scene.wrong)
    assert isinstance(wrong.api.guard.refusal, Outvoted)
    scene.run_for(10)
    assert isinstance(wrong.api.guard.refusal, Outvoted)


def test_no_member_serves_if_all_differ():
    scene = ComparingCluster()
    scene.go_wrong(scene.wrong, "skipped key")
    scene.run_until(lambda: damage(scene.wrong).is_outvoted)
    scene.go_wrong(scene.right, "skipped entry", at=scene.first_leader)
    scene.run_for(5)
    assert [(len(damage(one).opponents), refusal(one)) for one in scene.processes] == [(2, Undecided)] * 3


def test_a_disagreement_ends_when_all_records_are_equal_again():
    scene = ComparingCluster()
    scene.go_wrong(scene.wrong, "skipped key")
    scene.run_until(lambda: damage(scene.wrong).is_outvoted)
    scene.propose(scene.right, "delete_range", pb.DeleteRangeRequest(key=KEY))
    scene.write(b"later")
    scene.run_for(20)
    assert damage(scene.wrong).is_outvoted, "equal keys are not enough: the history still differs"
    revision = scene.right.member.state.store.revision
    scene.propose(scene.right, "compaction", pb.CompactionRequest(revision=revision))
    scene.await_agreement()
    assert damage(scene.wrong).is_healthy


def test_moving_the_file_away_gets_an_outvoted_member_the_data_of_the_majority():
    scene = ComparingCluster(snapshot_count=5)
    scene.go_wrong(scene.wrong, "skipped entry")
    scene.run_until(lambda: obstacle(scene.wrong) == UNEXPLAINED)
    assert not damage(scene.move_file_away(scene.wrong)).has_file
    scene.await_agreement()


def test_a_database_that_is_rebuilt_from_the_log_is_not_blamed_for_the_old_difference():
    scene = ComparingCluster()
    scene.go_wrong(scene.wrong, "skipped entry")
    scene.run_until(lambda: obstacle(scene.wrong) == UNEXPLAINED)
    with patch.object(Logger, "error") as error:
        with patch.object(comparison.Comparison, "tick"):
            rebuilt = scene.move_file_away(scene.wrong)
            rebuilt.machine.database.is_faulty = True  # `ComparingCluster` has changed the digest in between
            scene.run_for(5)
            assert (damage(rebuilt).has_file, damage(rebuilt).is_outvoted) == (True, True)
            assert obstacle(rebuilt) == NOT_COMPARED
        scene.await_agreement()
    assert {call.args[0] for call in error.call_args_list} == {"the data differs from that of a peer"}


def test_a_member_without_a_database_waits_for_the_majority_and_not_for_a_decision():
    scene = ComparingCluster(snapshot_count=5)
    scene.go_wrong(scene.wrong, "skipped entry")
    scene.run_until(lambda: obstacle(scene.wrong) == UNEXPLAINED)
    majority = scene.others(scene.wrong)
    for process in majority:
        scene.stop(process)
    empty = scene.move_file_away(scene.wrong)
    scene.run_for(10)
    assert obstacle(empty) == NO_MAJORITY
    for process in majority:
        scene.start(process)
    scene.await_agreement()


def test_a_member_that_still_differs_after_a_restart_waits_for_a_person_again():
    scene = ComparingCluster()
    scene.go_wrong(scene.wrong, "skipped entry")
    scene.run_until(lambda: obstacle(scene.wrong) == UNEXPLAINED)
    wrong = scene.restart(scene.wrong)
    scene.run_for(5)
    assert obstacle(wrong) == UNEXPLAINED


def test_later_damage_does_not_explain_a_difference():
    scene = ComparingCluster(snapshot_count=5)
    database = scene.go_wrong(scene.wrong, "skipped key")
    scene.run_until(lambda: obstacle(scene.wrong) == UNEXPLAINED)
    halt(scene.wrong)
    scene.run_for(20)
    assert (obstacle(scene.wrong), scene.wrong.machine.database) == (UNEXPLAINED, database)
    scene.move_file_away(scene.wrong)
    scene.await_agreement()


def test_a_damaged_checksum_is_repaired():
    scene = ComparingCluster()
    buckets = scene.wrong.machine.database.buckets
    scene.wrong.backend.damage(Bucket.SUMS, buckets[Bucket.INDEX][KEY][:REVISION_BYTES], b"bits")
    wrong = scene.restart(scene.wrong)
    scene.run_until(lambda: damage(wrong).is_found)
    scene.await_agreement()


# With one member down.


@pytest.mark.release
@pytest.mark.parametrize("is_known", [True, False], ids=["known", "found by the source"])
def test_a_member_that_is_right_is_not_repaired_from_a_wrong_one(is_known):
    scene = ComparingCluster()
    leader, wrong, down = scene.roles
    scene.stop(down)
    database = leader.machine.database
    with patch.object(comparison.Comparison, "tick"):
        scene.go_wrong(wrong, "skipped key", at=leader)
        if not is_known:
            damage_record(leader, b"a")
            scene.run_for(5)
    scene.run_for(5)
    if is_known:
        assert [damage(one).opponents for one in (leader, wrong)] == [ids(wrong), ids(leader)]
        with patch.object(DamageGuard, "refusal", None):  # as if the read had begun earlier
            damage_record(leader, b"a")
    scene.run_for(30)
    assert (leader.machine.database, obstacle(leader)) == (database, UNEXPLAINED)
    scene.start(down)
    scene.run_until(lambda: damage(wrong).is_outvoted and damage(leader).is_healthy)
    assert value(leader, KEY) == b"new"


def test_the_member_that_finds_a_cause_is_repaired_without_a_majority():
    scene = ComparingCluster()
    leader, wrong, down = scene.roles
    scene.stop(down)
    database = scene.go_wrong(wrong, "hidden key", at=leader)
    scene.run_until(lambda: wrong.machine.database is not database)
    scene.await_agreement()


@pytest.mark.release
@pytest.mark.parametrize("role", [0, 1], ids=["leader", "follower"])
def test_both_sides_refuse_until_the_third_member_has_voted(role):
    scene = ComparingCluster()
    wrong, right, down = scene.roles[role], scene.roles[1 - role], scene.roles[2]
    scene.propose(right, "lease_grant", pb.LeaseGrantRequest(ID=1, TTL=10))
    scene.stop(down)
    scene.go_wrong(wrong, "skipped key", at=right)
    scene.run_until(lambda: damage(wrong).opponents and damage(right).opponents)
    assert (refusal(wrong), refusal(right)) == (Undecided, Undecided)
    scene.run_for(20)
    assert (obstacle(wrong), obstacle(right)) == (UNDECIDED, UNDECIDED)
    if role:
        wrong = scene.restart(wrong)
    third = scene.start(down)
    scene.run_until(lambda: refusal(wrong) is not Undecided)
    assert refusal(wrong) is Outvoted
    scene.run_until(lambda: not refusal(right) and not refusal(third))
    scene.run_for(5)
    assert right.member.state.lessor.lookup(1), "its owner could not renew it"
    scene.run_until(lambda: not right.member.state.lessor.lookup(1))


def test_a_damaged_checksum_does_not_stop_the_only_intact_member():
    scene = ComparingCluster()
    leader, damaged, down = scene.roles
    scene.stop(down)
    record = damaged.machine.database.buckets[Bucket.INDEX][KEY][:REVISION_BYTES]
    damaged.backend.damage(Bucket.SUMS, record, b"bits")
    damaged = scene.restart(damaged)
    scene.run_until(lambda: damage(damaged).is_found and damage(leader).opponents)
    scene.run_for(5)
    assert refusal(leader) is None


def test_a_person_can_decide_without_a_majority():
    scene = ComparingCluster(snapshot_count=5)
    leader, wrong, down = scene.roles
    scene.stop(down)
    scene.go_wrong(wrong, "skipped key", at=leader)
    scene.run_for(5)
    for process in (leader, wrong):
        wal.remove_file(process.machine.disk, layout(process.machine.config).snap_dir / DISAGREEMENT_NAME)
    scene.restart(leader)
    repaired = scene.move_file_away(wrong)
    scene.await_agreement()
    assert value(repaired, KEY) == b"new"


def test_a_member_without_a_database_says_that_its_sources_differ():
    scene = ComparingCluster()
    scene.stop(scene.right)
    scene.go_wrong(scene.wrong, "skipped entry", at=scene.first_leader)
    scene.run_for(4)
    scene.right.machine.database.is_unreadable = True
    empty = scene.start(scene.right)
    scene.run_for(10)
    assert (obstacle(empty), damage(empty).has_file) == (SOURCES_DIFFER, False)


def test_a_database_is_not_installed_if_its_source_has_found_damage_meanwhile():
    scene = ComparingCluster()
    leader, source, damaged = scene.roles
    database, arrived = damaged.machine.database, []
    with patch.object(damaged.peer_api, "received_snapshot", lambda *arguments: arrived.append(arguments)):
        damage_record(damaged, b"a")
        scene.run_until(lambda: bool(arrived))
    assert arrived[0][0].from_ == source.machine.id
    with patch.object(leader.peer_api, "send_database", return_value=True):
        halt(source)
        scene.run_for(1)
        damaged.run_pending(damaged.peer_api.received_snapshot, *arrived[0])
        scene.run_for(1)
        assert (damaged.machine.database, damaged.machine.received) == (database, {})
    scene.await_agreement()


# Snapshots of Raft.


@pytest.mark.parametrize("fault", ["hidden key", "skipped key"])
def test_a_wrong_leader_compares_before_it_sends_a_snapshot(fault):
    scene = ComparingCluster(snapshot_count=20, max_wals=1)
    leader, right, behind = scene.roles
    lag(scene, behind, 100)
    with patch.object(comparison.Comparison, "tick"):
        scene.go_wrong(leader, fault, at=right)
        scene.reconnect()
        scene.run_until(lambda: bool(damage(leader).opponents))
    if fault == "skipped key":  # nothing shows who is right, so a person decides
        scene.run_for(20)
        assert behind.member.state.store.revision < 100
        leader.run_pending(leader.node.transfer_leader, right.machine.id)
        scene.run_until(lambda: right.member.is_leader)
        remove = ConfChange(ConfChangeType.REMOVE_NODE, leader.machine.id)
        right.run_pending(right.member.propose_conf_change, remove, lambda _: None)
        scene.run_until(lambda: leader.machine.id not in right.member.state.membership)
        scene.stop(leader)
    scene.await_agreement()
    assert records(behind) == records(right)


def test_a_disputed_leader_gets_no_second_vote_from_a_snapshot():
    scene = ComparingCluster(snapshot_count=20, max_wals=1)
    wrong, right, behind = scene.roles
    lag(scene, behind, 100)
    scene.go_wrong(wrong, "skipped key", at=right)
    scene.run_until(lambda: damage(wrong).is_disputed and damage(right).is_disputed)
    scene.disconnect(right, wrong, behind)
    wrong.run_pending(wrong.member.propose_empty)  # the quorum now needs the third member
    scene.run_for(20)
    scene.reconnect()
    scene.run_for(10)
    assert behind.member.state.store.revision < 100
    assert (refusal(wrong), refusal(right)) == (Undecided, Undecided)


def test_a_connected_member_that_cannot_catch_up_is_not_awaited_for_ever():
    scene = ComparingCluster(snapshot_count=20, max_wals=1)
    wrong, right, behind = scene.roles
    lag(scene, behind, 100)
    scene.is_held = lambda message: message.to == behind.machine.id
    scene.go_wrong(wrong, "skipped key", at=right)
    scene.reconnect()
    scene.run_until(lambda: damage(wrong).opponents and damage(right).opponents)
    assert (refusal(wrong), refusal(right)) == (None, None)
    scene.run_for(comparison.VOTE_S_MAX + 3)
    assert (refusal(wrong), refusal(right)) == (Undecided, Undecided)


@pytest.mark.parametrize("fault", ["skipped key", "skipped entry"])
def test_hashes_keep_a_wrong_member_from_being_copied_beside_etcd(fault):
    scene = ComparingCluster(snapshot_count=20, max_wals=1)
    leader, right, behind = scene.roles
    lag(scene, behind, 100)
    with (
        act_as_etcd(right),
        act_as_etcd(behind),
        without_own_comparisons(right),
        without_own_comparisons(behind),
    ):
        scene.go_wrong(leader, fault, at=right)
        scene.run_for(5)
        assert not damage(leader).opponents, "only a snapshot is worth reading all records"
        scene.reconnect()
        scene.run_for(20)
        assert damage(leader).opponents == ids(right)
        assert behind.member.state.store.revision < 100


def test_a_member_of_etcd_decides_between_two_that_differ():
    scene = ComparingCluster()
    with act_as_etcd(scene.right), without_own_comparisons(scene.right):
        scene.go_wrong(scene.wrong, "skipped key")
        scene.run_until(lambda: damage(scene.wrong).is_outvoted)
        assert not damage(scene.first_leader).is_disputed


def test_watchers_end_if_a_database_with_fewer_revisions_replaces_theirs():
    scene = ComparingCluster()
    wrong, errors = scene.wrong, []
    wrong.machine.database.is_faulty = True
    wrong.backend.damage(Bucket.INDEX, KEY, None)

    class Sink:
        deliver = progress = staticmethod(lambda *_: True)
        unreadable = staticmethod(lambda _, error: errors.append(type(error)))

    wrong.member.state.hub.watch(KEY, b"", 0, watch_id=1, sink=Sink())
    create = pb.RequestOp(request_put=pb.PutRequest(key=KEY))
    absent = pb.Compare(key=KEY, target=pb.Compare.CREATE, create_revision=0)
    scene.propose(scene.right, "txn", pb.TxnRequest(compare=[absent], success=[create]))
    scene.run_until(lambda: bool(wrong.machine.differing_databases))
    scene.await_agreement()
    assert errors == [Outvoted]


def test_an_idle_cluster_asks_nothing():
    scene = ComparingCluster()
    scene.run_for(comparison.RARE_INTERVAL_S)
    with patch.object(type(scene.wrong.peers.calls), "compare") as compare:
        scene.run_for(60)
        compare.assert_not_called()
        scene.write(KEY)
        scene.run_for(1)
        compare.assert_called()


@pytest.mark.release
def test_an_idle_cluster_does_not_keep_asking_a_member_without_checksums():
    scene = ComparingCluster()
    is_possible = property(lambda scans: scans._member is not scene.wrong.member)
    with patch.object(SumScans, "is_possible", is_possible):
        scene.restart(scene.right)
        scene.run_for(comparison.RARE_INTERVAL_S + 10)
        with patch.object(type(scene.wrong.peers.calls), "compare") as compare:
            scene.run_for(60)
    compare.assert_not_called()


# Accounts and leases.


@pytest.mark.parametrize(("kind", "change"), LOST_CHANGES, ids=[kind for kind, _ in LOST_CHANGES])
def test_a_member_that_has_lost_a_change_of_accounts_or_leases_is_outvoted(kind, change):
    scene = scene_with_accounts()
    wrong, *others = scene.wrong, scene.first_leader, scene.right
    lose(scene, wrong, kind, change)
    scene.run_without_outage(lambda: refusal(wrong) is Outvoted, *others)
    differences = wrong.runtime.background.comparison.standing.evidence().differences
    subject = "leases" if "lease" in kind else "users and roles"
    assert {difference.subject for difference in differences.values()} == {subject}


def test_equal_keys_do_not_end_a_difference_in_accounts_but_a_new_database_does():
    scene = scene_with_accounts(snapshot_count=5)
    with patch.object(comparison.Comparison, "tick"):
        lose(scene, scene.wrong, "auth_user_delete", pb.AuthUserDeleteRequest(name="dora"))
        scene.run_for(1)
        wrong = scene.restart(scene.wrong)
    scene.run_until(lambda: obstacle(wrong) == UNEXPLAINED)
    scene.run_until(lambda until=scene.clock.now + 10: not refusal(wrong) or scene.clock.now > until)
    assert refusal(wrong) is Outvoted
    repaired = scene.move_file_away(wrong)
    scene.await_agreement()
    assert not repaired.member.state.auth.has_user("dora")


def test_a_member_with_equal_keys_does_not_vote_on_an_entry_that_it_lacks():
    scene = scene_with_accounts()
    leader, wrong, behind = scene.roles
    scene.right = leader
    scene.run_for(2)
    scene.is_held = lambda message: message.to == behind.machine.id and message.entries
    lose(scene, wrong, "auth_user_delete", pb.AuthUserDeleteRequest(name="dora"))
    scene.run_for(1)
    with patch.object(SumScans, "is_possible", False):  # so that HashKV is compared
        scene.restart(behind)
        scene.run_for(comparison.VOTE_S_MAX + 5)
    assert (tie(wrong), tie(leader)) == ("users and roles", "users and roles")
