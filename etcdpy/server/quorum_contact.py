"""Decides by the clock whether a leader may confirm the renewal of a lease without asking a quorum first.

If a quorum has echoed a heartbeat that was sent at time T, every successor is elected after T. A successor,
also one of etcd, gives each lease its TTL plus at least one election timeout. So it covers each renewal that
this leader confirms before T plus one election timeout. Counting ticks would not do: a process that is short
of CPU time has fewer of them.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from etcdpy.raft.raw_node import RawNode

# Ticks are at least half an interval apart, so older marks than this many timeouts' ticks prove nothing.
_TIMEOUTS_KEPT: Final = 2


class QuorumContact:
    """Tracks when this member sent the latest heartbeat that a quorum has echoed."""

    def __init__(self, node: RawNode, election_timeout_s: float, election_ticks: int) -> None:
        self._node = node
        self._timeout_s = election_timeout_s
        # Each mark is a round of heartbeats, and a time before which neither it nor a later one was sent.
        self._marks: deque[tuple[int, float]] = deque(maxlen=_TIMEOUTS_KEPT * election_ticks)
        self._recent_until = 0.0

    def mark(self, now: float) -> None:
        """Record the time before raft sends further heartbeats. Called before each tick."""
        self._marks.append((self._node.sent_round + 1, now))

    def is_recent(self, now: float) -> bool:
        """Return whether a quorum has echoed a heartbeat of the last election timeout, or none is needed."""
        if now < self._recent_until or self._node.is_alone:
            return True
        marks, confirmed = self._marks, self._node.confirmed_round
        while marks and marks[0][0] <= confirmed:
            self._recent_until = marks.popleft()[1] + self._timeout_s
        return now < self._recent_until
