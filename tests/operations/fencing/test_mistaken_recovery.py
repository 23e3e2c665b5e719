"""Real members after a recovery that was not needed, and after one that was."""

import shutil
import socket
from contextlib import ExitStack

import pytest

from etcdpy.commands.utl.main import main as etcdpyutl
from etcdpy.operations.backup.archive import Archive
from etcdpy.operations.backup.catalog import Catalog
from etcdpy.operations.backup.store import open_store
from etcdpy.operations.fencing.files import read_activity
from etcdpy.operations.fencing.sides import History
from tests.operations.fencing.hosts import GAVE_WAY, REPLACED, SPLIT_BRAIN, WAITING, Site
from tests.support.programs import etcdpy_command
from tests.support.scrape import fetch, scrape
from tests.support.server import READY_LINE
from tests.support.waiting import eventually

pytestmark = pytest.mark.cluster


@pytest.fixture
def site(tmp_path, request):
    """A running cluster with one key."""
    is_secure = getattr(request, "param", False)
    with Site(tmp_path, is_secure=is_secure) as site:
        site.serve(*site.members)
        if is_secure:
            site.enable_auth(site.members[0])
        site.write(site.members[0], "first")
        yield site


def with_archive(directory):
    url = (directory / "archive").as_uri()
    return Site(directory, 3, f"--backup-url={url}", "--backup-interval=100ms"), url


def wait_for_archive(url, revision):
    def has_revision():
        timelines = Catalog(Archive(open_store(url))).timelines
        return timelines and timelines[0].bases and timelines[0].highest_revision() >= revision

    eventually(has_revision, 90)


@pytest.mark.parametrize("site", [False, True], ids=["plain", "tls"], indirect=True)
def test_an_abandoned_recovery_gives_way_and_its_member_can_join(site):
    recovered, *others = site.members
    site.kill_all()
    site.recover(recovered)
    site.serve(*others)
    site.write(others[0], "week", 3)
    site.boot(recovered)
    site.check_fenced(recovered, GAVE_WAY)
    site.rejoin(recovered, others[0])
    assert site.count(recovered, "week") == 3


def test_an_old_cluster_that_has_written_needs_no_leader_to_win(site):
    recovered, *others = site.members
    site.kill_all()
    site.recover(recovered)
    site.serve(*others)
    site.write(others[0], "week")
    site.kill_all()
    site.boot(others[0], recovered)
    assert site.ends_with(recovered, GAVE_WAY) == 1
    site.serve(others[1])
    assert site.count(others[1], "week") == 1


@pytest.mark.parametrize("is_source", [True, False], ids=["source", "unlisted"])
def test_the_archive_shows_that_unreachable_members_have_written(tmp_path, is_source):
    site, url = with_archive(tmp_path)
    with site:
        recovered, *others = site.members
        site.serve(*site.members)
        site.write(recovered, "first")
        wait_for_archive(url, 2)
        site.kill_all()
        site.recover(recovered, site.data(recovered), *[url] * is_source)
        site.serve(*others)
        site.write(others[0], "week")
        wait_for_archive(url, 3)
        site.kill_all()
        site.boot(recovered)
        site.check_fenced(recovered, "in the archive is in use")
        site.recover(recovered, url)
        site.serve(recovered)
        assert site.count(recovered, "week") == 1


def test_an_unlisted_archive_does_not_stop_a_recovery_from_an_older_snapshot(tmp_path):
    site, url = with_archive(tmp_path)
    with site:
        recovered = site.members[0]
        site.serve(*site.members)
        with site.connect(recovered) as client:
            client.save_snapshot(tmp_path / "snapshot")
        site.write(recovered, "later")
        wait_for_archive(url, 2)
        site.kill_all()
        site.recover(recovered, tmp_path / "snapshot")
        site.serve(recovered)
        assert site.count(recovered, "later") == 0


def test_members_that_lost_their_disks_do_not_win_by_creating_the_root_user(site):
    recovered, *wiped = site.members
    site.kill_all()
    site.lose_data(*wiped)
    site.recover(recovered)
    for member in wiped:
        command = ("env", "ETCD_ROOT_PASSWORD=secret", *etcdpy_command())
        site.run(member, site.initial(*site.members), command=command)
    site.ready(*wiped)
    site.serve(recovered)
    assert [site.ends_with(member, REPLACED) for member in wiped] == [1, 1]


def test_a_restored_member_takes_no_position_from_a_member_of_the_old_history(site):
    *restored, old = site.members
    site.kill(old)
    site.rejoin(old, restored[0])  # its id is no longer the one that the flags give
    site.write(old, "many", 30)
    with site.connect(old) as client:
        client.save_snapshot(site.directory / "snapshot")
    site.lose_data(*restored)
    for member in restored:
        flags = [f"--name={member.name}", f"--initial-advertise-peer-urls={member.peer_url}"]
        flags += [f"--data-dir={site.data(member)}", site.initial(*site.members)]
        assert etcdpyutl(["snapshot", "restore", str(site.directory / "snapshot"), *flags]) == 0
    site.serve(*restored)
    site.write(restored[0], "new")
    site.stop_member(restored[0])
    activity = read_activity(site.data(restored[0]) / "member/wal", History(0))
    assert activity.write.index < 30


def test_of_three_recoveries_one_goes_on(site):
    site.kill_all()
    for member in site.members:
        site.recover(member)
    site.boot(*site.members)
    eventually(lambda: sum(member.is_running for member in site.members) == 1, 60)
    for member in site.members:
        site.wait_for(member, READY_LINE if member.is_running else GAVE_WAY)


@pytest.mark.parametrize("site", [False, True], ids=["plain", "tls"], indirect=True)
def test_if_both_sides_have_written_nobody_stops_and_both_report_it(site):
    recovered, *others = site.members
    site.kill_all()
    site.recover(recovered)
    site.serve(recovered)
    site.write(recovered, "new")
    site.kill_all()
    site.serve(*others)
    site.write(others[0], "old")
    for _ in range(2):
        site.kill_all()
        site.serve(*site.members)
        for member in site.members:
            site.wait_for(member, SPLIT_BRAIN)
    assert "split-brain" in site.findings(recovered).keys() & site.findings(others[0]).keys()
    assert (site.count(recovered, "new"), site.count(others[1], "old")) == (1, 1)
    site.kill(recovered)
    eventually(lambda: "split-brain" not in site.findings(others[0]), 60)


def test_old_members_wait_until_the_recovered_one_writes_or_stops(site):
    recovered, *others = site.members
    site.kill_all()
    site.recover(recovered)
    site.serve(recovered)
    site.boot(others[0])
    site.wait_for(others[0], WAITING)
    site.kill(recovered)
    site.serve(others[1])
    site.kill_all()
    site.serve(recovered)
    site.boot(others[0])
    site.wait_for(others[0], WAITING)
    site.write(recovered, "new")
    site.check_fenced(others[0], REPLACED)


def test_a_waiting_old_member_does_not_keep_another_from_joining(site):
    recovered, waiting, joiner = site.members
    site.kill_all()
    site.recover(recovered)
    site.serve(recovered)
    site.boot(waiting)
    site.wait_for(waiting, WAITING)
    site.rejoin(joiner, recovered)
    site.check_fenced(waiting, REPLACED)


@pytest.mark.parametrize(
    "flags", [(), ("--snapshot-count=5", "--snapshot-catchup-entries=1")], ids=["log", "db"]
)
def test_catching_up_after_the_recovery_is_no_write(site, flags):
    recovered, ahead, behind = site.members
    site.kill(behind)
    site.stop_member(ahead)
    site.boot(ahead, flags=flags)
    site.ready(ahead)
    copy = shutil.copytree(site.data(behind), site.directory / "copy")
    site.write(ahead, "unread", 30)
    site.kill_all()
    site.utl(recovered, "--set-aside")
    shutil.rmtree(next(site.data(recovered).glob("member.before-*")))
    site.recover(recovered, copy, f"--name={recovered.name}")
    site.serve(recovered)
    site.write(recovered, "new")
    site.kill(recovered)
    site.boot(ahead, behind, flags=flags)
    site.ready(ahead, behind)
    assert site.count(behind, "unread") == 30

    # Until a peer has told it better, the member takes the writes that it has just received for new ones.
    def has_learned():
        known = read_activity(site.data(behind) / "member/wal", History(0))
        return known.checked_index >= applied_index and known.write.time < recovered_at

    applied_index = scrape(behind.endpoint).value("etcd_server_proposals_applied_total")
    recovered_at = (site.data(recovered) / "member/snap/db").stat().st_mtime
    eventually(has_learned)
    site.stop_member(behind)
    site.kill(ahead)
    site.serve(recovered)
    site.boot(behind)
    site.check_fenced(behind, REPLACED)


def test_a_lagging_member_learns_that_its_side_has_written(tmp_path):
    with Site(tmp_path, 5) as site:
        recovered, lagging, *majority = site.members
        site.serve(*site.members)
        site.write(recovered, "first")
        site.kill_all()
        site.recover(recovered)
        site.serve(recovered)
        site.write(recovered, "new")
        site.kill_all()
        site.serve(*majority)
        site.write(majority[0], "old")
        site.serve(recovered)
        site.wait_for(recovered, SPLIT_BRAIN)
        site.stop_member(recovered)
        site.kill_all()
        site.serve(recovered)
        site.boot(lagging)
        site.wait_for(lagging, SPLIT_BRAIN)


@pytest.mark.parametrize("is_fenced_first", [True, False], ids=["fenced", "set-aside"])
def test_writes_that_the_recovery_has_not_read_are_counted(site, is_fenced_first):
    recovered, ahead, _ = site.members
    assert site.count(recovered, "first") == 1
    site.stop_member(recovered)
    site.write(ahead, "unread", 7)
    site.kill_all()
    site.recover(recovered)
    site.serve(recovered)
    site.write(recovered, "new")
    if is_fenced_first:
        site.boot(ahead)
        site.check_fenced(ahead, "may have 7 writes that the new cluster lacks")
        site.stop_member(recovered)
        site.serve(recovered)
    else:
        site.rejoin(ahead, recovered)
        site.wait_for(ahead, "may have 7 writes that this cluster lacks")
        eventually(lambda: not (site.data(ahead) / "set-aside").exists())
    assert "m2 may have 7 writes" in site.findings(recovered)["left-out-writes"]


def test_members_that_were_set_aside_do_not_bootstrap(site):
    site.kill_all()
    for member in site.members:
        site.utl(member, "--set-aside")
    site.boot(site.members[0])
    assert site.ends_with(site.members[0], "Start it with --join") == 1
    site.boot(*site.members, flags=[site.join(*site.members)])
    for member in site.members:
        site.wait_for(member, "no member answers at the URLs of --join")


def test_going_back_counts_as_a_write_against_a_forgotten_member(site, capsys):
    recovered, *others = site.members
    with site.connect(recovered) as client:
        cluster_id = client.get("first/0").header.cluster_id
    site.kill_all()
    site.recover(recovered)
    site.serve(recovered)
    site.write(recovered, "new")
    for member in others:
        site.boot(member)
        assert site.ends_with(member, REPLACED) == 1
    for member in others:
        site.utl(member, "--in-place", f"--go-back={cluster_id:x}")
    assert f"a member is running at {recovered.peer_url}" in capsys.readouterr().out
    site.serve(*others)
    site.wait_for(recovered, SPLIT_BRAIN)
    assert "etcdpy_split_brain{" in fetch(recovered.endpoint, "/metrics").text


def test_silent_old_urls_do_not_keep_a_recovered_member_from_serving(site):
    recovered, *others = site.members
    site.kill_all()
    site.recover(recovered)
    with ExitStack() as stack:
        for member in others:
            stack.enter_context(socket.create_server(("127.0.0.1", member.peer_port)))
        site.serve(recovered)
    assert site.count(recovered, "first") == 1
