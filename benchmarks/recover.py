"""Measures `etcdpyutl recover` for each kind of source.

    python -m benchmarks.recover --directory D [--keys 1000000] [--rounds 3] [--save recover]

Each key has 100 bytes and its own log entry, so the logs are long. The archive has a new base, so its restore
is short. The cases alternate, and times are CPU seconds. The exit code is 1 if an intact directory takes more
than four times a snapshot's median time, or more than 300 MiB of the process's own memory.
"""

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from random import Random
from statistics import median

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.apply.requests import encode_request
from etcdpy.testing.cluster import Cluster
from tests.commands.utl.salvaging import append
from tests.operations.backup.drill import wait_until_archived

from .store_files import key
from .tools import machine, memory_bytes, report

VALUE_BYTES = 100
ENTRIES_PER_START = 125_000
LAG_WRITES = 500
TIMES_SNAPSHOT_MAX = 4
MEMORY_MIB_MAX = 300
# Prefers the installed build to the uncompiled one of this checkout.
PYTHON = (sys.executable, "-P", "-m")


def write_sources(directory: Path, keys: int) -> None:
    """Write the directories `old`, `newer` and `newest`, an archive with all writes, and a snapshot."""
    cluster, rng = Cluster(directory, 1, command=(*PYTHON, "etcdpy")), Random(1)
    (member,) = cluster.members
    with cluster:
        for first in range(0, keys, ENTRIES_PER_START):
            cluster.stop_member(member)
            entries = []
            for number in range(first, min(first + ENTRIES_PER_START, keys)):
                put = pb.PutRequest(key=key(number), value=rng.randbytes(VALUE_BYTES))
                entries.append(encode_request("put", put.SerializeToString(), number + 1))
            append(directory / member.name, entries)
            cluster.start_member(member)
        (directory / "archive").mkdir()
        url = (directory / "archive").as_uri()
        cluster.flags = (f"--backup-url={url}",)
        cluster.stop_member(member)
        for name in ("old", "newer", "newest"):
            cluster.start_member(member)
            with cluster.client(timeout=300) as client:
                if name == "old":
                    client.save_snapshot(directory / "snapshot.db")
                revisions = [client.put(key(number), name).header.revision for number in range(LAG_WRITES)]
            wait_until_archived(url, revisions[-1])
            cluster.stop_member(member)
            shutil.copytree(directory / member.name, directory / name)
    shutil.rmtree(directory / member.name)


def measure(directory: Path, *words: str) -> dict[str, float]:
    """Return the CPU time of a command, and its most memory without and with the pages of mapped files."""
    command = [*PYTHON, "etcdpy.commands.utl.main", *words, "--data-dir=result"]
    before, own, resident = os.times(), 0, 0
    with subprocess.Popen(command, cwd=directory, stdout=sys.stderr) as process:
        while process.poll() is None:
            memory = memory_bytes(process.pid)
            own, resident = max(own, memory.get("own", 0)), max(resident, memory.get("peak", 0))
            time.sleep(0.02)
    if process.returncode:
        raise SystemExit(f"{words[0]} has failed")
    shutil.rmtree(directory / "result")
    after = os.times()
    cpu_s = after.children_user + after.children_system - before.children_user - before.children_system
    return {"cpu_s": round(cpu_s, 1), "memory_mib": own >> 20, "resident_mib": resident >> 20}


def compare(directory: Path, rounds: int) -> dict[str, list[dict[str, float]]]:
    """Return the runs of each case."""
    url = (directory / "archive").as_uri()
    cases = {
        "snapshot": ("snapshot.db",),
        "archive": (url,),
        "directory": ("newest",),
        "all sources": ("old", "newer", "newest", url, "snapshot.db"),
    }
    runs: dict[str, list[dict[str, float]]] = {name: [] for name in cases}
    for _ in range(rounds):
        for name, sources in cases.items():
            runs[name].append(measure(directory, "recover", *sources))
    return runs


def main() -> int:
    """Write the sources, and measure."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--directory", type=Path, required=True)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--save")
    options = parser.parse_args()
    options.directory.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=options.directory.resolve()) as name:
        write_sources(Path(name), options.keys)
        cases = compare(Path(name), options.rounds)
    report({"machine": machine(), "keys": options.keys, "cases": cases}, options.save)
    cpu_s = {name: median(run["cpu_s"] for run in runs) for name, runs in cases.items()}
    memory_mib = max(run["memory_mib"] for run in cases["directory"])
    return cpu_s["directory"] > TIMES_SNAPSHOT_MAX * cpu_s["snapshot"] or memory_mib > MEMORY_MIB_MAX


if __name__ == "__main__":
    raise SystemExit(main())
