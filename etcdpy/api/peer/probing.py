"""Probe a peer to measure the round-trip time, and log warnings about its health and its clock."""

import asyncio
import json
from collections.abc import Callable, Mapping
from datetime import UTC, datetime

from etcdpy.foundation.durations import duration_text
lazy from etcdpy.api.peer.metrics import PeerMetrics
lazy from etcdpy.config.logs.logger import Logger
lazy from etcdpy.net.http1.client import HttpClient

PROBE_INTERVAL_S = 4.0
# While the streams from a peer last, they show that it is healthy. Probes then only measure the round trip,
# as often as etcd's do.
STEADY_INTERVAL_S = 30.0
# The probes that must succeed before that. `doctor` needs a few measurements soon after a start.
STEADY_PROBES_MIN = 3
PROBE_TIMEOUT_S = 5.0
WARNING_INTERVAL_S = 5.0
# As in etcd, a peer whose clock is this far behind ours is logged. One that is ahead logs us.
DRIFT_S_MAX = 1.0
DRIFT_WARNING_INTERVAL_S = 30.0
# Weight of a new measurement in the smoothed round-trip time.
SMOOTHING = 0.125


class Prober:
    """Probes one member.

    Args:
        next_url: returns the URL to probe.
        headers: the headers to send with each request.
        on_response: called with the headers of each response.
        wall_clock: returns the time to compare with the member's.
    """

    def __init__(
        self,
        member_id: int,
        next_url: Callable[[], str],
        client: HttpClient,
        log: Logger,
        metrics: PeerMetrics,
        headers: Mapping[str, str],
        on_response: Callable[[Mapping[str, str]], object],
        wall_clock: Callable[[], datetime] = lambda: datetime.now(UTC),
    ) -> None:
        self._wall_clock = wall_clock
        self._headers = headers
        self._on_response = on_response
        self._member_id = member_id
        self._next_url = next_url
        self._client = client
        self._log = log
        self._metrics = metrics
        self._round_trip_s = 0.0
        self._is_healthy = False
        self._error = ""
        self._loop = asyncio.get_running_loop()
        self._probed_at = self._loop.time()
        self._warn_at = self._probed_at + WARNING_INTERVAL_S
        self._drift_s = 0.0  # the minimum by which the peer's clock was behind at the last probe
        self._warn_of_drift_at = self._probed_at
        self._running = 0
        self._connected_at: float | None = None
        self._successes = 0  # consecutive ones, since the streams were connected

    def check(self, now: float, connected_at: float | None) -> bool:
        """Log a warning if one is due. Return whether the caller must start `probe`.

        Args:
            connected_at: since when we have been reading streams from the member, or None if we are not.
        """
        if now >= self._warn_at:
            self._warn_at = now + WARNING_INTERVAL_S
            if not self._is_healthy:
                self._warn("prober detected unhealthy status")
        if self._drift_s > DRIFT_S_MAX and now >= self._warn_of_drift_at:
            self._warn_of_drift_at = now + DRIFT_WARNING_INTERVAL_S
            self._warn("prober found high clock drift", clock_drift=duration_text(self._drift_s))
        if connected_at is None or connected_at != self._connected_at:
            self._connected_at = connected_at
            self._successes = 0
        interval_s = STEADY_INTERVAL_S if self._successes >= STEADY_PROBES_MIN else PROBE_INTERVAL_S
        if self._running or now < self._probed_at + interval_s:
            return False
        self._probed_at = now
        return True

    async def probe(self) -> None:
        """Measure the round-trip time, on a connection that carries no other requests."""
        url = self._next_url()
        self._running += 1
        try:
            # etcd closes idle connections after 5 s, and the handshakes of a new one are not a round trip.
            if self._client.has_idle_connection(url) or await self._request(url):
                started = self._loop.time()
                if await self._request(url):
                    self._record(self._loop.time() - started)
        finally:
            self._running -= 1

    async def _request(self, url: str) -> bool:
        """Send one probe, and return whether the member is healthy."""
        # A slow response or a pause of this process would look like drift, so use the time of sending.
        sent_at = self._wall_clock().timestamp()
        peer_time: float | None = None
        try:
            answer = await self._client.request(
                "GET", url, "/raft/probing", headers=self._headers, seconds=PROBE_TIMEOUT_S
            )
        except OSError as error:
            self._error = str(error) or "i/o timeout"
        else:
            self._on_response(answer.headers)
            unexpected = f"got unexpected HTTP status code {answer.status} from {url}/raft/probing"
            self._error = "" if answer.status == 200 else unexpected
            peer_time = None if self._error else _time_of(answer.body)
        self._drift_s = 0.0 if peer_time is None else sent_at - peer_time
        self._is_healthy = not self._error
        if self._error:
            self._successes = 0
        return self._is_healthy

    def _record(self, measured_s: float) -> None:
        self._successes += 1
        if self._round_trip_s:
            self._round_trip_s += SMOOTHING * (measured_s - self._round_trip_s)
        else:
            self._round_trip_s = measured_s
        self._metrics.round_trips_s.observe(measured_s)

    def _warn(self, message: str, **details: str) -> None:
        """Log a warning about the member, with etcd's fields."""
        fields = {
            "round-tripper-name": "ROUND_TRIPPER_RAFT_MESSAGE",
            "remote-peer-id": f"{self._member_id:x}",
            **details,
            "rtt": duration_text(self._round_trip_s),
        }
        if self._error:
            fields["error"] = self._error
        self._log.warn(message, **fields)


def _time_of(body: bytes) -> float | None:
    """Return the Unix time in the response to a probe, or None if it has none."""
    try:
        return datetime.fromisoformat(json.loads(body)["Now"]).timestamp()
    except ValueError, LookupError, TypeError, OverflowError, RecursionError:
        return None
