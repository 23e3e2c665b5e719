"""Writes the pending changes of a plan, in transactions that fail if one of their keys has changed.

A transaction with an unknown outcome is retried. If both copies arrive, the comparisons of the second one
fail, with one exception: etcd cannot distinguish a deleted key from one that never existed. A delayed
transaction that only creates keys therefore succeeds again if other clients have deleted all of those keys in
the meantime.
"""

import time
from collections.abc import Callable, Sequence
from itertools import islice, tee
from typing import Final

from etcdpy.client import rpcs
from etcdpy.client.batch_limits import Limits
from etcdpy.client.errors import EtcdError, NoSpace, Unavailable
from etcdpy.client.transport.retry import exceeds_limit
from etcdpy.tools.changes.plan import Change, KeyState, Plan, WriteKind, transaction
from etcdpy.tools.changes.plan_watch import Attempt, PlanWatch
from etcdpy.tools.resuming_watch import RETRY_SECONDS
lazy from etcdpy.proto import rpc_pb2 as pb
lazy from etcdpy.tools.client import ClusterClient

# Maximum number of consecutive failures. Together, the pauses between them outlast a leader election.
FAILURES_MAX: Final = 8


class PlanWriter:
    """Sends one transaction at a time and uses the watch to determine the outcome for each key.

    Args:
        is_atomic: send nothing unless one transaction can bring all keys into their target state.
        is_guarded: send nothing if a key is modified before the first transaction is applied.
        may_split: if false, send nothing unless one transaction holds all pending changes.
        check: is called before each transaction, and raises CommandError to end the run.

    Attributes:
        revisions: the revisions of the applied transactions.
        is_stopping: set it to stop waiting for a cluster that does not respond.
    """

    def __init__(
        self,
        client: ClusterClient,
        plan: Plan,
        watch: PlanWatch,
        limits: Limits,
        *,
        is_atomic: bool = False,
        is_guarded: bool = False,
        may_split: bool = True,
        check: Callable[[], None] = lambda: None,
    ) -> None:
        self.revisions: set[int] = set()
        self.is_stopping = False
        self._client = client
        self._plan = plan
        self._watch = watch
        self._limits = limits
        self._is_atomic = is_atomic
        self._is_guarded = is_guarded
        self._may_split = may_split and not is_atomic
        self._check = check
        self._first_id = 0
        self._failures = 0

    def write_next(self) -> int | None:
        """Send one transaction. Return how many keys it wrote, or None if none are left. Raises EtcdError."""
        with self._watch.lock:
            changes = self._next_changes()
            attempt = Attempt(changes)
            self._watch.attempts.append(attempt)
        self.settle_lost_responses()
        if not changes:
            return None
        self._watch.check()
        self._check()
        try:
            response = self._client.try_call(rpcs.TXN, transaction(changes))
        except EtcdError as error:
            self._handle_error(error, attempt, changes)
            return 0
        self._failures = 0
        if response.succeeded:
            self._settle(attempt, response.header.revision)
            return len(changes)
        self._record_conflict(attempt, changes, response)
        self._forget(attempt)
        return 0

    def conclude(self) -> Attempt | None:
        """Add lost transactions that were applied to `revisions`. Return one that may still commit, if any.

        The caller must hold the watch's lock.
        """
        undecided = None
        for attempt in self._watch.attempts:
            if revision := attempt.find_revision():
                if attempt.is_lost:
                    self.revisions.add(revision)
            elif attempt.may_commit_after(self._watch.revision):
                undecided = attempt
        return undecided

    def _next_changes(self) -> list[Change]:
        pending, measured = tee(self._plan.pending(self._first_id))
        changes = list(islice(pending, next(self._limits.divide(change.size for change in measured), 0)))
        if self._is_atomic and self._plan.count(KeyState.MODIFIED):
            return []
        if not self._may_split and len(changes) < self._plan.count(KeyState.PENDING):
            return []
        if self._is_guarded and not self.revisions and self._plan.count(KeyState.MODIFIED):
            return []
        if changes:
            self._first_id = changes[0].id
        return changes

    def _record_conflict(self, attempt: Attempt, changes: Sequence[Change], response: pb.TxnResponse) -> None:
        """Wait until the watch reports the write that has made the transaction's comparisons fail."""
        self._watch.wait_for(lambda: attempt.first_writes)

    def _handle_error(self, error: EtcdError, attempt: Attempt, changes: Sequence[Change]) -> None:
        attempt.is_lost = error.maybe_applied
        if not error.maybe_applied:
            self._forget(attempt)
        elif isinstance(error, NoSpace):
            # This response is final, but the transaction that crosses the quota is still applied.
            self._watch.catch_up()
            self.settle_lost_responses()
            attempt.is_lost = False
        if not exceeds_limit(error):
            self._pause_or_raise(error)
            self._retry(self._watch.catch_up)
        elif len(changes) > 1:  # another member may have lower limits
            self._limits = Limits(len(changes) // 2, self._limits.size)
        else:
            with self._watch.lock:
                self._plan.set_state(changes[0].id, KeyState.TOO_LARGE)

    def settle_lost_responses(self) -> None:
        """Finalize any unanswered transactions whose writes the watch has seen. Keep tracking the others."""
        with self._watch.lock:
            found = [(attempt, attempt.find_revision()) for attempt in self._watch.attempts]
        for attempt, revision in found:
            if revision:
                self._failures = 0
                self._settle(attempt, revision)

    def _settle(self, attempt: Attempt, revision: int) -> None:
        """Record an applied transaction, and delete any keys that it should not have created.

        This happens if another client creates and deletes a key just before the transaction, and the watch
        reports it too late.
        """
        self.revisions.add(revision)
        self._watch.wait_for(lambda: self._watch.revision >= revision)
        self._forget(attempt)
        for key, first_write in attempt.first_writes.items():
            if first_write < revision:
                self._delete_again(key, revision)

    def _delete_again(self, key: bytes, revision: int) -> None:
        request = transaction([Change(0, key, WriteKind.DELETE, revision, 0, b"")])

        def delete() -> None:
            response = self._client.try_call(rpcs.TXN, request)
            if response.succeeded:
                self._watch.wait_for(lambda: self._watch.revision >= response.header.revision)

        self._retry(delete)

    def _forget(self, attempt: Attempt) -> None:
        with self._watch.lock:
            self._watch.attempts.remove(attempt)

    def _retry(self, work: Callable[[], None]) -> None:
        """Retry `work` on errors. Unlike client retries, the failure limit spans the whole plan."""
        while True:
            try:
                work()
            except EtcdError as error:
                if self.is_stopping:
                    raise
                self._pause_or_raise(error)
            else:
                return

    def _pause_or_raise(self, error: EtcdError) -> None:
        self._failures += 1
        may_pass = error.maybe_applied or isinstance(error, Unavailable) or "too many requests" in error.text
        if not may_pass or isinstance(error, NoSpace) or self._failures >= FAILURES_MAX:
            raise error
        time.sleep(RETRY_SECONDS * (self._failures - 1))
