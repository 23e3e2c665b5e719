"""Unions of key ranges: the keys that a user may read or write.

The ranges of all of a user's roles are merged, so [a, b) and [b, c) together allow a request for [a, c), as
in etcd. Ranges follow the API's convention: an empty `range_end` means a single key, and a zero byte means
all following keys.
"""

from bisect import bisect_right
from collections.abc import Iterable, Iterator

from etcdpy.state.auth.inverted_ranges import PermissionTree

TO_THE_END = b"\0"

# A sortable range end: (0, key), or (1, b"") for an open end, which is greater than every key.
RangeEnd = tuple[int, bytes]
_LAST: RangeEnd = (1, b"")


def _end_of(key: bytes, range_end: bytes) -> RangeEnd:
    if not range_end:
        return (0, key + b"\0")
    return _LAST if range_end == TO_THE_END else (0, range_end)


def is_valid_range(key: bytes, range_end: bytes) -> bool:
    """Return whether a range is valid in a permission: it must have a start key and must not be empty."""
    return bool(key) and (not range_end or range_end == TO_THE_END or key < range_end)


class KeyRanges:
    """A union of ranges, stored as sorted disjoint intervals for binary search.

    A union may include other `KeyRanges` by reference, so that many users can share one large role.
    """

    __slots__ = ("_ends", "_ranges", "_shared", "_starts", "_tree")

    def __init__(self, ranges: Iterable[tuple[bytes, bytes] | KeyRanges]) -> None:
        self._ranges = [part if isinstance(part, KeyRanges) else (part[0], _end_of(*part)) for part in ranges]
        self._shared = [part for part in self._ranges if isinstance(part, KeyRanges)]
        self._tree: PermissionTree | None = None
        self._starts: list[bytes] = []
        self._ends: list[RangeEnd] = []
        for start, end in sorted(part for part in self._ranges if not isinstance(part, KeyRanges)):
            if end <= (0, start):
                continue  # an inverted range contains no key; old releases allowed such permissions
            if self._ends and (0, start) <= self._ends[-1]:
                self._ends[-1] = max(self._ends[-1], end)
            else:
                self._starts.append(start)
                self._ends.append(end)

    def intervals(self) -> tuple[tuple[bytes, RangeEnd], ...]:
        """Return the start and the end of each merged interval, without those of included unions."""
        return tuple(zip(self._starts, self._ends, strict=True))

    def covers(self, key: bytes, range_end: bytes) -> bool:
        """Return whether the union contains every key of the range.

        For an empty range [a, a), the union must contain the key a. For an inverted range, etcd's search must
        also find the start key (see `inverted_ranges`).
        """
        reached = self.end_at(key)
        if reached is None or not range_end:
            return reached is not None
        end = _end_of(key, range_end)
        if end <= (0, key):
            return range_end == key or self._finds_inverted(key, range_end)
        while reached is not None and reached < end:
            reached = self.end_at(reached[1]) if self._shared else None
        return reached is not None

    def end_at(self, key: bytes) -> RangeEnd | None:
        """Return the end of an interval that contains the key, or None if no interval contains it."""
        place = bisect_right(self._starts, key) - 1
        end = self._ends[place] if place >= 0 and (0, key) < self._ends[place] else None
        for shared in self._shared:
            other = shared.end_at(key)
            if other is not None and (end is None or other > end):
                end = other
        return end

    def _finds_inverted(self, key: bytes, range_end: bytes) -> bool:
        if self._tree is None:
            self._tree = PermissionTree(self._in_order())
        return self._tree.finds(key, range_end)

    def _in_order(self) -> Iterator[tuple[bytes, RangeEnd]]:
        for part in self._ranges:
            if isinstance(part, KeyRanges):
                yield from part._in_order()
            else:
                yield part
