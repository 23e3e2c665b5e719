"""Histograms of durations and sizes."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from mypy_extensions import i64


def doubling(first: float, count: int) -> tuple[float, ...]:
    """Return upper bounds of buckets, each twice the previous one."""
    return tuple(first * 2**power for power in range(count))


class Histogram:
    """Counts values by bucket.

    Attributes:
        bounds: inclusive upper bounds of all buckets except the last, which is unbounded.
        counts: number of values in each bucket. Unlike in the text format, the counts are not cumulative.
        sum: sum of all values.
    """

    __slots__ = ("bounds", "counts", "sum")

    def __init__(self, bounds: tuple[float, ...]) -> None:
        self.bounds = bounds
        self.counts = [0] * (len(bounds) + 1)
        self.sum = 0.0

    def observe(self, value: float, times: int = 1) -> None:
        """Record `times` observations of `value`."""
        bounds = self.bounds
        low: i64 = 0
        high: i64 = len(bounds)
        while low < high:  # when compiled, this takes a third as many instructions as `bisect_left`
            middle = (low + high) >> 1
            if bounds[middle] < value:
                low = middle + 1
            else:
                high = middle
        self.counts[low] = self.counts[low] + times  # compiled, `+=` would add two objects
        self.sum += value * times

    @property
    def count(self) -> int:
        """Total number of observations."""
        return sum(self.counts)
