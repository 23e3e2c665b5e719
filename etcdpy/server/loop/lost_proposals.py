"""Fails proposals that have timed out, and fails proposals early if they were lost in a leader change.

A leader change can lose a proposal without any error. Its client would then wait for the whole request
timeout, although the loss can be proved much sooner.

A proposal that Raft accepted in an earlier term is either in the log before the new leader's first entry, or
not in the log at all. If it is still pending after this member has applied that first entry, it is lost.
There is one exception: a former leader that is still running forwards late proposals, for example after a
leadership transfer. Proposals sent to such a leader get a grace period. No proposal is ever retried, because
it could be applied twice.
"""

from collections import deque
from typing import TYPE_CHECKING, Final

from etcdpy.server.apply.requests import kind_of
from etcdpy.server.interfaces.errors import (
    CallerDeadline,
    Timeout,
    TimeoutDueToConnectionLost,
    TimeoutDueToLeaderFail,
)
from etcdpy.server.interfaces.proposals import Result

if TYPE_CHECKING:
    from etcdpy.raft.messages import Message
    from etcdpy.server.interfaces.peers import Connections
    from etcdpy.server.interfaces.proposals import PendingProposal
    from etcdpy.server.member.inbox import AcceptingTerm
    from etcdpy.server.member.member import Member

_NAME: Final = "lost_proposals"


class LostProposals:
    """Fails the pending proposals that are too old or were accepted in a past term."""

    def __init__(self, member: Member, connections: Connections) -> None:
        self._member = member
        self._connections = connections
        self._pending = member.inbox.pending
        # The terms in which Raft accepted this member's proposals, oldest first, until `check` settles them.
        self.terms = member.inbox.terms
        self._lost: deque[bytes] = deque()
        self._job = member.scheduler.job(_NAME, self._fail_some, self._lost.__len__)

    def received(self, message: Message) -> None:
        """Record the time of a message from the newest term's leader. The grace period counts from it.

        Call this only while `terms` is not empty.
        """
        term = self.terms[-1]
        if message.from_ == term.leader and message.term == term.number:
            term.heard_at = self._member.clock()

    def check(self) -> None:
        """Fail the proposals that are known to be lost. Called after applying entries and on each tick."""
        member = self._member
        terms = self.terms
        while terms and terms[0].number < member.applied_term:
            term = terms[0]
            if not term.last_index:
                if self._may_still_forward(term):
                    return
                term.last_index = member.node.last_index
            if member.applied_index < min(term.last_index, member.node.last_index):
                return
            terms.popleft()
            self._lost.extend(self._pending.of_term(term.number))
            if self._lost:
                self._job.wake()

    def _may_still_forward(self, term: AcceptingTerm) -> bool:
        member = self._member
        return (
            term.leader != member.member_id
            and not self._connections.is_lost(term.leader)
            and member.clock() - term.heard_at < member.config.election_timeout_ms / 1000
        )

    def _fail_some(self) -> bool:
        member = self._member
        for _ in range(min(len(self._lost), member.scheduler.rows_max)):
            proposal = self._pending.take(self._lost.popleft())
            if proposal is not None:
                member.metrics.proposals_failed += 1
                kind = kind_of(proposal.data)
                if kind:  # etcd counts every request that Raft accepted as a success
                    member.metrics.requests.observe(kind, member.clock() - proposal.started_at)
                proposal.done(Result(error=TimeoutDueToLeaderFail()))
        member.wakeup.wake()
        return bool(self._lost)

    def timeout_error(self, proposal: PendingProposal) -> Exception:
        """Withdraw a proposal that has timed out, and return the error that etcd reports for it."""
        member = self._member
        member.metrics.proposals_failed += 1
        started_at = proposal.started_at
        is_proposed = not member.inbox.withdraw(proposal.data)
        kind = kind_of(proposal.data)
        if kind:
            # etcd counts a request as failed here only if Raft never accepted it.
            member.metrics.requests.observe(kind, member.clock() - started_at, success=is_proposed)
        if not is_proposed:
            return CallerDeadline()
        found_at = member.leader_found_at
        election_s = 2 * member.config.election_timeout_ms / 1000
        if found_at is not None and found_at - election_s <= started_at <= found_at:
            return TimeoutDueToLeaderFail()
        return TimeoutDueToConnectionLost() if self._was_disconnected(started_at) else Timeout()

    def _was_disconnected(self, since: float) -> bool:
        """Return whether a connection that proposals depend on has been down at any time after `since`.

        A follower needs its connection to the leader. The leader needs connections to a quorum.
        """
        leader = self._member.node.leader
        own_id = self._member.member_id
        if not leader:
            return False

        def is_connected(member_id: int) -> bool:
            active_since = self._connections.active_since(member_id)
            return active_since is not None and active_since < since

        if leader != own_id:
            return not is_connected(leader)
        members = self._member.state.membership.members
        connected = sum(record.id == own_id or is_connected(record.id) for record in members)
        return connected <= len(members) // 2
