"""Decides when each group of watchers gets its next batch of events.

A response costs the member and the client much more than another event in it. So each batch is followed by a
pause, and the events of that time form the next batch. An event after a quiet period is sent at once.

Most pauses last only about as long as it takes to send the batch. But a client with many watches can fall
behind, and flow control does not tell us, because grpcio first buffers seconds of events. The watches of such
a *crowded* connection form groups of their own, which also wait until the client should have read them.
"""

from __future__ import annotations

from heapq import heappop, heappush
from math import inf
from typing import TYPE_CHECKING, Final

from etcdpy.state.mvcc.watch.watcher import FEW_WATCHERS_MAX

if TYPE_CHECKING:
    from etcdpy.state.mvcc.watch.index import WatcherGroup

SEND_S_PER_RESPONSE: Final = 0.000_015
# We cannot see how far a client has read, so we assume this time for each response. A client of grpcio needs
# about a third of it, and has other work too.
READ_S_PER_RESPONSE: Final = 0.000_3
# The backlog is estimated for each connection, but one client may own several connections of a group. So a
# pause also lasts this long for each response to the group. With less, Go's client falls behind on busy
# cores. Slower writers do not relieve it, because it then gets as many batches, only smaller ones.
CROWD_S_PER_RESPONSE: Final = 0.000_075
# The connections may also belong to separate clients, which read in parallel and need no such pause. So that
# pause is at most this many times the longest backlog of one connection.
CROWD_FACTOR_MAX: Final = 2.5
PAUSE_S_MAX: Final = 0.1


class Pauses:
    """The groups that have collected events, ordered by the ends of their pauses."""

    def __init__(self) -> None:
        self._heap: list[tuple[float, int, WatcherGroup]] = []
        self._arrivals = 0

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
        """Start the pause after a batch. `fan_out` counts the watchers of its revision in crowded groups."""
        pause_s = SEND_S_PER_RESPONSE * len(group.watchers)
        # A gRPC proxy's connection is crowded too, but each revision goes to only a few of its watches. It
        # keeps up, so a longer pause would only delay its events.
        if group.is_crowded and fan_out > FEW_WATCHERS_MAX:
            own_s = _charge_connections(group, now) - now
            crowd_s = min(CROWD_S_PER_RESPONSE * len(group.watchers), CROWD_FACTOR_MAX * own_s)
            pause_s = max(pause_s, own_s, crowd_s)
        group.due_at = now + min(pause_s, PAUSE_S_MAX)


def _charge_connections(group: WatcherGroup, now: float) -> float:
    """Add a batch to the backlogs of the group's connections. Return when the last should have read it."""
    latest = now + PAUSE_S_MAX
    read_at = now
    for watcher in group.watchers:
        connection = watcher.connection
        connection.read_at = min(max(connection.read_at, now) + READ_S_PER_RESPONSE, latest)
        read_at = max(read_at, connection.read_at)
    return read_at
