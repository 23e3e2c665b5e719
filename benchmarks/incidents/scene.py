"""The cluster of an incident, and the clients that stand by."""

import json
import math
import os
import shutil
import subprocess
import time
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING, Any

import grpc

from benchmarks.cluster import MEMBERS
from benchmarks.tools import build_loadgen, run_loadgen
from etcdpy.proto import rpc_pb2 as pb
from tests.support.client import Client
from tests.support.quorum import MixedCluster
from tests.support.waiting import eventually

from .incident import NotRun

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence
    from pathlib import Path

    from google.protobuf.message import Message

    from etcdpy.testing.cluster import ClusterMember
    from tests.support.programs import Kind

Figures = dict[str, Any]

CALL_S_MAX = 120.0
PASSWORD = "benchmark"
TXN_PUTS = 128


class Scene:
    """Three members of one kind. Closing `resources` ends everything that an incident has started.

    Attributes:
        prepared: figures that were measured while the cluster was prepared.
    """

    cluster: Any

    def __init__(self, kind: Kind, directory: Path, scale: float, resources: ExitStack) -> None:
        self.directory = directory
        self.resources = resources
        self.kinds = [kind] * MEMBERS
        self.prepared: Figures = {}
        self._scale = scale
        self._token = ""

    def sized(self, count: int) -> int:
        return math.ceil(count * self._scale)

    def start(self, *flags: str, cluster: MixedCluster | None = None) -> None:
        self.cluster = cluster or MixedCluster(self.directory, self.kinds)
        self.cluster.flags = ("--bcrypt-cost=4", *flags)
        self.resources.enter_context(self.cluster)
        self.members()

    def members(self) -> list[ClusterMember]:
        """Wait until the running members have the same leader, and return them with the leader first."""
        statuses: dict[str, Any] = {}

        def agree() -> bool:
            statuses.update({one.name: self.call(one, pb.StatusRequest()) for one in self.cluster.running()})
            leaders = {status.leader for status in statuses.values()}
            return len(leaders) == 1 and leaders <= {one.header.member_id for one in statuses.values()}

        eventually(agree)
        follows = {name: status.leader != status.header.member_id for name, status in statuses.items()}
        return sorted(self.cluster.running(), key=lambda one: follows[one.name])

    def client(self, member: ClusterMember) -> Client:
        return Client(member.endpoint, self._token)

    def call(self, member: ClusterMember, request: Message) -> Any:
        with self.client(member) as client:
            return client.call(request, CALL_S_MAX)

    def timed(self, member: ClusterMember, request: Message) -> float:
        """Make a call and return its duration in seconds.

        A server may give up waiting for an entry that it still applies. Then the time until it serves counts.
        """
        began = time.monotonic()
        try:
            self.call(member, request)
        except grpc.RpcError as error:
            if "request timed out" not in str(error):
                raise
            eventually(lambda: self.serves(member), CALL_S_MAX)
        return time.monotonic() - began

    def move_leader(self) -> None:
        leader, follower, _ = self.members()
        target = self.call(follower, pb.StatusRequest()).header.member_id
        self.call(leader, pb.MoveLeaderRequest(targetID=target))

    def fill(self, prefix: str, keys: int, value: int = 32, **settings: int) -> None:
        """Put keys in random order, and wait until all members have them."""
        defaults = {"count": math.ceil(keys / TXN_PUTS), "callers": 8}
        self.load("batch", prefix=prefix, keys=keys, value=value, **{**defaults, **settings})

    def load(self, operation: str, **settings: int | str) -> None:
        """Run `loadgen` at the leader, and wait until all members have applied its writes."""
        members = self.members()
        run_loadgen(members[0].endpoint, operation, connections=2, **settings)
        for member in members:
            eventually(lambda: self.serves(member), CALL_S_MAX)  # noqa: B023

    def serves(self, member: ClusterMember) -> bool:
        """Return whether a linearizable read succeeds within a second."""
        with self.client(member) as client:
            return isinstance(client.outcome(pb.RangeRequest(key=b"/none"), 1), pb.RangeResponse)

    def add_user(self, name: str) -> None:
        """Add a user with a role of the same name."""
        leader = self.members()[0]
        self.call(leader, pb.AuthUserAddRequest(name=name, password=PASSWORD))
        self.call(leader, pb.AuthRoleAddRequest(name=name))
        self.call(leader, pb.AuthUserGrantRoleRequest(user=name, role=name))

    def enable_auth(self) -> None:
        """Enable authentication, and continue as root."""
        self.add_user("root")
        leader = self.members()[0]
        self.call(leader, pb.AuthEnableRequest())
        self._token = self.call(leader, pb.AuthenticateRequest(name="root", password=PASSWORD)).token

    @contextmanager
    def bystanders(
        self, members: Sequence[ClusterMember], probes: str = "livez,read,put,renew", **settings: int | str
    ) -> Iterator[Callable[[], Figures]]:
        """Run other clients at these members, in a process of their own.

        Yields a function that returns what they have suffered since its last call.
        """
        endpoints = ",".join(member.endpoint for member in members)
        flags = {
            "endpoint": endpoints,
            "probes": probes,
            "connections": 1,
            "watchers": 0,
            "ttl": 3,
            **settings,
        }
        if self._token:
            flags["user"] = f"root:{PASSWORD}"
        command = [str(build_loadgen()), "-op=standby", *(f"-{name}={one}" for name, one in flags.items())]
        quiet = {**os.environ, "ETCD_CLIENT_DEBUG": "error"}  # the Go client would log each failed call
        with subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=quiet
        ) as process:

            def suffered() -> Figures:
                print(file=process.stdin, flush=True)
                return _read_report(process)

            try:
                first = _read_report(process)
                if first["stuck"] or first["lost"]:
                    raise RuntimeError(f"the other clients fail before the incident: {first}")
                yield suffered
            finally:
                process.kill()

    def covering(self, files: Mapping[str, Path]) -> tuple[str, ...]:
        """Return a command prefix with which a member sees other files at these paths, in its own mounts.

        Raises:
            NotRun: this process may not create mount namespaces.
        """
        unshare = ("unshare", "--mount", "--propagation=private")
        if os.geteuid() or not shutil.which("unshare") or subprocess.call([*unshare, "true"]):
            raise NotRun("needs root and unshare")
        mounts = "".join(f"mount -n --bind '{source}' {target} && " for target, source in files.items())
        return (*unshare, "sh", "-c", mounts + 'exec "$@"', "sh")

    def write(self, name: str, text: str) -> Path:
        path = self.directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text + "\n")
        return path


def prefix_range(prefix: str) -> dict[str, Any]:
    """Return the fields of a request for all keys with a prefix that ends in a slash."""
    return {"key": prefix.encode(), "range_end": prefix[:-1].encode() + b"0"}


def _read_report(process: subprocess.Popen[str]) -> Figures:
    """Read one report. A probe that has not recovered counts as a failure, and as waiting all the time."""
    assert process.stdout is not None
    line = process.stdout.readline()
    if not line:
        raise RuntimeError("loadgen has ended")
    report = json.loads(line)
    probes, stuck = report["probes"], report["stuck"]
    figures: Figures = {
        "stuck": stuck,
        "failed": stuck + sum(seen["failed"] for seen in probes.values()),
        "lost": sum(seen["lost"] for seen in probes.values()),
    }
    for kind, seen in probes.items():
        for name in ("wait_ms", "gap_ms"):
            figures[f"{kind}_{name}"] = max(seen[name], report["timeout_ms"] if stuck else 0)
        if "first_failure" in seen:
            figures[f"{kind}_failure"] = seen["first_failure"]
    return figures
