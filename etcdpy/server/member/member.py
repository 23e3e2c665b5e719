"""A cluster member: its Raft node, its replicated state, and the requests that are waiting for Raft.

Requests that arrive together should share one log write and one sync, so they do not go to Raft directly.
`propose` and `confirm_read` queue them and wake the Raft loop (`server.loop.raft_loop`). The loop passes them
to Raft and applies the committed entries.

A member holds no references to the Raft loop, the background tasks or the peers.
"""

from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final

from mypy_extensions import mypyc_attr

from etcdpy.raft import codec as raft_codec
from etcdpy.raft.errors import LogDiverged
from etcdpy.raft.messages import Role
from etcdpy.server.apply.repeated_logins import repeat_login
from etcdpy.server.apply.requests import wrap_request
from etcdpy.server.interfaces.damage import PhaseTrigger
from etcdpy.server.interfaces.errors import (
    RequestTooLarge,
    Stopped,
    TimeoutLeaderTransfer,
    TooManyRequests,
    UnreadableEntry,
)
from etcdpy.server.interfaces.proposals import (
    PendingProposal,
    PendingProposals,
    RequestIds,
    Result,
    ignore_result,
)
from etcdpy.server.member import member_log
from etcdpy.server.member.account_log import FailureLog
from etcdpy.server.member.counters import MemberMetrics
from etcdpy.server.member.inbox import Inbox
from etcdpy.server.member.linearizable_reads import ReadQueue
from etcdpy.server.member.quorum_contact import QuorumContact
from etcdpy.server.member.switchover import SwitchoverTracker
from etcdpy.state.auth import NO_USER, AuthInfo
from etcdpy.state.mvcc.errors import Finding
from etcdpy.storage.backend import BackendCorrupt, BackendError, DamagedRecord

if TYPE_CHECKING:
    from collections.abc import Callable

    from google.protobuf.message import Message

    from etcdpy.config.logs.logger import Logger
    from etcdpy.config.settings import Config
    from etcdpy.raft.messages import ConfChange
    from etcdpy.raft.raw_node import RawNode
    from etcdpy.server.interfaces.platform import Platform
    from etcdpy.server.interfaces.proposals import Done, Proposer
    from etcdpy.server.member.history_id import HistoryId
    from etcdpy.server.member.linearizable_reads import ReadDone
    from etcdpy.server.member.state import State

# Proposals pile up while there is no leader, or while the member is behind. Above this many bytes that Raft
# has not accepted yet, new proposals are rejected.
WAITING_BYTES_MAX: Final = 128 << 20
# Code compiled by mypyc looks up an imported name at each use. A `Final` in this module avoids that.
_NO_USER: Final = NO_USER


@dataclass(frozen=True, slots=True)
class Identity:
    """The IDs of a member and its cluster."""

    member_id: int
    cluster_id: int


class Wakeup:
    """Signals the Raft loop that Raft may have new output.

    Attributes:
        is_scheduled: whether a loop turn is scheduled and has not begun.
        is_saving: whether a save is in progress. A turn always follows a save, so no wakeup is needed.
    """

    def __init__(self) -> None:
        self.is_scheduled = False
        self.is_saving = False
        self._schedule_turn: Callable[[], object] | None = None

    def listen(self, schedule_turn: Callable[[], object] | None) -> None:
        """Register the listener, or remove it by passing None."""
        self._schedule_turn = schedule_turn

    def wake(self) -> None:
        """Schedule a turn. It runs after all available requests have been read, so they share one batch."""
        if not self.is_scheduled and not self.is_saving and self._schedule_turn is not None:
            self.is_scheduled = True
            self._schedule_turn()


@mypyc_attr(allow_interpreted_subclasses=True)
class Member:
    """One member of a cluster. `server.runtime` and `lifecycle` connect it to the disk, network and clock.

    Attributes:
        applied_index: index of the last entry that is completely applied. It never decreases, and never
            exceeds the commit index. `applied_term` is its term.
        is_learner: whether this member is a non-voting learner.
        is_read_replica: whether it is a learner that serves all requests (`--learner-serves-clients`).
        is_removed: whether it has applied its own removal, or is about to propose it.
        is_short_of_disk: whether each new write must be checked against the free disk space.
        is_stopped: whether the member has stopped. Its WAL and backend may then be closed at any time.
        leader_found_at: when the current leader became known, on this member's clock.
        on_failure: called with the fatal error that stops the member, or with `PermanentlyRemoved`.
        skipped_ticks: the ticks that Raft has missed during the save in progress.
        state: the replicated state. Installing a snapshot replaces it, so do not keep a reference.
    """

    def __init__(
        self,
        config: Config,
        identity: Identity,
        node: RawNode,
        state: State,
        history_id: HistoryId,
        platform: Platform,
        log: Logger,
        on_failure: Callable[[Exception], None],
    ) -> None:
        self.config = config
        self._request_bytes_max = config.max_request_bytes
        self.member_id = identity.member_id
        self.cluster_id = identity.cluster_id
        self.node = node
        self.state = state
        self.history_id = history_id
        self.clock = platform.clock
        self.scheduler = platform.scheduler
        self.log = log
        self.failure_log = FailureLog(log, platform.clock)
        self.on_failure = on_failure
        self.metrics = MemberMetrics()
        self.applied_index = node.applied
        self.applied_term = node.term_at(node.applied) or 0

        timeout_s = 5 + 2 * config.election_timeout_ms / 1000
        self.request_ids = RequestIds(identity.member_id, platform.unix_ns() // 1_000_000)
        self.inbox = Inbox(node, PendingProposals(timeout_s), platform.clock)
        self.reads = ReadQueue(self.request_ids.next, timeout_s)
        self.wakeup = Wakeup()
        self.quorum_contact = QuorumContact(
            node, platform.boot_clock, config.election_ticks, config.heartbeat_interval_ms / 1000
        )
        self._transfers: list[tuple[int, float, Callable[[Exception | None], None]]] = []
        self.leader_found_at: float | None = None
        self.skipped_ticks = 0
        self.is_stopped = False
        self._has_failed = False
        self.is_short_of_disk = False
        self._is_alone = False
        self.is_learner = False
        self.is_read_replica = False
        self.is_removed = False
        self.switchover = SwitchoverTracker()
        self.refresh_configuration()

    # Properties for response headers, status and metrics.

    @property
    def raft_term(self) -> int:
        return self.node.term

    @property
    def leader_id(self) -> int:
        """The leader's member ID, or 0 if no leader is known."""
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

        A renewal is not in the log, so a successor does not know of it. It extends all leases instead, which
        covers the renewals up to an election timeout after this leader's last contact with a quorum.

        This is false during a leadership transfer. The target may take over at any time, and a Go member
        cancels the extension of a lease when it renews that lease itself.
        """
        return self.node.is_leader_without_transfer and self.quorum_contact.is_recent()

    @property
    def lease_extension_s(self) -> float:
        """The time that a new leader adds to all leases, because the old leader may still renew them.

        A deposed leader running etcdpy stops renewing within one election timeout
        (`server.member.quorum_contact`). etcd needs two timeouts. In a normal (not early) election, one
        timeout has already passed.
        """
        return (2 if self.node.is_elected_early else 1) * self.config.election_timeout_ms / 1000

    @property
    def request_timeout_s(self) -> float:
        return self.inbox.pending.timeout_s

    # Proposals.

    def propose(
        self,
        kind: str,
        data: bytes,
        done: Done,
        info: AuthInfo = NO_USER,
        proposer: Proposer | None = None,
        *,
        as_leader: bool = False,
    ) -> None:
        """Propose a request. `done` is called once, with the result or the error.

        Args:
            kind: field name in InternalRaftRequest.
            data: the request in canonical form. Every member, including this one, decodes it from the entry.
            done: called on the event loop after this member has applied the entry.
            info: the user, if auth is enabled.
            proposer: if it is abandoned before Raft accepts the request, that fails with `CallerCanceled`.
            as_leader: see `propose_as_leader`.
        """
        if self.is_stopped:
            done(Result(error=Stopped()))
            return
        # Under overload, leases that cannot be revoked would keep their keys and add to the load. So
        # revocations may bypass the limit.
        if (
            self.inbox.request_bytes > WAITING_BYTES_MAX
            and not as_leader
            and not (kind == "lease_revoke" and self.config.features["PriorityRequest"])
        ):
            done(Result(error=TooManyRequests()))
            return
        request_id = self.request_ids.next_encoded()
        if info is _NO_USER:  # reading the attributes of an interpreted class is slow
            encoded = wrap_request(kind, data, request_id, "", 0)
        else:
            encoded = wrap_request(kind, data, request_id, info.username, info.revision)
        if len(encoded) > self._request_bytes_max:
            self.metrics.requests.observe(kind, 0.0)  # etcd's metrics count this rejection as a success
            done(Result(error=RequestTooLarge()))
            return
        self.inbox.pending.add(PendingProposal(encoded, done, self.clock(), proposer))
        if as_leader:
            self.inbox.decisions.append((self.led_term, encoded))
        elif kind == "authenticate" and self.state.membership.may_include_3_5:
            # etcd up to 3.5.2 derives another token from a login's entry than later releases do. With three
            # entries, all members accept the same token (see `repeated_logins`).
            for copy in repeat_login(encoded):
                self.inbox.add_request(copy)
        else:
            self.inbox.add_request(encoded)
        self.wakeup.wake()

    def propose_entry(
        self,
        encode: Callable[[int], bytes],
        done: Done,
        proposer: Proposer | None = None,
        *,
        as_leader: bool = False,
    ) -> None:
        """Propose an entry for the extension. Its size is not checked here.

        Args:
            encode: builds the entry data from a request ID.
            done: called once, with the extension's result or the error.
            proposer, as_leader: see `propose`.
        """
        if self.is_stopped:
            done(Result(error=Stopped()))
            return
        if self.inbox.request_bytes > WAITING_BYTES_MAX and not as_leader:
            done(Result(error=TooManyRequests()))
            return
        encoded = encode(self.request_ids.next())
        self.inbox.pending.add(PendingProposal(encoded, done, self.clock(), proposer))
        if as_leader:
            self.inbox.decisions.append((self.led_term, encoded))
        else:
            self.inbox.add_request(encoded)
        self.wakeup.wake()

    def propose_internal(self, kind: str, message: Message, done: Done = ignore_result) -> None:
        """Propose a request on behalf of the server itself, with root permissions."""
        self.propose(kind, message.SerializeToString(), done, self.state.auth.root)

    def propose_as_leader(self, kind: str, message: Message, done: Done = ignore_result) -> None:
        """Propose a request that only the leader may make, such as revoking an expired lease.

        A former leader's decision may be outdated: its successor may have renewed that lease. So the proposal
        is tied to the current term, and is never forwarded. If this member is not the leader of that term
        when the proposal reaches Raft, it fails with `LeaderChanged`.
        """
        data = message.SerializeToString()
        self.propose(kind, data, done, self.state.auth.root, as_leader=True)

    def propose_empty(self) -> None:
        """Append a no-op entry to the log. Does nothing if this member is not the leader."""
        self.inbox.decisions.append((self.led_term, b""))
        self.wakeup.wake()

    def propose_conf_change(self, change: ConfChange, done: Done, proposer: Proposer | None = None) -> None:
        """Propose a configuration change. `done` is called when it is applied, is rejected or times out.

        The leader silently drops a change if an earlier change has not been applied yet. The dropped change
        then times out.
        """
        if self.is_stopped:
            done(Result(error=Stopped()))
            return
        change = replace(change, id=self.request_ids.next())
        encoded = raft_codec.encode_conf_change(change)
        self.inbox.pending.add(PendingProposal(encoded, done, self.clock(), proposer))
        self.inbox.changes[encoded] = change
        self.wakeup.wake()

    @property
    def led_term(self) -> int:
        """The current term if this member is the leader, otherwise 0."""
        return self.node.term if self.node.role is Role.LEADER else 0

    # Reads.

    def confirm_read(self, done: ReadDone) -> None:
        """Call `done(None)` once the local state can serve a linearizable read, or `done(error)` on error."""
        if self.is_stopped:
            done(Stopped())
            return
        if self._is_alone and 0 < self.node.read_index_alone() <= self.applied_index:
            done(None)
            return
        self.reads.add(done)
        self.wakeup.wake()

    def confirm_leader(self, done: ReadDone) -> None:
        """Like `confirm_read`, but do not wait for entries to be applied, which can take seconds.

        `done` must check that this member is still the leader.
        """
        if self.is_stopped:
            done(Stopped())
            return
        self.reads.add_leader_check(done)
        self.wakeup.wake()

    def when_caught_up(self, done: ReadDone) -> None:
        """Call `done(None)` once all currently committed entries are applied, or `done(error)` on error."""
        if self.is_stopped:
            done(Stopped())
        elif self.applied_index >= self.node.commit:
            done(None)
        else:
            self.reads.wait_for(self.node.commit, done)

    # Leadership and configuration.

    def transfer_leadership(self, target_id: int, done: Callable[[Exception | None], None]) -> None:
        """Transfer leadership to another voter. Call `done` when the transfer completes or times out."""
        if self.is_stopped:
            done(Stopped())
            return
        self.node.transfer_leader(target_id)
        self._transfers.append((target_id, self.clock() + self.request_timeout_s, done))
        self.wakeup.wake()

    def check_transfers(self, now: float) -> None:
        """End the leadership transfers that have completed or timed out. Called on each tick."""
        unfinished = []
        for target_id, deadline, done in self._transfers:
            if self.node.leader == target_id:
                done(None)
            elif now >= deadline:
                done(TimeoutLeaderTransfer())
            else:
                unfinished.append((target_id, deadline, done))
        self._transfers = unfinished

    def refresh_configuration(self) -> None:
        """Update this member's cached voter and learner status after Raft's configuration has changed."""
        self._is_alone = self.node.is_alone
        self.is_learner = self.member_id in self.node.conf_state.learners
        self.switchover.observe(set(self.node.conf_state.voters), set(self.node.conf_state.learners))
        self.is_read_replica = self.is_learner and self.config.learner_serves_clients
        self.is_removed = self.state.membership.is_removed(self.member_id)
        # A damaged index entry could give a Txn's compare the wrong result. Finding it while the Txn is
        # applied halts the member, and only a peer can repair that. So only a member with peers checks then.
        # A single member checks before it proposes.
        self.state.store.checks_compares = len(self.state.membership) > 1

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
        except LogDiverged as error:
            self.fail("this member's log has diverged from the committed log", error)
        except Exception as error:
            # The unflushed batch may hold a partly applied entry, so it must not be written. The entry is
            # safe in the WAL.
            self.state.backend.stop_writing()
            if self.fail_if_damaged(error):
                return
            # A failing disk is no bug, so it needs no stack trace.
            if isinstance(error, OSError) and error.filename:
                self.fail("stopping after an I/O error", error)
            elif not (self._has_failed and isinstance(error, OSError | BackendError)):
                if not self.is_stopped:
                    self.fail("stopping after an internal error", error)
                raise

    def fail_if_damaged(self, error: Exception) -> bool:
        """Stop the member and return True if an error shows that the database is unreadable.

        This is for errors that have interrupted a change. Others go to `report_damage`.
        """
        damage = self.state.backend.explain(error)
        if damage is not None and not self.is_stopped:
            self.fail("failed to read the database", damage)
        return damage is not None

    def report_damage(self, error: Exception) -> bool:
        """Record the damage and return True if an error from a read shows that the database is damaged."""
        damage = self.state.backend.explain(error)
        if not isinstance(damage, BackendCorrupt):
            return False
        self.note_damage(Finding(str(damage), None, isinstance(damage, DamagedRecord)))
        return True

    def note_damage(self, finding: Finding) -> None:
        """Record damage. `server.repair` acts on it at the next tick."""
        damage = self.state.damage
        is_alone = len(self.state.membership) == 1
        if damage.add(finding):
            member_log.found_damage(self.log, finding)
        if is_alone:
            damage.maybe_move(PhaseTrigger.NO_HEALTHY_PEER)
        elif not finding.is_record:
            # A damaged record fails its checksum when it is read. Other damage, as in the index, goes
            # unnoticed, so applying an entry could give another result here than on the peers.
            self.halt()

    def halt(self) -> None:
        """Stop applying entries and flushing, until the damaged database is replaced. Raft continues."""
        state = self.state
        state.damage.halt()
        state.backend.stop_writing()
        state.lessor.demote()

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
        self.wakeup.listen(None)
        self.fail_requests()

    def fail_requests(self) -> None:
        """Fail all requests that wait for Raft."""
        self.inbox.clear()
        self.inbox.pending.fail_all(Stopped())
        transfers, self._transfers = self._transfers, []
        for _, _, transferred in transfers:
            transferred(Stopped())
        self.reads.fail(Stopped())
