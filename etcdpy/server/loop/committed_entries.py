"""Applies a member's committed entries in order, and returns the results to their proposers.

Entries are usually applied in the same Raft loop turn that commits them. Work that exceeds one step's row
budget, such as a backlog or a large entry (`server.apply.stepped_write`), continues as a scheduler job. The
applied index advances only after the last step of an entry. If the file is larger than memory, entries also
wait until their pages have been fetched (`server.apply.entry_fetches`).
"""

from collections import deque
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final

from google.protobuf.message import DecodeError

from etcdpy.raft import codec as raft_codec
from etcdpy.raft.messages import ConfChangeType
from etcdpy.server.apply.alarms import NOSPACE
from etcdpy.server.apply.entry_fetches import EntryFetches
from etcdpy.server.apply.large_txn_response import LargeTxnResponse
from etcdpy.server.apply.requests import decode_entry
from etcdpy.server.interfaces.errors import Damaged, NoSpace, PermanentlyRemoved, UnreadableEntry
from etcdpy.server.interfaces.proposals import Result
from etcdpy.server.interfaces.scheduler import SLICE_S
from etcdpy.server.member import member_log
from etcdpy.server.member.account_log import ACCOUNT_KINDS, log_change, version_of
from etcdpy.state.cluster.member import MalformedMember
from etcdpy.state.cluster.membership import MembershipError
from etcdpy.storage.backend.budget import UNLIMITED, StepBudget

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from etcdpy.raft.messages import Entry
    from etcdpy.server.agreement.trail import Trail
    from etcdpy.server.member.member import Member
    from etcdpy.server.tasks.tasks import BackgroundTasks
    from etcdpy.state.auth import AuthInfo
    from etcdpy.storage.backend import BackendError

# How long a member keeps running after applying its own removal. This lets it respond to the client that
# removed it, and lets its peers learn that the removal is committed.
REMOVED_STOP_DELAY_S: Final = 1.0
# A removed member gets no further entries, so its clients would wait in vain until it has stopped. It fails
# their requests after this time, in which it can still apply the entries that it has.
REMOVED_WAIT_S: Final = 0.1
# For these kinds, building the response can cost much more than the writes. Only the member whose client is
# waiting builds it.
_READING_KINDS: Final = frozenset({"txn", "delete_range"})
_ACCOUNT_KINDS: Final = ACCOUNT_KINDS  # compiled code looks up an imported name at each use
# A large entry takes longer to apply, even if it changes only one row. So each 4 KiB of entry data counts as
# one extra row in the step budget.
_ROW_BYTES_SHIFT: Final = 12
_NAME: Final = "entries"


class CommittedEntries:
    """The queue of committed entries that are not applied yet. The first entry may be partly applied.

    Args:
        on_membership_change: called after each configuration change.
        on_step: called after entries were applied outside a Raft loop turn.

    Attributes:
        waiting: the queued entries, without a gap. The first has the index after `Member.applied_index`.
        rows_left: the remaining row budget. It is reset at each Raft loop turn and each scheduler step.
        added_bytes: the size of all entries that were ever added. It only grows.
        awaits_flush: whether the first entry is large, and waits for a flush.
    """

    def __init__(
        self,
        member: Member,
        background: BackgroundTasks,
        on_membership_change: Callable[[], None],
        on_step: Callable[[], None],
    ) -> None:
        self._member = member
        self._pending = member.inbox.pending
        self._background = background
        self._on_membership_change = on_membership_change
        self._on_step = on_step
        self.waiting: deque[Entry] = deque()
        self._job = member.scheduler.job(_NAME, self._step, self.waiting.__len__)
        self._fetches = EntryFetches(self.waiting, self._job.wake)
        self.rows_left = member.scheduler.rows_max
        self._budget = StepBudget()  # of the current step
        self.added_bytes = 0
        self.awaits_flush = False
        # A copy of `history_id.is_deriving`, which stays false once it is false. It saves each later batch a
        # slow lookup in uncompiled code.
        self._may_derive_history_id = True
        # The backend already contains the entries up to this index. Replaying them after a restart only
        # advances the applied index.
        self._covered_index = member.state.backend.consistent_index
        self._trail: Trail = background.comparison.trail

    def add(self, entries: Sequence[Entry]) -> None:
        """Queue committed entries and apply as many as the row budget allows."""
        last_index = self._member.applied_index + len(self.waiting)
        assert entries[0].index == last_index + 1, f"applying {entries[0].index} after {last_index}"
        if self._may_derive_history_id:
            history_id = self._member.history_id
            if history_id.is_deriving:
                history_id.derive(entries)
            self._may_derive_history_id = history_id.is_deriving
        self.waiting.extend(entries)
        for entry in entries:
            self.added_bytes += len(entry.data)
        if self._apply_some():
            self._job.wake()

    def skip_to(self, index: int) -> None:
        """Drop all queued entries, because a snapshot at `index` has replaced the state."""
        self.waiting.clear()
        self.cover(index)

    def cover(self, index: int) -> None:
        """Continue with a new database, which already contains the entries up to `index`."""
        self.awaits_flush = False
        self._fetches.clear()
        self._covered_index = index
        self._trail = self._background.comparison.begin_epoch()
        self.resume()

    def resume(self) -> None:
        """Continue applying entries and loading leases, if there are any."""
        if self.waiting or self._member.state.lessor.is_loading:
            self._job.wake()

    def _step(self) -> bool:
        if self._member.is_stopped:  # a fetch may end after the database was closed
            return False
        lessor = self._member.state.lessor
        if lessor.is_loading:  # a snapshot's leases are loaded in steps, and entries may need them
            lessor.load_some()
            return True
        if self._member.node.has_unsaved_snapshot:
            # A received snapshot is being saved. It includes the waiting entries, and Raft already uses its
            # configuration, so they must not be applied. Raft delivers no more committed entries until the
            # snapshot is saved.
            return False
        self.rows_left = self._member.scheduler.rows_max
        has_more = self._apply_some()
        if self._member.state.damage.is_halted and self._background.repair.obstacle:
            self._skip_to_configuration()
        self._on_step()
        return has_more

    def _apply_some(self) -> bool:
        """Apply entries until the row budget is used up. Return whether more can be applied right away."""
        member = self._member
        waiting = self.waiting
        assert not member.node.has_unsaved_snapshot, "these entries would undo the snapshot's configuration"
        if self.awaits_flush or member.state.lessor.is_loading:
            return False
        damage = member.state.damage
        if not damage.is_healthy and not damage.applies_entries:
            return False
        ready_index = UNLIMITED
        # A fetch reads the entries' pages in a thread, so that applying does not wait for the disk. It may
        # read more than the entries need, and LMDB can crash on a damaged page. So there are no fetches once
        # damage is known.
        if member.state.backend.is_cold and waiting and not damage.is_found:
            backend = member.state.backend
            hub = member.state.hub
            ready_index = self._fetches.advance(backend, hub.has_previous_watchers, self._covered_index)
            if ready_index <= member.applied_index:
                return False
        started_at = member.clock()
        first_index = member.applied_index
        budget = StepBudget(self.rows_left)
        self._budget = budget
        trail = self._trail
        try:
            while waiting and budget.rows_left > 0 and self._apply(waiting[0]):
                entry = waiting.popleft()
                member.applied_index = entry.index
                member.applied_term = entry.term
                if entry.index > trail.applied:
                    trail.add()
                if budget.spend() or entry.index == ready_index:
                    budget.rows_left = 0
        except Exception as error:
            if not member.report_damage(error):
                raise
            member.halt()  # the entry stays first in the queue, to be applied after the repair
            return False
        finally:  # also runs if an entry fails, because the backend contains the earlier ones
            self.rows_left = budget.rows_left
            if member.applied_index > self._covered_index:
                # During the replay after a restart, the backend is ahead of the applied index. The backend's
                # consistent index must not move back, or entries would be applied twice after the next crash.
                member.state.backend.set_consistent(member.applied_index, member.applied_term)
        if member.state.hub.outbox.pending_revisions:
            self._background.watch_delivery.deliver()
        self._record(started_at, member.applied_index - first_index)
        return bool(waiting) and not self.awaits_flush

    def _skip_to_configuration(self) -> None:
        """Apply the waiting configuration changes of a halted member, and skip the entries before them.

        A member with a damaged database halts: it applies no entries until a peer repairs it. Raft forbids a
        campaign while a configuration change is unapplied. If this member has the only complete log, no other
        can win, and the cluster would have no leader.

        Skipping the other entries is safe, because a halted state is never flushed or served, and only a
        database that contains them can replace it.
        """
        member = self._member
        changes = [entry for entry in self.waiting if entry.type]
        if not changes:
            return
        member.reads.fail(Damaged())
        for entry in changes:
            self._apply_conf_change(entry, entry.index <= self._covered_index)
        while member.applied_index < changes[-1].index:
            entry = self.waiting.popleft()
            member.applied_index = entry.index
            member.applied_term = entry.term

    def _record(self, started_at: float, entries: int) -> None:
        member = self._member
        operations = member.state.applier.touched
        if operations:
            now = member.clock()
            took_s = now - started_at
            member.metrics.batch_applied(operations, took_s, now)
            if took_s > SLICE_S:
                member.scheduler.note(_NAME, took_s)
            if took_s > member.config.warning_apply_duration_s:
                member.metrics.slow_applies += 1
                member_log.applied_slowly(member.log, took_s, member.config.warning_apply_duration_s, entries)

    def _apply(self, entry: Entry) -> bool:
        """Apply an entry, or its next step. Return whether it is complete."""
        member = self._member
        index = entry.index
        assert index == member.applied_index + 1, f"applying {index} after {member.applied_index}"
        is_covered = index <= self._covered_index
        self._budget.rows_left -= 1
        if entry.type:  # NORMAL is 0
            self._apply_conf_change(entry, is_covered)
        elif is_covered:
            pass
        elif entry.data:
            return self._apply_request(entry)
        elif member.is_leader and entry.term == member.raft_term and not member.state.lessor.is_primary:
            # A new leader's first entry is empty. Once that is applied, so are all grants and revocations of
            # earlier terms. From now on, this member manages lease expiry.
            member.state.lessor.promote(member.clock(), member.lease_extension_s)
        return True

    def _apply_request(self, entry: Entry) -> bool:
        applier = self._member.state.applier
        budget = self._budget
        request: Any = None
        if applier.is_busy:
            result = applier.resume(budget.rows_left + 1)
        else:
            try:
                decoded = decode_entry(entry.data)
            except DecodeError as error:
                raise UnreadableEntry(entry.index, entry.term, error) from error
            if decoded is None:
                return True
            kind, request, info = decoded
            if kind in _ACCOUNT_KINDS:
                result = self._change_account(kind, request, info, entry.index)
            else:
                needs_response = kind not in _READING_KINDS or entry.data in self._pending
                result = applier.apply(kind, request, info, entry.index, needs_response, budget.rows_left + 1)
        budget.rows_left -= applier.rows + (len(entry.data) >> _ROW_BYTES_SHIFT)
        if result is not None:
            self._answer(entry, applier.kind_name, request, result)
            return True
        self._fetches.count_step(applier.rows)
        if applier.needs_flush:
            self._flush()
        return False

    def _change_account(self, kind: str, request: Any, info: AuthInfo, index: int) -> Result | None:
        state = self._member.state
        before = version_of(state.auth)
        result = state.applier.apply(kind, request, info, index, True, self._budget.rows_left + 1)
        if version_of(state.auth) != before:
            log_change(self._member.log, kind, request, info.username)
        return result

    def _flush(self) -> None:
        """Flush earlier entries before a large entry is staged, then resume the large entry."""
        member = self._member
        backend = member.state.backend

        def flushed(error: BackendError | None) -> None:
            # On error, the member is exiting or a snapshot has replaced the backend.
            if error is None and member.state.backend is backend:
                self.awaits_flush = False
                self._job.wake()

        self.awaits_flush = True
        if member.applied_index > self._covered_index:
            backend.set_consistent(member.applied_index, member.applied_term)
        backend.flush_before_staging(flushed)

    def _answer(self, entry: Entry, kind: str, request: Any, result: Result) -> None:
        """Pass a result to the pending proposal for this entry, if there is one."""
        member = self._member
        proposal = self._pending.take(entry.data)
        if proposal is not None:
            member.metrics.requests.answered(kind, proposal.started_at)
        if kind == "alarm":
            self._background.space.alarm.applied(request, entry.data)
        error = result.error
        if error is not None and isinstance(error, NoSpace) and not member.state.alarms.is_active(NOSPACE):
            member_log.quota_exceeded(member.log, member.state.quota.limit_bytes)
            self._background.space.alarm.raise_for_quota(
                lambda: None if proposal is None else proposal.done(result)
            )
        elif proposal is None:
            if isinstance(result.response, LargeTxnResponse):
                # The proposal has timed out between two steps. Nothing will read the response, so release
                # what it holds.
                result.response.close()
        elif kind == "compaction" and request.physical and error is None:
            self._background.compactions.when_finished(
                lambda failure: proposal.done(result if failure is None else Result(error=failure))
            )
        else:
            proposal.done(result)

    def _apply_conf_change(self, entry: Entry, is_covered: bool) -> None:
        member = self._member
        change = raft_codec.decode_conf_change(entry.data)
        proposal = self._pending.take(entry.data)
        error: Exception | None = None
        if is_covered:
            # Raft's initial configuration already includes this change. Node ID 0 makes it a no-op.
            change = replace(change, node_id=0)
        else:
            try:
                member.state.membership.apply(change)
            except (MembershipError, MalformedMember) as refusal:
                error = refusal
                change = replace(change, node_id=0)
        member.node.apply_conf_change(change)
        member.refresh_configuration()
        if not is_covered:
            self._on_membership_change()
        if change.node_id == member.member_id and change.type is ConfChangeType.REMOVE_NODE:
            member_log.removed(member.log)
            self._background.call_later(REMOVED_WAIT_S, member.fail_requests)
            self._background.call_later(REMOVED_STOP_DELAY_S, lambda: member.on_failure(PermanentlyRemoved()))
        if proposal is not None:
            proposal.done(Result(error=error))
