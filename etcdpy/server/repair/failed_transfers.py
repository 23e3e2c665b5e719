"""Counts the failed transfers of a repair, so that the member pauses and tells the operator why."""

import errno
from typing import Final

from etcdpy.server.repair.obstacles import NOT_SENT, Obstacle, no_space, not_stored
from etcdpy.storage.backend import BackendFull

# After this many failures in a row the operator is told, and each further attempt follows a pause.
FAILURES_MAX: Final = 3
PAUSE_S_MAX: Final = 60.0
# Without space, the next attempt follows when this share of the database's size has been freed, or else after
# this time.
FREED_SHARE: Final = 0.1
FULL_PAUSE_S: Final = 600.0


class FailedTransfers:
    """The failures since the last successful transfer.

    Attributes:
        sources: the members whose transfer has failed. The latest is last.
        is_full: whether the latest database did not fit on the volume.
    """

    def __init__(self) -> None:
        self.sources: list[int] = []
        self.is_full = False
        self._failures = 0
        self._error = ""
        self._retry_at = 0.0
        self._wanted_bytes = 0

    @property
    def obstacle(self) -> Obstacle | None:
        """Why there is no repair yet, or None while it is too early to tell."""
        if self.is_full:
            return no_space(self._error)
        if self._failures < FAILURES_MAX:
            return None
        return not_stored(self._error) if self._error else NOT_SENT

    def add(self, source: int, now: float) -> None:
        """Record that a source has refused the request, or that its transfer has failed."""
        self.sources = [*(other for other in self.sources if other != source), source]
        self._failures += 1
        if self._failures >= FAILURES_MAX and not self.is_full:
            self._retry_at = now + min(2.0 ** min(self._failures - FAILURES_MAX, 10), PAUSE_S_MAX)

    def not_stored(self, error: Exception, now: float, available_bytes: int, size_bytes: int) -> None:
        """Record why this member could not store a database. The source reports that failure too."""
        self._error = error.strerror if isinstance(error, OSError) and error.strerror else str(error)
        self.is_full = isinstance(error, BackendFull) or (
            isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT)
        )
        if self.is_full:
            self._retry_at = now + FULL_PAUSE_S
            self._wanted_bytes = available_bytes + int(FREED_SHARE * size_bytes)

    def may_retry(self, now: float, available_bytes: int) -> bool:
        return now >= self._retry_at or (self.is_full and available_bytes > self._wanted_bytes)
