"""Chooses the revision at which a restored member begins.

A watcher resumes after the last revision that it has seen. If a restored cluster uses that revision again,
the watcher skips the writes up to it, without an error. So a restore jumps above the revisions that clients
may have seen, and compacts the earlier ones, which makes watchers read the keys again.

Programs such as PowerDNS keep revisions in 32 bits, so the jump must be small. But with a fixed amount, two
restores of one snapshot would use the same revisions. So the jump grows with the clock, in a cycle of 28
hours. If it still lands below an earlier cluster, `api.rpc.services.watch_starts` ends that one's watches.
"""

import time
from typing import Final

# The smallest jump. It covers the revisions that clients saw but that no source has, such as the writes after
# a snapshot. A later `recover` also needs it to tell a jump from writes.
REVISION_MARGIN: Final = 100_000_000
# All jumps are below this. Ten of them fit 31 bits.
BUMP_MAX: Final = 2 * REVISION_MARGIN
# The advice for sources that lack the revisions of an earlier recovery.
SUGGESTED_BUMP: Final = (
    "a --bump-revision that gets above every revision that clients have seen, such as "
    f"{BUMP_MAX + REVISION_MARGIN} after one recovery"
)


def default_bump() -> int:
    """Return what a restore adds to the highest revision of its sources."""
    return REVISION_MARGIN + _clock_ms() % (BUMP_MAX - REVISION_MARGIN)


def _clock_ms() -> int:
    return time.time_ns() // 1_000_000
