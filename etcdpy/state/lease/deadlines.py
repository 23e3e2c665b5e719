"""A priority queue of lease deadlines, which is cheap to poll while no lease is due.

It is a heap with lazy deletion. Each lease has at most one valid entry: rescheduling invalidates the older
entry, which is dropped when it reaches the top. Renewals do not touch the queue, so a lease that is renewed a
thousand times has one entry. A tick over a hundred thousand leases reads only the top entry. If many leases
are granted and revoked, invalid entries with distant deadlines accumulate. When they outnumber the valid
ones, a new heap is started, and each later change moves a few valid entries into it. Memory use thus stays
proportional to the number of leases.
"""

import heapq
from typing import Any, Final

from etcdpy.foundation.collector import untracked

# Below this heap size, a rebuild costs more than it saves.
REBUILD_ENTRIES_MIN: Final = 64
REBUILD_ENTRIES_PER_CHANGE: Final = 4

# (deadline, serial, lease id). Compiled code copies a tuple of fixed length, and the copy would be tracked.
Entry = tuple[Any, ...]


class Deadlines:
    """Lease ids ordered by deadline, earliest first. Ties are broken by scheduling order."""

    def __init__(self) -> None:
        self._heap: list[Entry] = untracked([])
        self._old_heap: list[Entry] = untracked([])
        self._cleared_heaps: list[list[Entry]] = []
        self._serial_by_lease: dict[int, int] = untracked({})
        self._next_serial = 0

    def __len__(self) -> int:
        return len(self._serial_by_lease)

    def schedule(self, lease_id: int, at: float) -> None:
        """Set the deadline of a lease, replacing any previous deadline."""
        self._next_serial += 1
        self._serial_by_lease[lease_id] = self._next_serial
        # A collection starts only when allocations outnumber frees. While old entries are freed, new ones
        # would therefore pile up, and the next collection would visit them all in one pause.
        entry: Entry = (at, self._next_serial, lease_id)
        heapq.heappush(self._heap, untracked(entry))
        self._maybe_rebuild()

    def forget(self, lease_id: int) -> None:
        """Remove the deadline of a lease, if it has one."""
        if self._serial_by_lease.pop(lease_id, None) is not None:
            self._maybe_rebuild()

    def clear(self) -> None:
        """Remove all deadlines. Each later change frees a few entries, because freeing them all is slow."""
        self._cleared_heaps += [heap for heap in (self._heap, self._old_heap) if heap]
        self._heap = untracked([])
        self._old_heap = untracked([])
        self._serial_by_lease = untracked({})

    def has_due(self, now: float) -> bool:
        """Return whether the earliest entry, valid or not, is due at `now`."""
        heap = self._first_heap()
        return bool(heap) and heap[0][0] <= now

    def pop(self) -> int | None:
        """Remove the earliest entry. Return its lease, or None if the entry is invalid."""
        entry: tuple[float, int, int] = heapq.heappop(self._first_heap())
        _, serial, lease_id = entry
        if self._serial_by_lease.get(lease_id) != serial:
            return None
        del self._serial_by_lease[lease_id]
        return lease_id

    def _first_heap(self) -> list[Entry]:
        heap = self._heap
        old = self._old_heap
        return old if old and (not heap or old[0] < heap[0]) else heap

    def _maybe_rebuild(self) -> None:
        cleared = self._cleared_heaps
        old = self._old_heap
        serials = self._serial_by_lease
        if cleared:
            del cleared[-1][-REBUILD_ENTRIES_PER_CHANGE:]
            if not cleared[-1]:
                cleared.pop()
        if not old:
            if len(self._heap) >= REBUILD_ENTRIES_MIN + 2 * len(serials):
                self._heap, self._old_heap = old, self._heap
            return
        for _ in range(min(REBUILD_ENTRIES_PER_CHANGE, len(old))):
            entry = old.pop()  # removing the last entry preserves the heap invariant
            if serials.get(entry[2]) == entry[1]:
                heapq.heappush(self._heap, entry)
