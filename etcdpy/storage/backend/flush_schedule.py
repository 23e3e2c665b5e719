"""Decide when the open batch is flushed, and track the callers that wait for a flush."""

from typing import Final

from etcdpy.storage.backend.committer import Done, Job, call_all
from etcdpy.storage.backend.errors import BackendError

# A write to a random key in a large store dirties one or two pages, but larger batches dirty fewer pages per
# write. So after each batch, the committer pauses for this multiple of the batch's write time. The pause is
# capped, because a longer pause leaves more of the log to replay after a crash.
PAUSE_RATIO: Final = 4
PAUSE_S_MAX: Final = 0.25
# A batch of this many operations is flushed even during the pause.
OPERATIONS_MAX: Final = 100_000


class FlushSchedule:
    """Flushes after enough operations or time. A slow disk leads to longer pauses and larger batches.

    Attributes:
        flushed_index: the consistent index that is on disk.
    """

    def __init__(self, interval_s: float, operations_max: int, flushed_index: int) -> None:
        self.flushed_index = flushed_index
        self._interval_s = interval_s
        self._operations_max = operations_max
        self._flushed_at = 0.0
        self._pause_s = 0.0

    def is_due(self, now: float, operations: int, consistent_index: int) -> bool:
        """Whether a batch with these changes must be flushed now. If so, the interval restarts."""
        since = now - self._flushed_at
        if operations >= self._operations_max and since >= self._pause_s:
            self._flushed_at = now
            return True
        if since < max(self._interval_s, self._pause_s) and operations < OPERATIONS_MAX:
            return False
        self._flushed_at = now
        return operations > 0 or consistent_index != self.flushed_index

    def record_write(self, duration_s: float) -> None:
        """Set the pause after a batch whose write took `duration_s`."""
        self._pause_s = min(PAUSE_RATIO * duration_s, PAUSE_S_MAX)


class FlushQueue:
    """The flush in progress, and the callbacks waiting for it or for the next flush. Each runs once."""

    def __init__(self) -> None:
        self.is_active = False
        self.job: Job | None = None
        self.waiting: list[Done] = []  # callbacks of the next flush
        self.postponed: Done | None = None  # callback of the flush that waits for `retry_flush`
        self._impatient: list[Done] = []  # callbacks passed to `flush_unless_full`

    def take_waiting(self) -> Done:
        waiting, self.waiting = self.waiting, []
        return lambda error: call_all(waiting, error)

    def add_impatient(self, done: Done) -> Done:
        """Return a flush callback that calls `done`, unless `postpone` has called it already."""

        def flushed(error: BackendError | None) -> None:
            if done in self._impatient:
                self._impatient.remove(done)
                done(error)

        self._impatient.append(done)
        return flushed

    def postpone(self, done: Done, lack_of_room: BackendError) -> None:
        self.postponed = done
        impatient, self._impatient = self._impatient, []
        call_all(impatient, lack_of_room)
