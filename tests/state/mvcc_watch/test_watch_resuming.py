"""Many watchers resume at once: the work follows their number plus the history, and not the product."""

import random

import pytest

from etcdpy.state.mvcc.watch import WatchHub, catch_up
from etcdpy.state.mvcc.watch.catch_up import RESTING_REVISIONS
from etcdpy.state.mvcc.watch.index import WatcherIndex
from tests.state.mvcc_watch.conftest import finish, put

ROWS = 16


def resume_all(store, sink, count, is_prefix, are_equal):
    """Let each of `count` watchers miss one event. Return the steps that they need."""
    store.rows_max = ROWS
    keys = [b"%04d/" % number for number in range(count)]
    for key in keys * 2:
        store.write((key, b"v"))
    hub = WatchHub(store)
    for number, key in enumerate(keys):
        start = 2 + count if are_equal else 3 + number
        hub.watch(key, key[:-1] + b"0" if is_prefix else b"", start, watch_id=number, sink=sink)
    steps = 1
    while hub.catch_up():
        steps += 1
    assert [[keys for _, keys in sink.keys(number)] for number in range(count)] == [[[key]] for key in keys]
    assert hub.synced_watchers == count
    return steps


@pytest.mark.parametrize("is_prefix", [False, True], ids=["keys", "prefixes"])
@pytest.mark.parametrize("are_equal", [False, True], ids=["different revisions", "equal revisions"])
def test_each_watcher_costs_a_few_steps(store, sink, is_prefix, are_equal):
    count = 200
    assert resume_all(store, sink, count, is_prefix, are_equal) <= 2.5 * count


@pytest.mark.parametrize("has_events", [False, True], ids=["idle", "with events"])
def test_a_crowd_reads_the_history_less_than_twice(store, sink, has_events):
    store.rows_max = 128
    keys = [b"%04d" % number for number in range(1200)]
    for key in keys + keys * has_events:
        store.write((key, b"v"))
    store.write(*((b"other/%d" % number, b"v") for number in range(100)))
    rows = []
    events_between = store.events_between
    store.events_between = lambda *bounds: (rows.append(one) or one for one in events_between(*bounds))
    hub = WatchHub(store)
    for number, key in enumerate(keys):
        hub.watch(key, key + b"/", 3 + number, watch_id=number, sink=sink)
    finish(hub)
    assert (hub.synced_watchers, hub.delivered_events) == (len(keys), len(keys) * has_events)
    assert len(rows) < 2 * sum(map(len, store.events_by_revision.values()))


@pytest.mark.patches
def test_a_large_cohort_is_not_indexed_again_for_those_that_catch_up_with_it(store, sink, monkeypatch):
    added = []
    add = WatcherIndex.add
    monkeypatch.setattr(WatcherIndex, "add", lambda index, watcher: added.append(add(index, watcher)))
    store.rows_max = ROWS
    for _ in range(40 * ROWS):
        store.write((b"other", b"v"))
    hub = WatchHub(store)
    for _ in range(100):
        hub.watch(b"a", b"b", 2, watch_id=0, sink=sink)
    for _ in range(100):
        hub.catch_up()
        hub.watch(b"a", b"b", 2, watch_id=0, sink=sink)
    finish(hub)
    assert hub.synced_watchers == 200
    assert len(added) <= 6 * 200


@pytest.mark.parametrize("compacted", [0, 100])
def test_a_rest_releases_few_cohorts_and_each_watcher_keeps_its_start(store, sink, compacted):
    for _ in range(4 * RESTING_REVISIONS):
        store.write((b"a", b"v"))
    hub = WatchHub(store)
    hub.passes.on_rest = lambda _: None
    hub.watch(b"x", b"y", 2, watch_id=0, sink=sink)
    finish(hub)
    assert hub.passes.is_resting
    starts = random.Random(1).sample(range(2, store.revision + 1), 100)
    watchers = [hub.watch(b"a", b"b", start, watch_id=start, sink=sink) for start in starts]
    assert len({watcher.cohort for watcher in watchers}) <= 5
    if compacted:
        store.compact(compacted)
    hub.passes.end_rest()
    finish(hub)
    assert {watch_id for watch_id, _ in sink.compactions} == {start for start in starts if start < compacted}
    for start in starts:
        events = sum(len(keys) for _, keys in sink.keys(start))
        assert events == (0 if start < compacted else store.revision + 1 - start)


def test_watchers_of_a_rest_that_start_at_one_revision_share_their_response(store, sink):
    for _ in range(2 * RESTING_REVISIONS):
        store.write((b"a", b"v"))
    hub = WatchHub(store)
    hub.passes.on_rest = lambda _: None
    hub.watch(b"x", b"y", 2, watch_id=0, sink=sink)
    finish(hub)
    for number in range(20):
        hub.watch(b"a", b"b", 2 + number % 2, watch_id=number, sink=sink)
    hub.passes.end_rest()
    finish(hub)
    assert (len(sink.batches), len(set(map(id, sink.batches)))) == (20, 2)


def test_damage_ends_only_the_watchers_of_a_rest_that_need_the_record(store, sink):
    events = [store.write((b"a", b"v"))[0] for _ in range(2 * RESTING_REVISIONS)]
    hub = WatchHub(store)
    hub.passes.on_rest = lambda _: None
    hub.watch(b"x", b"y", 2, watch_id=0, sink=sink)
    finish(hub)
    store.damaged = {events[0].kv}
    for start in (2, 3):
        hub.watch(b"a", b"b", start, watch_id=start, sink=sink)
    hub.passes.end_rest()
    finish(hub)
    assert (sink.errors, list(sink.responses)) == ([(2, "damaged")], [3])


@pytest.mark.patches
def test_a_rest_follows_the_rows_read_and_the_watchers_of_the_last_one(store, sink, monkeypatch):
    store.write(*((b"%d" % number, b"v") for number in range(1000)))
    hub, rests = WatchHub(store), []
    hub.passes.on_rest = rests.append
    for arrivals, rest_s_max in [(1, 1), (30, 1), (1, 1), (30, 0.07)]:
        monkeypatch.setattr(catch_up, "REST_S_MAX", rest_s_max)
        for _ in range(arrivals):
            hub.watch(b"x", b"y", 2, watch_id=0, sink=sink)
        hub.passes.end_rest()
        finish(hub)
    assert rests == pytest.approx([0.05, 0.1, 0.05, 0.07])


def test_many_watchers_become_synced_although_writes_make_each_pass_long(store, sink):
    hub = WatchHub(store)
    for _ in range(8):
        hub.watch(b"x", b"y", 1, watch_id=0, sink=sink)
    for _ in range(12):
        put(store, hub, *(b"%d" % number for number in range(catch_up.KEY_PASS_REVISIONS)))
        hub.catch_up(2)
    assert hub.synced_watchers == 8


@pytest.mark.parametrize("is_refused", [False, True])
def test_a_compaction_behind_an_idle_watcher_does_not_end_it(store, sink, is_refused):
    store.rows_max = ROWS
    hub = WatchHub(store)
    for key in [b"other"] * 4 * ROWS + [b"a"] + [b"other"] * ROWS * is_refused:
        put(store, hub, key)
    hub.watch(b"a", b"b", 2, watch_id=1, sink=sink)
    for _ in range(2):
        hub.catch_up()
    if is_refused:
        sink.capacity = 0
        finish(hub)
        sink.capacity = 1
        hub.resume(sink)
    store.compact(2 + 2 * ROWS)
    finish(hub)
    assert (sink.compactions, [keys for _, keys in sink.keys(1)]) == ([], [[b"a"]])


def test_a_compaction_ends_only_those_of_a_cohort_that_need_its_revisions(store, sink):
    store.rows_max = ROWS
    hub = WatchHub(store)
    for _ in range(2 * ROWS):
        put(store, hub, b"a")
    for watch_id in range(ROWS):
        hub.watch(b"a", b"b", 2 + watch_id, watch_id=watch_id, sink=sink)
    hub.catch_up()  # their pass needs several steps
    store.compact(10)
    store.break_holds()
    finish(hub)
    assert sorted(sink.compactions) == [(watch_id, 10) for watch_id in range(8)]
    for watch_id in range(8, ROWS):
        assert sum(len(keys) for _, keys in sink.keys(watch_id)) == 2 * ROWS - watch_id


def test_no_pass_relies_on_a_hold_that_a_sink_has_just_released(store, sink):
    hub = WatchHub(store)
    put(store, hub, b"a")
    put(store, hub, b"a")
    held = hub.watch(b"a", watch_id=0, sink=sink)
    store.write((b"a", b"v"))
    hub.put_off(store.revision, [(b"a", b"a")])
    put(store, hub, b"a")
    store.compact(store.revision)
    for start in (2, 4):
        hub.watch(b"a", b"", start, watch_id=start, sink=sink)
    ended = []

    def compacted(watcher, _):
        ended.append(watcher.watch_id)
        hub.cancel(held)

    sink.compacted = compacted
    finish(hub)
    assert (ended, sink.responses) == ([2, 4], {})
