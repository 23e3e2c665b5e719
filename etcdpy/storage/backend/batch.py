"""A batch of writes that are not in LMDB yet.

For each bucket, a batch has a dict from key to value, with `None` for a deleted key. Puts and gets use only
the dict. Keys are sorted lazily, by the first scan after they were added; dicts keep insertion order, so the
unsorted keys are the last ones. The sorted keys are kept in blocks, so that the cost of adding a key does not
grow with the batch.

When a large entry is applied in steps, its changes are moved to `Shelves` after each step. These are many
small dicts, one per key range, which grow without the long pause of one large dict.
"""

from bisect import bisect_left, bisect_right, insort
from itertools import islice
from time import sleep
from typing import Final

from etcdpy.storage.backend.buckets import BUCKET_COUNT, CONSISTENT_INDEX, TERM, Bucket
from etcdpy.storage.backend.checksums import AppliedSums
from etcdpy.storage.backend.shelves import MISSING, SHELF_KEYS_MAX, Changes, Shelves, between

# For up to this many new keys in a block, inserting them one by one is faster than re-sorting the block.
INSERT_KEYS_MAX: Final = 32
BLOCK_KEYS_MAX: Final = 2048
UNSHELVED_KEYS_MAX: Final = 4096
# Number of changes freed per step, which takes about a millisecond.
DISCARD_KEYS: Final = 8192


class Overlay:
    """The unflushed changes of one bucket.

    Attributes:
        values: the most recent changes, which override those in `Shelves`.
        shelved: the number of changes that were moved to `Shelves`.
    """

    __slots__ = ("_blocks", "_shelves", "_sorted", "_starts", "shelved", "values")

    def __init__(self) -> None:
        self.values: Changes = {}
        self.shelved = 0
        self._shelves: Shelves | None = None
        self._blocks: list[list[bytes]] = [[]]
        self._starts: list[bytes] = []  # the first key of each block after block 0
        self._sorted = 0

    def __len__(self) -> int:
        return len(self.values) + self.shelved

    def get(self, key: bytes) -> bytes | None:
        """Return the new value of a key, None if it is deleted, or `MISSING` if it has not changed."""
        value = self.values.get(key, MISSING)
        return self._shelves.get(key) if value is MISSING and self._shelves is not None else value

    def parts(self) -> list[Changes]:
        """Return all changes as a list of dicts. Later dicts override earlier ones."""
        shelved = [] if self._shelves is None else self._shelves.parts
        return [*shelved, self.values] if self.values else shelved

    def keys(self, start: bytes = b"", end: bytes | None = None, limit: int = 0) -> list[bytes]:
        """Return up to `limit` (0 for all) changed or deleted keys in [start, end), in order."""
        recent = self._recent_keys(start, end, limit) if self.values else []
        if self._shelves is None:
            return recent
        shelved = self._shelves.keys(start, end, limit)
        return sorted(dict.fromkeys(shelved + recent))[: limit or None] if recent else shelved

    def shelve(self) -> None:
        """Move the changes to `Shelves` if there are many. No other thread may be reading them."""
        if len(self.values) > UNSHELVED_KEYS_MAX:
            if self._shelves is None:
                self._shelves = Shelves()
            self._shelves.add(self.values)
            self.shelved += len(self.values)
            self.values.clear()
            self._blocks = [[]]
            self._starts = []
            self._sorted = 0

    def _recent_keys(self, start: bytes, end: bytes | None, limit: int) -> list[bytes]:
        self._sort_new_keys()
        starts = self._starts
        number = bisect_right(starts, start) if starts else 0
        found = between(self._blocks[number], start, end, limit)
        while number < len(starts) and (end is None or starts[number] < end) and not 0 < limit <= len(found):
            number += 1
            found += between(self._blocks[number], b"", end, limit - len(found) if limit else 0)
        return found

    def _sort_new_keys(self) -> None:
        """Sort the keys that were added since the last call."""
        missing = len(self.values) - self._sorted
        if not missing:
            return
        fresh = list(islice(reversed(self.values), missing))
        fresh.sort()
        self._sorted += missing
        starts = self._starts
        low = 0
        while low < missing:
            number = bisect_right(starts, fresh[low])
            high = bisect_left(fresh, starts[number], low) if number < len(starts) else missing
            self._insert(number, fresh[low:high])
            low = high

    def discard(self) -> None:
        """Free the changes in small steps, yielding to other threads in between."""
        while self._shelves is not None and self._shelves.parts:
            del self._shelves.parts[-DISCARD_KEYS // SHELF_KEYS_MAX :]
            sleep(0)
        self._shelves = None
        self.shelved = 0
        values = self.values
        while values or self._blocks:
            for _ in range(min(len(values), DISCARD_KEYS)):
                values.popitem()
            del self._blocks[-DISCARD_KEYS // BLOCK_KEYS_MAX :]
            sleep(0)

    def _insert(self, number: int, keys: list[bytes]) -> None:
        """Add sorted keys to a block, and split the block if it becomes too long."""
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


class Batch:
    """Changes that one LMDB transaction will write."""

    __slots__ = (
        "consistent_index",
        "consistent_term",
        "counted_changes",
        "overlays",
        "shelved",
        "sums",
        "values",
    )

    def __init__(self) -> None:
        self.overlays = [Overlay() for _ in range(BUCKET_COUNT)]
        # The overlays' dicts, cached to save an attribute access per lookup.
        self.values = [overlay.values for overlay in self.overlays]
        self.sums = AppliedSums()
        self.consistent_index = 0
        self.consistent_term = 0
        self.shelved = 0
        self.counted_changes = 0  # the changes of the KEY bucket that `UnflushedSize` has seen

    @property
    def operations(self) -> int:
        return sum(map(len, self.values)) + self.shelved

    @property
    def is_empty(self) -> bool:
        return not self.operations

    def shelve(self) -> None:
        """Move large overlays to `Shelves`. Called after each step of a large entry."""
        for overlay in self.overlays:
            overlay.shelve()
        self.shelved = sum([overlay.shelved for overlay in self.overlays])

    def extend(self, later: Batch) -> None:
        """Add the changes from a later batch. No other thread may be reading this batch."""
        for overlay, other in zip(self.overlays, later.overlays, strict=True):
            for part in other.parts():
                overlay.values.update(part)
                overlay.shelve()
        self.shelve()

    def exchange(self, other: Batch, bucket: int) -> None:
        """Swap one bucket's changes between this batch and `other`."""
        self.overlays[bucket], other.overlays[bucket] = other.overlays[bucket], self.overlays[bucket]
        for batch in (self, other):
            batch.values[bucket] = batch.overlays[bucket].values
            batch.shelved = sum([overlay.shelved for overlay in batch.overlays])

    def discard(self) -> None:
        """Free a large batch without holding the GIL for long. The batch must not be read afterwards."""
        for overlay in self.overlays:
            overlay.discard()

    def seal(self, index: int, term: int) -> None:
        """Record the index and term of the last Raft entry whose effects are in the batch.

        This is unrelated to the database's `Seal`.
        """
        self.consistent_index = index
        self.consistent_term = term
        meta = self.values[Bucket.META]
        if index:
            meta[CONSISTENT_INDEX] = index.to_bytes(8, "big")
            meta[TERM] = term.to_bytes(8, "big")
