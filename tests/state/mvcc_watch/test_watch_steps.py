"""Large revisions and many watchers: the hub works in steps, and nobody waits for the others."""

from itertools import pairwise

import pytest

from etcdpy.proto.wire.kv_requests import DecodedDelete
from etcdpy.server.apply.stepped_write import SteppedWrite
from etcdpy.state.lease import Lessor
from etcdpy.state.mvcc import Store
from etcdpy.state.mvcc.watch import WatchHub
from etcdpy.state.mvcc.watch.history import WATCHER_ROWS
from etcdpy.state.mvcc.watch.watcher import WatcherState
from etcdpy.storage.backend import Backend

pytestmark = pytest.mark.patches

ROWS = 8
KEYS = [b"k/%03d" % number for number in range(200)]


class State:
    """A store with `KEYS`, each put in a revision of its own."""

    def __init__(self, backend):
        self.backend = backend
        self.store = Store(backend, rows_max=ROWS)
        self.hub = WatchHub(self.store)
        self.rows = 0
        for key in KEYS:
            self.put(key)
        events_between = self.store.events_between

        def counted(*arguments):
            for event in events_between(*arguments):
                self.rows += 1
                yield event

        self.store.events_between = counted

    def put(self, *keys):
        txn = self.store.begin()
        for key in keys:
            txn.put(key, b"old " + key)
        events = txn.end()
        self.hub.collect(self.store.revision, events)
        self.hub.flush()
        return self.store.revision

    def delete_all(self):
        write = SteppedWrite(self.store, self.hub, Lessor(self.backend, 2))
        write.delete_range(DecodedDelete(b"k/", b"k0", False), needs_response=False)
        while write.resume(ROWS) is None:
            if write.needs_flush:
                self.backend.flush_sync()

    def step(self):
        rows, responses = self.rows, self.hub.delivered_responses
        has_more = self.hub.catch_up()
        self.store.compactor.step()
        assert self.rows - rows <= ROWS + 1
        assert self.hub.delivered_responses - responses <= 3 * ROWS
        return has_more

    def finish(self):
        for _ in range(10_000):
            if not self.step():
                return
        pytest.fail("the watchers do not catch up")


@pytest.fixture
def state(tmp_path):
    backend = Backend.open(tmp_path / "db", sync=False)
    yield State(backend)
    backend.close()


def keys_of(sink, watch_id):
    return [keys for _, keys in sink.keys(watch_id)]


def test_large_revision_is_read_once_and_delivered_whole(state, sink):
    for watch_id in range(50):
        state.hub.watch(b"k/", b"k0%d" % (watch_id % 5), watch_id=watch_id, sink=sink)
    state.delete_all()
    state.put(b"k/new")
    state.finish()
    assert all(keys_of(sink, watch_id) == [KEYS, [b"k/new"]] for watch_id in range(50))
    assert state.rows < 1.2 * len(KEYS)
    assert state.hub.delivered_events == 50 * (len(KEYS) + 1)


def test_watchers_of_other_keys_stay_synced(state, sink):
    others = [state.hub.watch(key, end, watch_id=1, sink=sink) for key, end in [(b"a", b"k/"), (b"z", b"")]]
    state.delete_all()
    assert {watcher.state for watcher in others} == {WatcherState.SYNCED}
    assert not state.hub.has_unsynced


def test_compaction_waits_for_the_watchers_of_a_large_entry(state, sink):
    sink.capacity = 1  # the second watcher has to wait for its client, too
    for watch_id in (1, 2):
        state.hub.watch(b"k/", b"k0", watch_id=watch_id, sink=sink, prev_kv=True)
    state.delete_all()
    state.store.compact(state.put(b"other"))
    state.hub.watch(b"k/", b"k0", state.store.revision - 1, watch_id=3, sink=sink)
    state.finish()
    sink.capacity = 1
    state.hub.resume(sink)
    state.finish()
    assert sink.compactions == [(3, state.store.revision)]
    for watch_id in (1, 2):
        ((_, response),) = sink.responses[watch_id]
        assert [event.prev_kv.value for event in response.events] == [b"old " + key for key in KEYS]
    assert not state.store.compactor.is_held


def test_watcher_is_cancelled_if_the_compaction_cannot_wait(state, sink):
    state.hub.watch(b"k/", b"k0", watch_id=1, sink=sink)
    state.delete_all()
    state.store.compact(state.put(b"other"))
    state.step()
    state.store.compactor.break_holds()
    state.finish()
    assert (sink.compactions, sink.responses) == ([(1, state.store.revision)], {})


def test_recent_watcher_does_not_wait_for_old_ones_or_a_large_revision(state, sink):
    state.hub.watch(b"k/", b"k0", watch_id=0, sink=sink)
    state.delete_all()
    state.hub.watch(KEYS[0], b"", 1, watch_id=1, sink=sink)
    state.step()
    state.hub.watch(b"mine", b"", state.put(b"mine"), watch_id=2, sink=sink)
    for _ in range(6):
        state.hub.watch(b"quiet", b"", 1, watch_id=3, sink=sink)
        state.step()
    assert (keys_of(sink, 0), keys_of(sink, 2)) == ([], [[b"mine"]])
    for _ in range(600):  # the old ones finish although newer and older ones keep arriving
        state.hub.watch(b"quiet", b"", 1, watch_id=3, sink=sink)
        state.hub.watch(b"quiet", b"", state.store.revision, watch_id=3, sink=sink)
        state.step()
    assert (keys_of(sink, 0), keys_of(sink, 1)) == ([KEYS], [KEYS[:1] * 2])


def test_many_watchers_are_served_in_steps_and_progress_follows_the_events(state, sink):
    watchers = [state.hub.watch(b"a", watch_id=watch_id, sink=sink) for watch_id in range(100)]
    revision = state.put(b"a")
    answers = []
    state.hub.request_progress(watchers, lambda reached: answers.append((reached, len(sink.batches))))
    state.put(b"a")
    assert len(sink.batches) == ROWS
    state.finish()
    assert answers == [(revision, 100)]
    assert all(keys_of(sink, watch_id) == [[b"a"], [b"a"]] for watch_id in range(100))
    assert state.rows == 0


def test_revision_that_matches_many_different_watches_is_put_off(state, sink):
    for watch_id in range(100):
        state.hub.watch(b"k/", b"k0%d" % watch_id, watch_id=watch_id, sink=sink)
    state.put(*KEYS[:6])
    assert (state.hub.slow_watchers, sink.batches) == (100, [])
    state.finish()
    assert all(keys_of(sink, watch_id) == [KEYS[:6]] for watch_id in range(100))
    assert state.hub.synced_watchers == 100


def test_progress_notifications_are_spread_over_ticks(state, sink):
    for watch_id in range(2 * ROWS):
        state.hub.watch(b"a", watch_id=watch_id, sink=sink, progress_notify=True)
    counts = []
    for now in (0.0, 600.0, 600.1, 600.2):
        state.hub.tick(now)
        counts.append(len(sink.progresses))
    assert counts == [0, ROWS, 2 * ROWS, 2 * ROWS]


def test_watcher_of_a_large_revision_counts_as_several_rows(state, sink):
    for watch_id, key in enumerate(KEYS[:40]):
        state.hub.watch(key, watch_id=watch_id, sink=sink)
    state.delete_all()
    served = [0]
    while served[-1] < 40:
        state.step()
        served.append(state.hub.delivered_responses)
    assert max(after - before for before, after in pairwise(served)) == ROWS // WATCHER_ROWS
