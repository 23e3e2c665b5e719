"""Differences in accounts and leases stop no quorum, and hide no differing keys. The clock is simulated."""

import json
from functools import partial
from unittest.mock import patch

import pytest

from etcdpy.config.logs.logger import Logger
from etcdpy.foundation.metrics import exposition
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.proto.auth_pb2 import Permission
from etcdpy.server.agreement import comparison
from etcdpy.server.agreement.disagreement import DISAGREEMENT_NAME
from etcdpy.server.interfaces.comparison_messages import Question
from etcdpy.server.interfaces.errors import Outvoted, Undecided
from etcdpy.server.repair.scrubber import Scrubber
from etcdpy.server.report import metrics
from etcdpy.server.startup.bootstrap import layout
from etcdpy.storage import wal
from etcdpy.storage.backend import Bucket
from tests.server.agreement.comparing_cluster import (
    KEY,
    ComparingCluster,
    act_as_etcd,
    damage,
    lose,
    refusal,
    scene_with_accounts,
    store_wrongly,
    tie,
    without_own_comparisons,
)
from tests.simulation import divergence

pytestmark = [pytest.mark.land, pytest.mark.patches]  # the simulator replaces the disk

SHORT_LEASE = ("lease_grant", pb.LeaseGrantRequest(ID=1, TTL=20))
LONG_LEASE = divergence.CHANGES["lost lease"][0]
DELETE_DORA = ("auth_user_delete", pb.AuthUserDeleteRequest(name="dora"))


def tied_scene(change, role=1):
    """Return a scene whose third member is down, and in which one of the others has lost a change."""
    scene = scene_with_accounts()
    scene.wrong, scene.right, scene.down = scene.roles[role], scene.roles[1 - role], scene.roles[2]
    scene.stop(scene.down)
    lose(scene, scene.wrong, *change)
    scene.run_without_outage(lambda: all(map(tie, scene.processes)), *scene.processes)
    return scene


def serve_for(scene, seconds):
    until = scene.clock.now + seconds
    scene.run_without_outage(lambda: scene.clock.now > until, *scene.processes)


def await_tie_about_keys(scene):
    scene.run_until(lambda: [refusal(process) for process in scene.processes] == [Undecided] * 2)


def test_a_tie_about_a_lease_stops_nobody_and_ends_when_the_lease_expires():
    scene = tied_scene(SHORT_LEASE)
    for process in scene.processes:
        families = metrics._damage(process.member, process.runtime.background)
        assert 'etcdpy_db_tie{subject="leases"} 1' in exposition(families)
    both = scene.processes
    scene.run_without_outage(lambda: not any(damage(process).opponents for process in both), *both)
    assert not scene.right.member.state.lessor.lookup(1)
    assert not any(map(tie, scene.processes))


def test_leases_expire_although_the_leader_lacks_one_and_revoking_that_ends_the_tie():
    scene = tied_scene(LONG_LEASE, role=0)
    scene.propose(scene.right, "lease_grant", pb.LeaseGrantRequest(ID=1, TTL=3))
    scene.propose(scene.right, "put", pb.PutRequest(key=b"lock", lease=1))
    scene.run_without_outage(lambda: not scene.right.member.state.store.get(b"lock"), *scene.processes)
    assert all(map(tie, scene.processes))
    assert scene.wrong.member.is_leader, "no member is known to be healthier"
    scene.propose(scene.right, "lease_revoke", pb.LeaseRevokeRequest(ID=LONG_LEASE[1].ID))
    scene.run_without_outage(lambda: not any(map(tie, scene.processes)), *scene.processes)


def test_a_tie_about_accounts_is_logged_once_survives_a_restart_and_is_broken_by_the_third_member():
    with patch.object(Logger, "error") as error:
        scene = tied_scene(DELETE_DORA)
        serve_for(scene, 5)
    logged = [call.kwargs["subject"] for call in error.call_args_list if "still serving" in call.args[0]]
    assert logged == ["users and roles"] * 2
    wrong = scene.restart(scene.wrong)
    assert (tie(wrong), refusal(wrong)) == ("users and roles", None)
    third = scene.start(scene.down)
    scene.run_without_outage(lambda: refusal(wrong) is Outvoted and not tie(scene.right), scene.right, third)


@pytest.mark.parametrize("fault", ["skipped key", "stored wrongly", "before a restart", "key of that lease"])
def test_differing_keys_are_found_during_a_tie_about_a_lease(fault):
    scene = tied_scene(SHORT_LEASE)
    if fault == "stored wrongly":
        store_wrongly(scene, scene.wrong)
    elif fault == "key of that lease":
        scene.propose(scene.right, "put", pb.PutRequest(key=b"lock", lease=1))
    elif fault == "skipped key":
        scene.go_wrong(scene.wrong, fault)
    else:
        with patch.object(comparison.Comparison, "tick"):
            scene.go_wrong(scene.wrong, "skipped key")
            scene.run_for(1)
            scene.restart(scene.wrong)
            scene.right = scene.restart(scene.right)
    await_tie_about_keys(scene)
    scene.run_for(25)
    assert [tie(process) for process in scene.processes] == ["keys"] * 2
    assert scene.right.member.state.lessor.lookup(1), "its owner could not renew it"


def test_keys_come_first_if_a_lease_begins_to_differ_at_the_same_time():
    scene = scene_with_accounts()
    scene.run_for(2)
    scene.stop(scene.first_leader)
    scene.run_until(lambda: scene.leader() is not None)
    with patch.object(comparison.Comparison, "tick"):
        lose(scene, scene.wrong, *LONG_LEASE)
        scene.run_for(0.5)
        scene.go_wrong(scene.wrong, "skipped key")
        scene.run_for(0.5)
    await_tie_about_keys(scene)


def test_members_serve_again_when_only_their_accounts_still_differ():
    scene = tied_scene(DELETE_DORA)
    scene.go_wrong(scene.wrong, "skipped key")
    await_tie_about_keys(scene)
    scene.propose(scene.right, "delete_range", pb.DeleteRangeRequest(key=KEY))
    scene.write(b"later")
    revision = scene.right.member.state.store.revision
    scene.propose(scene.right, "compaction", pb.CompactionRequest(revision=revision))
    scene.run_until(lambda: not any(map(refusal, scene.processes)))
    assert [tie(process) for process in scene.processes] == ["users and roles"] * 2


def restart_with_file_of_previous_release(scene, process):
    path = layout(process.machine.config).snap_dir / DISAGREEMENT_NAME
    fields = json.loads(process.machine.disk.read(path))
    for difference in fields["differences"].values():
        del difference["has_equal_keys"]
    wal.replace_file(process.machine.disk, path, json.dumps(fields).encode())
    return scene.restart(process)


@pytest.mark.parametrize("do_keys_differ", [False, True])
def test_a_tie_that_the_previous_release_has_stored_may_hide_differing_keys(do_keys_differ):
    scene = tied_scene(LONG_LEASE)
    with patch.object(comparison.Comparison, "tick"):
        if do_keys_differ:
            scene.go_wrong(scene.wrong, "skipped key")
        scene.run_for(1)
        for process in list(scene.processes):
            assert refusal(restart_with_file_of_previous_release(scene, process)) is Undecided
    scene.run_for(10)
    expected = ("keys", Undecided) if do_keys_differ else ("leases", None)
    assert [(tie(process), refusal(process)) for process in scene.processes] == [expected] * 2


def test_a_member_of_etcd_that_has_confirmed_both_sides_decides_nothing_about_later_keys():
    scene = scene_with_accounts()
    third, scene.right = scene.right, scene.first_leader
    sides = scene.others(third)
    with act_as_etcd(third), without_own_comparisons(third):
        scene.run_for(2)
        lose(scene, scene.wrong, *DELETE_DORA)
        scene.run_until(
            lambda: all(damage(side).opponents and not damage(side).is_disputed for side in sides)
        )
    scene.stop(third)
    scene.go_wrong(scene.wrong, "skipped key")
    await_tie_about_keys(scene)


def test_a_confirmed_member_keeps_serving_when_the_keys_of_the_outvoted_one_begin_to_differ():
    scene = scene_with_accounts()
    third, scene.right = scene.right, scene.first_leader
    lose(scene, scene.wrong, *LONG_LEASE)
    scene.run_until(lambda: refusal(scene.wrong) is Outvoted and damage(scene.right).opponents)
    scene.run_until(lambda: not damage(scene.right).is_disputed)
    scene.stop(third)
    scene.propose(scene.right, "put", pb.PutRequest(key=b"lock", lease=LONG_LEASE[1].ID))
    scene.run_for(5)
    assert (refusal(scene.right), refusal(scene.wrong)) == (None, Outvoted)


def test_members_agree_after_a_lease_with_keys_has_ended():
    scene = ComparingCluster()
    scene.propose(scene.right, *SHORT_LEASE)
    scene.propose(scene.right, "put", pb.PutRequest(key=b"lock", lease=1))
    scene.propose(scene.right, "lease_revoke", pb.LeaseRevokeRequest(ID=1))
    scene.run_for(1)
    for process in scene.processes:
        trail = process.runtime.background.comparison.trail
        assert trail.mark(trail.applied).leases == 0, "a member that restarts would have no lease"
    scene.restart(scene.wrong)
    scene.run_for(3)
    assert not any(damage(process).opponents for process in scene.processes)


def test_members_agree_if_they_store_equal_rights_in_different_permissions():
    scene = scene_with_accounts()
    wider = pb.AuthRoleGrantPermissionRequest(name="reader", perm=Permission(key=b"a", range_end=b"c"))
    covered = pb.AuthRoleGrantPermissionRequest(name="reader", perm=Permission(key=b"b"))
    scene.propose(scene.right, "auth_role_grant_permission", wider)
    lose(scene, scene.wrong, "auth_role_grant_permission", covered)
    scene.run_for(3)
    assert not any(damage(process).opponents for process in scene.processes)


@pytest.mark.parametrize("is_tied", [False, True])
def test_records_that_a_compaction_of_etcd_has_left_behind_are_no_difference(is_tied):
    scene = tied_scene(LONG_LEASE) if is_tied else ComparingCluster()
    scene.write(KEY)
    scene.propose(scene.right, "delete_range", pb.DeleteRangeRequest(key=KEY))
    scene.write(b"later")
    scene.run_for(1)
    database = scene.wrong.machine.database
    before = {bucket: dict(database.buckets[bucket]) for bucket in (Bucket.KEY, Bucket.SUMS)}
    revision = scene.right.member.state.store.revision
    scene.propose(scene.right, "compaction", pb.CompactionRequest(revision=revision))
    scene.run_for(2)
    database.is_faulty = True
    removed = before[Bucket.KEY].keys() - database.buckets[Bucket.KEY].keys()
    assert len(removed) > 2
    scene.stop(scene.wrong)
    for bucket, rows in before.items():
        database.buckets[bucket].update({record: rows[record] for record in removed})
    with patch.object(Scrubber, "hurry"):  # an import would have indexed the records
        scene.start(scene.wrong)
        serve_for(scene, 5)
    assert {(bool(damage(process).opponents), tie(process)) for process in scene.processes} == {
        (True, "leases") if is_tied else (False, "")
    }


def test_a_member_that_catches_up_on_accounts_and_leases_is_not_taken_for_a_wrong_one():
    scene = scene_with_accounts()
    leader, behind, _ = scene.roles
    scene.is_held = lambda message: message.to == behind.machine.id and message.entries
    with patch.object(Logger, "error") as error:
        for change in (DELETE_DORA, LONG_LEASE, ("put", pb.PutRequest(key=KEY))):
            scene.propose(leader, *change)
            scene.run_for(2)
        scene.is_held = lambda message: False
        scene.await_agreement()
        scene.run_for(2)
    error.assert_not_called()


# Beside the previous release.


def answer_as_previous_release(process):
    """Make a member send a digest of its accounts that no current member has."""
    compare = process.peer_api.compare

    def rewrite(done, status, body):
        fields = json.loads(body)
        digests = fields.pop("rights_and_leases")
        done(status, json.dumps(fields | {"accounts_and_leases": digests and [7, digests[1]]}).encode())

    return patch.object(
        process.peer_api, "compare", lambda asked, done: compare(asked, partial(rewrite, done))
    )


def test_beside_the_previous_release_leases_are_compared_but_not_accounts():
    scene = scene_with_accounts()
    with answer_as_previous_release(scene.first_leader), answer_as_previous_release(scene.right):
        wrong = scene.restart(scene.wrong)
        scene.run_for(3)
        assert not any(damage(process).opponents for process in scene.processes)
        lose(scene, wrong, *LONG_LEASE)
        scene.run_until(lambda: refusal(wrong) is Outvoted)


def test_a_member_with_wrong_accounts_stays_outvoted_during_an_upgrade():
    def read_by_previous_release(process, asker):
        answers = []
        report = asker.runtime.background.comparison.standing.own_report()
        process.peer_api.compare(Question(report), lambda _, body: answers.append(json.loads(body)))
        return answers[0].get("accounts_and_leases")

    scene = scene_with_accounts()
    leader, wrong, right = scene.roles
    lose(scene, wrong, *DELETE_DORA)
    scene.run_until(lambda: refusal(wrong) is Outvoted and damage(right).opponents)
    scene.run_until(lambda: not damage(right).is_disputed)
    assert read_by_previous_release(right, wrong)
    assert not read_by_previous_release(right, leader)
    assert not read_by_previous_release(wrong, right)
    with answer_as_previous_release(leader), answer_as_previous_release(right):
        wrong = restart_with_file_of_previous_release(scene, wrong)
        scene.run_for(5)
        assert refusal(wrong) is Outvoted
