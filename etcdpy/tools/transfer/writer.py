"""Writes the plan of `cp` or `mv`, whose transactions also depend on keys and leases that are not watched."""

from collections.abc import Sequence

from etcdpy.client import rpcs
from etcdpy.client.errors import EtcdError, LeaseNotFound
from etcdpy.proto import rpc_pb2 as pb
from etcdpy.tools.changes.plan import Change, KeyState
from etcdpy.tools.changes.writer import PlanWriter
from etcdpy.tools.history.keys import History
lazy from etcdpy.tools.changes.plan_watch import Attempt
lazy from etcdpy.tools.client import ClusterClient
lazy from etcdpy.tools.transfer.plan import TransferPlan


class TransferWriter(PlanWriter):
    """Skips a change if its partner was written or its lease has ended.

    A move can be retried after a lost response. Its source never gets the compared revision again, so at
    most one copy of the transaction succeeds.
    """

    _plan: TransferPlan

    def write_next(self) -> int | None:
        """Send one transaction. After the last one of a move, count the keys that the source still has."""
        written = super().write_next()
        transfer = self._plan.transfer
        if written is None and transfer.is_move and not transfer.reverted:
            self._plan.sources_left = History(self._client, transfer.source).count(0)
        return written

    def _record_conflict(self, attempt: Attempt, changes: Sequence[Change], response: pb.TxnResponse) -> None:
        pairs = [pair for read in response.responses for pair in read.response_range.kvs]
        mod_revisions = {pair.key: pair.mod_revision for pair in pairs}

        def is_written(write: Change) -> bool:
            return mod_revisions.get(write.key, 0) != write.mod_revision

        # A changed destination may be our own write, whose response was lost. Only the watch can tell.
        if not response.responses or any(map(is_written, changes)):
            super()._record_conflict(attempt, changes, response)
            return
        for change in changes:
            if change.partner is not None and is_written(change.partner):
                has_expired = change.lease and has_lease_ended(self._client, change.lease)
                self._skip(change, KeyState.LEASED if has_expired else KeyState.MODIFIED)

    def _handle_error(self, error: EtcdError, attempt: Attempt, changes: Sequence[Change]) -> None:
        if not isinstance(error, LeaseNotFound):
            super()._handle_error(error, attempt, changes)
            return
        self._forget(attempt)
        leases = {write.lease for change in changes for write in change.writes if write.lease}
        ended = {lease for lease in leases if has_lease_ended(self._client, lease)}
        if not ended:
            raise error
        for change in changes:
            if change.lease in ended and not self._plan.transfer.reverted:
                self._skip(change, KeyState.LEASED)
            # A repeated undo will see that the lease has ended.
            elif any(write.lease in ended for write in change.writes):
                self._skip(change, KeyState.MODIFIED)

    def _delete_again(self, key: bytes, revision: int) -> None:
        """Do nothing. The base class deletes a key that it wrongly created, but this may be the only copy."""

    def _skip(self, change: Change, state: KeyState) -> None:
        with self._watch.lock:
            self._plan.skip(change, state)


def has_lease_ended(client: ClusterClient, lease: int) -> bool:
    """Return whether a lease has expired or was revoked. Raises EtcdError."""
    return not client.try_call(rpcs.LEASE_TIME_TO_LIVE, pb.LeaseTimeToLiveRequest(ID=lease)).grantedTTL
