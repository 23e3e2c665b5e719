"""Detects a peer that has stopped reading, either on the whole connection or on individual streams."""

from math import inf
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from etcdpy.net.http2.limits import Limits
    from etcdpy.net.http2.sender import Stream


class StallCheck:
    """Tracks when the peer of one connection last read something. Its times exclude our own pauses."""

    __slots__ = ("_dequeued_mark", "_direct_bytes", "_limits", "_read_at", "has_ended_connection")

    def __init__(self, limits: Limits, now: float) -> None:
        self._limits = limits
        self._read_at = now
        self._dequeued_mark = 0
        self._direct_bytes = 0
        self.has_ended_connection = False

    def is_stalled(self, now: float, queued: int, dequeued: int, direct: int, unread_seconds: float) -> bool:
        """Return whether the peer has a backlog and has read almost nothing for `unread_seconds`.

        Args:
            queued: the bytes currently queued.
            dequeued: the total bytes taken from the queues so far.
            direct: the total bytes sent without queueing. Any increase counts as progress.
            unread_seconds: the timeout. It is infinite unless memory is low.
        """
        limits = self._limits
        direct_before = self._direct_bytes
        self._direct_bytes = direct
        if (
            not queued
            or unread_seconds == inf
            or self.progress(dequeued) >= limits.stall_progress_bytes
            or direct > direct_before
        ):
            self._read_at = now
            self._dequeued_mark = dequeued
            return False
        return now >= self._read_at + unread_seconds

    def progress(self, dequeued: int) -> int:
        """Return the bytes that the peer has read since the stall timer was last reset."""
        return dequeued - self._dequeued_mark

    def unread_streams(self, streams: dict[int, Stream], now: float, seconds: float) -> list[int]:
        """Return the streams whose data has been blocked by their own send window for `seconds`."""
        unread: list[int] = []
        for stream_id, stream in streams.items():
            is_blocked = stream.queued_bytes > 0 and stream.send_window <= 0
            if not is_blocked or stream.read_bytes >= self._limits.stall_progress_bytes:
                stream.unread_since = inf
            if is_blocked and stream.unread_since == inf:
                stream.unread_since = now
                stream.read_bytes = 0
            elif now >= stream.unread_since + seconds:
                unread.append(stream_id)
        return unread
