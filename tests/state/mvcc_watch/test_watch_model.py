"""Random writes, watches, slow clients, compactions, snapshots and damage, compared with a model of the hub.

The model is a queue of expected events for each watcher. A sink checks each response when it arrives.
"""

import random
from collections import Counter, deque
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

import pytest

from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.proto.rpc_pb2 import WatchResponse
from etcdpy.state.mvcc.records import Event, EventType
from etcdpy.state.mvcc.watch import Watcher, WatchHub, backlog, catch_up
from etcdpy.state.mvcc.watch import events as watch_events
from etcdpy.state.mvcc.watch import outbox as watch_outbox
from etcdpy.state.mvcc.watch.watcher import WatchConnection, WatcherState
from tests.state.mvcc_watch.conftest import FakeStore
from tests.support.model import is_in_range
from tests.support.tiers import sized

if TYPE_CHECKING:
    from etcdpy.state.mvcc.watch.events import EncodedEvents

KEYS = [b"\0", b"a", b"aa", b"ab", b"b", b"\xff", b"\xff\xff"]
RANGES = [(b"\0", b"\0")] * 3 + [(b"a", b""), (b"a", b"ab"), (b"aa", b"\xff"), (b"b", b"\0"), (b"\xff", b"")]
VALUES = [None, None, b"1", b"2", b"3", bytes(9000)]


@pytest.mark.land
@pytest.mark.parametrize("seed", range(sized(48, 600)))
def test_watchers_against_the_model(seed: int, request: pytest.FixtureRequest) -> None:
    if seed % 5 == 4:
        request.getfixturevalue("slow_disk")
    play(seed)


@pytest.mark.patches
@pytest.mark.parametrize("seed", range(sized(12, 300)))
def test_filled_writes_against_the_model(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    # Filling begins above 128 connections, and the model has two.
    monkeypatch.setattr(watch_outbox, "RESPONSES_PER_WRITE", watch_outbox.STEP_ROWS_MAX + 8)
    play(seed)


@pytest.mark.land
@pytest.mark.patches
@pytest.mark.parametrize("seed", range(sized(12, 300)))
def test_split_responses_against_the_model(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watch_events, "RESPONSE_BYTES_MAX", 50)
    play(seed)


@pytest.mark.land
@pytest.mark.patches
@pytest.mark.parametrize("seed", range(sized(48, 600)))
def test_backlogs_against_the_model(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(backlog, "BACKLOG_RESPONSES", 1 + seed % 2)
    monkeypatch.setattr(watch_outbox, "CROWD_WATCHERS", 1 + seed % 7 // 3)
    for module in (backlog, watch_outbox):
        monkeypatch.setattr(module, "BACKLOG_REVISIONS", 1 + seed % 3)
        monkeypatch.setattr(module, "HEAVY_RESPONSES", seed % 5)
    play(seed)


@pytest.mark.patches
@pytest.mark.parametrize("seed", range(sized(12, 300)))
def test_passes_for_single_keys_against_the_model(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(catch_up, "STEP_ROWS_MAX", 2 + seed % 3)
    monkeypatch.setattr(catch_up, "KEY_PASS_REVISIONS", seed % 2)
    play(seed)


def play(seed: int) -> None:
    rng = random.Random(seed)
    machine = WatchMachine(rng, [1, 2, 5, 1024][seed % 4])
    weights = {
        machine.write: 20,
        machine.watch: 10,
        machine.catch_up: 25,
        machine.hub.flush: 6,
        machine.cancel: 3 + 6 * (seed % 2),
        machine.tick: 3,
        machine.end_pause: 4,
        machine.end_rest: 4,
        machine.block: 3,
        machine.resume: 4,
        machine.request_progress: 6,
        machine.compact: 3,
        machine.break_holds: 1,
        machine.restore: 1,
        machine.settle: 2,
        machine.damage: 3 * (seed % 3 == 2),
    }
    for _ in range(18 * (seed % 2)):
        machine.watch()
    for change in rng.choices(list(weights), list(weights.values()), k=200):
        change()
        machine.check_counts()
        machine.forgive_lags()
    machine.settle()
    machine.close()


@dataclass
class Expected:
    first: int
    filters: list[int]
    is_protected: bool
    """Whether the watcher can only lag because of the hub, so that compactions must wait for it."""
    events: deque[Event] = field(default_factory=deque)
    reached: int = 0
    may_merge: bool = False


class CheckingSink:
    def __init__(self, machine: WatchMachine) -> None:
        self.machine = machine
        self.connection = WatchConnection()
        self.capacity = -1  # without a limit
        self.is_held_back = False

    def deliver(self, watcher: Watcher, revision: int, events: EncodedEvents) -> bool:
        machine, expected = self.machine, self.machine.open[watcher]
        accepts = self.capacity != 0
        if accepts:
            self.capacity -= 1
            received = WatchResponse.FromString(events.data).events
            assert (len(events), events.size) == (len(received), len(events.data))
            assert expected.reached < received[0].kv.mod_revision, "a revision is split or late"
            expected.reached = received[-1].kv.mod_revision
            assert expected.reached <= revision <= machine.store.revision
            for event in received:
                self.check_event(watcher, event, expected.events.popleft())
            assert all(event.mod_revision > revision for event in expected.events), "the header is ahead"
            if not expected.may_merge and backlog.BACKLOG_RESPONSES > 2:
                assert received[0].kv.mod_revision == revision, "revisions are merged"
            machine.delivered.update(events=len(received), responses=1)
        else:
            is_complete = expected.events[0].mod_revision > machine.store.compact_revision
            expected.is_protected &= self.is_held_back and is_complete
            expected.may_merge = True
        if machine.rng.random() < 0.02:
            machine.cancel()
        return accepts

    def check_event(self, watcher: Watcher, event, original: Event) -> None:
        store, revision = self.machine.store, original.mod_revision
        kv = KeyValue.FromString(original.kv)
        kv.mod_revision = revision
        assert (EventType(event.type), event.kv) == (original.type, kv)
        before = store.at(original.key, revision - 1) if watcher.prev_kv else None
        if event.HasField("prev_kv") or before is None:
            assert event.prev_kv.SerializeToString() == (before or b"")
        else:
            assert revision <= store.compact_revision
            assert not self.machine.open[watcher].is_protected

    def compacted(self, watcher: Watcher, compact_revision: int) -> None:
        assert watcher.next_revision < compact_revision == self.machine.store.compact_revision
        assert not self.end(watcher).is_protected

    def unreadable(self, watcher: Watcher, error: Exception) -> None:
        assert self.machine.store.damaged
        self.end(watcher)

    def end(self, watcher: Watcher) -> Expected:
        expected = self.machine.open.pop(watcher)
        assert watcher.state is WatcherState.CLOSED
        assert all(event.mod_revision >= watcher.next_revision for event in expected.events)
        if self.machine.rng.random() < 0.3:
            self.machine.cancel()
        return expected


class WatchMachine:
    def __init__(self, rng: random.Random, rows_max: int) -> None:
        self.rng, self.store = rng, FakeStore()
        self.store.rows_max = rows_max
        self.hub = WatchHub(self.store)
        self.hub.on_unsynced = self.schedule
        self.is_scheduled = False
        self.hub.outbox.on_pause = self.start_pause
        self.is_pausing = False
        self.hub.passes.on_rest = lambda _: None
        self.sinks = [CheckingSink(self), CheckingSink(self)]
        self.open: dict[Watcher, Expected] = {}
        self.written: list[Event] = []
        self.delivered: Counter[str] = Counter()
        self.unanswered = 0
        self.now = 0.0

    def schedule(self) -> None:
        self.is_scheduled = True

    def start_pause(self) -> None:
        assert not self.is_pausing
        self.is_pausing = True

    def end_pause(self) -> None:
        if self.is_pausing:
            self.is_pausing = False
            self.hub.outbox.end_pause()
            self.hub.flush()

    def end_rest(self) -> None:
        if self.hub.passes.is_resting:
            self.hub.passes.end_rest()

    def change_store(self) -> list[Event]:
        keys = self.rng.sample(KEYS, self.rng.choice([1, 1, 2, 6]))
        events = self.store.write(*((key, self.rng.choice(VALUES)) for key in keys))
        self.written += events
        for watcher in self.open:
            self.expect(watcher, events)
        return events

    def expect(self, watcher: Watcher, events: list[Event]) -> None:
        expected = self.open[watcher]
        for event in events:
            is_wanted = event.mod_revision >= expected.first and event.type not in expected.filters
            if is_wanted and is_in_range(event.key, watcher.key, watcher.range_end):
                expected.events.append(event)

    def write(self) -> None:
        if not (events := self.change_store()):
            return
        if self.rng.random() < 0.85:
            self.hub.collect(self.store.revision, events)
        else:
            keys = [event.key for event in events]
            spans = [(min(keys[:3]), max(keys[:3])), *((key, key) for key in keys[3:])]
            self.hub.put_off(self.store.revision, spans)

    def watch(self) -> None:
        rng, now = self.rng, self.store.revision
        start = rng.choice([0, now + 2, max(1, now + rng.randint(-6, 3))])
        filters = rng.choice([[], [], [], [0], [1], [2]])
        sink = rng.choice(self.sinks)
        watcher = self.hub.watch(
            *rng.choice(RANGES),
            start,
            watch_id=0,
            sink=sink,
            connection=sink.connection,
            prev_kv=rng.random() < 0.5,
            filters=filters,
        )
        self.open[watcher] = Expected(start or now + 1, filters, is_protected=not 0 < start <= now)
        self.open[watcher].may_merge = 0 < start <= now
        self.expect(watcher, self.written)

    def cancel(self) -> None:
        if self.open:
            watcher = self.rng.choice(list(self.open))
            self.hub.cancel(watcher)
            self.open.pop(watcher, None)

    def block(self) -> None:
        sink = self.rng.choice(self.sinks)
        sink.capacity = self.rng.randrange(3)
        if self.rng.random() < 0.5:
            sink.is_held_back = True
            self.hub.hold_back(sink)

    def resume(self) -> None:
        for sink in self.sinks:
            sink.capacity = -1
            sink.is_held_back = False
            self.hub.resume(sink)

    def tick(self) -> None:
        self.hub.tick(self.now)

    def catch_up(self) -> None:
        """Like the server, call the hub only if it has announced work."""
        if self.is_scheduled:
            self.is_scheduled = self.hub.catch_up(self.rng.choice([1, 3, 512]))

    def request_progress(self) -> None:
        watchers = self.rng.sample(list(self.open), min(2, len(self.open)))

        def check(revision: int | None) -> None:
            self.unanswered -= 1
            for expected in map(self.open.get, watchers if revision else ()):
                assert expected.reached <= revision <= self.store.revision
                assert all(event.mod_revision > revision for event in expected.events)
                expected.reached = revision

        self.unanswered += 1
        self.hub.request_progress(watchers, check)

    def compact(self) -> None:
        self.store.compact(max(self.store.revision - self.rng.randrange(4), self.store.compact_revision, 1))

    def break_holds(self) -> None:
        self.store.break_holds()
        for expected in self.open.values():
            expected.is_protected = False

    def restore(self) -> None:
        self.hub.flush()
        for _ in range(self.rng.randrange(4)):
            self.change_store()
        self.hub.restore(self.store)
        assert not self.store.holds
        self.break_holds()

    def damage(self) -> None:
        self.store.damaged = {
            event.kv for event in self.rng.sample(self.written[-8:], min(1, len(self.written)))
        }

    def forgive_lags(self) -> None:
        """A watcher that has caught up is like a new one."""
        for watcher, expected in self.open.items():
            if watcher.state is WatcherState.SYNCED and not expected.events:
                expected.is_protected = True
                expected.may_merge = False

    def settle(self) -> None:
        self.resume()
        self.hub.flush()
        while self.is_scheduled or self.is_pausing or self.hub.passes.is_resting:
            self.end_rest()
            self.end_pause()
            self.catch_up()
        assert not any(expected.events for expected in self.open.values())
        assert not self.store.holds
        assert (self.hub.slow_watchers, self.hub.outbox.pending_revisions, self.unanswered) == (0, 0, 0)
        assert not any(group.unsent_revisions for group in self.hub._watchers.synced.groups())

    def close(self) -> None:
        while self.open:
            self.cancel()
        for now in range(100):
            self.hub.tick(now)
        assert not self.hub.needs_ticks

    def check_counts(self) -> None:
        hub, states = self.hub, Counter(watcher.state.name for watcher in self.open)
        assert hub.revision == self.store.revision
        assert hub.synced_watchers == states["SYNCED"] + states["WAITING"]
        assert hub.slow_watchers == len(self.open) - hub.synced_watchers
        assert hub.has_previous_watchers == any(
            one.prev_kv for one in self.open if one.state is WatcherState.SYNCED
        )
        assert Counter(events=hub.delivered_events, responses=hub.delivered_responses) == self.delivered
        assert hub.needs_ticks or not states["SYNCED"]
        is_waiting = self.is_scheduled or self.is_pausing or hub.passes.is_resting
        if not (hub.outbox.pending_revisions or is_waiting):
            assert not any(self.open[one].events for one in self.open if one.state is not WatcherState.VICTIM)
