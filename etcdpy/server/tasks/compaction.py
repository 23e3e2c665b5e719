"""Runs store compactions as a scheduler job, and proposes automatic compactions."""

from collections.abc import Callable
from functools import partial

from etcdpy.foundation.advice import RECOVER_LAST_COPY, SEE_RECOVERY, fit_to_place
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.interfaces.errors import DataLoss
from etcdpy.server.tasks.auto_compaction import AutoCompactor
from etcdpy.server.tasks.compaction_holds import CompactionHolds
from etcdpy.storage.backend.fetching import Queue
lazy from etcdpy.server.interfaces.platform import Timer
lazy from etcdpy.server.interfaces.proposals import Result
lazy from etcdpy.server.member.member import Member
lazy from etcdpy.server.space.volumes import VolumeMonitor
lazy from etcdpy.state.mvcc.compaction import Compactor
lazy from etcdpy.storage.backend import BackendError

# If there are more unflushed operations than this, a compaction waits for a flush before its next step.
COMPACTION_OPERATIONS_MAX = 10_000
# The pause after a step is as long as the step. Above this rate of writes it is longer by the factor, so that
# it takes less than a tenth of the time, unless the data fills this fraction of the quota.
BUSY_WRITES_PER_S = 1000
BUSY_PAUSE_FACTOR = 15
BUSY_QUOTA_SHARE_MAX = 0.6
# Nothing ends a pause early, so one slow step must not cause a long one.
BUSY_PAUSE_S_MAX = 1.0
# Writes are applied in batches, so their rate is measured over at least this time.
RATE_S_MIN = 0.1
STUCK_TEXT = (
    "the revision is compacted, but its records cannot be removed, because the database is damaged. If no "
    f"healthy member can repair it, {RECOVER_LAST_COPY}. {SEE_RECOVERY}"
)


class Compactions:
    """Removes the records of compacted revisions, up to `--compaction-batch-limit` per step.

    Args:
        rescan: called after a compaction that may have removed damaged records.
    """

    def __init__(
        self, member: Member, volumes: VolumeMonitor, timer: Timer, rescan: Callable[[], None]
    ) -> None:
        self._rescan = rescan
        self._has_met_damage = False
        self._member = member
        self._volumes = volumes
        self._timer = timer
        config = member.config
        self._automatic = AutoCompactor(config.auto_compaction_mode, config.compaction_retention, member.log)
        self._started_at: float | None = None
        self._started_revision = 0  # of the compaction at `_started_at`
        self._measured_at = 0.0
        self._measured_index = 0
        self._writes_per_s = 0.0
        self._holds = CompactionHolds(member)
        self._is_sleeping = False
        self._fetch_s = 0.0  # the duration of the fetch for the next step
        self._callbacks: list[Callable[[Exception | None], None]] = []
        self._stuck: Compactor | None = None  # a repair replaces the compactor, which ends this state
        self._job = member.scheduler.job("compaction", self._step, self._backlog)
        self.resume()

    def resume(self) -> None:
        """Start or continue removing records if a compaction is pending."""
        is_pending = self._member.state.store.compactor.is_pending
        if is_pending:
            self._holds.note_scheduled()
        if (is_pending or self._callbacks) and not self._is_sleeping:
            self._job.wake()

    def when_finished(self, done: Callable[[Exception | None], None]) -> None:
        """Call `done` when all scheduled compactions have finished, or with an error if they never will."""
        if self._member.state.store.compactor.is_pending:
            self._callbacks.append(partial(self._flush_removals, done))
        else:
            self._flush_removals(done, None)

    def _flush_removals(self, done: Callable[[Exception | None], None], error: Exception | None) -> None:
        """Flush before calling `done`, because `dbSizeInUse` counts removals only after their flush.

        Tools such as etcd-defrag read that size right after a physical compaction. A flush that fails or
        lacks space does not undo the compaction, so its error is not passed on.
        """
        if error is None:
            self._member.state.backend.flush_unless_full(lambda _: done(None))
        else:
            done(error)

    def tick(self, now: float) -> None:
        """Resume a delayed compaction. On the leader, propose an automatic compaction if one is due."""
        self._holds.tick(now)
        self.resume()
        member = self._member
        revision = self._automatic.due(now, member.state.store.revision) if member.is_leader else None
        if revision is None:
            return

        def compacted(result: Result) -> None:
            self._automatic.finished(revision, result.error)

        member.propose_as_leader("compaction", pb.CompactionRequest(revision=revision), compacted)

    def _backlog(self) -> int:
        """Return the number of compacted revisions whose records may not have been removed yet."""
        compactor = self._member.state.store.compactor
        return max(compactor.revision, 0) - max(compactor.finished_revision, 0)

    def _step(self) -> bool:
        member = self._member
        if member.is_stopped:  # a fetch or a pause may end after the database was closed
            return False
        config = member.config
        state = member.state
        began = member.clock()
        if self._started_at is None:
            self._started_at = began
            self._started_revision = state.store.compactor.revision
            self._measured_at = began
            self._measured_index = member.applied_index
            self._writes_per_s = 0.0
        if state.store.compactor is self._stuck or state.damage.is_halted:
            self._answer(DataLoss(fit_to_place(STUCK_TEXT)))
            return False
        if state.store.compactor.pauses:
            return False  # the next tick retries
        if state.applier.is_busy or self._holds.must_wait():
            return False
        rows_max = min(config.compaction_batch_limit, member.scheduler.rows_max, self._volumes.removals_max)
        has_more = self._compact(rows_max)
        took_s = member.clock() - began
        state.store.metrics.compaction_pauses_ms.observe(1000 * took_s)
        self._is_sleeping = has_more
        if not has_more:
            self._finish(self._started_at)
        elif state.store.compactor.unfetched is not None:  # such a step is only a part of a batch
            self._sleep(took_s, 0)
        else:
            self._sleep(took_s, config.compaction_sleep_interval_s)
        return False

    def _sleep(self, took_s: float, interval_s: float) -> None:
        """Pause after a step. Busy writers compete for the disk, so its fetch counts as work too."""
        work_s = took_s + self._fetch_s
        self._fetch_s = 0.0
        gives_way = self._gives_way(self._member.clock())
        busy_s = min(BUSY_PAUSE_FACTOR * work_s, BUSY_PAUSE_S_MAX) if gives_way else 0
        self._timer.call_later(interval_s or max(took_s, busy_s), self._end_sleep)

    def _gives_way(self, now: float) -> bool:
        """Return whether many writes are coming in, and the compaction can afford to be slow."""
        member = self._member
        state = self._member.state
        if now - self._measured_at >= RATE_S_MIN:
            self._writes_per_s = (member.applied_index - self._measured_index) / (now - self._measured_at)
            self._measured_at = now
            self._measured_index = member.applied_index
        is_behind = state.store.compactor.revision > self._started_revision
        is_filling = 0 < BUSY_QUOTA_SHARE_MAX * state.quota.limit_bytes <= state.backend.live_bytes
        if is_behind or is_filling or self._callbacks or self._volumes.writable_bytes is not None:
            return False
        return self._writes_per_s > BUSY_WRITES_PER_S

    def _compact(self, rows_max: int) -> bool:
        """Run one step, and report the damage that it meets. Return whether work remains."""
        member = self._member
        compactor = self._member.state.store.compactor
        try:
            compactor.step(rows_max)
        except Exception as error:
            if not member.report_damage(error):
                raise
            compactor.pauses += 1  # for good: rows cannot be removed from an unreadable page
            self._stuck = compactor
        while compactor.findings:
            self._has_met_damage = True
            member.note_damage(compactor.findings.pop(0))
        return compactor.is_pending

    def _end_sleep(self) -> None:
        backend = self._member.state.backend
        operations_max = min(COMPACTION_OPERATIONS_MAX, self._volumes.removals_max)
        if backend.pending_operations > operations_max and not self._member.is_stopped:
            backend.flush(self._continue)
        else:
            self._continue(None)

    def _continue(self, error: BackendError | None) -> None:
        """Fetch for the next step. That comes after the pause, in which its pages could be evicted."""
        state = self._member.state
        if error is not None:  # the member is exiting, or a snapshot is replacing the store
            self._is_sleeping = False
            return
        lookups = state.store.compactor.unfetched
        fetched = partial(self._fetched, self._member.clock())
        if lookups is None or not state.backend.fetch(Queue.SCANS, lookups, fetched):
            fetched()

    def _fetched(self, began: float) -> None:
        self._is_sleeping = False
        self._fetch_s = self._member.clock() - began
        self.resume()

    def _finish(self, started_at: float) -> None:
        metrics = self._member.state.store.metrics
        now = self._member.clock()
        metrics.compactions_ms.observe(1000 * (now - started_at))
        metrics.compaction_ended_at = now
        self._started_at = None
        if self._has_met_damage:
            self._has_met_damage = False
            self._rescan()
        self._answer(None)

    def _answer(self, error: Exception | None) -> None:
        callbacks, self._callbacks = self._callbacks, []
        for done in callbacks:
            done(error)
