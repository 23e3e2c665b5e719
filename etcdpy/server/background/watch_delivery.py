"""Schedules the delivery of watch events: immediately, or in batches if the clients cannot keep up.

One response with ten events costs a client much less than ten responses. If revisions arrive faster than the
clients can read them one by one, later revisions are delayed and delivered together. The delay is
proportional to the number of responses just sent. There is no delay below 1000 revisions per second with 100
watchers, or 100 per second with 1000 watchers.
"""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.server.base.platform import Timer
    from etcdpy.server.base.scheduler import Scheduler
    from etcdpy.server.core.counters import WatchTimes
    from etcdpy.state.mvcc.watch import WatchHub

# Time to send and read one response. With the server and the clients on two CPUs, it is up to 7.5 us.
# Too high a value costs one short pause, but with too low a value the clients fall behind by seconds.
RESPONSE_S: Final = 0.000_01
# Delay per response sent, and the maximum delay (reached with 1000 watchers).
PAUSE_S_PER_RESPONSE: Final = 0.000_02
PAUSE_S_MAX: Final = 0.02


class WatchDelivery:
    """Delivers the events of one member's watch hub."""

    def __init__(
        self, hub: WatchHub, scheduler: Scheduler, clock: Callable[[], float], timer: Timer, times: WatchTimes
    ) -> None:
        self._hub = hub  # the hub is kept when a snapshot replaces the state
        self._clock = clock
        self._times = times
        self._timer = timer
        self._flushed_at = 0.0
        self._ticked_at = -inf
        self._not_before = 0.0
        self._is_scheduled = False
        self._measured_responses = 0
        self._measured_events = 0
        hub.on_unsynced = scheduler.job("watches", self._catch_up, lambda: hub.slow_watchers).wake

    def deliver(self) -> None:
        """Deliver the collected events now, or schedule their delivery."""
        if self._is_scheduled:
            return
        pause_s = self._not_before - self._clock()
        if pause_s <= 0:
            self._flush()
        else:
            self._is_scheduled = True
            self._timer.call_later(pause_s, self._flush)

    def _catch_up(self) -> bool:
        """Send events to a batch of unsynced watchers. Return whether any remain."""
        started = self._clock()
        has_more = self._hub.catch_up()
        self._measure(started)
        return has_more

    def tick(self, now: float, tick_s: float) -> None:
        """Send the progress responses that are due. Call this every `tick_s` seconds."""
        # The tick after a late one comes sooner. It counts in full, or a response would wait for another.
        self._ticked_at = max(now, self._ticked_at + tick_s)
        started = self._clock()
        ended = self._hub.tick(self._ticked_at)
        if ended:
            self._times.intervals_s.observe((self._clock() - started) / ended, ended)

    def _measure(self, started: float) -> None:
        """Record the send duration for the responses delivered since the last measurement."""
        hub = self._hub
        responses = hub.delivered_responses - self._measured_responses
        events = hub.delivered_events - self._measured_events
        if responses:
            self._measured_responses, self._measured_events = hub.delivered_responses, hub.delivered_events
            self._times.responded(self._clock() - started, responses, events)

    def _flush(self) -> None:
        self._is_scheduled = False
        hub, now = self._hub, self._clock()
        since_s, self._flushed_at = now - self._flushed_at, now
        revisions, before = hub.pending_revisions, hub.delivered_responses
        hub.flush()
        responses = hub.delivered_responses - before
        self._measure(now)
        if RESPONSE_S * revisions * responses >= since_s:
            self._not_before = now + min(PAUSE_S_PER_RESPONSE * responses, PAUSE_S_MAX)
