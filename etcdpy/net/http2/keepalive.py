"""gRPC's PING rules: the minimum interval of the peer's pings, and keepalive pings to detect dead peers.

A client that pings too often collects strikes and then receives GOAWAY with "too_many_pings". Clients also
ping once per round trip to estimate bandwidth while data flows, which is thousands of times per second on a
fast network. A PING is therefore always allowed, and clears the strikes, if we sent HEADERS or DATA since the
previous PING. Such PINGs can never outnumber our responses.
"""

from math import inf
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from etcdpy.net.http2.limits import Limits


class PingPolicy:
    """Limits how often the peer may send PING."""

    __slots__ = ("_idle_seconds", "_interval_seconds", "_last_at", "_strikes", "_strikes_max")

    def __init__(self, limits: Limits) -> None:
        self._interval_seconds = limits.ping_interval_seconds
        self._idle_seconds = limits.ping_interval_idle_seconds
        self._strikes_max = limits.ping_strikes_max
        self._strikes = 0.0
        """PINGs that came too early. Negative after a pause, whose PINGs may still be in the socket."""
        self._last_at = -inf

    @property
    def is_violated(self) -> bool:
        return self._strikes > self._strikes_max

    def count(self, now: float, *, has_sent: bool, has_streams: bool) -> None:
        """Count one PING.

        `has_sent` is true if we sent HEADERS or DATA since the last PING. `has_streams` is true if any
        requests are running.
        """
        elapsed = now - self._last_at
        self._last_at = now
        if has_sent:
            if self._strikes > 0:
                self._strikes = 0.0
        elif elapsed < (self._interval_seconds if has_streams else self._idle_seconds):
            self._strikes += 1

    def excuse_pause(self, seconds: float) -> None:
        """Forgive as many PINGs as the peer was allowed to send during a pause, since they arrive at once."""
        self._strikes -= seconds / (self._interval_seconds or 1.0)


class Keepalive:
    """Decides when to ping a silent peer and when to regard it as dead."""

    __slots__ = ("_deadline", "_interval_seconds", "_pinged_at", "_timeout_seconds")

    def __init__(self, limits: Limits) -> None:
        self._interval_seconds = limits.keepalive_seconds
        self._timeout_seconds = limits.keepalive_timeout_seconds or inf
        self._pinged_at: float | None = None
        self._deadline = inf

    def should_ping(self, now: float, received_at: float) -> bool:
        """Return whether to send a keepalive PING now. If True, the caller must send it."""
        if self._pinged_at is not None and received_at >= self._pinged_at:
            self._pinged_at = None
        if self._pinged_at is not None or not self._interval_seconds:
            return False
        if now < received_at + self._interval_seconds:
            return False
        self._pinged_at = now
        self._deadline = now + self._timeout_seconds
        return True

    def has_timed_out(self, now: float, received_at: float) -> bool:
        """Return whether a keepalive PING has timed out without any data arriving from the peer."""
        if self._pinged_at is None or received_at >= self._pinged_at:
            return False
        return now >= self._deadline

    def excuse_pause(self, seconds: float) -> None:
        """Extend the timeout, because the answer may be waiting in the socket."""
        self._deadline += seconds
