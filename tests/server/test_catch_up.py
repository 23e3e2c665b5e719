"""A follower that lags behind the log in memory gets entries from the write-ahead log, or else a snapshot."""

import pytest

from etcdpy.proto import rpc_pb2 as pb
from tests.server.three_members import ThreeMembers

pytestmark = pytest.mark.patches  # the simulator puts its own disk under the member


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
