"""Runs a member's background tasks after each tick and after each applied batch of entries.

The tasks are implemented in the other modules of this package. Tasks whose work grows with the amount of data
run as scheduler jobs (`server.scheduler`).
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from etcdpy.server.agreement.comparison import Comparison
from etcdpy.server.agreement.copies import Copies
from etcdpy.server.background.catch_up import CatchUp
from etcdpy.server.background.cluster_version import VersionMonitor
from etcdpy.server.background.compaction import Compactions
from etcdpy.server.background.corruption_check import CorruptionMonitor
from etcdpy.server.background.hashing import Hashing
from etcdpy.server.background.lease_expiry import LeaseExpiry
from etcdpy.server.background.publishing import Publishing
from etcdpy.server.background.raft_snapshots import RaftSnapshots
from etcdpy.server.background.watch_delivery import WatchDelivery
from etcdpy.server.proposals import ignore_result
from etcdpy.server.repair.repair import Repair
from etcdpy.server.repair.scrubber import Scrubber
from etcdpy.server.snapshots.sending import SnapshotTransfers
from etcdpy.server.space.space import Space
from etcdpy.server.startup.bootstrap import layout
from etcdpy.storage.backend import BackendCorrupt

if TYPE_CHECKING:
    from etcdpy.server.disk.log_writer import Disk, RaftStorage
    from etcdpy.server.force_flag import ForceFlag
    from etcdpy.server.member import Member
    from etcdpy.server.peers import Peers
    from etcdpy.server.platform import Platform


class LogObserver(Protocol):
    """An observer that reads applied entries from the Raft log. The backup archiver implements this."""

    def entries_applied(self) -> None:
        """Called after each batch of entries is applied."""

    def log_compacting(self) -> None:
        """Called before applied entries are removed from the in-memory log."""

    def tick(self, now: float) -> None:
        """Called once per heartbeat interval."""


class BackgroundTasks:
    """The background tasks of one member."""

    def __init__(
        self,
        member: Member,
        storage: RaftStorage,
        disk: Disk,
        platform: Platform,
        peers: Peers,
        force_flag: ForceFlag,
    ) -> None:
        self._member = member
        timer, scheduler = platform.loop, member.scheduler
        self.call_later = timer.call_later
        self.force_flag = force_flag
        self.observer: LogObserver | None = None
        self.transfers = SnapshotTransfers()
        self.hashing = Hashing(member)
        self.corruption = CorruptionMonitor(member, peers.calls, self.hashing)
        self.space = Space(member, storage, peers, self.transfers, platform)
        self.publishing = Publishing(member)
        self.scrubber = Scrubber(member, platform)
        self.compactions = Compactions(member, self.space.volumes, timer, self.scrubber.restart)
        self.watch_delivery = WatchDelivery(
            member.state.hub, scheduler, member.clock, timer, member.metrics.watching
        )
        self.catch_up = CatchUp(member.node, storage, scheduler, member.wakeup.wake, member.log)
        where = layout(member.config)
        self.comparison = Comparison(
            member, peers, platform, where.snap_dir, self.hashing.hash_kv, self.scrubber.hurry
        )
        self.copies = Copies(member, self.comparison, timer)
        self.repair = Repair(
            member, peers.calls, platform, where.snap_dir, where.wal_dir, self.comparison.standing
        )
        self.leases = LeaseExpiry(member, timer)
        self._versions = VersionMonitor(member, peers.calls)
        self._snapshots = RaftSnapshots(
            member, storage, disk, self.transfers, platform.limits, self._log_compacting
        )

    def tick(self, now: float) -> None:
        """Run the periodic tasks. Called once per heartbeat interval."""
        member = self._member
        self.comparison.tick(now)
        self.copies.tick()
        self.repair.tick(now)
        member.history.tick(now)
        if not member.state.damage.applies_entries:
            return
        self.publishing.maybe_publish()
        self.force_flag.tick(now, len(member.state.membership))
        self._versions.tick(now)
        self.corruption.tick(now)
        self.leases.tick(now)
        self.compactions.tick(now)
        entry = member.state.extension.due_entry(now) if member.is_leader else None
        if entry is not None:
            member.propose_entry(entry, ignore_result, as_leader=True)
        self.watch_delivery.tick(now)
        member.state.quota.refresh()
        self.space.tick(now)
        self._snapshots.evict_old_entries(now)
        if self.space.volumes.needs_log_trimmed:
            self._snapshots.trim_log()
        if self.observer is not None:
            self.observer.tick(now)
        self._maybe_flush(now)

    def entries_applied(self) -> None:
        """Run the tasks that depend on applied entries. Called after each batch."""
        if not self.publishing.is_published:
            # Publish right after a new leader's first entry, because clients are waiting.
            self.publishing.maybe_publish()
        if self.observer is not None:
            self.observer.entries_applied()
        self._maybe_flush(self._member.clock())
        self._snapshots.maybe_snapshot()
        if self._member.state.store.compactor.is_pending:
            self.compactions.resume()

    def leader_found(self) -> None:
        """Schedule the publication of this member's attributes, which server startup is waiting for."""
        if not self.publishing.is_published:
            self.call_later(0, self._publish_soon)

    def _publish_soon(self) -> None:
        if not self._member.is_stopped and not self._member.state.damage.is_halted:
            self.publishing.maybe_publish()
            self._versions.tick(self._member.clock())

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
        backend, damage = self._member.state.backend, self._member.state.damage
        if not damage.is_healthy and damage.is_halted:
            return
        if isinstance(backend.failure, BackendCorrupt) and len(self._member.state.membership) > 1:
            self._member.report_damage(backend.failure)
            self._member.halt()
        elif backend.failure is not None:
            # Exit, or the unflushed batch would grow without limit. Every entry is safe in the WAL.
            self._member.fail("failed to write the backend", backend.failure)
        elif backend.should_flush(now):
            backend.flush()
