"""Notices that the process was paused or blocked, so that the requests in its sockets may be old."""

from math import inf
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.server.interfaces.proposals import Proposer

# A follower's ticks can be two intervals apart. A gap that is longer by this much is a pause.
PAUSE_S_MIN: Final = 0.3
# After a pause, proposals wait at most this long until their connections have been read.
CATCH_UP_S_MAX: Final = 1.0


class Pauses:
    """Measures the gaps between a member's ticks.

    Attributes:
        calm_from, calm_until: between these times, no pause is so recent that `awaits_input` has to be asked.
    """

    def __init__(self, clock: Callable[[], float], tick_s: float, election_s: float) -> None:
        self._clock = clock
        self._gap_s_max = 2 * tick_s + PAUSE_S_MIN
        self._tick_s = tick_s
        self._election_s = election_s
        self._ticked_at = clock()
        self._gap_s = 0.0
        self.calm_from = -inf
        self.calm_until = self._ticked_at + self._gap_s_max
        self._long_pause_ended_at = -inf

    def tick(self, now: float) -> None:
        self._gap_s = now - self._ticked_at
        self._ticked_at = now
        self.calm_until = now + self._gap_s_max
        if self._gap_s > self._gap_s_max:
            self.calm_from = now + CATCH_UP_S_MAX
        if self._gap_s > self._gap_s_max + self._election_s:
            self._long_pause_ended_at = now

    def recent_s(self) -> float:
        """Return the length of a pause whose input may still be unread, or 0.

        The event loop reads that input from the end of the pause until the second tick after it.
        """
        gap_s = max(self._gap_s, self._clock() - self._ticked_at)
        return gap_s if gap_s > self._gap_s_max else 0.0

    def awaits_input(self, clients: list[tuple[float, Proposer]]) -> bool:
        """Return whether proposals should wait, because a cancellation may be far behind its request.

        They wait for a tick, and then while their connections have a backlog. The oldest one limits both
        waits, so a member whose ticks are always late still proposes.
        """
        if not clients:
            return False
        waited_s = self._clock() - clients[0][0]
        if waited_s < self._tick_s and self.recent_s():
            return True
        return waited_s < CATCH_UP_S_MAX and any(proposer.has_unread_input for _, proposer in clients)

    def has_just_missed_election(self) -> bool:
        """Return whether a pause in which another leader may have been elected has just ended."""
        return (
            self.recent_s() > self._gap_s_max + self._election_s
            or self._clock() < self._long_pause_ended_at + self._election_s
        )
