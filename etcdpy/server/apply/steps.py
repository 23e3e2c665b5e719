"""Work on a request as a generator, so that it can be interrupted.

Such a generator yields the number of rows or items that it has just visited, and returns its result. It does
not know whether it is interrupted after a `yield`: its caller decides that.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import TypeVar, cast

T = TypeVar("T")

Steps = Generator[int, None, T]


def run_to_end(steps: Steps[T]) -> T:
    """Do all steps at once and return their result."""
    while True:
        try:
            next(steps)
        except StopIteration as end:
            return cast("T", end.value)
