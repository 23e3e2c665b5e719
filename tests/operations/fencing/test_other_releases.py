"""Recoveries beside members of etcd and of earlier releases, and the upgrade of a recovered cluster."""

import subprocess

import pytest

from tests.operations.fencing.hosts import GAVE_WAY, REPORTED, SPLIT_BRAIN, Site
from tests.support.programs import built_kind
from tests.support.releases import extracted
from tests.support.waiting import eventually

pytestmark = [pytest.mark.cluster, pytest.mark.external]

V0_8_0 = "712c46bc"


def command_of(release, directory):
    return (built_kind(release) if "." in release else extracted(release, directory / "release")).command


def recover_beside(site, command):
    """Recover the first member of a cluster whose other members run another program."""
    recovered, *old = site.members
    site.boot(recovered)
    site.serve(*old, command=command)
    site.ready(recovered)
    if site.credentials:
        site.enable_auth(recovered)
    site.write(recovered, "first")
    site.kill_all()
    site.recover(recovered)


@pytest.mark.parametrize("release", ["3.7", "3.5", "a6e5b428", "27ca04bf", V0_8_0])
def test_old_members_go_on_and_the_recovered_cluster_reports_them(tmp_path, release):
    command = command_of(release, tmp_path)
    with Site(tmp_path) as site:
        recovered, *old = site.members
        recover_beside(site, command)
        site.serve(recovered)
        site.write(recovered, "new")
        site.boot(old[0], command=command)
        site.wait_for(recovered, REPORTED)
        assert SPLIT_BRAIN not in site.log(recovered)
        site.serve(old[1], command=command)
        site.wait_for(recovered, SPLIT_BRAIN)
        assert "split-brain" in site.findings(recovered)
        for member in site.members:
            site.write(member, "still")


@pytest.mark.parametrize("is_secure", [False, True], ids=["plain", "tls"])
@pytest.mark.parametrize("release", ["3.7", V0_8_0])
def test_a_recovered_member_does_not_start_beside_them(tmp_path, release, is_secure):
    command = command_of(release, tmp_path)
    with Site(tmp_path, is_secure=is_secure) as site:
        recovered, *old = site.members
        recover_beside(site, command)
        site.serve(*old, command=command)
        site.check_refused(recovered, "etcd or an earlier etcdpy")
        site.write(old[0], "still")


@pytest.mark.parametrize("release", ["a6e5b428", "27ca04bf", V0_8_0])
def test_an_earlier_release_opens_the_recovered_directory(site, tmp_path, release):
    recovered = site.members[0]
    site.kill_all()
    site.recover(recovered)
    site.serve(recovered, command=command_of(release, tmp_path))
    assert site.count(recovered, "first") == 1


def recover_with(server, site, member, *words):
    etcdpyutl = [*server[:-1], "etcdpy.commands.utl.main"]
    subprocess.run([*etcdpyutl, "recover", f"--data-dir={site.data(member)}", *words], check=True)


def test_a_recovered_member_of_0_8_0_still_gives_way_to_a_leader(site, tmp_path):
    earlier = command_of(V0_8_0, tmp_path)
    recovered, *old = site.members
    site.kill_all()
    recover_with(earlier, site, recovered, site.data(recovered), "--in-place")
    site.serve(*old)
    site.boot(recovered, command=earlier)
    assert site.ends_with(recovered, GAVE_WAY) == 1


def test_a_cluster_that_0_8_0_has_recovered_upgrades_downgrades_and_goes_back(tmp_path):
    earlier = command_of(V0_8_0, tmp_path)
    with Site(tmp_path) as site:
        recovered, *others = site.members
        site.begin(command=earlier)
        old_id = site.cluster_id(recovered)
        site.kill_all()
        recover_with(earlier, site, recovered, site.data(recovered), "--in-place")
        site.serve(recovered, command=earlier)
        for member in others:
            recover_with(earlier, site, member, "--set-aside")
            site.serve(member, flags=[site.join(recovered)], command=earlier)
            eventually(lambda member=member: not (site.data(member) / "set-aside").exists())
        with site.under_writes():
            for command in ((), earlier, ()):
                for member in site.members:
                    site.stop_member(member)
                    site.serve(member, command=command)
        assert not {"split-brain", "other-cluster", "left-out-writes"} & set(site.findings(recovered))

        site.kill_all()
        for member in site.members:
            site.utl(member, "--in-place", "--go-back=previous")
        site.serve(*site.members)
        assert (site.cluster_id(others[0]), site.count(others[0], "first")) == (old_id, 1)
