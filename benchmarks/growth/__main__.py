"""Measures how the server's CPU time and memory grow, beside etcd.

    python -m benchmarks.growth [--only txn-gets 'connect-*'] [--scale 0.1] [--save growth]

A row of sizes does its work at N and at 10 N, each on a new server. It fails if ten times the size costs more
than 15 times the CPU time, unless etcd grows as fast. It also fails if 10 N takes more than three times
etcd's CPU time. A row that ends in `-grpc`, `-gateway` or `-proxy` names its clients' route.
One measurement can be off by half on a shared machine. So a row that fails runs twice more, and its figures
are the medians of the three.

The rows `repeat-*` and `connect-*` repeat a change or a short connection in six rounds, on a state that does
not grow. They fail if memory still rises in the last three rounds.

Memory is the anonymous resident memory after the work. The exit code is 1 if a row fails.
"""

import argparse
import resource
import sys
from fnmatch import fnmatchcase
from math import ceil
from statistics import median
from typing import TYPE_CHECKING

from benchmarks.tools import machine, memory_bytes, save
from etcdpy.proto import rpc_pb2 as pb
from tests.support.programs import candidate_kind, reference_kind

from .repeats import REPEATS, Repeat
from .scene import Scene, new_scene
from .sizes import QUANTITIES, Quantity
from .storms import STORMS
from .teams import TEAMS

if TYPE_CHECKING:
    from tests.support.programs import Kind

SIZES = QUANTITIES | STORMS | TEAMS
FACTOR = 10
GROWTH_MAX = 15
RATIO_MAX = 3
RUNS_MAX = 3
ROUNDS = 6
# The Raft log in memory grows until the second snapshot, at entry 20,000. The first three rounds include it.
REPETITIONS = 7000
# A member keeps digests for the hashes of its last ten compactions. The first three rounds have more.
COMPACTIONS_PER_ROUND = 4
# Allocators take memory in blocks, so a smaller rise in the last rounds is no sign of a leak.
RISE_MIB_MAX = 2.0

# For each figure, its values at both sizes or after each round.
Figures = dict[str, list[float]]


def own_mib(scene: Scene) -> float:
    return round(memory_bytes(scene.server.pid)["own"] / 2**20, 1)


def measure_sizes(kind: Kind, quantity: Quantity, size: int) -> Figures:
    figures: Figures = {"cpu_ms": [], "mib": []}
    for current in (size, FACTOR * size):
        with new_scene(kind, *quantity.flags, uses_tls=quantity.uses_tls) as scene:
            figures["cpu_ms"].append(scene.cpu_ms(quantity.prepare(scene, current)))
            figures["mib"].append(own_mib(scene))
    return figures


def compare_sizes(kinds: dict[str, Kind], quantity: Quantity, size: int) -> dict[str, Figures]:
    """Return each server's figures: those of one run if it passes, otherwise the medians of three."""
    runs: dict[str, list[Figures]] = {server: [] for server in kinds}
    for number in range(RUNS_MAX):
        found = {server: measure_sizes(kind, quantity, size) for server, kind in kinds.items()}
        if number == 0 and not judge_sizes(found["etcdpy"], found.get("etcd")):
            return found
        for server, figures in found.items():
            runs[server].append(figures)
    return {server: medians(figures) for server, figures in runs.items()}


def medians(runs: list[Figures]) -> Figures:
    return {name: [median(run[name][place] for run in runs) for place in (0, 1)] for name in runs[0]}


def measure_rounds(kind: Kind, repeat: Repeat, repetitions: int) -> Figures:
    figures: Figures = {"mib": []}
    with new_scene(kind, *repeat.flags, uses_tls=repeat.uses_tls) as scene:
        work = repeat.prepare(scene)
        for _ in range(ROUNDS):
            for _ in range(COMPACTIONS_PER_ROUND):
                for _ in range(ceil(repetitions / COMPACTIONS_PER_ROUND)):
                    work()
                if repeat.writes_keys:
                    scene.call(pb.CompactionRequest(revision=scene.client.revision(), physical=True))
            scene.wait_until_idle()
            figures["mib"].append(own_mib(scene))
    return figures


def judge_sizes(ours: Figures, theirs: Figures | None) -> list[str]:
    """Return the limits that a row of sizes exceeds."""
    small, large = ours["cpu_ms"]
    their_small, their_large = theirs["cpu_ms"] if theirs else (large, large)
    faults = []
    if large / small > max(GROWTH_MAX, their_large / their_small):
        faults.append(f"CPU time grows {large / small:.0f} times")
    if large > RATIO_MAX * their_large:
        faults.append(f"{large / their_large:.1f} times etcd's CPU time")
    return faults


def judge_rounds(ours: Figures) -> list[str]:
    """Return a fault if memory has not levelled off."""
    rise = ours["mib"][-1] - max(ours["mib"][: ROUNDS // 2])
    return [f"memory rises by {rise:.1f} MiB in the last rounds"] if rise > RISE_MIB_MAX else []


def run_row(name: str, candidate: Kind, scale: float) -> dict[str, object]:
    """Measure a row on both servers, print it and return its record."""
    kinds = {"etcd": reference_kind(), "etcdpy": candidate}
    if quantity := SIZES.get(name):
        size = max(1, round(quantity.size * scale))
        kinds = kinds if quantity.has_reference else {"etcdpy": candidate}
        print(f"{name}, at {size:,} and {FACTOR * size:,}", flush=True)
        found = compare_sizes(kinds, quantity, size)
        faults = judge_sizes(found["etcdpy"], found.get("etcd"))
    else:
        size = max(1, round(REPETITIONS * scale))
        print(f"{name}, {ROUNDS} rounds of {size:,}", flush=True)
        found = {server: measure_rounds(kind, REPEATS[name], size) for server, kind in kinds.items()}
        faults = judge_rounds(found["etcdpy"])
    for server, figures in found.items():
        columns = (figure + "".join(f"{value:10,.1f}" for value in row) for figure, row in figures.items())
        print(f"  {server:8}", "    ".join(columns))
    for fault in faults:
        print(f"  FAILED: {fault}")
    return {"size": size, **found, "faults": faults}


def main() -> int:
    names = [*SIZES, *REPEATS]
    parser = argparse.ArgumentParser(
        description=__doc__,
        epilog="rows:\n  " + "\n  ".join(names),
        formatter_class=argparse.RawTextHelpFormatter,
    )
    parser.add_argument("--only", nargs="+", default=["*"], metavar="ROW", help="names or shell patterns")
    parser.add_argument("--scale", type=float, default=1.0, help="multiplies all sizes and repetitions")
    parser.add_argument("--candidate", default="etcdpy")
    parser.add_argument("--save", metavar="NAME")
    options = parser.parse_args()
    for pattern in options.only:
        if not any(fnmatchcase(name, pattern) for name in names):
            parser.error(f"no row matches {pattern}; --help lists the rows")
    selected = [name for name in names if any(fnmatchcase(name, pattern) for pattern in options.only)]
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))  # the servers inherit this limit
    candidate = candidate_kind(options.candidate)
    rows = {name: run_row(name, candidate, options.scale) for name in selected}
    if options.save:
        save(options.save, {"machine": machine(), "rows": rows})
    failed = [name for name, row in rows.items() if row["faults"]]
    print(f"Failed: {', '.join(failed)}" if failed else "All rows are within the limits.")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
