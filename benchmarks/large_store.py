"""Measures a large store beside a small one: start, memory, gets, puts, a page of a list, and compactions.

    python -m benchmarks.large_store prepare --directory D [--keys 10000000] [--value-bytes 100]
    python -m benchmarks.large_store measure --directory D [--keys 10000000] [--save large_store]
    python -m benchmarks.large_store compare --directory D [--keys 10000000] [--save large_store]

`prepare` creates the same store for both servers (see `store_files`). For ten million keys, this takes some
minutes and 9 GB of disk. `--keys 100000000 --value-bytes 16 --kinds etcdpy` needs 15 GB. `measure` can be
repeated on the same files, because it only adds versions and new keys.

The file is read into the page cache first. The start ends with the response to the first linearizable read.
Resident memory does not include pages of files, which the kernel can reclaim at any time. 100 clients get
keys, and put new and existing keys, randomly distributed over all keys. The same calls run alternately on an
almost empty store; the result contains the ratio of the medians. The exit code is 1 if etcdpy needs more than
2 s for a start or more than 300 MiB.

`measure` runs one server after the other. `compare` starts both, and lets them take turns at the gets and
puts. Its new keys are new only in the first run after `prepare`.
"""

import argparse
import json
import sys
import tempfile
import time
from contextlib import ExitStack
from itertools import product
from pathlib import Path
from random import Random
from statistics import median
from typing import Any

from etcdpy.proto import rpc_pb2 as pb
from tests.support.client import Client
from tests.support.programs import candidate_kind, reference_kind
from tests.support.server import Server

from .incidents.scene import prefix_range
from .store_files import (
    FLAGS,
    PREFIX,
    READY_SECONDS_MAX,
    STRIDE,
    build_store,
    database_of,
    key,
    restore_snapshot,
    write_snapshot,
)
from .tools import RUN_SECONDS_MAX, machine, memory_bytes, report, run_loadgen

CALLS = 60_000
SMALL_KEYS, KEYS_MAX = 10_000, 500_000_000
# `loadgen` shuffles its keys in memory, so it gets about so many of them, at equal distances.
DRAWN_KEYS = 1_000_000
CALL_KINDS = ("new", "present", "get")
RATES = [f"{kind}_{size}" for kind in CALL_KINDS for size in ("small", "large")]
PAGE_KEYS, PAGES = 500, 200
COMPACTED_REVISIONS = 300
START_S_MAX, MEMORY_MIB_MAX = 2.0, 300


def start_seconds(server: Server, keys: int) -> float:
    """Start the server and read its last key.

    Return the time from the start of the process to the response.
    """
    begin = time.monotonic()
    server.start()
    with Client(server.endpoint) as client:
        found = client.range(key(keys - 1))
    took = time.monotonic() - begin
    if len(found.kvs) != 1:
        raise RuntimeError(f"{server.kind.name} does not have the last key")
    return took


def call_rate(server: Server, operation: str, keys: int, **settings: int) -> float:
    """Return the number of calls per second."""
    distance = max(keys // DRAWN_KEYS, 1)
    load: dict[str, int | str] = {"count": CALLS, "callers": 100, "connections": 10, "value": 100}
    load |= {"prefix": PREFIX, "stride": STRIDE * distance, "keys": keys // distance}
    return run_loadgen(server.endpoint, operation, **load, **settings).rate


def large_rate(server: Server, kind: str, keys: int, skip: int) -> float:
    """Return the rate of one of `CALL_KINDS` on the large store."""
    if kind == "get":
        return call_rate(server, "get", keys, skip=skip + DRAWN_KEYS // 2)
    return call_rate(server, "put", keys, offset=1 if kind == "new" else 0, skip=skip)


def call_rates(small: Server, large: Server, keys: int, rounds: int) -> dict[str, object]:
    """Return the rates of puts of new and of existing keys, and of gets, alternately on both stores.

    The first round is a warm-up.
    """
    rates: dict[str, list[float]] = {name: [] for name in RATES}
    for number in range(rounds + 1):
        skip = number * CALLS
        measured = {
            "new_small": call_rate(small, "put", CALLS, offset=1 + skip * STRIDE),
            "new_large": large_rate(large, "new", keys, skip),
            "present_small": call_rate(small, "put", SMALL_KEYS),
            "present_large": large_rate(large, "present", keys, skip),
            "get_small": call_rate(small, "get", SMALL_KEYS),
            "get_large": large_rate(large, "get", keys, skip),
        }
        for name, rate in measured.items() if number else ():
            rates[name].append(rate)
    ratios = {name: median(rates[f"{name}_large"]) / median(rates[f"{name}_small"]) for name in CALL_KINDS}
    return {
        "calls_per_s": {name: [round(rate) for rate in found] for name, found in rates.items()},
        "ratio": {name: round(ratio, 2) for name, ratio in ratios.items()},
    }


def page_ms(server: Server, keys: int) -> float:
    """Return the median time for the first page of a list from a random key to the end, with its count."""
    rng, took = Random(1), []
    with Client(server.endpoint) as client:
        for _ in range(PAGES):
            start = key(rng.randrange(keys // 2))
            began = time.monotonic()
            client.range(start, prefix_range(PREFIX)["range_end"], limit=PAGE_KEYS)
            took.append(time.monotonic() - began)
    return round(1000 * median(took), 2)


def compaction_seconds(server: Server, keys: int) -> dict[str, float]:
    """Return the time of a physical compaction of all puts so far, and of one of a few hundred more."""
    rng, took = Random(2), {}
    with Client(server.endpoint) as client:
        for name, puts in (("all_puts", 1), ("few_puts", COMPACTED_REVISIONS)):
            for _ in range(puts):
                client.put(key(rng.randrange(keys)), b"v")
            request, began = pb.CompactionRequest(revision=client.revision(), physical=True), time.monotonic()
            client.call(request, RUN_SECONDS_MAX)
            took[name] = round(time.monotonic() - began, 3)
    return took


def read_into_cache(path: Path) -> None:
    with path.open("rb", buffering=0) as file:
        while file.read(1 << 22):
            pass


def measure(server: Server, keys: int, rounds: int, put_rounds: int) -> dict[str, Any]:
    result: dict[str, Any] = {"file_mib": database_of(server).stat().st_size >> 20}
    read_into_cache(database_of(server))
    for name, end in (("start_s", server.stop), ("start_after_kill_s", server.kill)):
        starts = []
        for _ in range(rounds):
            starts.append(round(start_seconds(server, keys), 3))
            end()
        result[name] = starts
    start_seconds(server, keys)
    result["memory_idle_mib"] = memory_mib(server)
    with (
        tempfile.TemporaryDirectory(prefix="etcdpy-bench-", dir=server.directory.parent) as directory,
        Server(server.kind, Path(directory), FLAGS) as small,
    ):
        fill: dict[str, int | str] = {"count": SMALL_KEYS, "keys": SMALL_KEYS, "callers": 100}
        run_loadgen(small.endpoint, "fill", stride=STRIDE, value=100, prefix=PREFIX, **fill)
        result["page_ms"] = {"small": page_ms(small, SMALL_KEYS), "large": page_ms(server, keys)}
        result |= call_rates(small, server, keys, put_rounds)
        result["memory_after_puts_mib"] = memory_mib(server)
        server.kill()
        result["start_after_puts_and_kill_s"] = round(start_seconds(server, keys), 3)
        result["compaction_s"] = {
            "small": compaction_seconds(small, SMALL_KEYS),
            "large": compaction_seconds(server, keys),
        }
    result["memory_after_compaction_mib"] = memory_mib(server)
    server.stop()
    return result


def compare(servers: dict[str, Server], keys: int, rounds: int) -> dict[str, Any]:
    """Return the start and the rates of each server. The first round is a warm-up."""
    result: dict[str, Any] = {}
    with ExitStack() as running:
        for name, server in servers.items():
            running.callback(server.kill)
            read_into_cache(database_of(server))
            result[name] = {
                "file_mib": database_of(server).stat().st_size >> 20,
                "start_s": round(start_seconds(server, keys), 3),
                "calls_per_s": {kind: [] for kind in CALL_KINDS},
            }
        for number in range(rounds + 1):
            for kind, (name, server) in product(CALL_KINDS, servers.items()):
                rate = large_rate(server, kind, keys, number * CALLS)
                if number:
                    result[name]["calls_per_s"][kind].append(round(rate))
        for name, server in servers.items():
            result[name]["memory_after_puts_mib"] = memory_mib(server)
    return result


def is_within_limits(result: dict[str, Any]) -> bool:
    starts = [*result["start_s"], *result["start_after_kill_s"], result["start_after_puts_and_kill_s"]]
    memory = [figures["own"] for name, figures in result.items() if name.startswith("memory_")]
    return max(starts) <= START_S_MAX and max(memory) <= MEMORY_MIB_MAX


def prepare(kind_name: str, directory: Path, keys: int, value_bytes: int) -> None:
    server = prepared_server(kind_name, directory)
    if kind_name != "etcd":
        build_store(server.kind, server.directory, keys, value_bytes)
        return
    directory.mkdir(parents=True, exist_ok=True)
    snapshot = directory / "s.db"
    write_snapshot(snapshot, keys, 1, value_bytes)
    restore_snapshot(server.kind, snapshot, server.directory)
    snapshot.unlink()


def memory_mib(server: Server) -> dict[str, float]:
    return {name: round(size / 2**20, 1) for name, size in memory_bytes(server.pid).items()}


def prepared_server(kind_name: str, directory: Path) -> Server:
    """Return the stopped server that `prepare` has created."""
    kind = reference_kind() if kind_name == "etcd" else candidate_kind(kind_name)
    return Server(kind, directory / kind.name, FLAGS, ready_seconds_max=READY_SECONDS_MAX)


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("step", choices=("prepare", "measure", "compare"))
    parser.add_argument("--directory", type=Path, required=True)
    parser.add_argument("--keys", type=int, default=10_000_000)
    parser.add_argument("--value-bytes", type=int, default=100, help="of the prepared keys")
    parser.add_argument("--kinds", default="etcdpy,etcd")
    parser.add_argument(
        "--rounds", type=int, default=3, help="number of starts after a stop and after a kill"
    )
    parser.add_argument("--put-rounds", type=int, default=3)
    parser.add_argument("--save", metavar="NAME")
    options = parser.parse_args()
    if not SMALL_KEYS <= options.keys <= KEYS_MAX or options.value_bytes < 1:
        parser.error(f"--keys must be from {SMALL_KEYS} to {KEYS_MAX}, and --value-bytes at least 1")
    options.directory = options.directory.resolve()
    if options.step == "prepare":
        for name in options.kinds.split(","):
            prepare(name, options.directory, options.keys, options.value_bytes)
        return 0
    result: dict[str, Any] = {"machine": machine(), "keys": options.keys}
    if options.step == "compare":
        servers = {name: prepared_server(name, options.directory) for name in options.kinds.split(",")}
        report(result | compare(servers, options.keys, options.put_rounds), options.save)
        return 0
    for name in options.kinds.split(","):
        server = prepared_server(name, options.directory)
        try:
            result[name] = measure(server, options.keys, options.rounds, options.put_rounds)
        finally:
            server.kill()
        print(json.dumps({name: result[name]}), file=sys.stderr, flush=True)
    report(result, options.save)
    ours = [result[name] for name in options.kinds.split(",") if name != "etcd"]
    return 0 if all(map(is_within_limits, ours)) else 1


if __name__ == "__main__":
    sys.exit(main())
