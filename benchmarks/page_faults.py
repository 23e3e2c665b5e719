"""Counts the major page faults of a member's main thread, with memory for only a share of its file.

    python -m benchmarks.page_faults [STEP ...]

It needs root, and takes about two minutes with the default file of 1 GB. During each step, other clients
renew a lease, read a key and call `/livez`, as in `benchmarks.large_objects`. `main_faults` and
`other_faults` are the major page faults of the main thread and of all others. `main_read_mib` is what the
main thread has read from the disk, which includes reads without a fault. The exit code is 1 if the main
thread has had more than 2 % of a step's faults.
"""

import argparse
import json
import sys
import tempfile
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from etcdpy.proto import rpc_pb2 as pb
from tests.support.programs import Kind
from tests.support.scrape import scrape

from .incidents.scene import Figures, Scene
from .large_objects import MIB, WAIT_S_MAX, Store
from .tools import cpu_seconds, machine, report, run_loadgen

if TYPE_CHECKING:
    from collections.abc import Iterator

STEPS = ("update", "put", "get", "list", "compact", "scrub")
LIST_S = 1.0
MAIN_SHARE_MAX = 0.02
# So few faults are no finding, however few the other threads have had.
MAIN_FAULTS_MIN = 20
# The scrubber pauses 64 times as long as it works, so a pass would take most of an hour.
SERVER = (
    "from etcdpy.commands.cli import main; from etcdpy.server.repair import scrubber; "
    "scrubber.PAUSE_FACTOR = 0; raise SystemExit(main())"
)


class ColdStore(Store):
    """A member whose scrubber runs only during the step `scrub`."""

    def __init__(self, scene: Scene, gigabytes: float, requests: int, memory_share: float) -> None:
        super().__init__(scene, gigabytes, LIST_S, memory_share)
        self._requests = requests

    def prepare(self) -> None:
        self._restart_with_scrub_period("0")
        self.fill()
        self.limit_memory()

    def update(self) -> Figures:
        return self._load("txn")

    def put(self) -> Figures:
        return self._load("put")

    def get(self) -> Figures:
        return self._load("get")

    def compact(self) -> Figures:
        """Remove the records that the updates and puts have replaced."""
        with self._measured() as figures, self._scene.client(self._member) as client:
            client.call(pb.CompactionRequest(revision=client.revision(), physical=True), WAIT_S_MAX)
        return figures | {"removed": self._metric("keys_total")}

    def scrub(self) -> Figures:
        """Wait for a whole pass, which begins a second after the start."""
        self._restart_with_scrub_period("24h")
        with self._measured() as figures:
            while not scrape(self._member.endpoint).values["etcdpy_scrub_last_pass_timestamp_seconds", ()]:
                if not self._member.is_running:
                    raise RuntimeError("the member has ended")
                time.sleep(0.5)  # frequent scrapes would slow it down
        self._restart_with_scrub_period("0")
        return figures

    def _restart_with_scrub_period(self, period: str) -> None:
        self._cluster.flags = (*self._cluster.flags, f"--scrub-period={period}")
        self.restart()

    def _load(self, operation: str) -> Figures:
        amount = {"count": self._requests, "skip": self._updated, "callers": 20}
        with self._measured() as figures:
            load = run_loadgen(self._member.endpoint, operation, **self._pods, **amount)
        self._updated += load.operations
        return figures | {"rate": load.rate, "p99_ms": load.p99_ms}

    @contextmanager
    def _measured(self) -> Iterator[Figures]:
        with super()._measured() as figures:
            before = counters_of(self._member.process.pid)
            yield figures
            after = counters_of(self._member.process.pid)
            figures |= {name: after[name] - before[name] for name in after}


def counters_of(pid: int) -> Figures:
    """Return a process's counters of page faults, disk reads and CPU time."""
    process = Path(f"/proc/{pid}")
    thread = process / f"task/{pid}"
    main, total = (int((one / "stat").read_text().rpartition(")")[2].split()[9]) for one in (thread, process))
    read_bytes = int((thread / "io").read_text().partition("read_bytes:")[2].split()[0])
    faults = {"main_faults": main, "other_faults": total - main}
    return faults | {"main_read_mib": read_bytes / MIB, "cpu_s": cpu_seconds(pid)}


def is_above_limit(figures: Figures) -> bool:
    total = figures["main_faults"] + figures["other_faults"]
    return figures["main_faults"] > max(MAIN_FAULTS_MIN, MAIN_SHARE_MAX * total)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    add = parser.add_argument
    add("steps", nargs="*", metavar="STEP", default=STEPS, help=f"default: {' '.join(STEPS)}")
    add("--gigabytes", type=float, default=0.9, help="of values (%(default)s)")
    add("--requests", type=int, default=1500, help="of each run of updates, puts or gets (%(default)s)")
    add("--memory-share", type=float, default=0.25, help="of the file (%(default)s)")
    add("--python", default=sys.executable, help="the interpreter that has the etcdpy to be measured")
    add("--directory", help="directory for the data")
    add("--save", metavar="NAME", help="write benchmarks/results/NAME.json")
    options = parser.parse_args()
    if unknown := sorted(set(options.steps) - {*STEPS}):
        parser.error(f"unknown steps: {', '.join(unknown)}")
    if min(options.gigabytes, options.requests, options.memory_share) <= 0:
        parser.error("--gigabytes, --requests and --memory-share must be positive")
    kind = Kind("etcdpy", (options.python, "-P", "-c", SERVER))  # -P: not the sources in this directory
    steps = []
    with ExitStack() as resources:
        name = resources.enter_context(tempfile.TemporaryDirectory("", "etcdpy-bench-", options.directory))
        scene = Scene(kind, Path(name).absolute(), 1, resources)
        store = ColdStore(scene, options.gigabytes, options.requests, options.memory_share)
        store.prepare()
        for step in options.steps:
            figures = getattr(store, step)()
            rounded = json.loads(json.dumps(figures), parse_float=lambda text: round(float(text), 3))
            steps.append({"step": step, **rounded, "is_above_limit": is_above_limit(figures)})
            print(json.dumps(steps[-1]), file=sys.stderr, flush=True)
    sizes = {"gigabytes": options.gigabytes, "memory_share": options.memory_share}
    report({"machine": machine(), **sizes, "steps": steps}, options.save)
    return 1 if any(step["is_above_limit"] for step in steps) else 0


if __name__ == "__main__":
    sys.exit(main())
