"""Cache of the number of live keys in short spans of the index that have been scanned.

The two ends of a range can have 4,000 rows (see `key_counts`). Scanning them takes many times as long as
reading a page of 100 keys, and all pages of a list scan mostly the same rows. A span stays cached until one
of its keys is created or deleted. Updates and compactions change no count.

Lists use the spans without live keys, to skip their tombstones (see `index_scan`).
"""

from bisect import bisect_right
from typing import Final

# A count that finds all its spans cached still scans up to this many rows at each end.
SPAN_ROWS: Final = 128
# The cache starts over when it is full. The spans of counts then cover 260,000 keys. It takes at most 3 MB.
SPANS_MAX: Final = 2048
SPAN_KEY_BYTES_MAX: Final = 1024


class CountedSpans:
    """Disjoint spans [start, end) in key order, each with its number of live keys in the current state."""

    def __init__(self) -> None:
        self._starts: list[bytes] = []
        self._ends: list[bytes] = []
        self._counts: list[int] = []

    def next_span(self, start: bytes, end: bytes | None) -> tuple[bytes | None, int | None]:
        """Cut [start, end) at the next bound of a span. Return that part's end, and its count if cached."""
        place = bisect_right(self._ends, start)
        if place == len(self._ends):
            return end, None
        first = self._starts[place]
        bound = first if start < first else self._ends[place]
        if start >= first and not self._counts[place]:  # each part of an empty span is empty
            return bound if end is None else min(bound, end), 0
        if end is not None and end < bound:
            return end, None
        return bound, self._counts[place] if start == first else None

    def add(self, start: bytes, end: bytes, count: int) -> None:
        """Cache the count of [start, end), unless that overlaps a cached span."""
        if len(self._ends) == SPANS_MAX:
            self.clear()
        place = bisect_right(self._ends, start)
        is_free = place == len(self._ends) or end <= self._starts[place]
        if is_free and start < end and len(start) + len(end) <= SPAN_KEY_BYTES_MAX:
            self._starts.insert(place, start)
            self._ends.insert(place, end)
            self._counts.insert(place, count)

    def invalidate(self, key: bytes) -> None:
        """Drop the span that contains a key that was created or deleted."""
        if self._ends:
            place = bisect_right(self._ends, key)
            if place < len(self._ends) and self._starts[place] <= key:
                del self._starts[place], self._ends[place], self._counts[place]

    def clear(self) -> None:
        """Drop all spans."""
        self._starts = []
        self._ends = []
        self._counts = []
