"""Simulated time, implemented as a queue of events ordered by time.

No real time passes: the clock jumps to the next event. Events with the same time run in the order in which
they were scheduled, so that a run depends only on its seed.
"""

from heapq import heappop, heappush
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable


class SimClock:
    """The simulated time in seconds, and the scheduled events."""

    def __init__(self) -> None:
        self.now = 0.0
        self._events: list[tuple[float, int, Callable[[Any], None], Any]] = []
        self._count = 0
        self._cancelled: set[int] = set()

    def __len__(self) -> int:
        return len(self._events)

    def time(self) -> float:
        """Return the current time."""
        return self.now

    def later(self, delay_s: float, handler: Callable[[Any], None], argument: Any = None) -> int:
        """Schedule `handler(argument)` after a delay. Return an event number for `cancel`."""
        self._count += 1
        heappush(self._events, (self.now + delay_s, self._count, handler, argument))
        return self._count

    def cancel(self, number: int) -> None:
        """Cancel a pending event."""
        self._cancelled.add(number)

    def next(self) -> tuple[Callable[[Any], None], Any]:
        """Advance to the next event and return it."""
        while True:
            when, number, handler, argument = heappop(self._events)
            if number not in self._cancelled:
                self.now = when
                return handler, argument
            self._cancelled.remove(number)
