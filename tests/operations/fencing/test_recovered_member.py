"""A real recovered member checks its premise before its first election, and only then."""

import socket
import sys
from contextlib import ExitStack
from functools import partial

import pytest

from tests.operations.fencing.hosts import GAVE_WAY, REPORTED, Site, wait_for_archive, with_archive
from tests.support.waiting import eventually

pytestmark = pytest.mark.land


TWO_HOURS_BEHIND = """
import sys, time
real_ns = time.time_ns
time.time_ns = lambda: real_ns() - 7200 * 10**9
time.time = lambda: time.time_ns() / 1e9
from etcdpy.commands import cli
sys.exit(cli.main(sys.argv[1:]))
"""


@pytest.mark.parametrize(
    "site", [False, pytest.param(True, marks=pytest.mark.release)], ids=["plain", "tls"], indirect=True
)
def test_it_is_fenced_if_the_old_cluster_has_a_leader_and_can_join(site):
    recovered, *others = site.members
    site.kill_all()
    site.recover(recovered)
    site.serve(*others)
    site.write(others[0], "week", 3)
    site.boot(recovered)
    site.check_gave_way(recovered, GAVE_WAY)
    assert "is at revision 5, and has a leader" in site.log(recovered)
    site.rejoin(recovered, others[0])
    assert site.count(recovered, "week") == 3


@pytest.mark.release
def test_a_lone_survivor_refuses_only_this_start(site):
    recovered, survivor, _ = site.members
    site.kill_all()
    site.recover(recovered)
    site.boot(survivor)
    site.wait_for(survivor, "now serving peer")
    site.check_refused(recovered, f"m2 at {survivor.peer_url}", "has no leader", "--set-aside")
    assert survivor.is_running
    site.kill(survivor)
    site.utl(survivor, "--set-aside")
    site.serve(recovered)
    site.rejoin(survivor, recovered)
    assert site.count(survivor, "first") == 1


@pytest.mark.release
def test_an_empty_bootstrap_does_not_fence_it_and_its_writes_are_reported(tmp_path):
    site, url = with_archive(tmp_path)
    with site:
        recovered, *wiped = site.members
        site.begin()
        site.write(recovered, "data", 30)
        wait_for_archive(url, 32)
        site.kill_all()
        site.lose_data(*wiped)
        site.recover(recovered, site.data(recovered), url)
        site.serve(*wiped)
        site.write(wiped[0], "since", 20)
        site.check_refused(recovered, "began empty", "is at revision 21")
        site.kill_all()
        site.serve(recovered)
        site.rejoin(wiped[0], recovered)
        assert site.count(wiped[0], "data") == 30
        assert "m2 may have 20 writes" in site.findings(recovered)["left-out-writes"]


@pytest.mark.release
def test_the_archive_shows_that_unreachable_members_have_written(tmp_path):
    site, url = with_archive(tmp_path)
    with site:
        recovered, *others = site.members
        site.begin()
        wait_for_archive(url, 2)
        site.kill_all()
        site.recover(recovered, site.data(recovered), url)
        site.serve(*others)
        site.write(others[0], "week")
        wait_for_archive(url, 3)
        site.kill_all()
        site.boot(recovered)
        site.check_gave_way(recovered, "in the archive is in use: it has revision 3, and the sources had 2")
        site.recover(recovered, url)
        site.serve(recovered)
        assert site.count(recovered, "week") == 1


@pytest.mark.release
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


@pytest.mark.release
def test_of_several_recoveries_the_first_to_start_goes_on(site):
    first, second, third = site.members
    site.kill_all()
    site.recover(first)
    site.recover(second)
    site.recover(third, site.data(third), "--skip-peer-check")
    site.serve(first)
    site.boot(second)
    site.check_gave_way(second, GAVE_WAY)
    site.serve(third)
    assert first.is_running


@pytest.mark.release
def test_an_old_member_with_a_wrong_clock_does_not_stop_it(site):
    recovered, ahead, _ = site.members
    site.stop_member(recovered)
    site.write(ahead, "late")
    site.kill_all()
    site.recover(recovered)
    site.serve(recovered)
    site.boot(ahead, command=(sys.executable, "-c", TWO_HOURS_BEHIND))
    site.wait_for(recovered, "up to 1")
    site.write(recovered, "new")
    assert ahead.is_running


@pytest.mark.release
def test_silent_old_urls_do_not_keep_it_from_serving_and_are_asked_after_each_start(site):
    recovered, *others = site.members
    site.kill_all()
    site.recover(recovered)
    for _ in range(2):
        with ExitStack() as stack:
            addresses = [("127.0.0.1", member.peer_port) for member in others]
            listeners = [stack.enter_context(socket.create_server(address)) for address in addresses]
            site.serve(recovered)
            site.write(recovered, "new")
            for listener in listeners:
                eventually(partial(has_caller, listener), 60)
            site.stop_member(recovered)


def has_caller(listener):
    listener.setblocking(False)
    try:
        listener.accept()[0].close()
    except BlockingIOError:
        return False
    return True


@pytest.mark.release
def test_an_unrelated_cluster_at_an_old_address_is_left_alone(site):
    recovered, reused, _ = site.members
    site.kill_all()
    site.recover(recovered)
    site.lose_data(reused)
    site.run(reused, site.initial(reused))
    site.ready(reused)
    site.serve(recovered)
    for member in (recovered, reused):
        site.write(member, "own")
        assert REPORTED not in site.log(member)


@pytest.mark.release
def test_two_recoveries_that_could_not_reach_each_other_are_found_by_doctor(tmp_path):
    with Site(tmp_path, 2) as site:
        site.begin()
        site.kill_all()
        for member in site.members:
            site.recover(member)
            site.serve(member)
            site.stop_member(member)
        site.serve(*site.members)
        eventually(lambda: "different-clusters" in site.findings(*site.members), 60)
