"""Runs a member's background tasks after each tick and after each applied batch of entries.

The tasks are implemented in the other modules of this package. Tasks whose work grows with the amount of data
run as scheduler jobs (`server.interfaces.scheduler`).

Only the tasks whose timing clients can see run at every tick. The others are *housekeeping*, which runs once
a second on a quiet member. It runs at every tick during heavy writes, and while anything is unusual.
"""

from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

from etcdpy.raft.messages import Role
from etcdpy.server.agreement.comparison import Comparison
from etcdpy.server.agreement.copies import Copies
from etcdpy.server.interfaces.proposals import ignore_result
from etcdpy.server.repair.repair import Repair
from etcdpy.server.repair.scrubber import Scrubber
from etcdpy.server.snapshots.sending import SnapshotTransfers
from etcdpy.server.space.space import Space
from etcdpy.server.startup.bootstrap import layout
from etcdpy.server.tasks.auto_compaction import SAMPLES_PER_CHECK
from etcdpy.server.tasks.catch_up import CatchUp
from etcdpy.server.tasks.cluster_version import VersionMonitor
from etcdpy.server.tasks.compaction import Compactions
from etcdpy.server.tasks.corruption_check import CorruptionMonitor
from etcdpy.server.tasks.hashing import Hashing
from etcdpy.server.tasks.lease_expiry import LeaseExpiry
from etcdpy.server.tasks.publishing import Publishing
from etcdpy.server.tasks.raft_snapshots import RaftSnapshots
from etcdpy.server.tasks.replica_lag import ReplicaLag
from etcdpy.server.tasks.watch_delivery import WatchDelivery
from etcdpy.storage.backend import BackendCorrupt

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.config.settings import Config
    from etcdpy.raft.messages import Snapshot
    from etcdpy.server.disk.log_writer import Disk, RaftStorage
    from etcdpy.server.interfaces.peers import Peers
    from etcdpy.server.interfaces.platform import Limits, Platform
    from etcdpy.server.interfaces.proposals import Result
    from etcdpy.server.member.member import Member
    from etcdpy.server.space.actions import Action
    from etcdpy.server.startup.force_flag import ForceFlag

HOUSEKEEPING_S: Final = 1.0
# After something unusual, housekeeping runs at every tick for this long, because more steps tend to follow.
ALERT_S: Final = 2.0
# A member is not quiet if it has written this much log since the last housekeeping.
QUIET_BYTES_MAX: Final = 256 * 1024
# Flags set the period of some housekeeping tasks. Housekeeping runs at least this many times per period.
RUNS_PER_PERIOD_MIN: Final = 5


class LogObserver(Protocol):
    """An observer that reads applied entries from the Raft log. The backup archiver implements this."""

    def entries_applied(self) -> None:
        """Called after each batch of entries is applied."""

    def log_compacting(self) -> None:
        """Called before applied entries are removed from the in-memory log."""

    def tick(self, now: float) -> None:
        """Called once per heartbeat interval."""


class TaskHooks(NamedTuple):
    """Optional callbacks through which the tasks report to the program that runs the member.

    Attributes:
        on_published: called when the member's name and client URLs have been applied.
        on_lease_expired: called with the id of each expired lease and the result of its revocation.
        on_action: called for each automatic maintenance action.
    """

    on_published: Callable[[], None] | None = None
    on_lease_expired: Callable[[int, Result], None] | None = None
    on_action: Callable[[Action], None] | None = None


class BackgroundTasks:
    """The background tasks of one member.

    Args:
        install_repair, resume_applying: what a repair needs from the Raft loop (see `Repair`).

    Attributes:
        has_changes: whether the backend may have changes that are not on disk yet.
    """

    def __init__(
        self,
        member: Member,
        storage: RaftStorage,
        disk: Disk,
        platform: Platform,
        peers: Peers,
        force_flag: ForceFlag,
        hooks: TaskHooks,
        install_repair: Callable[[Snapshot], None],
        resume_applying: Callable[[], None],
    ) -> None:
        self._member = member
        timer = platform.loop
        scheduler = member.scheduler
        self.call_later = timer.call_later
        self.force_flag = force_flag
        self.observer: LogObserver | None = None
        self.transfers = SnapshotTransfers()
        self.hashing = Hashing(member)
        self.corruption = CorruptionMonitor(member, peers.calls, self.hashing)
        self.space = Space(member, storage, peers, self.transfers, platform, hooks.on_action)
        self.publishing = Publishing(member, hooks.on_published)
        self.replica_lag = ReplicaLag(member, platform.boot_clock)
        self.scrubber = Scrubber(member, platform)
        self.compactions = Compactions(member, self.space.volumes, timer, self.scrubber.restart)
        self.watch_delivery = WatchDelivery(
            member.state.hub, scheduler, member.clock, timer, member.metrics.watching
        )
        self.catch_up = CatchUp(member.node, storage, scheduler, member.wakeup.wake, member.log)
        where = layout(member.config)
        self.comparison = Comparison(
            member,
            peers,
            platform,
            where.snap_dir,
            partial(self.hashing.hash_kv, is_urgent=True),
            self.scrubber.hurry,
        )
        self.copies = Copies(member, self.comparison, timer)
        self.repair = Repair(
            member,
            peers.calls,
            platform,
            where.snap_dir,
            where.wal_dir,
            self.comparison.standing,
            install_repair,
            resume_applying,
        )
        self.leases = LeaseExpiry(member, timer, hooks.on_lease_expired)
        self._versions = VersionMonitor(member, peers.calls, peers.transport)
        self._snapshots = RaftSnapshots(
            member, storage, disk, self.transfers, platform.limits, self._log_compacting
        )
        self.has_changes = True
        self._pace = _Pace(member, storage, _housekeeping_interval_s(member.config, platform.limits))

    def tick(self, now: float) -> None:
        """Run the periodic tasks. Called once per heartbeat interval."""
        member = self._member
        is_leader = member.node.role is Role.LEADER
        self.comparison.tick(now)  # it keeps its own pace, which housekeeping would slow down
        if self._is_unusual():
            self._pace.alert(now)
        if self._pace.is_due(now):
            self._keep_house(now)
        state = member.state
        if not state.damage.is_healthy and not state.damage.applies_entries:
            return
        self.leases.tick(now)
        entry = state.extension.due_entry(now) if is_leader else None
        if entry is not None:
            member.propose_entry(entry, ignore_result, as_leader=True)
        if state.hub.needs_ticks:
            self.watch_delivery.tick(now, member.config.heartbeat_interval_ms / 1000)
        if self.observer is not None:
            self.observer.tick(now)
        if self.has_changes:
            self._maybe_flush(now)

    def _is_unusual(self) -> bool:
        """Return whether a housekeeping task may have to react sooner than in a second."""
        state = self._member.state
        return (
            not state.damage.is_healthy
            or bool(state.alarms.active)
            or not self.publishing.is_published
            or state.membership.cluster_version is None
            or state.backend.lack_of_room is not None
            or state.backend.is_defragmenting
            or self.space.volumes.writable_bytes is not None
            or self._pace.has_written_much
            or (not state.quota.fits_any_request and self._pace.has_applied_entries)
        )

    def _keep_house(self, now: float) -> None:
        member = self._member
        self._pace.record_run(now)
        self.has_changes = True
        self.repair.tick(now)
        member.history_id.tick(now)
        if not member.state.damage.applies_entries:
            return
        self.publishing.maybe_publish()
        self.force_flag.tick(now, len(member.state.membership))
        self._versions.tick(now)
        self.corruption.tick(now)
        self.compactions.tick(now)
        member.state.quota.refresh()
        self.space.tick(now)
        self._snapshots.evict_old_entries(now)
        if self.space.volumes.needs_log_trimmed:
            self._snapshots.trim_log()
        if member.state.store.compactor.is_pending:
            self._pace.alert(now)
        if not self._pace.is_alert(now):
            self._maybe_flush(now)
            backend = member.state.backend
            self.has_changes = backend.is_flushing or backend.pending_operations > 0

    def entries_applied(self) -> None:
        """Run the tasks that depend on applied entries. Called after each batch."""
        self.has_changes = True
        if not self.publishing.is_published:
            # Publish right after a new leader's first entry, because clients are waiting.
            self.publishing.maybe_publish()
        if self.observer is not None:
            self.observer.entries_applied()
        self._maybe_flush(self._member.clock())
        self._snapshots.maybe_snapshot()
        if self._member.state.store.compactor.is_pending:
            self.compactions.resume()
            self._pace.make_due()

    def leader_found(self) -> None:
        """Schedule the publication of this member's attributes, which server startup is waiting for."""
        self._pace.alert(self._member.clock())
        if not self.publishing.is_published:
            self.call_later(0, self._publish_soon)

    def _publish_soon(self) -> None:
        if not self._member.is_stopped and not self._member.state.damage.is_halted:
            now = self._member.clock()
            if self._member.state.damage.applies_entries:
                # Only a voter limits writes to its free space. A new member can become a voter between two
                # ticks, and would accept any amount of writes until the next one. So update the limit now.
                self.space.volumes.tick(now)
            self.publishing.maybe_publish()
            self._versions.tick(now)

    def state_replaced(self) -> None:
        """Resume publishing and any pending compaction after a snapshot has replaced the state."""
        self.publishing.forget_attempt()
        self.leader_found()
        self.compactions.resume()
        self.scrubber.state_replaced()
        self.repair.state_replaced()

    def _log_compacting(self) -> None:
        if self.observer is not None:
            self.observer.log_compacting()

    def _maybe_flush(self, now: float) -> None:
        backend = self._member.state.backend
        damage = self._member.state.damage
        if not damage.is_healthy and damage.is_halted:
            return
        if isinstance(backend.failure, BackendCorrupt) and len(self._member.state.membership) > 1:
            self._member.report_damage(backend.failure)
            self._member.halt()
        elif backend.failure is not None:
            # Exit, or the unflushed batch would grow without limit. Every entry is safe in the WAL.
            self._member.fail("failed to write the backend", backend.failure)
        elif backend.should_flush(now):
            backend.flush(self._flushed)

    def _flushed(self, _error: Exception | None) -> None:
        self._member.wakeup.wake()  # writes may have waited for the flush


class _Pace:
    """Decides when housekeeping runs: once in each interval, and at every tick during an alert."""

    def __init__(self, member: Member, storage: RaftStorage, interval_s: float) -> None:
        self._member = member
        self._log_metrics = storage.log_metrics
        self.interval_s = interval_s
        self._due_at = 0.0
        self._alert_until = 0.0
        # The bytes written to the WAL, and the applied index, at the last run.
        self._written_bytes = 0
        self._applied_index = 0

    @property
    def has_written_much(self) -> bool:
        """Whether the member has written more log since the last run than a quiet member does."""
        return self._log_metrics.written_bytes > self._written_bytes + QUIET_BYTES_MAX

    @property
    def has_applied_entries(self) -> bool:
        """Whether the member has applied entries since the last run."""
        return self._member.applied_index != self._applied_index

    def is_due(self, now: float) -> bool:
        return now >= self._due_at or self.is_alert(now)

    def is_alert(self, now: float) -> bool:
        return now < self._alert_until

    def alert(self, now: float) -> None:
        """Make housekeeping due at every tick for the next `ALERT_S` seconds."""
        self._alert_until = now + ALERT_S

    def make_due(self) -> None:
        """Make housekeeping due at the next tick."""
        self._due_at = 0.0

    def record_run(self, now: float) -> None:
        self._due_at = now + self.interval_s
        self._written_bytes = self._log_metrics.written_bytes
        self._applied_index = self._member.applied_index


def _housekeeping_interval_s(config: Config, limits: Limits) -> float:
    """Return `HOUSEKEEPING_S`, or less if the settings ask for a task to run at short intervals."""
    periods_s = [config.corrupt_check_time_s, config.downgrade_check_time_s]
    if config.features["CompactHashCheck"]:
        periods_s.append(config.compact_hash_check_time_s)
    if config.auto_compaction_mode == "periodic":
        periods_s.append(config.compaction_retention / SAMPLES_PER_CHECK)
    intervals_s = [period_s / RUNS_PER_PERIOD_MIN for period_s in periods_s]
    intervals_s += [HOUSEKEEPING_S * limits.maintenance_time_scale, limits.log_age_s]
    return min(interval_s for interval_s in intervals_s if interval_s > 0)
