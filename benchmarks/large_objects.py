"""Measures one member with gigabytes of pods: starts, memory, updates, lists and maintenance.

    python -m benchmarks.large_objects --gigabytes 30 [STEP ...]

After the step `limit_memory`, the member has memory for only a share of its file. Steps may be repeated.
The default steps need little more disk than the store. `defragment`, `save`, `join` and `backup` each need
room for up to two more copies. During each step, other clients renew a lease, read a key and call `/livez`.
Meanwhile the benchmark syncs and reads single pages: `disk_sync_ms` and `disk_read_ms`, its longest waits,
show what the disk has caused. `pause_ms`, its latest wake-up, shows a pause of the whole machine, and
`blocked_by` the member's longest step. The exit code is 1 if a figure exceeds its limit.

`limit_memory` needs root. A compaction first reads and then removes. Updates run in each of these phases, and
should lose at most a tenth of their mean rate before and after it.
"""

import argparse
import json
import math
import mmap
import os
import shutil
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

from etcdpy.foundation.durations import parse_duration
from etcdpy.proto import rpc_pb2 as pb
from tests.support.programs import candidate_kind
from tests.support.quorum import MixedCluster
from tests.support.scrape import scrape
from tests.support.waiting import eventually

from .incidents.scene import Figures, Scene
from .kubernetes import POD_PREFIX
from .store_files import own_tool, run_tool
from .tools import machine, memory_bytes, report, run_loadgen, save

if TYPE_CHECKING:
    from collections.abc import Iterator

POD_BYTES, NAMESPACE_PODS, BATCH = 15_000, 6_400, 64
WAIT_S_MAX, PROBE_S = 3600, 0.1
COMPACTIONS, COMPACTIONS_MS = "total_duration_milliseconds_count", "total_duration_milliseconds_sum"
REMOVED = "keys_total"
MIB = 1 << 20
# The data and its history stay below 60 % of this quota. Above that, a compaction does not yield to updates.
FLAGS = (f"--quota-backend-bytes={96 << 30}",)
LIMITS = {"start_s": 2, "own_mib": 500, "renew_wait_ms": 250, "lost_share": 0.1, "failed": 0, "lost": 0}


class Store:
    """A member with pods in namespaces of 96 MB. The steps are its methods without arguments."""

    def __init__(self, scene: Scene, gigabytes: float, seconds: float, memory_share: float) -> None:
        self._memory_share = memory_share
        self._scene, self._seconds, self._kind = scene, seconds, scene.kinds[0]
        self._namespaces = math.ceil(gigabytes * 1e9 / POD_BYTES / NAMESPACE_PODS)
        self._pods = {"prefix": POD_PREFIX, "namespaces": self._namespaces, "value": POD_BYTES}
        self._pods["keys"] = self._namespaces * NAMESPACE_PODS
        self._updated = self._listed = 0
        scene.start(*FLAGS, cluster=MixedCluster(scene.directory, [self._kind]))
        self._cluster, self._member = scene.cluster, scene.cluster.members[0]
        self._file = scene.directory / self._member.name / "member/snap/db"

    def fill(self) -> Figures:
        with self._measured() as figures:
            for skip in range(0, self._namespaces * NAMESPACE_PODS, NAMESPACE_PODS):
                amount = {"batch": BATCH, "count": NAMESPACE_PODS // BATCH, "skip": skip, "callers": 2}
                run_loadgen(self._member.endpoint, "batch", connections=1, **self._pods, **amount)
        return figures

    def limit_memory(self) -> Figures:
        """Restart the member in a cgroup whose memory, with the page cache, is a share of the file."""
        self._cluster.stop_member(self._member)
        with self._file.open("rb") as file:  # cached pages would still be charged to the old cgroup
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        limit_bytes = int(self._memory_share * self._file.stat().st_size)
        group = self._scene.resources.enter_context(memory_group(limit_bytes))
        self._scene.resources.callback(self._cluster.stop)  # only an empty cgroup can be removed
        self._member.command_prefix = ("sh", "-c", 'echo $$ >"$0" && exec "$@"', str(group / "cgroup.procs"))
        return self._start()

    def restart(self) -> Figures:
        self._cluster.stop_member(self._member)
        return self._start()

    def update(self) -> Figures:
        with self._measured() as figures:
            figures |= self._update()
        return figures

    def list(self) -> Figures:
        """List one namespace after another, in pages, for as long as a run of updates takes."""
        first, ends_at = self._listed, time.monotonic() + self._seconds
        with self._measured() as figures:
            while time.monotonic() < ends_at:
                prefix = f"{POD_PREFIX}namespace-{self._listed % self._namespaces:02}/"
                amount = {"keys": NAMESPACE_PODS, "count": 1, "callers": 1, "connections": 1}
                run_loadgen(self._member.endpoint, "pages", prefix=prefix, **amount)
                self._listed += 1
        return figures | {"rate": (self._listed - first) * NAMESPACE_PODS / figures["took_s"]}

    def compact(self) -> Figures:
        """Compare the rates of updates during a compaction with those before and after it.

        A compaction first reads, then removes. Each phase begins with a run of updates, and ends without any:
        they would fill the disk. Like Kubernetes, the benchmark compacts without `physical`.
        """
        count, sum_ms, removed = (self._metric(name) for name in (COMPACTIONS, COMPACTIONS_MS, REMOVED))
        with self._measured() as figures, self._scene.client(self._member) as client:
            before = self._update()["rate"]
            client.call(pb.CompactionRequest(revision=client.revision()), WAIT_S_MAX)
            figures |= self._update()
            self._wait_for_rise(REMOVED, removed)
            removed = self._metric(REMOVED)
            figures["rate_removing"] = self._update()["rate"]
            figures["removed_meanwhile"] = self._metric(REMOVED) - removed
            self._wait_for_rise(COMPACTIONS, count)
            self._update()  # the first run after a pause finds no writes queued for the disk
            after = self._update()["rate"]
        figures["compaction_s"] = (self._metric(COMPACTIONS_MS) - sum_ms) / 1000
        lost_share = 1 - 2 * min(figures["rate"], figures["rate_removing"]) / (before + after)
        return figures | {"rate_before": before, "rate_after": after, "lost_share": lost_share}

    def kill(self) -> Figures:
        """Kill the member right after updates."""
        self._update()
        with self._scene.client(self._member) as client:
            revision = client.revision()
        self._cluster.kill(self._member)
        figures = self._start()
        with self._scene.client(self._member) as client:
            return figures | {"lost": revision - client.revision()}

    def defragment(self) -> Figures:
        with self._measured() as figures, self._scene.client(self._member) as client:
            client.call(pb.DefragmentRequest(), WAIT_S_MAX)
        return figures

    def save(self) -> Figures:
        path = self._scene.directory / "saved.db"
        with self._measured() as figures:
            self._ctl("snapshot", "save", str(path))
        path.unlink()
        return figures

    def join(self) -> Figures:
        learner = self._cluster.new_member("learner", self._kind)
        with self._measured() as figures, self._scene.client(self._member) as client:
            added = client.call(pb.MemberAddRequest(peerURLs=[learner.peer_url], isLearner=True))
            index = self._cluster.status(self._member).raftIndex
            self._cluster.members.append(learner)
            self._cluster.launch(learner)
            eventually(lambda: self._cluster.status(learner).raftAppliedIndex >= index, WAIT_S_MAX)
        self._cluster.kill(learner)
        self._cluster.members.remove(learner)
        self._scene.call(self._member, pb.MemberRemoveRequest(ID=added.member.ID))
        shutil.rmtree(self._scene.directory / learner.name)
        return figures

    def backup(self) -> Figures:
        """Make the first base of a backup, and restore it."""
        archive, restored = self._scene.directory / "archive", self._scene.directory / "restored"
        flags = self._cluster.flags
        self._cluster.flags = (*flags, f"--backup-url={archive.as_uri()}")
        self.restart()
        with self._measured() as figures:
            eventually(lambda: any(archive.glob("*/base/*.json")), WAIT_S_MAX)
        self._cluster.flags = (*flags, "--backup-url=none")
        self.restart()
        began = time.monotonic()
        run_tool(own_tool(self._kind, "utl"), "backup", "restore", archive.as_uri(), f"--data-dir={restored}")
        figures["restore_s"] = time.monotonic() - began
        shutil.rmtree(archive)
        shutil.rmtree(restored)
        return figures

    def _start(self) -> Figures:
        began = time.monotonic()
        self._cluster.launch(self._member)
        eventually(lambda: not self._member.is_running or self._scene.serves(self._member), WAIT_S_MAX)
        self._cluster.wait_ready(self._member)
        return {"start_s": time.monotonic() - began, "own_mib": self._own_mib()}

    def _update(self) -> Figures:
        amount = {"seconds": self._seconds, "skip": self._updated, "callers": 20}
        load = run_loadgen(self._member.endpoint, "txn", **self._pods, **amount)
        self._updated += load.operations
        return {"rate": load.rate, "p99_ms": load.p99_ms}

    def _metric(self, name: str) -> float:
        return scrape(self._member.endpoint).values[f"etcd_debugging_mvcc_db_compaction_{name}", ()]

    def _wait_for_rise(self, name: str, value: float) -> None:
        deadline = time.monotonic() + WAIT_S_MAX
        while self._metric(name) <= value:
            if time.monotonic() > deadline:
                raise TimeoutError("the compaction has not ended")
            time.sleep(0.5)  # frequent scrapes would slow it down

    def _ctl(self, *arguments: str) -> None:
        run_tool(own_tool(self._kind, "ctl"), f"--endpoints={self._member.endpoint}", *arguments)

    def _own_mib(self) -> float:
        return memory_bytes(self._member.process.pid)["own"] / MIB

    @contextmanager
    def _measured(self) -> Iterator[Figures]:
        """Measure the block's duration, the member's largest own memory, and the waits of others."""
        figures: Figures = {}
        ended, log_start = threading.Event(), self._member.log_path.stat().st_size
        with self._scene.bystanders([self._member], "livez,read,renew") as suffered:
            with ThreadPoolExecutor(1) as pool:
                peaks, began = pool.submit(self._watch_peaks, ended), time.monotonic()
                try:
                    yield figures
                finally:
                    ended.set()
                figures["took_s"] = time.monotonic() - began
            figures |= {name: value for name, value in suffered().items() if not name.endswith("gap_ms")}
        figures |= peaks.result() | {"file_mib": self._file.stat().st_size / MIB}
        lines = self._member.log_path.read_bytes()[log_start - 1 :].split(b"\n")[1:-1]  # only whole lines
        if blocks := [json.loads(line) for line in lines if b"event loop was blocked" in line]:
            took_s, work = max((parse_duration(one["took"]), one["work"]) for one in blocks)
            figures |= {"blocked_by": work, "blocked_ms": 1000 * took_s}

    def _watch_peaks(self, ended: threading.Event) -> Figures:
        own_mib, sync_s, read_s, page = self._own_mib(), 0.0, 0.0, mmap.mmap(-1, 4096)
        probe = os.open(self._scene.directory / "probe", os.O_RDWR | os.O_CREAT | os.O_DIRECT)
        with open(probe, "r+b", buffering=0):
            pause_s, slept_at = 0.0, time.monotonic()
            while not ended.wait(PROBE_S):
                began = time.monotonic()
                pause_s = max(pause_s, began - slept_at - PROBE_S)
                os.pwrite(probe, page, 0)
                os.fdatasync(probe)
                synced = time.monotonic()
                os.preadv(probe, [page], 0)
                sync_s, read_s = max(sync_s, synced - began), max(read_s, time.monotonic() - synced)
                own_mib, slept_at = max(own_mib, self._own_mib()), time.monotonic()
        waits_s = {"disk_sync_ms": sync_s, "disk_read_ms": read_s, "pause_ms": pause_s}
        return {"own_mib": own_mib} | {name: 1000 * one for name, one in waits_s.items()}


STEPS = ("restart", "update", "list", "compact", "kill")
COPYING_STEPS = ("defragment", "save", "join", "backup")


@contextmanager
def memory_group(limit_bytes: int) -> Iterator[Path]:
    """Create a cgroup below that of this process, whose limits therefore still apply. This needs root."""
    groups = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    is_v1 = "memory" in groups
    parent = f"/sys/fs/cgroup/memory{groups['memory']}" if is_v1 else f"/sys/fs/cgroup{groups['']}"
    group = Path(tempfile.mkdtemp(prefix="etcdpy-bench-", dir=parent))
    try:
        limit = group / ("memory.limit_in_bytes" if is_v1 else "memory.max")
        if not limit.exists():
            raise RuntimeError(f"limit_memory needs the memory controller for the cgroups below {parent}")
        limit.write_text(str(limit_bytes))
        yield group
    finally:
        group.rmdir()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    add = parser.add_argument
    add("steps", nargs="*", metavar="STEP", default=STEPS, help=f"default: {' '.join(STEPS)}")
    add("--gigabytes", type=float, required=True, help="of values")
    add("--seconds", type=float, default=10, help="of each run of updates (%(default)s)")
    add("--memory-share", type=float, default=0.25, help="of the file, for limit_memory (%(default)s)")
    add("--candidate", default="etcdpy", help="etcdpy, etcd, or the path of a server")
    add("--directory", help="directory for the data")
    add("--save", metavar="NAME", help="write benchmarks/results/NAME.json")
    options = parser.parse_args()
    if unknown := sorted(set(options.steps) - {*STEPS, *COPYING_STEPS, "limit_memory"}):
        parser.error(f"unknown steps: {', '.join(unknown)}")
    if min(options.gigabytes, options.seconds, options.memory_share) <= 0:
        parser.error("--gigabytes, --seconds and --memory-share must be positive")
    steps: list[dict[str, Any]] = []
    sizes = {"gigabytes": options.gigabytes, "memory_share": options.memory_share}
    result: dict[str, object] = {"machine": machine(), **sizes, "steps": steps}
    with ExitStack() as resources:
        name = resources.enter_context(tempfile.TemporaryDirectory("", "etcdpy-bench-", options.directory))
        scene = Scene(candidate_kind(options.candidate), Path(name).absolute(), 1, resources)
        store = Store(scene, options.gigabytes, options.seconds, options.memory_share)
        for step in ("fill", *options.steps):
            figures = getattr(store, step)()
            above = [name for name, limit in LIMITS.items() if figures.get(name, 0) > limit]
            rounded = json.loads(json.dumps(figures), parse_float=lambda text: round(float(text), 3))
            steps.append({"step": step, **rounded, "above_limit": above})
            print(json.dumps(steps[-1]), file=sys.stderr, flush=True)
            if options.save:  # a later step may fail, for example for lack of disk
                save(options.save, result)
    report(result, None)
    return 1 if any(step["above_limit"] for step in steps) else 0


if __name__ == "__main__":
    sys.exit(main())
