"""Arbitrates between snapshots and a pending compaction.

A snapshot reads records from the live database, so compactions pause while it is being sent. Meanwhile no
history is removed and the database grows. To limit the growth, a new snapshot may have to wait for the
compaction, and an open snapshot is aborted if it is idle or if space runs out.

A snapshot uses no other disk space. While no compaction is pending, a full database or volume therefore
aborts none.
"""

from collections.abc import Callable

lazy from etcdpy.server.member.state import State
lazy from etcdpy.server.snapshots.stream import OpenSnapshot

# A snapshot that has not been read for this long may be aborted to let a compaction or a new snapshot start.
IDLE_S_MAX = 30.0
# Idle timeout for a follower's snapshot when space is running out. Raft sends another snapshot later.
FOLLOWER_IDLE_S_MAX = 3.0
# Back-to-back snapshots would starve a compaction. Once the compaction has waited this long, the next
# snapshot is held back until the compaction finishes or has itself run for this long.
TURN_S = 10.0
# Overlapping snapshots would also starve a compaction. Once the compaction has waited this long, no new
# client snapshot starts while other snapshots are open.
OVERLAP_S_MAX = 60.0
# Space is low if less than `SHORT_SHARE` of the quota is free, and almost exhausted below `LAST_SHARE`.
SHORT_SHARE = 0.2
LAST_SHARE = 0.05


class PausedCompaction:
    """Tracks a compaction delayed by snapshots: when the delay began and how much space was free then."""

    def __init__(self, state: State, writable_bytes: Callable[[], int | None], now: float) -> None:
        self._state = state
        self._writable_bytes = writable_bytes
        self._revision = state.store.compactor.revision
        self._since = now
        self._paused_at = now
        self._quota_room_before = self._quota_room()
        self._writable_before = self._writable_bytes()

    def is_over(self, now: float) -> bool:
        """Return whether the compaction has finished, or has run for `TURN_S` without a pause.

        Call this regularly, because it also records the last time that the compaction was paused.
        """
        compactor = self._state.store.compactor
        if compactor.pauses:
            self._paused_at = now
        return compactor.finished_revision >= self._revision or now - self._paused_at > TURN_S

    def goes_first(self, *, is_for_followers: bool) -> bool:
        """Return whether a new snapshot has to wait for the compaction.

        A follower's snapshot never waits for a paused compaction, because the pause may last indefinitely.
        """
        is_paused = self._state.store.compactor.pauses > 0
        if is_paused and is_for_followers:
            return False
        waited_s = self._paused_at - self._since
        return waited_s > (OVERLAP_S_MAX if is_paused else TURN_S) or self._quota_room() < SHORT_SHARE

    def reason_to_abort(self, snapshot: OpenSnapshot, now: float) -> str | None:
        """Return why an open snapshot must be aborted, or None.

        A follower's snapshot is aborted only if it is idle.
        """
        idle_s = now - snapshot.read_at
        if idle_s >= IDLE_S_MAX:
            return f"it was not read for {IDLE_S_MAX:g} s, and a compaction is waiting for it"
        if snapshot.is_for_followers and idle_s < FOLLOWER_IDLE_S_MAX:
            return None
        if self._quota_room() < max(LAST_SHARE, min(SHORT_SHARE, self._quota_room_before / 2)):
            return "the database is close to its quota, and a compaction is waiting for it"
        if self._is_volume_filling():
            return "the data volume is filling up, and a compaction is waiting for it"
        return None

    def _quota_room(self) -> float:
        """Return the fraction of the quota that is still free."""
        limit = self._state.quota.limit_bytes
        return 1.0 if limit < 0 else 1 - self._state.backend.live_bytes / limit

    def _is_volume_filling(self) -> bool:
        """Return whether writes have used half of the disk space that was free when the pause began."""
        writable = self._writable_bytes()
        if writable is None:
            return False
        if self._writable_before is None:
            self._writable_before = writable
        return writable <= self._writable_before / 2
