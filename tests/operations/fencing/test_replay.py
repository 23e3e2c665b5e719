"""Plays sequences of the model with real members, each in a network namespace, and compares each step."""

import json
import random
import shutil
import subprocess
import sys

import pytest

from etcdpy.client import Client, EtcdError, prefix
from etcdpy.testing import namespaces
from etcdpy.testing.firewall import Partition
from tests.operations.fencing.hosts import PATIENT, REPORTED, Site
from tests.operations.fencing.model import World
from tests.operations.fencing.model_data import ORIGINAL, Settings
from tests.operations.fencing.search import OUTAGES, random_step
from tests.support.tiers import needs
from tests.support.waiting import eventually

pytestmark = [
    pytest.mark.release,
    pytest.mark.timeout(900),
    needs(lambda: "" if namespaces.is_available() else "needs root and network namespaces"),
]

STEPS = 11
ETCDPYUTL = "from etcdpy.commands.utl.script import run; run()"
PLAYED = (
    "write",
    "stop",
    "start",
    "partition",
    "heal",
    "lose_disk",
    "recover",
    "set_aside",
    "go_back",
    "join",
)


def outcome(world):
    """Return what the real members must show after a step."""
    fenced = {host for host, data in world.data.items() if data and data.is_fenced}
    return world.running, fenced, world.leaders.keys(), world.contacts


def is_playable(step):
    """Return whether real members do a step in one way. Starts together would race."""
    return step[0] in PLAYED and not (step[0] == "start" and len(step) > 2)


def draw_sequence(seed):
    """Return steps after which two clusters meet. No step depends on when the members elect a leader."""
    rng = random.Random(seed)
    while True:
        steps = []
        worlds = [World(3, Settings()), World(3, Settings(elects_first=True))]
        planned = list(rng.choice([outage for outage in OUTAGES if all(map(is_playable, outage))]))
        has_met = False
        while outcome(worlds[0]) == outcome(worlds[1]):
            possible = list(filter(is_playable, worlds[0].possible_steps()))
            if len(steps) >= STEPS:
                if not worlds[0].isolated:
                    break
                planned = [("heal",)]
            steps.append(planned.pop(0) if planned else random_step(possible, rng))
            worlds = [world.after(steps[-1]) for world in worlds]
            has_met |= bool(outcome(worlds[0])[1] or worlds[0].contacts)
        if has_met and outcome(worlds[0]) == outcome(worlds[1]):
            return steps


class Player:
    """Does the steps of `World` with real members."""

    def __init__(self, site, partition, hosts):
        self.site = site
        self._network = partition
        self.hosts = [hosts[member.name] for member in site.members]
        self.world = World(3, Settings())
        self.cluster_ids = {}
        for host in self.world.hosts:
            self.start(host)
        site.ready(*site.members)
        self.cluster_ids[ORIGINAL] = self._put(0)
        with site.connect(site.members[0]) as client:
            client.save_snapshot(site.directory / "snapshot")
        self._compare()

    def play(self, step):
        self.world = self.world.after(step)
        getattr(self, step[0])(*step[1:])
        self._compare()

    def write(self, host):
        self._put(host)

    def stop(self, *hosts):
        for host in hosts:
            self.site.kill(self.site.members[host])

    def start(self, host, *flags):
        member = self.site.members[host]
        url = remote_url(member)
        urls = (f"--listen-client-urls={url},{member.url}", f"--advertise-client-urls={url}")
        # A patient member would wait for long for the peers behind a partition.
        self.site.boot(member, flags=[*urls, *flags], command=() if self.world.isolated else PATIENT)

    def partition(self, host):
        self._network.isolate(self.hosts[host])

    def heal(self):
        self._network.heal_all()

    def lose_disk(self, *hosts):
        for host in hosts:
            shutil.rmtree(self.site.data(self.site.members[host]), ignore_errors=True)

    def recover(self, host, source):
        member = self.site.members[host]
        path = self.site.directory / (source if source == "snapshot" else self.site.members[source].name)
        identity = f"--initial-cluster={member.name}={member.peer_url}"
        result = self._utl(host, path, "--in-place", identity, "--bump-revision=1000000000")
        self.cluster_ids[self.world.data[host].cluster] = result["cluster_id"]

    def set_aside(self, host):
        self._utl(host, "--set-aside")

    def go_back(self, host, cluster):
        self._utl(host, "--in-place", f"--go-back={self.cluster_ids[cluster]}")

    def join(self, host, leader):
        self.start(host, f"--join={remote_url(self.site.members[leader])}")

    def _put(self, host):
        with self.site.connect(self.site.members[host], timeout=60) as client:
            key = f"key/{max(self.world.data[host].writes)}"
            eventually(lambda: client.put(key, ""), 90)
            return f"{client.get(key).header.cluster_id:x}"

    def _utl(self, host, *words):
        member = self.site.members[host]
        command = [*member.command_prefix, sys.executable, "-c", ETCDPYUTL, "recover", *map(str, words)]
        command += [f"--data-dir={self.site.data(member)}", "--write-out=json"]
        done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    def _compare(self):
        """Wait until each member shows what the model predicts."""
        world = self.world
        for host, member in enumerate(self.site.members):
            if host not in world.running:
                eventually(lambda member=member: not member.is_running, 60)
            if host in world.leaders:
                self.site.ready(member)
                keys = {b"key/%d" % write for write in world.data[host].writes}
                eventually(lambda member=member, keys=keys: self._read_keys(member) == keys, 90)
            elif host in world.running:
                self.site.wait_for(member, "now serving peer/client/metrics")
                eventually(lambda member=member: not is_healthy(member), 60)
        for host, _ in world.contacts:
            self.site.wait_for(self.site.members[host], REPORTED)
        for host in world.running:
            if world.data[host].exemptions.outlived:
                eventually(lambda host=host: self.site.has_outlived(self.site.members[host]), 60)
        members = dict(enumerate(self.site.members))
        expected = outcome(world)[1]
        eventually(lambda: {host for host in members if self.site.is_fenced(members[host])} == expected, 60)
        assert {host for host in members if members[host].is_running} == world.running

    def _read_keys(self, member):
        with self.site.connect(member, timeout=2) as client:
            return {found.key for found in client.get(prefix("key/"))}


def remote_url(member):
    return f"http://{member.peer_host}:{member.client_port}"


def is_healthy(member):
    try:
        with Client(member.url, timeout=1) as client:
            client.get("key")
    except EtcdError:
        return False
    return True


@pytest.mark.parametrize(
    "seed", [1, *(pytest.param(seed, marks=pytest.mark.explore) for seed in range(2, 21))]
)
def test_real_members_do_what_the_model_predicts(tmp_path, seed):
    with namespaces.Network() as network, Site(tmp_path) as site:
        hosts = network.place(site.members)
        with Partition(hosts.values()) as partition:
            player = Player(site, partition, hosts)
            for step in draw_sequence(seed):
                sys.stdout.write(f"{step}\n")  # shown after a failure
                player.play(step)
