"""Batch of writes that are not in LMDB yet.

For each bucket, a batch has a dict from key to value, with `None` for a deleted key. Puts and gets only use
the dict. The first scan after new keys sorts these; they are the last ones of the dict, which keeps the order
of insertion. The sorted keys are kept in blocks, so that a new key costs the same in a batch of any size.

A dict that grows copies all its items at once, which takes 100 ms for a million. So the steps of a large
entry move their changes to *shelves*: a small dict for each block.
"""

from bisect import bisect_left, bisect_right, insort
from itertools import islice
from time import sleep
from typing import Final

from etcdpy.backend.buckets import CONSISTENT_INDEX, TERM, Bucket

# Up to this many new keys of a block, inserting one by one is faster than sorting it again.
INSERT_KEYS_MAX: Final = 32
BLOCK_KEYS_MAX: Final = 2048
UNSHELVED_KEYS_MAX: Final = 4096
# Freeing so many changes takes about a millisecond.
DISCARD_KEYS: Final = 8192

# Default of look-ups. It is compared by identity, because None is a stored value.
MISSING: Final = bytes(bytearray(b"missing"))

Changes = dict[bytes, bytes | None]


class Overlay:
    """Changes of one bucket.

    Attributes:
        values: the changes that are not shelved. They are newer than the others.
        shelved: the number of changes that were shelved.
    """

    __slots__ = ("_blocks", "_shelves", "_sorted", "_starts", "shelved", "values")

    def __init__(self) -> None:
        self.values: Changes = {}
        self.shelved = 0
        self._blocks: list[list[bytes]] = [[]]
        self._shelves: list[Changes] = [{}]
        self._starts: list[bytes] = []  # the first key of each block but the first
        self._sorted = 0

    def __len__(self) -> int:
        return len(self.values) + self.shelved

    def get(self, key: bytes) -> bytes | None:
        """Return the new value of a key, None if it is deleted, or `MISSING` if it has not changed."""
        value = self.values.get(key, MISSING)
        if value is MISSING and self.shelved:
            return self._shelves[bisect_right(self._starts, key)].get(key, MISSING)
        return value

    def parts(self) -> list[Changes]:
        """Return all changes. A later part overrides an earlier one."""
        return [part for part in [*self._shelves, self.values] if part]

    def keys(self, start: bytes = b"", end: bytes | None = None, limit: int = 0) -> list[bytes]:
        """Return the first `limit` (0: all) changed keys in [start, end) in order, including deleted ones."""
        if not self.values and not self.shelved:
            return []
        self._sort_new_keys()
        starts = self._starts
        number = bisect_right(starts, start) if starts else 0
        found = _between(self._blocks[number], start, end, limit)
        while number < len(starts) and (end is None or starts[number] < end) and not 0 < limit <= len(found):
            number += 1
            found += _between(self._blocks[number], b"", end, limit - len(found) if limit else 0)
        return found

    def shelve(self) -> None:
        """Move the changes to the shelves if they are many. No other thread may be reading them."""
        values = self.values
        if len(values) > UNSHELVED_KEYS_MAX:
            self._sort_new_keys()
            for number, keys in self._by_block(sorted(values)):
                shelf = self._shelves[number]
                for key in keys:
                    shelf[key] = values[key]
            self.shelved += len(values)
            self._sorted = 0
            values.clear()

    def discard(self) -> None:
        """Free the changes in parts, between which other threads can run."""
        values = self.values
        while values or self._blocks:
            for _ in range(min(len(values), DISCARD_KEYS)):
                values.popitem()
            del self._blocks[-DISCARD_KEYS // BLOCK_KEYS_MAX :]
            del self._shelves[len(self._blocks) :]
            sleep(0)
        self.shelved = 0

    def _sort_new_keys(self) -> None:
        """Sort the keys that are new since the last call."""
        missing = len(self.values) - self._sorted
        if missing:
            fresh = list(islice(reversed(self.values), missing))
            fresh.sort()
            self._sorted += missing
            for number, keys in self._by_block(fresh):
                shelf = self._shelves[number]
                self._insert(number, [key for key in keys if key not in shelf] if shelf else keys)

    def _by_block(self, keys: list[bytes]) -> list[tuple[int, list[bytes]]]:
        """Divide sorted keys by the number of their block. The last block comes first, so it may be split."""
        starts, high = self._starts, len(keys)
        if not starts:
            return [(0, keys)]
        found: list[tuple[int, list[bytes]]] = []
        while high:
            number = bisect_right(starts, keys[high - 1])
            low = bisect_left(keys, starts[number - 1], 0, high) if number else 0
            found.append((number, keys[low:high]))
            high = low
        return found

    def _insert(self, number: int, keys: list[bytes]) -> None:
        """Add sorted keys to a block, and split it if it becomes too long."""
        block = self._blocks[number]
        if not block or (keys and keys[0] > block[-1]):
            block += keys
        elif len(keys) <= INSERT_KEYS_MAX:
            for key in keys:
                insort(block, key)
        else:
            block += keys
            block.sort()
        if len(block) > BLOCK_KEYS_MAX:
            size = BLOCK_KEYS_MAX // 2
            blocks = [block[at : at + size] for at in range(0, len(block), size)]
            shelf = self._shelves[number]
            self._blocks[number : number + 1] = blocks
            self._shelves[number : number + 1] = [_select(shelf, one) for one in blocks]
            self._starts[number:number] = block[size::size]


def _select(shelf: Changes, keys: list[bytes]) -> Changes:
    return {key: shelf[key] for key in keys if key in shelf} if shelf else {}


def _between(keys: list[bytes], start: bytes, end: bytes | None, limit: int) -> list[bytes]:
    low = bisect_left(keys, start) if start else 0
    high = len(keys) if end is None else bisect_left(keys, end, low)
    return keys[low : min(high, low + limit) if limit else high]


class Batch:
    """Changes that one LMDB transaction will write."""

    __slots__ = ("consistent_index", "consistent_term", "overlays", "shelved", "values")

    def __init__(self) -> None:
        self.overlays = [Overlay() for _ in Bucket]
        # The dicts of the overlays, for look-ups without one more attribute.
        self.values = [overlay.values for overlay in self.overlays]
        self.consistent_index = 0
        self.consistent_term = 0
        self.shelved = 0

    @property
    def operations(self) -> int:
        return sum(map(len, self.values)) + self.shelved

    @property
    def is_empty(self) -> bool:
        return not self.operations

    def shelve(self) -> None:
        """Keep the dicts small. Called after each step of a large entry."""
        for overlay in self.overlays:
            overlay.shelve()
        self.shelved = sum([overlay.shelved for overlay in self.overlays])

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
