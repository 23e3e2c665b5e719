"""Creates a member's space management tasks and runs those that its flags enable."""

from collections.abc import Callable

from etcdpy.server.interfaces.space_report import SpaceReport
from etcdpy.server.space.actions import Action, Actions
from etcdpy.server.space.alarm_clearing import AlarmClearing
from etcdpy.server.space.allowance import AccountAllowance
from etcdpy.server.space.auto_defragmentation import AutoDefragmentation
from etcdpy.server.space.own_alarm import OwnAlarm
from etcdpy.server.space.quota_compaction import QuotaCompaction
from etcdpy.server.space.volumes import VolumeMonitor
lazy from etcdpy.server.disk.log_writer import RaftStorage
lazy from etcdpy.server.interfaces.peers import Peers
lazy from etcdpy.server.interfaces.platform import Platform
lazy from etcdpy.server.member.member import Member
lazy from etcdpy.server.snapshots.sending import SnapshotTransfers

# While space is ample, the volumes are measured only after this time, or this growth of the log.
QUIET_MEASURE_S = 1.0
QUIET_MEASURE_BYTES = 1 << 20
# With less room than this in the quota or on a volume, flushes are not put off. The size of unflushed changes
# is partly estimated, and a small flush is more likely to fit into the spare file.
SHORT_BYTES = 8 << 20


class Space:
    """The space management tasks of one member. They never affect whether a committed entry is applied."""

    def __init__(
        self,
        member: Member,
        storage: RaftStorage,
        peers: Peers,
        transfers: SnapshotTransfers,
        platform: Platform,
        on_action: Callable[[Action], None] | None,
    ) -> None:
        self._member = member
        scale = platform.limits.maintenance_time_scale
        self._log_metrics = storage.log_metrics
        self._measure_at = 0.0
        self._measure_at_bytes = 0
        self.actions = Actions(member.log, on_action)
        self.alarm = OwnAlarm(member)
        self.allowance = AccountAllowance(member)
        self.volumes = VolumeMonitor(member, storage, peers, self.alarm, self.actions, platform.volume_of)
        self._defragmentation = AutoDefragmentation(
            member, peers.calls, self.alarm, self.volumes, transfers, self.actions, scale
        )
        self._clearing = AlarmClearing(
            member, peers.calls, self.alarm, self.volumes, self._defragmentation, self.actions, scale
        )
        self._compaction = (
            QuotaCompaction(member, self.actions, scale) if member.config.compact_on_quota else None
        )

    def tick(self, now: float) -> None:
        """Start the tasks that are due. Called at each housekeeping."""
        written = self._log_metrics.written_bytes
        if now >= self._measure_at or written >= self._measure_at_bytes or not self._is_ample():
            self._measure_at = now + QUIET_MEASURE_S
            self._measure_at_bytes = written + QUIET_MEASURE_BYTES
            self.volumes.tick(now)
            self._member.state.backend.is_space_short = self._is_short()
        self.allowance.tick()
        self._clearing.tick(now)
        if self._compaction is not None:
            self._compaction.tick(now)
        if self._member.config.auto_maintenance:
            self._defragmentation.tick(now)

    def _is_ample(self) -> bool:
        """Return whether the last measurement found ample space, and nothing has indicated otherwise."""
        state = self._member.state
        is_alarmed = bool(state.alarms.active) or state.backend.lack_of_room is not None
        return self.volumes.writable_bytes is None and not is_alarmed and not state.backend.is_defragmenting

    def _is_short(self) -> bool:
        state = self._member.state
        writable = self.volumes.writable_bytes
        is_near_quota = 0 < state.quota.limit_bytes < state.backend.quota_bytes + SHORT_BYTES
        return is_near_quota or (writable is not None and writable < SHORT_BYTES)

    def report(self) -> SpaceReport:
        """Return this member's space report for its peers."""
        state = self._member.state
        return SpaceReport(
            state.backend.quota_bytes,
            state.quota.limit_bytes,
            self.volumes.writable_bytes,
            state.backend.is_defragmenting or self._defragmentation.is_busy,
        )
