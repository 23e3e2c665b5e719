"""End a step early when it has waited for the disk.

Steps are limited by rows and bytes, which suits a file in the page cache. A row that is not cached takes a
hundred times as long, so a loop that looks up rows on the event loop also checks a `DiskWait`.
"""

import resource
from time import perf_counter
from typing import Final

# The clock is read once per this many lookups. A busy disk can take 100 ms for each, so the first lookups and
# those of a step that is already slow are all timed.
_LOOKUPS: Final = 4
# Disk reads are counted once per this interval, so a step that reads from memory rarely pays for it.
_INTERVAL_S: Final = 0.002
_THREAD: Final[int] = getattr(resource, "RUSAGE_THREAD", resource.RUSAGE_SELF)


class DiskWait:
    """Detects that one step is slow because of the disk. Create one per step.

    Time alone never ends a step, so the steps of a cached or simulated database are reproducible.
    """

    __slots__ = ("_due_at", "_is_long", "_lookups", "_reads")

    def __init__(self) -> None:
        self._lookups = 0
        self._due_at = 0.0
        self._reads = -1
        self._is_long = False

    def is_long(self) -> bool:
        """Count a lookup, and return whether the step should end. It is False for the first two."""
        self._lookups += 1
        is_timed = self._lookups < _LOOKUPS or self._reads >= 0 or not self._lookups % _LOOKUPS
        if is_timed and not self._is_long:
            now = perf_counter()
            if now >= self._due_at:
                if self._lookups > 1:
                    usage = resource.getrusage(_THREAD)
                    reads = usage.ru_majflt + usage.ru_inblock  # `pread` causes no page fault
                    self._is_long = 0 <= self._reads < reads
                    self._reads = reads
                self._due_at = now + _INTERVAL_S
        return self._is_long
