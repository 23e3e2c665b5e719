"""A follower that lags behind the log in memory gets entries from the write-ahead log, or else a snapshot."""

import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.tasks import raft_snapshots
from tests.server.three_members import ThreeMembers

pytestmark = [pytest.mark.land, pytest.mark.patches]  # the simulator puts its own disk under the member


@pytest.mark.parametrize(("max_wals", "gets_snapshot"), [(0, False), (1, True)])
def test_a_follower_gets_a_snapshot_only_if_its_entries_were_removed(max_wals, gets_snapshot):
    cluster = ThreeMembers(rows_max=16, snapshot_count=20, max_wals=max_wals, pre_vote=True)
    leader = cluster.elect()
    follower, _ = cluster.others(leader)
    cluster.run_for(1)
    state = follower.member.state
    cluster.disconnect(follower, *cluster.others(follower))
    for number in range(100):
        cluster.propose(leader, "put", pb.PutRequest(key=b"%d" % number, value=bytes(200)))
    assert leader.node.first_index > follower.node.last_index + 50

    cluster.reconnect()
    cluster.run_until(lambda: follower.member.applied_index == leader.member.applied_index)
    assert follower.backend.digest == leader.backend.digest
    assert (follower.member.state is not state) == gets_snapshot


def test_old_entries_leave_the_memory_of_members_that_write_little():
    cluster = ThreeMembers(snapshot_count=10_000, max_wals=0)
    leader = cluster.elect()
    for number in range(20):
        cluster.propose(leader, "put", pb.PutRequest(key=b"%d" % number, value=bytes(200)))
    written = leader.node.last_index
    cluster.run_for(1)
    assert all(one.node.first_index > written for one in cluster.processes)


def test_entries_that_left_the_memory_count_towards_the_next_snapshot(monkeypatch):
    """Otherwise slow writes of large values fill the volume, and the memory of the next start."""
    monkeypatch.setattr(raft_snapshots, "LOG_BYTES_MAX", 10_000)
    cluster = ThreeMembers(snapshot_count=10_000, max_wals=0)
    leader = cluster.elect()
    for _ in range(6):
        cluster.propose(leader, "put", pb.PutRequest(key=b"key", value=bytes(2_500)))
        cluster.run_for(0.6)
    assert all(one.runtime.storage.snapshot_index > 0 for one in cluster.processes)


def test_evicting_entries_does_not_dump_the_store(monkeypatch):
    cluster = ThreeMembers(snapshot_count=10_000, max_wals=0)
    leader = cluster.elect()
    monkeypatch.setattr(leader.member.state.extension, "snapshot_data", lambda: pytest.fail("dumped"))
    cluster.propose(leader, "put", pb.PutRequest(key=b"key"))
    written = leader.node.last_index
    cluster.run_for(1)
    assert leader.node.first_index > written


def test_a_leader_keeps_old_entries_for_a_follower_and_its_successor_reads_them_from_disk():
    cluster = ThreeMembers(snapshot_count=10_000, max_wals=0, pre_vote=True)
    leader = cluster.elect()
    follower, successor = cluster.others(leader)
    cluster.run_for(1)
    state = follower.member.state
    cluster.disconnect(follower, leader, successor)
    for number in range(20):
        cluster.propose(leader, "put", pb.PutRequest(key=b"%d" % number, value=bytes(200)))
    cluster.run_for(1)
    assert leader.node.first_index <= follower.node.last_index + 1 < successor.node.first_index

    cluster.disconnect(leader, follower, successor)
    cluster.run_until(lambda: successor.member.is_leader)
    cluster.run_until(lambda: follower.member.applied_index == successor.member.applied_index)
    assert follower.backend.digest == successor.backend.digest
    assert follower.member.state is state


def test_a_member_whose_attributes_arrive_in_a_snapshot_does_not_wait_for_their_entry():
    """A new member serves clients only when they are published."""
    cluster = ThreeMembers(rows_max=16, snapshot_count=20, max_wals=1, pre_vote=True)
    leader = cluster.elect()
    follower, _ = cluster.others(leader)
    cluster.run_for(1)
    state, publishing = follower.member.state, follower.runtime.background.publishing
    publishing.is_published = False
    publishing.maybe_publish()
    follower.run_pending()
    cluster.frozen = follower
    cluster.run_for(0.2)
    cluster.disconnect(follower, *cluster.others(follower))
    for number in range(100):
        leader.member.propose_internal("put", pb.PutRequest(key=b"%d" % number, value=bytes(200)))
        leader.run_pending()
        cluster.pass_time(0.01)
    cluster.run_for(0.5)

    cluster.frozen = None
    cluster.reconnect()
    cluster.run_until(lambda: follower.member.state is not state)
    cluster.run_for(0.5)
    assert publishing.is_published
