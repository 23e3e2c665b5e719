"""Measures `etcdpyctl apply`, `dump` and `ls` on many keys of 1 KB in three folders.

    python -m benchmarks.key_files [--keys 100000] [--server etcdpy|etcd] [--save key_files]

One member runs with its default flags. Each command is a process of its own, so its time includes its start.
"""

import argparse
import json
import os
import random
import re
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from urllib.request import urlopen

from tests.support.programs import candidate_kind, clean_environment, reference_kind
from tests.support.server import Server

from .tools import machine, save

PROGRAM = (sys.executable, "-m", "etcdpy.commands.ctl.main")
VALUE_BYTES = 1024
FOLDERS = 3
RANGES = re.compile(r'^grpc_server_started_total\{grpc_method="Range".* (\S+)$', re.MULTILINE)


def write_keys(path: Path, count: int) -> None:
    """Write a file of keys with random values."""
    generator = random.Random(1)
    with path.open("w") as file:
        file.write("prefix: /app/\nkeys:\n")
        for number in range(count):
            file.write(f"  f{number % FOLDERS}/{number:07}: {generator.randbytes(VALUE_BYTES // 2).hex()}\n")


def count_ranges(server: Server) -> int:
    """Return the number of Range requests that a server has received."""
    with urlopen(f"http://{server.endpoint}/metrics") as response:
        return sum(int(float(value)) for value in RANGES.findall(response.read().decode()))


def run(
    server: Server, output: Path, *arguments: str, program: tuple[str, ...] = PROGRAM
) -> dict[str, float]:
    """Run one command with its standard output in a file. Return what it has cost."""
    command = (*program, f"--endpoints={server.endpoint}", *arguments)
    ranges, started = count_ranges(server), time.monotonic()
    with (
        output.open("wb") as file,
        subprocess.Popen(command, stdout=file, env=clean_environment()) as process,
    ):
        _, status, usage = os.wait4(process.pid, 0)
    if status:
        raise RuntimeError(f"{' '.join(arguments)} has failed")
    return {
        "seconds": round(time.monotonic() - started, 1),
        "client_cpu_s": round(usage.ru_utime + usage.ru_stime, 1),
        "client_memory_mib": usage.ru_maxrss >> 10,
        "range_requests": count_ranges(server) - ranges,
    }


def measure(server: Server, directory: Path, count: int) -> dict[str, dict[str, float]]:
    """Return the costs of each command, starting with an empty store."""
    source, as_yaml, as_json, output = (directory / name for name in ("source", "yaml", "json", "output"))
    write_keys(source, count)
    return {
        "apply_yaml": run(server, output, "apply", str(source), "--yes"),
        "dump_yaml": run(server, as_yaml, "dump", "/app/"),
        "dump_json": run(server, as_json, "dump", "/app/", "-w", "json"),
        "check_yaml": run(server, output, "apply", str(as_yaml), "--check", "--prune"),
        "ls": run(server, output, "ls", "/app/"),
        "apply_json": run(server, output, "apply", str(as_json), "--dest-prefix=/copy/", "--yes"),
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--keys", type=int, default=100_000)
    parser.add_argument("--server", choices=("etcdpy", "etcd"), default="etcdpy")
    parser.add_argument("--save", metavar="NAME", help="write the result to benchmarks/results/NAME.json")
    options = parser.parse_args()
    kind = candidate_kind("etcdpy") if options.server == "etcdpy" else reference_kind()
    with tempfile.TemporaryDirectory() as directory, Server(kind, Path(directory)) as server:
        commands = measure(server, Path(directory), options.keys)
    result = {"machine": machine(), "server": options.server, "keys": options.keys, **commands}
    print(json.dumps(result, indent=2))
    if options.save:
        save(options.save, result)


if __name__ == "__main__":
    main()
