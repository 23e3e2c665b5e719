"""A member's database file is warmed and locked, also after it has grown or was replaced."""

import os
import resource
import shutil
import sys
import threading
from pathlib import Path

import pytest

from etcdpy.config.logs.logger import Logger
from etcdpy.config.settings import Config
from etcdpy.server.startup.databases import DatabaseFiles
from etcdpy.storage.backend import Backend, Bucket
from etcdpy.storage.backend.budget import StepBudget
from etcdpy.storage.backend.residency import Residency
from tests.support.waiting import eventually

pytestmark = [pytest.mark.land, pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")]


def flagged_bytes(path, flag):
    """Return how much of the file's map has a flag: `lo` is locked, `rr` random, `sr` sequential."""
    total, size = 0, 0
    for line in Path("/proc/self/smaps").read_text().splitlines():
        if not line[0].isupper():
            start, end = line.split()[0].split("-")
            size = int(end, 16) - int(start, 16) if str(path) in line and "-lock" not in line else 0
        elif line.startswith("VmFlags:") and flag in line.split():
            total += size
    return total


def grow(backend, rows):
    for number in range(rows):
        backend.put(Bucket.KEY, b"%08d" % number, bytes(3000))
    backend.flush_sync()


def open_backend(path, cache_bytes=1 << 30, *, lock=False):
    backend = Backend.open(path)
    residency = Residency(cache_bytes, pytest.fail, lock=lock)
    backend.observe_file(residency.follow)
    residency.wait_until_warm(30)
    return backend


def test_the_lock_covers_exactly_the_current_file(tmp_path):
    path = tmp_path / "db"
    backend = open_backend(path, lock=True)
    assert flagged_bytes(path, "lo") == backend.size_bytes
    grow(backend, 2)
    assert flagged_bytes(path, "lo") == backend.size_bytes
    with backend.view():  # keeps the old file mapped
        backend.defragment(lambda _: None)
        assert flagged_bytes(path, "lo") == backend.size_bytes
    backend.close()


def test_the_lock_moves_to_a_received_database(tmp_path):
    path = tmp_path / "db"
    files = DatabaseFiles(Config(memory_mlock=True), path, lambda _: None, Logger.silent())
    old = files.open()
    old.retire()
    shutil.copy(path, tmp_path / "received")
    (tmp_path / "received").rename(path)
    (tmp_path / "db-lock").unlink()
    old.abandon()
    new = files.open()
    assert flagged_bytes(path, "lo") == new.size_bytes
    new.close()


def test_read_ahead_is_on_only_in_scans_of_a_file_that_has_outgrown_the_cache(tmp_path):
    path = tmp_path / "db"
    backend = open_backend(path, cache_bytes=1 << 20)

    def scan_reads_ahead():
        set_scanning, seen = backend.database.on_scan, []
        backend.database.on_scan = lambda is_on: (set_scanning(is_on), seen.append(flagged_bytes(path, "sr")))
        backend.page(Bucket.KEY, b"", None, 10)
        backend.database.on_scan = set_scanning
        return seen[0]

    grow(backend, 10)
    assert not scan_reads_ahead()
    backend.defragment(lambda _: None)
    assert flagged_bytes(path, "rr")
    grow(backend, 400)
    eventually(scan_reads_ahead)
    assert flagged_bytes(path, "rr")
    with backend.view() as view, pytest.raises(ValueError, match="damaged"):
        view._scan(map(int, ["damaged"]), StepBudget())
    assert flagged_bytes(path, "rr")
    backend.close()


def test_a_scan_after_a_cold_start_does_not_read_the_disk(tmp_path):
    path = tmp_path / "db"
    backend = Backend.open(path)
    grow(backend, 2000)
    backend.close()
    with path.open("rb") as file:
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    threads = set(threading.enumerate())
    backend = open_backend(path)
    before = resource.getrusage(resource.RUSAGE_THREAD).ru_inblock
    assert sum(1 for _ in backend.items(Bucket.KEY)) == 2000
    assert (resource.getrusage(resource.RUSAGE_THREAD).ru_inblock - before) * 512 < backend.size_bytes // 4
    backend.close()
    assert set(threading.enumerate()) <= threads
