"""Uses the clock to decide whether a leader may confirm a lease renewal without contacting a quorum.

Renewals are not in the log, and only the leader knows a lease's deadline. A leader that was replaced without
noticing could confirm a renewal while its successor lets the lease expire. Asking a quorum for each renewal
would prevent that, but costs a round trip.

If a quorum has acknowledged a heartbeat sent at time T, any successor is elected after T. A successor,
including a Go member, extends each lease by at least one election timeout beyond its TTL. That covers every
renewal that this leader confirms before T plus one election timeout, provided that all members use the same
timeout. Counting ticks would be unsafe, because a CPU-starved process misses ticks.
"""

from collections import deque
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.raft.raw_node import RawNode


class QuorumContact:
    """Tracks when this member sent the latest heartbeat that a quorum has acknowledged."""

    def __init__(self, node: RawNode, clock: Callable[[], float], election_ticks: int, tick_s: float) -> None:
        self._node = node
        self._clock = clock
        self._timeout_s = election_ticks * tick_s  # etcd rounds its election timeout down to whole ticks
        # Each mark is a (heartbeat round, time) pair: that round and all later rounds were sent after that
        # time. Ticks are at least half an interval apart, so marks that fall off the deque have already
        # expired.
        self._marks: deque[tuple[int, float]] = deque(maxlen=2 * election_ticks)
        self._recent_until = 0.0
        """One election timeout after the newest mark whose round is known to be confirmed."""

    def mark(self) -> None:
        """Record the current time for the next heartbeat round. A leader calls this before each tick."""
        self._marks.append((self._node.sent_round + 1, self._clock()))

    def is_recent(self) -> bool:
        """Return whether a quorum acknowledged a heartbeat sent within the last election timeout.

        This is always true if this member is the only voter.
        """
        now = self._clock()
        if now < self._recent_until or self._node.is_alone:
            return True
        marks = self._marks
        confirmed = self._node.confirmed_round
        while marks and marks[0][0] <= confirmed:
            self._recent_until = marks.popleft()[1] + self._timeout_s
        return now < self._recent_until
