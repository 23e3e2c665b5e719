"""Rolling migrations between releases of etcd and etcdpy, while clients write."""

from typing import TYPE_CHECKING

import pytest

from etcdpy.commands.utl.main import main as utl
from etcdpy.proto import rpc_pb2 as pb
from tests.support.accounts_and_leases import change_accounts_and_leases
from tests.support.client import Client
from tests.support.quorum import MixedCluster
from tests.support.releases import OURS, kinds_of, mix, wait_for_version
from tests.support.waiting import eventually
from tests.support.writers import Writers

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from etcdpy.testing.cluster import ClusterMember

pytestmark = pytest.mark.release


FLAGS = ("--strict-reconfig-check=false",)


class Migration:
    """A cluster whose members are replaced by members of other releases."""

    def __init__(self, cluster: MixedCluster, writers: Writers, releases: str) -> None:
        self._cluster = cluster
        self._writers = writers
        self._releases = releases.split()
        self._count = 0

    def replace(self, position: int, release: str) -> None:
        """Add a member of this release, then remove the one at `position`."""
        self._count += 1
        leaving = self._cluster.members[position]
        newcomer = self._cluster.new_member(f"new{self._count}", kinds_of(release)[0])
        self._cluster.join(newcomer)
        self._writers.wait_for_progress(3)
        # The new member leads while the old one is removed.
        self._cluster.move_leader(newcomer)
        self._cluster.remove_member(leaving)
        self._writers.wait_for_progress(3)
        self._releases = [*self._releases[:position], *self._releases[position + 1 :], release]

    def replace_all(self, release: str) -> None:
        """Replace all members, oldest first."""
        for _ in self._cluster.members:
            self.replace(0, release)
        self.check_version()

    def check_version(self) -> None:
        """Wait until the cluster version is the lowest version of all members."""
        wait_for_version(self._cluster, " ".join(self._releases))


@pytest.mark.parametrize(
    "releases", [mix("3.5 3.5 3.5"), mix("3.5.1 3.5.1 3.5.1", slow=True), mix("3.6 3.6 3.6", slow=True)]
)
def test_cluster_migrates_to_etcdpy_and_then_to_3_7(tmp_path: Path, releases: str) -> None:
    with MixedCluster(tmp_path, kinds_of(releases), FLAGS) as cluster:
        with Writers(3, lambda: cluster.endpoints) as writers:
            migration = Migration(cluster, writers, releases)
            migration.replace_all(OURS)
            migration.replace_all("3.7")
        writers.check_history()
        cluster.check_equal_data()


@pytest.mark.parametrize("releases", [mix("3.5.1 3.5.1 3.5.1", slow=True), mix("3.6 3.6 3.6", slow=True)])
def test_cluster_migrates_back_and_forth(tmp_path: Path, releases: str) -> None:
    """Members of an old release can join again as long as one member of that release remains."""
    old = releases.split()[0]
    with MixedCluster(tmp_path, kinds_of(releases), FLAGS) as cluster:
        with Writers(3, lambda: cluster.endpoints) as writers:
            migration = Migration(cluster, writers, releases)
            for release in (OURS, "3.7", old, old, OURS, "3.7"):
                migration.replace(1, release)
                migration.check_version()
            migration.replace_all(OURS)
            migration.replace_all("3.7")
            migration.replace_all(OURS)
        writers.check_history()
        cluster.check_equal_data()


@pytest.mark.parametrize("releases", [mix("ours 3.7 ours", slow=True)])
def test_members_are_downgraded_to_3_6_and_upgraded_again(tmp_path: Path, releases: str) -> None:
    """`etcdpyutl` converts the data of the members. The downgrade ends when all members run 3.6."""
    with MixedCluster(tmp_path, kinds_of(releases), FLAGS) as cluster:
        wait_for_version(cluster, "3.7")
        with Client(cluster.members[0].endpoint) as client:
            client.call(pb.DowngradeRequest(action=pb.DowngradeRequest.ENABLE, version="3.6"))
        wait_for_version(cluster, "3.6")
        with Writers(3, lambda: cluster.endpoints) as writers:
            for member, release in zip(cluster.members, releases.split(), strict=True):
                command = ["export", "--target-version=3.6"] if release == OURS else []
                change_in_place(cluster, member, "3.6", command)
                writers.wait_for_progress(3)
            eventually(
                lambda: not any(cluster.status(member).downgradeInfo.enabled for member in cluster.members)
            )
            for member in cluster.members:
                change_in_place(cluster, member, OURS, ["import"])
                writers.wait_for_progress(3)
            wait_for_version(cluster, "3.7")
        writers.check_history()
        cluster.check_equal_data()


@pytest.mark.parametrize("releases", [mix("3.5 3.5 3.6"), mix("3.5.1 3.5 3.6")])
def test_accounts_and_leases_that_each_member_has_imported_raise_no_alarm(
    tmp_path: Path, releases: str
) -> None:
    """Each member keeps what its own release of etcd has stored, with its own minimum TTL."""
    with MixedCluster(tmp_path, kinds_of(releases), (*FLAGS, "--bcrypt-cost=4")) as cluster:
        flags = cluster.flags
        cluster.flags = (*flags, "--election-timeout=4000")
        change_in_place(cluster, cluster.members[1], "3.5", [])
        cluster.flags = flags
        with Writers(1, lambda: cluster.endpoints) as writers:
            for number, member in enumerate(cluster.members):
                change_accounts_and_leases(cluster.members[0], number)
                change_in_place(cluster, member, OURS, ["import"])
                writers.wait_for_progress(3)
            for member in cluster.members:  # a start compares all data
                change_in_place(cluster, member, OURS, [])
                writers.wait_for_progress(10)
        cluster.check_equal_data()


def change_in_place(
    cluster: MixedCluster, member: ClusterMember, release: str, command: Sequence[str]
) -> None:
    """Stop a member and start it as another release. An `etcdpyutl` command may convert its data first."""
    cluster.stop_member(member)
    if command:
        directory = cluster.directory / member.name
        source = directory.rename(cluster.directory / f"{member.name}-before-{release}")
        assert utl([*command, f"--from={source}", f"--data-dir={directory}"]) == 0
    cluster.replace_kind(member, kinds_of(release)[0])
    cluster.start_member(member)
