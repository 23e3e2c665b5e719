"""Tracks the memory used by queued response data across all connections."""

from typing import Final

# Buffers smaller than this are not deduplicated, because tracking them would cost more than it saves.
SHARED_BYTES_MIN: Final = 16 * 1024


class QueueMemory:
    """The total size of all queued buffers. A large buffer shared by several streams is counted once.

    Buffers are identified by `id()`, so the caller must keep each one alive until it calls `remove`.
    """

    __slots__ = ("_holders", "used")

    def __init__(self) -> None:
        self.used = 0
        self._holders: dict[int, int] = {}

    def add(self, part: object, size: int) -> None:
        """Account for a buffer that was added to a send queue."""
        if size >= SHARED_BYTES_MIN:
            holders = self._holders.get(id(part), 0)
            self._holders[id(part)] = holders + 1
            if holders:
                return
        self.used += size

    def remove(self, part: object, size: int) -> None:
        """Account for a buffer that was removed from a send queue."""
        if size >= SHARED_BYTES_MIN:
            holders = self._holders.pop(id(part)) - 1
            if holders:
                self._holders[id(part)] = holders
                return
        self.used -= size

    def holds(self, part: object) -> bool:
        """Return whether `part` is already counted, so that queueing it again takes no extra memory."""
        return id(part) in self._holders
