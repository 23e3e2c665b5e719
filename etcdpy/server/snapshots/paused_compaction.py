"""Decides for how long snapshots may keep a compaction waiting.

While it waits, the history grows. That is the only way in which a snapshot uses room, so nothing is aborted
while no compaction is due, however full the database or the volume is.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from etcdpy.server.member import Member
    from etcdpy.server.snapshots.stream import OpenSnapshot

# A snapshot that has not been read for this long is aborted for a compaction, or for a new snapshot.
IDLE_S_MAX = 30.0
# The same for a follower's when room is running out. Raft sends another one.
FOLLOWER_IDLE_S_MAX = 3.0
# Snapshots that follow each other would never let a compaction run. After it has waited this long, it gets as
# much time before the next one.
TURN_S = 10.0
# After it has waited this long, a client's snapshot also waits for the open ones, which could always overlap.
OVERLAP_S_MAX = 60.0
# Free shares of the quota. Below the first, room is short. Below the second, it is running out.
SHORT_SHARE, LAST_SHARE = 0.2, 0.05


class PausedCompaction:
    """The compactions that were due at one moment, and the room that was left then."""

    def __init__(self, member: Member) -> None:
        self._state = state = member.state
        self._volumes = member.background.space.volumes
        self._revision = state.store.compactor.revision
        self._since = self._paused_at = member.clock()
        self._quota_room_before = self._quota_room()
        self._writable_before = self._volumes.writable_bytes

    def is_over(self, now: float) -> bool:
        """Return whether it has finished or had its turn. Call it regularly, because it notes the pauses."""
        compactor = self._state.store.compactor
        if compactor.pauses:
            self._paused_at = now
        return compactor.finished_revision >= self._revision or now - self._paused_at > TURN_S

    def goes_first(self, *, is_for_followers: bool) -> bool:
        """Return whether a new snapshot should wait. That of a follower never waits for other snapshots."""
        is_paused = self._state.store.compactor.pauses > 0
        if is_paused and is_for_followers:
            return False
        waited_s = self._paused_at - self._since
        return waited_s > (OVERLAP_S_MAX if is_paused else TURN_S) or self._quota_room() < SHORT_SHARE

    def reason_to_abort(self, snapshot: OpenSnapshot, now: float) -> str | None:
        """Return why a snapshot has to end now. That of a follower never has to while it is being read."""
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
        """Return the share of the quota that writes can still use."""
        limit = self._state.quota.limit_bytes
        return 1.0 if limit < 0 else 1 - self._state.backend.live_bytes / limit

    def _is_volume_filling(self) -> bool:
        """Return whether half of the writes that the volume had room for, before an alarm, have been made."""
        writable = self._volumes.writable_bytes
        if writable is None:
            return False
        if self._writable_before is None:
            self._writable_before = writable
        return writable <= self._writable_before / 2
