"""Each revision is delivered at once, in a response of its own, unless writes outrun the delivery."""

from collections import defaultdict

import pytest

from etcdpy.server.interfaces.scheduler import Scheduler
from etcdpy.server.member.counters import WatchTimes
from etcdpy.server.tasks.watch_delivery import WatchDelivery
from etcdpy.state.mvcc.watch import WatchHub
from etcdpy.state.mvcc.watch.backlog import PAUSE_S
from etcdpy.state.mvcc.watch.sets import ProgressTimers
from etcdpy.state.mvcc.watch.watcher import WatchConnection
from tests.simulation.clock import SimClock
from tests.state.mvcc_watch.conftest import FakeStore

pytestmark = [pytest.mark.land, pytest.mark.patches]


class Stream:
    def __init__(self, bench):
        self.deliver = bench.deliver


class Bench:
    """A hub and its delivery on a simulated clock. `batches` has the sizes of each watcher's responses."""

    def __init__(self):
        self.clock = SimClock()
        self.store = FakeStore()
        self.hub = WatchHub(self.store)
        scheduler = Scheduler(lambda step: self.call_later(0.002, step), self.clock.time, slice_s=0.0)
        self.times = WatchTimes()
        self.delivery = WatchDelivery(self.hub, scheduler, self.clock.time, self, self.times)
        self.batches = defaultdict(list)
        self.connection = WatchConnection()
        self.accepts = True

    def call_later(self, delay_s, callback):
        self.clock.later(delay_s, lambda _: callback())

    def deliver(self, watcher, revision, events):
        if self.accepts:
            self.batches[watcher].append(len(events))
        return self.accepts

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

    def put_at_once(self, key, count):
        """Apply some puts in one batch of entries."""
        for _ in range(count):
            self.hub.collect(self.store.revision + 1, self.store.write((key, b"value")))
        self.delivery.deliver()

    def watch_alone(self, key):
        """Add a watcher that has a stream of its own."""
        return self.hub.watch(key, watch_id=0, sink=Stream(self))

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


@pytest.mark.parametrize(
    ("watches", "revisions"), [(1, 600), (2, 150), (10, 30), (30, 10), (60, 5), (5000, 2), (1000, 4)]
)
def test_writes_that_etcd_keeps_apart_are_no_backlog(bench, watches, revisions):
    watcher = bench.watch(b"a", watches)
    for _ in range(2):
        bench.put_at_once(b"a", revisions)
        bench.wait(PAUSE_S / 2)
    assert bench.batches[watcher] == [1] * 2 * revisions


@pytest.mark.parametrize(("watches", "revisions"), [(100, 6), (100, 16), (500, 5), (2, 256)])
def test_writes_that_overflow_a_stream_share_a_response_at_once(bench, watches, revisions):
    watcher = bench.watch(b"a", watches)
    bench.put_at_once(b"a", revisions)
    assert bench.batches[watcher] == [revisions]


def test_all_unsent_revisions_of_a_backlog_share_a_response(bench):
    watcher = bench.watch(b"a", 1100)
    other = bench.watch(b"b")
    bench.put(*[b"a"] * 50, b"b", b"b")
    bench.wait(1)
    bench.put(b"a", b"a")
    bench.wait(0.01)
    assert bench.batches[watcher] == [1, 49, 1, 1]
    assert bench.batches[other] == [1, 1]


@pytest.mark.parametrize(("revisions", "responses"), [(127, 127), (128, 1)])
def test_a_watcher_alone_on_its_stream_needs_as_long_a_backlog_as_in_etcd(bench, revisions, responses):
    bench.watch(b"a", 100)
    alone = bench.watch_alone(b"a")
    bench.put_at_once(b"a", revisions)
    bench.wait(1)
    assert (sum(bench.batches[alone]), len(bench.batches[alone])) == (revisions, responses)


def test_revisions_keep_sharing_responses_until_the_load_ends(bench):
    watcher = bench.watch(b"a", 1000)
    other = bench.watch(b"b")
    bench.put_at_once(b"a", 10)
    bench.wait(PAUSE_S / 2)
    for revisions in (9, 9, 9, 6, 6):
        bench.put(*[b"a"] * revisions, b"b")
        assert bench.batches.pop(other) == [1]
        bench.wait(PAUSE_S)
    assert bench.batches[watcher] == [10, 9, 9, 9, 6] + [1] * 6


@pytest.mark.parametrize(
    ("streams", "on_each", "rate", "is_merged"),
    [(10, 100, 200, True), (10, 100, 70, False), (50, 20, 200, False), (1, 40, 400, False)],
)
def test_a_steady_load_is_merged_if_clients_could_not_read_it(bench, streams, on_each, rate, is_merged):
    for stream in [Stream(bench) for _ in range(streams)]:
        for watch_id in range(on_each):
            watcher = bench.hub.watch(b"a", watch_id=watch_id, sink=stream)
    for _ in range(rate // 2):
        bench.put(b"a")
        bench.wait(1 / rate)
    bench.wait(1)
    sizes = bench.batches[watcher]
    assert sum(sizes) == rate // 2
    assert len(sizes) <= 15 if is_merged else set(sizes) == {1}


def test_a_pause_that_held_only_one_revision_is_not_renewed(bench):
    watcher = bench.watch(b"a", 1000)
    bench.put(*[b"a"] * 10)
    bench.wait(1.1 * PAUSE_S)
    bench.put(b"a")
    assert bench.batches[watcher] == [1] * 11


@pytest.mark.parametrize(("on_each", "sizes"), [(32, [1] * 9 + [3]), (31, [1] * 12)])
def test_a_crowd_is_paused_as_soon_as_its_load_is_heavy(bench, on_each, sizes):
    for stream in [Stream(bench) for _ in range(32)]:
        for watch_id in range(on_each):
            watcher = bench.hub.watch(b"a", watch_id=watch_id, sink=stream)
    bench.put(*[b"a"] * 12)
    bench.wait(1)
    assert bench.batches[watcher] == sizes


def test_a_backlog_that_is_found_during_a_pause_loses_no_revision(bench):
    watcher = bench.watch(b"a", 1000)
    bench.put(*[b"a"] * 8)
    for _ in range(10):  # too large for one response
        bench.hub.collect(bench.store.revision + 1, bench.store.write((b"a", bytes(10_000))))
    bench.delivery.deliver()
    bench.wait(1)
    assert bench.batches[watcher] == [1] * 8 + [6, 4]


def test_nothing_is_merged_or_paused_as_long_as_a_watcher_is_alone_on_its_stream(bench):
    watcher = bench.watch(b"a", 1000)
    bench.put_at_once(b"a", 10)
    alone = bench.watch_alone(b"a")
    bench.put_at_once(b"a", 10)
    bench.wait(1.5 * PAUSE_S)
    bench.put(b"a")
    assert bench.batches[alone] == [1] * 11
    bench.hub.cancel(alone)
    bench.put_at_once(b"a", 10)
    assert bench.batches[watcher] == [10] + [1] * 11 + [10]


def test_a_tick_delivers_what_a_failed_entry_has_left(bench):
    watcher = bench.watch(b"a")
    bench.hub.collect(2, bench.store.write((b"a", b"value")))
    bench.delivery.tick(0, 0.1)
    assert bench.batches[watcher] == [1]


def test_each_response_and_interval_is_timed_once(bench):
    bench.watch(b"a", 2)
    bench.put(b"a", b"a")
    assert bench.times.responses_s.count == 4
    bench.watch(b"a", start=2)
    bench.wait(1)
    assert bench.times.responses_s.count == 5
    for _ in range(3):
        bench.hub.open_stream(Stream(bench))
    for now in (0, 600):
        bench.delivery.tick(now, 0.1)
    assert (bench.times.responses_s.count, bench.times.intervals_s.count) == (5, 3)


def test_a_pause_does_not_merge_what_is_no_backlog(bench):
    watcher = bench.watch(b"a", 1000)
    bench.put_at_once(b"a", 10)
    bench.put(b"a", b"a")
    bench.wait(1.5 * PAUSE_S)
    bench.put(b"a")
    assert bench.batches[watcher] == [10, 1, 1, 1]


def test_progress_requests_do_not_hide_the_load_of_a_paused_group(bench):
    watcher = bench.watch(b"a", 1000)
    bench.put_at_once(b"a", 10)
    for _ in range(3):
        bench.batches[watcher].clear()
        for _ in range(4):
            bench.wait(PAUSE_S / 8)
            bench.put(*[b"a"] * 3)
            bench.hub.request_progress((), lambda _: None)
            bench.wait(PAUSE_S / 8)
    assert bench.batches[watcher] == [1, 1, 1, 3, 3, 3]


def test_a_slow_stream_delays_no_other(bench):
    bench.watch(b"a", 1000)
    bench.accepts = False
    bench.put(b"a")
    bench.accepts = True
    stream = Stream(bench)
    fast = [bench.hub.watch(b"a", watch_id=watch_id, sink=stream) for watch_id in range(100)]
    bench.hub.resume(bench, had_backlog=True)
    bench.put(*[b"a"] * 8)
    assert [bench.batches[watcher] for watcher in fast] == [[1] * 8] * 100


@pytest.mark.parametrize("history", [100, 1500])
def test_range_watches_that_resume_one_by_one_share_passes(bench, history):
    write_history(bench, history)
    watchers = []
    for _ in range(100):
        watchers.append(bench.watch(b"a", range_end=b"b", start=2))
        bench.wait(0.001)
    scans = bench.store.scans
    bench.wait(1)
    assert scans <= 12
    assert [bench.batches[watcher] for watcher in watchers] == [[1]] * 100


def write_history(bench, rows):
    for _ in range(rows // 50):
        bench.hub.collect(bench.store.revision + 1, bench.store.write(*((b"%d" % n, b"") for n in range(50))))
        bench.hub.drain()
    bench.put(b"a")


def test_rests_grow_while_watches_keep_resuming(bench):
    write_history(bench, 3000)
    watchers = []
    for _ in range(100):
        watchers.append(bench.watch(b"a", range_end=b"b", start=2))
        bench.wait(0.02)
    bench.wait(1)
    assert bench.store.scans <= 40  # three for each walk through the history
    assert [bench.batches[watcher] for watcher in watchers] == [[1]] * 100


def test_a_rest_delays_only_new_watches_that_would_repeat_a_long_pass(bench):
    write_history(bench, 5000)
    first = bench.watch(b"a", range_end=b"b", start=2)
    bench.wait(0.005)
    bench.put(b"a")
    recent = bench.watch(b"a", range_end=b"b", start=bench.store.revision)
    one_key = bench.watch(b"a", start=bench.store.revision - 1)
    second = bench.watch(b"a", range_end=b"b", start=2)
    bench.hub.cancel(bench.watch(b"a", range_end=b"b", start=2))
    bench.wait(0.04)
    assert [sum(bench.batches[watcher]) for watcher in (first, recent, one_key, second)] == [2, 1, 2, 0]
    bench.wait(1)
    assert (bench.batches[second], bench.hub.slow_watchers) == ([2], 0)


def test_a_shutdown_delivers_paused_revisions(bench):
    watcher = bench.watch(b"a", 1100)
    bench.put(*[b"a"] * 50)
    bench.wait(PAUSE_S / 2)
    bench.put(b"a")
    bench.hub.drain()
    assert sum(bench.batches[watcher]) == 51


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
