"""Hold the changes of a large entry in many small dicts (*shelves*), to avoid long pauses.

A growing dict copies all its items at once, and the garbage collector visits every item of a new list. For a
million keys, either takes more than 100 ms. Small dicts resize quickly, and a split hides them from the
collector. Each shelf covers one key range, and is sorted when a scan reads it.
"""

from bisect import bisect_left, bisect_right
from typing import Final

from etcdpy.foundation.collector import untracked

SHELF_KEYS_MAX: Final = 1024

# Sentinel for a key with no change, compared by identity. None cannot be used because it marks a deletion.
MISSING: Final = bytes(bytearray(b"missing"))

Changes = dict[bytes, bytes | None]


class Shelves:
    """The changes of one bucket, partitioned by key range into small dicts.

    Attributes:
        parts: the dicts (shelves), in key order.
    """

    def __init__(self) -> None:
        self.parts: list[Changes] = [{}]
        self._starts: list[bytes] = []  # the first key of each shelf after shelf 0
        self._sorted_number = -1
        self._sorted: list[bytes] = []

    def add(self, changes: Changes) -> None:
        """Add changes, overriding earlier changes to the same keys."""
        keys = sorted(changes)
        starts = self._starts
        self._sorted_number = -1
        high = len(keys)
        while high:  # go backwards, so that a split does not renumber the remaining shelves
            number = bisect_right(starts, keys[high - 1])
            low = bisect_left(keys, starts[number - 1], 0, high) if number else 0
            shelf = self.parts[number]
            for key in keys[low:high]:
                shelf[key] = changes[key]
            if len(shelf) > SHELF_KEYS_MAX:
                self._split(number)
            high = low

    def get(self, key: bytes) -> bytes | None:
        """Return the new value of a key, None if it is deleted, or `MISSING` if it has not changed."""
        return self.parts[bisect_right(self._starts, key)].get(key, MISSING)

    def keys(self, start: bytes, end: bytes | None, limit: int) -> list[bytes]:
        """Return up to `limit` (0 for all) keys in [start, end), in order."""
        starts = self._starts
        number = bisect_right(self._starts, start)
        found = between(self._sorted_keys(number), start, end, limit)
        while number < len(starts) and (end is None or starts[number] < end) and not 0 < limit <= len(found):
            number += 1
            found += between(self._sorted_keys(number), b"", end, limit - len(found) if limit else 0)
        return found

    def _sorted_keys(self, number: int) -> list[bytes]:
        if number != self._sorted_number:
            self._sorted = sorted(self.parts[number])
            self._sorted_number = number
        return self._sorted

    def _split(self, number: int) -> None:
        shelf = self.parts[number]
        size = SHELF_KEYS_MAX // 2
        keys = sorted(shelf)
        self.parts[number : number + 1] = [
            untracked({key: shelf[key] for key in keys[at : at + size]}) for at in range(0, len(keys), size)
        ]
        self._starts[number:number] = keys[size::size]


def between(keys: list[bytes], start: bytes, end: bytes | None, limit: int) -> list[bytes]:
    """Return up to `limit` (0 for all) keys in [start, end) from a sorted list."""
    low = bisect_left(keys, start) if start else 0
    high = len(keys) if end is None else bisect_left(keys, end, low)
    return keys[low : min(high, low + limit) if limit else high]
