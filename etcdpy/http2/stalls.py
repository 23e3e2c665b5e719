"""Finds a peer that does not read, and the single streams that it does not read."""

from math import inf

from etcdpy.http2.limits import Limits
from etcdpy.http2.sender import Stream


class StallCheck:
    """Tracks when the peer of one connection last read something."""

    __slots__ = ("_dequeued_mark", "_direct_bytes", "_limits", "_read_at")

    def __init__(self, limits: Limits, now: float) -> None:
        self._limits = limits
        self._read_at = now
        self._dequeued_mark = 0
        self._direct_bytes = 0

    def is_stalled(self, now: float, queued: int, dequeued: int, direct: int, unread_seconds: float) -> bool:
        """Return whether much is queued, and next to nothing was read for too long.

        Args:
            queued: the bytes that are queued now.
            dequeued: all bytes that were ever taken from the queues.
            direct: all bytes that were sent without being queued. Any of them count as reading.
            unread_seconds: if finite, a shorter limit that applies to any amount of queued data.
        """
        limits, direct_before, self._direct_bytes = self._limits, self._direct_bytes, direct
        if (
            queued < (limits.stall_bytes_min if unread_seconds == inf else 1)
            or self.progress(dequeued) >= limits.stall_progress_bytes
            or direct > direct_before
        ):
            self._read_at, self._dequeued_mark = now, dequeued
            return False
        return now >= self._read_at + min(limits.stall_seconds, unread_seconds)

    def progress(self, dequeued: int) -> int:
        """Return the bytes that were read since the peer last counted as reading."""
        return dequeued - self._dequeued_mark

    def unread_streams(self, streams: dict[int, Stream], now: float, seconds: float) -> list[int]:
        """Return the streams whose own windows have kept their data queued for `seconds`."""
        unread: list[int] = []
        for stream_id, stream in streams.items():
            is_blocked = stream.queued_bytes > 0 and stream.send_window <= 0
            if not is_blocked or stream.read_bytes >= self._limits.stall_progress_bytes:
                stream.unread_since = inf
            if is_blocked and stream.unread_since == inf:
                stream.unread_since, stream.read_bytes = now, 0
            elif now >= stream.unread_since + seconds:
                unread.append(stream_id)
        return unread
