"""How often the store is read for the lagging watches of one stream, and how much is queued for them."""

import pytest

from etcdpy.api.rpc.services.watch import Watch
from etcdpy.proto import rpc_pb2 as pb
from tests.api.rpc.fakes import FakeMember, RecordingCall

pytestmark = [pytest.mark.land, pytest.mark.patches]

WATCHES = 8
KEYS = [b"%d/%03d" % (watch, number) for watch in range(WATCHES) for number in range(200)]
VALUE = bytes(5000)
REVISION_BYTES = len(KEYS) * len(VALUE)
SAME = [(b"0", b"9")] * WATCHES
DISJOINT = [(b"%d/" % watch, b"%d0" % watch) for watch in range(WATCHES)]


class SlowCall(RecordingCall):
    """A call that queues all messages, and charges their parts to the budget as an HTTP/2 call does."""

    def __init__(self):
        super().__init__("/etcdserverpb.Watch/Watch")
        self.memory = self.client.shared.memory
        self.parts = []
        self.is_writable = False

    def send_parts(self, parts):
        self.parts += parts
        for part in parts:
            self.memory.add(part, len(part))
        super().send_parts(parts)

    def memory_of(self, size, part):
        return 0 if self.memory.holds(part) else size

    def flush(self):
        while self.parts:
            part = self.parts.pop()
            self.memory.remove(part, len(part))
        super().flush()


class Lag:
    """A stream whose watches start before the revisions that have written `KEYS`."""

    def __init__(self, monkeypatch, ranges, revisions, short_bytes):
        member = FakeMember()
        store = member.state.store
        self.hub = member.state.hub
        for first in range(revisions):
            txn = store.begin()
            for key in KEYS[first::revisions]:
                txn.put(key, VALUE)
            member.publish(txn.end())
        self.rows = 0
        events_between = store.events_between

        def counted(*arguments):
            for event in events_between(*arguments):
                self.rows += 1
                yield event

        monkeypatch.setattr(store, "events_between", counted)
        self.call = SlowCall()
        monkeypatch.setattr(self.call.client.shared, "short_bytes", self.call.memory.used + short_bytes)
        Watch(member).watch(self.call, b"")
        for key, range_end in ranges:
            creation = {"key": key, "range_end": range_end, "start_revision": 2}
            self.call.on_message(pb.WatchRequest(create_request=creation).SerializeToString())

    def finish(self):
        """Let the client read only when the hub is idle. Return the number of events and the most queued."""
        events = 0
        queued = [0]
        while self.hub.slow_watchers:
            while self.hub.catch_up():
                pass
            queued.append(self.call.pending_bytes)
            self.call.flush()
            events += sum(len(pb.WatchResponse.FromString(message).events) for message in self.call.sent)
            self.call.sent.clear()
        return events, max(queued)


@pytest.mark.parametrize(
    ("ranges", "revisions", "short_bytes", "events"),
    [
        pytest.param(SAME, 1, 1 << 30, WATCHES * len(KEYS), id="same range"),
        pytest.param(SAME, 1, REVISION_BYTES * 3 // 2, WATCHES * len(KEYS), id="memory for one copy"),
        pytest.param(DISJOINT, 1, 1 << 30, len(KEYS), id="disjoint ranges"),
        pytest.param(SAME[:2], 400, 1 << 30, 2 * len(KEYS), id="many revisions"),
    ],
)
def test_the_watches_of_a_stream_read_their_events_once(monkeypatch, ranges, revisions, short_bytes, events):
    lag = Lag(monkeypatch, ranges, revisions, short_bytes)
    assert lag.finish()[0] == events
    # A stream that is full refuses a new pass, which has then read its rows in vain.
    assert lag.rows <= len(KEYS) * (1 if revisions == 1 else 1.5)


def test_a_pass_queues_no_more_than_memory_allows(monkeypatch):
    events, queued = Lag(monkeypatch, DISJOINT, 1, REVISION_BYTES).finish()
    assert events == len(KEYS)
    assert queued <= REVISION_BYTES // 2


def test_a_full_stream_refuses_the_next_pass(monkeypatch):
    events, queued = Lag(monkeypatch, SAME[:1], 400, 1 << 30).finish()
    assert events == len(KEYS)
    assert queued < REVISION_BYTES * 3 // 4


def test_joined_copies_of_a_queued_value_count_as_memory(monkeypatch):
    member = FakeMember()
    txn = member.state.store.begin()
    txn.put(b"a", bytes(400_000))
    txn.put(b"b", b"small")
    member.publish(txn.end())
    call = SlowCall()
    short_bytes = call.memory.used + (16 << 20)
    monkeypatch.setattr(call.client.shared, "short_bytes", short_bytes)
    Watch(member).watch(call, b"")
    for range_end in (b"", *(b"c%d" % number for number in range(200))):
        creation = {"key": b"a", "range_end": range_end, "start_revision": 2}
        call.on_message(pb.WatchRequest(create_request=creation).SerializeToString())
    while member.state.hub.catch_up():
        pass
    assert call.memory.used < short_bytes
