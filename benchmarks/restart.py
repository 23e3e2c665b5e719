"""Measures how fast a server with 100,000 keys serves again after SIGTERM and after SIGKILL.

    python -m benchmarks.restart [--keys 100000] [--rounds 3] [--save restart]

The time is from the start of the process to the response to the first linearizable read.
"""

import argparse
import sys
import tempfile
import time
from pathlib import Path
from statistics import median

from tests.support.client import Client
from tests.support.programs import candidate_kind, reference_kind
from tests.support.server import Server

from .tools import machine, report, resident_bytes, run_loadgen

# Just below the 1 MiB of log that cause a flush, so that the start after a kill has the most to apply again.
UNFLUSHED_PUTS = 2_500


def restart_seconds(server: Server, keys: int) -> float:
    """Start a stopped server and count its keys. Return the time until the response."""
    begin = time.monotonic()
    server.start()
    with Client(server.endpoint) as client:
        count = client.range(b"\x00", b"\x00", count_only=True).count
    took = time.monotonic() - begin
    if count != keys:
        raise RuntimeError(f"{server.kind.name} has {count} of {keys} keys after a restart")
    return took


def measure(server: Server, keys: int, rounds: int) -> dict[str, float]:
    run_loadgen(server.endpoint, "fill", count=keys, keys=keys, callers=1_000, connections=50, value=256)
    graceful, killed = [], []
    for _ in range(rounds):
        server.stop()
        graceful.append(restart_seconds(server, keys))
        rewritten = min(keys, UNFLUSHED_PUTS)
        run_loadgen(server.endpoint, "fill", count=rewritten, keys=rewritten, callers=100, value=256)
        server.kill()
        killed.append(restart_seconds(server, keys))
    return {
        "after_sigterm_s": round(median(graceful), 3),
        "after_kill_s": round(median(killed), 3),
        "resident_mib": round(resident_bytes(server.pid) / 2**20, 1),
    }


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--candidate", default="etcdpy")
    parser.add_argument("--keys", type=int, default=100_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--save", metavar="NAME")
    options = parser.parse_args()
    result: dict[str, object] = {"machine": machine(), "keys": options.keys}
    for kind in (reference_kind(), candidate_kind(options.candidate)):
        with (
            tempfile.TemporaryDirectory(prefix="etcdpy-bench-") as directory,
            Server(kind, Path(directory)) as server,
        ):
            result[kind.name] = measure(server, options.keys, options.rounds)
    report(result, options.save)
    return 0


if __name__ == "__main__":
    sys.exit(main())
