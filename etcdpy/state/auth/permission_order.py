"""Sort a role's permissions by key, breaking ties exactly as etcd does.

A grant replaces the first permission with the same key (`AuthStore.role_grant_permission`), so all members
need the same order. etcd uses Go's `sort.Sort`, a pattern-defeating quicksort that reorders equal keys in
roles with 13 to 49 permissions. This module implements that algorithm for a list in which only the last
permission may be out of order.
"""

import operator
from collections.abc import Callable, Iterable

lazy from etcdpy.proto.auth_pb2 import Permission

INSERTION_MAX = 12
"""Go sorts up to this many elements with insertion sort, which is stable."""
SHIFTING_MIN = 50
"""For lists this long, Go first shifts misplaced elements into place. Here that acts as a stable sort."""

_WORD = 2**64 - 1
_by_key = operator.attrgetter("key")


def sort_permissions(permissions: Iterable[Permission]) -> list[Permission]:
    """Sort a list of permissions in which only the last one may be out of order."""
    items = list(permissions)
    if len(items) < SHIFTING_MIN:
        _sort(items, 0, len(items))
    else:
        items.sort(key=_by_key)
    return items


def _sort(items: list[Permission], start: int, end: int) -> None:
    is_balanced = True
    is_partitioned = True
    while end - start > INSERTION_MAX:
        if not is_balanced:
            _scatter(items, start, end)
        size = end - start
        pivot, were_ordered = _median(items, [start + size // 4 * quarter for quarter in (1, 2, 3)])
        if is_balanced and is_partitioned and were_ordered and _is_sorted(items, start, end):
            return
        if start > 0 and items[start - 1].key >= items[pivot].key:
            last, _ = _partition(items, start, end, pivot, operator.le)
            start = last + 1
            continue
        middle, is_partitioned = _partition(items, start, end, pivot, operator.lt)
        _swap(items, start, middle)
        is_balanced = min(middle - start, end - middle) >= size // 8
        if middle - start < end - middle:
            _sort(items, start, middle)
            start = middle + 1
        else:
            _sort(items, middle + 1, end)
            end = middle
    items[start:end] = sorted(items[start:end], key=_by_key)


def _partition(
    items: list[Permission], start: int, end: int, pivot: int, goes_left: Callable[[bytes, bytes], bool]
) -> tuple[int, bool]:
    """Move the pivot to the start, followed by the items for which `goes_left(key, pivot key)` is true.

    Return the last position of the left part, and whether the items were already partitioned.
    """
    _swap(items, start, pivot)
    key = items[start].key
    left = start + 1
    right = end - 1
    is_partitioned = True
    while True:
        while left <= right and goes_left(items[left].key, key):
            left += 1
        while left <= right and not goes_left(items[right].key, key):
            right -= 1
        if left > right:
            return right, is_partitioned
        _swap(items, left, right)
        left = left + 1
        right = right - 1
        is_partitioned = False


def _median(items: list[Permission], places: list[int]) -> tuple[int, bool]:
    """Return the position of the median, and whether the three items were in order."""
    were_ordered = True
    for position in (0, 1, 0):
        if items[places[position + 1]].key < items[places[position]].key:
            places[position], places[position + 1] = places[position + 1], places[position]
            were_ordered = False
    return places[1], were_ordered


def _scatter(items: list[Permission], start: int, end: int) -> None:
    """Swap the three middle elements with elements chosen by Go's deterministic pseudo-random generator."""
    size = end - start
    random = size  # Go seeds the generator with the size
    for place in range(start + size // 4 * 2 - 1, start + size // 4 * 2 + 2):
        random ^= random << 13 & _WORD
        random ^= random >> 7
        random ^= random << 17 & _WORD
        other = random % (1 << size.bit_length())
        _swap(items, place, start + (other - size if other >= size else other))


def _is_sorted(items: list[Permission], start: int, end: int) -> bool:
    return all(items[place - 1].key <= items[place].key for place in range(start + 1, end))


def _swap(items: list[Permission], place: int, other: int) -> None:
    items[place], items[other] = items[other], items[place]
