"""Measures a mix of calls at full load, with the p99 of each kind of call.

    python -m benchmarks.mixed [--rounds 5] [--baseline OTHER/bin/etcdpy] [--save mixed]

One member has 10,000 keys of 1 KiB. 100 callers on ten connections send 55 % gets, 35 % gets with a guarded
update, 8 % pages of 100 keys from a random key on, and 2 % lease grants with a revocation. Each round starts
new servers, and the figures are medians of the rounds. The exit code is 1 unless etcdpy has at least 1.25
times etcd's rate, and at most 1.5 times its p99.
"""

import sys
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING

from tests.support.server import Server

from .cases import KEYS, LIST_PREFIX, LIST_VALUE_BYTES, fill_keys
from .side_by_side import compare, parse_options
from .tools import loadgen_result, servers_cpu_seconds

if TYPE_CHECKING:
    from tests.support.programs import Kind

SECONDS = 5
RATE_RATIO_MIN, P99_RATIO_MAX = 1.25, 1.5


def measure(kind: Kind) -> dict[str, float]:
    """Run the load on a new member. An update or a lease counts as one call, although it has two RPCs."""
    with (
        tempfile.TemporaryDirectory(prefix="etcdpy-bench-") as directory,
        Server(kind, Path(directory)) as server,
    ):
        fill_keys(server.endpoint, LIST_PREFIX, LIST_VALUE_BYTES)
        keys = {"prefix": LIST_PREFIX, "keys": KEYS, "value": LIST_VALUE_BYTES}
        load = loadgen_result(server.endpoint, "mixed", seconds=SECONDS, servers=server.pid, **keys)
        cpu_s = servers_cpu_seconds([server.pid]) - load["server_cpu_start_s"]
    if load["failed"]:
        raise RuntimeError(f"{load['failed']} calls to {kind.name} failed: {load['first_failure']}")
    return {
        "rate": load["rate"],
        "cpu_us": cpu_s / load["count"] * 1e6,
        "p99_ms": load["p99_ms"],
        **{f"{name}_p99_ms": one["p99_ms"] for name, one in load["kinds"].items()},
    }


def main() -> int:
    medians = compare(parse_options(__doc__), measure)
    ratios = {figure: medians[figure]["etcdpy"] / medians[figure]["etcd"] for figure in ("rate", "p99_ms")}
    return 0 if ratios["rate"] >= RATE_RATIO_MIN and ratios["p99_ms"] <= P99_RATIO_MAX else 1


if __name__ == "__main__":
    sys.exit(main())
