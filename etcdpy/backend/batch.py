"""Batch of writes that are not in LMDB yet.

For each bucket, a batch has a dict from key to value, with `None` for a deleted key. Puts and gets only use
the dict. The first scan after new keys sorts these; they are the last ones of the dict, which keeps the order
of insertion. The sorted keys are kept in blocks, so that a new key costs the same in a batch of any size.
"""

from bisect import bisect_left, bisect_right, insort
from itertools import islice
from time import sleep
from typing import Final

from etcdpy.backend.buckets import CONSISTENT_INDEX, TERM, Bucket

# Up to this many new keys of a block, inserting one by one is faster than sorting it again.
INSERT_KEYS_MAX: Final = 32
BLOCK_KEYS_MAX: Final = 2048
# Freeing so many changes takes about a millisecond.
DISCARD_KEYS: Final = 8192


class Overlay:
    """Changes of one bucket."""

    __slots__ = ("_blocks", "_sorted", "_starts", "values")

    def __init__(self) -> None:
        self.values: dict[bytes, bytes | None] = {}
        self._blocks: list[list[bytes]] = [[]]
        self._starts: list[bytes] = []  # the first key of each block but the first
        self._sorted = 0

    def keys(self, start: bytes = b"", end: bytes | None = None, limit: int = 0) -> list[bytes]:
        """Return the first `limit` (0: all) changed keys in [start, end) in order, including deleted ones."""
        if not self.values:
            return []
        self.sort_new_keys()
        starts = self._starts
        number = bisect_right(starts, start) if starts else 0
        found = _between(self._blocks[number], start, end, limit)
        while number < len(starts) and (end is None or starts[number] < end) and not 0 < limit <= len(found):
            number += 1
            found += _between(self._blocks[number], b"", end, limit - len(found) if limit else 0)
        return found

    def sort_new_keys(self) -> None:
        """Sort the keys that are new since the last call."""
        missing = len(self.values) - self._sorted
        if not missing:
            return
        fresh = list(islice(reversed(self.values), missing))
        fresh.sort()
        self._sorted += missing
        starts, low = self._starts, 0
        while low < missing:
            number = bisect_right(starts, fresh[low])
            high = bisect_left(fresh, starts[number], low) if number < len(starts) else missing
            self._insert(number, fresh[low:high])
            low = high

    def discard(self) -> None:
        """Free the changes in parts, between which other threads can run."""
        values = self.values
        while values or self._blocks:
            for _ in range(min(len(values), DISCARD_KEYS)):
                values.popitem()
            del self._blocks[-DISCARD_KEYS // BLOCK_KEYS_MAX :]
            sleep(0)

    def _insert(self, number: int, keys: list[bytes]) -> None:
        """Add sorted keys to a block, and split it if it becomes too long."""
        block = self._blocks[number]
        if not block or keys[0] > block[-1]:
            block += keys
        elif len(keys) <= INSERT_KEYS_MAX:
            for key in keys:
                insort(block, key)
        else:
            block += keys
            block.sort()
        if len(block) > BLOCK_KEYS_MAX:
            size = BLOCK_KEYS_MAX // 2
            self._blocks[number : number + 1] = [block[at : at + size] for at in range(0, len(block), size)]
            self._starts[number:number] = block[size::size]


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
