"""Recoveries beside members of etcd and of the previous release, and the upgrade of a recovered cluster."""

import subprocess

import pytest

from tests.operations.fencing.hosts import REPORTED, SPLIT_BRAIN, Site
from tests.support.programs import built_kind
from tests.support.releases import PREVIOUS_RELEASE, extracted
from tests.support.waiting import eventually

pytestmark = pytest.mark.release


@pytest.fixture
def previous(tmp_path):
    """The command of the previous release's server."""
    return extracted(PREVIOUS_RELEASE, tmp_path / "release").command


def recover_beside(site, command, *words):
    """Recover the first member of a cluster whose other members run another program."""
    recovered, *old = site.members
    site.boot(recovered)
    site.serve(*old, command=command)
    site.ready(recovered)
    if site.credentials:
        site.enable_auth(recovered)
    site.write(recovered, "first")
    site.kill_all()
    site.recover(recovered, *words)


def test_a_copy_with_skip_peer_check_stops_no_member_of_the_previous_release(tmp_path, previous):
    with Site(tmp_path) as site:
        staging, returning, other = site.members
        recover_beside(site, previous, site.data(staging), "--skip-peer-check")
        site.serve(staging)
        site.boot(returning, command=previous)
        site.wait_for(staging, REPORTED)
        site.serve(other, command=previous)
        site.write(returning, "still")

        # Nor does it keep the previous release from starting a recovery of its own.
        site.kill_all()
        site.recover(returning)
        site.serve(staging)
        site.serve(returning, command=previous)


@pytest.mark.parametrize("release", ["3.7", "3.5"])
def test_old_members_go_on_and_the_recovered_cluster_reports_them(tmp_path, release):
    command = built_kind(release).command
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
def test_a_recovered_member_does_not_start_beside_them(tmp_path, is_secure):
    command = built_kind("3.7").command
    with Site(tmp_path, is_secure=is_secure) as site:
        recovered, *old = site.members
        recover_beside(site, command)
        site.serve(*old, command=command)
        site.check_refused(recovered, "etcd at ")
        site.write(old[0], "still")


def test_the_previous_release_opens_the_recovered_directory(site, previous):
    recovered = site.members[0]
    site.kill_all()
    site.recover(recovered)
    site.serve(recovered, command=previous)
    assert site.count(recovered, "first") == 1


def recover_with(server, site, member, *words):
    etcdpyutl = [*server[:-1], "etcdpy.commands.utl.main"]
    subprocess.run([*etcdpyutl, "recover", f"--data-dir={site.data(member)}", *words], check=True)


def test_an_old_member_of_the_previous_release_is_fenced(tmp_path, previous):
    with Site(tmp_path) as site:
        recovered, old, _ = site.members
        recover_beside(site, previous)
        site.serve(recovered)
        site.write(recovered, "new")
        site.boot(old, command=previous)
        site.check_fenced(old)
        site.write(recovered, "still")


def test_a_cluster_that_the_previous_release_has_recovered_upgrades_and_goes_back(tmp_path, previous):
    with Site(tmp_path) as site:
        recovered, *others = site.members
        site.begin(command=previous)
        old_id = site.cluster_id(recovered)
        site.kill_all()
        recover_with(previous, site, recovered, site.data(recovered), "--in-place")
        site.serve(recovered, command=previous)
        for member in others:
            recover_with(previous, site, member, "--set-aside")
            site.serve(member, flags=[site.join(recovered)], command=previous)
            eventually(lambda member=member: not (site.data(member) / "set-aside").exists())
        with site.under_writes():
            for command in ((), previous, ()):
                for member in site.members:
                    site.stop_member(member)
                    site.serve(member, command=command)
        assert not {"split-brain", "other-cluster", "left-out-writes"} & set(site.findings(recovered))

        site.kill_all()
        for member in site.members:
            site.utl(member, "--in-place", "--go-back=previous")
        site.serve(*site.members)
        assert (site.cluster_id(others[0]), site.count(others[0], "first")) == (old_id, 1)
