"""Drives Raft: passes it requests, messages and ticks, then saves, sends and applies its output.

Raft does no I/O itself, and returns its output as one `Ready` at a time. A save takes much longer than the
rest, so other work overlaps with it. While the new entries of a `Ready` are being saved, its committed
entries are applied, and new requests accumulate for the next `Ready`. A leader sends its messages before the
save finishes (Raft thesis, section 10.2.1). A follower sends them afterwards, because they acknowledge that
the entries are on its disk.
"""

from enum import Enum, auto
from functools import partial
from typing import TYPE_CHECKING, Final

from mypy_extensions import mypyc_attr

from etcdpy.foundation.memory import scale_to_memory
from etcdpy.raft.messages import MessageType, Role
from etcdpy.server.apply.repeated_logins import repeat_forwarded_login
from etcdpy.server.interfaces.damage import PhaseTrigger
from etcdpy.server.interfaces.errors import LeaderChanged
from etcdpy.server.interfaces.proposals import Result
from etcdpy.server.loop.committed_entries import CommittedEntries
from etcdpy.server.loop.forwarded_proposals import ForwardedProposals
from etcdpy.server.loop.leader_monitor import LeaderMonitor
from etcdpy.server.loop.lost_proposals import LostProposals
from etcdpy.server.loop.pauses import Pauses
from etcdpy.server.member import member_log
from etcdpy.server.repair.stalls import STALL_TIMEOUTS, extra_flush_s

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from etcdpy.raft.messages import Message, Ready, Snapshot, SoftState
    from etcdpy.server.disk.log_writer import Disk, RaftStorage
    from etcdpy.server.interfaces.peers import Peers, Transport
    from etcdpy.server.loop.ticker import Ticker
    from etcdpy.server.member.member import Member
    from etcdpy.server.member.state import State
    from etcdpy.server.repair.stalls import RecentStalls
    from etcdpy.server.tasks.tasks import BackgroundTasks

# Raft can commit entries faster than the member applies them, and they wait in memory. So new proposals wait
# while more than this many committed entries are unapplied.
UNAPPLIED_ENTRIES_MAX: Final = 5000
# The leader needs only a quorum, so it does not wait for a slow follower. A follower with more unapplied
# entries than this drops incoming appends to limit the size of its log.
UNAPPLIED_ENTRIES_OF_FOLLOWER_MAX: Final = scale_to_memory(20_000, 100_000)
# A heartbeat is late when this many intervals have passed since the previous heartbeat.
LATE_HEARTBEATS: Final = 2
# Applied writes stay in memory until a flush stores them, and only one flush runs at a time. New writes are
# held back while more than this many operations are queued behind the running flush.
OVERLOAD_OPERATIONS: Final = scale_to_memory(40_000, 400_000)
# The same limit for bytes. Entries stay in memory until a flush allows a Raft snapshot, and a restart loads
# them again. Without this limit, they would pile up for as long as a flush stalls.
OVERLOAD_BYTES: Final = scale_to_memory(2 << 20, 24 << 20)
# A follower can limit its memory only by dropping appends, which the leader has to send again. So it does
# that only at this higher limit. Writes that followers forward can fill a leader's memory too, so above this
# limit they are delayed briefly. If the leader is also stuck (`_FlushMonitor.is_stuck`), it does not append
# them at all, and keeps them for the next leader.
OVERLOAD_BYTES_OF_FOLLOWER: Final = scale_to_memory(3 << 20, 128 << 20)
# Work that blocks the event loop for longer than this is logged.
BLOCKED_S: Final = 0.1


@mypyc_attr(allow_interpreted_subclasses=True)
class RaftLoop:
    """Drives the Raft node of one member. Everything here runs on the event loop.

    After the member has stopped, no further output is processed. A save in progress still reaches the disk.

    Args:
        install_snapshot: replaces the database with a received snapshot and returns the new state.

    Attributes:
        on_turn_end: called after each turn, so that connections flush their responses together.
    """

    def __init__(
        self,
        member: Member,
        background: BackgroundTasks,
        storage: RaftStorage,
        disk: Disk,
        transport: Transport,
        peers: Peers,
        install_snapshot: Callable[[Snapshot], State],
        call_soon: Callable[[Callable[[], None]], object],
        ticker: Ticker,
    ) -> None:
        self._member = member
        self._background = background
        self._ticker = ticker
        self._storage = storage
        self._disk = disk
        self._transport = transport
        self._peers = peers
        connections = peers.transport
        self._connections = connections
        self._install_snapshot = install_snapshot
        node = member.node
        clock = member.clock
        tick_s = member.config.heartbeat_interval_ms / 1000
        self._leader_monitor = LeaderMonitor(node, connections, clock, tick_s)
        self._lost = LostProposals(member, connections)
        self._forwarded = ForwardedProposals(node, clock, member.config.election_timeout_ms / 1000)
        self.pauses = Pauses(clock, tick_s, member.config.election_timeout_ms / 1000)
        self.committed = CommittedEntries(member, background, peers.update_peers, self.report_applied)
        self._flush = _FlushMonitor(member, self.committed, background.repair.stalls, tick_s)
        self._leader = 0
        self._ticked_at = clock()
        self._late_s = LATE_HEARTBEATS * tick_s
        self._tick_s = tick_s
        self._election_ticks = member.config.election_ticks
        self._reported_index = member.applied_index  # last index reported to Raft and the background tasks
        self._saving: Ready | None = None
        """The `Ready` that the disk is saving. While it is set, no other `Ready` is taken from Raft."""
        self._saving_since = 0.0
        # A follower's messages from that `Ready`. They claim that it is on disk, so they wait for the save.
        self._held_messages: Sequence[Message] = ()
        self.on_turn_end: Callable[[], None] = lambda: None
        member.wakeup.listen(partial(call_soon, self._run_turn))

    # Raft's input.

    def step(self, message: Message) -> None:
        """Process a Raft message from a peer."""
        member = self._member
        node = member.node
        kind = message.type
        if self._ticker.is_deferring:
            self._ticker.catch_up()
        if member.is_stopped:
            return
        self._leader_monitor.received(message)
        if self._lost.terms:
            self._lost.received(message)
        if kind is MessageType.PROP:
            if self._is_too_late_to_propose():
                return
            is_repeated = member.state.membership.may_include_3_5
            self._forwarded.is_slowed = self._flush.update_queued_bytes() > OVERLOAD_BYTES_OF_FOLLOWER
            self._forwarded.step(repeat_forwarded_login(message) if is_repeated else message)
        elif (
            kind is MessageType.APP
            and self._is_follower_full()
            and self._background.repair.received is None  # a repair needs the log up to its database
        ):
            return  # drop it; the leader will resend the entries
        elif (
            member.skipped_ticks > self._election_ticks
            and kind is MessageType.HEARTBEAT
            and message.from_ == node.leader
        ):
            # This member's save has hung for an election timeout, and it sends nothing until the save ends.
            # Each linearizable read causes a heartbeat, so the responses would pile up in memory.
            return
        else:
            node.step(message)
            if kind is MessageType.HEARTBEAT_RESP or kind is MessageType.APP_RESP:
                # The leader acts as soon as a quorum has responded. The responses of the other followers
                # usually change nothing, and need not cost a turn.
                if not node.has_ready() and not node.lagging_followers:
                    return
            elif kind is MessageType.HEARTBEAT and message.from_ == self._leader:
                self._ticker.defer()
        member.wakeup.wake()

    def _is_too_late_to_propose(self) -> bool:
        """Return whether a forwarded proposal would be appended only after its client has got an error.

        It may have waited in a socket during a pause. And a former leader whose save hangs would pass it on
        only after that save.
        """
        member = self._member
        if member.is_leader:
            return self.pauses.recent_s() > member.request_timeout_s
        return member.skipped_ticks > self._election_ticks or self.pauses.has_just_missed_election()

    def _is_follower_full(self) -> bool:
        """Return whether too many entries wait to be flushed or applied."""
        if self._flush.update_queued_bytes() > OVERLOAD_BYTES_OF_FOLLOWER:
            return True
        unapplied = len(self.committed.waiting)
        if not unapplied:
            return False
        node = self._member.node
        average_bytes = node.log_bytes // max(node.last_index - node.first_index + 1, 1)
        return (
            unapplied > UNAPPLIED_ENTRIES_OF_FOLLOWER_MAX
            or unapplied * average_bytes > OVERLOAD_BYTES_OF_FOLLOWER
        )

    def tick(self) -> None:
        """Advance Raft's clock, process timeouts and run the tasks. Called once per heartbeat interval."""
        member = self._member
        if member.is_stopped:
            return
        node = member.node
        now = member.clock()
        if node.role is Role.LEADER:
            member.quorum_contact.mark()
            self._count_late_heartbeats(now)
        else:
            self._leader_monitor.report()
        self._ticked_at = now
        self.pauses.tick(now)
        if self._saving is not None and now - self._saving_since > self._tick_s:
            self._skip_tick(now)
        else:
            node.tick()
        member.inbox.pending.expire(now, self._lost.timeout_error)
        # An idle process sleeps between ticks and wakes with cold CPU caches. Even a call that does nothing
        # is then costly, so the conditions are checked here.
        if self._lost.terms:
            self._lost.check()
        if self._forwarded.held:
            # Held proposals are normally released in a turn, but there are no turns during a slow save. They
            # would expire meanwhile.
            self._forwarded.release()
        member.reads.expire(now)
        if (context := member.reads.retry(now)) is not None:
            node.read_index(context)
        member.check_transfers(now)
        # A learner never campaigns, so it would keep its leader while it is cut off. A read replica would
        # then look healthy, and its watchers would not move to another member.
        if member.is_read_replica:
            member.node.forget_silent_leader()
            self._background.replica_lag.tick()
        self._background.tick(now)
        if self._flush.needs_check or self._background.has_changes:
            self._check_flush()
        member.wakeup.wake()

    def _skip_tick(self, now: float) -> None:
        """Stop Raft's clock during a slow save, and serve the requests that need not wait for its end.

        A member sends nothing while it saves. If all disks stall together, each member would take the others'
        silence for a failure. A leader that stalls alone is still replaced, because the others keep ticking.
        """
        member = self._member
        member.skipped_ticks += 1
        # A proposal that is held until the save ends may reach the leader long after its client has given up.
        # Unlike the other held messages, it does not claim that anything is on disk, so send it now.
        held = self._held_messages
        if proposals := [message for message in held if message.type is MessageType.PROP]:
            self._held_messages = [message for message in held if message.type is not MessageType.PROP]
            self._transport.send(proposals)
        # A read can time out only after it has joined a round, which is one request for a read index. Rounds
        # normally begin in `_run_turn`, which cannot begin one during the save. So begin one here.
        self._request_read_index(member.reads.next_round(now))
        if not member.is_leader:
            # A new leader is normally reported by the next `Ready`, which cannot come during the save.
            # Lease keep-alives would wait for that report until their leases had expired. So report the
            # leader here, which lets them be forwarded now.
            member.state.lessor.demote()
            member.reads.end_leader_checks()
            self._peers.calls.leader_changed(member.leader_id)

    def check_delay(self, delay_s: float) -> None:
        """Record how late a tick is. If the event loop was blocked, log which work blocked it."""
        member = self._member
        member.metrics.loop_delays_s.observe(delay_s if delay_s > 0 else 0.0)
        work, took_s = member.scheduler.take_longest()
        if delay_s > BLOCKED_S or took_s > BLOCKED_S:
            if took_s < delay_s / 2:
                work = "requests, or a pause of the process"
                took_s = delay_s
            member_log.loop_blocked(member.log, work, took_s)

    def _check_flush(self) -> None:
        """Check the running flush, and decide whether forwarded writes must wait for another leader."""
        flush = self._flush
        flush.check()
        # A large flush gets more time before it counts as stalled, and forwarded writes would fill the memory
        # meanwhile. So this uses `is_stuck`, which ignores the extra time.
        self._forwarded.is_blocked = flush.is_queue_full and self._member.is_leader and flush.is_stuck

    def _count_late_heartbeats(self, now: float) -> None:
        """Count heartbeats that were late because the process was paused or busy."""
        if now - self._ticked_at > self._late_s:
            self._member.metrics.late_heartbeats += len(self._member.state.membership.members) - 1

    def _request_read_index(self, context: bytes | None) -> None:
        if context is not None:
            self._member.node.read_index(context)

    def next_ready(self) -> Ready | None:
        """Pass the queued requests to Raft, and return Raft's next output, if any."""
        member = self._member
        node = member.node
        inbox = member.inbox
        if self._forwarded.held:
            self._forwarded.is_slowed = self._flush.update_queued_bytes() > OVERLOAD_BYTES_OF_FOLLOWER
            self._forwarded.release()
        if inbox.decisions:
            for data in inbox.propose_decisions(member.led_term):
                if (proposal := inbox.pending.take(data)) is not None:
                    proposal.done(Result(error=LeaderChanged()))
        if inbox.requests and self._may_propose(inbox.requests):
            is_overloaded = self._flush.state is _FlushState.OVERLOADED
            is_behind = is_overloaded or len(self.committed.waiting) > UNAPPLIED_ENTRIES_MAX
            if not is_behind and self._flush.update_queued_bytes() <= OVERLOAD_BYTES:
                inbox.propose_requests()
        if inbox.changes and self._may_propose(inbox.changes):
            inbox.propose_changes()
        if member.reads.arrived:
            self._request_read_index(member.reads.next_round(member.clock()))
        if node.lagging_followers:
            self._background.catch_up.wake()
        return node.ready() if node.has_ready() else None

    def _may_propose(self, datas: Iterable[bytes]) -> bool:
        """Return whether queued proposals should go to Raft now.

        Messages to a leader that has just died would be lost. Proposals kept in the inbox go to the next
        leader instead.
        """
        member = self._member
        leader = member.node.leader
        if leader != member.member_id and (not leader or self._connections.is_lost(leader)):
            return False
        pauses = self.pauses
        if pauses.calm_from <= member.clock() <= pauses.calm_until:
            return True
        return not pauses.awaits_input(member.inbox.pending.of_clients(datas))

    # Raft's output.

    def _run_turn(self) -> None:
        """Process one `Ready` after another, until Raft has no more output or a save is in progress."""
        member = self._member
        member.wakeup.is_scheduled = False
        self.committed.rows_left = member.scheduler.rows_max
        while self._saving is None and not member.is_stopped:
            ready = self.next_ready()
            if ready is None:
                break
            job = self._storage.save_job(ready)
            held_messages: Sequence[Message] = ()
            if ready.messages:
                if job is None or member.role is Role.LEADER:
                    self._transport.send(ready.messages)
                else:
                    held_messages = ready.messages
            if job is not None and not self._disk.submit(job, self._saved):
                self._saving = ready
                self._held_messages = held_messages
                self._saving_since = member.clock()
                member.wakeup.is_saving = True
            elif held_messages:
                self._transport.send(held_messages)
            if ready.snapshot is None:
                self.apply(ready)
            if self._saving is None:
                self._finish(ready)
        self.on_turn_end()

    def _saved(self, failure: Exception | None) -> None:
        """Continue after an asynchronous save has finished."""
        ready, self._saving = self._saving, None
        self._member.skipped_ticks = 0
        self._member.wakeup.is_saving = False
        assert ready is not None, "no save was in progress"
        if failure is not None:
            # No later entry may be acknowledged after a failed write.
            self._member.fail("failed to write the write-ahead log", failure)
            return
        if self._held_messages:
            self._transport.send(self._held_messages)
        self._finish(ready)
        self._run_turn()

    def _finish(self, ready: Ready) -> None:
        """Complete a `Ready` that has been saved."""
        member = self._member
        assert self._saving is None, "Raft would count entries and votes that are not on disk yet"
        if ready.snapshot is not None:
            # If the database were replaced before the WAL records the snapshot, a crash could leave it ahead
            # of the log. So a snapshot is applied only here, after the save.
            self.apply(ready)
        member.node.advance(ready, member.applied_index)
        if member.applied_index > self._reported_index:
            self._reported_index = member.applied_index
            self._background.entries_applied()

    def apply(self, ready: Ready) -> None:
        """Process a `Ready`: leader change, received snapshot, read indexes and committed entries."""
        member = self._member
        if ready.soft_state is not None:
            self._leadership_changed(ready.soft_state)
        if ready.snapshot is not None:
            self._replace_state(ready.snapshot)
        for read_state in ready.read_states:
            member.reads.confirm(read_state.context, read_state.index)
        if ready.committed_entries:
            self.committed.add(ready.committed_entries)
        if self._lost.terms and self._lost.terms[0].number < member.applied_term:
            self._lost.check()
        if member.reads.confirmed:
            member.reads.release(member.applied_index)

    def report_applied(self) -> None:
        """Report entries that were applied outside a turn. During a save, `_finish` reports them to Raft."""
        member = self._member
        member.reads.release(member.applied_index)
        self._lost.check()
        if self._saving is None and member.applied_index > self._reported_index and not member.is_stopped:
            self._reported_index = member.applied_index
            member.node.applied_to(member.applied_index)
            self._background.entries_applied()
            member.wakeup.wake()

    def _replace_state(self, snapshot: Snapshot) -> None:
        """Replace the state with a received snapshot, which is already on disk and recorded in the WAL."""
        member = self._member
        assert snapshot.index > member.applied_index, (snapshot.index, member.applied_index)
        assert self._saving is None, "a crash could leave the database ahead of the log"
        member.metrics.installing_snapshot = 1
        member.state = self._install_snapshot(snapshot)
        member.metrics.installing_snapshot = 0
        member.applied_index = snapshot.index
        member.applied_term = snapshot.term
        self.committed.skip_to(snapshot.index)
        self._state_replaced()

    def repair_state(self, head: Snapshot) -> None:
        """Replace a damaged state with a received database, and keep the log.

        As after a restart, the database may be ahead of the applied index.
        """
        member = self._member
        alarm = self._background.space.alarm
        cause = alarm.cause_at(head.index)
        member.state = self._install_snapshot(head)
        alarm.restore(cause)
        self.committed.cover(head.index)
        member.node.adopt_configuration(member.state.membership.conf_state())
        self._state_replaced()

    def _state_replaced(self) -> None:
        member = self._member
        member.refresh_configuration()
        self._background.state_replaced()
        self._peers.reset_peers()

    def _leadership_changed(self, soft_state: SoftState) -> None:
        member = self._member
        now = member.clock()
        member_log.leader_changed(member.log, soft_state, member.node.term)
        self._ticker.resume()
        if soft_state.leader != self._leader:
            if soft_state.leader:
                member.metrics.leader_changes += 1
                member.leader_found_at = now
                # The previous leader may have lost the request for a read index.
                self._request_read_index(member.reads.retry(now, at_once=True))
            self._leader = soft_state.leader
        if member.is_leader:
            # `QuorumContact` needs a time from before each heartbeat round. Ticks record those, but a read
            # may start a round before this leader's first tick.
            member.quorum_contact.mark()
        else:
            member.state.lessor.demote()
        if soft_state.leader:
            self._background.leader_found()
        self._peers.calls.leader_changed(soft_state.leader)


class _FlushState(Enum):
    """The result of the last check of the flush.

    A tick skips the check on an idle member. It never skips it in a state other than `NORMAL`, because only a
    check ends such a state.
    """

    NORMAL = auto()
    WATCHED = auto()  # a flush has lasted from one check to the next, or the member is not healthy
    OVERLOADED = auto()  # too many writes are queued behind the flush, so new ones must wait


class _FlushMonitor:
    """Follows the backend's running flush: what queues up behind it, and how long it holds back writes.

    A *flush* writes the applied entries to the database file, in a thread. Entries that are applied meanwhile
    stay in memory, so a slow flush must slow down the writers. A flush that holds them back for too long has
    *stalled*, and a leader then tries to hand over to a member with a better disk.
    """

    def __init__(
        self, member: Member, committed: CommittedEntries, stalls: RecentStalls, tick_s: float
    ) -> None:
        self._member = member
        self._committed = committed
        self._stalls = stalls
        self._tick_s = tick_s
        self._election_ticks = member.config.election_ticks
        self.state = _FlushState.NORMAL
        self._flushed_batches = 0  # the backend's count at the last check
        # The queued entries are those that were added since `committed.added_bytes` had this value. This mark
        # moves to the end when a new flush has taken them, and when a check finds that they wait for nothing.
        self._queue_start = 0
        self._counted_flush = -1  # the backend's count of flushes when the mark last moved for a new one
        self._held_ticks = 0  # the ticks for which the running flush has held back writes
        self._extra_ticks = 0  # by how much the size of that flush extends its deadline
        self._flush_bytes = 0  # an estimate: the size of the entries that had queued up before it began

    @property
    def _queued_bytes(self) -> int:
        return self._committed.added_bytes - self._queue_start

    @property
    def needs_check(self) -> bool:
        """Whether entries may be queued, or the last `check` has found anything unusual."""
        return self.state is not _FlushState.NORMAL or self._queued_bytes > 0

    @property
    def is_queue_full(self) -> bool:
        """Whether the queued entries exceed even a follower's limit. Valid right after `check`."""
        return self._queued_bytes > OVERLOAD_BYTES_OF_FOLLOWER

    @property
    def is_stuck(self) -> bool:
        """Whether writes have been held back for an election timeout, or the member is not healthy."""
        return self._held_ticks >= self._election_ticks or not self._member.state.damage.is_healthy

    def update_queued_bytes(self) -> int:
        """Notice a new flush. Return the size of the entries that wait for it, or for the member to resume.

        Large values can fill a small member's memory between two ticks, so each batch asks for this.
        """
        state = self._member.state
        backend = state.backend
        if state.damage.is_healthy or state.damage.applies_entries:
            if not backend.is_flushing or backend.lack_of_room is not None:
                return 0
            if backend.flushed_batches != self._counted_flush:
                # The new flush writes all queued entries, so the count restarts at zero.
                self._counted_flush = backend.flushed_batches
                self._flush_bytes = self._queued_bytes
                self._queue_start = self._committed.added_bytes
        return self._queued_bytes

    def check(self) -> None:
        """Decide whether new writes must wait for the running flush, and whether it has stalled."""
        state = self._member.state
        committed = self._committed
        backend = state.backend
        # On a full volume the flush cannot finish. Holding back writes would also hold back the proposal that
        # raises the NOSPACE alarm. So skip backpressure there, and let that alarm block the writes.
        has_room = backend.lack_of_room is None
        is_same_flush = has_room and backend.is_flushing and backend.flushed_batches == self._flushed_batches
        queued_bytes = self.update_queued_bytes()
        if not queued_bytes:
            self._queue_start = committed.added_bytes
        self._flushed_batches = backend.flushed_batches
        is_overloaded = has_room and (
            backend.open_operations > OVERLOAD_OPERATIONS or queued_bytes > OVERLOAD_BYTES
        )
        if is_same_flush and (is_overloaded or committed.awaits_flush):
            self._count_held_tick()
        elif self._held_ticks:
            self._stalls.end_flush()
            self._held_ticks = 0
        self._check_stall()
        if is_overloaded:
            self.state = _FlushState.OVERLOADED
        elif is_same_flush or not state.damage.is_healthy:
            self.state = _FlushState.WATCHED
        else:
            self.state = _FlushState.NORMAL

    def _count_held_tick(self) -> None:
        member = self._member
        if not self._held_ticks:
            extra_s = extra_flush_s(member.state.backend.frozen_operations, self._flush_bytes)
            self._extra_ticks = int(extra_s / self._tick_s)
        # A stalled flush makes a leader hand over, which helps only if another member's disk is better. If
        # the log stalls too, this member is silent, and peers with working disks elect a new leader anyway.
        # If they do not, their disks have stalled as well. So that time is not counted.
        if member.skipped_ticks <= self._election_ticks // 2:
            self._held_ticks += 1

    def _check_stall(self) -> None:
        member = self._member
        damage = member.state.damage
        held_ticks = self._held_ticks
        timeouts = 1 if self.is_queue_full else STALL_TIMEOUTS
        deadline_ticks = timeouts * self._election_ticks + self._extra_ticks
        is_stalled = held_ticks >= deadline_ticks
        if 2 * held_ticks >= deadline_ticks:
            self._stalls.record(member.clock(), held_ticks * self._tick_s, is_stalled=is_stalled)
        if is_stalled:
            if damage.maybe_move(PhaseTrigger.STALL):
                member_log.flush_stalled(member.log)
        elif damage.is_stalled:
            damage.move(PhaseTrigger.FLUSHED)
            member_log.flush_resumed(member.log)
