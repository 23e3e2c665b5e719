"""Probe a peer every few seconds to measure the round-trip time, and log warnings while it is unhealthy."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from etcdpy.foundation.durations import duration_text

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from etcdpy.api.peer.metrics import PeerMetrics
    from etcdpy.config.logs.logger import Logger
    from etcdpy.net.http1.client import HttpClient

PROBE_INTERVAL_S = 4.0
PROBE_TIMEOUT_S = 5.0
WARNING_INTERVAL_S = 5.0
# Weight of a new measurement in the smoothed round-trip time.
SMOOTHING = 0.125


class Prober:
    """Probes one member.

    Args:
        next_url: returns the URL to probe.
        headers: the headers to send with each request.
        on_response: called with the headers of each response.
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
    ) -> None:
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

    async def probe_forever(self) -> None:
        while True:
            await asyncio.sleep(PROBE_INTERVAL_S)
            await self.probe()

    async def probe(self) -> None:
        """Measure the round-trip time, on a connection that carries no other requests."""
        loop = asyncio.get_running_loop()
        started, url = loop.time(), self._next_url()
        try:
            answer = await self._client.request(
                "GET", url, "/raft/probing", headers=self._headers, seconds=PROBE_TIMEOUT_S
            )
        except OSError as error:
            self._is_healthy, self._error = False, str(error) or "i/o timeout"
            return
        self._on_response(answer.headers)
        self._is_healthy, self._error = answer.status == 200, ""
        if answer.status == 200:
            measured = loop.time() - started
            if self._round_trip_s:
                self._round_trip_s += SMOOTHING * (measured - self._round_trip_s)
            else:
                self._round_trip_s = measured
            self._metrics.round_trips_s.observe(measured)
        else:
            self._error = f"got unexpected HTTP status code {answer.status} from {url}/raft/probing"

    async def warn_forever(self) -> None:
        """Log etcd's warning repeatedly while the member does not respond."""
        while True:
            await asyncio.sleep(WARNING_INTERVAL_S)
            if not self._is_healthy:
                fields = {
                    "round-tripper-name": "ROUND_TRIPPER_RAFT_MESSAGE",
                    "remote-peer-id": f"{self._member_id:x}",
                    "rtt": duration_text(self._round_trip_s),
                }
                if self._error:
                    fields["error"] = self._error
                self._log.warn("prober detected unhealthy status", **fields)
