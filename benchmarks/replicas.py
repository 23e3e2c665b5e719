"""Measures what read replicas on a member's host gain for reads, and cost for writes.

One voter runs alone, and then with two replicas. Reads go to all processes in equal parts, and puts to the
voter. With a core for each process, the busiest main thread limits the rate. So its CPU time per request also
shows the gain on a machine with fewer cores.
"""

import argparse
import tempfile
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from statistics import median
from typing import TYPE_CHECKING

from tests.support.programs import candidate_kind
from tests.support.quorum import MixedCluster

from .cases import KEY_PREFIX, KEYS, fill_keys
from .cluster import process_ids
from .figures.command import PAGE
from .figures.page import write_sections
from .tools import build_loadgen, machine, main_thread_seconds, run_loadgen, save, servers_cpu_seconds

if TYPE_CHECKING:
    from tests.support.programs import Kind

REPLICAS = 2
CALLERS = 100
# The name of each row, its operation of `loadgen`, and its number of calls.
ROWS = (
    ("get, linearizable", "get", 18_000),
    ("get, serializable", "sget", 18_000),
    ("put", "put", 9_000),
)


def measure(kind: Kind, replicas: int) -> dict[str, tuple[float, float]]:
    """Return, for each row, the microseconds per request of the busiest main thread and of all processes."""
    with (
        tempfile.TemporaryDirectory(prefix="etcdpy-bench-") as directory,
        MixedCluster(Path(directory), [kind], [f"--max-learners={REPLICAS}"]) as cluster,
    ):
        serving = replace(kind, command=(*kind.command, "--learner-serves-clients"))
        for number in range(replicas):
            cluster.join(cluster.new_member(f"r{number}", serving), learner=True)
        fill_keys(cluster.members[0].endpoint)
        cluster.check_equal_data(1)
        return {name: _run(cluster, operation, count) for name, operation, count in ROWS}


def _run(cluster: MixedCluster, operation: str, count: int) -> tuple[float, float]:
    servers = process_ids(cluster)
    endpoints = [member.endpoint for member in cluster.members][: 1 if operation == "put" else None]
    flags = {"callers": CALLERS, "count": count // len(endpoints), "prefix": KEY_PREFIX, "keys": KEYS}
    main_before = [main_thread_seconds([server]) for server in servers]
    total_before = servers_cpu_seconds(servers)
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda endpoint: run_loadgen(endpoint, operation, **flags), endpoints))
    busiest = max(
        main_thread_seconds([server]) - used for server, used in zip(servers, main_before, strict=True)
    )
    return busiest / count * 1e6, (servers_cpu_seconds(servers) - total_before) / count * 1e6


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--candidate", default="etcdpy")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--save", metavar="NAME", help="write results/NAME.json, and the table of the manual")
    options = parser.parse_args()
    build_loadgen()
    kind = candidate_kind(options.candidate)
    rounds = [[measure(kind, replicas) for replicas in (0, REPLICAS)] for _ in range(options.rounds)]
    lines = [
        "| CPU µs per request | busiest main thread: alone | with replicas | total: alone | with replicas |",
        "|---|--:|--:|--:|--:|",
    ]
    for name, _, _ in ROWS:
        cells = [
            median(each[setup][name][figure] for each in rounds) for figure in (0, 1) for setup in (0, 1)
        ]
        lines.append(f"| {name} | {' | '.join(f'{cell:.1f}' for cell in cells)} |")
    print(*lines, sep="\n")
    if options.save:
        save(options.save, {"machine": machine(), "rounds": rounds})
        write_sections({"replicas": "\n".join(lines)}, PAGE)


if __name__ == "__main__":
    main()
