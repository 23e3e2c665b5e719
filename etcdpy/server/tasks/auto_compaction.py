"""Automatic compaction: decides when to compact the key history, and to which revision.

Periodic mode keeps the history of the last retention period. It samples the current revision ten times per
check interval and compacts to the revision from one period ago. Revision mode keeps the last N revisions and
checks every five minutes. Only the leader starts a compaction, which it proposes like a client request.
"""

from collections import deque

from etcdpy.state.mvcc.errors import Compacted
lazy from etcdpy.config.logs.logger import Logger

HOUR_S = 3600.0
REVISION_CHECK_S = 300.0
SAMPLES_PER_CHECK = 10


class AutoCompactor:
    """Decides when to compact. The caller proposes the compaction.

    Args:
        mode: `periodic` or `revision`.
        retention: seconds to keep in periodic mode, revisions in revision mode; 0 disables automatic
            compaction.
    """

    def __init__(self, mode: str, retention: float, log: Logger) -> None:
        self._log = log
        self._retention = retention
        self._is_periodic = mode == "periodic"
        check_s = min(retention, HOUR_S) if self._is_periodic else REVISION_CHECK_S
        self._pause_s = check_s / SAMPLES_PER_CHECK if self._is_periodic else check_s
        self._next_at: float | None = None
        self._samples: deque[tuple[float, int]] = deque()
        self._compacted = 0
        self._is_running = False

    def due(self, now: float, revision: int) -> int | None:
        """Return the revision to compact to now, or None."""
        if not self._retention or self._is_running:
            return None
        if self._next_at is None:
            self._next_at = now + self._pause_s
            self._samples.append((now, revision))
            return None
        if now < self._next_at:
            return None
        self._next_at = now + self._pause_s
        target = (
            self._periodic_target(now, revision) if self._is_periodic else revision - int(self._retention)
        )
        if target is None or target <= self._compacted:
            return None
        self._is_running = True
        self._log.info("starting auto compaction", revision=target)
        return target

    def _periodic_target(self, now: float, revision: int) -> int | None:
        self._samples.append((now, revision))
        target = None
        while self._samples and now - self._samples[0][0] >= self._retention:
            target = self._samples.popleft()[1]
        return target

    def finished(self, revision: int, error: Exception | None) -> None:
        """Record that the proposed compaction has been applied or has failed."""
        self._is_running = False
        # `Compacted` means that a client or an earlier leader has already compacted this revision.
        if error is None or isinstance(error, Compacted):
            self._compacted = revision
            self._log.info("completed auto compaction", revision=revision)
        else:
            self._log.warn("failed auto compaction", revision=revision, error=error)
