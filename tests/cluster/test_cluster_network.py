"""Network faults between real processes, with network namespaces and firewall rules.

`test_cluster_partitions` has similar tests that do not need root: they block traffic in the peer transport.
"""

import contextlib
import itertools
import time
from typing import TYPE_CHECKING

import grpc
import pytest

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.testing.firewall import Partition
from etcdpy.testing.namespaces import Network
from tests.support.client import Client
from tests.support.networks import needs_namespaces
from tests.support.quorum import MixedCluster
from tests.support.waiting import eventually
from tests.support.writers import Writer

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from etcdpy.testing.firewall import NetworkHost
    from tests.support.programs import Kind

pytestmark = [pytest.mark.release, needs_namespaces]

DELAY_SECONDS = 0.05
PUTS = 5
# The tests share a cluster, so each writer has a prefix of its own.
PREFIXES = (b"writer-%d/" % number for number in itertools.count())


@contextlib.contextmanager
def putting(endpoints: Sequence[str]) -> Iterator[Writer]:
    """Put new keys, at each endpoint in turn. At the end, no acknowledged key may be missing.

    Unlike `Writers`, it repeats no put. One that has timed out can arrive when a link is healed, and would
    then replace a later value.
    """
    prefix = next(PREFIXES)

    def put(number: int) -> bytes:
        key = prefix + b"%d" % number
        clients[number % len(clients)].ask(pb.PutRequest(key=key), pb.PutResponse, 0.5)
        return key

    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(Client(endpoint)) for endpoint in endpoints]
        with Writer(put) as writer:
            yield writer
        for client in clients:
            stored = {kv.key for kv in client.range(prefix, prefix + b"\xff").kvs}
            assert set(writer.acknowledged.values()) <= stored


@pytest.fixture(scope="module", params=["ipv4", pytest.param("ipv6", marks=pytest.mark.release)])
def network(request: pytest.FixtureRequest) -> Iterator[Network]:
    with Network(ipv6=request.param == "ipv6") as made:
        yield made


@pytest.fixture(scope="module")
def cluster(network: Network, candidate: Kind, tmp_path_factory: pytest.TempPathFactory) -> MixedCluster:
    flags = ("--heartbeat-interval=50", "--election-timeout=500")
    return MixedCluster(tmp_path_factory.mktemp("cluster"), [candidate] * 3, flags)


@pytest.fixture(scope="module")
def hosts(network: Network, cluster: MixedCluster) -> Iterator[dict[str, NetworkHost]]:
    placed = network.place(cluster.members)
    with cluster:
        yield placed


@pytest.mark.parametrize("one_way", [False, True])
def test_follower_that_returns_does_not_depose_the_leader(
    cluster: MixedCluster, hosts: dict[str, NetworkHost], one_way: bool
) -> None:
    """Raft thesis, section 9.6. With `one_way`, the leader still receives what the follower sends."""
    leader = cluster.leader()
    follower = next(member for member in cluster.members if member is not leader)
    term = cluster.status(leader).raftTerm
    with Partition(hosts.values()) as partition:
        partition.cut(hosts[leader.name], hosts[follower.name], one_way=one_way)
        eventually(lambda: cluster.status(follower).leader == 0)
        with Client(leader.endpoint) as client:
            client.put(b"meanwhile", b"1")
        assert partition.dropped() > 0
    eventually(lambda: cluster.status(follower).leader == cluster.id_of(leader))
    assert cluster.status(leader).raftTerm == term


def test_leader_without_quorum_is_replaced(cluster: MixedCluster, hosts: dict[str, NetworkHost]) -> None:
    leader = cluster.leader()
    others = [member for member in cluster.members if member is not leader]
    with (
        Client(leader.endpoint) as minority,
        Client(others[0].endpoint) as majority,
        putting([other.endpoint for other in others]) as puts,
        Partition(hosts.values()) as partition,
    ):
        partition.isolate(hosts[leader.name])
        puts.wait_for_progress(PUTS)
        majority.put(b"meanwhile", b"2")
        for request in (pb.RangeRequest(key=b"meanwhile"), pb.PutRequest(key=b"meanwhile", value=b"3")):
            with pytest.raises(grpc.RpcError):
                minority.call(request, 0.3)
        assert majority.range(b"meanwhile").kvs[0].value == b"2"


def test_leader_that_can_only_receive_is_replaced(
    cluster: MixedCluster, hosts: dict[str, NetworkHost]
) -> None:
    leader = cluster.leader()
    others = [member for member in cluster.members if member is not leader]
    with (
        putting([other.endpoint for other in others]) as puts,
        Partition(hosts.values()) as partition,
    ):
        for other in others:
            partition.cut(hosts[leader.name], hosts[other.name], one_way=True)
        eventually(lambda: cluster.status(others[0]).leader in {cluster.id_of(other) for other in others})
        puts.wait_for_progress(PUTS)


def test_slow_links_slow_writes_down(cluster: MixedCluster, hosts: dict[str, NetworkHost]) -> None:
    leader = cluster.leader()
    term = cluster.status(leader).raftTerm
    with (
        Client(leader.endpoint) as client,
        putting(cluster.endpoints) as puts,
        Partition(hosts.values()) as partition,
    ):
        puts.wait_for_progress(PUTS)
        for one, other in itertools.combinations(hosts.values(), 2):
            partition.delay(one, other, DELAY_SECONDS)
        puts.wait_for_progress(PUTS)
        started = time.monotonic()
        client.put(b"slow")
        assert time.monotonic() - started >= 2 * DELAY_SECONDS
        assert cluster.status(leader).raftTerm == term


def test_lost_packets_stop_no_client(cluster: MixedCluster, hosts: dict[str, NetworkHost]) -> None:
    with putting(cluster.endpoints) as puts, Partition(hosts.values()) as partition:
        for one, other in itertools.combinations(hosts.values(), 2):
            partition.cut(one, other, loss=0.05)
        eventually(lambda: partition.dropped() >= 5)
        puts.wait_for_progress(PUTS)
