"""Determines how many CPUs this process may use."""

import os
from pathlib import Path

from etcdpy.foundation.memory import read_cgroup_files

# The CPU quota and its period in microseconds: one file in cgroup v2, two files in cgroup v1.
_QUOTA_FILES = ("cpu.max", "cpu.cfs_quota_us", "cpu.cfs_period_us")


def processor_count(root: Path = Path("/")) -> int:
    """Return the minimum of the CPU affinity count and the cgroup CPU quotas, but at least 1.

    A quota is rounded down, because the kernel throttles all threads of a process that exceeds it.

    Args:
        root: the directory that contains `proc` and `sys`.
    """
    counts = [os.process_cpu_count() or 1]
    for lines in read_cgroup_files(root, "cpu", _QUOTA_FILES):
        words = " ".join(lines).split()
        if len(words) == 2 and all(map(str.isdigit, words)):  # `max` or -1 means unlimited
            counts.append(int(words[0]) // int(words[1]))
    return max(1, min(counts))
