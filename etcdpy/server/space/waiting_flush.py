"""Looks after a flush that has found the volume full: tries it again, or ends the member.

Until the flush succeeds, the member keeps all applied changes in memory. The alarm limits them, because it
stops new data. A member that the quorum does not need raises no alarm, so it has to end.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from etcdpy.backend.volume import SPARE_BYTES

if TYPE_CHECKING:
    from etcdpy.server.member import Member

# A flush is tried again when more space is free, and otherwise after this time: it may fit into freed pages.
RETRY_S = 30.0
# So long does it take to learn whether the same entry has filled the volumes of the other members.
UNNEEDED_S_MAX = 5.0


class WaitingFlush:
    """The waiting flush of one member, if it has one."""

    def __init__(self, member: Member) -> None:
        self._member = member
        self._tried_at: float | None = None
        self._tried_with_bytes = 0
        self._needed_at = 0.0

    def tick(self, now: float, available_bytes: int, *, is_needed: bool) -> None:
        """Continue with the free space of the volume, and with whether the quorum needs this member."""
        backend, log = self._member.state.backend, self._member.log
        if backend.lack_of_room is None:
            if self._tried_at is not None:
                self._tried_at = None
                log.info("the database is written again")
            return
        if self._tried_at is None:
            self._tried_at = self._needed_at = now
            self._tried_with_bytes = available_bytes
            log.warn("cannot write the database; reads continue", error=backend.lack_of_room)
        if is_needed:
            self._needed_at = now
        if now - self._needed_at > UNNEEDED_S_MAX:
            backend.stop_waiting()
        elif available_bytes >= self._tried_with_bytes + SPARE_BYTES or now - self._tried_at >= RETRY_S:
            self._tried_at, self._tried_with_bytes = now, available_bytes
            backend.retry_flush()
