"""Measures `put_many` beside other ways to write, and how long `config` takes to show a changed setting.

    python -m benchmarks.client_bulk [--keys 50000] [--rounds 3] [--only candidate] [--save client_bulk]

The loop of puts writes only `--loop-keys` keys, and its time is scaled up. The exit code is 1 if `put_many`
is not 20 times as fast as that loop or is slower than transactions by hand, or if a change takes 50 ms.
"""

import argparse
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from functools import partial
from itertools import batched
from pathlib import Path

from etcdpy.client import Client, op
from tests.support.programs import candidate_kind, reference_kind
from tests.support.server import Server

from .tools import machine, report

SETTINGS = 10_000


def seconds_of(job: Callable[[], object]) -> float:
    began = time.perf_counter()
    job()
    return time.perf_counter() - began


def put_each(client: Client, items: dict[str, bytes]) -> None:
    for key, value in items.items():
        client.put(key, value)


def put_by_hand(client: Client, items: dict[str, bytes]) -> None:
    for batch in batched(items.items(), 128, strict=False):
        client.txn(then=[op.put(key, value) for key, value in batch])


def measure_writes(client: Client, options: argparse.Namespace) -> dict[str, float]:
    ways = {
        "loop_s": (put_each, options.loop_keys),
        "by_hand_s": (put_by_hand, options.keys),
        "put_many_s": (Client.put_many, options.keys),
    }
    times: dict[str, list[float]] = {name: [] for name in ways}
    for number in range(options.rounds):
        for name in sorted(ways, reverse=bool(number % 2)):
            write, count = ways[name]
            items = {f"{name}/{number}/{index:06}": bytes(100) for index in range(count)}
            times[name].append(seconds_of(partial(write, client, items)) * options.keys / count)
    large = {f"large/{index}": bytes(100_000) for index in range(1000)}
    times["thousand_values_of_100_kb_s"] = [seconds_of(partial(client.put_many, large))]
    return {name: round(statistics.median(found), 2) for name, found in times.items()}


def measure_change(client: Client) -> dict[str, float]:
    """Time a put until the new object is there. `dict` stands for a model whose validation is free."""
    client.put_many({f"settings/group{index % 100}/name{index}": "0" for index in range(SETTINGS)})
    with client.config("settings/", dict) as config:

        def change() -> None:
            config.wait_for_revision(client.put("settings/group0/name0", "1").header.revision)

        began = time.process_time()
        times = [seconds_of(change) for _ in range(50)]
        cpu_s = (time.process_time() - began) / len(times)
    return {"change_ms": round(statistics.median(times) * 1000, 1), "change_cpu_ms": round(cpu_s * 1000, 1)}


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--candidate", default="etcdpy")
    parser.add_argument("--only", choices=("reference", "candidate"))
    parser.add_argument("--keys", type=int, default=50_000)
    parser.add_argument("--loop-keys", type=int, default=2000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--save", metavar="NAME")
    options = parser.parse_args()
    kinds = [] if options.only == "candidate" else [reference_kind()]
    kinds += [] if options.only == "reference" else [candidate_kind(options.candidate)]
    results = {}
    for kind in kinds:
        with (
            tempfile.TemporaryDirectory(prefix="etcdpy-bench-") as directory,
            Server(kind, Path(directory)) as server,
            Client(server.endpoint, timeout=120) as client,
        ):
            found = measure_change(client) | measure_writes(client, options)
        is_fast = found["put_many_s"] <= min(found["loop_s"] / 20, found["by_hand_s"])
        results[kind.name] = found | {"passed": is_fast and found["change_ms"] < 50}
    report({"machine": machine(), **results}, options.save)
    return 0 if all(found["passed"] for found in results.values()) else 1


if __name__ == "__main__":
    sys.exit(main())
