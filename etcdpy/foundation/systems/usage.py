"""What this process has read from the disk, and its peak memory. All are 0 on Windows.

Steps on the event loop call `disk_reads`, so this module is compiled. mypyc needs one definition a function.
"""

import sys
from typing import Final

if sys.platform != "win32":
    import resource

    _THREAD: Final[int] = getattr(resource, "RUSAGE_THREAD", resource.RUSAGE_SELF)


def disk_reads() -> int:
    """Return a number that rises whenever this thread reads from the disk."""
    if sys.platform == "win32":
        return 0
    usage = resource.getrusage(_THREAD)
    return usage.ru_majflt + usage.ru_inblock  # `pread` causes no page fault


def major_faults() -> int:
    """Return the number of page faults that have read from the disk."""
    if sys.platform == "win32":
        return 0
    return resource.getrusage(resource.RUSAGE_SELF).ru_majflt


def read_blocks() -> int:
    """Return the number of blocks that were read from the disk."""
    if sys.platform == "win32":
        return 0
    return resource.getrusage(resource.RUSAGE_SELF).ru_inblock


def peak_memory_bytes() -> int:
    if sys.platform == "win32":
        return 0
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)
