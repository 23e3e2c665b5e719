"""Limits how many events of one kind are reported, so that a flood neither fills a log nor hides others."""

from collections.abc import Hashable


class Repeats[K: Hashable]:
    """Admits `each_max` events of each kind, and `total_max` of all kinds, until the next `reset`."""

    def __init__(self, each_max: int, total_max: int) -> None:
        self._each_max = each_max
        self._total_max = total_max
        self._counts: dict[K, int] = {}
        self._total = 0

    def admits(self, kind: K) -> bool:
        count = self._counts.get(kind, 0)
        if count >= self._each_max or self._total >= self._total_max:
            return False
        self._counts[kind] = count + 1
        self._total += 1
        return True

    def reset(self) -> None:
        self._counts.clear()
        self._total = 0
