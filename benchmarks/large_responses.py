"""Measures the memory that a server needs for a response of a gigabyte.

    python -m benchmarks.large_responses --directory D [--save large_responses]

D is the directory of `benchmarks.interference prepare`, with a million keys of 1 KiB. One Range reads them
all, on etcdpy also one RangeStream. curl receives the response and discards it. The result contains the
increase of the server's memory without the page cache, and the latency of the slowest of the small reads that
run at the same time.
"""

import argparse
import json
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

from etcdpy.proto import rpc_pb2 as pb
from tests.support.client import Client
from tests.support.programs import candidate_kind, reference_kind
from tests.support.server import Server

from .store_files import FLAGS, READY_SECONDS_MAX, key
from .tools import grpc_frame, machine, memory_bytes, save

SECONDS_MAX = 200
PAUSE_S = 0.02


def fetch(endpoint: str, method: str) -> int:
    """Read all keys with `Range` or `RangeStream`. Return the size of the response."""
    with tempfile.NamedTemporaryFile() as body:
        body.write(grpc_frame(pb.RangeRequest(key=b"\0", range_end=b"\0")))
        body.flush()
        command = ["curl", "-s", "--http2-prior-knowledge", "-o", "/dev/null", "-w", "%{size_download}"]
        command += ["-H", "content-type: application/grpc", "-H", "te: trailers"]
        command += ["--data-binary", f"@{body.name}", f"http://{endpoint}/etcdserverpb.KV/{method}"]
        done = subprocess.run(command, capture_output=True, text=True, timeout=SECONDS_MAX, check=True)
    return int(done.stdout)


class ConcurrentReads:
    """Reads single keys in a thread and records the slowest read and the peak memory of the server."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self.peak = self.slowest_s = 0.0

    def __enter__(self) -> ConcurrentReads:
        self._thread.start()
        return self

    def __exit__(self, *_exception: object) -> None:
        self._stop.set()
        self._thread.join()

    def _run(self) -> None:
        with Client(self._server.endpoint) as client:
            while not self._stop.wait(PAUSE_S):
                began = time.perf_counter()
                client.range(key(1))
                self.slowest_s = max(self.slowest_s, time.perf_counter() - began)
                self.peak = max(self.peak, memory_bytes(self._server.pid)["own"])


def measure(server: Server, method: str) -> dict[str, float]:
    with server:
        with Client(server.endpoint) as client:
            if not client.range(key(1)).kvs:
                raise SystemExit("the store is empty: run `python -m benchmarks.interference prepare` first")
        before = memory_bytes(server.pid)["own"]
        began = time.perf_counter()
        with ConcurrentReads(server) as reads:
            size = fetch(server.endpoint, method)
        took = time.perf_counter() - began
    return {
        "response_mib": round(size / 2**20, 1),
        "memory_rise_mib": round((reads.peak - before) / 2**20, 1),
        "rise_by_size": round((reads.peak - before) / size, 3),
        "seconds": round(took, 2),
        "slowest_concurrent_read_ms": round(reads.slowest_s * 1000, 1),
    }


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--directory", type=Path, required=True)
    parser.add_argument("--save", metavar="NAME")
    options = parser.parse_args()
    result: dict[str, object] = {"machine": machine()}
    for kind, methods in (
        (candidate_kind("etcdpy"), ("Range", "RangeStream")),
        (reference_kind(), ("Range",)),
    ):
        server = Server(kind, options.directory / kind.name, FLAGS, ready_seconds_max=READY_SECONDS_MAX)
        result[kind.name] = {method: measure(server, method) for method in methods}
        print(json.dumps({kind.name: result[kind.name]}), file=sys.stderr, flush=True)
    if options.save:
        save(options.save, result)
    return 0


if __name__ == "__main__":
    sys.exit(main())
