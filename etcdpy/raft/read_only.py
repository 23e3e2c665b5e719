"""Numbered heartbeat rounds, and the linearizable reads that wait for them (ReadIndex, Raft thesis 6.4).

Each heartbeat carries its round number as its context, and followers echo it. Once a quorum has echoed a
round, no newer leader can have existed when that round began. A read records the commit index and waits for
the next round. The read's own context is not a safe substitute for the round number: requests are retried,
and a late heartbeat response for the first attempt would confirm the second.
"""

from collections import deque
from dataclasses import dataclass
from typing import Final

from .messages import Message

CONTEXT_BYTES: Final = 8


@dataclass(slots=True)
class PendingRead:
    """A waiting read: its request, its read index, and the first heartbeat round after it arrived."""

    request: Message
    index: int
    round: int


class ReadQueue:
    """A member's heartbeat rounds and pending reads, oldest first. Round numbers continue across terms.

    Attributes:
        sent_round: the latest round that was started.
        confirmed_round: the latest round that a quorum has echoed.
    """

    def __init__(self) -> None:
        self.sent_round = 0
        self.confirmed_round = 0
        self._pending: deque[PendingRead] = deque()

    def begin_round(self) -> bytes:
        """Start a heartbeat round and return the context for its heartbeats."""
        self.sent_round += 1
        return self.sent_round.to_bytes(CONTEXT_BYTES, "big")

    def round_of(self, context: bytes) -> int:
        """Return the round number in a heartbeat response, or 0 if this member never sent that context."""
        number = int.from_bytes(context, "big")
        return number if len(context) == CONTEXT_BYTES and number <= self.sent_round else 0

    def add(self, index: int, request: Message) -> None:
        """Queue a read request until the next heartbeat round is confirmed."""
        self._pending.append(PendingRead(request, index, self.sent_round + 1))

    def confirm(self, number: int) -> list[PendingRead]:
        """Record that a quorum has echoed a heartbeat round. Dequeue and return the reads it confirms."""
        self.confirmed_round = max(self.confirmed_round, number)
        confirmed = []
        while self._pending and self._pending[0].round <= number:
            confirmed.append(self._pending.popleft())
        return confirmed

    def clear(self) -> None:
        """Drop the pending reads."""
        self._pending.clear()
