"""A member that is killed while it applies a large entry ends with the same data as members of etcd."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from etcdpy.proto import rpc_pb2 as pb
from tests.support.client import Client
from tests.support.quorum import MixedCluster
from tests.support.scrape import scrape
from tests.support.waiting import eventually

pytestmark = pytest.mark.release


TXNS, PUTS, LEASE = 300, 128, 7


@pytest.mark.parametrize(
    "request_",
    [pb.DeleteRangeRequest(key=b"k/", range_end=b"k0"), pb.LeaseRevokeRequest(ID=LEASE)],
    ids=["delete", "revoke"],
)
def test_hashes_are_equal_after_a_crash(reference, candidate, tmp_path, request_):
    with MixedCluster(tmp_path, [reference, reference, candidate]) as cluster, ThreadPoolExecutor(1) as pool:
        leader, _, ours = cluster.members
        cluster.move_leader(leader)
        with Client(leader.endpoint) as client:
            client.call(pb.LeaseGrantRequest(ID=LEASE, TTL=600))
            for txn in range(TXNS):
                keys = [b"k/%d/%d" % (txn, number) for number in range(PUTS)]
                client.call(
                    pb.TxnRequest(success=[{"request_put": {"key": key, "lease": LEASE}} for key in keys])
                )
            filled = client.revision()
            cluster.wait_for_revision(filled)
            sent = pool.submit(client.outcome, request_)

            def has_begun():
                metrics = scrape(ours.endpoint)
                is_applying = metrics.value("etcdpy_scheduler_backlog", kind="entries") > 0
                return is_applying or metrics.value("etcd_debugging_mvcc_current_revision") > filled

            eventually(has_begun)
            cluster.kill(ours)
            sent.result()
            cluster.start_member(ours)
            assert client.put(b"after").header.revision == filled + 2
        cluster.check_equal_data(revisions=3)
