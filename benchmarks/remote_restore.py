"""Measures a restore of many segments from a distant store, without and with an outage.

    python -m benchmarks.remote_restore [--segments 5000] [--latency-ms 30] [--outage-s 30] [--save NAME]

The store is a mock of S3 on loopback that delays each response. In the second run it answers 503 for a while,
from the middle of the log on. The exit code is 1 if a restore fails, or if the first takes more than 30 s.
"""

import argparse
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import pytest

from tests.operations.backup.s3_mock import serving
from tests.operations.backup.s3_server import use_made_up_keys

from .replay import write_archive
from .tools import machine, report

KEYS, SEGMENT_ENTRIES = 1000, 10
SECONDS_MAX = 30


def measure(files: dict[str, bytes], data_dir: Path, latency_s: float, outage_s: float) -> dict[str, float]:
    """Return the duration of a restore, its CPU time, that of the mock, and its number of requests."""
    outage_end: list[float] = []

    def maybe_fail(_name: str) -> int | None:
        if len(server.requests) > len(files) // 2 and not outage_end:
            outage_end.append(time.monotonic() + outage_s)
        return 503 if outage_end and time.monotonic() < outage_end[0] else None

    with serving(files) as server:
        server.latency_s, server.before = latency_s, maybe_fail
        command = [sys.executable, "-m", "etcdpy.commands.utl.main", "backup", "restore", server.url]
        began, cpu_began = time.perf_counter(), sum(os.times()[2:4])
        mock_began = time.process_time()
        subprocess.run([*command, f"--data-dir={data_dir}"], check=True, stdout=subprocess.DEVNULL)
        seconds, cpu_seconds = time.perf_counter() - began, sum(os.times()[2:4]) - cpu_began
        return {
            "seconds": round(seconds, 1),
            "cpu_seconds": round(cpu_seconds, 1),
            "mock_cpu_seconds": round(time.process_time() - mock_began, 1),
            "load_average": round(os.getloadavg()[0], 1),
            "requests": len(server.requests),
        }


def main() -> int:
    """Measure both restores."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--segments", type=int, default=5000)
    parser.add_argument("--latency-ms", type=float, default=30)
    parser.add_argument("--outage-s", type=float, default=30)
    parser.add_argument("--save")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as name, pytest.MonkeyPatch.context() as environment:
        use_made_up_keys(environment)
        directory, latency_s = Path(name), options.latency_ms / 1000
        write_archive(directory, KEYS, options.segments * SEGMENT_ENTRIES, SEGMENT_ENTRIES)
        root = directory / "archive"
        files = {str(one.relative_to(root)): one.read_bytes() for one in root.rglob("*") if one.is_file()}
        steady = measure(files, directory / "steady", latency_s, 0)
        interrupted = measure(files, directory / "interrupted", latency_s, options.outage_s)
    settings = {name: getattr(options, name) for name in ("segments", "latency_ms", "outage_s")}
    report({"machine": machine(), **settings, "steady": steady, "with_outage": interrupted}, options.save)
    return 0 if steady["seconds"] <= SECONDS_MAX else 1


if __name__ == "__main__":
    raise SystemExit(main())
