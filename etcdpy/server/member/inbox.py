"""Queues proposals that Raft has not accepted yet, because there is no leader or the member is behind.

A client that gives up may write elsewhere next, and its old request would then overwrite newer data. Raft
cannot take a proposal back, so this queue is the last place that can drop it. Every other wait of a request
comes before this one, and needs no check of its own.
"""

from collections import deque
from typing import TYPE_CHECKING, Final

from etcdpy.foundation.memory import scale_to_memory
from etcdpy.raft.errors import ProposalDropped
from etcdpy.raft.messages import Role
from etcdpy.server.apply.repeated_logins import repeat_login
from etcdpy.server.interfaces.errors import CallerCanceled
from etcdpy.server.interfaces.proposals import Result

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.raft.messages import ConfChange
    from etcdpy.raft.raw_node import RawNode
    from etcdpy.server.interfaces.proposals import PendingProposals

# Memory overhead per queued proposal: the RPC, its callbacks and the `PendingProposal`.
PROPOSAL_OVERHEAD_BYTES: Final = 1024
# A backlog above this size is passed to Raft one batch at a time, with about this many bytes per batch. A
# follower forwards each batch in one message, which must fit within the peer port's size limit.
# A batch is copied several times. A small one also lets a follower that catches up from the WAL receive
# more in each round trip than the clients write.
PART_BYTES: Final = scale_to_memory(256 << 10, 16 << 20)


class AcceptingTerm:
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


class Inbox:
    """The queue of proposals for Raft. Proposals time out in the order in which they were queued.

    Attributes:
        pending: all proposals awaiting a result, whether or not Raft has accepted them.
        terms: the terms in which Raft accepted proposals, oldest first (see `server.loop.lost_proposals`).
        requests: normal entries, which any leader may append.
        decisions: (term, data) pairs that may only be appended while this member is the leader of that term.
        changes: configuration changes, keyed by their encoded data.
        request_bytes: the memory used by `requests`.
    """

    def __init__(self, node: RawNode, pending: PendingProposals, clock: Callable[[], float]) -> None:
        self._node = node
        self._clock = clock
        self._part_end = b""  # last request of the current batch; the next batch waits for its result
        self.pending = pending
        self.terms: deque[AcceptingTerm] = deque()
        self.requests: deque[bytes] = deque()
        self.decisions: list[tuple[int, bytes]] = []
        self.changes: dict[bytes, ConfChange] = {}
        self.request_bytes = 0

    def add_request(self, data: bytes) -> None:
        self.requests.append(data)
        self.request_bytes += len(data) + PROPOSAL_OVERHEAD_BYTES

    def propose_requests(self) -> None:
        """Pass the requests to Raft. They stay queued if Raft drops them, e.g. during a leader change."""
        if self._part_end:
            if self._part_end in self.pending:
                return
            self._part_end = b""
        while True:
            datas = list(self.requests) if self.request_bytes <= PART_BYTES else self._first_part()
            abandoned = self.pending.abandoned(datas)
            if not abandoned:
                break
            self._drop_requests(abandoned, len(datas))
        if not datas:
            return
        try:
            term = self._node.propose(datas)
        except ProposalDropped:
            return
        self._accepted(datas, term)
        if len(datas) == len(self.requests):
            self.requests.clear()
            self.request_bytes = 0
            return
        for _ in datas:
            self.request_bytes -= len(self.requests.popleft()) + PROPOSAL_OVERHEAD_BYTES
        self._part_end = datas[-1]

    def _drop_requests(self, abandoned: list[bytes], count: int) -> None:
        """Remove and fail abandoned requests, which are among the oldest `count`."""
        dropped = set(abandoned)
        oldest = [self.requests.popleft() for _ in range(count)]
        self.requests.extendleft(reversed([data for data in oldest if data not in dropped]))
        self.request_bytes -= sum(map(len, abandoned)) + len(abandoned) * PROPOSAL_OVERHEAD_BYTES
        self._fail_abandoned(abandoned)

    def _fail_abandoned(self, abandoned: list[bytes]) -> None:
        for data in abandoned:
            if (proposal := self.pending.take(data)) is not None:
                proposal.done(Result(error=CallerCanceled()))

    def _first_part(self) -> list[bytes]:
        """Return the oldest requests, about `PART_BYTES` in total."""
        part: list[bytes] = []
        size = 0
        for data in self.requests:
            # Keep a repeated login in the same batch as its copies. The copies are not in `pending`.
            if size >= PART_BYTES and part[-1] in self.pending and data in self.pending:
                break
            part.append(data)
            size += len(data) + PROPOSAL_OVERHEAD_BYTES
        return part

    def propose_changes(self) -> None:
        """Pass the configuration changes to Raft, stopping at the first change that Raft drops."""
        abandoned = self.pending.abandoned(list(self.changes))
        for data in abandoned:
            del self.changes[data]
        self._fail_abandoned(abandoned)
        try:
            for data, change in list(self.changes.items()):
                self._node.propose_conf_change(change)
                self._accepted([data], self._node.term)
                del self.changes[data]
        except ProposalDropped:
            pass

    def propose_decisions(self, led_term: int) -> list[bytes]:
        """Pass the leader-only proposals of `led_term` to Raft. Remove and return those of other terms."""
        current = [data for term, data in self.decisions if term == led_term != 0]
        outdated = [data for term, data in self.decisions if term != led_term or not term]
        self.decisions = []
        if current:
            assert self._node.role is Role.LEADER, "a former leader's decision would be forwarded"
            try:
                self._accepted(current, self._node.propose(current))
            except ProposalDropped:
                # Retry later in this term. If the term ends first, the next leader makes its own decision.
                self.decisions = [(led_term, data) for data in current]
        return outdated

    def _accepted(self, datas: list[bytes], term: int) -> None:
        """Record the term in which Raft has just accepted these proposals."""
        self.pending.set_term(datas, term)
        if not self.terms or self.terms[-1].number != term:
            self.terms.append(AcceptingTerm(term, self._node.leader, self._clock()))

    def withdraw(self, data: bytes) -> bool:
        """Remove the oldest pending proposal from the queue. Return False if it was no longer queued."""
        was_waiting = False
        for copy in repeat_login(data):
            if self.requests and self.requests[0] == copy:
                self.request_bytes -= len(self.requests.popleft()) + PROPOSAL_OVERHEAD_BYTES
                was_waiting = True
        for position, (_, decision) in enumerate(self.decisions):
            if decision == data:
                del self.decisions[position]
                return True
        return was_waiting or self.changes.pop(data, None) is not None

    def clear(self) -> None:
        self.requests.clear()
        self.decisions.clear()
        self.changes.clear()
        self.request_bytes = 0
