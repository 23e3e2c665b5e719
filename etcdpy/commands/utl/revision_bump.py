"""Chooses the revision at which a restored member begins.

A watcher resumes after the last revision that it has seen. If a restored cluster uses that revision again,
the watcher skips the writes up to it, without an error. So a restore begins above all revisions that clients
may have seen, and compacts the earlier ones, which makes watchers read the keys again.

A fixed amount is not enough, because two restores of one snapshot would use the same revisions, and the first
may have left no trace. So the default revision counts time, faster than a cluster writes.
"""

from __future__ import annotations

import time
from dataclasses import dataclass
from typing import Final

# Safety margin for revisions that clients saw but that no source has, such as the writes after a snapshot.
REVISION_MARGIN: Final = 1_000_000_000
# The clock revision grows by 100,000 a second from 2025. It has 14 digits until 2056, which is as many as
# Lua's clients print exactly.
_CLOCK_START_NS: Final = 1_735_689_600 * 10**9
_NS_PER_REVISION: Final = 10_000


@dataclass(frozen=True, slots=True)
class Bump:
    """Raises the latest revision to `target`, or by `amount` if it has reached that. The default keeps it."""

    amount: int = 0
    target: int = 0

    @classmethod
    def by_clock(cls) -> Bump:
        """Return the bump that also gets above the revisions of earlier restores."""
        return cls(REVISION_MARGIN, clock_revision())

    def apply_to(self, revision: int) -> int:
        return self.target if revision < self.target else revision + self.amount


NO_BUMP: Final = Bump()


def revision_above(highest: int) -> int:
    """Return the default revision of `recover`, `salvage` and `backup restore`, from their sources' highest.

    Unlike `Bump.by_clock`, it never jumps by less than the margin. A later `recover` needs that to tell this
    jump from writes.
    """
    return max(highest + REVISION_MARGIN, clock_revision())


def suggest_bump(highest: int) -> str:
    """Return the advice for sources that lack the revisions of an earlier recovery, which may be ahead."""
    amount = revision_above(highest) + REVISION_MARGIN - highest
    return f"a --bump-revision that gets above every revision that clients have seen, such as {amount}"


def clock_revision() -> int:
    """Return a revision that no cluster has reached which began at an earlier result of this function."""
    return max(time.time_ns() - _CLOCK_START_NS, 0) // _NS_PER_REVISION
