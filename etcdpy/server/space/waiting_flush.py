"""Handles a flush that failed on a full volume: retries it, or makes the member exit.

Until the flush succeeds, the member keeps all applied changes in memory. The NOSPACE alarm limits that memory
use by blocking new writes. A member that is not needed for the quorum raises no alarm, so it has to exit.
"""

from etcdpy.storage.backend.volume import SPARE_BYTES
lazy from etcdpy.config.logs.logger import Logger
lazy from etcdpy.storage.backend import Backend

# A flush is retried whenever more disk space becomes free. It is also retried at this interval, because it
# may fit into pages freed inside the database file.
RETRY_S = 30.0
# Grace period before a member that is not needed for the quorum exits. It takes this long to detect whether
# the same entry has also filled the peers' volumes.
UNNEEDED_S_MAX = 5.0


class WaitingFlush:
    """Tracks and retries a flush that is waiting for disk space."""

    def __init__(self, log: Logger) -> None:
        self._log = log
        self._tried_at: float | None = None
        self._tried_with_bytes = 0
        self._needed_at = 0.0

    def tick(self, backend: Backend, now: float, available_bytes: int, *, is_needed: bool) -> None:
        """Retry or abandon the flush, based on the free space and whether the quorum needs this member."""
        if backend.lack_of_room is None:
            if self._tried_at is not None:
                self._tried_at = None
                self._log.info("database writes have resumed")
            return
        if self._tried_at is None:
            self._tried_at = now
            self._needed_at = now
            self._tried_with_bytes = available_bytes
            self._log.warn("cannot write the database; reads continue", error=backend.lack_of_room)
        if is_needed:
            self._needed_at = now
        if now - self._needed_at > UNNEEDED_S_MAX:
            backend.stop_waiting()
        elif available_bytes >= self._tried_with_bytes + SPARE_BYTES or now - self._tried_at >= RETRY_S:
            self._tried_at = now
            self._tried_with_bytes = available_bytes
            backend.retry_flush()
