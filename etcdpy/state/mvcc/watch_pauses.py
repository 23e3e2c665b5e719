"""Decides when each group of watchers gets its next batch of events.

A client pays for each response, and much less for each event in it. Flow control cannot tell us that it falls
behind, because grpcio first buffers seconds of events. So each batch is followed by a pause in proportion to
its responses, and the events of that time form the next batch. An event after a quiet period is sent at once.
"""

from __future__ import annotations

from heapq import heappop, heappush
from math import inf
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from etcdpy.state.mvcc.watcher_index import WatcherGroup

# A client of grpcio needs about 100 us to read a response.
PAUSE_S_PER_RESPONSE: Final = 0.000_3
PAUSE_S_MAX: Final = 0.1
# A revision with more watchers than this has a *crowd*. One client may be in many crowds, so their pauses add
# up. Other watchers, such as the waiter of a lock, pause only for the responses of their own revisions.
FEW_WATCHERS_MAX: Final = 10


class Pauses:
    """The groups that have collected events, ordered by the ends of their pauses."""

    def __init__(self) -> None:
        self._heap: list[tuple[float, int, WatcherGroup]] = []
        self._arrivals = 0
        self._crowds_due_at = 0.0

    @property
    def next_due_at(self) -> float:
        """When the first pause of a queued group ends, or infinity."""
        return self._heap[0][0] if self._heap else inf

    def add(self, group: WatcherGroup) -> None:
        """Queue a group, unless it is queued already."""
        if not group.is_queued:
            group.is_queued = True
            self._arrivals += 1
            heappush(self._heap, (group.due_at, self._arrivals, group))

    def take_first(self) -> WatcherGroup:
        """Remove and return the group that is due at `next_due_at`."""
        group = heappop(self._heap)[2]
        group.is_queued = False
        return group

    def start(self, group: WatcherGroup, fan_out: int, now: float) -> None:
        """Start the pause after a batch. `fan_out` counts the watchers of its revision in all groups."""
        if fan_out <= FEW_WATCHERS_MAX:
            group.due_at = now + PAUSE_S_PER_RESPONSE * fan_out
            return
        due_at = max(self._crowds_due_at, now) + PAUSE_S_PER_RESPONSE * len(group.watchers)
        self._crowds_due_at = min(due_at, now + PAUSE_S_MAX)
        group.due_at = self._crowds_due_at
