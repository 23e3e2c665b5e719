"""Stalls: periods in which the leader could not process renewals, and the extension that leases get.

Each lease stores the total stall time at its last renewal, so recording a stall does not touch any lease.
"""

from typing import Final

# A check that is late by more than this counts as a stall rather than as normal load.
STALL_MIN_S: Final = 0.05
# Time reserved for detecting an expiry and applying the revocation, so that a lease never lasts longer than
# twice its TTL.
REVOCATION_S: Final = 2.0
_LONGEST_MAX: Final = 16


class Stalls:
    """The stalls since this member's lessor became primary."""

    def __init__(self) -> None:
        self._total_s = 0.0
        self._current_s = 0.0  # the length of the current stall, up to the last check
        self._due_at = float("inf")
        # The stalls that were longer than every later stall, oldest first. Each item is (total stall time
        # when the stall ended, length of the stall).
        self._longest: list[tuple[float, float]] = []

    def check(self, now: float, next_at: float, blocked_s: float = 0.0, *, continues: bool = False) -> None:
        """Record a stall if this check is late. The next check is due at `next_at`.

        Args:
            blocked_s: how long renewals were blocked since the last check while the process kept running.
            continues: whether the stall has the same cause as one that the last check has recorded.
        """
        stall_s = max(self._overdue_s(now), blocked_s)
        self._due_at = next_at
        self._current_s = self._current_s + stall_s if continues else stall_s
        if not stall_s:
            return
        self._total_s += stall_s
        stall_s = self._current_s
        longest = self._longest
        while longest and (longest[-1][1] <= stall_s or len(longest) >= _LONGEST_MAX):
            stall_s = max(stall_s, longest.pop()[1])
        longest.append((self._total_s, stall_s))

    def mark(self, now: float) -> float:
        """Return the total stall time so far, including an ongoing stall that is not yet recorded."""
        return self._total_s + self._overdue_s(now)

    def extension_s(self, mark: float, ttl: int) -> float:
        """Return how much a lease's deadline is extended for the stalls since `mark`.

        The extension is capped, so that under constant overload a lease ends within twice its TTL. The
        longest stall always counts in full, because no client could have renewed during it.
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
