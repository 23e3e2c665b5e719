"""When revisions share a response of a watcher that lags, and what its header says."""

import pytest

from etcdpy.state.mvcc.watch import WatchHub
from tests.state.mvcc_watch.conftest import finish, put


@pytest.fixture
def hub(store):
    return WatchHub(store)


def defer(store, hub):
    store.write((b"k", b"v"))
    hub.put_off(store.revision, [(b"k", b"k")])


def test_a_deferred_watcher_gets_a_response_for_each_revision(store, hub, sink):
    hub.watch(b"k", watch_id=1, sink=sink)
    defer(store, hub)
    for key in (b"other", b"k", b"other"):
        put(store, hub, key)
    hub.watch(b"k", start_revision=2, watch_id=2, sink=sink)
    finish(hub)
    assert sink.keys(1) == [(2, [b"k"]), (4, [b"k"])]
    assert len({batch.origin for batch in sink.batches}) == 1, "a sink must recognize a pass"
    assert sink.keys(2) == [(5, [b"k", b"k"])]


def test_a_start_in_the_past_merges_only_until_the_watcher_has_caught_up(store, hub, sink):
    put(store, hub, b"k")
    hub.watch(b"k", start_revision=2, watch_id=1, sink=sink)
    finish(hub)
    defer(store, hub)
    put(store, hub, b"k")
    finish(hub)
    assert sink.keys(1) == [(revision, [b"k"]) for revision in (2, 3, 4)]


@pytest.mark.parametrize(
    ("start", "had_backlog", "sizes"), [(0, False, [1, 1, 1]), (0, True, [3]), (1, False, [3])]
)
def test_refused_revisions_are_merged_only_after_a_backlog(store, hub, sink, start, had_backlog, sizes):
    hub.watch(b"k", b"", start, watch_id=1, sink=sink)
    sink.capacity = 0
    for _ in range(3):
        put(store, hub, b"k")
    finish(hub)
    sink.capacity = 3
    hub.resume(sink, had_backlog=had_backlog)
    finish(hub)
    assert [len(keys) for _, keys in sink.keys(1)] == sizes


@pytest.mark.parametrize(
    ("watchers", "revisions", "responses"),
    [(1, 1000, 1000), (3, 100, 100), (250, 2, 2), (100, 6, 1)],
)
def test_many_deferred_watchers_that_are_far_behind_have_a_backlog(
    store, hub, sink, watchers, revisions, responses
):
    for watch_id in range(watchers):
        hub.watch(b"k", watch_id=watch_id, sink=sink)
    for _ in range(revisions):
        defer(store, hub)
    finish(hub)
    assert len(sink.keys(0)) == responses


def test_many_events_in_few_revisions_are_no_backlog(store, hub, sink):
    for watch_id in range(100):
        hub.watch(b"k", b"l", watch_id=watch_id, sink=sink)
    defer(store, hub)
    put(store, hub, *(b"k%d" % number for number in range(9)))
    finish(hub)
    assert [len(keys) for _, keys in sink.keys(0)] == [1, 9]


def test_a_watcher_that_resumes_after_any_header_misses_nothing(store, sink):
    store.rows_max = 4
    hub = WatchHub(store)
    for _ in range(20):
        put(store, hub, b"k", value=bytes(200_000))
    hub.watch(b"k", b"l", 2, watch_id=1, sink=sink)
    finish(hub)
    assert len(sink.responses[1]) > 5
    assert all(header == response.events[-1].kv.mod_revision for header, response in sink.responses[1])
