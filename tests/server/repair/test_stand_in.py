"""A member of several that starts without its database: its advice, and how it finds its peers."""

import pytest

from etcdpy.server.startup.bootstrap import layout
from etcdpy.storage import wal
from etcdpy.storage.backend import BackendCorrupt
from tests.server.repair.damaged_cluster import Cluster, value

pytestmark = [pytest.mark.land, pytest.mark.patches]  # the simulator replaces the disk


def test_a_member_whose_snapshot_has_no_members_is_repaired():
    cluster = Cluster(snapshot_count=2)
    leader, follower, _ = cluster.roles
    machine = follower.machine
    files = wal.SnapshotFiles(layout(machine.config).snap_dir, files=machine.disk)
    snapshots = list(files.valid_snapshots())
    assert snapshots
    for snapshot in snapshots:
        snapshot.ClearField("data")
        files.save(snapshot)
    follower = cluster.restart(follower, is_unreadable=True)
    assert len(follower.node.conf_state.voters) == 3
    assert not any(one.peer_urls for one in follower.member.state.membership.members)
    cluster.await_repair()
    cluster.put(follower, b"a", b"2")
    assert value(follower, b"a") == b"2"
    assert follower.member.state.membership.members == leader.member.state.membership.members


def test_a_member_of_several_that_cannot_start_is_advised_a_replacement():
    cluster = Cluster(auto_maintenance=False)
    with pytest.raises(BackendCorrupt, match=r"To replace it, .* --join") as refused:
        cluster.restart(cluster.roles[1], is_unreadable=True)
    assert "restore" not in str(refused.value)


def test_a_member_without_a_database_finds_its_peers_in_the_raft_snapshot():
    cluster = Cluster(snapshot_count=2)
    follower = cluster.roles[1]
    urls = [member.peer_urls for member in follower.member.state.membership.members]
    follower = cluster.restart(follower, is_unreadable=True)
    assert [member.peer_urls for member in follower.member.state.membership.members] == urls
