"""The leader's work on leases: revokes those that have expired, and proposes checkpoints."""

from __future__ import annotations

from typing import TYPE_CHECKING

from etcdpy.proto import rpc_pb2 as pb

if TYPE_CHECKING:
    from etcdpy.server.member import Member
    from etcdpy.server.proposals import Result

# Revocations that are proposed and not applied yet. Writes of clients wait behind them.
REVOKES_MAX = 512


class LeaseExpiry:
    """Revokes expired leases as fast as the cluster applies the revocations."""

    def __init__(self, member: Member) -> None:
        self._member = member
        self._revoking: set[int] = set()
        self._checkpoints_leases = member.config.features["LeaseCheckpoint"]
        self._ticked_at = self._ticked_before = 0.0
        self._job = member.scheduler.job("leases", self._step, self._revoking.__len__)

    def tick(self, now: float) -> None:
        """Look for expired leases and due checkpoints. Called once in a heartbeat interval."""
        self._ticked_before, self._ticked_at = self._ticked_at, now
        if self._member.is_leader and len(self._member.state.lessor):
            if self._checkpoints_leases:
                self._checkpoint_leases(now)
            self._job.wake()

    def _step(self) -> bool:
        """Revoke some of the leases that had already expired at the tick before the last one.

        Renewals that arrived before that tick have been read since then, even if the process was paused.
        """
        member = self._member
        free = min(REVOKES_MAX - len(self._revoking), member.scheduler.rows_max)
        if free <= 0 or not member.is_leader:
            return False
        now = member.clock()
        expired = member.state.lessor.expired(now, free, grace_s=now - self._ticked_before)
        for lease_id in expired:
            self._revoke(lease_id)
        return len(expired) == free

    def _checkpoint_leases(self, now: float) -> None:
        """Propose the remaining time of leases, so that a new leader does not start with their full TTL."""
        due = self._member.state.lessor.checkpoints_due(now)
        if due:
            checkpoints = [pb.LeaseCheckpoint(ID=lease_id, remaining_TTL=left) for lease_id, left in due]
            request = pb.LeaseCheckpointRequest(checkpoints=checkpoints)
            self._member.propose_as_leader("lease_checkpoint", request)

    def _revoke(self, lease_id: int) -> None:
        self._revoking.add(lease_id)

        def revoked(result: Result) -> None:
            self._revoking.discard(lease_id)
            if result.error is None:
                self._member.metrics.leases_expired += 1
                self._job.wake()

        self._member.propose_as_leader("lease_revoke", pb.LeaseRevokeRequest(ID=lease_id), revoked)
