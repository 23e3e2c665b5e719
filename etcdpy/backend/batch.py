"""Batch of writes that are not in LMDB yet.

For each bucket, a batch has a dict from key to value, with `None` for a deleted key. Puts and gets only use
the dict. The first scan after new keys sorts these; they are the last ones of the dict, which keeps the order
of insertion. There are two sorted lists. New keys are appended to the long one if they are greater than all
of its keys, as in the KEY bucket. Otherwise they are inserted into a short list, which is merged into the
long one when it has become long.
"""

from bisect import bisect_left, insort
from itertools import islice
from time import sleep
from typing import Final

from etcdpy.backend.buckets import CONSISTENT_INDEX, TERM, Bucket

# Up to this many new keys, inserting one by one is faster than sorting the list again.
INSERT_KEYS_MAX: Final = 32
# Maximum length of the short list.
RECENT_KEYS_MAX: Final = 2048
# Freeing so many changes takes about a millisecond.
DISCARD_KEYS: Final = 8192


class Overlay:
    """Changes of one bucket."""

    __slots__ = ("_ordered", "_recent", "values")

    def __init__(self) -> None:
        self.values: dict[bytes, bytes | None] = {}
        self._ordered: list[bytes] = []
        self._recent: list[bytes] = []

    def keys(self, start: bytes = b"", end: bytes | None = None, limit: int = 0) -> list[bytes]:
        """Return the first `limit` (0: all) changed keys in [start, end) in order, including deleted ones."""
        if not self.values:
            return []
        if len(self.values) > len(self._ordered) + len(self._recent):
            self._sort_new_keys()
        ordered = _between(self._ordered, start, end, limit)
        recent = _between(self._recent, start, end, limit) if self._recent else self._recent
        if not recent:
            return ordered
        # Sorting two sorted lists only merges them.
        return sorted(ordered + recent)[: limit or None] if ordered else recent

    def discard(self) -> None:
        """Free the changes in parts, between which other threads can run."""
        values = self.values
        while values or self._ordered:
            for _ in range(min(len(values), DISCARD_KEYS)):
                values.popitem()
            del self._ordered[-DISCARD_KEYS:]
            sleep(0)

    def _sort_new_keys(self) -> None:
        """Sort the keys that are new since the last scan."""
        ordered, recent = self._ordered, self._recent
        missing = len(self.values) - len(ordered) - len(recent)
        fresh = list(islice(reversed(self.values), missing))
        fresh.sort()
        if not ordered or fresh[0] > ordered[-1]:
            ordered.extend(fresh)
        elif missing <= INSERT_KEYS_MAX:
            for key in fresh:
                insort(recent, key)
        else:
            recent.extend(fresh)
            recent.sort()
        if len(recent) > RECENT_KEYS_MAX:
            ordered.extend(recent)
            ordered.sort()
            recent.clear()
        assert len(ordered) + len(recent) == len(self.values), (len(ordered), len(recent), len(self.values))


def _between(keys: list[bytes], start: bytes, end: bytes | None, limit: int) -> list[bytes]:
    low = bisect_left(keys, start) if start else 0
    high = len(keys) if end is None else bisect_left(keys, end, low)
    return keys[low : min(high, low + limit) if limit else high]


class Batch:
    """Changes that one LMDB transaction will write."""

    __slots__ = ("consistent_index", "consistent_term", "overlays", "values")

    def __init__(self) -> None:
        self.overlays = [Overlay() for _ in Bucket]
        # The dicts of the overlays, for look-ups without one more attribute.
        self.values = [overlay.values for overlay in self.overlays]
        self.consistent_index = 0
        self.consistent_term = 0

    @property
    def is_empty(self) -> bool:
        return not any(self.values)

    def discard(self) -> None:
        """Free a large batch without holding the interpreter lock for long. Nothing may read it any more."""
        for overlay in self.overlays:
            overlay.discard()

    def seal(self, index: int, term: int) -> None:
        """Add the index and term of the last raft entry whose effects are in the batch."""
        self.consistent_index = index
        self.consistent_term = term
        meta = self.values[Bucket.META]
        if index:
            meta[CONSISTENT_INDEX] = index.to_bytes(8, "big")
            meta[TERM] = term.to_bytes(8, "big")
