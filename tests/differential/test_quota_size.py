"""The same quota holds the same data as in etcd."""

import random
from typing import TYPE_CHECKING

import pytest

from etcdpy.proto import rpc_pb2 as pb
from tests.support.client import Client
from tests.support.quorum import MixedCluster
from tests.support.server import pair
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from pathlib import Path

    from tests.support.programs import Kind

pytestmark = pytest.mark.release


# The length of the keys, and the lengths of the values, which follow each other at random.
SHAPES = {
    "small": (90, [50]),
    "long keys": (1200, [10]),
    "a third of a page": (20, [1024]),
    "half of a page": (20, [2048]),
    "a page": (20, [4096]),
    "large": (20, [100_000]),
    "mixed": (60, [300, 500, 500, 2100, 2100, 7000]),
}


def fill(client: Client, key_bytes: int, sizes: list[int], total_bytes: int, lease: int = 0) -> None:
    rng = random.Random(1)
    while total_bytes > 0:
        txn = pb.TxnRequest()
        while total_bytes > 0 and len(txn.success) < 100:
            put = txn.success.add().request_put
            put.key, put.value, put.lease = rng.randbytes(key_bytes), bytes(rng.choice(sizes)), lease
            total_bytes -= put.ByteSize()
        client.call(txn)


def defragmented_size(client: Client) -> int:
    client.call(pb.DefragmentRequest())
    return client.call(pb.StatusRequest()).dbSize


def test_records_of_any_size_count_as_in_etcd(reference: Kind, candidate: Kind, tmp_path: Path) -> None:
    growth: dict[str, list[int]] = {name: [] for name in SHAPES}
    with pair(reference, candidate, tmp_path, ["--unsafe-no-fsync"]) as servers:
        for server in servers:
            with Client(server.endpoint) as client:
                client.call(pb.LeaseGrantRequest(ID=7, TTL=1000))
                size = defragmented_size(client)
                for name, (key_bytes, sizes) in SHAPES.items():
                    fill(client, key_bytes, sizes, 700_000, lease=7)
                    before, size = size, defragmented_size(client)
                    growth[name].append(size - before)
    ratios = {name: round(ours / etcd, 2) for name, (etcd, ours) in growth.items()}
    assert all(0.85 <= ratio <= 1.05 for ratio in ratios.values()), ratios


def test_a_member_that_joins_a_nearly_full_etcd_raises_no_alarm(
    reference: Kind, candidate: Kind, tmp_path: Path
) -> None:
    quota = 2 << 20
    flags = [f"--quota-backend-bytes={quota}"]
    with MixedCluster(tmp_path, [reference], flags) as cluster, Client(cluster.members[0].endpoint) as client:
        fill(client, 90, [50], 1_100_000)
        while defragmented_size(client) < 0.9 * quota:
            fill(client, 90, [50], 50_000)
        learner = cluster.new_member("learner", candidate)
        cluster.join(learner, learner=True)
        cluster.wait_for_revision(client.put(b"after the join").header.revision)
        with Client(learner.endpoint) as joined:
            eventually(lambda: joined.call(pb.StatusRequest()).dbSize > 0.8 * quota)
        cluster.wait_for_revision(client.put(b"after its flush").header.revision)
        assert cluster.status(learner).dbSize < 0.95 * quota
        assert not client.call(pb.AlarmRequest()).alarms
