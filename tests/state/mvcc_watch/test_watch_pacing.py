"""How the hub divides its work into steps, and what happens to a watcher between two of them."""

from itertools import product

import pytest

from etcdpy.state.mvcc.watch import WatchHub
from etcdpy.state.mvcc.watch.catch_up import LARGE_PASSES_MAX
from etcdpy.state.mvcc.watch.index import WatcherIndex
from etcdpy.state.mvcc.watch.outbox import UNSENT_STEPS_MAX
from etcdpy.state.mvcc.watch.watcher import STEP_ROWS_MAX, WatchConnection, WatcherState
from tests.state.mvcc_watch.conftest import finish, held_revisions, put

ROWS = 8
KEYS = [b"k%02d" % number for number in range(99)]


@pytest.fixture
def hub(store):
    store.rows_max = ROWS
    return WatchHub(store)


def watch(hub, sink, count=1, start=0, **options):
    return [hub.watch(b"k", b"l", start, watch_id=start, sink=sink, **options) for _ in range(count)]


def collect(store, hub, *keys, value=b"v"):
    hub.collect(store.revision + 1, store.write(*((key, value) for key in keys)))


def responses_of_steps(hub):
    counts, has_more = [], True
    while has_more:
        before = hub.delivered_responses
        has_more = hub.catch_up()
        counts.append(hub.delivered_responses - before)
    return counts


def test_large_responses_count_as_several(store, hub, sink):
    watch(hub, sink, 3)
    watch(hub, sink, 7, filters=[1])
    collect(store, hub, b"k", value=bytes(20_000))
    hub.flush()
    assert [hub.delivered_responses, *responses_of_steps(hub)] == [4, 4, 2]
    assert len(set(map(id, sink.batches))) == 2
    put(store, hub, b"k", value=bytes(20_000))
    assert len(sink.batches) == 20


@pytest.mark.parametrize("start", [0, 99])
def test_progress_requests_are_answered_in_steps(store, hub, sink, start):
    watchers, answers = watch(hub, sink, 15) + watch(hub, sink, start=start), []
    collect(store, hub, b"k")
    for _ in range(12):
        hub.request_progress(watchers, answers.append)
    hub.catch_up()
    answers.clear()
    hub.catch_up()
    assert answers == [None if start else 2] * (ROWS // 2)


def test_revisions_are_deferred_only_while_much_is_unsent(store, hub, sink):
    watch(hub, sink, filters=[1])
    half = bytes(1024 * (UNSENT_STEPS_MAX * ROWS // 2 - 1))
    for values, slow_watchers in [
        ([half, half, b""], 0),
        ([half, half, b""], 0),
        ([half, half, None, b""], 1),
    ]:
        for value in values:
            collect(store, hub, b"k", value=value)
        assert hub.slow_watchers == slow_watchers
        assert held_revisions(store) == [store.revision - 1] * slow_watchers
        finish(hub)


def test_filtered_events_are_no_backlog(store, hub, sink):
    watch(hub, sink, filters=[0])
    for _ in range(4):
        collect(store, hub, b"k", value=bytes(200_000))
    assert hub.slow_watchers == 0


@pytest.mark.parametrize(("count", "slow_watchers"), [(ROWS, 0), (ROWS + 1, ROWS + 1)])
def test_many_watchers_of_a_future_revision_start_in_steps(store, hub, sink, count, slow_watchers):
    watch(hub, sink, count, start=3)
    put(store, hub, b"k")
    put(store, hub, b"k")
    assert hub.slow_watchers == slow_watchers


@pytest.mark.patches
@pytest.mark.usefixtures("slow_disk")
def test_previous_values_from_the_disk_are_read_in_steps(store, hub, sink):
    watchers = watch(hub, sink, prev_kv=True) + watch(hub, sink)
    put(store, hub, *KEYS[:6])
    assert [one.state for one in watchers] == [WatcherState.UNSYNCED, WatcherState.SYNCED]
    assert responses_of_steps(hub) == [0, 0, 0, 0, 1]


@pytest.mark.parametrize(
    ("revisions", "keys", "value_bytes", "watchers", "responses"),
    [
        (1, 1, 1, 5, [0, 0, 2, 2, 1]),
        (1, 1, 120_000, 2, [1, 1]),
        (1, ROWS, 1, 1, [1]),
        (2, 20, 1, 1, [0, 0, 1, 0, 0, 1]),
        (3 * ROWS, 1, 1, 1, [1, 1, 1]),
        (1, 6, 63 * 1024, 1, [0, 0, 1]),
        (6, 1, 63 * 1024, 1, [1, 1, 1]),
        (6, 1, 62 * 1024, 1, [1, 1]),
    ],
)
def test_the_steps_of_catching_up(store, hub, sink, revisions, keys, value_bytes, watchers, responses):
    for _ in range(revisions):
        put(store, hub, *KEYS[:keys], value=bytes(value_bytes))
    watch(hub, sink, watchers, start=2)
    assert responses_of_steps(hub) == responses
    assert hub.delivered_events == revisions * keys * watchers


def test_the_oldest_the_newest_and_the_longest_waiting_watcher_take_turns(store, hub, sink):
    for key in KEYS:
        put(store, hub, key)
    for start in (35, 2, 70, 55):
        watch(hub, sink, start=start)
    for start in (2, 70, 35) * 2:
        hub.catch_up()
        assert sink.responses.popitem()[0] == start


def test_few_large_revisions_are_in_memory_at_once(store, hub, sink):
    for start in range(2, 4 + LARGE_PASSES_MAX):
        put(store, hub, *KEYS)
        watch(hub, sink, start=start)
    hub.catch_up()
    assert held_revisions(store) == [1]
    passes = [len(store.holds) for _ in range(10) if hub.catch_up()]
    assert passes == [1, 2, 2, 3, 3, 4, 4, 4, 4, 4]


def test_a_watcher_that_resumes_while_the_outbox_is_full_receives_nothing_twice(store, hub, sink, sink_type):
    watch(hub, sink)
    watch(hub, sink_type(), 3 * ROWS)
    sink.capacity = 0
    for key in KEYS[:2]:
        collect(store, hub, key, value=bytes(40_000))
    hub.flush()
    sink.capacity = 9
    hub.resume(sink)
    finish(hub)
    assert sink.keys(0) == [(3, KEYS[:2])]


@pytest.mark.parametrize("steps", range(4))
def test_a_watcher_that_catches_up_with_its_own_queued_events_gets_them_once(
    store, hub, sink, sink_type, steps
):
    watch(hub, sink)
    watch(hub, sink_type(), steps * ROWS)
    sink.capacity = 0
    for keys in (KEYS[:ROWS], KEYS[:ROWS], KEYS[:ROWS]):
        collect(store, hub, *keys)
    hub.flush()
    sink.capacity = 9
    hub.resume(sink)
    hub.catch_up()
    hub.drain()
    finish(hub)
    assert sink.keys(0) == [(revision, KEYS[:ROWS]) for revision in (2, 3, 4)]


@pytest.mark.parametrize("is_damaged", [False, True])
def test_each_deferral_waits_for_all_events_that_are_queued_by_then(store, hub, sink, sink_type, is_damaged):
    (old,) = put(store, hub, b"b")
    hub.watch(b"a", b"c", watch_id=1, sink=sink, prev_kv=True)
    hub.watch(b"z", watch_id=0, sink=sink)
    watch(hub, sink_type(), 5 * ROWS)
    collect(store, hub, b"k")
    hub.put_off(store.write((b"z", b"v"))[0].mod_revision, [(b"z", b"z")])
    collect(store, hub, b"k")
    collect(store, hub, b"a")
    if is_damaged:
        store.damaged = {old.kv}
        collect(store, hub, b"b")
    else:
        hub.put_off(store.write((b"b", b"v"))[0].mod_revision, [(b"b", b"b")])
    hub.flush()
    finish(hub)
    assert [keys for _, keys in sink.keys(1)] == ([[b"a"]] if is_damaged else [[b"a"], [b"b"]])
    assert len(sink.errors) == is_damaged


@pytest.mark.parametrize("place", [0, 2 * ROWS])
def test_progress_is_never_behind_a_watcher_that_has_started_meanwhile(store, hub, sink, place):
    watchers, answers = watch(hub, sink, 2 * ROWS), []
    collect(store, hub, b"k")
    hub.request_progress(watchers, answers.append)
    collect(store, hub, b"other")
    watchers.insert(place, *watch(hub, sink))
    finish(hub)
    hub.request_progress(watch(hub, sink, start=4), answers.append)
    assert answers == [3, None]


def test_older_events_make_a_progress_response_unnecessary(store, hub, sink):
    put(store, hub, b"k")
    watch(hub, sink, start=2, progress_notify=True)
    hub.tick(0)
    finish(hub)
    hub.tick(600)
    assert sink.progresses == []
    hub.tick(1200)
    assert sink.progresses == [(2, 2)]


@pytest.mark.parametrize("start", [1, 4])
def test_a_watcher_without_events_gets_progress_however_it_has_started(store, hub, sink, start):
    put(store, hub, b"other")
    watch(hub, sink, start=start, progress_notify=True)
    hub.tick(0)
    for _ in range(2):
        put(store, hub, b"other")
    finish(hub)
    hub.tick(600)
    assert [revision for _, revision in sink.progresses] == [4]


def test_a_deferred_revision_affects_exactly_the_watchers_of_its_spans(store, hub, sink):
    watchers = [hub.watch(bytes([key]), watch_id=0, sink=sink) for key in b"abcdefghi"]
    watchers += [hub.watch(b"c", b"d", watch_id=0, sink=sink)]
    hub.put_off(2, [(b"d", b"g"), (b"e", b"e"), (b"b", b"b"), (b"g", b"h"), (b"g0", b"g0")])
    assert b"".join(one.key for one in watchers if one.state is WatcherState.SYNCED) == b"acic"


@pytest.mark.parametrize("range_end", [b"", b"z"])
def test_the_groups_of_cancelled_watchers_do_not_pile_up(hub, sink, range_end):
    index = WatcherIndex()
    for key in (b"a", b"b", b"c"):
        index.add(watcher := hub.watch(key, range_end, watch_id=0, sink=sink))
        index.remove(watcher)
        assert index.find(key) == index.groups()
        assert len(index.groups()) == 1
        assert len(index._by_key) + len(index._by_range) == 1


def test_watchers_of_nearby_revisions_share_all_passes(store, hub, sink):
    for key in KEYS[: 3 * ROWS]:
        put(store, hub, key)
    for start in (2, 3):
        watch(hub, sink, start=start)
    assert responses_of_steps(hub) == [2, 2, 2]


def test_a_batch_that_fills_the_writes_of_a_step_reaches_all_its_watchers(store, sink):
    """The batch has more watchers than fit in one step, so filling needs several rounds."""
    hub = WatchHub(store)
    connections = [WatchConnection() for _ in range(600)]
    keys = [b"a", b"b", b"b", b"b"]
    watchers = list(product(keys, connections))
    for watch_id, (key, connection) in enumerate(watchers):
        hub.watch(key, watch_id=watch_id, sink=sink, connection=connection)
    collect(store, hub, b"a", b"b")
    hub.flush()
    assert not hub.has_unsynced, "the step has not filled its writes"
    assert hub.delivered_responses == len(watchers) > 2 * STEP_ROWS_MAX
    assert all(sink.keys(watch_id) == [(2, [key])] for watch_id, (key, _) in enumerate(watchers))
