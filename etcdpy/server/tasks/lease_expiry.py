"""Lease maintenance on the leader: revokes expired leases and proposes checkpoints."""

import math
from collections.abc import Callable
from functools import partial

from etcdpy.proto import rpc_pb2 as pb
from etcdpy.server.repair.damage_guard import DamageGuard
lazy from etcdpy.server.interfaces.platform import Timer
lazy from etcdpy.server.interfaces.proposals import Result
lazy from etcdpy.server.member.member import Member

# Maximum number of revocations in flight. There is a limit because client writes queue behind them.
REVOKES_MAX = 1024
# Maximum interval between lease expiry checks, even if the heartbeat interval is longer.
CHECK_INTERVAL_S_MAX = 0.1


class LeaseExpiry:
    """Revokes expired leases as fast as the cluster applies the revocations.

    Args:
        on_result: called with the id of each expired lease and the result of its revocation.
    """

    def __init__(
        self, member: Member, timer: Timer, on_result: Callable[[int, Result], None] | None = None
    ) -> None:
        self._member = member
        self._timer = timer
        self._on_result = on_result
        self._revoking: set[int] = set()
        self._checkpoints_leases = member.config.features["LeaseCheckpoint"]
        self._is_checkpointing = False
        heartbeat_s = member.config.heartbeat_interval_ms / 1000
        self._checks_per_tick = math.ceil(heartbeat_s / CHECK_INTERVAL_S_MAX)
        self._interval_s = heartbeat_s / self._checks_per_tick
        self._ticked_at = 0.0
        self._checked_at = 0.0
        self._checked_before = 0.0
        # Without this feature gate, a forwarded renewal waits for all committed entries to be applied.
        self._renews_at_once = member.config.features["FastLeaseKeepAlive"]
        # All entries committed before the time `_applied_until` have been applied. `_served_until` is its
        # value at the last check, and `_served_before` is its value at the check before that.
        self._applied_until = 0.0
        self._served_until = 0.0
        self._served_before = 0.0
        self._was_confirmed = True
        self._was_undecided = False
        # Urgent, so that the time to find an expired lease does not grow with the number of busy jobs.
        self._job = member.scheduler.job("leases", self._step, self._backlog, is_urgent=True)

    def tick(self, now: float) -> None:
        """Check for expired leases and due checkpoints. Called once per heartbeat interval."""
        self._ticked_at = now
        member = self._member
        if member.state.damage.is_undecided:  # the members refuse renewals, so no lease may expire
            self._was_undecided = True
        elif member.state.lessor.is_primary:
            if self._was_undecided:
                self._was_undecided = False
                member.state.lessor.promote(now, member.lease_extension_s)
            self._check(now, self._checks_per_tick)
        else:
            self._was_confirmed = True
            self._was_undecided = False

    def _check(self, ticked_at: float, checks_left: int) -> None:
        """Measure stalls and wake the job. Schedule another check if one is due before the next tick."""
        member = self._member
        if ticked_at != self._ticked_at or member.is_stopped:
            return
        now = member.clock()
        lessor = member.state.lessor
        self._checked_before, self._checked_at = self._checked_at, now
        if self._renews_at_once:
            self._applied_until = now
        else:
            member.when_caught_up(partial(self._caught_up, now))
        self._served_before, self._served_until = self._served_until, self._applied_until
        if not lessor.is_primary:
            self._was_confirmed = True
            return
        # Renewals are blocked while the leader has had no recent contact with a quorum.
        is_confirmed = member.quorum_contact.is_recent()
        blocked_s = 0.0 if is_confirmed or self._was_confirmed else now - self._checked_before
        self._was_confirmed = is_confirmed
        lessor.stalls.check(now, now + self._interval_s, blocked_s, continues=member.skipped_ticks > 1)
        has_checkpoints = self._checkpoints_leases and lessor.has_checkpoints_due(now)
        if lessor.may_have_expired(now) or lessor.unqueued or has_checkpoints:
            self._job.wake()
        if checks_left > 1:
            self._timer.call_later(self._interval_s, partial(self._check, ticked_at, checks_left - 1))

    def _caught_up(self, checked_at: float, error: Exception | None) -> None:
        self._applied_until = max(self._applied_until, checked_at)

    def _backlog(self) -> int:
        return len(self._revoking) + self._member.state.lessor.unqueued

    def _step(self) -> bool:
        """Revoke a batch of leases that had already expired at the second-to-last check.

        Any renewal that arrived before then has been processed by now, even if the process was paused.
        """
        member = self._member
        if not member.is_leader or self._was_undecided:
            return False
        now = member.clock()
        lessor = member.state.lessor
        free = REVOKES_MAX - len(self._revoking)
        grace_s = now - self._served_before
        for lease_id in lessor.expired(now, free, grace_s=grace_s):
            self._revoke(lease_id)
        has_checkpoints = self._checkpoints_leases and self._checkpoint_leases()
        can_revoke = len(self._revoking) < REVOKES_MAX and lessor.may_have_expired(now - grace_s)
        return can_revoke or has_checkpoints or lessor.unqueued > 0

    def _checkpoint_leases(self) -> bool:
        """Checkpoint the remaining TTL of some leases, so that a new leader does not restore their full TTL.

        Return whether more checkpoint work can be done immediately.
        """
        if self._is_checkpointing:
            return False
        lessor = self._member.state.lessor
        due = lessor.checkpoints_due(self._ticked_at)
        if not due:
            return lessor.has_checkpoints_due(self._ticked_at)
        self._is_checkpointing = True
        checkpoints = [pb.LeaseCheckpoint(ID=lease_id, remaining_TTL=left) for lease_id, left in due]
        request = pb.LeaseCheckpointRequest(checkpoints=checkpoints)
        self._member.propose_as_leader("lease_checkpoint", request, self._checkpointed)
        return False

    def _checkpointed(self, result: Result) -> None:
        self._is_checkpointing = False
        if result.error is None:
            self._member.state.lessor.checkpoints_applied()
            self._job.wake()

    def _revoke(self, lease_id: int) -> None:
        self._revoking.add(lease_id)
        member = self._member
        if member.state.damage.is_found:
            DamageGuard(member).check_revoke(lease_id, partial(self._checked, lease_id, member.led_term))
        else:
            self._propose_revoke(lease_id)

    def _checked(self, lease_id: int, term: int, error: Exception | None) -> None:
        """Revoke a lease if its keys can be deleted, unless a later leader may have renewed it meanwhile."""
        if error is None and term == self._member.led_term:
            self._propose_revoke(lease_id)
        else:
            self._revoking.discard(lease_id)

    def _propose_revoke(self, lease_id: int) -> None:
        def revoked(result: Result) -> None:
            self._revoking.discard(lease_id)
            if self._on_result is not None:
                self._on_result(lease_id, result)
            if result.error is None:
                self._member.metrics.leases_expired += 1
                self._job.wake()

        self._member.propose_as_leader("lease_revoke", pb.LeaseRevokeRequest(ID=lease_id), revoked)
