"""The times in which the leader could not take renewals, and how much of them a lease gets back.

A lease remembers the sum of all stalls at its last renewal, so a stall changes no lease.
"""

from __future__ import annotations

from typing import Final

# A check that is later than this was delayed by a stall, not by the usual work.
STALL_MIN_S: Final = 0.05
# Of twice the TTL, this is left for noticing the end of a lease and applying its revocation.
REVOCATION_S: Final = 2.0
_LONGEST_MAX: Final = 16


class Stalls:
    """The stalls since a promotion."""

    def __init__(self) -> None:
        self._total_s = 0.0
        self._due_at = float("inf")
        # The stalls that are longer than all later ones, the oldest first: total at its end, and length.
        self._longest: list[tuple[float, float]] = []

    def check(self, now: float, next_at: float, blocked_s: float = 0.0) -> None:
        """Record a stall if this check is late, and expect the next one at `next_at`.

        Args:
            blocked_s: how long renewals have waited since the last check, although the process was running.
        """
        stall_s = max(self._overdue_s(now), blocked_s)
        self._due_at = next_at
        if not stall_s:
            return
        self._total_s += stall_s
        longest = self._longest
        while longest and (longest[-1][1] <= stall_s or len(longest) >= _LONGEST_MAX):
            stall_s = max(stall_s, longest.pop()[1])
        longest.append((self._total_s, stall_s))

    def mark(self, now: float) -> float:
        """Return the sum of all stalls until now, including one that the next check will record."""
        return self._total_s + self._overdue_s(now)

    def extension_s(self, mark: float, ttl: int) -> float:
        """Return the time that a lease gets for the stalls after `mark`.

        It is limited, so that under constant overload a lease ends within twice its TTL. The longest stall
        always counts in full, because no client could do anything about it.
        """
        if self._total_s <= mark:
            return 0.0
        limit_s = max(ttl / 2, ttl - REVOCATION_S)
        for total_s, stall_s in self._longest:
            if total_s > mark:
                limit_s = max(limit_s, stall_s)
                break
        return min(self._total_s - mark, limit_s)

    def _overdue_s(self, now: float) -> float:
        overdue_s = now - self._due_at
        return overdue_s if overdue_s > STALL_MIN_S else 0.0
