"""Two sites of three members in network namespaces, with TLS, a login, and a slow link between them.

The methods are the steps of docs/operate/second-site.md. `play` runs them all, checks that no write, event or
lease is lost, and returns the timings, which only `benchmarks.second_site` judges.
"""

import itertools
import re
import ssl
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPSConnection
lazy from pathlib import Path

import pytest

from etcdpy.client import Client, EtcdError, Tls, op, prefix
from etcdpy.testing.cluster import ClusterMember
from etcdpy.testing.firewall import Partition
from etcdpy.testing.namespaces import Network
from tests.operations.join.members import PASSWORD, Members
from tests.support.pki import Authority
from tests.support.programs import clean_environment
from tests.support.scrape import parse
from tests.support.waiting import eventually
from tests.support.writers import Writer

ROUND_TRIP_S = 0.04
SECONDS_MAX = 120
KEYS_PER_TXN = 100
LEASE_TTL_S = 3600
# A renewal thread has to keep this lease alive across every change of the leader.
SHORT_TTL_S = 10
WRITE_PAUSE_S = 0.01

type Site = Sequence[ClusterMember]


class TwoSites(Members):
    """All six members have the flags of the page. This process reaches each of them without a delay."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, 6)
        self.first = self.members[:3]
        self.second = self.members[3:]
        self._stack = ExitStack()

    def __enter__(self):
        with ExitStack() as stack:
            self._hosts = stack.enter_context(Network()).place(self.members)
            self._links = stack.enter_context(Partition(self._hosts.values()))
            stack.callback(self.stop)
            self._secure()
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_):
        self._stack.close()

    def _secure(self) -> None:
        authority = Authority(self.directory / "pki")
        identity = authority.member(hosts=["127.0.0.1", *(member.peer_host for member in self.members)])
        self._context = ssl.create_default_context(cafile=authority.ca)
        self._scheme = "https"
        self._settings = {"tls": Tls(ca=authority.ca), "user": "root", "password": PASSWORD}
        (self.directory / "password").write_text(PASSWORD)
        for member in self.members:
            member.peer_scheme = "https"
        self._common = (
            *identity.server_flags,
            *authority.peer_flags(identity),
            "--bcrypt-cost=4",
            f"--join-cacert={authority.ca}",
            f"--join-password-file={self.directory / 'password'}",
            "--max-learners=4",
        )

    def _advertised(self, member: ClusterMember) -> str:
        return f"https://{member.peer_host}:{member.client_port}"

    def boot(self, *members: ClusterMember, founds: bool = False) -> None:
        """Start members with their usual command. The first site gets `--join` only after its bootstrap."""
        joining = ("--learner-serves-clients", "--join=" + ",".join(map(self._advertised, self.members)))
        for member in members:
            self.run(
                member,
                f"--listen-client-urls=https://0.0.0.0:{member.client_port}",
                f"--advertise-client-urls={self._advertised(member)}",
                *([self.initial(*self.first)] if member in self.first else []),
                *(() if founds else joining),
            )

    def set_link(self, *, round_trip_s: float = 0.0, is_cut: bool = False) -> None:
        self._links.heal_all()
        for near, far in itertools.product(self.first, self.second):
            hosts = (self._hosts[near.name], self._hosts[far.name])
            if is_cut:
                self._links.cut(*hosts)
            elif round_trip_s:
                self._links.delay(*hosts, round_trip_s / 2)

    def lag_s(self, member: ClusterMember) -> float:
        with closing(HTTPSConnection(member.endpoint, timeout=SECONDS_MAX, context=self._context)) as https:
            https.request("GET", "/metrics")
            return parse(https.getresponse().read().decode()).values["etcdpy_replica_lag_seconds", ()]

    def roles(self, client: Client) -> dict[str, bool]:
        """Return whether each member is a learner, by name."""
        return {listed.name: listed.is_learner for listed in client.member_list()}

    def promote(self, client: Client, members: Site) -> None:
        ids = {listed.name: listed.id for listed in client.member_list()}
        for member in members:
            eventually(
                lambda name=member.name: not self.roles(client)[name] or client.member_promote(ids[name])
            )

    def switch_over(self, old: Site, new: Site) -> None:
        """Move the voters to the new site, and wait until the old ones have exited."""
        with self.connect(*new) as client:
            ids = {listed.name: listed.id for listed in client.member_list()}
            self.promote(client, new)
            with self.connect(*old, *new) as everywhere:
                everywhere.move_leader(ids[new[0].name])
            for member in old:
                eventually(
                    lambda name=member.name: name not in self.roles(client) or client.member_remove(ids[name])
                )
            assert self.roles(client) == {member.name: False for member in new}
        eventually(lambda: not any(member.is_running for member in old))

    def join_as_replicas(self, members: Site) -> None:
        self.boot(*members)
        self.ready(*members)
        with self.connect(*members) as client:
            assert all(self.roles(client)[member.name] for member in members)

    def recover(self, member: ClusterMember, *arguments: str) -> None:
        command = [sys.executable, "-P", "-m", "etcdpy.commands.utl.main", "recover", *arguments]
        done = subprocess.run(
            [*member.command_prefix, *command, f"--data-dir={member.name}"],
            cwd=self.directory,
            env=clean_environment(),
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, done.stdout + done.stderr

    def set_aside(self, members: Site) -> None:
        for member in members:
            self.stop_member(member)
            self.recover(member, "--set-aside")


def play(directory: Path, *, keys: int, leases: int, puts: int) -> dict[str, float]:
    """Play the whole page. `puts` is the number of writes for each median latency."""
    with TwoSites(directory) as sites:
        sites.boot(*sites.first, founds=True)
        sites.ready(*sites.first)
        sites.enable_auth(sites.first[0])
        with sites.connect(*sites.first, timeout=SECONDS_MAX) as client:
            lease_ids = _fill(client, keys, leases)
        sites.set_link(round_trip_s=ROUND_TRIP_S)
        began_at = time.monotonic()
        sites.join_as_replicas(sites.second)
        figures = {"join_s": time.monotonic() - began_at}
        figures |= _write_beside_replicas(sites, puts)
        figures |= _switch_over_and_back(sites)
        _check_kept(sites, sites.first, keys, lease_ids)
        figures |= _fail_over(sites)
        _check_kept(sites, sites.second, keys, lease_ids)
        return figures


def _fill(client: Client, keys: int, leases: int) -> set[int]:
    for first in range(0, keys, KEYS_PER_TXN):
        numbers = range(first, min(first + KEYS_PER_TXN, keys))
        client.txn(then=[op.put(f"stored/{number:07}", "v" * 100) for number in numbers])
    lease_ids = {client.grant(LEASE_TTL_S) for _ in range(leases)}
    for lease_id in lease_ids:
        client.put(f"leased/{lease_id:x}", "", lease=lease_id)
    return lease_ids


def _check_kept(sites: TwoSites, voters: Site, keys: int, lease_ids: set[int]) -> None:
    with sites.connect(*voters, timeout=SECONDS_MAX) as client:
        assert client.get(prefix("stored/"), count_only=True).count == keys
        assert {record.lease for record in client.get(prefix("leased/"))} == lease_ids
        assert lease_ids <= set(client.leases())


def _write_beside_replicas(sites: TwoSites, puts: int) -> dict[str, float]:
    """Write with each state of the link in turns. The lag must grow during a cut, and fall after it."""
    links = {"near": {}, "far": {"round_trip_s": ROUND_TRIP_S}, "cut": {"is_cut": True}}
    latencies_ms: dict[str, list[float]] = {name: [] for name in links}
    with sites.connect(*sites.first, timeout=SECONDS_MAX) as client:
        leader = next(member for member in sites.first if _leads(sites, member))
        for name, link in [*links.items()] * 2:
            sites.set_link(**link)
            if name == "near":
                _wait_until_current(sites)
            at_leader = client.at(sites.url(leader))
            for _ in range(puts // 2):
                began_at = time.perf_counter()
                at_leader.put("latency", "v")
                latencies_ms[name].append(1000 * (time.perf_counter() - began_at))
                time.sleep(WRITE_PAUSE_S)
    eventually(lambda: all(sites.lag_s(member) > 3 for member in sites.second))
    sites.set_link(round_trip_s=ROUND_TRIP_S)
    _wait_until_current(sites)
    return {f"put_{name}_ms": statistics.median(values) for name, values in latencies_ms.items()}


def _leads(sites: TwoSites, member: ClusterMember) -> bool:
    with sites.connect(member) as client:
        status = client.status()
        return status.leader == status.header.member_id


def _wait_until_current(sites: TwoSites) -> None:
    eventually(lambda: all(sites.lag_s(member) < 2 for member in sites.second), SECONDS_MAX)


@contextmanager
def _writing(client: Client, folder: str) -> Iterator[Writer]:
    """Write new keys. The writer records the header of each response, and when it arrived."""

    def write(number: int):
        return client.put(f"{folder}{number:07}", "").header, time.monotonic()

    with Writer(write, WRITE_PAUSE_S) as writer:
        writer.wait_for_progress()
        yield writer


def _switch_over_and_back(sites: TwoSites) -> dict[str, float]:
    with (
        sites.connect(*sites.members) as client,
        client.lease(SHORT_TTL_S) as lease,
        client.watch(prefix("switch/")) as watch,
    ):
        client.put("renewed", "", lease=lease)
        with _writing(client, "switch/") as writer:
            for old, new in ((sites.first, sites.second), (sites.second, sites.first)):
                sites.switch_over(old, new)
                writer.wait_for_progress()
                sites.lose_data(*old)
                sites.join_as_replicas(old)
            writer.wait_for_progress()
        stored = client.get(prefix("switch/")).kvs
        assert {b"switch/%07d" % number for number in writer.acknowledged} <= {kv.key for kv in stored}
        seen = []
        while not seen or seen[-1].mod_revision < max(kv.mod_revision for kv in stored):
            seen += [event.kv for event in watch.next_batch(SECONDS_MAX).events]
        assert [(kv.key, kv.version) for kv in seen] == [
            (kv.key, version + 1) for kv in stored for version in range(kv.version)
        ]
        assert lease.is_held
        assert client.get("renewed").kvs
    headers, times = zip(*writer.acknowledged.values(), strict=True)
    assert len({header.cluster_id for header in headers}) == 1
    return {
        "switchover_writes": len(times),
        "switchover_failed_writes": writer.attempted - len(times),
        "switchover_longest_wait_s": max(later - earlier for earlier, later in itertools.pairwise(times)),
    }


def _fail_over(sites: TwoSites) -> dict[str, float]:
    """Cut the link and then the first site's power, so that the replicas certainly lack some writes."""
    chosen, *others = sites.second
    with (
        sites.connect(*sites.first, timeout=1) as client,
        sites.connect(chosen, timeout=SECONDS_MAX) as at_replica,
        _writing(client, "loss/") as writer,
    ):
        assert at_replica.get(prefix("loss/")).kvs
        sites.set_link(is_cut=True)
        reached = {kv.key for kv in at_replica.get(prefix("loss/"), serializable=True)}
        writer.wait_for_progress(5)
        for member in sites.first:
            sites.kill(member)

    began_at = time.monotonic()
    for member in sites.second:
        sites.stop_member(member)
    sites.recover(chosen, chosen.name, "--in-place")
    sites.boot(chosen)
    sites.ready(chosen)
    with sites.connect(chosen, timeout=SECONDS_MAX) as client:
        client.put("recovered", "")
        outage_s = time.monotonic() - began_at
        kept = {kv.key for kv in client.get(prefix("loss/"))}
        assert reached <= kept
        missing = {b"loss/%07d" % number for number in writer.acknowledged} - kept
        assert min(missing) > max(kept)
        sites.set_aside(others)
        sites.join_as_replicas(others)
        sites.promote(client, others)

    sites.set_link(round_trip_s=ROUND_TRIP_S)
    _boot_the_old_site(sites, len(missing))
    sites.set_aside(sites.first)
    sites.join_as_replicas(sites.first)
    return {"failover_s": outage_s, "failover_lost_writes": len(missing)}


def _boot_the_old_site(sites: TwoSites, missing: int) -> None:
    sites.boot(*sites.first)
    counts = []
    for member in sites.first:
        sites.wait_for(member, "of this member's writes")
        counts.append(int(re.search(r"lacks (?:none|up to (\d+))", sites.log(member))[1] or 0))
    assert max(counts) >= missing
    with sites.connect(*sites.first, timeout=3) as client, pytest.raises(EtcdError):
        client.put("split", "")
    assert not any("ready to serve" in sites.log(member) for member in sites.first)
