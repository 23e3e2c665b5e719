"""Conversions warn about peers of etcd 3.4, and refuse the data of an etcd after 3.7."""

import pytest

from etcdpy.testing.cluster import Cluster
from tests.support.waiting import eventually

pytestmark = pytest.mark.release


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


def test_data_of_a_later_etcd_is_refused_before_a_member_is_built(utl, tmp_path):
    with Cluster(tmp_path / "cluster", size=1) as cluster:
        member = cluster.members[0]
        eventually(lambda: 'for version","cluster-version":"3.7"' in member.log_path.read_text())
        cluster.stop_member(member)
    later = tmp_path / "later"
    assert utl.run("export", f"--from={cluster.directory / member.name}", f"--data-dir={later}").code == 0
    database = later / "member/snap/db"
    database.write_bytes(database.read_bytes().replace(b"clusterVersion3.7.0", b"clusterVersion3.8.0"))
    for command in (("import", f"--from={later}"), ("snapshot", "restore", database, "--skip-hash-check")):
        result = utl.run(*map(str, command), f"--data-dir={tmp_path}/new")
        assert result.code == 1
        assert "this data is of etcd 3.8" in result.errors
        assert not (tmp_path / "new").exists()
