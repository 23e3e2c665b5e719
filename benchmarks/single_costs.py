"""Measures the CPU time of a restore, a large list, a Txn of 128 gets, and one command of the client.

    python -m benchmarks.single_costs [--rounds 5] [--baseline OTHER/bin/etcdpy] [--save single_costs]

One member has 128,000 keys of 200 bytes. Each round restores a new one, and the figures are medians.
"""

import resource
import tempfile
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from etcdpy.proto import rpc_pb2 as pb
from tests.support.client import Client

from .side_by_side import compare, parse_options
from .store_files import key, own_tool, restore_snapshot, run_tool, write_snapshot
from .tools import cpu_seconds

if TYPE_CHECKING:
    from tests.support.programs import Kind

KEYS, VALUE_BYTES = 128_000, 200
# Each request, and how often it is sent.
CALLS = {
    "list_ms": (pb.RangeRequest(key=b"\0", range_end=b"\0"), 3),
    "txn_of_gets_ms": (pb.TxnRequest(success=[{"request_range": {"key": key(n)}} for n in range(128)]), 300),
}


def commands_cpu_s() -> float:
    """Return the CPU time of all child processes that have ended."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def measure(snapshot: Path, kind: Kind) -> dict[str, float]:
    with tempfile.TemporaryDirectory(dir=snapshot.parent) as directory:
        before = commands_cpu_s()
        with restore_snapshot(kind, snapshot, Path(directory)) as server, Client(server.endpoint) as client:
            seconds = {"restore_and_start_ms": commands_cpu_s() - before + cpu_seconds(server.pid)}
            for figure, (request, count) in CALLS.items():
                before = cpu_seconds(server.pid)
                for _ in range(count):
                    client.call(request)
                seconds[figure] = (cpu_seconds(server.pid) - before) / count
            before = commands_cpu_s()
            run_tool(own_tool(kind, "ctl"), f"--endpoints={server.endpoint}", "get", "a")
            seconds["ctl_get_ms"] = commands_cpu_s() - before
    return {figure: 1000 * value for figure, value in seconds.items()}


def main() -> None:
    options = parse_options(__doc__)
    with tempfile.TemporaryDirectory(prefix="etcdpy-bench-") as directory:
        snapshot = Path(directory, "snapshot.db")
        write_snapshot(snapshot, KEYS, 1, VALUE_BYTES)
        compare(options, partial(measure, snapshot))


if __name__ == "__main__":
    main()
