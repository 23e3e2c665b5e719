"""Tells raft when the leader's process is gone, so that an election starts early (`raft.early_election`)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from etcdpy.raft.messages import CAMPAIGN_EARLY, LEADER_TYPES

if TYPE_CHECKING:
    from etcdpy.raft.messages import Message
    from etcdpy.server.member import Member

# A port that refuses connections is not enough: the leader may still reach this member.
SILENT_HEARTBEATS: Final = 2


class LeaderMonitor:
    """Watches the messages of the leader and the connections to it."""

    def __init__(self, member: Member) -> None:
        self._member = member
        self._silence_s = SILENT_HEARTBEATS * member.config.heartbeat_interval_ms / 1000
        self._heard_at = member.clock()
        self._leader = 0  # at the last report

    def received(self, message: Message) -> None:
        """Record a message, before raft processes it."""
        # The second condition is for a new leader, which is not known here before the next report.
        if message.from_ == self._leader or (
            message.type in LEADER_TYPES and message.term >= self._member.node.term
        ):
            self._heard_at = self._member.clock()
        if message.context == CAMPAIGN_EARLY:
            self.report()

    def report(self) -> None:
        """Report to raft whether the leader is gone. Called before each tick."""
        member = self._member
        leader = self._leader = member.node.leader
        member.node.report_leader_gone(
            leader not in (0, member.member_id)
            and member.clock() - self._heard_at >= self._silence_s
            and member.connections.is_gone(leader)
        )
