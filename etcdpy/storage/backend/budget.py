"""The budget of one step that reads the database: its rows, its bytes, and its wait for the disk.

Limits on rows and bytes suit a file in the page cache. A row that is not cached takes a hundred times as
long, so a step on the event loop also ends once it has waited for the disk. Most steps avoid that wait,
because their pages have been fetched (see `fetching`).
"""

from time import perf_counter
from typing import Final

from etcdpy.foundation.systems.usage import disk_reads

# Compiled code would allocate an object for each number near `sys.maxsize`.
UNLIMITED: Final = 1 << 60
# The clock is read once per this many lookups. A busy disk can take 100 ms for each, so the first lookups and
# those of a step that is already slow are all timed.
_LOOKUPS: Final = 4
# Disk reads are counted once per this interval, so a step that reads from memory rarely pays for it.
_INTERVAL_S: Final = 0.002


class StepBudget:
    """What is left of one step. Create one per step, and call `spend` for each lookup.

    Time alone never ends a step, so the steps of a cached or simulated database are reproducible.

    Args:
        may_wait: whether the step continues after waiting for the disk, as it should in another thread.

    Attributes:
        rows_left, bytes_left: the remaining budget. Work that needs no lookup is subtracted directly.
        has_waited: whether the disk has ended the step. That takes at least three lookups.
    """

    __slots__ = ("_due_at", "_lookups", "_may_wait", "_reads", "bytes_left", "has_waited", "rows_left")

    def __init__(self, rows_max: int = UNLIMITED, bytes_max: int = UNLIMITED, may_wait: bool = False) -> None:
        self.rows_left = rows_max
        self.bytes_left = bytes_max
        self.has_waited = False
        self._may_wait = may_wait
        self._lookups = 0
        self._due_at = 0.0
        self._reads = -1

    def spend(self, rows: int = 0, size: int = 0) -> bool:
        """Count a lookup of `rows` rows and `size` bytes, and return whether the step should end."""
        self.rows_left -= rows
        self.bytes_left -= size
        if self.rows_left <= 0 or self.bytes_left <= 0 or self.has_waited:
            return True
        self._lookups += 1
        is_timed = self._lookups < _LOOKUPS or self._reads >= 0 or not self._lookups % _LOOKUPS
        if is_timed and not self._may_wait:
            now = perf_counter()
            if now >= self._due_at:
                if self._lookups > 1:
                    reads = disk_reads()
                    self.has_waited = 0 <= self._reads < reads
                    self._reads = reads
                self._due_at = now + _INTERVAL_S
        return self.has_waited
