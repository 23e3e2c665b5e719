"""Real old members return after a recovery has replaced their cluster."""

import re
import shlex
import shutil

import pytest

from etcdpy.commands.utl.main import main as etcdpyutl
from etcdpy.operations.fencing.files import read_notes
from etcdpy.operations.recover import scope
from tests.operations.fencing.hosts import (
    NO_BOOTSTRAP,
    PATIENT,
    REPLACED,
    REPORTED,
    SPLIT_BRAIN,
    UNFENCED,
    Site,
    wait_for_archive,
    with_archive,
)
from tests.support.scrape import fetch
from tests.support.waiting import eventually

pytestmark = pytest.mark.land


def recover_and_serve(site, member, *sources):
    site.kill_all()
    site.recover(member, *sources)
    site.serve(member)


def miss_writes_and_recover(site, count):
    """Recover the first member, which lacks the last writes of the others."""
    recovered, ahead, third = site.members
    site.stop_member(recovered)
    site.write(ahead, "unread", count)
    assert site.count(third, "unread") == count
    recover_and_serve(site, recovered)


def go_back(site, *members):
    (flag,) = {flag for member in members for flag in re.findall(r"--go-back=\w+", site.log(member))}
    for member in members:
        site.utl(member, "--in-place", flag)


@pytest.mark.parametrize(
    "site", [pytest.param(False, marks=pytest.mark.release), True], ids=["plain", "tls"], indirect=True
)
def test_a_quorum_with_unread_writes_is_fenced_until_the_operator_goes_back(site):
    recovered, *old = site.members
    ids = site.voters(recovered)
    miss_writes_and_recover(site, 7)
    site.boot(*old, command=PATIENT)
    site.check_fenced(*old)
    for member in old:
        assert "lacks up to 7 of this member's writes" in site.log(member)
    eventually(lambda: "has fenced m2, m3" in site.findings(recovered)["other-cluster"], 60)
    findings = site.findings(recovered)
    assert "may have 7 writes" in findings["left-out-writes"]
    assert "split-brain" not in findings
    assert not any("peer refused" in site.log(member) for member in old)

    site.kill_all()
    site.boot(*old)  # the fence holds without the new cluster
    site.check_fenced(*old)
    site.kill_all()
    site.boot(old[0], flags=["--force-new-cluster"])
    assert site.ends_with(old[0], REPLACED) == 1
    go_back(site, *site.members)
    site.serve(*site.members)
    assert (site.voters(old[0]), site.count(recovered, "unread")) == (ids, 7)


@pytest.mark.release
def test_after_going_back_they_serve_beside_the_new_cluster_and_both_sides_report_it(site):
    recovered, *old = site.members
    miss_writes_and_recover(site, 7)
    for member in old:
        site.boot(member)
        site.check_fenced(member)
        site.kill(member)
    go_back(site, *old)
    site.serve(*old)
    for member in (recovered, old[0]):
        site.wait_for(member, SPLIT_BRAIN)
        findings = site.findings(member)
        assert "split-brain" in findings
        assert "may have 7 writes" in findings["left-out-writes"]
    assert (site.count(recovered, "unread"), site.count(old[0], "unread")) == (0, 7)
    for member in old:
        site.kill(member)
    eventually(
        lambda: not {"split-brain", "other-cluster", "left-out-writes"} & set(site.findings(recovered)), 60
    )


@pytest.mark.release
def test_a_lone_voter_is_fenced_by_its_recovered_learner(tmp_path):
    with Site(tmp_path, 1) as site:
        (voter,) = site.members
        site.begin()
        learner = site.extra("learner")
        with site.connect(voter) as client:
            client.member_add([learner.peer_url], learner=True)
        site.serve(learner, flags=["--initial-cluster-state=existing"])
        site.stop_member(learner)
        site.write(voter, "unread")
        recover_and_serve(site, learner)
        site.boot(voter, command=PATIENT)
        site.check_fenced(voter)
        assert "lacks up to 1 of this member's writes" in site.log(voter)


@pytest.mark.release
def test_a_leader_of_its_own_cluster_ends_the_fence_for_good(tmp_path):
    with Site(tmp_path, 5) as site:
        recovered, fenced, *others = site.members
        site.begin()
        recover_and_serve(site, recovered)
        site.boot(fenced)
        site.check_fenced(fenced)
        site.kill(recovered)
        site.serve(*others)
        site.ready(fenced)
        site.write(fenced, "again")
        site.wait_for(fenced, UNFENCED)
        assert (site.is_fenced(fenced), site.has_outlived(fenced)) == (False, True)


@pytest.mark.release
def test_a_member_that_was_down_during_a_split_helps_the_side_that_has_served(tmp_path):
    with Site(tmp_path, 5) as site:
        recovered, absent, *serving = site.members
        site.begin()
        recover_and_serve(site, recovered)
        site.kill(recovered)
        site.serve(*serving)
        site.serve(recovered)
        eventually(lambda: all(map(site.has_outlived, serving)), 60)
        for member in serving:
            site.kill(member)
        site.boot(absent)
        site.check_fenced(absent)
        site.serve(*serving[:2])
        site.ready(absent)
        site.write(absent, "still")


@pytest.mark.release
def test_a_member_that_lags_far_or_has_only_a_snapshot_is_fenced(tmp_path):
    with Site(tmp_path, 5, "--snapshot-count=1", "--snapshot-catchup-entries=1") as site:
        recovered, lagging, current, *_ = site.members
        site.begin()
        site.stop_member(lagging)
        site.write(recovered, "later", 30)
        assert site.count(current, "later") == 30
        site.stop_member(current)
        recover_and_serve(site, recovered)
        for member in (lagging, current):
            site.boot(member)
            site.check_fenced(member)


@pytest.mark.release
@pytest.mark.parametrize("flags", [[], ["--revision=2"]], ids=["newest", "moment"])
def test_an_archive_as_the_only_source_fences_them(tmp_path, flags, capsys):
    site, url = with_archive(tmp_path)
    with site:
        recovered, *old = site.members
        site.begin()
        site.write(recovered, "later")
        with site.connect(recovered, timeout=60) as client:  # a put that timed out has been repeated
            wait_for_archive(url, client.get("any").header.revision)
        site.kill_all()
        site.lose_data(recovered)
        recover_and_serve(site, recovered, url, *flags, site.initial(recovered))
        assert ("after the requested moment are left out" in capsys.readouterr().out) == bool(flags)
        for member in old:
            site.boot(member)
            site.check_fenced(member)


@pytest.mark.release
def test_a_snapshot_as_the_only_source_fences_the_members_that_it_lists(site):
    recovered, *old = site.members
    with site.connect(recovered) as client:
        client.save_snapshot(site.directory / "snapshot")
    site.write(recovered, "later")
    assert [site.count(member, "later") for member in old] == [1, 1]
    site.kill_all()
    site.lose_data(recovered)
    recover_and_serve(site, recovered, site.directory / "snapshot", site.initial(recovered))
    site.boot(*old, command=PATIENT)
    site.check_fenced(*old)


@pytest.mark.release
def test_the_growing_archive_does_not_fence_a_copy_with_skip_peer_check(tmp_path):
    site, url = with_archive(tmp_path)
    with site:
        staging, _, running = site.members
        site.begin()
        wait_for_archive(url, 2)
        site.kill(staging)
        site.recover(staging, site.data(staging), url, "--skip-peer-check")
        site.write(running, "since")
        wait_for_archive(url, 3)
        site.kill_all()
        site.serve(staging)
        assert site.count(staging, "since") == 0


@pytest.mark.release
def test_a_returning_member_is_not_fenced_by_a_copy_with_skip_peer_check(site):
    staging, returning, other = site.members
    recover_and_serve(site, staging, site.data(staging), "--skip-peer-check")
    site.boot(returning)
    site.wait_for(returning, REPORTED)
    site.serve(other)
    site.write(returning, "still")


@pytest.mark.release
def test_a_side_that_has_served_beside_the_new_cluster_is_not_stopped_and_restarts(site):
    recovered, *old = site.members
    recover_and_serve(site, recovered)
    site.write(recovered, "new")
    site.kill(recovered)
    site.serve(*old)
    site.serve(recovered)
    for member in site.members:
        site.wait_for(member, SPLIT_BRAIN)
    assert "etcdpy_split_brain{" in fetch(recovered.endpoint, "/metrics").text
    eventually(lambda: all(map(site.has_outlived, old)), 60)
    site.kill(old[1])
    site.wait_for(old[0], "members of two clusters are running")
    assert old[0].is_running
    site.kill(old[0])
    site.serve(*old)
    site.write(old[0], "still")


@pytest.mark.release
def test_unread_writes_of_a_member_that_joins_are_reported_until_its_copy_is_gone(site):
    recovered, ahead, running = site.members
    miss_writes_and_recover(site, 7)
    site.boot(running)  # `--initial-cluster` leads the other one to it
    site.wait_for(running, REPORTED)
    site.rejoin(ahead, recovered)
    site.wait_for(ahead, "may have 7 writes that this cluster lacks")
    assert not (site.data(ahead) / "set-aside").exists()
    site.kill(running)
    site.stop_member(ahead)
    site.serve(ahead)
    eventually(lambda: "m2 may have 7 writes" in site.findings(ahead)["left-out-writes"], 60)
    shutil.rmtree(next(site.data(ahead).glob("member.before-*")))
    eventually(lambda: "left-out-writes" not in site.findings(ahead), 60)


@pytest.mark.release
@pytest.mark.parametrize("unread", [0, 7])
def test_a_recovery_that_never_started_has_only_the_unread_writes_of_its_source(site, unread):
    recovered, unused, _ = site.members
    site.stop_member(recovered)
    site.write(unused, "unread", unread)
    site.kill_all()
    site.recover(unused)
    recover_and_serve(site, recovered)
    site.rejoin(unused, recovered)
    assert left_out_by(site, unused) == ([unread] if unread else [])


@pytest.mark.release
def test_a_member_that_lagged_across_a_change_of_membership_has_no_unread_writes(tmp_path, monkeypatch):
    monkeypatch.setattr(scope, "REQUEST_IDS_MAX", 1)  # so that a few writes are a long lag
    with Site(tmp_path, 4) as site:
        recovered, lagging, _, removed = site.members
        site.begin()
        site.stop_member(lagging)
        with site.connect(recovered, timeout=60) as client:
            removed_id = site.voters(recovered)[removed.name]
            eventually(lambda: client.member_remove(removed_id), 90)
        site.write(recovered, "later", 3)
        recover_and_serve(site, recovered)
        site.rejoin(lagging, recovered)
        assert left_out_by(site, lagging) == []


def left_out_by(site, member):
    """Return the counts that a member has stored for its copies when it got the record of its new cluster."""
    cluster_id = int(site.cluster_id(member), 16)
    wal_dir = site.data(member) / "member/wal"
    eventually(lambda: read_notes(wal_dir, cluster_id))
    return list(read_notes(wal_dir, cluster_id).unread.values())


@pytest.mark.release
def test_a_member_that_has_joined_fences_too(site):
    recovered, joiner, old = site.members
    recover_and_serve(site, recovered)
    site.rejoin(joiner, recovered)
    assert "left-out-writes" not in site.findings(joiner)
    with site.connect(joiner) as client:
        client.member_remove(site.voters(joiner)[recovered.name])
    site.kill(recovered)
    site.stop_member(joiner)
    site.serve(joiner)
    site.boot(old)
    site.check_fenced(old)


@pytest.mark.release
def test_a_leftover_member_does_not_stop_a_restored_majority(site):
    *restored, leftover = site.members
    recover_and_serve(site, restored[0])
    for member in site.members[1:]:
        site.rejoin(member, restored[0])
    site.write(leftover, "new")
    with site.connect(leftover) as client:
        client.save_snapshot(site.directory / "snapshot")
    site.kill_all()
    site.lose_data(*restored)
    for member in restored:
        flags = [f"--name={member.name}", f"--initial-advertise-peer-urls={member.peer_url}"]
        flags += [f"--data-dir={site.data(member)}", site.initial(*site.members), "--bump-revision=0"]
        assert etcdpyutl(["snapshot", "restore", str(site.directory / "snapshot"), *flags]) == 0
    site.serve(*restored)
    site.boot(leftover)
    for member in restored:
        site.wait_for(member, REPORTED)
        site.write(member, "after")


@pytest.mark.release
def test_the_undo_of_setting_aside_changes_nothing_for_the_recovered_member(site, capsys):
    recovered, old, _ = site.members
    recover_and_serve(site, recovered)
    site.boot(old)
    site.check_fenced(old)
    site.kill(old)
    site.utl(old, "--set-aside")
    undo = capsys.readouterr().out.partition("To undo this, run: etcdpyutl ")[2].partition("\n")[0]
    assert etcdpyutl(shlex.split(undo)) == 0
    site.boot(old)
    site.check_fenced(old)
    site.write(recovered, "new")


@pytest.mark.release
def test_a_wiped_member_does_not_bootstrap_and_can_join_by_its_error(site):
    recovered, wiped, _ = site.members
    recover_and_serve(site, recovered)
    site.lose_data(wiped)
    site.boot(wiped)
    assert site.ends_with(wiped, NO_BOOTSTRAP) == 1
    site.serve(wiped, flags=re.findall(r"--join=http\S+\d", site.log(wiped)))
    assert site.count(wiped, "first") == 1


@pytest.mark.release
def test_members_that_were_set_aside_do_not_bootstrap(site):
    site.kill_all()
    for member in site.members:
        site.utl(member, "--set-aside")
    site.boot(site.members[0])
    assert site.ends_with(site.members[0], "Start it with --join") == 1
    assert "member/snap/db back" not in site.log(site.members[0])
    site.boot(*site.members, flags=[site.join(*site.members)])
    for member in site.members:
        site.wait_for(member, "no member answers at the URLs of --join")


@pytest.mark.release
def test_a_fenced_member_can_be_recovered_instead(site):
    recovered, old, _ = site.members
    recover_and_serve(site, recovered)
    site.boot(old)
    site.check_fenced(old)
    site.kill_all()
    words = ["recover", str(site.data(old)), f"--data-dir={site.data(old)}", "--in-place"]
    assert etcdpyutl(words) == 1, "the revisions of the new cluster are unknown here"
    assert etcdpyutl([*words, "--bump-revision=10000000000"]) == 0
    site.serve(old)
