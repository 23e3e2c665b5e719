"""A response with several revisions stays small, however far its watcher lags."""

import pytest

from etcdpy.state.mvcc.watch import WatchHub
from etcdpy.state.mvcc.watch.events import RESPONSE_BYTES_MAX, split_responses

HALF = RESPONSE_BYTES_MAX // 2
LARGE = bytes(100_000)
KEYS = [b"k%02d" % number for number in range(50)]
HISTORIES = {
    "values": [[(b"k", LARGE)]] * 120,
    "previous values": [[(key, LARGE)] for key in KEYS] + [[(key, None)] for key in KEYS],
    "a large revision between small ones": [
        [(b"k", LARGE)],
        [(key, LARGE) for key in KEYS[:41]],
        [(b"k", b"v")],
    ],
}


@pytest.mark.parametrize(
    ("sizes", "revisions", "responses"),
    [
        ([HALF, HALF], [2, 3], [(0, 2)]),
        ([HALF, HALF, 1], [2, 3, 4], [(0, 2), (2, 3)]),
        ([HALF, HALF, 1, HALF - 1, 1], [2, 3, 3, 4, 5], [(0, 1), (1, 4), (4, 5)]),
        ([HALF] * 3, [2, 2, 2], [(0, 3)]),
        ([1, 3 * HALF, 1, 1], [2, 5, 5, 9], [(0, 1), (1, 3), (3, 4)]),
    ],
)
def test_responses_are_filled_with_whole_revisions(sizes, revisions, responses):
    assert split_responses(list(map(bytes, sizes)), revisions) == responses


@pytest.mark.land
@pytest.mark.parametrize("capacity", [1, 3, 1000])
@pytest.mark.parametrize("history", HISTORIES)
def test_old_events_arrive_once_in_small_responses(store, sink, history, capacity):
    written = [event for changes in HISTORIES[history] for event in store.write(*changes)]
    hub = WatchHub(store)
    for start in (2, 3):
        hub.watch(b"k", b"l", start, watch_id=start, sink=sink, prev_kv=True)
    while hub.slow_watchers:
        sink.capacity = capacity
        hub.resume(sink)
        hub.catch_up()
    for start in (2, 3):
        responses = [response for _, response in sink.responses[start]]
        received = [(event.kv.mod_revision, event.kv.key) for each in responses for event in each.events]
        assert received == [
            (event.mod_revision, event.key) for event in written if event.mod_revision >= start
        ]
        revisions = [{event.kv.mod_revision for event in response.events} for response in responses]
        assert sum(map(len, revisions)) == store.revision + 1 - start, "a revision is split"
        for response, contained in zip(responses, revisions, strict=True):
            assert len(contained) == 1 or response.ByteSize() <= RESPONSE_BYTES_MAX
