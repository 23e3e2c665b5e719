"""Watch events are delivered at once, or in batches if the clients could not keep up."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from etcdpy.server.background.watch_delivery import (
    PAUSE_S_MAX,
    PAUSE_S_PER_RESPONSE,
    RESPONSE_S,
    WatchDelivery,
)
from etcdpy.server.base.scheduler import Scheduler
from etcdpy.server.core.counters import WatchTimes
from etcdpy.state.mvcc.watcher_sets import ProgressTimers

if TYPE_CHECKING:
    from collections.abc import Callable

pytestmark = pytest.mark.patches


class Hub:
    """A hub with some watchers of all keys."""

    def __init__(self, watchers: int) -> None:
        self.watchers = watchers
        self.pending_revisions = 0
        self.delivered_responses = 0
        self.delivered_events = 0
        self.deliveries: list[int] = []

    def flush(self) -> None:
        self.deliveries.append(self.pending_revisions)
        self.delivered_events += self.watchers * self.pending_revisions
        self.pending_revisions = 0
        self.delivered_responses += self.watchers


class Bench:
    """A member with a clock and a timer that the test controls."""

    def __init__(self, watchers: int) -> None:
        self.now = 100.0
        self.scheduled: list[tuple[float, Callable[[], None]]] = []
        self.hub = Hub(watchers)
        self.delivery = WatchDelivery(
            self.hub, Scheduler(lambda step: None), lambda: self.now, self, WatchTimes()
        )

    def call_later(self, delay_s: float, callback: Callable[[], None]) -> None:
        self.scheduled.append((self.now + delay_s, callback))

    def apply(self, revisions: int) -> None:
        self.hub.pending_revisions += revisions
        self.delivery.deliver()

    def run_timer(self) -> float:
        """Run the scheduled callback and return its delay."""
        ((at, callback),) = self.scheduled
        self.scheduled.clear()
        waited, self.now = at - self.now, at
        callback()
        return waited


def test_events_are_delivered_at_once_if_clients_can_keep_up() -> None:
    """Revisions arrive slightly slower than the clients could read them, one by one or a few together."""
    bench = Bench(1000)
    for number in range(20):
        bench.now += 1000 * RESPONSE_S * 1.1 * (1 + number % 3)
        bench.apply(1 + number % 3)
    assert len(bench.hub.deliveries) == 20
    assert not bench.scheduled


def test_a_burst_is_delivered_at_once_and_the_next_revisions_together() -> None:
    bench = Bench(100)
    bench.apply(1)
    bench.apply(1)  # no time has passed
    assert bench.hub.deliveries == [1, 1]
    for _ in range(12):
        bench.apply(1)
    assert bench.hub.deliveries == [1, 1]
    assert bench.run_timer() == pytest.approx(100 * PAUSE_S_PER_RESPONSE)
    assert bench.hub.deliveries == [1, 1, 12]
    # This continues while more revisions arrive in each pause than the clients could read one by one.
    bench.apply(1)
    bench.run_timer()
    assert bench.hub.deliveries == [1, 1, 12, 1]
    bench.apply(1)
    assert bench.hub.deliveries == [1, 1, 12, 1, 1]


@pytest.mark.parametrize("rate", [90, 110, 150, 200, 350, 1000])
def test_clients_on_a_slow_machine_do_not_fall_behind(rate: int) -> None:
    bench, seconds, response_s = Bench(1000), 5, 0.000_007_5
    began = bench.now
    for number in range(seconds * rate):
        due_at = began + number / rate
        if bench.scheduled and bench.scheduled[0][0] <= due_at:
            bench.run_timer()
        bench.now = due_at
        bench.apply(1)
    assert bench.hub.delivered_responses * response_s < seconds


def test_the_delay_has_a_maximum() -> None:
    bench = Bench(1_000_000)
    bench.apply(1)
    bench.now += 0.001
    bench.apply(1)
    bench.apply(1)
    assert bench.run_timer() == pytest.approx(PAUSE_S_MAX)
    bench.apply(2)
    bench.now += PAUSE_S_MAX
    assert bench.hub.deliveries == [1, 1, 1]
    bench.run_timer()
    assert bench.hub.deliveries == [1, 1, 1, 2]


def test_few_watchers_have_almost_no_delay() -> None:
    bench = Bench(1)
    bench.apply(1)
    bench.apply(1)
    bench.apply(1)
    assert bench.run_timer() < 0.0001


def ticks_with_progress(interval_s: float, times: list[float]) -> list[int]:
    """Return the numbers of the ticks, which are due every 100 ms, at which a progress timer expires."""
    bench, timers, expired = Bench(1), ProgressTimers(interval_s), []
    timers.add("watcher")
    bench.hub.tick = lambda now: expired.append(timers.restart_expired(now, 1))
    for now in times:
        bench.delivery.tick(now, 0.1)
    return [number for number, owners in enumerate(expired) if owners]


@pytest.mark.parametrize("ticks", [1, 2, 3, 50])
def test_a_late_progress_notification_does_not_delay_the_next(ticks: int) -> None:
    delays_s = [0.04, 0.0, 0.003, -0.001, 0.03, 0.02, 0.001] * 30
    times = [100 + number / 10 + delay_s for number, delay_s in enumerate(delays_s)]
    assert ticks_with_progress(ticks / 10, times) == list(range(ticks, len(times), ticks))


def test_a_pause_causes_one_progress_notification() -> None:
    assert ticks_with_progress(0.3, [100, 160, 160.1, 160.2, 160.3]) == [1, 4]
