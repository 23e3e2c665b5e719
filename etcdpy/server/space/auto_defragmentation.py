"""Decides when a member defragments automatically.

The reclaimable space (the gain) is estimated from the size of the records, not from the free pages, because a
compaction leaves most pages partly filled. All members see the same gain at the same time, so they stagger
their starts, with the leader last. A member does not start while another one is defragmenting.
"""

import math
from collections.abc import Mapping

from etcdpy.proto.sizes import human_bytes
from etcdpy.server.apply.alarms import NOSPACE
from etcdpy.server.interfaces.space_report import ROOM_SHARE, SpaceReport, has_room
from etcdpy.server.space.actions import Action, Actions
from etcdpy.server.space.defragmentation import defragment
from etcdpy.server.space.own_alarm import AlarmCause, OwnAlarm
lazy from etcdpy.server.interfaces.peers import PeerRequests
lazy from etcdpy.server.member.member import Member
lazy from etcdpy.server.snapshots.sending import SnapshotTransfers
lazy from etcdpy.server.space.volumes import VolumeMonitor
lazy from etcdpy.storage.backend import BackendError

# A defragmentation is due if it would free at least this fraction of the file and at least this many bytes.
FILE_SHARE_MIN = 0.45
FILE_BYTES_MIN = 8 << 20
# A defragmentation is also due if it would free `QUOTA_SHARE_MIN` of the quota and the database exceeds
# `NEAR_QUOTA_SHARE` of the quota.
NEAR_QUOTA_SHARE = 0.8
QUOTA_SHARE_MIN = 0.1
# While the full-volume alarm is active, a defragmentation only has to free this fraction of the file.
FULL_FILE_SHARE_MIN = 0.1

CHECK_S = 1.0
# How long a defragmentation must stay due before it starts, because new writes may refill the free pages.
SETTLE_S = 10.0
# The same wait for an urgent defragmentation: one that would end the NOSPACE alarm, or lower the use of the
# quota from 90 % to below 80 %.
URGENT_SETTLE_S = 2.0
# Delay between the staggered start times of two members.
TURN_S = 1.0
# Backoff after a defragmentation. It doubles each time another defragmentation becomes due soon afterwards,
# which means that the file has grown back or did not shrink. An urgent defragmentation skips the backoff,
# unless the previous attempt failed.
PAUSE_S_MIN = 30.0
PAUSE_S_MAX = 6 * 3600.0
# The backoff resets after this long with no defragmentation due. Kubernetes compacts every five minutes.
CALM_S = 900.0


class AutoDefragmentation:
    """Starts the automatic defragmentations of one member.

    Args:
        scale: multiplier for all wait times.

    Attributes:
        is_busy: whether a defragmentation is running or about to start.
        finished_at: when the last successful defragmentation finished.
    """

    def __init__(
        self,
        member: Member,
        peers: PeerRequests,
        alarm: OwnAlarm,
        volumes: VolumeMonitor,
        transfers: SnapshotTransfers,
        actions: Actions,
        scale: float,
    ) -> None:
        self._member = member
        self._peers = peers
        self._alarm = alarm
        self._volumes = volumes
        self._transfers = transfers
        self._actions = actions
        self._scale = scale
        self.is_busy = False
        self.finished_at = -math.inf
        self._check_at = 0.0
        self._due_since: float | None = None
        self._last_due_at = 0.0
        self._pause_s = 0.0
        self._paused_until = 0.0
        self._urgent_paused_until = 0.0

    def tick(self, now: float) -> None:
        if self.is_busy or now < self._check_at:
            return
        self._check_at = now + CHECK_S * self._scale
        if not self._reason():
            self._due_since = None
            if now - self._last_due_at > CALM_S * self._scale:
                self._pause_s = 0.0
            return
        self._last_due_at = now
        if self._due_since is None:
            self._due_since = now
        if self._is_urgent() or self._frees_full_volume():
            start_at = max(self._due_since + URGENT_SETTLE_S * self._scale, self._urgent_paused_until)
        else:
            start_at = max(self._due_since + SETTLE_S * self._scale, self._paused_until)
        if not self._member.state.alarms.is_active(NOSPACE):  # staggering would prolong an outage
            start_at += self._turn_s()
        if now >= start_at and self._is_idle():
            self.is_busy = True  # set early, so that two members polling each other both back off
            self._peers.fetch_space(self._start, needs_size=False)

    def _reason(self) -> str:
        """Return why a defragmentation is due, or "" if it is not."""
        backend = self._member.state.backend
        quota = self._member.state.quota.limit_bytes
        size = backend.quota_bytes
        gain = backend.quota_bytes - backend.live_bytes
        if self._is_urgent() or (0 < NEAR_QUOTA_SHARE * quota <= size and gain >= QUOTA_SHARE_MIN * quota):
            return (
                f"the database is at {size / quota:.0%} of its quota, and {human_bytes(gain)} of it are free"
            )
        gain = backend.size_bytes - backend.defragmented_bytes
        if gain >= max(FILE_SHARE_MIN * backend.size_bytes, FILE_BYTES_MIN) or self._frees_full_volume():
            return f"about {human_bytes(gain)} of the file's {human_bytes(backend.size_bytes)} are free"
        return ""

    def _is_urgent(self) -> bool:
        """Return whether reclaimable space is all that keeps the database over `ROOM_SHARE` of its quota."""
        state = self._member.state
        size = state.backend.quota_bytes
        live = state.backend.live_bytes
        quota = state.quota.limit_bytes
        if has_room(size, quota):
            return False
        if state.alarms.is_active(NOSPACE):
            return has_room(live, quota)
        return live < (ROOM_SHARE - QUOTA_SHARE_MIN) * quota

    def _frees_full_volume(self) -> bool:
        """Return whether writes are blocked by this member's full volume and defragmenting would help."""
        if self._alarm.cause is not AlarmCause.VOLUME or not self._volumes.has_room_for_copy:
            return False
        backend = self._member.state.backend
        gain = backend.size_bytes - backend.defragmented_bytes
        return gain >= max(FULL_FILE_SHARE_MIN * backend.size_bytes, FILE_BYTES_MIN)

    def _turn_s(self) -> float:
        member = self._member
        ids = sorted((record.id == member.leader_id, record.id) for record in member.state.membership.members)
        own = (member.member_id == member.leader_id, member.member_id)
        return TURN_S * self._scale * sum(other < own for other in ids)

    def _is_idle(self) -> bool:
        """Return whether no compaction, snapshot transfer or defragmentation is in progress."""
        state = self._member.state
        is_compacting = state.store.compactor.is_pending
        return not (is_compacting or self._transfers.running or state.backend.is_defragmenting)

    def _start(self, reports: Mapping[int, SpaceReport | None]) -> None:
        member = self._member
        reason = self._reason()
        # While writes are rejected, waiting for the other members would only prolong the outage.
        must_wait = not member.state.alarms.is_active(NOSPACE) and any(
            report is not None and report.is_defragmenting for report in reports.values()
        )
        started_at = member.clock()
        if must_wait or not reason or member.is_stopped or not self._is_idle():
            self.is_busy = False
            self._check_at = started_at + CHECK_S * self._scale + self._turn_s()
            return
        self._actions.record(Action.DEFRAGMENT, reason)
        defragment(member.state.backend, member.log, member.clock, lambda error: self._end(started_at, error))

    def _end(self, started_at: float, error: BackendError | None) -> None:
        now = self._member.clock()
        self.is_busy = False
        self._due_since = None
        if error is None:
            self.finished_at = now
        self._pause_s = min(max(2 * self._pause_s, PAUSE_S_MIN * self._scale), PAUSE_S_MAX * self._scale)
        self._paused_until = now + self._pause_s
        self._urgent_paused_until = (
            now + (now - started_at) + (0 if error is None else PAUSE_S_MIN * self._scale)
        )
