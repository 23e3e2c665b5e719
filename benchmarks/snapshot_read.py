"""Reads one key from a large snapshot with `etcdpyctl get --from-snapshot`, and with etcd's tools.

    python -m benchmarks.snapshot_read [--keys 1000000] [--rounds 3] [--save snapshot_read]

Those are `etcdutl snapshot restore` and a start of etcd. The run fails if etcdpy is slower, or above 100 MiB.
"""

import argparse
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from tests.support.programs import candidate_kind, clean_environment, reference_kind

from .store_files import key, own_tool, restore_snapshot, write_snapshot
from .tools import cpu_seconds, machine, memory_bytes, report

MEMORY_MIB_MAX = 100
VALUE_BYTES = 100
# A child's peak memory begins at that of its parent, so a small process starts the command.
LAUNCHER = """import os, sys
usage = os.wait4(os.posix_spawn(sys.argv[1], sys.argv[1:], os.environ), 0)[2]
print(usage.ru_utime + usage.ru_stime, usage.ru_maxrss)"""


def read_with_etcdpy(snapshot: Path, name: bytes) -> dict[str, float]:
    command = (own_tool(candidate_kind("etcdpy"), "ctl"), "get", name, f"--from-snapshot={snapshot}")
    launcher = (sys.executable, "-S", "-c", LAUNCHER)
    started = time.monotonic()
    output = subprocess.check_output((*launcher, *command), env=clean_environment())
    seconds = time.monotonic() - started
    *pair, cpu_s, peak_kib = output.split()
    if pair != [name, b"v" * VALUE_BYTES]:
        raise RuntimeError(f"get has printed {output!r}")
    return {"seconds": seconds, "cpu_s": float(cpu_s), "memory_mib": int(peak_kib) >> 10}


def start_etcd(snapshot: Path, directory: Path) -> dict[str, float]:
    """Restore the snapshot, and wait until etcd is ready. The get itself is left out, in etcd's favour."""
    before = os.times()
    started = time.monotonic()
    server = restore_snapshot(reference_kind(), snapshot, directory)
    after = os.times()
    restore_s = after.children_user + after.children_system - before.children_user - before.children_system
    with server:
        costs = {
            "seconds": time.monotonic() - started,
            "cpu_s": restore_s + cpu_seconds(server.pid),
            "memory_mib": memory_bytes(server.pid)["peak"] >> 20,
        }
    shutil.rmtree(directory)
    return costs


def medians(rounds: list[dict[str, float]]) -> dict[str, float]:
    return {name: round(statistics.median(costs[name] for costs in rounds), 2) for name in rounds[0]}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--save", metavar="NAME", help="write the result to benchmarks/results/NAME.json")
    options = parser.parse_args()
    our_rounds = []
    their_rounds = []
    with tempfile.TemporaryDirectory() as directory:
        snapshot = Path(directory) / "snapshot.db"
        write_snapshot(snapshot, options.keys, 1, VALUE_BYTES)
        for _ in range(options.rounds):
            our_rounds.append(read_with_etcdpy(snapshot, key(options.keys // 2)))
            their_rounds.append(start_etcd(snapshot, Path(directory) / "etcd"))
    ours = medians(our_rounds)
    theirs = medians(their_rounds)
    report({"machine": machine(), "keys": options.keys, "etcdpy": ours, "etcd": theirs}, options.save)
    if ours["seconds"] >= theirs["seconds"] or ours["memory_mib"] >= MEMORY_MIB_MAX:
        raise SystemExit(f"get was slower than etcd, or has used {MEMORY_MIB_MAX} MiB")


if __name__ == "__main__":
    main()
