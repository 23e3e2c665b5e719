"""Finds out how many CPUs this process may use."""

from __future__ import annotations

import os
from pathlib import Path

from etcdpy.memory import read_cgroup_files

# Each has the quota and its period in microseconds: version 2 in one file, version 1 in two.
_QUOTA_FILES = ("cpu.max", "cpu.cfs_quota_us", "cpu.cfs_period_us")


def processor_count(root: Path = Path("/")) -> int:
    """Return the smallest of the CPU affinity and the quotas of the control groups, at least 1.

    A quota is rounded down, because the kernel stops all threads of a process that exceeds it.

    Args:
        root: the directory that contains `proc` and `sys`.
    """
    counts = [len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1]
    for lines in read_cgroup_files(root, "cpu", _QUOTA_FILES):
        words = " ".join(lines).split()
        if len(words) == 2 and all(map(str.isdigit, words)):  # no quota is `max` or -1
            counts.append(int(words[0]) // int(words[1]))
    return max(1, min(counts))
