"""Decide when the open batch is flushed, and track the callers that wait for a flush."""

from typing import TYPE_CHECKING, Final

from etcdpy.foundation.memory import scale_to_memory
from etcdpy.storage.backend.buckets import Bucket
from etcdpy.storage.backend.committer import Done, Job, call_all

if TYPE_CHECKING:
    from etcdpy.storage.backend.batch import Batch
    from etcdpy.storage.backend.errors import BackendError

# A write to a random key in a large store dirties one or two pages, but larger batches dirty fewer pages per
# write. So after each batch, the committer pauses for this multiple of the batch's write time. The pause is
# capped, because a longer pause leaves more of the log to replay after a crash.
PAUSE_RATIO: Final = 4
PAUSE_S_MAX: Final = 0.25
# A batch of this many operations is flushed even during the pause.
OPERATIONS_MAX: Final = scale_to_memory(20_000, 100_000)

INTERVAL_S: Final = 0.1
# A flush rewrites dozens of pages however little has changed, so a member lets a small batch wait this long.
SMALL_BATCH_WAIT_S: Final = 2.0
# The limits of a small batch. They bound what a start after a crash has to apply again.
SMALL_BATCH_BYTES: Final = 1 << 20
SMALL_BATCH_ENTRIES: Final = 1000
# The buckets that writes of keys and leases change. Other changes are rare, and do not wait. Among them are
# the start and the end of a compaction, whose effect on the size is known only after a flush.
_ROUTINE_BUCKETS: Final = frozenset(
    (
        Bucket.KEY,
        Bucket.INDEX,
        Bucket.LINKS,
        Bucket.COUNTS,
        Bucket.LEASE,
        Bucket.ATTACHMENTS,
        Bucket.IDENTITY,
    )
)
_RARE_BUCKETS: Final[list[int]] = [bucket.value for bucket in Bucket if bucket not in _ROUTINE_BUCKETS]


class FlushSchedule:
    """Flushes after enough operations or time. A slow disk leads to longer pauses and larger batches.

    Args:
        small_wait_s: how long a small batch may wait after `is_due`.

    Attributes:
        flushed_index: the consistent index that is on disk.
    """

    def __init__(
        self, interval_s: float, small_wait_s: float, operations_max: int, flushed_index: int
    ) -> None:
        self.flushed_index = flushed_index
        self._interval_s = interval_s
        self._operations_max = operations_max
        self._small_wait_s = small_wait_s
        self._flushed_at = 0.0
        self._clean_at = 0.0  # when the open batch was last known to be empty
        self._pause_s = 0.0

    def is_due(self, now: float, operations: int, consistent_index: int) -> bool:
        """Whether a batch with these changes is due for a flush. If so, the interval restarts."""
        since = now - self._flushed_at
        if operations >= self._operations_max and since >= self._pause_s:
            self._flushed_at = now
            return True
        if since < max(self._interval_s, self._pause_s) and operations < OPERATIONS_MAX:
            return False
        self._flushed_at = now
        if operations > 0 or consistent_index != self.flushed_index:
            return True
        self._clean_at = now
        return False

    def may_wait(self, now: float, batch: Batch, consistent_index: int) -> bool:
        """Whether a due batch may wait for another interval, provided that its records are small."""
        if now - self._clean_at >= self._small_wait_s:
            return False
        if consistent_index - self.flushed_index >= SMALL_BATCH_ENTRIES:
            return False
        if batch.shelved or batch.operations >= min(self._operations_max, OPERATIONS_MAX):
            return False
        return not any([batch.values[bucket] for bucket in _RARE_BUCKETS])  # noqa: C419  # faster compiled

    def record_flush(self, now: float) -> None:
        """Start the waiting time of the next batch."""
        self._clean_at = now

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
