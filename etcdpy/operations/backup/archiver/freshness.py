"""Tracks whether a member applies entries soon after they are committed. Only then are its marks exact."""

from functools import partial

lazy from etcdpy.operations.backup.archiver.backlog import Backlog
lazy from etcdpy.operations.backup.archiver.lifecycle import Lifecycle
lazy from etcdpy.server.member.member import Member

# If the process is paused for longer than this, marks are approximate until the member has caught up.
PAUSE_S = 1.0
# A partitioned or lagging member sees nothing to archive, so it makes a linearizable read at this interval to
# confirm that it has all changes. If no read succeeds for `UNCONFIRMED_S_MAX`, it reports a lagging backup.
CONFIRM_S = 10.0
UNCONFIRMED_S_MAX = 30.0


class Freshness:
    """Sets `Backlog.is_catching_up` when the member may be behind, and clears it after a linearizable read.

    Attributes:
        confirmed_at: the member has all changes that were committed before this time.
        is_new_leader: the member was elected, and no member has begun an upload since.
    """

    def __init__(self, member: Member, backlog: Backlog, lifecycle: Lifecycle) -> None:
        self._member = member
        self._backlog = backlog
        self._lifecycle = lifecycle
        self._leader_found_at: float | None = None
        now = member.clock()
        self._ticked_at = now
        self.confirmed_at = now
        self._is_confirming = False
        self.is_new_leader = False

    def tick(self, now: float) -> None:
        """Detect a leader change, and other reasons why this member may be applying old entries."""
        member = self._member
        backlog = self._backlog
        is_paused = now - self._ticked_at > PAUSE_S + member.config.heartbeat_interval_ms / 1000
        self._ticked_at = now
        if member.leader_found_at != self._leader_found_at:
            self._leader_found_at = member.leader_found_at
            self.is_new_leader = member.is_leader
            backlog.is_catching_up = True
        if is_paused or not member.leader_id or now - self.confirmed_at > UNCONFIRMED_S_MAX:
            backlog.is_catching_up = True
        is_due = backlog.is_catching_up or now - self.confirmed_at >= CONFIRM_S
        if is_due and member.leader_id and not self._is_confirming:
            self._is_confirming = True
            member.confirm_read(partial(self._confirmed, now))

    def _confirmed(self, requested_at: float, error: Exception | None) -> None:
        self._is_confirming = False
        if error is None and not self._member.is_stopped:
            self._lifecycle.guard(self._backlog.add_applied)
            self._backlog.is_catching_up = False
            self.confirmed_at = requested_at
