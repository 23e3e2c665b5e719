"""PING frames, by the rules of gRPC: limits for the peer's pings, and keepalive pings to detect dead peers.

A client that pings too often gets strikes, and then GOAWAY with "too_many_pings". Clients also ping to
measure the bandwidth, once per round trip while data flows; on a fast network that is thousands a second. So
a PING is always allowed, and clears the strikes, if HEADERS or DATA were sent since the last one. There are
never more such PINGs than responses.
"""

from etcdpy.http2.limits import Limits, TokenBucket


class PingPolicy:
    """Limits how often the peer may send PING."""

    __slots__ = ("_bucket", "_idle_seconds", "_interval_seconds", "_last_at", "_strikes", "_strikes_max")

    def __init__(self, limits: Limits, now: float) -> None:
        self._bucket = TokenBucket(limits.ping_burst, limits.ping_per_second, now)
        self._interval_seconds = limits.ping_interval_seconds
        self._idle_seconds = limits.ping_interval_idle_seconds
        self._strikes_max = limits.ping_strikes_max
        self._strikes = 0
        self._last_at = -float("inf")

    def allows(self, now: float, *, has_sent: bool, has_streams: bool) -> bool:
        """Count one PING and return whether it is within the limits.

        `has_sent`: HEADERS or DATA were sent since the last PING. `has_streams`: requests are running.
        """
        elapsed = now - self._last_at
        self._last_at = now
        if has_sent:
            self._strikes = 0
            return True
        if not self._bucket.take(now):
            return False
        if elapsed < (self._interval_seconds if has_streams else self._idle_seconds):
            self._strikes += 1
        return self._strikes <= self._strikes_max


class Keepalive:
    """Decides when to ping a silent peer and when to regard it as dead."""

    __slots__ = ("_interval_seconds", "_pinged_at", "_timeout_seconds")

    def __init__(self, limits: Limits) -> None:
        self._interval_seconds = limits.keepalive_seconds
        self._timeout_seconds = limits.keepalive_timeout_seconds
        self._pinged_at: float | None = None

    def should_ping(self, now: float, received_at: float) -> bool:
        """Return whether to send a PING now. The caller must send it then."""
        if self._pinged_at is not None and received_at >= self._pinged_at:
            self._pinged_at = None
        if self._pinged_at is not None or not self._interval_seconds:
            return False
        if now < received_at + self._interval_seconds:
            return False
        self._pinged_at = now
        return True

    def has_timed_out(self, now: float, received_at: float) -> bool:
        """Return whether nothing was received for too long after the PING."""
        if self._pinged_at is None or received_at >= self._pinged_at:
            return False
        return now >= self._pinged_at + self._timeout_seconds
