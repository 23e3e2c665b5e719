"""Measures the delay of watch events, and what many watchers cost the clients of other keys.

    python -m benchmarks.watchers [--rounds 5] [--baseline OTHER/bin/etcdpy] [--save watchers]

Each round starts a new member. All watchers watch one prefix, and values have 256 bytes.

    grpcio    100 watches on one stream of grpcio's asyncio client, with 100 puts a second
    go        1,000 watchers of Go's client on ten connections, while ten callers put as fast as they can
    one, ten  that many watchers of Go's client, with 1,000 puts a second

During the first two, other clients hand a lock over, and request the progress of a quiet watch. Times are in
milliseconds, and are medians of the rounds. The exit code is 1 if either has a higher p99 than on etcd.
"""

from __future__ import annotations

import asyncio
import sys
import tempfile
import time
from functools import partial
from pathlib import Path
from statistics import median, quantiles
from typing import TYPE_CHECKING, Any

from etcdpy.client import AsyncClient, prefix
from tests.support.server import Server

from .cases import WATCH_PREFIX
from .side_by_side import compare, parse_options
from .tools import loadgen_result, loadgen_samples

if TYPE_CHECKING:
    from tests.support.programs import Kind

GRPCIO_WATCHES = 100
GRPCIO_PUTS = 500


def go_load(endpoint: str, **settings: int) -> dict[str, Any]:
    return loadgen_result(endpoint, "watch", callers=10, prefix=WATCH_PREFIX, **settings)


async def grpcio_load(endpoint: str) -> dict[str, Any]:
    """Watch with grpcio, while Go's client writes. A value begins with the time at which it was due."""
    delays_ms: list[float] = []

    async def read(watch: Any) -> None:
        for _ in range(GRPCIO_PUTS):
            event = await anext(watch)
            delays_ms.append((time.time_ns() - int.from_bytes(event.kv.value[:8])) / 1e6)

    async with AsyncClient(endpoint) as client:
        watches = [await client.watch(prefix(WATCH_PREFIX)) for _ in range(GRPCIO_WATCHES)]
        writer = asyncio.to_thread(go_load, endpoint, watchers=0, rate=100, count=GRPCIO_PUTS)
        load, *_ = await asyncio.gather(writer, *map(read, watches))
    return load | {"p50_ms": median(delays_ms), "p99_ms": quantiles(delays_ms, n=100)[-1]}


CROWDS = {
    "grpcio": lambda endpoint: asyncio.run(grpcio_load(endpoint)),
    "go": partial(go_load, watchers=1000, count=1750),
}


def measure(kind: Kind) -> dict[str, float]:
    figures = {}
    with (
        tempfile.TemporaryDirectory(prefix="etcdpy-bench-") as directory,
        Server(kind, Path(directory)) as server,
    ):
        for name, watchers in {"one": 1, "ten": 10}.items():
            load = go_load(server.endpoint, watchers=watchers, rate=1000, count=1000)
            figures[f"{name}_p50"] = load["p50_ms"]
        for name, run_load in CROWDS.items():
            with loadgen_samples(server.endpoint, "probe-watches") as samples:
                load = run_load(server.endpoint)
            figures[f"{name}_p50"] = load["p50_ms"]
            figures[f"{name}_p99"] = load["p99_ms"]
            figures[f"{name}_duration"] = load["seconds"] * 1000
            during = [
                sample
                for sample in samples
                if 0 <= sample.began_ns - load["began_ns"] < load["seconds"] * 1e9
            ]
            for probe in ("lock", "progress"):
                waits_ms = [sample.took_ms for sample in during if sample.kind == probe]
                figures[f"{name}_{probe}_p50"] = median(waits_ms)
                figures[f"{name}_{probe}_max"] = max(waits_ms)
    return figures


def main() -> int:
    ratios = compare(parse_options(__doc__), measure)
    return 0 if all(ratios[f"{name}_p99"] <= 1 for name in CROWDS) else 1


if __name__ == "__main__":
    sys.exit(main())
