"""A program for the first release's `Network`, which reaches each member at the address of its namespace."""

from __future__ import annotations

import contextlib
import sys
from typing import TYPE_CHECKING

from etcdpy.testing.namespaces import Namespace
from tests.support.networks import needs_namespaces

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = needs_namespaces

PROGRAM = """
import pathlib, socket, subprocess, sys
from etcdpy.testing.cluster import Cluster
from etcdpy.testing.firewall import Partition, Party
from etcdpy.testing.namespaces import Network, Place, run

def names():
    return socket.if_nameindex(), subprocess.check_output(["ip", "netns"])

run("mount", "-t", "tmpfs", "tmpfs", "/run")
before = names()
with Network("10.83.9") as network:
    place = network.add()
    assert isinstance(place, Place) and place.address == "10.83.9.1"
    socket.create_server(("10.83.9.254", 0)).close()
    assert network.places == [place]
    assert b"10.83.9.1" in subprocess.check_output(["ip", "netns", "exec", place.name, "ip", "addr"])
    network.close()
    assert names() == before

with Network() as network:
    place, cluster = network.add(), Cluster(pathlib.Path(sys.argv[1]), 1)
    assert names() == before
    member = cluster.members[0]
    member.host, member.place = place.address, place.command
    with cluster, Partition(parties=[place.party]) as partition:
        with cluster.client() as client:
            client.put("greeting", "hello")
        partition.cut(place.party, Party("10.83.7.254", place.party.firewall))
        with socket.socket() as probe:
            probe.settimeout(0.1)
            assert probe.connect_ex((member.host, member.client_port)) != 0
        assert any(one.packets for one in place.party.firewall.list(partition.chain))
assert names() == before
"""


def test_the_machine_reaches_its_places_and_keeps_no_trace(tmp_path: Path) -> None:
    # The program's "machine" is a namespace, too.
    with contextlib.closing(Namespace()) as machine:
        machine.run("ip", "link", "set", "lo", "up")
        machine.run("unshare", "--mount", sys.executable, "-W", "ignore", "-c", PROGRAM, str(tmp_path))
