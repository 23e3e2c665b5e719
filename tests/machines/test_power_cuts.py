"""Three members on virtual machines lose power under load. `-rP` shows the figures of a run."""

import socket
import time
from types import SimpleNamespace

import pytest

from etcdpy.testing.ports import free_ports
from tests.machines.cluster import SECONDS_MAX, LostWrites, MachineCluster
from tests.machines.image import build_image, find_problem
from tests.machines.machine import connected_machines
from tests.support.tiers import needs
from tests.support.waiting import eventually

pytestmark = [pytest.mark.explore, needs(find_problem), pytest.mark.timeout(3600)]

ROUNDS = 3


@pytest.fixture(scope="module")
def image(tmp_path_factory):
    return build_image(tmp_path_factory.mktemp("image"))


@pytest.fixture
def cluster(image, tmp_path):
    with connected_machines(image, tmp_path, 3) as machines:
        cluster = MachineCluster(machines)
        cluster.boot(machines)
        yield cluster


def followers(cluster, leader):
    return [machine for machine in cluster.machines if machine is not leader]


def boot_the_rest(cluster):
    cluster.boot([machine for machine in cluster.machines if not machine.has_power])


def cut_the_leader(cluster):
    cluster.cut_power_under_load(lambda leader: [leader])


def cut_a_follower(cluster):
    cluster.cut_power_under_load(lambda leader: followers(cluster, leader)[:1])


def cut_all(cluster):
    leader = cluster.cut_power_under_load(lambda _: cluster.machines)
    # The leader's log would replace whatever the followers have lost, so they are checked without it.
    cluster.boot(followers(cluster, leader))
    cluster.check()


def cut_a_follower_and_then_the_rest(cluster):
    """Return the machine that lacks the last writes, and the leader and the follower that have them."""
    cut_a_follower(cluster)
    (behind,) = [machine for machine in cluster.machines if not machine.has_power]
    leader = cluster.cut_power_under_load(lambda _: cluster.running)
    (follower,) = [machine for machine in followers(cluster, leader) if machine is not behind]
    return behind, leader, follower


# With all three running, a write that one member has acknowledged too early is usually on the two other
# disks. In these two cuts, the last writes must come from a single disk.
def keep_only_the_leader(cluster):
    behind, leader, _ = cut_a_follower_and_then_the_rest(cluster)
    cluster.boot([behind, leader])
    cluster.check()


def keep_only_a_follower(cluster):
    behind, _, follower = cut_a_follower_and_then_the_rest(cluster)
    cluster.boot([behind, follower])
    cluster.check()


def report(text):
    print(text, flush=True)  # noqa: T201 - the figures of the run


def test_power_cuts_lose_no_acknowledged_write(cluster):
    cuts = [cut_the_leader, cut_a_follower, cut_all, keep_only_the_leader, keep_only_a_follower]
    for number, cut in enumerate(cuts * ROUNDS, 1):
        started = time.monotonic()
        cut(cluster)
        boot_the_rest(cluster)
        cluster.check()
        seconds = time.monotonic() - started
        report(f"{number:2} {cut.__name__:20} {seconds:3.0f} s, {len(cluster.acknowledged)} writes checked")


def test_a_power_cut_without_fsync_loses_writes(cluster):
    """The control: if this lost nothing, the other test would prove nothing about fsync.

    A cluster that has never synced would lose its whole data directory. So this one first runs with fsync,
    and must lose only writes from the time without it.
    """
    cluster.extra_flags = ("--unsafe-no-fsync",)
    cut_all(cluster)
    boot_the_rest(cluster)
    synced = set(cluster.acknowledged)

    with pytest.raises(LostWrites) as lost:
        cut_all(cluster)

    assert lost.value.keys.isdisjoint(synced)
    report(f"{lost.value}; {len(synced)} were written with fsync")


def test_a_timeout_does_not_count_as_lost_writes(monkeypatch):
    monkeypatch.setattr("tests.machines.cluster.SECONDS_MAX", 0)
    endpoint = f"127.0.0.1:{free_ports(1)[0]}"
    silent = SimpleNamespace(name="m1", endpoint=endpoint, has_power=True, has_halted=False, console="")
    cluster = MachineCluster([silent])
    cluster.acknowledged[b"key/0"] = 2
    with pytest.raises(AssertionError, match="waiting for the keys of m1") as timeout:
        cluster.check()
    assert not isinstance(timeout.value, LostWrites)


def test_a_machine_cannot_connect_to_its_host(image, tmp_path):
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        connected_machines(image, tmp_path, 1) as (machine,),
    ):
        # Without a restriction, QEMU would forward this address to the host's loopback.
        address = ("10.0.2.2", listener.getsockname()[1])
        machine.boot("-c", f'"import socket; socket.create_connection({address}, 10)"')
        eventually(lambda: machine.has_halted, SECONDS_MAX)
    assert "ConnectionRefusedError" in machine.console
