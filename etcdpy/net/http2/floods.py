"""Rate limits on frames that cost the server work, but cost the peer almost nothing."""

from etcdpy.net.http2.errors import ConnectionFault, ErrorCode
from etcdpy.net.http2.keepalive import PingPolicy
from etcdpy.net.http2.limits import Limits, TokenBucket


class FloodGuard:
    """The rate limits of one connection. Each method raises ConnectionFault if its limit is exceeded."""

    def __init__(self, limits: Limits, now: float) -> None:
        self._peer_resets = TokenBucket(limits.peer_resets_burst, limits.peer_resets_per_second, now)
        self._our_resets = TokenBucket(limits.our_resets_burst, limits.our_resets_per_second, now)
        self._settings = TokenBucket(limits.settings_burst, limits.settings_per_second, now)
        self._empty_frames = TokenBucket(limits.empty_frames_burst, limits.empty_frames_per_second, now)
        self._pings = PingPolicy(limits, now)

    def count_ping(self, now: float, *, has_sent: bool, has_streams: bool) -> None:
        if not self._pings.allows(now, has_sent=has_sent, has_streams=has_streams):
            raise ConnectionFault(ErrorCode.ENHANCE_YOUR_CALM, "too_many_pings")

    def count_peer_reset(self, now: float) -> None:
        _take(self._peer_resets, now, "too many stream resets")

    def count_stream_error(self, now: float, reason: str) -> None:
        """Count a stream that we reset because of a protocol error.

        A flood of stream errors is an attack (MadeYouReset): the server may keep working on each request,
        while the stream no longer counts against the peer's concurrency limit.
        """
        _take(self._our_resets, now, f"too many stream errors, last: {reason}")

    def count_settings(self, now: float) -> None:
        _take(self._settings, now, "too many SETTINGS")

    def count_empty_frame(self, now: float) -> None:
        _take(self._empty_frames, now, "too many frames without effect")


def _take(bucket: TokenBucket, now: float, complaint: str) -> None:
    if not bucket.take(now):
        raise ConnectionFault(ErrorCode.ENHANCE_YOUR_CALM, complaint)
