"""Fails proposals that were lost in a leader change, instead of letting them time out.

A proposal that Raft accepted in an earlier term is either in the log before the new leader's first entry, or
not in the log at all. It is therefore lost if it is still pending after this member has applied that entry.
There is one exception: a former leader that is still running forwards late proposals, for example after a
leadership transfer. Proposals sent to such a leader get a grace period. No proposal is ever retried, because
it could be applied twice.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final

from etcdpy.server.apply.requests import kind_of
from etcdpy.server.errors import TimeoutDueToLeaderFail
from etcdpy.server.proposals import Result

if TYPE_CHECKING:
    from etcdpy.raft.messages import Message
    from etcdpy.server.member import Member
    from etcdpy.server.proposals import PendingProposals

_NAME: Final = "lost_proposals"


class _Term:
    """A term in which Raft accepted proposals from this member.

    Attributes:
        heard_at: when the last message from the term's leader arrived.
        last_index: the last log index at the end of the grace period; 0 until then.
    """

    def __init__(self, number: int, leader: int, heard_at: float) -> None:
        self.number = number
        self.leader = leader
        self.heard_at = heard_at
        self.last_index = 0


class LostProposals:
    """Tracks the term in which Raft accepted each pending proposal, and fails those from past terms."""

    def __init__(self, member: Member, pending: PendingProposals) -> None:
        self._member = member
        self._pending = pending
        self.terms: deque[_Term] = deque()
        self._lost: deque[bytes] = deque()
        self._job = member.scheduler.job(_NAME, self._fail_some, self._lost.__len__)

    def handed_over(self, datas: list[bytes]) -> None:
        """Record that Raft has just accepted these proposals."""
        node = self._member.node
        term = node.term
        self._pending.set_term(datas, term)
        if not self.terms or self.terms[-1].number != term:
            self.terms.append(_Term(term, node.leader, self._member.clock()))

    def received(self, message: Message) -> None:
        """Record a message from a peer. Call this only while `terms` is not empty."""
        term = self.terms[-1]
        if message.from_ == term.leader and message.term == term.number:
            term.heard_at = self._member.clock()

    def check(self) -> None:
        """Fail the proposals that are known to be lost. Called after applying entries and on each tick."""
        member, terms = self._member, self.terms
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

    def _may_still_forward(self, term: _Term) -> bool:
        member = self._member
        return (
            term.leader != member.member_id
            and not member.connections.is_lost(term.leader)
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
        member.on_work()  # responses are flushed at the end of a Raft loop turn
        return bool(self._lost)
