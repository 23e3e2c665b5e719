"""Real members fail over to a read replica, while another one keeps running."""

import re
import sys

import pytest

from etcdpy.commands.ctl.main import run_command
from etcdpy.commands.utl.main import main as etcdpyutl
from etcdpy.server.startup.fence import RECORD_NAME
from tests.operations.fencing.hosts import REFUSED, SPLIT_BRAIN, Site, wait_for_archive
from tests.operations.join.members import killed_at
from tests.support.waiting import eventually

pytestmark = pytest.mark.land

# These members look around often, and wait for slow answers.
_ALERT = """
import sys
from etcdpy.operations.fencing import first_start
first_start.TIMEOUT_S = 60
from etcdpy.operations.fencing import guard
guard.LOOK_PAUSE_S = 0.5
guard.PAUSES_PER_ADVICE = 1
from etcdpy.commands import cli
sys.exit(cli.main(sys.argv[1:]))
"""
ALERT = (sys.executable, "-c", _ALERT)
# This member finds its disk full for as long as a file exists.
_CRAMPED = """
import os, sys, types
from etcdpy.operations.join import rehearsal
flag = sys.argv.pop(1)
rehearsal.volume_of = lambda _: types.SimpleNamespace(available_bytes=0) if os.path.exists(flag) else None
"""


class TwoSites(Site):
    """One voter and some read replicas. After `begin`, all start with a replica's flags."""

    def __init__(self, directory, replicas, *flags, is_secure=False):
        super().__init__(directory, 1 + replicas, "--max-learners=3", *flags, is_secure=is_secure)

    def begin(self):
        voter, *replicas = self.members
        self.run(voter, self.initial(voter))
        self.ready(voter)
        if self.credentials:
            self.enable_auth(voter)
        self.write(voter, "first")
        self.power_on(*replicas)
        self.ready(*replicas)

    def power_on(self, *members, via=(), command=ALERT):
        flags = ("--learner-serves-clients", self.join(*via or self.members), *self.credentials)
        for member in members:
            self.run(member, *flags, command=command)

    def fail_over(self, member):
        self.kill(member)
        self.recover(member)
        self.power_on(member)
        self.ready(member)

    def wait_for_no_leader(self, member):
        def has_no_leader():
            with self.connect(member) as client:
                return not client.status().leader

        eventually(has_no_leader, 60)

    def check_follows(self, member, recovered):
        cluster_id = self.cluster_id(recovered)
        eventually(lambda: self.cluster_id(member) == cluster_id, 90)

    def remove(self, member, voter):
        with self.connect(voter) as client:
            (listed,) = (listed for listed in client.member_list() if listed.name == member.name)
            client.member_remove(listed.id)


def test_a_failover_passes_a_running_replica_which_then_follows(tmp_path):
    with TwoSites(tmp_path, 2) as site:
        voter, best, other = site.members
        site.begin()
        site.write(voter, "last")
        assert site.count(best, "last") == 1
        site.kill(voter)
        site.wait_for_no_leader(other)
        site.fail_over(best)
        site.check_follows(other, best)


@pytest.mark.release
def test_a_replica_that_lags_far_and_has_restarted_follows(tmp_path):
    with TwoSites(tmp_path, 2, "--snapshot-count=20", "--snapshot-catchup-entries=5") as site:
        voter, best, other = site.members
        site.begin()
        site.stop_member(other)
        site.stop_member(voter)
        site.power_on(voter)  # a new term
        site.write(voter, "missed", 1200)
        assert site.count(best, "missed") == 1200
        site.kill(voter)
        site.power_on(other)
        site.wait_for(other, "now serving peer/client/metrics")
        site.fail_over(best)
        site.check_follows(other, best)


@pytest.mark.release
def test_a_replica_keeps_its_data_until_its_login_works_and_its_disk_has_room(tmp_path):
    with TwoSites(tmp_path, 2, is_secure=True) as site:
        _, best, other = site.members
        site.begin()
        site.kill_all()
        site.fail_over(best)
        password = (tmp_path / "password").read_text()
        (tmp_path / "password").write_text("stale")
        (tmp_path / "full").touch()
        site.power_on(other, command=(sys.executable, "-c", _CRAMPED + _ALERT, str(tmp_path / "full")))
        site.wait_for(other, "refuses the credentials of --join")
        (tmp_path / "password").write_text(password)
        site.wait_for(other, "a second copy of its data needs")
        assert not list(site.data(other).glob("member.before*"))
        (tmp_path / "full").unlink()
        site.ready(other)
        site.check_follows(other, best)
        assert len(list(site.data(other).glob("member.before*"))) == 1


@pytest.mark.release
def test_a_replica_that_has_set_its_data_aside_joins_only_the_cluster_that_it_has_chosen(tmp_path):
    with TwoSites(tmp_path, 2) as site:
        voter, best, other = site.members
        site.begin()
        site.kill_all()
        site.fail_over(best)
        chosen = site.cluster_id(best)
        site.power_on(other, command=killed_at("set this member's data aside"))
        assert other.process.wait(90) == -9
        site.kill(best)
        site.lose_data(voter)
        site.run(voter, site.initial(voter))
        site.ready(voter)
        site.power_on(other)
        site.wait_for(other, f"cluster {chosen} does not answer at the URLs of --join")
        site.power_on(best)
        site.ready(best, other)
        assert site.cluster_id(other) == chosen


@pytest.mark.release
def test_a_point_in_time_recovery_on_a_lagging_replica_leads_to_no_replay(tmp_path, capfd):
    url = (tmp_path / "archive").as_uri()
    (tmp_path / "archive").mkdir()
    with TwoSites(tmp_path, 1, f"--backup-url={url}", "--backup-interval=100ms") as site:
        voter, replica = site.members
        site.begin()
        wait_for_archive(url, 2)
        site.stop_member(replica)
        site.write(voter, "undone", 3)
        wait_for_archive(url, 5)
        site.kill(voter)
        site.recover(replica, url, "--revision=3")
        site.power_on(replica)
        site.ready(replica)
        site.boot(voter, command=ALERT)
        site.check_fenced(voter)
        site.kill(voter)
        assert "lost-writes" not in site.log(voter)
        assert run_command([f"--endpoints={site.url(replica)}", "lost-writes", str(site.data(voter))]) == 1
        assert "meant to undo" in capfd.readouterr().err
        site.rejoin(voter, replica)
        eventually((site.data(voter) / "member/wal" / RECORD_NAME).exists, 60)
        assert "left-out-writes" not in site.findings(replica, voter)


@pytest.mark.release
@pytest.mark.parametrize("keeps_writes", [True, False])
def test_a_replica_that_is_ahead_refuses_the_first_start_which_names_both_ways_on(tmp_path, keeps_writes):
    with TwoSites(tmp_path, 2) as site:
        voter, behind, ahead = site.members
        site.begin()
        site.stop_member(behind)
        site.write(voter, "last", 3)
        assert site.count(ahead, "last") == 3
        site.kill(voter)
        site.wait_for_no_leader(ahead)
        site.recover(behind)
        site.power_on(behind)
        assert site.ends_with(behind, f"may have further writes: {ahead.name} at") == 1
        if keeps_writes:
            site.fail_over(ahead)
            site.utl(behind, "--set-aside")
        else:
            site.kill(ahead)
        site.power_on(behind)
        site.ready(behind)
        assert site.count(behind, "last") == 3 * keeps_writes
        if not keeps_writes:
            site.power_on(ahead)
            site.wait_for(ahead, "it may lack writes that this member has")
            site.check_fenced(ahead)


@pytest.mark.release
@pytest.mark.parametrize("is_secure", [False, True], ids=["plain", "tls"])
def test_a_voter_stops_a_recovery_only_if_it_has_data(tmp_path, is_secure, capsys):
    with TwoSites(tmp_path, 1, is_secure=is_secure) as site:
        voter, replica = site.members
        site.begin()
        site.kill(replica)
        data = site.data(replica)
        assert etcdpyutl(["recover", str(data), f"--data-dir={data}", "--in-place"]) != 0
        assert f"still running at {voter.peer_url}" in capsys.readouterr().err
        site.lose_data(voter)
        site.power_on(voter, via=[replica])
        site.wait_for(voter, "waiting to join")
        site.fail_over(replica)
        assert REFUSED not in site.log(replica)


@pytest.mark.release
def test_a_removed_replica_fences_through_the_join_urls_or_else_both_sides_report(tmp_path):
    with TwoSites(tmp_path, 1, is_secure=True) as site:
        voter, replica = site.members
        site.begin()
        site.kill(replica)
        site.remove(replica, voter)
        site.stop_member(voter)
        site.fail_over(replica)
        site.power_on(voter)
        site.check_fenced(voter)
        site.kill(voter)
        site.utl(voter, "--in-place", re.search(r"--go-back=\w+", site.log(voter))[0])
        site.power_on(voter)
        for member in site.members:
            site.wait_for(member, SPLIT_BRAIN)


@pytest.mark.parametrize("goes_back", [False, pytest.param(True, marks=pytest.mark.release)])
def test_the_archive_fences_the_old_site_unless_it_has_gone_back(tmp_path, goes_back):
    url = (tmp_path / "archive").as_uri()
    (tmp_path / "archive").mkdir()
    with TwoSites(tmp_path, 1, f"--backup-url={url}", "--backup-interval=100ms") as site:
        voter, replica = site.members
        site.begin()
        way_back = f"--go-back={site.cluster_id(voter)}"
        wait_for_archive(url, 2)
        site.kill(voter)
        site.fail_over(replica)
        site.wait_for(replica, "started a new backup timeline")
        site.kill(replica)
        if goes_back:
            site.utl(voter, "--in-place", way_back)
        site.power_on(voter)
        if goes_back:
            site.ready(voter)
        else:
            site.check_fenced(voter)
