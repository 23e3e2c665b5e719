"""Only the member that responds to a Txn reads its ranges."""

import pytest

from etcdpy.proto import rpc_pb2 as pb
from tests.server.three_members import ThreeMembers

pytestmark = [pytest.mark.land, pytest.mark.patches]  # the simulator puts its own disk under the member


def test_followers_apply_a_txn_without_reading() -> None:
    cluster = ThreeMembers()
    leader = cluster.elect()
    cluster.propose(leader, "put", pb.PutRequest(key=b"k1", value=b"v"))
    stores = [process.member.state.store for process in cluster.processes]
    before = [store.metrics.ranges for store in stores]
    txn = pb.TxnRequest()
    txn.success.add().request_put.key = b"k2"
    txn.success.add().request_range.MergeFrom(pb.RangeRequest(key=b"k", range_end=b"l"))
    txn.success.add().request_delete_range.MergeFrom(
        pb.DeleteRangeRequest(key=b"k", range_end=b"l", prev_kv=True)
    )
    cluster.propose(leader, "txn", txn)
    cluster.run_until(lambda: len({store.revision for store in stores}) == 1)
    reads = [store.metrics.ranges - count for store, count in zip(stores, before, strict=True)]
    assert sorted(reads) == [0, 0, 2]
