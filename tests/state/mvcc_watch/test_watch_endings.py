"""Which watchers a compaction or damage ends, and which ones it must spare."""

import pytest

from etcdpy.state.mvcc.watch import WatchHub
from etcdpy.state.mvcc.watch.catch_up import KEY_PASS_REVISIONS
from etcdpy.state.mvcc.watch.watcher import WatcherState
from tests.state.mvcc_watch.conftest import finish, held_revisions, put


@pytest.fixture
def hub(store):
    store.rows_max = 4
    hub = WatchHub(store)
    hub.explain = lambda error: RuntimeError(f"explained: {error}")
    return hub


def test_compactions_wait_for_watchers_that_the_server_holds_back(store, hub, sink):
    for watch_id, key in enumerate([b"a", b"a", b"b"]):
        hub.watch(key, watch_id=watch_id, sink=sink)
    store.compact(1)
    sink.capacity = 0
    hub.hold_back(sink)
    for key in (b"a", b"b", b"c"):
        put(store, hub, key)
    assert held_revisions(store) == [1, 2]
    store.compact(4)
    hub.watch(b"c", b"", 4, watch_id=3, sink=sink)
    finish(hub)
    assert held_revisions(store) == [1, 2]
    sink.capacity = 9
    hub.resume(sink)
    finish(hub)
    assert (sorted(sink.responses), sink.compactions, store.holds) == ([0, 1, 2, 3], [], set())


def test_a_held_back_watcher_shares_no_hold_that_would_not_protect_it(store, hub, sink, sink_type):
    for _ in range(9):
        hub.watch(b"a", watch_id=0, sink=sink_type())
    hub.watch(b"a", watch_id=1, sink=sink)
    sink.capacity = 0
    hub.hold_back(sink)
    hub.collect(2, store.write((b"a", b"v")))
    store.write((b"a", b"v"))
    hub.put_off(3, [(b"a", b"a")])
    hub.drain()
    store.compact(3)
    sink.capacity = 9
    hub.resume(sink)
    finish(hub)
    assert (sink.compactions, sink.keys(1)) == ([], [(3, [b"a", b"a"])])


@pytest.mark.parametrize("end", ["resume", "close_stream"])
def test_compactions_do_not_wait_for_a_slow_client(store, hub, sink, end):
    hub.hold_back(sink)
    getattr(hub, end)(sink)
    hub.watch(b"a", watch_id=0, sink=sink)
    sink.capacity = 0
    put(store, hub, b"a")
    assert (hub.slow_watchers, store.holds) == (1, set())


@pytest.mark.parametrize("size", [1, 12])
def test_a_damaged_record_ends_only_the_watchers_that_start_before_it(store, hub, sink, size):
    store.damaged = {put(store, hub, *(b"k%d" % number for number in range(size)))[-1].kv}
    put(store, hub, b"k")
    for start in (2, 3):
        hub.watch(b"k", b"l", start, watch_id=start, sink=sink)
    finish(hub)
    assert (sink.errors, list(sink.responses)) == ([(2, "explained: damaged")], [3])


def test_a_damaged_previous_value_ends_only_the_watchers_that_need_it(store, hub, sink):
    store.damaged = {put(store, hub, b"a")[0].kv}
    hub.watch(b"a", b"z", watch_id=0, sink=sink, prev_kv=True)
    hub.watch(b"a", b"z", watch_id=1, sink=sink)
    for key in (b"b", b"a", b"c"):
        hub.collect(store.revision + 1, store.write((key, b"v")))
    hub.watch(b"a", b"z", 5, watch_id=2, sink=sink, prev_kv=True)
    hub.flush()
    finish(hub)
    assert sink.errors == [(0, "explained: damaged")]
    assert [b"".join(key for _, keys in sink.keys(one) for key in keys) for one in range(3)] == [
        b"b",
        b"bac",
        b"c",
    ]


def test_no_watcher_skips_an_event_whose_previous_value_is_damaged(store, hub, sink):
    store.damaged = {event.kv for event in put(store, hub, b"a", b"b")}
    for key in (b"a", b"b", b"c"):
        put(store, hub, key)
    for start in (3, 4, 5):
        hub.watch(b"a", b"z", start, watch_id=start, sink=sink, prev_kv=True)
    finish(hub)
    assert ([watch_id for watch_id, _ in sink.errors], list(sink.responses)) == ([3, 4], [5])


def test_a_damaged_record_of_one_key_ends_no_watcher_of_another(store, hub, sink):
    store.damaged = {put(store, hub, b"a", b"b")[0].kv}
    for _ in range(2 * KEY_PASS_REVISIONS):
        put(store, hub, b"other")
    for watch_id, key in enumerate([b"a", b"b"]):
        hub.watch(key, b"", 2, watch_id=watch_id, sink=sink)
    finish(hub)
    assert (sink.errors, list(sink.responses)) == ([(0, "explained: damaged")], [1])


def test_watchers_in_all_states_are_ended_once(store, hub, sink):
    watchers = [
        hub.watch(key, b"", start, watch_id=0, sink=sink)
        for key, start in [(b"a", 0), (b"b", 0), (b"a", 1), (b"a", 9), (b"a", 9)]
    ]
    sink.capacity = 1
    hub.collect(2, store.write((b"a", b"v"), (b"b", b"v")))
    ended = []

    def end_and_cancel_the_last(watcher, _error):
        ended.append(watcher)
        hub.cancel(watchers[-1])

    sink.unreadable = end_and_cancel_the_last
    hub.end_all(RuntimeError())
    assert sorted(map(watchers.index, ended)) == [0, 1, 2, 3]
    assert {watcher.state for watcher in watchers} == {WatcherState.CLOSED}
    assert sink.keys(0) == [(2, [b"a"])]


def test_a_stream_has_a_timer_until_it_is_closed(hub, sink, sink_type):
    hub.open_stream(sink)
    assert (hub.streams, hub.needs_ticks) == (1, True)
    assert [hub.tick(now) for now in (0, 599, 600, 601, 1200)] == [0, 0, 1, 0, 1]
    hub.open_stream(other := sink_type())
    hub.close_stream(sink)
    hub.close_stream(other)
    assert (hub.streams, hub.needs_ticks) == (0, False)


def test_collected_events_precede_the_end_of_a_compacted_watcher(store, hub, sink):
    hub.watch(b"a", watch_id=0, sink=sink)
    hub.watch(b"a", b"", 1, watch_id=1, sink=sink)
    hub.collect(2, store.write((b"a", b"v")))
    store.compact(2)
    earlier = []
    sink.compacted = lambda *_: earlier.extend(sink.keys(0))
    finish(hub)
    assert earlier == [(2, [b"a"])]
