"""Keeps the proposals that followers forward during a change of leader, which raft would drop.

A leader takes no proposals while it transfers its leadership, and then knows no leader for a moment. The
followers learn of it later. What they send until then waits here and goes to the next leader. This is the
only copy of such a proposal, so it is still applied at most once.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final

from etcdpy.server.inbox import PROPOSAL_OVERHEAD_BYTES

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.raft.messages import Message
    from etcdpy.raft.raw_node import RawNode

# Further proposals are dropped while those that wait hold so much memory.
HELD_BYTES_MAX: Final = 64 << 20


class ForwardedProposals:
    """PROP messages that wait until raft takes proposals again, for `held_s_max` at most."""

    def __init__(self, node: RawNode, clock: Callable[[], float], held_s_max: float) -> None:
        self._node = node
        self._clock = clock
        self._held_s_max = held_s_max
        self._bytes = 0
        # Each message with the time of its arrival.
        self.held: deque[tuple[float, Message]] = deque()

    def step(self, message: Message) -> None:
        """Pass a PROP message to raft, now or later."""
        if not self.held and self._node.takes_proposals:
            self._node.step(message)
        elif self._bytes <= HELD_BYTES_MAX:
            self.held.append((self._clock(), message))
            self._bytes += _size_of(message)

    def release(self) -> None:
        """Pass the waiting messages to raft, if it takes them."""
        self.expire()
        while self.held and self._node.takes_proposals:
            self._node.step(self._pop())

    def expire(self) -> None:
        """Drop the messages that have waited too long. Their clients may have got an error."""
        while self.held and self._clock() - self.held[0][0] > self._held_s_max:
            self._pop()

    def _pop(self) -> Message:
        _, message = self.held.popleft()
        self._bytes -= _size_of(message)
        return message


def _size_of(message: Message) -> int:
    return PROPOSAL_OVERHEAD_BYTES + sum(len(entry.data) for entry in message.entries)
