"""Buffers proposals that followers forward during a leader change. Raft would otherwise drop them.

A leader accepts no proposals while it transfers leadership, and afterwards it briefly knows of no leader.
Followers learn about the change later. Proposals that they forward in the meantime wait here and then go to
the new leader. The buffer holds the only copy of each proposal, so each is still applied at most once.
"""

from collections import deque
from typing import TYPE_CHECKING, Final

from etcdpy.server.member.inbox import PROPOSAL_OVERHEAD_BYTES

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.raft.messages import Message
    from etcdpy.raft.raw_node import RawNode

# Further proposals are dropped once the buffer exceeds this size.
HELD_BYTES_MAX: Final = 64 << 20
# A message that waits for `held_s_max` is lost, so a slow flush delays it only by this share of that time.
SLOWED_SHARE: Final = 0.25


class ForwardedProposals:
    """Buffers PROP messages until Raft accepts proposals again, for at most `held_s_max` seconds.

    Attributes:
        is_blocked: whether messages wait although Raft would accept them, because memory is used up.
        is_slowed: whether messages wait for a short time, because a flush is far behind.
    """

    def __init__(self, node: RawNode, clock: Callable[[], float], held_s_max: float) -> None:
        self._node = node
        self._clock = clock
        self._held_s_max = held_s_max
        self._bytes = 0
        self.is_blocked = False
        self.is_slowed = False
        # (arrival time, message) pairs.
        self.held: deque[tuple[float, Message]] = deque()

    def step(self, message: Message) -> None:
        """Pass a PROP message to Raft, or buffer it if Raft is not accepting proposals."""
        if not self.held and self._node.takes_proposals and not self.is_blocked and not self.is_slowed:
            self._node.step(message)
        elif self._bytes <= HELD_BYTES_MAX:
            self.held.append((self._clock(), message))
            self._bytes += _size_of(message)

    def release(self) -> None:
        """Pass the buffered messages to Raft if it accepts proposals again."""
        self.expire()
        while self.held and self._node.takes_proposals and not self.is_blocked:
            if self.is_slowed and self._clock() - self.held[0][0] < SLOWED_SHARE * self._held_s_max:
                break
            self._node.step(self._pop())

    def expire(self) -> None:
        """Drop the messages that have waited too long. Their clients may already have received an error."""
        while self.held and self._clock() - self.held[0][0] > self._held_s_max:
            self._pop()

    def _pop(self) -> Message:
        _, message = self.held.popleft()
        self._bytes -= _size_of(message)
        return message


def _size_of(message: Message) -> int:
    return PROPOSAL_OVERHEAD_BYTES + sum(len(entry.data) for entry in message.entries)
