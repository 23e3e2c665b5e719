"""Measures the latency of puts during a compaction and a defragmentation.

    python -m benchmarks.interference prepare --directory D
    python -m benchmarks.interference measure --directory D [--rate 2000] [--save interference]

The store has a million keys of 20 bytes with two versions of 1 KiB each: 2 GB, half of which is superseded.
Puts to random keys start at a constant rate, and the latency is measured from the scheduled start of each
put. A server that stalls therefore has a high latency for every put that had to wait. The first measurement
runs without other work (`quiet`), the second during a physical compaction of the whole history, the third
during a defragmentation.
"""

import argparse
import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TYPE_CHECKING

from etcdpy.proto import rpc_pb2 as pb
from tests.support.client import Client
from tests.support.programs import candidate_kind, reference_kind
from tests.support.server import Server

from .store_files import FLAGS, PREFIX, READY_SECONDS_MAX, STRIDE, restore_snapshot, write_snapshot
from .tools import machine, memory_bytes, report, try_loadgen

if TYPE_CHECKING:
    from collections.abc import Callable

KEYS, VERSIONS, VALUE_BYTES = 1_000_000, 2, 1024
CALLERS = 500
QUIET_S, BUSY_S = 15, 30
LOAD_START_S = 3.0


def percentiles(latencies: list[float]) -> dict[str, float]:
    ordered = sorted(latencies)
    at = {"p50_ms": 0.5, "p99_ms": 0.99, "p999_ms": 0.999, "max_ms": 1.0}
    return {name: round(ordered[int((len(ordered) - 1) * part)], 2) for name, part in at.items()}


def load(server: Server, rate: int, seconds: int, samples: Path) -> int:
    """Put keys for some seconds and return the number of failed puts.

    Their latency is the time until the error.
    """
    settings: dict[str, int | str] = {"callers": CALLERS, "connections": 10, "value": VALUE_BYTES}
    settings["prefix"] = PREFIX
    return try_loadgen(
        server.endpoint,
        "put",
        count=rate * seconds,
        rate=rate,
        keys=KEYS,
        stride=STRIDE,
        samples=str(samples),
        **settings,
    ).failed


def measure_during(
    server: Server, rate: int, seconds: int, work: Callable[[Client], None]
) -> dict[str, object]:
    """Run `work` under load. Return the latencies of the puts that were scheduled while it ran."""
    path = server.directory / "samples"
    path.unlink(missing_ok=True)
    with ThreadPoolExecutor(1) as pool, Client(server.endpoint) as client:
        loading = pool.submit(load, server, rate, seconds, path)
        time.sleep(LOAD_START_S)  # the load generator first connects and shuffles the keys
        began = time.time_ns()
        work(client)
        ended = time.time_ns()
        failed = loading.result()
    rows = [tuple(map(int, line.split())) for line in path.read_text().splitlines()]
    inside = [took / 1e6 for due, took in rows if began <= due <= ended]
    covered = min(ended, max(due for due, _ in rows)) - began
    return {
        **percentiles(inside),
        "puts": len(inside),
        "failed_puts": failed,
        "work_s": round((ended - began) / 1e9, 2),
        "covered_s": round(covered / 1e9, 2),
    }


def compact(client: Client) -> None:
    revision = client.range(b"\x00").header.revision
    client.call(pb.CompactionRequest(revision=revision, physical=True), timeout=200)


def defragment(client: Client) -> None:
    client.call(pb.DefragmentRequest(), timeout=200)


def measure(server: Server, rate: int) -> dict[str, object]:
    with server:
        load(server, rate, 3, server.directory / "warm-up")
        result: dict[str, object] = {}
        result["quiet"] = measure_during(server, rate, QUIET_S, lambda _: time.sleep(QUIET_S - 4))
        for name, work in (("compaction", compact), ("defragmentation", defragment)):
            sizes = size_mib(server)
            result[name] = measure_during(server, rate, BUSY_S, work)
            result[name + "_size_mib"] = [*sizes, *size_mib(server)]
        result["memory_mib"] = {name: size >> 20 for name, size in memory_bytes(server.pid).items()}
    return result


def size_mib(server: Server) -> list[int]:
    with Client(server.endpoint) as client:
        status = client.ask(pb.StatusRequest(), pb.StatusResponse)
    return [status.dbSize >> 20, status.dbSizeInUse >> 20]


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("step", choices=("prepare", "measure"))
    parser.add_argument("--directory", type=Path, required=True)
    parser.add_argument("--rate", type=int, default=2000)
    parser.add_argument("--kinds", default="etcdpy,etcd")
    parser.add_argument("--save", metavar="NAME")
    options = parser.parse_args()
    kinds = [
        reference_kind() if name == "etcd" else candidate_kind(name) for name in options.kinds.split(",")
    ]
    if options.step == "prepare":
        options.directory.mkdir(parents=True, exist_ok=True)
        snapshot = options.directory / "s.db"
        if not snapshot.exists():
            write_snapshot(snapshot, KEYS, VERSIONS, VALUE_BYTES)
        for kind in kinds:
            restore_snapshot(kind, snapshot, options.directory / kind.name)
        return 0
    result: dict[str, object] = {"machine": machine(), "keys": KEYS, "rate": options.rate}
    for kind in kinds:
        # An automatic defragmentation would start during the measurement.
        flags = (*FLAGS, "--auto-maintenance=false") if kind.name == "etcdpy" else FLAGS
        server = Server(kind, options.directory / kind.name, flags, ready_seconds_max=READY_SECONDS_MAX)
        result[kind.name] = measure(server, options.rate)
        print(json.dumps({kind.name: result[kind.name]}), file=sys.stderr, flush=True)
    report(result, options.save)
    return 0


if __name__ == "__main__":
    sys.exit(main())
