"""Measures a mix of calls at full load, with the p99 of each kind of call.

    python -m benchmarks.mixed [--seconds 5] [--rounds 5] [--baseline OTHER/bin/etcdpy] [--save mixed]

One member has 10,000 keys of 1 KiB. 100 callers on ten connections send 55 % gets, 35 % gets with a guarded
update, 8 % pages of 100 keys from a random key on, and 2 % lease grants with a revocation. Each round starts
new servers, and the figures are medians of the rounds. The exit code is 1 unless etcdpy has at least 1.25
times etcd's rate, and at most 1.5 times its p99.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from pathlib import Path
from statistics import median

from tests.support.programs import Kind, candidate_kind, reference_kind
from tests.support.server import Server

from .cases import KEYS, LIST_PREFIX, LIST_VALUE_BYTES, fill_keys
from .tools import cpu_seconds, loadgen_result, machine, save

RATE_RATIO_MIN, P99_RATIO_MAX = 1.25, 1.5


def measure(kind: Kind, seconds: float) -> dict[str, float]:
    """Run the load on a new member. An update or a lease counts as one call, although it has two RPCs."""
    with (
        tempfile.TemporaryDirectory(prefix="etcdpy-bench-") as directory,
        Server(kind, Path(directory)) as server,
    ):
        fill_keys(server.endpoint, LIST_PREFIX, LIST_VALUE_BYTES)
        keys = {"prefix": LIST_PREFIX, "keys": KEYS, "value": LIST_VALUE_BYTES}
        load = loadgen_result(server.endpoint, "mixed", seconds=seconds, servers=server.pid, **keys)
        cpu_s = cpu_seconds(server.pid) - load["server_cpu_start_s"]
    if load["failed"]:
        raise RuntimeError(f"{load['failed']} calls to {kind.name} failed: {load['first_failure']}")
    return {
        "rate": load["rate"],
        "cpu_us": cpu_s / load["count"] * 1e6,
        "p99_ms": load["p99_ms"],
        **{f"{name}_p99_ms": one["p99_ms"] for name, one in load["kinds"].items()},
    }


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--candidate", default="etcdpy")
    parser.add_argument("--baseline", help="an earlier etcdpy, as a third server")
    parser.add_argument("--seconds", type=float, default=5)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--save", metavar="NAME")
    options = parser.parse_args()
    kinds = {"etcd": reference_kind(), "etcdpy": candidate_kind(options.candidate)}
    if options.baseline:
        kinds["baseline"] = candidate_kind(options.baseline)
    rounds = [
        {name: measure(kinds[name], options.seconds) for name in sorted(kinds, reverse=number % 2 == 1)}
        for number in range(options.rounds)
    ]
    medians = {
        figure: {name: round(median(one[name][figure] for one in rounds), 1) for name in kinds}
        for figure in rounds[0]["etcd"]
    }
    ratios = {figure: row["etcdpy"] / row["etcd"] for figure, row in medians.items()}
    print(" " * 14, *(f"{name:>10}" for name in kinds), " etcdpy / etcd")
    for figure, row in medians.items():
        print(f"{figure:14}", *(f"{value:10,.1f}" for value in row.values()), f"{ratios[figure]:14.2f}")
    if options.save:
        run = {"machine": machine(), "seconds": options.seconds, "rounds": options.rounds}
        save(options.save, run | medians)
    return 0 if ratios["rate"] >= RATE_RATIO_MIN and ratios["p99_ms"] <= P99_RATIO_MAX else 1


if __name__ == "__main__":
    sys.exit(main())
