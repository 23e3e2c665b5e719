"""Two sites in network namespaces, with TLS, a login, a backup, and a slow link between them.

The methods are what happens to the sites, and the steps of docs/operate/second-site.md. Each command runs as
a program in a namespace, because it dials the URLs that the members advertise.
"""

import itertools
import json
import re
import ssl
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPSConnection
lazy from pathlib import Path

from etcdpy.client import Tls, op, prefix
from etcdpy.foundation.threads import map_at_once
from etcdpy.testing.cluster import ClusterMember
from etcdpy.testing.firewall import Partition
from etcdpy.testing.namespaces import Network
from tests.operations.join.members import PASSWORD, Members
from tests.support.pki import Authority
from tests.support.programs import clean_environment
from tests.support.scrape import parse
from tests.support.waiting import eventually

ROUND_TRIP_S = 0.04
SECONDS_MAX = 120
KEYS_PER_TXN = 100
LEASE_TTL_S = 3600
# The test's clients do not follow the member list, so the usual minute would add nothing.
SWITCHOVER = ("switchover", "--yes", "--client-wait=2s")

type Site = Sequence[ClusterMember]


def names(members: Site) -> list[str]:
    return [member.name for member in members]


class TwoSites(Members):
    """All members have the flags of the page. The operator and this process reach each without a delay."""

    def __init__(self, directory: Path, size: int = 3) -> None:
        super().__init__(directory, 2 * size)
        self.first = self.members[:size]
        self.second = self.members[size:]
        self._archive = directory / "archive"
        self._keys = 0
        self._lease_ids: set[int] = set()
        self._stack = ExitStack()

    def __enter__(self):
        with ExitStack() as stack:
            network = stack.enter_context(Network())
            self._hosts = network.place(self.members)
            self._operator = network.add()
            self._links = stack.enter_context(Partition([*self._hosts.values(), self._operator.network_host]))
            stack.callback(self.stop)
            self._configure()
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_):
        self._stack.close()

    def _configure(self) -> None:
        authority = Authority(self.directory / "pki")
        identity = authority.member(hosts=["127.0.0.1", *(member.peer_host for member in self.members)])
        self._context = ssl.create_default_context(cafile=authority.ca)
        self._scheme = "https"
        self._settings = {"tls": Tls(ca=authority.ca), "user": "root", "password": PASSWORD}
        (self.directory / "password").write_text(PASSWORD)
        for member in self.members:
            member.peer_scheme = "https"
        self._endpoints = ",".join(map(self._advertised, self.members))
        self._environment = clean_environment(
            ETCDCTL_ENDPOINTS=self._endpoints,
            ETCDCTL_CACERT=str(authority.ca),
            ETCDCTL_USER="root",
            ETCDCTL_PASSWORD=PASSWORD,
        )
        self._common = (
            *identity.server_flags,
            *authority.peer_flags(identity),
            "--bcrypt-cost=4",
            f"--join-cacert={authority.ca}",
            f"--join-password-file={self.directory / 'password'}",
            "--max-learners=4",
            f"--backup-url={self._archive.as_uri()}",
        )

    def _advertised(self, member: ClusterMember) -> str:
        return f"https://{member.peer_host}:{member.client_port}"

    # Members and links.

    def found(self, *, keys: int, leases: int) -> None:
        """Start the first site with its data, and give it the flags of the page."""
        self.boot(*self.first, founds=True)
        self.ready(*self.first)
        self.enable_auth(self.first[0])
        self.fill("stored/", keys)
        self._keys = keys
        with self.connect(*self.first, timeout=SECONDS_MAX) as client:
            self._lease_ids = {client.grant(LEASE_TTL_S) for _ in range(leases)}
            for lease_id in self._lease_ids:
                client.put(f"leased/{lease_id:x}", "", lease=lease_id)
        for member in self.first:
            self.stop_member(member)
        self.boot(*self.first)
        self.ready(*self.first)
        self.repair_links()

    def fill(self, folder: str, keys: int) -> None:
        with self.connect(*self.first, timeout=SECONDS_MAX) as client:
            for numbers in itertools.batched(range(keys), KEYS_PER_TXN, strict=False):
                client.txn(then=[op.put(f"{folder}{number:07}", "v" * 100) for number in numbers])

    def boot(self, *members: ClusterMember, founds: bool = False) -> None:
        """Start members with their usual command. The first site gets `--join` only after its bootstrap."""
        for member in members:
            self.run(
                member,
                f"--listen-client-urls=https://0.0.0.0:{member.client_port}",
                f"--advertise-client-urls={self._advertised(member)}",
                *([self.initial(*self.first)] if member in self.first else []),
                *(() if founds else ("--learner-serves-clients", f"--join={self._endpoints}")),
            )

    def repair_links(self, round_trip_s: float = ROUND_TRIP_S) -> None:
        self._links.heal_all()
        for near, far in itertools.product(self.first, self.second) if round_trip_s else ():
            self._links.delay(self._hosts[near.name], self._hosts[far.name], round_trip_s / 2)

    def cut_link(self) -> None:
        for near, far in itertools.product(self.first, self.second):
            self._links.cut(self._hosts[near.name], self._hosts[far.name])

    def cut_power(self) -> None:
        """Kill the first site. Until `repair_links`, its hosts are silent, and reset no connection."""
        for member in self.first:
            self.pause(member)
        for member in self.first:
            self._links.isolate(self._hosts[member.name])
            self.kill(member)

    def restore_power_without_link(self) -> None:
        self.repair_links()
        self.cut_link()

    @contextmanager
    def without_archive(self) -> Iterator[None]:
        away = self._archive.rename(self.directory / "unreachable")
        yield
        away.rename(self._archive)

    # The operator's commands.

    def start_ctl(self, *arguments: str, host: ClusterMember | None = None) -> subprocess.Popen[str]:
        return self._start("ctl", arguments, host.command_prefix if host else self._operator.command)

    def ctl(self, *arguments: str, host: ClusterMember | None = None, exit_code: int = 0) -> str:
        return _finish(self.start_ctl(*arguments, host=host), exit_code)

    def recover(self, member: ClusterMember, *arguments: str) -> str:
        command = ("recover", f"--data-dir={member.name}", *arguments)
        return _finish(self._start("utl", command, member.command_prefix), 0)

    def _start(self, tool: str, arguments: Sequence[str], host: Sequence[str]) -> subprocess.Popen[str]:
        return subprocess.Popen(
            [*host, sys.executable, "-P", "-m", f"etcdpy.commands.{tool}.main", *arguments],
            cwd=self.directory,
            env=self._environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )

    def switch_over(self, voters: Site) -> dict[str, list[str]]:
        result = json.loads(self.ctl(*SWITCHOVER, "-w", "json", *names(voters)))
        assert result["voters"] == names(voters), result
        return result

    def best_replica(self) -> ClusterMember:
        """Ask doctor, once the replicas have noticed the loss."""
        running = [member for member in self.second if member.is_running]
        eventually(lambda: sum(self.lacks_leader(member) for member in running) > len(running) / 2)
        report = " ".join(self.ctl("doctor", exit_code=2).split())
        named = re.search(r"The best replica is (\w+)", report)
        assert named, report
        return next(member for member in self.second if member.name == named[1])

    def fail_over(self, member: ClusterMember) -> str:
        """Run the three commands after which writes work. Return the flag that would undo the recovery."""
        self.stop_member(member)
        printed = self.recover(member, member.name, self._archive.as_uri(), "--in-place")
        self.boot(member)
        self.ready(member)
        return re.search(r"--go-back=\w+", printed)[0]

    def stop_and_recover(self, members: Site, *arguments: str) -> None:
        for member in members:
            self.stop_member(member)
        map_at_once(lambda member: self.recover(member, *arguments), members)

    # What the members show.

    def metric(self, member: ClusterMember, name: str) -> float:
        with closing(HTTPSConnection(member.endpoint, timeout=10, context=self._context)) as https:
            https.request("GET", "/metrics")
            return parse(https.getresponse().read().decode()).values[name, ()]

    def lacks_leader(self, member: ClusterMember) -> bool:
        try:
            return not self.metric(member, "etcd_server_has_leader")
        except OSError:  # it has restarted, and serves nobody without a quorum
            return True

    def leader(self) -> ClusterMember:
        def leads(member: ClusterMember) -> bool:
            try:
                return bool(self.metric(member, "etcd_server_is_leader"))
            except OSError:
                return False

        found = []
        eventually(lambda: found.extend(itertools.islice(filter(leads, self.members), 1)) or found)
        return found[0]

    def keys(self, folder: str, *members: ClusterMember) -> set[bytes]:
        with self.connect(*members, timeout=SECONDS_MAX) as client:
            return {record.key for record in client.get(prefix(folder), keys_only=True)}

    def old_copies(self, member: ClusterMember) -> list[Path]:
        return list((self.directory / member.name).glob("member.before-*"))

    def wait_until_serving(self, *members: ClusterMember) -> None:
        for member in members:
            with self.connect(member, timeout=2) as client:
                eventually(lambda: client.get("any").header, SECONDS_MAX)

    def check_roles(self, voters: Site, replicas: Site) -> None:
        """Check that there are exactly these members, and that each has the keys and leases of `found`."""
        wanted = sorted((member.name, member in replicas) for member in (*voters, *replicas))
        with self.connect(*voters) as client:
            eventually(
                lambda: sorted((listed.name, listed.is_learner) for listed in client.member_list()) == wanted,
                SECONDS_MAX,
            )
        for member in (*voters, *replicas):
            with self.connect(member, timeout=SECONDS_MAX) as client:
                assert client.get(prefix("stored/"), count_only=True).count == self._keys
                assert {record.lease for record in client.get(prefix("leased/"))} == self._lease_ids
                assert self._lease_ids <= set(client.leases())


def _finish(process: subprocess.Popen[str], exit_code: int) -> str:
    with process:
        try:
            output, errors = process.communicate(timeout=3 * SECONDS_MAX)
        finally:
            process.kill()
    assert process.returncode == exit_code, output + errors
    return output
