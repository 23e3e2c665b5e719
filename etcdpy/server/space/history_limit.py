"""Limits the growth of history, so that the volume keeps enough free space for a defragmentation.

A compaction does not shrink the file, and may free only a few whole pages. Only a defragmentation returns
space to the volume, and it needs free space for a copy of the database. History is therefore not allowed to
grow into the last third of the volume. The limit does not apply to current values, because a compaction could
not free them.
"""

from collections.abc import Callable

from etcdpy.server.space.quota_compaction import HistorySearch
lazy from etcdpy.server.interfaces.scheduler import Job, Scheduler
lazy from etcdpy.state.mvcc import Store

# Fraction of the volume kept free. It leaves room for the reserve, file system overhead, and a database copy
# that takes a quarter of the volume.
COPY_SHARE = 1 / 3
# The limit applies if at least this fraction of the data is history.
HISTORY_SHARE_MIN = 1 / 3
# Start measuring the history once the database reaches this fraction of the limit.
MEASURE_SHARE = 0.5
# The limit does not apply to a volume smaller than this many WAL segments, because it has no space to spare.
VOLUME_SEGMENTS_MIN = 3


def database_bytes_max(volume_bytes: int, log_bytes: int) -> int:
    """Return the maximum database size including history, on a volume that also holds `log_bytes` of WAL."""
    return int((1 - COPY_SHARE) * volume_bytes) - log_bytes


class HistoryLimit:
    """Measures the history size, in scheduler steps, once the database is large relative to its volume.

    Attributes:
        is_known: False until the history has been counted after a start or a compaction.
    """

    def __init__(self, scheduler: Scheduler, current_store: Callable[[], Store]) -> None:
        self._scheduler = scheduler
        self._current_store = current_store
        self._search: HistorySearch | None = None
        self._job: Job | None = None
        self._is_running = False
        self._is_counted = False
        self.is_known = True

    def room_bytes(self, volume_bytes: int, log_bytes: int) -> int | None:
        """Return how many more bytes the database may grow by, or None if the limit does not apply."""
        backend = self._current_store().backend
        limit = database_bytes_max(volume_bytes, log_bytes)
        if volume_bytes < VOLUME_SEGMENTS_MIN * log_bytes or backend.size_bytes < MEASURE_SHARE * limit:
            self.is_known = True
            return None
        history = self._measure(volume_bytes)
        live = backend.live_bytes
        self.is_known = self._is_counted
        if history < HISTORY_SHARE_MIN * live or live - history > COPY_SHARE * volume_bytes:
            return None
        return limit - backend.size_in_use_bytes

    def _measure(self, volume_bytes: int) -> int:
        """Return the bytes of history counted so far, and schedule the counting of newer revisions."""
        store = self._current_store()
        search = self._search
        if search is None or not search.is_for(store):
            search = HistorySearch(store, volume_bytes)
            self._search = search
            self._is_counted = False
        elif not self._is_running and search.last_revision < store.revision:
            search.extend()
        else:
            return search.freed_bytes
        if self._job is None:
            self._job = self._scheduler.job("history_size", self._step, lambda: int(self._is_running))
        self._is_running = True
        self._job.wake()
        return search.freed_bytes

    def _step(self) -> bool:
        search = self._search
        assert search is not None, "no search has begun"
        self._is_running = search.is_for(self._current_store()) and search.step(self._scheduler.rows_max)
        self._is_counted = self._is_counted or not self._is_running
        return self._is_running
