"""The hashes that members need before they send a snapshot do not wait for those of clients."""

import pytest

from etcdpy.proto import rpc_pb2 as pb
from tests.server.three_members import ThreeMembers

pytestmark = [pytest.mark.land, pytest.mark.patches]


@pytest.mark.parametrize(
    ("revision", "order"),
    [
        (60, [50, "peer", 51, 52, 53]),
        (52, [50, 52, "peer", 51, 53]),
        (50, [50, "peer", 51, 52, 53]),
    ],
)
def test_a_peer_waits_only_for_the_running_hash(revision, order):
    cluster = ThreeMembers(rows_max=6)
    leader = cluster.elect()
    for number in range(60):
        cluster.propose(leader, "put", pb.PutRequest(key=b"%02d" % number))
    ended = []
    for asked in range(50, 54):
        leader.api.hash_kv(asked, lambda found, _: ended.append(found.revision))
    leader.peer_api.hash_kv(revision, lambda status, body: ended.append("peer" if status == 200 else body))
    cluster.run_until(lambda: len(ended) == len(order))
    assert ended == order
