"""The first event is delivered at once. Each batch is followed by a pause in proportion to its responses."""

from __future__ import annotations

from collections import defaultdict

import pytest

from etcdpy.server.background.watch_delivery import WatchDelivery
from etcdpy.server.base.scheduler import Scheduler
from etcdpy.server.core.counters import WatchTimes
from etcdpy.state.mvcc import WatchHub
from etcdpy.state.mvcc.watch.sets import ProgressTimers
from etcdpy.state.mvcc.watch.watcher import WatchConnection
from tests.simulation.clock import SimClock
from tests.state.mvcc_watch.conftest import FakeStore

pytestmark = pytest.mark.patches


class Bench:
    """A hub and its delivery on a simulated clock. `batches` has the sizes of each watcher's responses."""

    def __init__(self):
        self.clock = SimClock()
        self.timers = 0
        self.store = FakeStore()
        self.hub = WatchHub(self.store)
        scheduler = Scheduler(lambda step: self.call_later(0.002, step), self.clock.time, slice_s=0.0)
        self.delivery = WatchDelivery(self.hub, scheduler, self.clock.time, self, WatchTimes())
        self.batches = defaultdict(list)
        self.connection = WatchConnection()

    def call_later(self, delay_s, callback):
        self.timers += 1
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


@pytest.mark.parametrize(
    ("clients", "watchers", "pause_s"),
    [
        (1, 1, 0.000_015),
        (1, 10, 0.000_15),
        (200, 1, 0.003),
        (20, 10, 0.003),
        (1, 11, 0.0033),
        (1, 100, 0.03),
        (2, 100, 0.03),
        (10, 100, 0.075),
        (10, 20, 0.015),
        (80, 11, 0.0132),
        (1, 1000, 0.1),
    ],
)
def test_the_events_of_a_pause_form_one_batch(bench, clients, watchers, pause_s):
    watcher = bench.connect(b"a", clients, watchers)
    bench.put(b"a", b"a", b"a")
    bench.wait(0.99 * pause_s)
    assert (bench.batches[watcher], bench.timers) == ([1], 1)
    bench.wait(0.02 * pause_s)
    assert bench.batches[watcher] == [1, 2]
    bench.wait(pause_s)
    bench.put(b"a")
    assert (bench.batches[watcher], bench.timers) == ([1, 2, 1], 1)


@pytest.mark.parametrize(
    "disturb",
    [
        lambda bench: None,
        lambda bench: bench.delivery.tick(bench.clock.now, 0.1),
        lambda bench: bench.hub.cancel(bench.watch(b"lock")),
        lambda bench: bench.watch(b"other", start=1),
        lambda bench: bench.hub.request_progress([bench.watch(b"other")], lambda revision: None),
    ],
    ids=["nothing", "ticks", "a lock", "catching up", "progress requests"],
)
def test_a_crowd_that_needs_several_steps_keeps_its_pauses(bench, disturb):
    watcher = bench.watch(b"a", 4000)
    for _ in range(50):
        bench.put(b"a")
        disturb(bench)
        bench.wait(0.005)
    bench.wait(0.1)
    assert (len(bench.batches[watcher]), sum(bench.batches[watcher])) == (4, 50)


@pytest.mark.parametrize(("keys", "ranges", "watchers"), [(1, 1, 100), (1, 100, 1), (5, 1, 20)])
def test_the_responses_of_all_crowds_count_together(bench, keys, ranges, watchers):
    names = [b"%d" % number for number in range(keys)]
    for name in names:
        for number in range(ranges):
            bench.watch(name, watchers, b"%b/%d" % (name, number))
    for _ in range(100):
        bench.put(*names)
        bench.wait(0.01)
    bench.wait(0.1)
    assert bench.hub.delivered_events == 10_000
    assert bench.hub.delivered_responses < 4000


def test_a_full_batch_does_not_wait_for_its_pause(bench):
    watcher = bench.watch(b"a", 100)
    bench.put(*[b"a"] * 100)
    assert bench.batches[watcher] == [1, 48, 48]
    bench.wait(0.1)
    assert bench.batches[watcher] == [1, 48, 48, 3]


def test_a_watcher_does_not_wait_for_the_crowd_of_another_key(bench):
    crowd = bench.watch(b"a", 1000)
    waiter = bench.watch(b"lock")
    bench.put(b"a", b"a", b"lock")
    assert bench.batches[waiter] == [1]
    bench.put(b"lock")
    bench.wait(0.001)
    assert (bench.batches[waiter], bench.batches[crowd]) == ([1, 1], [1])
    bench.wait(0.1)
    assert bench.batches[crowd] == [1, 1]


@pytest.mark.parametrize(("key", "clients", "watchers"), [(b"b", 12, 1), (b"a", 12, 1), (b"b", 1, 12)])
def test_clients_do_not_wait_for_the_backlog_of_another(bench, key, clients, watchers):
    bench.watch(b"a", 400)
    watcher = bench.connect(key, clients, watchers)
    bench.put(b"a", b"a")
    bench.wait(0.001)
    bench.batches.clear()
    bench.put(key, key)
    bench.wait(0.004)
    assert sum(bench.batches[watcher]) == 2


def test_a_proxy_with_one_watch_for_each_key_gets_no_long_pause(bench):
    keys = [b"%d" % number for number in range(1000)]
    watchers = [bench.watch(key) for key in keys]
    bench.put(*keys, keys[-1])
    bench.wait(0.0001)
    assert bench.batches[watchers[-1]] == [1, 1]


def test_a_connection_that_is_no_longer_crowded_stops_waiting(bench):
    bench.connect(b"a", 1, 1000)
    watcher = bench.watch(b"a", 10)
    eleventh = bench.watch(b"b")
    bench.put(b"a", b"a")
    assert bench.batches[watcher] == [1]
    bench.hub.cancel(eleventh)
    bench.delivery.tick(bench.clock.now, 0.1)
    bench.put(b"a")
    assert bench.batches[watcher] == [1, 1, 1]


def test_short_eleventh_watches_do_not_end_the_pauses_of_another_client(bench):
    crowd = bench.connect(b"a", 1, 100)
    bench.watch(b"a", 10)
    for _ in range(20):
        bench.hub.cancel(bench.watch(b"lock"))
        bench.put(b"a")
    assert bench.batches[crowd] == [1]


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


def test_full_batches_of_a_crowd_do_not_keep_another_watcher_waiting(bench):
    bench.watch(b"a", 4000)
    waiter = bench.watch(b"lock")
    bench.put(b"a", b"lock")
    for _ in range(10):
        bench.put(*[b"a"] * 30)
        bench.wait(0.002)
    assert bench.batches[waiter] == [1]


def test_progress_creation_and_cancellation_do_not_wait_for_a_pause(bench):
    watcher = bench.watch(b"a", 100)
    bench.put(b"a", b"a")
    answers = []
    bench.hub.request_progress(
        [watcher], lambda revision: answers.append((revision, *bench.batches[watcher]))
    )
    assert answers == [(3, 1, 1)]
    bench.put(b"a")
    newcomer = bench.watch(b"a")
    assert (bench.batches[watcher], bench.batches[newcomer]) == ([1, 1, 1], [])
    bench.put(b"a")
    bench.hub.cancel(newcomer)
    assert bench.batches[newcomer] == [1]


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
