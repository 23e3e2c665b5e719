"""Measures how far a read replica is behind its cluster, in seconds.

A replica cannot tell that from its log: the commit index reaches it through the same slow or broken link as
the entries. So it makes a linearizable read once a second. When that ends, the replica has every write that
was acknowledged before the read began. This works with any leader, and compares no clocks.
"""

import math
from collections.abc import Callable
from functools import partial

lazy from etcdpy.server.member.member import Member

# A client's read that arrives during such a read waits for its round trip, so they must stay rare.
INTERVAL_S = 1.0


class ReplicaLag:
    """The lag of one replica. `clock` must also advance while the machine is suspended."""

    def __init__(self, member: Member, clock: Callable[[], float]) -> None:
        self._member = member
        self._clock = clock
        self._current_at = -math.inf
        self._due_at = -math.inf

    @property
    def seconds(self) -> float:
        """The replica has all writes that are older than this. It is infinite until the first read ends."""
        return self._clock() - self._current_at

    def tick(self) -> None:
        """Begin a read if one is due."""
        now = self._clock()
        if now >= self._due_at and self._member.leader_id:
            self._due_at = math.inf
            self._member.confirm_read(partial(self._read_ended, now))

    def _read_ended(self, began_at: float, error: Exception | None) -> None:
        self._due_at = began_at + INTERVAL_S
        if error is None:
            self._current_at = began_at
