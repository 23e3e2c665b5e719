"""Counts the memory of the data that is queued on any number of connections."""

from typing import Final

# Smaller parts are counted each time, because tracking them would cost more than it saves.
SHARED_BYTES_MIN: Final = 16 * 1024


class QueueMemory:
    """The size of all queued parts. A large part counts once, however many streams have it in their queues.

    Parts are told apart by identity, so the caller must keep each one alive until it has removed it.
    """

    __slots__ = ("_holders", "used")

    def __init__(self) -> None:
        self.used = 0
        self._holders: dict[int, int] = {}

    def add(self, part: object, size: int) -> None:
        """Count a part that enters a queue."""
        if size >= SHARED_BYTES_MIN:
            holders = self._holders.get(id(part), 0)
            self._holders[id(part)] = holders + 1
            if holders:
                return
        self.used += size

    def remove(self, part: object, size: int) -> None:
        """Undo one `add`."""
        if size >= SHARED_BYTES_MIN:
            holders = self._holders.pop(id(part)) - 1
            if holders:
                self._holders[id(part)] = holders
                return
        self.used -= size

    def holds(self, part: object) -> bool:
        """Return whether queueing a part once more would take no memory."""
        return id(part) in self._holders
