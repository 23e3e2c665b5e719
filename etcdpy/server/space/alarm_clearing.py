"""Clears the alarm that this member has raised for its quota, and logs the command for all other alarms."""

from __future__ import annotations

from typing import TYPE_CHECKING

from etcdpy.server.apply.alarms import NOSPACE, name_of
from etcdpy.server.space.actions import Action
from etcdpy.server.space.own_alarm import Cause
from etcdpy.server.space.reports import ROOM_SHARE, has_room

if TYPE_CHECKING:
    from collections.abc import Mapping

    from etcdpy.server.member import Member
    from etcdpy.server.proposals import Result
    from etcdpy.server.space.actions import Actions
    from etcdpy.server.space.own_alarm import OwnAlarm
    from etcdpy.server.space.reports import PeerSpace, SpaceReport

COMMAND = "etcdpyctl alarm disarm"
# The data must have fitted for so long. Scripts that compact, defragment and disarm expect to find the alarm,
# and a client that repeats a request which never fits must not switch it on and off all the time.
ROOM_S_MIN = 20.0
RETRY_S = 2.0


class AlarmClearing:
    """Clears the alarm when every member that can be reached is below `ROOM_SHARE` of its quota.

    Args:
        scale: factor of all waiting times.
    """

    def __init__(
        self, member: Member, peers: PeerSpace, alarm: OwnAlarm, actions: Actions, scale: float
    ) -> None:
        self._member = member
        self._peers = peers
        self._alarm = alarm
        self._actions = actions
        self._scale = scale
        self._due_at: float | None = None
        self._is_busy = False
        # The last reason in the log for each alarm.
        self._logged: dict[tuple[int, int], str] = {}

    def tick(self, now: float) -> None:
        member, state = self._member, self._member.state
        if not state.alarms.active:
            self._due_at = None
            self._logged.clear()
            return
        for alarm, member_id in sorted(state.alarms.active):
            if reason := self._why_it_stays(alarm, member_id):
                self._log_stays(alarm, member_id, reason)
        is_own = member.config.auto_maintenance and self._alarm.cause is Cause.QUOTA
        if not is_own or not has_room(state.backend.live_bytes, state.quota.limit_bytes):
            self._due_at = None
        elif self._due_at is None:
            self._due_at = now + ROOM_S_MIN * self._scale
        elif now >= self._due_at and not self._is_busy and self._may_clear():
            self._is_busy = True
            self._peers.fetch_space(self._check_peers, needs_size=True)

    def _why_it_stays(self, alarm: int, member_id: int) -> str:
        """Return why this member will not clear an alarm, "" if it may."""
        if alarm != NOSPACE:
            return "only an operator can decide that the data is repaired"
        if member_id != self._member.member_id:
            return "it is not the alarm of this member"
        cause = self._alarm.cause
        if cause is Cause.VOLUME:
            return "it was raised for a full volume; free some space first"
        if cause is Cause.OPERATOR:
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
        state = self._member.state
        return self._alarm.cause is Cause.QUOTA and has_room(
            state.backend.quota_bytes, state.quota.limit_bytes
        )

    def _check_peers(self, reports: Mapping[int, SpaceReport | None]) -> None:
        for member_id, report in sorted(reports.items()):
            if report is None:
                continue
            if report.size_bytes is None:
                reason = f"the size of member {member_id:x} cannot be read from /metrics at its client URLs"
            elif not has_room(report.size_bytes, report.quota_bytes):
                reason = f"member {member_id:x} is not below {ROOM_SHARE:.0%} of its quota yet"
            else:
                continue
            self._log_stays(NOSPACE, self._member.member_id, reason)
            self._end()
            return
        # An entry that this member has not applied yet may have set the alarm by hand.
        self._member.confirm_read(self._clear)

    def _clear(self, error: Exception | None) -> None:
        if error is None and self._may_clear():
            self._alarm.clear(self._cleared)
        else:
            self._end()

    def _cleared(self, result: Result) -> None:
        self._end()
        if result.error is None:
            state, self._due_at = self._member.state, None
            self._actions.record(
                Action.CLEAR_ALARM,
                f"every reachable member is below {ROOM_SHARE:.0%} of its quota",
                size_bytes=state.backend.quota_bytes,
                quota_size_bytes=state.quota.limit_bytes,
            )

    def _end(self) -> None:
        self._is_busy = False
        if self._due_at is not None:
            self._due_at = max(self._due_at, self._member.clock() + RETRY_S * self._scale)
