"""Clears the NOSPACE alarm that this member raised. For other alarms, logs the command to disarm them."""

from collections.abc import Mapping

from etcdpy.server.apply.alarms import NOSPACE, name_of
from etcdpy.server.interfaces.space_report import ROOM_SHARE, SpaceReport, has_room
from etcdpy.server.space.actions import Action, Actions
from etcdpy.server.space.own_alarm import AlarmCause, OwnAlarm
from etcdpy.server.space.volumes import RESUME_BYTES_MIN, VolumeMonitor
lazy from etcdpy.server.interfaces.peers import PeerRequests
lazy from etcdpy.server.interfaces.proposals import Result
lazy from etcdpy.server.member.member import Member
lazy from etcdpy.server.space.auto_defragmentation import AutoDefragmentation

COMMAND = "etcdpyctl alarm disarm"
# How long the data must stay within the quota before the alarm is cleared. There are two reasons to wait.
# Scripts that compact, defragment and disarm expect the alarm to still be set. Also, a client that retries an
# oversized request must not make the alarm flap. The wait is skipped once an automatic defragmentation has
# freed the space.
ROOM_S_MIN = 20.0
# How long a volume must have free space before its alarm is cleared. If a defragmentation is due, this gives
# it time to start.
VOLUME_ROOM_S_MIN = 5.0
RETRY_S = 0.5


class AlarmClearing:
    """Clears the alarm when every reachable member has enough free space.

    After a quota alarm, each member must be below `ROOM_SHARE` of its quota. After a full-volume alarm, each
    member must be below its quota and have a margin of free disk space.

    Args:
        scale: multiplier for all wait times.
    """

    def __init__(
        self,
        member: Member,
        peers: PeerRequests,
        alarm: OwnAlarm,
        volumes: VolumeMonitor,
        defragmentation: AutoDefragmentation,
        actions: Actions,
        scale: float,
    ) -> None:
        self._member = member
        self._peers = peers
        self._alarm = alarm
        self._volumes = volumes
        self._defragmentation = defragmentation
        self._actions = actions
        self._scale = scale
        self._room_since: float | None = None
        self._retry_at = 0.0
        self._is_busy = False
        # The last reason logged for each alarm.
        self._logged: dict[tuple[int, int], str] = {}

    def tick(self, now: float) -> None:
        member = self._member
        state = self._member.state
        if not state.alarms.active:
            self._room_since = None
            self._logged.clear()
            return
        for alarm, member_id in sorted(state.alarms.active):
            if reason := self._why_it_stays(alarm, member_id):
                self._log_stays(alarm, member_id, reason)
        if not member.config.auto_maintenance or not self._has_room(state.backend.live_bytes):
            self._room_since = None
        elif self._room_since is None:
            self._room_since = now
        elif self._has_waited(now, self._room_since) and not self._is_busy and self._may_clear():
            self._is_busy = True
            self._peers.fetch_space(self._check_peers, needs_size=True)

    def _has_waited(self, now: float, room_since: float) -> bool:
        wait_s = VOLUME_ROOM_S_MIN if self._alarm.cause is AlarmCause.VOLUME else ROOM_S_MIN
        is_over = now >= room_since + wait_s * self._scale or self._defragmentation.finished_at > room_since
        return is_over and now >= self._retry_at

    def _has_room(self, size_bytes: int) -> bool:
        """Return whether the cause of this member's alarm is resolved, given this database size."""
        state = self._member.state
        cause = self._alarm.cause
        if cause is AlarmCause.VOLUME:
            is_settled = not state.store.compactor.is_pending
            return (
                is_settled
                and self._volumes.has_room_to_resume
                and self._fits(size_bytes, state.quota.limit_bytes)
            )
        return cause is AlarmCause.QUOTA and self._fits(size_bytes, state.quota.limit_bytes)

    def _fits(self, size_bytes: int, quota_bytes: int) -> bool:
        if self._alarm.cause is AlarmCause.VOLUME and size_bytes < quota_bytes:
            return True
        return has_room(size_bytes, quota_bytes)

    def _why_it_stays(self, alarm: int, member_id: int) -> str:
        """Return why this member will not clear an alarm, or "" if the alarm may be cleared."""
        if alarm != NOSPACE:
            return "only an operator can decide that the data is repaired"
        if member_id != self._member.member_id:
            return "it belongs to another member"
        if self._alarm.cause is AlarmCause.OPERATOR:
            return "it was set by hand, or its cause is unknown"
        return "" if self._member.config.auto_maintenance else "--auto-maintenance is off"

    def _log_stays(self, alarm: int, member_id: int, reason: str) -> None:
        if self._logged.get((alarm, member_id)) != reason:
            self._logged[alarm, member_id] = reason
            self._member.log.warn(
                "this member does not clear the alarm",
                alarm=name_of(alarm),
                member_id=f"{member_id:x}",
                reason=reason,
                command=COMMAND,
            )

    def _may_clear(self) -> bool:
        backend = self._member.state.backend
        # On a nearly full volume, new writes would use the space that the defragmentation needs for its copy.
        is_copying = backend.is_defragmenting or self._defragmentation.is_busy
        return self._has_room(backend.quota_bytes) and not (is_copying and self._is_for_short_volume())

    def _is_for_short_volume(self) -> bool:
        return self._alarm.cause is AlarmCause.VOLUME and self._volumes.writable_bytes is not None

    def _check_peers(self, reports: Mapping[int, SpaceReport | None]) -> None:
        for member_id, report in sorted(reports.items()):
            if report is None:
                continue
            if report.size_bytes is None:
                reason = f"the size of member {member_id:x} cannot be read from /metrics at its client URLs"
            elif not self._fits(report.size_bytes, report.quota_bytes):
                reason = f"member {member_id:x} is not below {ROOM_SHARE:.0%} of its quota yet"
            elif self._alarm.cause is AlarmCause.VOLUME and _is_short_of_disk(report):
                reason = f"the volume of member {member_id:x} is still full"
            else:
                continue
            self._log_stays(NOSPACE, self._member.member_id, reason)
            self._end()
            return
        # Catch up first, because an entry that is not applied yet may set the alarm on behalf of an operator.
        self._member.confirm_read(self._clear)

    def _clear(self, error: Exception | None) -> None:
        if error is None and self._may_clear():
            self._alarm.clear(self._cleared)
        else:
            self._end()

    def _cleared(self, result: Result) -> None:
        self._end()
        if result.error is None:
            state = self._member.state
            self._room_since = None
            self._actions.record(
                Action.CLEAR_ALARM,
                "every reachable member has enough free space",
                size_bytes=state.backend.quota_bytes,
                quota_size_bytes=state.quota.limit_bytes,
            )

    def _end(self) -> None:
        self._is_busy = False
        self._retry_at = self._member.clock() + RETRY_S * self._scale


def _is_short_of_disk(report: SpaceReport) -> bool:
    return report.writable_bytes is not None and report.writable_bytes < RESUME_BYTES_MIN
