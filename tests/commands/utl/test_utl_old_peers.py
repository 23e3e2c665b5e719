"""`import` and `export` warn if the converted member would share a cluster with etcd 3.4."""

import pytest

from etcdpy.testing.cluster import Cluster
from tests.support.waiting import eventually

pytestmark = pytest.mark.cluster


@pytest.mark.parametrize("size", [1, 2])
def test_a_conversion_warns_about_peers_of_etcd_3_4(utl, tmp_path, size):
    with Cluster(tmp_path / "cluster", size=size) as cluster:
        member = cluster.members[0]
        eventually(lambda: 'for version","cluster-version":"3.7"' in member.log_path.read_text())
        cluster.stop_member(member)
    for version in ("3.0", "3.4", "3.5"):
        source, target = f"--from={cluster.directory / member.name}", tmp_path / version
        exported = utl.run("export", source, f"--data-dir={target}", f"--target-version={version}")
        imported = utl.run("import", f"--from={target}", f"--data-dir={target}-back")
        for result in (exported, imported):
            assert result.code == 0, result.errors
            assert ("convert all members" in result.errors) == (version == "3.4" and size > 1)
