"""Measures the CPU time that a program needs to receive a changed document through `client.config`.

    python -m benchmarks.client_settings [--rounds 20] [--save client_settings]

The time includes the program's own put of the document, and no validation. The exit code is 1 if JSON of
100 kB takes 20 ms.
"""

import argparse
import json
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

import yaml

from etcdpy.client import Client
from tests.support.programs import candidate_kind
from tests.support.server import Server

from .tools import machine, report

SIZES_KB = (1, 10, 100, 1000)
SYNTAXES: dict[str, Callable[[object], str]] = {
    "json": partial(json.dumps, separators=(",", ":")),
    "yaml": yaml.safe_dump,
}


def document(dump: Callable[[object], str], size_bytes: int) -> str:
    """Return a document of about this size. Its values are short, because time grows with their number."""

    def services(count: int) -> object:
        return {
            f"service{number:05}": {"hosts": ["db1", "db2"], "port": 5432, "tls": True, "share": 0.5}
            for number in range(count)
        }

    return dump(services(size_bytes * 100 // len(dump(services(100)))))


def measure(client: Client, text: str, rounds: int) -> float:
    client.put("settings", text)
    times = []
    with client.config("settings", len) as config:
        for _ in range(rounds):
            began = time.process_time()
            config.wait_for_revision(client.put("settings", text).header.revision)
            times.append(time.process_time() - began)
            assert config.error is None, config.error
    return round(statistics.median(times) * 1000, 1)


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--candidate", default="etcdpy")
    parser.add_argument("--rounds", type=int, default=20)
    parser.add_argument("--save", metavar="NAME")
    options = parser.parse_args()
    with (
        tempfile.TemporaryDirectory(prefix="etcdpy-bench-") as directory,
        Server(candidate_kind(options.candidate), Path(directory)) as server,
        Client(server.endpoint, timeout=120) as client,
    ):
        cpu_ms = {
            f"{syntax}_{size_kb}_kb": measure(client, document(dump, size_kb * 1000), options.rounds)
            for syntax, dump in SYNTAXES.items()
            for size_kb in SIZES_KB
        }
    report({"machine": machine(), "cpu_ms": cpu_ms}, options.save)
    return 0 if cpu_ms["json_100_kb"] < 20 else 1


if __name__ == "__main__":
    sys.exit(main())
