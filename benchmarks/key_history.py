"""Times `etcdpyctl history` of a key with ten versions, in a store with many revisions.

    python -m benchmarks.key_history [--revisions 10000000] [--candidate etcdpy]

Each other revision has created a key. The store is built in a temporary directory. The exit code is 1 if
the median of five runs, with the start of the command, exceeds a second.
"""

import argparse
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from statistics import median

from tests.support.client import Client
from tests.support.programs import candidate_kind
from tests.support.server import Server

from .store_files import FLAGS, READY_SECONDS_MAX, build_store, key, own_tool
from .tools import cpu_seconds

VERSIONS = 10
RUNS = 5


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--candidate", default="etcdpy")
    parser.add_argument("--revisions", type=int, default=10_000_000)
    options = parser.parse_args()
    kind = candidate_kind(options.candidate)
    with tempfile.TemporaryDirectory(prefix="etcdpy-bench-") as name:
        directory = Path(name) / "store"
        build_store(kind, directory, options.revisions, 16)
        with Server(kind, directory, FLAGS, ready_seconds_max=READY_SECONDS_MAX) as server:
            with Client(server.endpoint) as client:
                for version in range(2, VERSIONS + 1):  # the store's first revision has created this key
                    client.put(key(0), b"version-%d" % version)
            command = [own_tool(kind, "ctl"), f"--endpoints={server.endpoint}", "history", key(0).decode()]
            before_s = cpu_seconds(server.pid)
            seconds = [time_history(command) for _ in range(RUNS)]
            cpu_s = (cpu_seconds(server.pid) - before_s) / RUNS
    print("seconds:", *(f"{run_s:.2f}" for run_s in seconds))
    print(f"the server's CPU time for each: {cpu_s:.2f} s")
    return int(median(seconds) > 1)


def time_history(command: list[str]) -> float:
    started = time.perf_counter()
    output = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    seconds = time.perf_counter() - started
    if output.count(" put ") != VERSIONS:
        raise RuntimeError(f"versions are missing: {output}")
    return seconds


if __name__ == "__main__":
    sys.exit(main())
