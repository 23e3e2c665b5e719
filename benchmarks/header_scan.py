"""Measures the choice of the newest state, which reads every segment header of a distant archive.

    python -m benchmarks.header_scan [--segments 100000] [--marks 10] [--latency-ms 30] [--save NAME]

The store is a mock of S3 on loopback that delays each response. Marks cost CPU time, but no memory.
The times include the listing. A named revision, which needs no scan, is measured for comparison.
"""

import argparse
import multiprocessing
import os
import resource
import sys
import time
from concurrent.futures import ProcessPoolExecutor

import pytest

from etcdpy.operations.backup.archive import Archive
from etcdpy.operations.backup.catalog import Catalog
from etcdpy.operations.backup.format import BaseState, Mark, Timeline
from etcdpy.operations.backup.store import open_store
from etcdpy.raft.messages import Entry
from tests.operations.backup.s3_mock import serving
from tests.operations.backup.s3_server import use_made_up_keys
from tests.simulation.memory_store import MemoryStore
from tests.support.backups import write_base

from .tools import machine, report

TIMELINE = Timeline(id="0" * 16, cluster_id=1, created_ns=1_800_000_000 * 10**9, reason="benchmark")


def write_files(segments: int, marks: int) -> dict[str, bytes]:
    """Return an archive in which entry N is empty, gives revision N and has a mark."""
    store, header, time_ns = MemoryStore(), None, TIMELINE.created_ns
    archive = Archive(store)
    archive.create_timeline(TIMELINE)
    state = BaseState(index=0, term=1, revision=0, time_ns=time_ns, release="", lease_ttl_min_s=2)
    write_base(archive, TIMELINE, state, [b"not read"])
    for first in range(1, segments * marks + 1, marks):
        indexes = range(first, first + marks)
        header = archive.write_segment(
            TIMELINE.id,
            [Entry(1, index) for index in indexes],
            revision_before=first - 1,
            marks=[Mark(index, index, time_ns + index) for index in indexes],
            previous=header,
            release="",
            lease_ttl_min_s=2,
        )
    return store.contents


def choose(url: str, revision: int | None) -> dict[str, float]:
    """Return the duration of a choice, its CPU time, and the peak memory of this process."""
    began, cpu_began = time.perf_counter(), time.process_time()
    choice = Catalog(Archive(open_store(url))).choose_timeline().choose(revision=revision)
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    return {
        "revision": choice.revision,
        "seconds": round(time.perf_counter() - began, 1),
        "cpu_seconds": round(time.process_time() - cpu_began, 1),
        "peak_mib": peak >> (20 if sys.platform == "darwin" else 10),
        "load_average": round(os.getloadavg()[0], 1),
    }


def main() -> None:
    """Measure both choices in a process that does not hold the files."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--segments", type=int, default=100_000)
    parser.add_argument("--marks", type=int, default=10)
    parser.add_argument("--latency-ms", type=float, default=30)
    parser.add_argument("--save")
    options = parser.parse_args()
    results = {name: getattr(options, name) for name in ("segments", "marks", "latency_ms")}
    spawn = multiprocessing.get_context("spawn")
    with pytest.MonkeyPatch.context() as environment, ProcessPoolExecutor(1, spawn) as reader:
        use_made_up_keys(environment)
        reader.submit(os.getpid).result()  # start it now, or it would inherit the peak memory of the files
        with serving(write_files(options.segments, options.marks)) as server:
            server.latency_s = options.latency_ms / 1000
            for name, revision in (("named", options.segments * options.marks // 3), ("newest", None)):
                server.requests.clear()
                results[name] = reader.submit(choose, server.url, revision).result()
                results[name]["requests"] = len(server.requests)
    report({"machine": machine(), **results}, options.save)


if __name__ == "__main__":
    main()
