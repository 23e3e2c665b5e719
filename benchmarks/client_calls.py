"""Measures gets and puts of `Client` and `AsyncClient` beside those of aetcd, with one caller and with many.

    pip install aetcd==1.0.0
    python -m benchmarks.client_calls [--calls 2000] [--rounds 9] [--callers 64] [--save client_calls]

All clients have their default settings and call one server in turns, so that they see the same conditions.
The results are medians: calls per second, the client's processor time per call, and the ratio of the rate to
aetcd's in the same round. aetcd has no blocking client, so `Client` with threads is compared with its tasks.
"""

import argparse
import asyncio
import statistics
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from etcdpy.client import AsyncClient, Client
from tests.support.programs import candidate_kind, reference_kind
from tests.support.server import Server

from .tools import machine, report

KEY, VALUE = b"benchmark/key", bytes(256)
OPERATIONS = {"get": (KEY,), "put": (KEY, VALUE)}


async def in_tasks(call, callers: int, calls: int) -> None:
    async def repeat() -> None:
        for _ in range(calls):
            await call()

    await asyncio.gather(*(repeat() for _ in range(callers)))


async def in_threads(call, callers: int, calls: int) -> None:
    def repeat() -> None:
        for _ in range(calls):
            call()

    with ThreadPoolExecutor(callers) as pool:
        for future in [pool.submit(repeat) for _ in range(callers)]:
            future.result()


async def measure(clients: dict, operation: str, callers: int, options: argparse.Namespace) -> dict:
    """Return the figures of each client for one operation and one number of callers."""
    each = max(options.calls // callers, 1)
    rates: dict[str, list[float]] = {name: [] for name in clients}
    costs: dict[str, list[float]] = {name: [] for name in clients}
    for number in range(options.rounds):
        for name in sorted(clients, reverse=bool(number % 2)):
            run = in_threads if isinstance(clients[name], Client) else in_tasks
            call = partial(getattr(clients[name], operation), *OPERATIONS[operation])
            began, used = time.perf_counter(), time.process_time()
            await run(call, callers, each)
            rates[name].append(each * callers / (time.perf_counter() - began))
            costs[name].append((time.process_time() - used) / (each * callers))
    return {
        name: {
            "calls_per_s": round(statistics.median(rates[name])),
            "client_cpu_us": round(statistics.median(costs[name]) * 1e6),
            "ratio": round(
                statistics.median(a / b for a, b in zip(rates[name], rates["aetcd"], strict=True)), 2
            ),
        }
        for name in clients
    }


async def measure_all(server: Server, options: argparse.Namespace) -> dict:
    import aetcd

    host, port = server.endpoint.split(":")
    results = {}
    with Client(server.endpoint) as blocking:
        async with AsyncClient(server.endpoint) as ours, aetcd.Client(host, int(port)) as theirs:
            blocking.put(KEY, VALUE)
            await ours.put(KEY, VALUE)
            await theirs.put(KEY, VALUE)
            clients = {"aetcd": theirs, "AsyncClient": ours, "Client": blocking}
            for operation in OPERATIONS:
                for callers in (1, options.callers):
                    results[f"{operation} x{callers}"] = await measure(clients, operation, callers, options)
    return results


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--calls", type=int, default=2000, help="per client and round")
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--callers", type=int, default=64, help="tasks or threads of the concurrent cases")
    parser.add_argument("--server", choices=("etcdpy", "etcd"), default="etcdpy")
    parser.add_argument("--save", help="write benchmarks/results/SAVE.json")
    options = parser.parse_args()
    kind = candidate_kind("etcdpy") if options.server == "etcdpy" else reference_kind()
    with tempfile.TemporaryDirectory() as directory, Server(kind, Path(directory)) as server:
        results = asyncio.run(measure_all(server, options))
    report({"machine": machine(), "server": options.server, **results}, options.save)


if __name__ == "__main__":
    main()
