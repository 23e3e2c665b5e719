"""Detects that the leader's process has died, so that Raft can hold an early election.

See `raft.early_election`.
"""

from typing import TYPE_CHECKING, Final

from etcdpy.raft.messages import CAMPAIGN_EARLY, LEADER_TYPES

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.raft.messages import Message
    from etcdpy.raft.raw_node import RawNode
    from etcdpy.server.interfaces.peers import Connections

# Heartbeat intervals without a message from the leader before it counts as dead. A refused connection alone
# is not enough, because the leader may still be able to reach this member.
SILENT_HEARTBEATS: Final = 2


class LeaderMonitor:
    """Monitors the leader's messages and the connections to it."""

    def __init__(
        self, node: RawNode, connections: Connections, clock: Callable[[], float], tick_s: float
    ) -> None:
        self._node = node
        self._connections = connections
        self._clock = clock
        self._silence_s = SILENT_HEARTBEATS * tick_s
        self._heard_at = clock()
        self._leader = 0  # the leader as of the last `report`
        self._is_gone = False

    def received(self, message: Message) -> None:
        """Record the arrival of a message. Called before Raft processes the message."""
        # The second condition covers a new leader, because `_leader` is not updated until the next `report`.
        if message.from_ == self._leader or (
            message.type in LEADER_TYPES and message.term >= self._node.term
        ):
            self._heard_at = self._clock()
        if message.context == CAMPAIGN_EARLY:
            self.report()

    def report(self) -> None:
        """Report to Raft whether the leader is down. Called before each tick of a non-leader."""
        leader = self._node.leader
        self._leader = leader
        is_gone = (
            self._clock() - self._heard_at >= self._silence_s
            and leader not in (0, self._node.id)
            and self._connections.is_gone(leader)
        )
        if is_gone or self._is_gone:
            self._node.report_leader_gone(is_gone)
        self._is_gone = is_gone
