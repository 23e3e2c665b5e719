"""Runs the watch hub: sends its events and progress responses, and times that.

The hub has no clock or scheduler of its own, so this module supplies them.
"""

import gc
from math import inf
from typing import TYPE_CHECKING

from etcdpy.state.mvcc.watch.backlog import PAUSE_S

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.server.interfaces.platform import Timer
    from etcdpy.server.interfaces.scheduler import Scheduler
    from etcdpy.server.member.counters import WatchTimes
    from etcdpy.state.mvcc.watch import WatchHub


class WatchDelivery:
    """Delivers the events of one member's watch hub."""

    def __init__(
        self, hub: WatchHub, scheduler: Scheduler, clock: Callable[[], float], timer: Timer, times: WatchTimes
    ) -> None:
        self._hub = hub  # the hub is kept when a snapshot replaces the state
        self._clock = clock
        self._timer = timer
        self._times = times
        self._ticked_at = -inf
        self._measured_responses = 0
        self._measured_events = 0
        hub.on_unsynced = scheduler.job("watches", self._catch_up, lambda: hub.slow_watchers).wake
        hub.outbox.on_pause = self._start_pause
        hub.passes.on_rest = self._start_rest

    def deliver(self) -> None:
        """Deliver the collected events now. What exceeds one step is left to the scheduler."""
        started = self._clock()
        self._hub.flush()
        self._measure(started)

    def _start_pause(self) -> None:
        self._timer.call_later(PAUSE_S, self._end_pause)

    def _end_pause(self) -> None:
        self._hub.outbox.end_pause()
        self.deliver()

    def _start_rest(self, seconds: float) -> None:
        self._timer.call_later(seconds, self._hub.passes.end_rest)

    def _catch_up(self) -> bool:
        """Send events to a batch of unsynced watchers. Return whether any remain."""
        started = self._clock()
        has_more = self._hub.catch_up()
        self._measure(started)
        return has_more

    def tick(self, now: float, tick_s: float) -> None:
        """Send the progress responses that are due. Call this every `tick_s` seconds."""
        # Events are normally delivered after each batch of entries. If an entry fails, that is skipped, and
        # the events of the earlier entries are still waiting.
        self.deliver()
        # Python starts a collection by the number of allocations minus that of frees. Watchers that catch up
        # move between indexes, so new objects pile up unnoticed, until one collection stalls all requests.
        if self._hub.passes.has_work or self._hub.passes.is_resting:
            gc.collect(1)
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
