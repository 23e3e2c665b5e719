"""Measures the memory of members in small containers, whose few keys change at full load. Needs root.

    python -m benchmarks.small_container [--candidate PATH] [VALUE_BYTES ...]

For each size of values, every member gets a memory cgroup of its own, and the store has 10 MB of values.
Go clients overwrite random keys as fast as they can, others read them, and the history is compacted.
The values cannot be compressed. Each member has a backup and an audit log, unless `--plain` is given.

    alone      One member serves the load.
    restart    It is killed under the load, and starts again.
    follower   In a cluster of three, a follower is frozen, then killed, and starts again.
    outage     The archive is unavailable, so that the members drop their backlogs from memory.
               The leader is killed before the archive returns, and starts again.
    learner    A new learner joins that cluster.
    restore    The load ends. The archive must have every revision, and restore the cluster's keys.

The load continues during a catch-up, which ends when the member has applied what the leader had applied
half a second earlier. `own_mib` is the largest anonymous memory of each member, sampled every 5 ms.
The exit code is 1 if a member dies, exceeds `--own-mib`, does not catch up, or gets more than one snapshot,
or if the archive lacks a write.
"""

import argparse
import json
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING

import grpc

from etcdpy.proto import rpc_pb2 as pb
from tests.support.client import Client
from tests.support.programs import candidate_kind
from tests.support.quorum import MixedCluster
from tests.support.scrape import scrape
from tests.support.server import Server
from tests.support.waiting import eventually

from .incidents.scene import Figures, Scene, prefix_range
from .large_objects import MIB, memory_group
from .small_container_archive import LinkedArchive
from .tools import build_loadgen, machine, memory_bytes, report

if TYPE_CHECKING:
    from collections.abc import Iterator

    from etcdpy.testing.cluster import ClusterMember

STORE_BYTES = 10_000_000
PREFIX = "/bench/keys/"
FLAGS = ("--auto-compaction-retention=2s", "--strict-reconfig-check=false")
STEPS = {1: ("alone", "restart"), 3: ("follower", "outage", "learner")}
SAMPLE_S = 0.005
ERROR_LENGTH_MAX = 200
LAG_S = 0.5
CATCH_UP_S_MAX = 60
LOAD_S_MAX = 600


class SmallCluster:
    """Members in memory cgroups, with a filled store."""

    def __init__(self, options: argparse.Namespace, size: int, value: int, resources: ExitStack) -> None:
        self._options = options
        self._value = value
        self._keys = max(STORE_BYTES // value, 1)
        self._kind = candidate_kind(options.candidate)
        name = resources.enter_context(tempfile.TemporaryDirectory("", "etcdpy-bench-", options.directory))
        self._scene = Scene(self._kind, Path(name).absolute(), 1, resources)
        self._cluster = MixedCluster(self._scene.directory, [self._kind] * size)
        self._learner = self._cluster.new_member("learner", self._kind)
        for member in (*self._cluster.members, self._learner):
            procs = resources.enter_context(memory_group(options.limit_mib * MIB)) / "cgroup.procs"
            member.command_prefix = ("sh", "-c", 'echo $$ >"$0" && exec "$@"', str(procs))
            if not options.plain:
                audit_log = f"ETCD_AUDIT_LOG_PATH={self._scene.directory / member.name}.audit"
                member.command_prefix += ("env", audit_log)
        self._archive = LinkedArchive(self._scene.directory)
        backup = () if options.plain else (f"--backup-url={self._archive.url}",)
        self._scene.start(*FLAGS, *backup, cluster=self._cluster)
        resources.callback(self._cluster.kill_all)
        batch = max(min(100_000 // value, 100), 1)
        self._scene.fill(PREFIX, self._keys, value, batch=batch, count=self._keys // batch)
        self._leader, *self._followers = self._scene.members()
        self._roles = dict(zip(("leader", "lagging", "follower"), self._scene.members(), strict=False))
        self._roles["learner"] = self._learner
        self._filled_revision = self._cluster.status(self._leader).header.revision

    def alone(self) -> Figures:
        first = self._applied(self._leader)
        time.sleep(2 * self._options.seconds)
        return {"rate": round((self._applied(self._leader) - first) / (2 * self._options.seconds))}

    def restart(self) -> Figures:
        self._cluster.kill(self._leader)
        self._cluster.start_member(self._leader)
        time.sleep(self._options.seconds)
        return {}

    def follower(self) -> Figures:
        follower = self._followers[0]
        time.sleep(self._options.seconds)
        self._cluster.pause(follower)
        time.sleep(self._options.seconds)
        self._cluster.kill(follower)
        return self._catch_up(follower)

    def outage(self) -> Figures:
        self._archive.set_available(False)
        time.sleep(2 * self._options.seconds)
        former = self._scene.members()[0]
        self._cluster.kill(former)
        self._leader = self._scene.members()[0]
        self._followers = [member for member in self._cluster.members if member is not self._leader]
        self._archive.set_available(True)
        return self._catch_up(former)

    def restore(self) -> Figures:
        began = time.monotonic()
        everything = pb.RangeRequest(**prefix_range(PREFIX))
        expected = self._scene.call(self._leader, everything)
        revision = expected.header.revision
        eventually(lambda: self._archive.revisions()[-1][1] >= revision, CATCH_UP_S_MAX)
        figures: Figures = {"took_s": round(time.monotonic() - began, 1), "spans": self._archive.revisions()}
        restored = Server(self._kind, self._scene.directory / "restored")
        self._archive.restore(restored.data_directory, revision)
        with restored, Client(restored.endpoint) as client:
            is_equal = client.call(everything).kvs == expected.kvs
        is_whole = len(figures["spans"]) == 1 and figures["spans"][0][0] <= self._filled_revision
        checks = {"is_whole": is_whole, "is_equal": is_equal, "is_verified": self._archive.verify()}
        return figures | checks | {"lacks_writes": not all(checks.values())}

    def learner(self) -> Figures:
        self._scene.call(self._leader, pb.MemberAddRequest(peerURLs=[self._learner.peer_url], isLearner=True))
        for follower in self._followers:  # the learner may ask any of them for the members
            self._scene.serves(follower)
        self._cluster.members.append(self._learner)
        return self._catch_up(self._learner)

    def _catch_up(self, member: ClusterMember) -> Figures:
        began = time.monotonic()
        first = target = self._applied(self._leader)
        snapshots = self._sent_snapshots()
        self._cluster.launch(member)
        is_behind = True
        while is_behind and member.is_running and time.monotonic() < began + CATCH_UP_S_MAX:
            target = self._applied(self._leader)
            time.sleep(LAG_S)
            with suppress(grpc.RpcError):  # it does not serve yet
                is_behind = self._applied(member) < target
        took_s = time.monotonic() - began
        return {
            "rate": round((target - first) / took_s),
            "took_s": round(took_s, 1),
            "is_behind": is_behind,
            "snapshots": self._sent_snapshots() - snapshots,
        }

    def _applied(self, member: ClusterMember) -> int:
        return self._cluster.status(member).raftAppliedIndex

    def _sent_snapshots(self) -> int:
        values = scrape(self._leader.endpoint).values
        name = "etcd_network_snapshot_send_success"
        return int(sum(value for (metric, _), value in values.items() if metric == name))

    @contextmanager
    def load(self, operation: str, callers: int) -> Iterator[None]:
        """Run clients that continue after failed calls."""
        member = self._followers[-1] if self._followers and self._options.forward else self._leader
        flags = {"endpoint": member.endpoint, "op": operation, "callers": callers, "prefix": PREFIX}
        flags |= {"keys": self._keys, "value": self._value, "seconds": LOAD_S_MAX}
        command = [str(build_loadgen()), *(f"-{name}={value}" for name, value in flags.items())]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
            try:
                yield
            finally:
                process.kill()

    def measure(self, step: str) -> Figures:
        """Run a step, and add the members' memory to its figures."""
        ended = threading.Event()
        with ThreadPoolExecutor(1) as pool:
            peaks = pool.submit(self._watch_peaks, ended)
            try:
                figures: Figures = getattr(self, step)()
            except Exception as error:  # noqa: BLE001  # a member that runs out of memory fails in many ways
                figures = {"error": repr(error)[:ERROR_LENGTH_MAX]}
            finally:
                ended.set()
        figures["own_mib"] = peaks.result()
        figures["dead"] = len(self._cluster.members) - len(self._cluster.running())
        figures["has_failed"] = (
            any(figures.get(name) for name in ("error", "dead", "is_behind", "lacks_writes"))
            or figures.get("snapshots", 0) > 1
            or max(figures["own_mib"].values(), default=0) >= self._options.own_mib
        )
        return figures

    def _watch_peaks(self, ended: threading.Event) -> dict[str, int]:
        peaks: dict[str, int] = {}
        while not ended.wait(SAMPLE_S):
            for role, member in self._roles.items():
                if (process := member.process) is not None:
                    with suppress(OSError, KeyError):  # it has exited
                        peaks[role] = max(peaks.get(role, 0), memory_bytes(process.pid)["own"] // MIB)
        return peaks


def run_steps(options: argparse.Namespace, size: int, value: int) -> Iterator[Figures]:
    """Yield the figures of each step on a new cluster of `size` members."""
    with ExitStack() as resources:
        cluster = SmallCluster(options, size, value, resources)
        with cluster.load("noise", options.callers), cluster.load("get", 10):
            for step in STEPS[size]:
                if step != "outage" or not options.plain:
                    yield {"step": step, **cluster.measure(step)}
        if not options.plain:
            yield {"step": "restore", **cluster.measure("restore")}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    add = parser.add_argument
    add("values", nargs="*", type=int, metavar="VALUE_BYTES", default=[100, 1000, 10_000, 100_000, 1_000_000])
    add("--limit-mib", type=int, default=128, help="of each cgroup (%(default)s)")
    add("--own-mib", type=int, default=100, help="below which each member must stay (%(default)s)")
    add("--callers", type=int, default=100, help="concurrent puts (%(default)s)")
    add("--forward", action="store_true", help="the clients use a follower instead of the leader")
    add("--plain", action="store_true", help="without a backup and an audit log, as etcd needs it")
    add("--seconds", type=float, default=3, help="for which the follower is frozen (%(default)s)")
    add("--candidate", default="etcdpy", help="etcdpy, etcd, or the path of a server")
    add("--directory", help="directory for the data")
    add("--save", metavar="NAME", help="write benchmarks/results/NAME.json")
    options = parser.parse_args()
    if min(*options.values, options.limit_mib, options.callers, options.seconds) <= 0:
        parser.error("sizes, --callers and --seconds must be positive")
    results = []
    for value in options.values:
        for size in STEPS:
            for result in run_steps(options, size, value):
                results.append({"value": value, **result})
                print(json.dumps(results[-1]), file=sys.stderr, flush=True)
    report({"machine": machine(), "limit_mib": options.limit_mib, "steps": results}, options.save)
    return 1 if any(result["has_failed"] for result in results) else 0


if __name__ == "__main__":
    sys.exit(main())
