"""Self-maintenance of real processes, with its real waiting times, also beside etcd."""

import time
from collections import deque
from typing import TYPE_CHECKING

import grpc
import pytest

from etcdpy.client import rpcs
from etcdpy.proto import rpc_pb2 as pb
from tests.support.client import Client, Refusal
from tests.support.quorum import MixedCluster
from tests.support.scrape import scrape
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from pathlib import Path

    from tests.support.programs import Kind

pytestmark = pytest.mark.release

QUOTA = 6 << 20
PUTS_PER_S = 1000
VALUE = bytes(1000)


def actions(cluster: MixedCluster, action: str) -> list[float]:
    pages = [scrape(member.endpoint) for member in cluster.members]
    return [page.value("etcdpy_maintenance_actions_total", action=action) for page in pages]


@pytest.mark.timeout(300)
def test_ten_times_the_quota_is_written_without_an_error(candidate: Kind, tmp_path: Path) -> None:
    flags = [f"--quota-backend-bytes={QUOTA}", "--compact-on-quota"]
    with (
        MixedCluster(tmp_path, [candidate] * 3, flags) as cluster,
        grpc.insecure_channel(cluster.leader().endpoint) as channel,
        Client(cluster.members[0].endpoint) as client,
    ):
        put = channel.unary_unary(rpcs.PUT.path, pb.PutRequest.SerializeToString, pb.PutResponse.FromString)
        under_way, began = deque(), time.monotonic()
        for number in range(10 * QUOTA // len(VALUE)):
            time.sleep(max(began + number / PUTS_PER_S - time.monotonic(), 0))
            under_way.append(put.future(pb.PutRequest(key=b"%d" % (number % 100), value=VALUE), timeout=30))
            revision = under_way.popleft().result().header.revision if len(under_way) > 100 else 0
            if number % 250 == 0 and revision > PUTS_PER_S:
                watch = client.watch_stream()
                watch.create(key=b"0", start_revision=revision - PUTS_PER_S)
                assert watch.wait(lambda watch=watch: len(watch.responses) > 1)
                assert watch.responses[1].events, watch.responses[1]
                watch.close()
        for future in under_way:
            future.result()
        assert not client.call(pb.AlarmRequest()).alarms
        assert sum(actions(cluster, "compact")) >= 10


def test_writes_work_within_a_minute_after_a_compaction(candidate: Kind, tmp_path: Path) -> None:
    with (
        MixedCluster(tmp_path, [candidate] * 3, [f"--quota-backend-bytes={QUOTA}"]) as cluster,
        Client(cluster.members[0].endpoint) as client,
    ):
        put = pb.PutRequest(key=b"key", value=100 * VALUE)
        while not isinstance(client.outcome(put), Refusal):
            pass
        eventually(lambda: client.call(pb.AlarmRequest()).alarms)
        # A member that compacts its last writes before it has flushed them may need no defragmentation.
        for member in cluster.members:
            with Client(member.endpoint) as one:
                eventually(lambda one=one: one.call(pb.StatusRequest()).dbSize > 0.9 * QUOTA)
        client.call(pb.CompactionRequest(revision=client.revision()))
        eventually(lambda: not isinstance(client.outcome(pb.PutRequest(key=b"key")), Refusal), 60)
        assert actions(cluster, "defragment") == [1, 1, 1]


@pytest.mark.timeout(120)
def test_the_alarm_stays_until_a_member_of_etcd_has_room(
    reference: Kind, candidate: Kind, tmp_path: Path
) -> None:
    with MixedCluster(
        tmp_path, [candidate, reference, candidate], [f"--quota-backend-bytes={QUOTA}"]
    ) as cluster:
        ours, theirs, _ = cluster.members
        with Client(ours.endpoint) as client, Client(theirs.endpoint) as etcd:
            while etcd.call(pb.StatusRequest()).dbSize < 0.91 * QUOTA:
                client.put(b"key", 30 * VALUE)
                etcd.call(pb.HashRequest())  # commits its backend
            assert isinstance(client.outcome(pb.PutRequest(key=b"key", value=1500 * VALUE)), Refusal)
            client.call(pb.CompactionRequest(revision=client.revision()))
            eventually(lambda: "is not below 90% of its quota" in ours.log_path.read_text(), 60)
            assert [one.memberID for one in client.call(pb.AlarmRequest()).alarms] == [cluster.id_of(ours)]
            etcd.call(pb.DefragmentRequest())
            eventually(lambda: not client.call(pb.AlarmRequest()).alarms)
