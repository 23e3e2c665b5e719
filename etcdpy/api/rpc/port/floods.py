"""Reads flooding connections more slowly, in proportion to the CPU time that their frames cost.

Ordinary clients also send bursts of resets, for example when thousands of their requests time out. A flood
therefore never closes a connection. The engine stops parsing after a few wasted frames (`Engine.is_flooded`),
and each further batch is a step of the scheduler. All flooding connections share one time slice, so other
clients wait no longer for many of them than for one.
"""

from math import inf
from typing import Final

CPU_SHARE: Final = 0.25
"""The share of the event loop's time that the wasted frames of one connection may take."""
# The CPU time that a connection may use at once, before it has to wait.
BURST_S: Final = 0.25
# The most CPU time that a connection can earn during our own pauses.
PAUSE_CREDIT_S_MAX: Final = 10.0
# The time for which a connection was not read stops its timeouts, but only for this long, and afterwards for
# this share of the time. Otherwise a steady flood could hold memory for ever.
EXCUSED_S_MAX: Final = 30.0
EXCUSED_SHARE: Final = 0.1


class FloodBudget:
    """The CPU time that one connection may spend on wasted frames: a token bucket that allows debt."""

    __slots__ = ("_charged_at", "_excusable_s", "_excused_at", "_left_s", "_pause_credit_s")

    def __init__(self) -> None:
        self._left_s = BURST_S
        self._charged_at = -inf
        self._pause_credit_s = 0.0
        self._excusable_s = EXCUSED_S_MAX
        self._excused_at = -inf

    def excuse_delay(self, seconds: float, now: float) -> float:
        """Return how much of a time in which the connection was not read counts towards no timeout."""
        left_s = min(self._excusable_s + (now - self._excused_at) * EXCUSED_SHARE, EXCUSED_S_MAX)
        excused_s = min(seconds, left_s)
        self._excusable_s = left_s - excused_s
        self._excused_at = now
        return excused_s

    def excuse_pause(self, seconds: float) -> None:
        """Add the share of a time in which the server did not run, since its resets arrive at once."""
        self._pause_credit_s = min(self._pause_credit_s + seconds * CPU_SHARE, PAUSE_CREDIT_S_MAX)

    def charge(self, cpu_s: float, now: float) -> float:
        """Subtract CPU time, and return how many seconds the connection has to wait."""
        excused_s = min(cpu_s, self._pause_credit_s)
        self._pause_credit_s -= excused_s
        earned_s = (now - self._charged_at) * CPU_SHARE
        self._left_s = min(self._left_s + earned_s, BURST_S) - (cpu_s - excused_s)
        self._charged_at = now
        return max(0.0, -self._left_s / CPU_SHARE)
