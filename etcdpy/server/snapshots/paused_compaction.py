"""Decides for how long snapshots may keep a compaction waiting.

While it waits, the history grows. That is the only way in which a snapshot uses room, so nothing is aborted
while no compaction is due, however full the database or the volume is.
"""

from __future__ import annotations

import shutil
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from etcdpy.server.snapshots.stream import OpenSnapshot
    from etcdpy.server.state import State

# A snapshot that has not been read for this long is aborted for a compaction, or for a new snapshot.
IDLE_S_MAX = 30.0
# The same for a follower's when room is running out. Raft sends another one.
FOLLOWER_IDLE_S_MAX = 3.0
# After a compaction has waited this long, it runs before further snapshots, which could otherwise overlap
# without end.
OVERDUE_S = 10.0
# Free shares of the quota. Below the first, room is short. Below the second, it is running out.
SHORT_SHARE, LAST_SHARE = 0.2, 0.05


class PausedCompaction:
    """The compactions that were due at one moment, and the room that was left then."""

    def __init__(self, state: State, now: float) -> None:
        self._state = state
        self._revision = state.store.compactor.revision
        self._since = now
        self._quota_room_before = self._quota_room()
        self._volume_room_before = self._volume_room()

    @property
    def is_finished(self) -> bool:
        return self._state.store.compactor.finished_revision >= self._revision

    def is_urgent(self, now: float) -> bool:
        """Return whether new snapshots should wait for it."""
        return now - self._since > OVERDUE_S or self._quota_room() < SHORT_SHARE

    def reason_to_abort(self, snapshot: OpenSnapshot, now: float) -> str | None:
        """Return why a snapshot has to end now. That of a follower never has to while it is being read."""
        idle_s = now - snapshot.read_at
        if idle_s >= IDLE_S_MAX:
            return f"it was not read for {IDLE_S_MAX:g} s, and a compaction is waiting for it"
        if snapshot.is_for_followers and idle_s < FOLLOWER_IDLE_S_MAX:
            return None
        if self._quota_room() < max(LAST_SHARE, min(SHORT_SHARE, self._quota_room_before / 2)):
            return "the database is close to its quota, and a compaction is waiting for it"
        if self._volume_room() < self._volume_room_before / 2:
            return "the data volume is filling up, and a compaction is waiting for it"
        return None

    def _quota_room(self) -> float:
        """Return the share of the quota that writes can still use."""
        limit = self._state.quota.limit_bytes
        return 1.0 if limit < 0 else 1 - self._state.backend.live_bytes / limit

    def _volume_room(self) -> int:
        """Return the bytes that writes can still use on the volume, with the free pages of the file."""
        backend = self._state.backend
        return shutil.disk_usage(backend.path.parent).free + backend.size_bytes - backend.size_in_use_bytes
