"""The proposals of a member that raft has not taken yet: there is no leader, or the member is behind."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final

from etcdpy.raft.errors import ProposalDropped
from etcdpy.server.apply.repeated_logins import repeat_login

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.raft.messages import ConfChange
    from etcdpy.raft.raw_node import RawNode
    from etcdpy.server.proposals import PendingProposals

# Memory of a waiting proposal besides its data: the call, its callbacks and the pending proposal.
PROPOSAL_OVERHEAD_BYTES: Final = 1024
# More requests than this are passed to raft in parts, one after the other. A follower forwards each part in
# one message, which has to fit the limits of the peer port.
PART_BYTES: Final = 16 << 20


class Inbox:
    """The data of log entries in the order of their proposal, which is also the order of their timeouts.

    Args:
        on_taken: called with the entries that raft has taken.

    Attributes:
        requests: normal entries, which any leader may append.
        decisions: entries that only this member may append as the leader of one term, with that term.
        changes: configuration changes by their data.
        request_bytes: the memory that `requests` hold.
    """

    def __init__(self, pending: PendingProposals, on_taken: Callable[[list[bytes]], None]) -> None:
        self._pending = pending
        self._part_end = b""  # the last request of the part that has to be answered before the next one
        self._on_taken = on_taken
        self.requests: deque[bytes] = deque()
        self.decisions: list[tuple[int, bytes]] = []
        self.changes: dict[bytes, ConfChange] = {}
        self.request_bytes = 0

    def add_request(self, data: bytes) -> None:
        self.requests.append(data)
        self.request_bytes += len(data) + PROPOSAL_OVERHEAD_BYTES

    def propose_requests(self, node: RawNode) -> None:
        """Pass the requests to raft. They stay here if it refuses them, as during a change of leader."""
        if self._part_end:
            if self._part_end in self._pending:
                return
            self._part_end = b""
        datas = list(self.requests) if self.request_bytes <= PART_BYTES else self._first_part()
        try:
            node.propose(datas)
        except ProposalDropped:
            return
        self._on_taken(datas)
        if len(datas) == len(self.requests):
            self.requests.clear()
            self.request_bytes = 0
            return
        for _ in datas:
            self.request_bytes -= len(self.requests.popleft()) + PROPOSAL_OVERHEAD_BYTES
        self._part_end = datas[-1]

    def _first_part(self) -> list[bytes]:
        """Return the first requests, about `PART_BYTES`."""
        part: list[bytes] = []
        size = 0
        for data in self.requests:
            # The copies of a repeated login are not pending, and have to stay beside it.
            if size >= PART_BYTES and part[-1] in self._pending and data in self._pending:
                break
            part.append(data)
            size += len(data) + PROPOSAL_OVERHEAD_BYTES
        return part

    def propose_changes(self, node: RawNode) -> None:
        """Pass the configuration changes to raft, as far as it takes them."""
        try:
            for data, change in list(self.changes.items()):
                node.propose_conf_change(change)
                self._on_taken([data])
                del self.changes[data]
        except ProposalDropped:
            pass

    def propose_decisions(self, node: RawNode, led_term: int) -> list[bytes]:
        """Pass the decisions of the term in which this member leads to raft. Drop and return the others."""
        current = [data for term, data in self.decisions if term == led_term != 0]
        outdated = [data for term, data in self.decisions if term != led_term or not term]
        self.decisions = []
        if current:
            try:
                node.propose(current)
                self._on_taken(current)
            except ProposalDropped:
                # Raft takes them later in this term, or the next leader decides again.
                self.decisions = [(led_term, data) for data in current]
        return outdated

    def withdraw(self, data: bytes) -> bool:
        """Remove the oldest pending proposal, if it is still here. Return whether it was."""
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
