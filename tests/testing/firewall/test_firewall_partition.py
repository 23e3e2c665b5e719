"""`Partition` with single packets. `tests/cluster/test_cluster_network.py` tests clusters."""

import sys
from typing import TYPE_CHECKING

import pytest

from etcdpy.testing.firewall import Partition, Rule
from etcdpy.testing.namespaces import Namespace, Network
from tests.support.networks import needs_namespaces
from tests.support.waiting import eventually

if TYPE_CHECKING:
    from collections.abc import Iterator

pytestmark = [pytest.mark.release, needs_namespaces]

SEND = """
import socket, sys
family = socket.AF_INET6 if ":" in sys.argv[1] else socket.AF_INET
socket.socket(family, socket.SOCK_DGRAM).sendto(b"hello", (sys.argv[1], 9))
"""


@pytest.fixture(scope="module", params=["ipv4", "ipv6"])
def network(request: pytest.FixtureRequest) -> Iterator[Network]:
    with Network(ipv6=request.param == "ipv6") as made:
        for _ in range(3):
            made.add()
        yield made


def received(sender: Namespace, receiver: Namespace) -> bool:
    """Send a packet, and return whether it has passed the rules of the partition."""
    counted = Rule(target="", source=sender.address, protocol="udp")
    first = Rule(target="", source=sender.address, protocol="udp", comment="first")
    receiver.firewall.insert("INPUT", first)
    receiver.firewall.append("INPUT", counted)
    sender.run(sys.executable, "-I", "-S", "-c", SEND, receiver.address)
    eventually(lambda: receiver.firewall.rules("INPUT")[0].packets == 1)
    passed = receiver.firewall.rules("INPUT")[-1].packets == 1
    for rule in (first, counted):
        receiver.firewall.delete("INPUT", rule)
    return passed


def test_partition_drops_packets_in_one_direction_or_both(network: Network) -> None:
    one, other, third = network.namespaces
    with Partition(namespace.network_host for namespace in network.namespaces) as partition:
        partition.cut(one.network_host, other.network_host, one_way=True)
        assert not received(one, other)
        assert partition.dropped() == 1
        assert received(other, one)
        partition.heal(one.network_host, other.network_host)
        assert received(one, other)
        partition.isolate(one.network_host)
        assert (received(third, one), received(one, third), received(third, other)) == (False, False, True)
        partition.heal_all()
        assert received(third, one)
        partition.isolate(one.network_host)
    assert received(third, one)
    assert one.firewall.chains() == ["INPUT", "FORWARD", "OUTPUT"]
