"""`etcdctl downgrade` from 3.7 to 3.6 and back in clusters of etcd and etcdpy."""

import subprocess
from typing import TYPE_CHECKING

import pytest

from tests.support.programs import built_kind, clean_environment, reference_program
from tests.support.quorum import MixedCluster
from tests.support.releases import kinds_of, wait_for_version
from tests.support.waiting import eventually
from tests.support.writers import Writers

if TYPE_CHECKING:
    from pathlib import Path

    from etcdpy.testing.cluster import ClusterMember

pytestmark = pytest.mark.release

IN_PROGRESS = "Error: etcdserver: cluster has a downgrade job in progress"
BAD_TARGET = "Error: etcdserver: invalid downgrade target version"


def downgrade(member: ClusterMember, *arguments: str) -> str:
    """Run `etcdctl downgrade` and return the last line of its output."""
    done = subprocess.run(
        [reference_program("etcdctl"), f"--endpoints={member.endpoint}", "downgrade", *arguments],
        env=clean_environment(),
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=30,
        check=False,
    )
    return done.stdout.splitlines()[-1]


@pytest.mark.parametrize("leader", [pytest.param(0, marks=pytest.mark.release), 2])
def test_etcd_member_is_downgraded_and_upgraded_again(tmp_path: Path, leader: int) -> None:
    with MixedCluster(tmp_path, kinds_of("3.7 3.7 ours")) as cluster:
        wait_for_version(cluster, "3.7")
        cluster.move_leader(cluster.members[leader])
        theirs, ours = cluster.members[1:]
        with Writers(2, lambda: cluster.endpoints) as writers:
            for member in (ours, theirs):
                assert (
                    downgrade(member, "validate", "3.6") == "Downgrade validate success, cluster version 3.7"
                )
                assert downgrade(member, "validate", "3.5") == BAD_TARGET
                assert downgrade(member, "cancel") == "Downgrade cancel success, cluster version 3.7"
            assert downgrade(ours, "enable", "3.6") == "Downgrade enable success, cluster version 3.7"
            for member in (ours, theirs):
                for command in ("enable", "validate"):
                    answer = downgrade(member, command, "3.6")
                    # The leader lowers the cluster version within seconds. Then the target is refused.
                    assert answer == IN_PROGRESS or (answer == BAD_TARGET and "3.6.0" in cluster.versions())
            wait_for_version(cluster, "3.6")
            eventually(
                lambda: {cluster.status(member).storageVersion for member in cluster.members} == {"3.6.0"}
            )

            newer = cluster.kind_of(theirs)
            for kind in (built_kind("3.6"), newer):
                cluster.stop_member(theirs)
                cluster.replace_kind(theirs, kind)
                cluster.start_member(theirs)
                writers.wait_for_progress(5)
            assert downgrade(theirs, "cancel") == "Downgrade cancel success, cluster version 3.6"
            wait_for_version(cluster, "3.7")
            writers.wait_for_progress(5)
        cluster.check_equal_data()
