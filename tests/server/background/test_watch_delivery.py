"""Each revision is delivered at once, in a response of its own, unless writes outrun the delivery."""

from __future__ import annotations

from collections import defaultdict

import pytest

from etcdpy.server.background.watch_delivery import WatchDelivery
from etcdpy.server.base.scheduler import Scheduler
from etcdpy.server.core.counters import WatchTimes
from etcdpy.state.mvcc import WatchHub
from etcdpy.state.mvcc.watch.events import BACKLOG_RESPONSES
from etcdpy.state.mvcc.watch.sets import ProgressTimers
from etcdpy.state.mvcc.watch.watcher import WatchConnection
from tests.simulation.clock import SimClock
from tests.state.mvcc_watch.conftest import FakeStore

pytestmark = pytest.mark.patches


class Bench:
    """A hub and its delivery on a simulated clock. `batches` has the sizes of each watcher's responses."""

    def __init__(self):
        self.clock = SimClock()
        self.store = FakeStore()
        self.hub = WatchHub(self.store)
        scheduler = Scheduler(lambda step: self.call_later(0.002, step), self.clock.time, slice_s=0.0)
        self.delivery = WatchDelivery(self.hub, scheduler, self.clock.time, WatchTimes())
        self.batches = defaultdict(list)
        self.connection = WatchConnection()

    def call_later(self, delay_s, callback):
        self.clock.later(delay_s, lambda _: callback())

    def deliver(self, watcher, revision, events):
        self.batches[watcher].append(len(events))
        return True

    def watch(self, key, count=1, range_end=b"", start=0, connection=None):
        """Add some watchers, by default to the same connection, and return the last."""
        connection = connection or self.connection
        for watch_id in range(count):
            watcher = self.hub.watch(
                key, range_end, start, watch_id=watch_id, sink=self, connection=connection
            )
        return watcher

    def connect(self, key, clients, count=1):
        """Add clients that each have a connection, and return the last watcher."""
        return [self.watch(key, count, connection=WatchConnection()) for _ in range(clients)][-1]

    def put(self, *keys):
        for key in keys:
            self.hub.collect(self.store.revision + 1, self.store.write((key, b"value")))
            self.delivery.deliver()

    def wait(self, seconds):
        ended = []
        self.clock.later(seconds, ended.append)
        while not ended:
            handler, argument = self.clock.next()
            handler(argument)


@pytest.fixture
def bench():
    return Bench()


@pytest.mark.parametrize(("clients", "watchers"), [(1, 1), (1, 100), (200, 1), (10, 100)])
def test_each_revision_is_sent_at_once(bench, clients, watchers):
    watcher = bench.connect(b"a", clients, watchers)
    bench.put(b"a", b"a", b"a")
    assert bench.batches[watcher] == [1, 1, 1]


def test_many_revisions_of_one_batch_of_entries_are_no_backlog(bench):
    watcher = bench.watch(b"a")
    for _ in range(1000):
        bench.hub.collect(bench.store.revision + 1, bench.store.write((b"a", b"value")))
    bench.delivery.deliver()
    assert bench.batches[watcher] == [1] * 1000


def test_revisions_share_a_response_only_behind_a_backlog(bench):
    watcher = bench.watch(b"a", 1100)
    other = bench.watch(b"b")
    bench.put(*[b"a"] * (BACKLOG_RESPONSES + 50), b"b", b"b")
    bench.hub.drain()
    bench.put(b"a", b"a")
    bench.hub.drain()
    assert bench.batches[watcher] == [1] * BACKLOG_RESPONSES + [50, 1, 1]
    assert bench.batches[other] == [1, 1]


def test_a_watcher_catches_up_although_the_outbox_is_never_empty(bench):
    bench.watch(b"a", 4000)
    bench.put(b"old", b"a")
    watcher = bench.watch(b"old", start=1)
    for _ in range(3):
        bench.put(b"a")
        bench.wait(0.002)
    assert bench.hub.outbox.has_queued
    assert bench.batches[watcher] == [1]


def test_a_step_serves_whole_connections(bench):
    connections = [WatchConnection() for _ in range(1000)]
    for _ in range(4):
        for connection in connections:
            bench.watch(b"a", connection=connection)
    bench.put(b"a")
    assert len({watcher.connection for watcher in bench.batches}) == len(bench.batches) / 4 == 256


@pytest.mark.parametrize(
    ("clients", "keys_of_each", "value_bytes", "responses"),
    [(512, 20, 10, 4096), (512, 20, 2000, 2048), (5120, 2, 10, 1024), (64, 20, 10, 1024)],
    ids=["small values", "large values", "other connections", "few connections"],
)
def test_a_step_fills_its_writes_from_the_backlog(bench, clients, keys_of_each, value_bytes, responses):
    keys = [b"%d" % number for number in range(20)]
    connections = [WatchConnection() for _ in range(clients)]
    audience = clients * keys_of_each // len(keys)
    for number, key in enumerate(keys):
        for connection in connections[number * audience % clients :][:audience]:
            bench.watch(key, connection=connection)
    for key in keys:
        bench.hub.collect(bench.store.revision + 1, bench.store.write((key, bytes(value_bytes))))
    bench.hub.flush()
    assert len(bench.batches) == responses
    bench.hub.drain()
    assert list(bench.batches.values()) == [[1]] * clients * keys_of_each


def ticks_with_progress(interval_s: float, times: list[float]) -> list[int]:
    """Return the numbers of the ticks, which are due every 100 ms, at which a progress timer expires."""
    bench, timers, expired = Bench(), ProgressTimers(interval_s), []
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
