"""Runs the watch hub: sends each batch of events when it is due (`state.mvcc.watch.pauses`), and times it.

The hub has no clock, timer or scheduler of its own, so this module supplies them.
"""

from __future__ import annotations

from functools import partial
from math import inf
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.server.base.platform import Timer
    from etcdpy.server.base.scheduler import Scheduler
    from etcdpy.server.core.counters import WatchTimes
    from etcdpy.state.mvcc.watch import WatchHub


class WatchDelivery:
    """Delivers the events of one member's watch hub."""

    def __init__(
        self, hub: WatchHub, scheduler: Scheduler, clock: Callable[[], float], timer: Timer, times: WatchTimes
    ) -> None:
        self._hub = hub  # the hub is kept when a snapshot replaces the state
        self._clock = clock
        self._times = times
        self._timer = timer
        self._ticked_at = -inf
        # The deadlines of the running timers, the earliest last. A new timer must be due before them all.
        self._timers_at: list[float] = []
        self._measured_responses = 0
        self._measured_events = 0
        hub.on_unsynced = scheduler.job("watches", self._catch_up, lambda: hub.slow_watchers).wake

    def deliver(self) -> None:
        """Deliver the collected events now, or schedule their delivery."""
        self._flush(self._clock())

    def _catch_up(self) -> bool:
        """Send events to a batch of unsynced watchers. Return whether any remain."""
        started = self._clock()
        self._hub.catch_up()
        self._measure(started)
        self.deliver()
        return self._hub.has_unsynced

    def tick(self, now: float, tick_s: float) -> None:
        """Send the progress responses that are due. Call this every `tick_s` seconds."""
        # Events are normally delivered after each batch of entries. If an entry fails, that is skipped, and
        # the events of the earlier entries are still waiting.
        self.deliver()
        # The tick after a late one comes sooner than `tick_s`. By the real time, a progress interval could
        # then end just after that tick, and its response would wait for one more. So each tick counts in
        # full.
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
            self._measured_responses = hub.delivered_responses
            self._measured_events = hub.delivered_events
            self._times.responded(self._clock() - started, responses, events)

    def _flush(self, now: float) -> None:
        started = self._clock()
        due_at = self._hub.flush_due(now)
        self._measure(started)
        if due_at < (self._timers_at[-1] if self._timers_at else inf):
            self._timers_at.append(due_at)
            self._timer.call_later(max(due_at - self._clock(), 0.0), partial(self._on_timer, due_at))

    def _on_timer(self, due_at: float) -> None:
        self._timers_at.remove(due_at)
        # A timer can fire a little early, because the event loop rounds to milliseconds. By the clock, the
        # batch would then not be due yet.
        self._flush(max(self._clock(), due_at))
