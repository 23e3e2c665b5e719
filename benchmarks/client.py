"""Measures views of the client library: how fast one loads 100,000 keys, and how many changes it follows.

    python -m benchmarks.client [--keys 100000] [--changes 100000] [--save client]

The values are JSON of about 100 bytes, and the view decodes them. Another process writes the changes as fast
as it can, in transactions of `--transaction-keys` puts, and an iterator reads them. If the writer is the
bottleneck, the processor time per change is more meaningful than the rate. The exit code is 1 if a view needs
more than 2 s per 100,000 keys, or follows fewer than 10,000 changes a second.
"""

import argparse
import asyncio
import json
import multiprocessing
import sys
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from typing import TYPE_CHECKING, Any

from etcdpy.client import AsyncClient, Client, op, prefix
from tests.support.programs import candidate_kind, reference_kind
from tests.support.server import Server

from .tools import machine, report

if TYPE_CHECKING:
    from collections.abc import Callable
    from concurrent.futures import Future

KEYS = prefix("view/")
LOAD_S_PER_KEY_MAX, CHANGES_PER_S_MIN = 2 / 100_000, 10_000
TIMEOUT_S = 120.0
# The keys that are changed are spread over the whole range.
STRIDE = 7919
WRITES_IN_FLIGHT = 32


class Stopwatch:
    """Counts the time on the clock, and the processor time of all threads of this process."""

    def __init__(self) -> None:
        self._began = time.monotonic(), time.process_time()

    def read(self) -> tuple[float, float]:
        return time.monotonic() - self._began[0], time.process_time() - self._began[1]


def write(endpoint: str, keys: int, count: int, transaction_keys: int) -> None:
    """Put `count` values, in transactions of `transaction_keys`."""
    starts = iter(range(0, count, transaction_keys))

    async def work(client: AsyncClient) -> None:
        for start in starts:
            numbers = range(start, min(start + transaction_keys, count))
            values = {f"view/{one * STRIDE % keys:09}": {"number": one, "text": "x" * 70} for one in numbers}
            await client.txn(then=[op.put(key, json.dumps(value)) for key, value in values.items()])

    async def run() -> None:
        async with AsyncClient(endpoint, timeout=TIMEOUT_S) as client:
            await asyncio.gather(*(work(client) for _ in range(WRITES_IN_FLIGHT)))

    asyncio.run(run())


def measure_blocking(endpoint: str, changes: int, start_writer: Callable[[], Future[None]]) -> dict[str, Any]:
    with Client(endpoint, timeout=TIMEOUT_S) as client:
        loading = Stopwatch()
        view = client.view(KEYS, decode=json.loads)
        load = loading.read()
        with view.changes() as change_sets:
            writer, following, seen = start_writer(), Stopwatch(), 0
            while seen < changes:
                seen += len(change_sets.next(TIMEOUT_S).changes)
            follow = following.read()
        writer.result()
        return figures(len(view), load, changes, follow)


async def measure_asyncio(
    endpoint: str, changes: int, start_writer: Callable[[], Future[None]]
) -> dict[str, Any]:
    async with AsyncClient(endpoint, timeout=TIMEOUT_S) as client:
        loading = Stopwatch()
        view = await client.view(KEYS, decode=json.loads)
        load = loading.read()
        async with view.changes() as change_sets:
            writer, following, seen = start_writer(), Stopwatch(), 0
            while seen < changes:
                seen += len((await change_sets.next(TIMEOUT_S)).changes)
            follow = following.read()
        writer.result()
        return figures(len(view), load, changes, follow)


def figures(
    keys: int, load: tuple[float, float], changes: int, follow: tuple[float, float]
) -> dict[str, Any]:
    return {
        "keys": keys,
        "load_s": round(load[0], 2),
        "load_cpu_s": round(load[1], 2),
        "changes_per_s": round(changes / follow[0]),
        "cpu_us_per_change": round(follow[1] / changes * 1e6, 1),
        "passed": load[0] <= keys * LOAD_S_PER_KEY_MAX and changes / follow[0] >= CHANGES_PER_S_MIN,
    }


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--candidate", default="etcdpy")
    parser.add_argument("--only", choices=("reference", "candidate"))
    parser.add_argument("--keys", type=int, default=100_000)
    parser.add_argument("--changes", type=int, default=100_000)
    parser.add_argument("--transaction-keys", type=int, default=10)
    parser.add_argument("--save", metavar="NAME")
    options = parser.parse_args()
    if options.changes > options.keys:
        parser.error("--changes exceeds --keys, so the view may report two changes of a key as one")
    kinds = [] if options.only == "candidate" else [reference_kind()]
    kinds += [] if options.only == "reference" else [candidate_kind(options.candidate)]
    results = {}
    for kind in kinds:
        with (
            tempfile.TemporaryDirectory(prefix="etcdpy-bench-") as directory,
            Server(kind, Path(directory)) as server,
            ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool,
        ):

            def start_writer(
                endpoint: str = server.endpoint, pool: ProcessPoolExecutor = pool
            ) -> Future[None]:
                return pool.submit(write, endpoint, options.keys, options.changes, options.transaction_keys)

            pool.submit(write, server.endpoint, options.keys, options.keys, 128).result()
            arguments = (server.endpoint, options.changes, start_writer)
            results[f"{kind.name}, Client"] = measure_blocking(*arguments)
            results[f"{kind.name}, AsyncClient"] = asyncio.run(measure_asyncio(*arguments))
    report({"machine": machine(), **results}, options.save)
    return 0 if all(one["passed"] for one in results.values()) else 1


if __name__ == "__main__":
    sys.exit(main())
