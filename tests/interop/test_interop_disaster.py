"""Acknowledged writes survive when all members of a mixed cluster are killed, or one loses its disk."""

import shutil
from typing import TYPE_CHECKING

import pytest

from tests.support.quorum import MixedCluster
from tests.support.releases import OLD, kinds_of, mix, with_corruption_checks
from tests.support.writers import Writers

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.release


@pytest.mark.parametrize(
    ("releases", "rounds"),
    [
        mix("3.7 3.6 ours", 2),
        mix("3.7 3.7 ours", 10, slow=True),
        mix("3.7 ours ours", 10, slow=True),
        mix("3.7 3.5 ours", 10, slow=True),
        mix("3.7 3.5.1 ours", 10, slow=True),
        mix("3.7 3.6 3.5.1 ours ours", 10, slow=True),
    ],
)
def test_no_write_is_lost_when_all_members_are_killed(tmp_path: Path, releases: str, rounds: int) -> None:
    with MixedCluster(tmp_path, with_corruption_checks(kinds_of(releases))) as cluster:
        with Writers(5, lambda: cluster.endpoints) as writers:
            for number in range(rounds):
                cluster.move_leader(cluster.members[number % len(cluster.members)])
                writers.wait_for_progress(5)
                for member, release in zip(cluster.members, releases.split(), strict=True):
                    # etcd 3.5.0 to 3.5.2 lose applied writes when they are killed under load.
                    if release == OLD:
                        cluster.stop_member(member)
                cluster.kill_all()
                cluster.start_all()
                writers.wait_for_progress(2)
        writers.check_history()
        cluster.check_equal_data()
        assert cluster.ctl("alarm", "list") == ""


@pytest.mark.parametrize(
    "releases", [mix("3.7 3.6 3.6 ours", slow=True), mix("3.5.1 3.5.1 3.7 ours", slow=True)]
)
def test_no_write_is_lost_when_members_without_disks_are_replaced(tmp_path: Path, releases: str) -> None:
    """Each member in turn is killed with its data, removed, and replaced by a new one of its kind.

    Two members have the oldest release. If none was left, the cluster's version would rise above it.
    """
    with MixedCluster(tmp_path, kinds_of(releases), ("--strict-reconfig-check=false",)) as cluster:
        with Writers(3, lambda: cluster.endpoints) as writers:
            for number, lost in enumerate(list(cluster.members)):
                writers.wait_for_progress(5)
                identity = cluster.id_of(lost)
                cluster.kill(lost)
                shutil.rmtree(tmp_path / lost.name)
                cluster.members.remove(lost)
                cluster.leader()
                assert cluster.ctl("member", "remove", f"{identity:x}") is not None
                cluster.join(cluster.new_member(f"new{number}", cluster.kind_of(lost)))
                writers.wait_for_progress(5)
        writers.check_history()
        cluster.check_equal_data()
