"""A cluster member: feeds requests, messages and ticks to Raft, and holds the replicated state.

Requests arrive through `propose` and `confirm_read`, peer messages through `step`, and clock ticks through
`tick`. `server.raft_loop` takes Raft's output from `next_ready` and passes it to `apply`.
`server.committed_entries` applies the entries and returns their results.

Everything runs on the event loop. A member owns no sockets, threads or clock.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final

from mypy_extensions import mypyc_attr

from etcdpy.raft import codec as raft_codec
from etcdpy.raft.messages import MessageType, Role
from etcdpy.server.apply.repeated_logins import repeat_forwarded_login, repeat_login
from etcdpy.server.apply.requests import kind_of, wrap_request
from etcdpy.server.committed_entries import CommittedEntries
from etcdpy.server.errors import (
    CallerDeadline,
    LeaderChanged,
    RequestTooLarge,
    Stopped,
    Timeout,
    TimeoutDueToConnectionLost,
    TimeoutDueToLeaderFail,
    TimeoutLeaderTransfer,
    TooManyRequests,
    UnreadableEntry,
)
from etcdpy.server.forwarded_proposals import ForwardedProposals
from etcdpy.server.inbox import Inbox
from etcdpy.server.leader_monitor import LeaderMonitor
from etcdpy.server.linearizable_reads import ReadQueue
from etcdpy.server.lost_proposals import LostProposals
from etcdpy.server.proposals import PendingProposal, PendingProposals, Result
from etcdpy.server.quorum_contact import QuorumContact
from etcdpy.server.report import member_log
from etcdpy.server.report.counters import MemberMetrics
from etcdpy.state.auth import NO_USER, AuthInfo

if TYPE_CHECKING:
    from collections.abc import Callable

    from google.protobuf.message import Message

    from etcdpy.config.logs.logger import Logger
    from etcdpy.config.settings import Config
    from etcdpy.raft.messages import ConfChange, Ready, Snapshot, SoftState
    from etcdpy.raft.messages import Message as RaftMessage
    from etcdpy.raft.raw_node import RawNode
    from etcdpy.server.background.tasks import BackgroundTasks
    from etcdpy.server.history import History
    from etcdpy.server.linearizable_reads import ReadDone
    from etcdpy.server.membership_changes import Connections
    from etcdpy.server.platform import Platform
    from etcdpy.server.proposals import Done, RequestIds
    from etcdpy.server.state import State

# Backpressure: new proposals wait while more than this many committed entries are unapplied.
UNAPPLIED_ENTRIES_MAX: Final = 5000
# With more unapplied entries than this, a follower drops incoming appends to bound the size of its log.
UNAPPLIED_ENTRIES_OF_FOLLOWER_MAX: Final = 100_000
# Memory limit for proposals that Raft has not accepted yet. Above it, new proposals are rejected.
WAITING_BYTES_MAX: Final = 128 << 20
# A heartbeat is late when this many intervals have passed since the last one.
LATE_HEARTBEATS: Final = 2


@dataclass(frozen=True, slots=True)
class Identity:
    """The IDs of a member and its cluster."""

    member_id: int
    cluster_id: int


@mypyc_attr(allow_interpreted_subclasses=True)
class Member:
    """One member of a cluster. `server.runtime` and `embed` connect it to the disk, network and clock.

    Attributes:
        applied_index: index of the last applied entry; `applied_term` is its term.
        is_learner: whether this member is a non-voting learner.
        is_overloaded: whether backend flushes are so far behind that new writes must wait.
        is_short_of_disk: whether each new write must be checked against the free disk space.
        is_stopped: whether the member has stopped. Its WAL and backend may then be closed at any time.
        leader_found_at: when the current leader became known, on this member's clock.
        outgoing_snapshots: number of snapshots being sent to followers. The entries after them must be kept.
        snapshot_sent_at: when the last snapshot was sent to a follower, on this member's clock.
        on_work: called when Raft may have new output; wakes the Raft loop.
        on_applied: called when entries have been applied outside a Raft loop turn.
        on_failure: called once with the fatal error that stops the member.
        install_snapshot: replaces the database with a received snapshot and returns the new state.
    """

    background: BackgroundTasks
    connections: Connections
    history: History
    install_snapshot: Callable[[Snapshot], State]

    def __init__(
        self,
        config: Config,
        identity: Identity,
        node: RawNode,
        state: State,
        request_ids: RequestIds,
        platform: Platform,
        log: Logger,
    ) -> None:
        self.config = config
        self.member_id = identity.member_id
        self.cluster_id = identity.cluster_id
        self.node = node
        self.state = state
        self.request_ids = request_ids
        self.clock = clock = platform.clock
        self.scheduler = platform.scheduler
        self.log = log
        self.metrics = MemberMetrics()
        self.on_work: Callable[[], None] = lambda: None
        self.on_applied: Callable[[], None] = lambda: None
        self.on_leader_change: Callable[[int], None] = lambda leader: None
        self.on_membership_change: Callable[[], None] = lambda: None
        self.on_state_replaced: Callable[[], None] = lambda: None
        self.on_failure: Callable[[Exception], None] = lambda error: None
        self.outgoing_snapshots = 0
        self.snapshot_sent_at: float | None = None

        self.applied_index = node.applied
        self.applied_term = node.term_at(node.applied) or 0
        election_s = config.election_timeout_ms / 1000
        self.request_timeout_s = 5 + 2 * election_s
        self._prioritizes_revokes = config.features["PriorityRequest"]
        self._pending = PendingProposals(self.request_timeout_s)
        self._reads = ReadQueue(request_ids.next, self.request_timeout_s)
        self._leader_monitor = LeaderMonitor(self)
        self._lost = LostProposals(self, self._pending)
        self._inbox = Inbox(self._pending, self._lost.handed_over)
        self._forwarded = ForwardedProposals(node, clock, election_s)
        self.quorum_contact = QuorumContact(
            node, platform.boot_clock, config.election_ticks, config.heartbeat_interval_ms / 1000
        )
        self.committed = CommittedEntries(self, self._pending)
        self._transfers: list[tuple[int, float, Callable[[Exception | None], None]]] = []
        self.is_stopped = False
        self._has_failed = False
        self.is_overloaded = False
        self.is_short_of_disk = False
        self._is_alone = False
        self.is_learner = False
        self.refresh_configuration()
        self._leader = 0
        self.leader_found_at: float | None = None
        self._ticked_at = clock()
        self._late_s = LATE_HEARTBEATS * config.heartbeat_interval_ms / 1000

    # Properties for response headers, status and metrics.

    @property
    def raft_term(self) -> int:
        return self.node.term

    @property
    def leader_id(self) -> int:
        """Member id of the leader; 0 if none is known."""
        return self.node.leader

    @property
    def commit_index(self) -> int:
        return self.node.commit

    @property
    def role(self) -> Role:
        return self.node.role

    @property
    def is_leader(self) -> bool:
        return self.node.role is Role.LEADER

    @property
    def is_confirmed_leader(self) -> bool:
        """Whether this member is the leader and any successor will honor a lease renewal confirmed now.

        This is false during a leadership transfer, because the target may take over at any later time. If the
        target is a Go member, a renewal there cancels the lease extension that was meant to cover this
        member's renewals.
        """
        return self.node.is_leader_without_transfer and self.quorum_contact.is_recent()

    @property
    def lease_extension_s(self) -> float:
        """The time that a new leader adds to all leases, because the old leader may still renew them.

        A deposed leader of this release stops renewing within one election timeout (`server.quorum_contact`).
        etcd and earlier etcdpy releases take two. In a normal (not early) election, one timeout has already
        passed.
        """
        return (2 if self.node.is_elected_early else 1) * self.config.election_timeout_ms / 1000

    @property
    def pending_proposals(self) -> int:
        """Number of proposals that have not been applied."""
        return len(self._pending)

    @property
    def pending_bytes(self) -> int:
        """Total size in bytes of the proposals that have not been applied."""
        return self._pending.size_bytes

    @property
    def slow_reads(self) -> int:
        """Number of read index retries."""
        return self._reads.slow

    @property
    def failed_reads(self) -> int:
        """Number of read index requests that timed out."""
        return self._reads.failed

    # Proposals.

    def propose(
        self, kind: str, data: bytes, done: Done, info: AuthInfo = NO_USER, *, as_leader: bool = False
    ) -> None:
        """Propose a request. `done` is called once, with the result or the error.

        Args:
            kind: field name in InternalRaftRequest.
            data: the request in canonical form. Every member, including this one, decodes it from the entry.
            done: called on the event loop after this member has applied the entry.
            info: the user, if auth is enabled.
            as_leader: see `propose_as_leader`.
        """
        if self.is_stopped:
            done(Result(error=Stopped()))
            return
        # Revocations may bypass the limit, because unrevoked leases hold memory and keys that add to the
        # load.
        if (
            self._inbox.request_bytes > WAITING_BYTES_MAX
            and not as_leader
            and not (kind == "lease_revoke" and self._prioritizes_revokes)
        ):
            done(Result(error=TooManyRequests()))
            return
        encoded = wrap_request(kind, data, self.request_ids.next_encoded(), info.username, info.revision)
        if len(encoded) > self.config.max_request_bytes:
            self.metrics.requests.observe(kind, 0.0)  # etcd counts it as a success
            done(Result(error=RequestTooLarge()))
            return
        self._pending.add(PendingProposal(encoded, done, self.clock()))
        if as_leader:
            self._inbox.decisions.append((self._led_term, encoded))
        elif kind == "authenticate" and self.state.membership.may_include_3_5:
            for copy in repeat_login(encoded):
                self._inbox.add_request(copy)
        else:
            self._inbox.add_request(encoded)
        self.on_work()

    def propose_entry(self, encode: Callable[[int], bytes], done: Done, *, as_leader: bool = False) -> None:
        """Propose an entry for the extension. Its size is not checked here.

        Args:
            encode: builds the entry data from a request ID.
            done: called once, with the extension's result or the error.
            as_leader: see `propose_as_leader`.
        """
        if self.is_stopped:
            done(Result(error=Stopped()))
            return
        if self._inbox.request_bytes > WAITING_BYTES_MAX and not as_leader:
            done(Result(error=TooManyRequests()))
            return
        encoded = encode(self.request_ids.next())
        self._pending.add(PendingProposal(encoded, done, self.clock()))
        if as_leader:
            self._inbox.decisions.append((self._led_term, encoded))
        else:
            self._inbox.add_request(encoded)
        self.on_work()

    def propose_internal(self, kind: str, message: Message, done: Done | None = None) -> None:
        """Propose a request on behalf of the server itself, with root permissions."""
        self.propose(kind, message.SerializeToString(), done or _ignore, self.state.auth.root)

    def propose_as_leader(self, kind: str, message: Message, done: Done | None = None) -> None:
        """Propose a request that only the leader may make, such as revoking an expired lease.

        The proposal is tied to the current term. If this member is not the leader of that term when the
        proposal reaches Raft, it fails with `LeaderChanged`. It is never forwarded to another leader.
        """
        data = message.SerializeToString()
        self.propose(kind, data, done or _ignore, self.state.auth.root, as_leader=True)

    def propose_empty(self) -> None:
        """Append a no-op entry to the log. Does nothing if this member is not the leader."""
        self._inbox.decisions.append((self._led_term, b""))
        self.on_work()

    def propose_conf_change(self, change: ConfChange, done: Done) -> None:
        """Propose a configuration change. `done` is called when it is applied, rejected or timed out.

        The leader silently drops a change while an earlier change is unapplied. The dropped change times out.
        """
        if self.is_stopped:
            done(Result(error=Stopped()))
            return
        change = replace(change, id=self.request_ids.next())
        encoded = raft_codec.encode_conf_change(change)
        self._pending.add(PendingProposal(encoded, done, self.clock()))
        self._inbox.changes[encoded] = change
        self.on_work()

    @property
    def _led_term(self) -> int:
        """The term in which this member is the leader; 0 if it is not."""
        return self.node.term if self.node.role is Role.LEADER else 0

    # Reads.

    def confirm_read(self, done: ReadDone) -> None:
        """Call `done(None)` once the local state can serve a linearizable read, or `done(error)`."""
        if self.is_stopped:
            done(Stopped())
            return
        if self._is_alone and 0 < self.node.read_index_alone() <= self.applied_index:
            done(None)
            return
        self._reads.add(done)
        self.on_work()

    def confirm_leader(self, done: ReadDone) -> None:
        """Like `confirm_read`, but do not wait for entries to be applied, which can take seconds."""
        if self.is_stopped:
            done(Stopped())
            return
        self._reads.add_leader_check(done)
        self.on_work()

    def when_caught_up(self, done: ReadDone) -> None:
        """Call `done(None)` once all currently committed entries are applied, or `done(error)`."""
        if self.is_stopped:
            done(Stopped())
        elif self.applied_index >= self.node.commit:
            done(None)
        else:
            self._reads.wait_for(self.node.commit, done)

    # Messages, time and leadership.

    def step(self, message: RaftMessage) -> None:
        """Process a Raft message from a peer."""
        if self.is_stopped:
            return
        self._leader_monitor.received(message)
        if self._lost.terms:
            self._lost.received(message)
        if message.type is MessageType.PROP:
            is_repeated = self.state.membership.may_include_3_5
            self._forwarded.step(repeat_forwarded_login(message) if is_repeated else message)
        elif (
            message.type is MessageType.APP
            and len(self.committed.waiting) > UNAPPLIED_ENTRIES_OF_FOLLOWER_MAX
        ):
            return  # drop it; the leader will resend the entries
        else:
            self.node.step(message)
        self.on_work()

    def tick(self) -> None:
        """Advance Raft's clock and process timeouts. Called once per heartbeat interval."""
        self._leader_monitor.report()
        self.quorum_contact.mark()
        self.node.tick()
        now = self.clock()
        self._count_late_heartbeats(now)
        self._pending.expire(now, self._timeout_error)
        self._lost.check()
        self._forwarded.expire()
        self._reads.expire(now)
        context = self._reads.retry(now)
        if context is not None:
            self.node.read_index(context)
        if self._transfers:
            self._check_transfers(now)
        self.background.tick(now)

    def _count_late_heartbeats(self, now: float) -> None:
        """Count heartbeats that were late because the process was paused or busy."""
        last, self._ticked_at = self._ticked_at, now
        if now - last > self._late_s and self.is_leader:
            self.metrics.late_heartbeats += len(self.state.membership.members) - 1

    def transfer_leadership(self, target_id: int, done: Callable[[Exception | None], None]) -> None:
        """Transfer leadership to another voter. Call `done` when the transfer completes or times out."""
        if self.is_stopped:
            done(Stopped())
            return
        self.node.transfer_leader(target_id)
        self._transfers.append((target_id, self.clock() + self.request_timeout_s, done))
        self.on_work()

    def _check_transfers(self, now: float) -> None:
        unfinished = []
        for target_id, deadline, done in self._transfers:
            if self.node.leader == target_id:
                done(None)
            elif now >= deadline:
                done(TimeoutLeaderTransfer())
            else:
                unfinished.append((target_id, deadline, done))
        self._transfers = unfinished

    def _timeout_error(self, proposal: PendingProposal) -> Exception:
        """Withdraw a proposal that has timed out, and return the error that etcd reports for it."""
        self.metrics.proposals_failed += 1
        started_at = proposal.started_at
        is_proposed = not self._inbox.withdraw(proposal.data)
        kind = kind_of(proposal.data)
        if kind:
            # etcd counts a request as failed here only if Raft never accepted it.
            self.metrics.requests.observe(kind, self.clock() - started_at, success=is_proposed)
        if not is_proposed:
            return CallerDeadline()
        found_at = self.leader_found_at
        election_s = 2 * self.config.election_timeout_ms / 1000
        if found_at is not None and found_at - election_s <= started_at <= found_at:
            return TimeoutDueToLeaderFail()
        return TimeoutDueToConnectionLost() if self._was_disconnected(started_at) else Timeout()

    def _was_disconnected(self, since: float) -> bool:
        """Return whether a connection that proposals depend on has been down at any time after `since`.

        A follower needs its connection to the leader. The leader needs connections to a quorum.
        """
        leader = self.node.leader
        if not leader:
            return False

        def is_connected(member_id: int) -> bool:
            active_since = self.connections.active_since(member_id)
            return active_since is not None and active_since < since

        if leader != self.member_id:
            return not is_connected(leader)
        members = self.state.membership.members
        connected = sum(member.id == self.member_id or is_connected(member.id) for member in members)
        return connected <= len(members) // 2

    # Called by the raft loop.

    def next_ready(self) -> Ready | None:
        """Pass the queued requests to Raft, and return Raft's next output, if any."""
        node, inbox = self.node, self._inbox
        if self._forwarded.held:
            self._forwarded.release()
        if inbox.decisions:
            for data in inbox.propose_decisions(node, self._led_term):
                if (proposal := self._pending.take(data)) is not None:
                    proposal.done(Result(error=LeaderChanged()))
        if inbox.requests and (node.leader == self.member_id or self._can_forward()):
            # Backpressure: hold new writes while many earlier ones are unapplied or unflushed.
            is_behind = self.is_overloaded or len(self.committed.waiting) > UNAPPLIED_ENTRIES_MAX
            if not is_behind:
                inbox.propose_requests(node)
        if inbox.changes and (node.leader == self.member_id or self._can_forward()):
            inbox.propose_changes(node)
        if self._reads.arrived:
            context = self._reads.next_round(self.clock())
            if context is not None:
                node.read_index(context)
        if node.lagging_followers:
            self.background.catch_up.wake()
        return node.ready() if node.has_ready() else None

    def _can_forward(self) -> bool:
        """Return whether a proposal can be forwarded to a reachable leader.

        Messages to a leader that has just died would be lost. Proposals kept in the inbox go to the next
        leader instead.
        """
        leader = self.node.leader
        return leader != 0 and not self.connections.is_lost(leader)

    def apply(self, ready: Ready) -> None:
        """Process a `Ready`: leader change, received snapshot, read indexes and committed entries."""
        if ready.soft_state is not None:
            self._leadership_changed(ready.soft_state)
        if ready.snapshot is not None:
            self._replace_state(ready.snapshot)
        for read_state in ready.read_states:
            self._reads.confirm(read_state.context, read_state.index)
        if ready.committed_entries:
            self.committed.add(ready.committed_entries)
        if self._lost.terms and self._lost.terms[0].number < self.applied_term:
            self._lost.check()
        if self._reads.confirmed:
            self._reads.release(self.applied_index)

    # Called while entries are applied.

    def report_applied(self) -> None:
        """Wake the waiters for entries that were applied outside a Raft loop turn."""
        self._reads.release(self.applied_index)
        self._lost.check()
        self.on_applied()

    def refresh_configuration(self) -> None:
        """Update this member's cached voter and learner status after Raft's configuration has changed."""
        self._is_alone = self.node.is_alone
        self.is_learner = self.member_id in self.node.conf_state.learners

    def _replace_state(self, snapshot: Snapshot) -> None:
        """Replace the state with a received snapshot, which is already on disk and recorded in the WAL."""
        assert snapshot.index > self.applied_index, (
            f"snapshot at {snapshot.index}, {self.applied_index} applied"
        )
        self.metrics.installing_snapshot = 1
        self.state = self.install_snapshot(snapshot)
        self.metrics.installing_snapshot = 0
        self.applied_index, self.applied_term = snapshot.index, snapshot.term
        self.committed.skip_to(snapshot.index)
        self.refresh_configuration()
        self.background.state_replaced()
        self.on_state_replaced()

    def _leadership_changed(self, soft_state: SoftState) -> None:
        now = self.clock()
        member_log.leader_changed(self.log, soft_state, self.node.term)
        if soft_state.leader != self._leader:
            if soft_state.leader:
                self.metrics.leader_changes += 1
                self.leader_found_at = now
                # The previous leader may have lost the request for a read index.
                context = self._reads.retry(now, at_once=True)
                if context is not None:
                    self.node.read_index(context)
            self._leader = soft_state.leader
        if not self.is_leader:
            self.state.lessor.demote()
        if soft_state.leader:
            self.background.leader_found()
        self.on_leader_change(soft_state.leader)

    # Failures and shutdown.

    def run(self, callback: Callable[[], None]) -> None:
        """Run a callback, and stop the member if it raises an exception.

        After an exception in the middle of a change, the state can no longer be trusted. Also, a timer that
        is not rescheduled would silently disable part of the member.
        """
        try:
            callback()
        except UnreadableEntry as error:
            self.fail("failed to apply a committed entry", error)
        except Exception as error:
            # The unflushed batch may hold a partly applied entry, so it must not be written. The WAL has the
            # entry.
            self.state.backend.stop_writing()
            if self.fail_if_damaged(error):
                return
            if not self.is_stopped:
                self.fail("stopping after an internal error", error)
            raise

    def fail_if_damaged(self, error: Exception) -> bool:
        """Stop the member if an error shows that the database is unreadable, and return whether it does.

        The error may also come from a client RPC.
        """
        damage = self.state.backend.explain(error)
        if damage is not None and not self.is_stopped:
            self.fail("failed to read the database", damage)
        return damage is not None

    def fail(self, message: str, error: Exception) -> None:
        """Stop this member after a fatal error. Later errors are ignored as consequences of the first."""
        if self._has_failed:
            return
        self._has_failed = True
        self.on_failure(error)  # call this first: the rest may fail if memory is exhausted
        member_log.failed(self.log, message, error)
        self.stop()

    def stop(self) -> None:
        """Fail all pending requests and reject new ones."""
        self.is_stopped = True
        self._inbox.clear()
        self._pending.fail_all(Stopped())
        transfers, self._transfers = self._transfers, []
        for _, _, transferred in transfers:
            transferred(Stopped())
        self._reads.fail(Stopped())


def _ignore(result: Result) -> None:
    """Default callback: does nothing."""
