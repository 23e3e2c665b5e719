"""Switchovers and failovers under an application's load. Each checks that nothing is lost, and returns its
timings, which only `benchmarks.second_site` judges.
"""

import itertools
import json
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from etcdpy.client import Client, EtcdError, prefix
from tests.cluster.two_sites import SECONDS_MAX, Site, TwoSites, names
from tests.support.server import READY_LINE
from tests.support.waiting import eventually
from tests.support.writers import Writer
lazy from etcdpy.testing.cluster import ClusterMember

# A renewal thread has to keep this lease alive across every change of the leader.
SHORT_TTL_S = 30
WRITE_PAUSE_S = 0.05


def add_replicas(sites: TwoSites, members: Site) -> None:
    sites.boot(*members)
    sites.ready(*members)


@contextmanager
def writing(client: Client, folder: str) -> Iterator[Writer]:
    """Write new keys. The writer records each key, the header of its response, and when that arrived."""

    def write(number: int):
        key = f"{folder}{number:07}".encode()
        try:
            return key, client.put(key, "").header, time.monotonic()
        except EtcdError as error:
            sys.stderr.write(f"{time.strftime('%T')} the put of {key} has failed: {error}\n")
            raise

    with Writer(write, WRITE_PAUSE_S) as writer:
        writer.wait_for_progress()
        yield writer


def acknowledged(writer: Writer) -> set[bytes]:
    return {key for key, _, _ in writer.acknowledged.values()}


@contextmanager
def application(sites: TwoSites, folder: str) -> Iterator[Writer]:
    """Run a writer, a watcher and a lease. Check at the end that no write, event or lease is lost."""
    with (
        sites.connect(*sites.members) as client,
        client.lease(SHORT_TTL_S) as lease,
        client.watch(prefix(folder)) as watch,
    ):
        client.put("renewed", "", lease=lease)
        with writing(client, folder) as writer:
            yield writer
            writer.wait_for_progress()
        stored = sorted(client.get(prefix(folder)), key=lambda record: record.mod_revision)
        assert acknowledged(writer) <= {record.key for record in stored}
        seen = []
        while not seen or seen[-1].mod_revision < stored[-1].mod_revision:
            seen += [event.kv for event in watch.next_batch(SECONDS_MAX).events]
        assert [record.key for record in seen] == [record.key for record in stored]
        assert lease.is_held
        assert client.get("renewed").kvs
    assert len({header.cluster_id for _, header, _ in writer.acknowledged.values()}) == 1


def check_switched(sites: TwoSites, old: Site, new: Site) -> None:
    sites.check_roles(new, old)
    eventually(lambda: not any(map(sites.old_copies, old)))


def switch_over_and_back(sites: TwoSites) -> dict[str, float]:
    seconds = []
    with application(sites, "switch/") as writer:
        for old, new in ((sites.first, sites.second), (sites.second, sites.first)):
            began_at = time.monotonic()
            assert sites.switch_over(new)["replicas"] == names(old)
            seconds.append(time.monotonic() - began_at)
            check_switched(sites, old, new)
    times = [arrived_at for _, _, arrived_at in writer.acknowledged.values()]
    return {
        "switchover_s": max(seconds),
        "switchover_writes": len(times),
        "switchover_failed_writes": writer.attempted - len(times),
        "switchover_longest_wait_s": max(later - earlier for earlier, later in itertools.pairwise(times)),
    }


def lose_link_and_power(sites: TwoSites, keys: int) -> set[bytes]:
    """Let the first site lose its uplink, acknowledge more writes, and then lose its power."""
    sites.wait_until_serving(*sites.second)
    with sites.without_archive():
        sites.cut_link()
        sites.fill("lost/", keys)
        written = sites.keys("lost/", *sites.first)
        sites.cut_power()
    return written


def fail_over(sites: TwoSites) -> dict[str, float]:
    """Ask doctor, and give the second site its voters with four commands."""
    others = {member.name: member.process for member in sites.second}
    best = sites.best_replica()
    del others[best.name]
    began_at = time.monotonic()
    sites.fail_over(best)
    with sites.connect(best, timeout=SECONDS_MAX) as client:
        client.put("recovered", "")
    outage_s = time.monotonic() - began_at
    sites.switch_over(sites.second)
    figures = {"failover_s": outage_s, "failover_three_voters_s": time.monotonic() - began_at}
    assert all(process.poll() is None for process in others.values())
    sites.check_roles(sites.second, [])
    return figures


def boot_fenced(sites: TwoSites, evidence: str) -> None:
    sites.boot(*sites.first)
    for member in sites.first:
        sites.wait_for(member, evidence)
    with sites.connect(*sites.first, timeout=3) as client, pytest.raises(EtcdError):
        client.put("split", "")
    assert not any(READY_LINE in sites.log(member) for member in sites.first)


def come_back(sites: TwoSites, lost: set[bytes], holder: ClusterMember) -> dict[str, float]:
    """Boot the first site, replay its lost writes from the data of `holder`, and move the voters back."""
    eventually(lambda: any("started a new backup timeline" in sites.log(member) for member in sites.second))
    sites.restore_power_without_link()
    boot_fenced(sites, "of the archive belongs to cluster")
    sites.repair_links()
    for member in sites.first:
        sites.wait_for(member, "members of two clusters are running")
    sites.stop_and_recover(sites.first, "--set-aside")
    add_replicas(sites, sites.first)

    assert not sites.keys("lost/", *sites.second)
    began_at = time.monotonic()
    replay = json.loads(sites.ctl("lost-writes", holder.name, "--replay", "--yes", "-w", "json", host=holder))
    replay_s = time.monotonic() - began_at
    assert len(replay["writes"]) == len(lost)
    assert sites.keys("lost/", *sites.second) == lost

    with application(sites, "back/"):
        sites.switch_over(sites.first)
    sites.check_roles(sites.first, sites.second)
    return {"replayed_writes": len(lost), "replay_s": replay_s}
