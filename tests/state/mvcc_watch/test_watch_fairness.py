"""The lagging watchers of a slow stream take turns, however many passes fill the stream."""

import pytest

from etcdpy.state.mvcc.watch import WatchHub

pytestmark = pytest.mark.land

REVISIONS = 400
REPLAY = 1
LIVE = 2


def run_until_refused(hub):
    while hub.catch_up():
        pass


@pytest.mark.parametrize("capacity", [1, 2, 3, 4])
@pytest.mark.parametrize("streams", [1, 2, 3, 5])
@pytest.mark.parametrize("head_start", [0, 1, 2])
def test_a_replay_does_not_starve_a_live_watcher(store, sink_type, capacity, streams, head_start):
    store.rows_max = 8
    for _ in range(REVISIONS):
        store.write((b"old", b"value"))
    hub = WatchHub(store)
    sinks = [sink_type(capacity=head_start) for _ in range(streams)]
    for sink in sinks:
        hub.watch(b"old", b"", 2, watch_id=REPLAY, sink=sink)
        hub.watch(b"live", b"", watch_id=LIVE, sink=sink)
    run_until_refused(hub)
    for event_count in range(1, 4):
        events = store.write((b"live", b"value"))
        hub.collect(store.revision, events)
        hub.drain()
        for _ in range(2):
            for sink in sinks:
                sink.capacity = capacity
                hub.resume(sink)
            run_until_refused(hub)
        assert [len(sink.keys(LIVE)) for sink in sinks] == [event_count] * streams
    assert hub.slow_watchers >= streams, "the replays have ended too early"
