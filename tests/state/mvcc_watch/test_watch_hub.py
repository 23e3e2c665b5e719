"""The watch hub, one rule in each test."""

from typing import TYPE_CHECKING, Any

import pytest

from etcdpy.state.mvcc.watch import NO_DELETE, NO_PUT, EmptyWatchRange, WatchHub
from etcdpy.state.mvcc.watch import history as watch_history
from etcdpy.state.mvcc.watch import outbox as watch_outbox
from etcdpy.state.mvcc.watch.backlog import BACKLOG_RESPONSES
from etcdpy.state.mvcc.watch.watcher import TRANSITIONS, WatcherState, WatcherTrigger

if TYPE_CHECKING:
    from collections.abc import Callable

    Write = Callable[..., None]

INTERVAL_S = 10.0


@pytest.fixture
def hub(store: Any) -> WatchHub:
    return WatchHub(store, progress_interval_s=INTERVAL_S)


@pytest.fixture
def put(store: Any, hub: WatchHub) -> Write:
    """Write one revision and publish it: `key` is a put, `-key` a delete."""

    def write(*keys: bytes) -> None:
        changes = [(key[1:], None) if key[:1] == b"-" else (key, b"value") for key in keys]
        events = store.write(*changes)
        hub.collect(store.revision, events)
        hub.drain()

    return write


def progress_revision(hub: WatchHub, watchers: list[Any]) -> int | None:
    answers: list[int | None] = []
    hub.request_progress(watchers, answers.append)
    return answers[0]


def test_published_revision_is_delivered_at_once(hub: WatchHub, put: Write, sink: Any) -> None:
    hub.watch(b"a", watch_id=1, sink=sink)
    hub.watch(b"a", b"c", watch_id=2, sink=sink)
    put(b"a", b"b", b"c")
    put(b"b")
    assert sink.keys(1) == [(2, [b"a"])]
    assert sink.keys(2) == [(2, [b"a", b"b"]), (3, [b"b"])]


def test_range_with_an_open_end_and_an_empty_key(hub: WatchHub, put: Write, sink: Any) -> None:
    hub.watch(b"b", b"\0", watch_id=1, sink=sink)
    hub.watch(b"", b"\0", watch_id=2, sink=sink)
    hub.watch(b"", watch_id=3, sink=sink)
    put(b"\0", b"a", b"b", b"\xff\xff")
    assert sink.keys(1) == [(2, [b"b", b"\xff\xff"])]
    assert sink.keys(2) == [(2, [b"\0", b"a", b"b", b"\xff\xff"])]
    assert sink.keys(3) == [(2, [b"\0"])]


@pytest.mark.parametrize("range_end", [b"a", b"b"])
def test_empty_watch_range_is_refused(hub: WatchHub, sink: Any, range_end: bytes) -> None:
    with pytest.raises(EmptyWatchRange):
        hub.watch(b"b", range_end, watch_id=1, sink=sink)


def test_equal_watchers_receive_the_same_object(hub: WatchHub, put: Write, sink: Any) -> None:
    for watch_id in range(5):
        hub.watch(b"a", b"b", watch_id=watch_id, sink=sink)
    put(b"a")
    assert len(sink.batches) == 5
    assert all(batch is sink.batches[0] for batch in sink.batches)
    assert hub.delivered_events == 5


def test_filters_drop_events_and_empty_responses(hub: WatchHub, put: Write, sink: Any) -> None:
    hub.watch(b"a", b"c", watch_id=1, sink=sink, filters=[NO_PUT])
    hub.watch(b"a", b"c", watch_id=2, sink=sink, filters=[NO_DELETE, 77])
    hub.watch(b"a", b"c", watch_id=3, sink=sink, filters=[NO_DELETE, NO_PUT])
    put(b"a", b"b")
    put(b"-a", b"b")
    hub.watch(b"a", b"c", 1, watch_id=4, sink=sink, filters=[NO_PUT])
    hub.catch_up()
    assert sink.keys(1) == [(3, [b"a"])]
    assert sink.keys(2) == [(2, [b"a", b"b"]), (3, [b"b"])]
    assert sink.keys(3) == []
    assert sink.keys(4) == [(3, [b"a"])]


def test_delete_event_has_only_key_and_revision(hub: WatchHub, put: Write, sink: Any) -> None:
    put(b"a")
    hub.watch(b"a", watch_id=1, sink=sink)
    put(b"-a")
    event = sink.responses[1][0][1].events[0]
    assert (event.type, event.kv.key, event.kv.mod_revision, event.kv.version) == (event.DELETE, b"a", 3, 0)


def test_prev_kv_of_new_and_older_events(hub: WatchHub, put: Write, sink: Any) -> None:
    hub.watch(b"a", watch_id=1, sink=sink, prev_kv=True)
    put(b"a")
    put(b"a")
    put(b"-a")
    hub.watch(b"a", start_revision=2, watch_id=2, sink=sink, prev_kv=True)
    hub.catch_up()
    live = [response.events[0] for _, response in sink.responses[1]]
    past = list(sink.responses[2][0][1].events)
    assert live == past
    assert [event.HasField("prev_kv") for event in live] == [False, True, True]
    assert [event.prev_kv.mod_revision for event in live] == [0, 2, 3]


def test_prev_kv_is_missing_after_a_compaction(store: Any, hub: WatchHub, put: Write, sink: Any) -> None:
    put(b"a")
    put(b"a")
    put(b"a")
    store.compact(3)
    hub.watch(b"a", start_revision=3, watch_id=1, sink=sink, prev_kv=True)
    hub.catch_up()
    events = sink.responses[1][0][1].events
    assert [event.HasField("prev_kv") for event in events] == [False, True]


def test_watcher_with_a_future_start_revision_waits_for_it(hub: WatchHub, put: Write, sink: Any) -> None:
    watcher = hub.watch(b"a", start_revision=4, watch_id=1, sink=sink)
    assert watcher.state is WatcherState.WAITING
    put(b"a")
    put(b"a")
    assert sink.keys(1) == []
    put(b"a")
    assert sink.keys(1) == [(4, [b"a"])]


def test_older_events_have_a_response_each(hub: WatchHub, put: Write, sink: Any) -> None:
    put(b"a")
    put(b"b")
    put(b"a")
    hub.watch(b"a", start_revision=2, watch_id=1, sink=sink)
    put(b"a")
    assert sink.keys(1) == []
    assert hub.has_unsynced
    assert hub.slow_watchers == 1
    assert not hub.catch_up()
    assert not hub.has_unsynced
    put(b"a")
    assert sink.keys(1) == [(5, [b"a", b"a", b"a"]), (6, [b"a"])]


def test_catch_up_ends_between_revisions(store: Any, hub: WatchHub, put: Write, sink: Any) -> None:
    store.rows_max = 5
    hub.restore(store)
    for _ in range(5):
        put(b"a", b"b")
    hub.watch(b"a", b"c", 2, watch_id=1, sink=sink)
    assert hub.catch_up()
    assert hub.catch_up()
    assert not hub.catch_up()
    assert sink.keys(1) == [(3, [b"a", b"b"] * 2), (5, [b"a", b"b"] * 2), (6, [b"a", b"b"])]


def test_catch_up_that_ends_early_skips_watchers_further_on(
    store: Any, hub: WatchHub, put: Write, sink: Any
) -> None:
    store.rows_max = 1
    hub.restore(store)
    for _ in range(4):
        put(b"a")
    hub.watch(b"a", start_revision=2, watch_id=1, sink=sink)
    hub.watch(b"a", start_revision=4, watch_id=2, sink=sink)
    while hub.catch_up():
        pass
    assert sink.keys(1) == [(revision, [b"a"]) for revision in (2, 3, 4, 5)]
    assert sink.keys(2) == [(4, [b"a"]), (5, [b"a"])]


@pytest.mark.patches
def test_catch_up_is_limited_by_bytes(
    hub: WatchHub, put: Write, sink: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watch_history, "CATCH_UP_BYTES_MAX", 1)
    put(b"a")
    put(b"a")
    hub.watch(b"a", start_revision=2, watch_id=1, sink=sink)
    assert hub.catch_up()
    assert not hub.catch_up()
    assert sink.keys(1) == [(2, [b"a"]), (3, [b"a"])]


def test_unsynced_watchers_share_one_scan(store: Any, hub: WatchHub, put: Write, sink: Any) -> None:
    for _ in range(10):
        put(b"a")
    for watch_id in range(100):
        hub.watch(b"a", b"b", 2 + watch_id % 10, watch_id=watch_id, sink=sink)
    hub.catch_up()
    assert store.scans == 1
    assert [len(sink.keys(watch_id)[0][1]) for watch_id in range(10)] == list(range(10, 0, -1))
    assert len({id(batch) for batch in sink.batches}) == 10


def test_watchers_furthest_behind_catch_up_first(hub: WatchHub, put: Write, sink: Any) -> None:
    for _ in range(4):
        put(b"a")
    for watch_id, start in enumerate([5, 3, 2]):
        hub.watch(b"a", start_revision=start, watch_id=watch_id, sink=sink)
    assert hub.catch_up(2)
    assert sink.keys(0) == []
    assert not hub.catch_up(2)
    assert sink.keys(0) == [(5, [b"a"])]


def test_victim_resumes_at_the_refused_revision(hub: WatchHub, put: Write, sink: Any) -> None:
    sink.capacity = 1
    watcher = hub.watch(b"a", watch_id=1, sink=sink)
    for _ in range(3):
        put(b"a")
    assert watcher.state is WatcherState.VICTIM
    assert hub.slow_watchers == 1
    hub.catch_up()
    assert sink.keys(1) == [(2, [b"a"])]
    sink.capacity = 5
    hub.resume(sink)
    hub.catch_up()
    put(b"a")
    assert sink.keys(1) == [(2, [b"a"]), (4, [b"a", b"a"]), (5, [b"a"])]


def test_watcher_with_a_compacted_start_revision_is_cancelled(
    store: Any, hub: WatchHub, put: Write, sink: Any
) -> None:
    for _ in range(4):
        put(b"a")
    store.compact(3)
    gone = hub.watch(b"a", start_revision=2, watch_id=1, sink=sink)
    hub.watch(b"a", start_revision=3, watch_id=2, sink=sink)
    hub.catch_up()
    assert sink.compactions == [(1, 3)]
    assert gone.state is WatcherState.CLOSED
    assert sink.keys(1) == []
    assert sink.keys(2) == [(5, [b"a", b"a", b"a"])]
    hub.cancel(gone)


def test_victim_is_cancelled_if_its_history_is_compacted(
    store: Any, hub: WatchHub, put: Write, sink: Any
) -> None:
    sink.capacity = 0
    hub.watch(b"a", watch_id=1, sink=sink)
    put(b"a")
    put(b"a")
    store.compact(3)
    sink.capacity = 9
    hub.resume(sink)
    hub.catch_up()
    assert sink.compactions == [(1, 3)]
    assert sink.keys(1) == []


def test_a_transition_that_is_not_in_the_table_fails_and_changes_nothing(hub: WatchHub, sink: Any) -> None:
    watcher = hub.watch(b"a", watch_id=1, sink=sink)
    with pytest.raises(AssertionError, match=r"SYNCED\) has no transition for RESUMED"):
        hub._states.move(watcher, WatcherTrigger.RESUMED, 1)
    assert (watcher.state, hub.synced_watchers, hub.slow_watchers) == (WatcherState.SYNCED, 1, 0)


def test_the_table_has_every_state_and_cause() -> None:
    assert set(TRANSITIONS) == set(WatcherState)
    assert {cause for row in TRANSITIONS.values() for cause in row} == set(WatcherTrigger)


def test_cancel_in_every_state(hub: WatchHub, put: Write, sink: Any, sink_type: Any) -> None:
    put(b"a")
    blocked = sink_type(capacity=0)
    watchers = [
        hub.watch(b"a", watch_id=1, sink=sink),
        hub.watch(b"a", start_revision=9, watch_id=2, sink=sink),
        hub.watch(b"a", start_revision=2, watch_id=3, sink=sink),
        hub.watch(b"a", watch_id=4, sink=blocked),
    ]
    put(b"a")
    assert {watcher.state for watcher in watchers} == set(WatcherState) - {
        WatcherState.NEW,
        WatcherState.CLOSED,
    }
    for watcher in watchers + watchers:
        hub.cancel(watcher)
    sink.responses.clear()
    hub.resume(blocked)
    hub.catch_up()
    put(b"a")
    assert (hub.synced_watchers, hub.slow_watchers) == (0, 0)
    assert sink.responses == blocked.responses == {}


def test_sink_may_cancel_watchers_in_deliver(store: Any, hub: WatchHub, put: Write, sink_type: Any) -> None:
    class CancellingSink(sink_type):  # type: ignore[misc]  # the base class comes from a fixture
        def deliver(self, watcher: Any, revision: int, events: Any) -> bool:
            accepted: bool = super().deliver(watcher, revision, events)
            for each in watchers:
                hub.cancel(each)
            return accepted

    for capacity in (1, 0):
        for start in (0, 2):
            leaving = CancellingSink(capacity=capacity)
            put(b"a")
            watchers = [hub.watch(b"a", start_revision=start, watch_id=i, sink=leaving) for i in range(3)]
            put(b"a")
            hub.catch_up()
            assert sum(map(len, leaving.responses.values())) == capacity
            assert (hub.synced_watchers, hub.slow_watchers) == (0, 0)


def test_progress_revision_of_several_watchers(hub: WatchHub, put: Write, sink: Any) -> None:
    assert progress_revision(hub, []) is None
    put(b"a")
    synced = hub.watch(b"a", watch_id=1, sink=sink)
    behind = hub.watch(b"a", start_revision=2, watch_id=2, sink=sink)
    ahead = hub.watch(b"a", start_revision=4, watch_id=3, sink=sink)
    assert progress_revision(hub, [synced]) == 2
    assert progress_revision(hub, [synced, behind]) is None
    hub.catch_up()
    assert progress_revision(hub, [synced, behind]) == 2
    assert progress_revision(hub, [ahead]) is None
    put(b"b")
    put(b"b")
    assert progress_revision(hub, [synced, behind, ahead]) == 4


def test_quiet_watchers_receive_progress_responses(hub: WatchHub, put: Write, sink: Any) -> None:
    hub.watch(b"a", watch_id=1, sink=sink, progress_notify=True)
    hub.watch(b"b", watch_id=2, sink=sink, progress_notify=True)
    hub.watch(b"c", watch_id=3, sink=sink)
    hub.watch(b"a", start_revision=99, watch_id=4, sink=sink, progress_notify=True)
    hub.tick(100.0)
    put(b"a")
    hub.tick(100.0 + INTERVAL_S - 0.1)
    assert sink.progresses == []
    hub.tick(100.0 + INTERVAL_S)
    assert sink.progresses == [(2, 2)]
    hub.tick(100.0 + INTERVAL_S + 1)
    assert sink.progresses == [(2, 2)]
    hub.tick(100.0 + 2 * INTERVAL_S)
    assert sink.progresses == [(2, 2), (1, 2), (2, 2)]


def test_cancelled_and_unsynced_watchers_receive_no_progress_responses(
    hub: WatchHub, put: Write, sink: Any
) -> None:
    put(b"a")
    gone = hub.watch(b"a", watch_id=1, sink=sink, progress_notify=True)
    hub.tick(0.0)
    never = hub.watch(b"a", watch_id=2, sink=sink, progress_notify=True)
    hub.watch(b"a", start_revision=2, watch_id=3, sink=sink, progress_notify=True)
    hub.cancel(gone)
    hub.cancel(never)
    hub.tick(0.0)
    hub.tick(INTERVAL_S)
    assert sink.progresses == []


def test_missed_revisions_are_read_from_a_restored_store(
    store: Any, hub: WatchHub, put: Write, sink: Any, store_type: Any
) -> None:
    put(b"a")
    hub.watch(b"a", watch_id=1, sink=sink)
    hub.watch(b"a", start_revision=4, watch_id=2, sink=sink)
    hub.watch(b"a", start_revision=6, watch_id=3, sink=sink)
    received = store_type()
    for _ in range(4):
        received.write((b"a", b"v"))
    hub.restore(received)
    hub.catch_up()
    hub.collect(6, received.write((b"a", b"v")))
    hub.drain()
    assert sink.keys(1) == [(revision, [b"a"]) for revision in (3, 4, 5, 6)]
    assert sink.keys(2) == [(revision, [b"a"]) for revision in (4, 5, 6)]
    assert sink.keys(3) == [(6, [b"a"])]


def test_a_revision_cannot_be_published_twice(store: Any, hub: WatchHub, put: Write) -> None:
    put(b"a")
    with pytest.raises(AssertionError, match="revision 2 published after 2"):
        hub.collect(2, [])


def test_callback_for_the_first_unsynced_watcher(hub: WatchHub, put: Write, sink: Any) -> None:
    calls: list[int] = []
    hub.on_unsynced = lambda: calls.append(hub.slow_watchers)
    put(b"a")
    hub.watch(b"a", watch_id=1, sink=sink)
    assert calls == []
    hub.watch(b"a", start_revision=2, watch_id=2, sink=sink)
    hub.watch(b"a", start_revision=2, watch_id=3, sink=sink)
    assert calls == [1]
    hub.catch_up()
    sink.capacity = 0
    put(b"a")
    assert calls == [1]
    hub.resume(sink)
    assert calls == [1, 3]  # one call for three resumed watchers


@pytest.fixture
def collect(store: Any, hub: WatchHub) -> Write:
    """As `put`, but without delivery."""

    def write(*keys: bytes, value: bytes = b"value") -> None:
        hub.collect(store.revision + 1, store.write(*((key, value) for key in keys)))

    return write


def test_collected_revisions_have_a_response_each(hub: WatchHub, collect: Write, sink: Any) -> None:
    hub.watch(b"a", watch_id=1, sink=sink)
    hub.watch(b"a", b"c", watch_id=2, sink=sink)
    collect(b"a", b"b")
    collect(b"x")
    collect(b"b")
    assert (sink.keys(1), sink.keys(2)) == ([], [])
    assert hub.outbox.pending_revisions == 2  # nobody watches x
    hub.flush()
    assert sink.keys(1) == [(2, [b"a"])]
    assert sink.keys(2) == [(2, [b"a", b"b"]), (4, [b"b"])]
    assert (hub.outbox.pending_revisions, hub.delivered_events, hub.delivered_responses) == (0, 4, 3)
    hub.flush()
    assert len(sink.batches) == 3


def test_watcher_added_between_collected_revisions_receives_only_later_ones(
    hub: WatchHub, collect: Write, sink: Any
) -> None:
    hub.watch(b"a", watch_id=1, sink=sink)
    collect(b"a")
    hub.watch(b"a", watch_id=2, sink=sink)
    hub.watch(b"a", start_revision=4, watch_id=3, sink=sink)  # waits for one of the collected revisions
    collect(b"a")
    collect(b"a")
    hub.flush()
    assert [event for _, keys in sink.keys(1) for event in keys] == [b"a"] * 3
    assert [event for _, keys in sink.keys(2) for event in keys] == [b"a"] * 2
    assert sink.keys(3) == [(4, [b"a"])]


def test_watcher_cancelled_between_collected_revisions_receives_earlier_ones(
    hub: WatchHub, collect: Write, sink: Any
) -> None:
    watcher = hub.watch(b"a", watch_id=1, sink=sink)
    collect(b"a")
    hub.cancel(watcher)
    collect(b"a")
    hub.flush()
    assert sink.keys(1) == [(2, [b"a"])]


def test_collected_events_precede_progress_responses(hub: WatchHub, collect: Write, sink: Any) -> None:
    watcher = hub.watch(b"a", watch_id=1, sink=sink)
    collect(b"a")
    assert progress_revision(hub, [watcher]) == 2
    assert sink.keys(1) == [(2, [b"a"])]


def test_refused_response_is_read_again_from_its_first_revision(
    hub: WatchHub, collect: Write, sink: Any
) -> None:
    hub.watch(b"a", watch_id=1, sink=sink)
    sink.capacity = 0
    collect(b"a")
    collect(b"a")
    hub.flush()
    assert hub.slow_watchers == 1
    collect(b"a")
    sink.capacity = 10
    hub.resume(sink)
    hub.catch_up()
    hub.flush()
    assert sink.keys(1) == [(4, [b"a"] * 3)]


def test_responses_of_several_revisions_are_limited_in_size(hub: WatchHub, collect: Write, sink: Any) -> None:
    """Clients limit the size of a message, so large revisions are not joined. One revision is never split."""
    for watch_id in (1, 2):
        hub.watch(b"a", b"c", watch_id=watch_id, sink=sink)
    large = bytes(watch_outbox.PENDING_BYTES_MAX // 2)
    for _ in range(BACKLOG_RESPONSES // 2):
        collect(b"a")
    collect(b"a", value=b"small")
    for _ in range(2):
        collect(b"a", value=large)
    collect(b"a", b"b", value=large)
    hub.drain()
    assert [len(keys) for _, keys in sink.keys(1)] == [BACKLOG_RESPONSES // 2 + 2, 1, 2]
