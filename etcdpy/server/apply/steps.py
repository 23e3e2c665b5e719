"""Expresses the work for a request as a generator, so that it can be paused.

Such a generator yields the number of rows or items that it has just visited, and returns its result. The
caller decides at each `yield` whether to pause or continue.
"""

from collections.abc import Generator
from typing import cast

type Steps[T] = Generator[int, None, T]


def run_to_end[T](steps: Steps[T]) -> T:
    """Run all steps without pausing and return the result."""
    while True:
        try:
            next(steps)
        except StopIteration as end:
            return cast("T", end.value)
