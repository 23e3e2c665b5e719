"""Raft message statistics for `/v2/stats`. They are only collected if the v2 API is enabled.

As in etcd, a follower's latency is the time taken to hand an append message to that follower's connection.
"""

import math
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from etcdpy.api.v2.store.events import format_time
from etcdpy.raft.messages import Message, MessageType
from etcdpy.server.report.raft_status import GO_STATES
from etcdpy.state.cluster.ids import format_id
lazy from etcdpy.server.interfaces.peers import Transport
lazy from etcdpy.server.member.member import Member

RATE_MESSAGES_MAX = 200
RATE_SILENCE_S = 1.0


class Rate:
    """Messages and bytes per second, computed from the most recent messages."""

    def __init__(self) -> None:
        self.count = 0
        self._recent: deque[tuple[float, int]] = deque(maxlen=RATE_MESSAGES_MAX)

    def add(self, now: float, size_bytes: int) -> None:
        self.count += 1
        self._recent.append((now, size_bytes))

    def fields(self, prefix: str, now: float) -> dict[str, object]:
        """Return the JSON fields. The rates are omitted if there were no recent messages."""
        fields: dict[str, object] = {f"{prefix}AppendRequestCnt": self.count}
        recent = self._recent
        if recent and now - recent[-1][0] <= RATE_SILENCE_S and recent[-1][0] > recent[0][0]:
            duration_s = recent[-1][0] - recent[0][0]
            fields[f"{prefix}PkgRate"] = len(recent) / duration_s
            fields[f"{prefix}BandwidthRate"] = sum(size for _, size in recent) / duration_s
        return fields


@dataclass(slots=True)
class FollowerLatency:
    """Latencies of append messages to one follower, in milliseconds."""

    success: int = 0
    fail: int = 0
    current: float = 0.0
    total: float = 0.0
    total_squares: float = 0.0
    minimum: float = math.inf
    maximum: float = 0.0

    def add(self, latency_ms: float) -> None:
        """Count a message that has been sent."""
        self.success += 1
        self.current = latency_ms
        self.total += latency_ms
        self.total_squares += latency_ms * latency_ms
        self.minimum = min(self.minimum, latency_ms)
        self.maximum = max(self.maximum, latency_ms)

    def fields(self) -> dict[str, object]:
        """Return the JSON object."""
        count = max(self.success, 1)
        average = self.total / count
        latency = {
            "current": self.current,
            "average": average,
            "standardDeviation": math.sqrt(max(self.total_squares / count - average * average, 0.0)),
            "minimum": self.minimum if self.success else 0,
            "maximum": self.maximum,
        }
        return {"latency": latency, "counts": {"fail": self.fail, "success": self.success}}


class Statistics:
    """Counts the append messages of one member."""

    def __init__(self, member: Member, sender: Transport, now_ns: Callable[[], int]) -> None:
        self._member = member
        self._sender = sender
        self._now_ns = now_ns
        self._started_ns = now_ns()
        self._received = Rate()
        self._sent = Rate()
        self._followers: dict[int, FollowerLatency] = {}

    def received(self, message: Message) -> None:
        """Count a received message."""
        if message.type is MessageType.APP:
            self._received.add(self._member.clock(), _size_of(message))

    def send(self, messages: Sequence[Message]) -> None:
        """Send messages through the wrapped sender and measure how long that takes."""
        appends = [message for message in messages if message.type is MessageType.APP]
        started = self._member.clock()
        self._sender.send(messages)
        now = self._member.clock()
        for message in appends:
            self._sent.add(now, _size_of(message))
            self._followers.setdefault(message.to, FollowerLatency()).add(
                (now - started) * 1000 / len(appends)
            )

    def unreachable(self, member_id: int) -> None:
        """Count a message that could not be sent."""
        self._followers.setdefault(member_id, FollowerLatency()).fail += 1

    def server_fields(self) -> dict[str, object]:
        """Return the response of `/v2/stats/self`."""
        member = self._member
        now = member.clock()
        now_ns = self._now_ns()
        since = member.leader_found_at
        uptime_ns = 0 if since is None else int((now - since) * 1e9)
        leader = {
            "leader": format_id(member.leader_id) if member.leader_id else "",
            "uptime": f"{uptime_ns / 1e9:.9f}".rstrip("0").rstrip(".") + "s",
            "startTime": format_time(now_ns - uptime_ns),
        }
        return {
            "name": member.config.name,
            "id": format_id(member.member_id),
            "state": GO_STATES[member.role],
            "startTime": format_time(self._started_ns),
            "leaderInfo": leader,
            **self._received.fields("recv", now),
            **self._sent.fields("send", now),
        }

    def leader_fields(self) -> dict[str, object]:
        """Return the response of `/v2/stats/leader`."""
        followers = {
            format_id(follower_id): self._followers[follower_id].fields()
            for follower_id in sorted(self._followers)
        }
        return {"leader": format_id(self._member.member_id), "followers": followers}


def _size_of(message: Message) -> int:
    return sum(len(entry.data) for entry in message.entries)
