"""Clusters of server processes, in which each member can run another program, such as etcd or etcdpy."""

import json
import signal
import subprocess
from typing import TYPE_CHECKING

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.testing.cluster import ClusterMember
from etcdpy.testing.ports import free_ports
from tests.support.waiting import eventually

from .client import Client
from .false_alarms import DISAGREEMENT, false_alarms
from .forking import ForkingCluster
from .programs import clean_environment, ctl_command
from .scrape import fetch

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from .programs import Kind

SECONDS_MAX = 60.0


class MixedCluster(ForkingCluster):
    """A cluster with one kind of program for each member. `join` adds members.

    Attributes:
        peer_listen_ports: by name, the loopback port at which a member listens instead of its peer URL.
            A relay can then take the advertised port.
    """

    def __init__(self, directory: Path, kinds: Sequence[Kind], flags: Sequence[str] = ()) -> None:
        super().__init__(directory, len(kinds), flags=flags)
        self._kinds = {member.name: kind for member, kind in zip(self.members, kinds, strict=True)}
        self.peer_listen_ports: dict[str, int] = {}
        self._founders = list(self.members)
        self._removed: list[ClusterMember] = []

    def kind_of(self, member: ClusterMember) -> Kind:
        return self._kinds[member.name]

    def replace_kind(self, member: ClusterMember, kind: Kind) -> None:
        """Use another program for this member from its next start."""
        self._kinds[member.name] = kind

    def launch(self, member: ClusterMember) -> None:
        self.command = self._kinds[member.name].command
        super().launch(member)

    def _arguments(self, member: ClusterMember) -> list[str]:
        known = self._founders if member in self._founders else self.members
        initial_cluster = ",".join(f"{one.name}={one.peer_url}" for one in known)
        arguments = [one for one in super()._arguments(member) if not one.startswith("--initial-cluster=")]
        if port := self.peer_listen_ports.get(member.name):
            usual = arguments.index(f"--listen-peer-urls={member.peer_url}")
            arguments[usual] = f"--listen-peer-urls=http://127.0.0.1:{port}"
        state = "new" if member in self._founders else "existing"
        return [*arguments, f"--initial-cluster={initial_cluster}", f"--initial-cluster-state={state}"]

    def new_member(self, name: str, kind: Kind) -> ClusterMember:
        """Return a member that is neither started nor added to the cluster."""
        client_port, peer_port = free_ports(2)
        member = ClusterMember(name, self.directory, client_port, peer_port)
        self._kinds[name] = kind
        return member

    def join(self, member: ClusterMember, *, learner: bool = False) -> None:
        """Add a member with etcdctl and start it."""
        arguments = ["member", "add", member.name, f"--peer-urls={member.peer_url}"]
        eventually(lambda: self.ctl(*arguments, *(["--learner"] if learner else [])) is not None)
        self.members.append(member)
        self.start_member(member)

    def promote(self, learner: ClusterMember) -> None:
        """Promote a learner with etcdctl as soon as it has caught up."""
        member_id = self.id_of(learner)
        leader = self.leader()
        eventually(lambda: self.ctl("member", "promote", f"{member_id:x}", members=[leader]) is not None)

    def kill_all(self) -> None:
        """Kill all members at the same time with SIGKILL."""
        for member in self.running():
            if member.process is not None:
                member.process.send_signal(signal.SIGKILL)
        for member in self.members:
            self.kill(member)

    def start_all(self) -> None:
        """Start all members and wait until all serve clients."""
        for member in self.members:
            self.launch(member)
        for member in self.members:
            self.wait_ready(member)

    def remove_member(self, member: ClusterMember) -> None:
        """Remove a member with etcdctl. Its process ends by itself."""
        member_id = self.id_of(member)
        self.members.remove(member)
        self._removed.append(member)
        eventually(
            lambda: member_id not in self._ids() or self.ctl("member", "remove", f"{member_id:x}") is not None
        )

    def _ids(self) -> set[int]:
        with Client(self.running()[0].endpoint) as client:
            members = client.ask(pb.MemberListRequest(linearizable=True), pb.MemberListResponse, 5).members
        return {member.ID for member in members}

    def stop(self) -> None:
        for member in self._removed:
            self.kill(member)
        super().stop()

    # Requests to members.

    def ctl(self, *arguments: str, members: Sequence[ClusterMember] = ()) -> str | None:
        """Run etcdctl and return its output, or None if it failed."""
        endpoints = ",".join(member.endpoint for member in members or self.running())
        result = subprocess.run(
            [*ctl_command(), f"--endpoints={endpoints}", *arguments],
            env=clean_environment(),
            capture_output=True,
            text=True,
            timeout=SECONDS_MAX,
            check=False,
        )
        return result.stdout if result.returncode == 0 else None

    def running(self) -> list[ClusterMember]:
        return [member for member in self.members if member.is_running]

    def status(self, member: ClusterMember) -> pb.StatusResponse:
        with Client(member.endpoint) as client:
            return client.ask(pb.StatusRequest(), pb.StatusResponse, 5)

    def id_of(self, member: ClusterMember) -> int:
        return self.status(member).header.member_id

    def leader(self) -> ClusterMember:
        """Wait until all running members have the same leader, and return it."""
        found: list[ClusterMember] = []

        def agree() -> bool:
            statuses = {member.name: self.status(member) for member in self.running()}
            leaders = {status.leader for status in statuses.values()}
            found[:] = [
                member for member in self.running() if leaders == {statuses[member.name].header.member_id}
            ]
            return len(found) == 1

        eventually(agree)
        return found[0]

    def move_leader(self, target: ClusterMember) -> None:
        """Transfer the leadership with etcdctl."""
        leader = self.leader()
        if leader is not target:
            output = self.ctl("move-leader", f"{self.id_of(target):x}", members=[leader])
            assert output is not None, f"{leader.name} did not transfer the leadership to {target.name}"
        eventually(lambda: self.leader() is target)

    def hashes(self, revision: int) -> set[tuple[int, int]]:
        """Return the distinct results of HashKV at a revision. Members with equal data have one result."""
        found = set()
        for member in self.running():
            with Client(member.endpoint) as client:
                response = client.hash_kv(revision)
                found.add((response.hash, response.compact_revision))
        return found

    def check_equal_data(self, revisions: int = 10) -> None:
        """Check that all running members have equal hashes of the newest revisions, and never differed."""
        with Client(self.running()[0].endpoint) as client:
            newest = client.revision()
        self.wait_for_revision(newest)
        for revision in range(max(1, newest - revisions + 1), newest + 1):
            assert len(self.hashes(revision)) == 1, f"data differs at revision {revision}"
        assert not false_alarms((member.log_path for member in self.members + self._removed), [DISAGREEMENT])

    def wait_for_revision(self, revision: int) -> None:
        """Wait until all running members have applied the revision."""
        for member in self.running():
            with Client(member.endpoint) as client:
                eventually(lambda: local_revision(client) >= revision)

    def versions(self) -> list[str]:
        """Return the cluster version that each running member reports."""
        return [str(json.loads(self.http(member, "/version"))["etcdcluster"]) for member in self.running()]

    @staticmethod
    def http(member: ClusterMember, path: str) -> str:
        return fetch(member.peer_url.removeprefix("http://"), path).text


def local_revision(client: Client) -> int:
    return client.range(b"\0", count_only=True, serializable=True).header.revision
