"""Process metrics: memory, CPU time, file descriptors and network traffic.

They are read from /proc on Linux. On other systems they are omitted, as in the Go client library.
"""

import functools
import os
from collections.abc import Iterator
from pathlib import Path

from etcdpy.foundation.metrics.exposition import Family
from etcdpy.foundation.systems import HAS_PROC
from etcdpy.foundation.systems.limits import address_limit_bytes, descriptor_limit

_PROC = Path("/proc/self")
# Field indexes in /proc/self/stat, counted after the command name. Index 0 is field 3 in proc(5).
_USER_TICKS = 11
_SYSTEM_TICKS = 12
_START_TICKS = 19
_VIRTUAL_BYTES = 20
_RESIDENT_PAGES = 21
# The value that Go reports if there is no limit.
_UNLIMITED = 2**64 - 1


def process_families() -> Iterator[Family]:
    """Yield the metrics of the Prometheus process collector, plus etcd's two file descriptor metrics."""
    if not HAS_PROC:
        return
    try:
        fields = (_PROC / "stat").read_text(errors="replace").rpartition(")")[2].split()
        open_descriptors = len(os.listdir(_PROC / "fd"))
        booted_at = _booted_at()
    except OSError:
        return
    ticks = os.sysconf("SC_CLK_TCK")
    seconds = (int(fields[_USER_TICKS]) + int(fields[_SYSTEM_TICKS])) / ticks
    descriptors_max = _limit(descriptor_limit())
    resident = int(fields[_RESIDENT_PAGES]) * os.sysconf("SC_PAGE_SIZE")
    started_at = booted_at + int(fields[_START_TICKS]) / ticks
    received_bytes, sent_bytes = _network_bytes()
    for name, kind, text, value in (
        ("cpu_seconds_total", "counter", "Total user and system CPU time spent in seconds.", seconds),
        ("max_fds", "gauge", "Maximum number of open file descriptors.", descriptors_max),
        ("open_fds", "gauge", "Number of open file descriptors.", open_descriptors),
        ("resident_memory_bytes", "gauge", "Resident memory size in bytes.", resident),
        (
            "network_receive_bytes_total",
            "counter",
            "Number of bytes received by the process over the network.",
            received_bytes,
        ),
        (
            "network_transmit_bytes_total",
            "counter",
            "Number of bytes sent by the process over the network.",
            sent_bytes,
        ),
        (
            "start_time_seconds",
            "gauge",
            "Start time of the process since unix epoch in seconds.",
            started_at,
        ),
        ("virtual_memory_bytes", "gauge", "Virtual memory size in bytes.", int(fields[_VIRTUAL_BYTES])),
        (
            "virtual_memory_max_bytes",
            "gauge",
            "Maximum amount of virtual memory available in bytes.",
            _limit(address_limit_bytes()),
        ),
    ):
        yield Family.single(f"process_{name}", kind, text, value)
    yield Family.single("os_fd_limit", "gauge", "The file descriptor limit.", descriptors_max)
    yield Family.single("os_fd_used", "gauge", "The number of used file descriptors.", open_descriptors)


def _network_bytes() -> tuple[int, int]:
    """Return the bytes received and sent in the network namespace. Linux has no per-process counters."""
    names: list[str] = []
    try:
        lines = (_PROC / "net/netstat").read_text().splitlines()
    except OSError:  # some sandboxes have only a part of /proc
        return 0, 0
    for line in lines:
        fields = line.split()
        if fields[0] != "IpExt:":
            continue
        if names:
            values = dict(zip(names, fields, strict=True))
            return int(values.get("InOctets", 0)), int(values.get("OutOctets", 0))
        names = fields
    return 0, 0


def _limit(value: int | None) -> int:
    return _UNLIMITED if value is None else value


@functools.cache  # cached because a FUSE daemon serves /proc/stat in some containers
def _booted_at() -> int:
    for line in Path("/proc/stat").read_text().splitlines():
        if line.startswith("btime "):
            return int(line.split()[1])
    raise OSError("/proc/stat has no btime")
