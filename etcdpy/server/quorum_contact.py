"""Decides by the clock whether a leader may confirm the renewal of a lease without asking a quorum first.

If a quorum has echoed a heartbeat that was sent at time T, every successor is elected after T. A successor,
also one of etcd, gives each lease its TTL plus at least one election timeout. So it covers each renewal that
this leader confirms before T plus one election timeout, if all members have the same one. Counting ticks
would not do: a process that is short of CPU time has fewer of them.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.raft.raw_node import RawNode


class QuorumContact:
    """Tracks when this member sent the latest heartbeat that a quorum has echoed."""

    def __init__(self, node: RawNode, clock: Callable[[], float], election_ticks: int, tick_s: float) -> None:
        self._node = node
        self._clock = clock
        self._timeout_s = election_ticks * tick_s  # etcd rounds its election timeout down to this
        # Each mark is a round of heartbeats, and a time before which neither it nor a later one was sent.
        # Ticks are at least half an interval apart, so the marks that drop out are too old to matter.
        self._marks: deque[tuple[int, float]] = deque(maxlen=2 * election_ticks)
        self._recent_until = 0.0

    def mark(self) -> None:
        """Record the time before raft sends further heartbeats. Called before each tick."""
        self._marks.append((self._node.sent_round + 1, self._clock()))

    def is_recent(self) -> bool:
        """Return whether a quorum has echoed a heartbeat of the last election timeout, or none is needed."""
        now = self._clock()
        if now < self._recent_until or self._node.is_alone:
            return True
        marks, confirmed = self._marks, self._node.confirmed_round
        while marks and marks[0][0] <= confirmed:
            self._recent_until = marks.popleft()[1] + self._timeout_s
        return now < self._recent_until
