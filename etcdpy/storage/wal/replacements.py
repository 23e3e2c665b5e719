"""The rule by which a later record of a log replaces earlier entries.

A log only grows, so its files keep entries that were never committed. A new leader replaces them by entries
with the same indexes, or by its snapshot. A start reads only what follows the last snapshot (see `recovery`).
Every reader that also wants earlier entries uses this rule.
"""

from bisect import bisect_left
from collections.abc import Callable


class Replacements:
    """Receives the records of a log in their order, and reports which entries are void.

    Args:
        discard_from: called with an index if the entries that were added from there on are void.

    Attributes:
        unbroken_from: the log has every entry from this index to its end. 0 if it ends in a gap.
        term_starts: the first index of each term, and that term.
    """

    def __init__(self, discard_from: Callable[[int], None]) -> None:
        self._discard_from = discard_from
        self.unbroken_from = 0
        self._last_index = 0
        self.term_starts: list[tuple[int, int]] = []
        self._received_index = 0  # of a leader's snapshot that no entry has followed yet
        self._first_doubtful = 0  # the first entry that this snapshot replaces, or 0

    def add_entry(self, index: int, term: int) -> None:
        """Call this before you keep the entry."""
        if index > self._received_index > 0:
            self.finish()
        # A crash can come between a snapshot's record and its installation. The old log then continues.
        self._received_index = 0
        self._first_doubtful = 0
        self._truncate(index)
        if index > self._last_index + 1 or not self.unbroken_from:
            self.unbroken_from = index
        if not self.term_starts or self.term_starts[-1][1] != term:
            self.term_starts.append((index, term))
        self._last_index = index

    def add_snapshot(self, index: int, term: int, commit: int) -> None:
        """Add the record of a snapshot. `commit` is the commit index of the last hard state before it."""
        position = bisect_left(self.term_starts, (index + 1, 0))
        # One leader never replaces its own entries. After another term, only committed entries are certain.
        if position and self.term_starts[position - 1][1] != term:
            self._truncate(index)
            self._first_doubtful = self._first_doubtful or commit + 1
        if index > self._last_index:
            self._received_index = index

    def finish(self) -> None:
        """Call this after the last record."""
        if self._first_doubtful:
            self._truncate(self._first_doubtful)
        if self._received_index:
            self.unbroken_from = 0

    def _truncate(self, first: int) -> None:
        if first > self._last_index:
            return
        del self.term_starts[bisect_left(self.term_starts, (first, 0)) :]
        self._last_index = first - 1
        if first <= self.unbroken_from:
            self.unbroken_from = 0
        self._discard_from(first)
