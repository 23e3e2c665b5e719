"""Numbered rounds of heartbeats, and the linearizable reads that wait for them (ReadIndex, thesis 6.4).

Each heartbeat has the number of its round as its context, and followers echo it. When a quorum has echoed a
round, no other leader had been elected when the round began. A read notes the commit index and waits for the
next round. The requester's own context cannot serve for this: requests are repeated, and a late response to
the heartbeat of the first copy would confirm the second.
"""

from collections import deque
from dataclasses import dataclass
from typing import Final

from .messages import Message

CONTEXT_BYTES: Final = 8


@dataclass(slots=True)
class PendingRead:
    """A read, its index, and the first round that began after it was requested."""

    request: Message
    index: int
    round: int


class ReadQueue:
    """The rounds of one member and its pending reads, oldest first. The numbers continue across terms.

    Attributes:
        sent_round: the latest round that has begun.
        confirmed_round: the latest round that a quorum has echoed.
    """

    def __init__(self) -> None:
        self.sent_round = 0
        self.confirmed_round = 0
        self._pending: deque[PendingRead] = deque()

    def begin_round(self) -> bytes:
        """Begin a round and return the context of its heartbeats."""
        self.sent_round += 1
        return self.sent_round.to_bytes(CONTEXT_BYTES, "big")

    def round_of(self, context: bytes) -> int:
        """Return the round that a response echoes, 0 if this member has not sent such a context."""
        number = int.from_bytes(context, "big")
        return number if len(context) == CONTEXT_BYTES and number <= self.sent_round else 0

    def add(self, index: int, request: Message) -> None:
        """Queue a request until the next round is confirmed."""
        self._pending.append(PendingRead(request, index, self.sent_round + 1))

    def confirm(self, number: int) -> list[PendingRead]:
        """Record that a quorum has echoed a round. Remove and return the reads that this confirms."""
        self.confirmed_round = max(self.confirmed_round, number)
        confirmed = []
        while self._pending and self._pending[0].round <= number:
            confirmed.append(self._pending.popleft())
        return confirmed

    def clear(self) -> None:
        """Drop the pending reads."""
        self._pending.clear()
