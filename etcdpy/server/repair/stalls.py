"""When a flush counts as stalled, and what a member remembers of its stalls."""

from typing import Final

# A flush has stalled when it has held back writes for this many election timeouts.
STALL_TIMEOUTS: Final = 3
# A large flush also gets the time that it needs at these speeds, which a loaded machine still reaches.
OPERATIONS_PER_S: Final = 50_000
BYTES_PER_S: Final = 16 << 20
EXTRA_S_MAX: Final = 30
# Stalls and hand-overs are forgotten after this long without a stall.
MEMORY_S: Final = 300.0


def extra_flush_s(operations: int, size_bytes: int) -> int:
    """Return by how much the size of a flush extends its deadline."""
    return min(operations // OPERATIONS_PER_S + size_bytes // BYTES_PER_S, EXTRA_S_MAX)


class RecentStalls:
    """The stalls of one member. The length of a stall is the time for which its flush held back writes.

    Attributes:
        held_s: that time for the running flush, once half of its deadline has passed. Otherwise 0.
        has_handed_over: whether a transfer of the leadership was begun during the running flush.
        hand_overs: the number of earlier stalls with such a transfer.
    """

    def __init__(self) -> None:
        self.held_s = 0.0
        self.has_handed_over = False
        self.hand_overs = 0
        self._longest_s = 0.0
        self._forget_at = 0.0

    def record(self, now: float, held_s: float, *, is_stalled: bool) -> None:
        """Record a flush that has stalled, or is about to."""
        if now >= self._forget_at:
            self._longest_s = 0.0
            self.hand_overs = 0
        self.held_s = held_s
        if is_stalled:
            self._longest_s = max(self._longest_s, held_s)
            self._forget_at = now + MEMORY_S

    def end_flush(self) -> None:
        """Record that the flush holds back no more writes."""
        self.hand_overs += self.has_handed_over
        self.held_s = 0.0
        self.has_handed_over = False

    def longest_s(self, now: float) -> float:
        """Return the length of the longest recent stall, or 0.

        The running flush counts before its deadline, because equally slow members stall moments apart.
        """
        return max(self.held_s, self._longest_s if now < self._forget_at else 0.0)
