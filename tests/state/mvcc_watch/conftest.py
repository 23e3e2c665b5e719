"""Fixtures for tests of the watch hub: a store in memory and a sink that records its responses."""

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

import pytest

from etcdpy.proto.kv_pb2 import KeyValue
from etcdpy.proto.rpc_pb2 import WatchResponse
from etcdpy.state.mvcc.compaction import ReadHold
from etcdpy.state.mvcc.records import Event, EventType
from etcdpy.storage.backend import BackendCorrupt

if TYPE_CHECKING:
    from collections.abc import Iterator

    from etcdpy.state.mvcc.watch import Watcher
    from etcdpy.state.mvcc.watch.events import EncodedEvents


class FakeStore:
    """All versions of all keys. A compaction removes everything that it may remove."""

    def __init__(self) -> None:
        self.revision = 1
        self.compact_revision = -1
        self.events_by_revision: dict[int, list[Event]] = {}
        self.versions: dict[bytes, list[tuple[int, bytes | None]]] = {}
        self.scans = 0
        self.rows_max = 1024
        self.holds: set[ReadHold] = set()
        self.damaged: set[bytes] = set()  # the key-values that cannot be read

    def write(self, *changes: tuple[bytes, bytes | None]) -> list[Event]:
        """Write one revision with puts (key, value) and deletes (key, None) of distinct keys."""
        revision = self.revision + 1
        events = []
        for key, value in changes:
            before = self.at(key, self.revision)
            if value is None:
                if before is not None:
                    tombstone = KeyValue(key=key).SerializeToString()
                    events.append(Event(EventType.DELETE, key, tombstone, revision, False, 0, None))
                    self.versions[key].append((revision, None))
                continue
            old = KeyValue.FromString(before) if before is not None else None
            kv = KeyValue(
                key=key,
                value=value,
                mod_revision=revision,
                create_revision=old.create_revision if old else revision,
                version=old.version + 1 if old else 1,
            ).SerializeToString()
            events.append(Event(EventType.PUT, key, kv, revision, old is None, 0, None))
            self.versions.setdefault(key, []).append((revision, kv))
        if events:
            self.revision = revision
            self.events_by_revision[revision] = events
        return events

    def at(self, key: bytes, revision: int) -> bytes | None:
        found = None
        for main, kv in self.versions.get(key, ()):
            if main <= revision:
                found = kv
        return found

    def previous(self, event: Event) -> bytes | None:
        before = event.mod_revision - 1
        return None if before < self.compact_revision else self._read(self.at(event.key, before))

    def held_previous(self, event: Event) -> bytes | None:
        assert event.mod_revision > self._oldest()
        return self._read(self.at(event.key, event.mod_revision - 1))

    def _read(self, kv: bytes | None) -> bytes | None:
        if kv in self.damaged:
            raise BackendCorrupt("damaged")
        return kv

    def break_holds(self) -> None:
        for hold in [hold for hold in self.holds if hold.revision < self.compact_revision]:
            hold.is_broken = True
            hold.release()

    def hold(self, revision: int) -> ReadHold:
        assert revision >= self._oldest(), "a hold cannot bring back what is compacted"
        return ReadHold(self.holds, revision)

    def _oldest(self) -> int:
        return min([self.compact_revision, *(hold.revision for hold in self.holds)])

    def compact(self, revision: int) -> None:
        self.compact_revision = revision
        for main in [main for main in self.events_by_revision if main < self._oldest()]:
            del self.events_by_revision[main]

    def events_between(self, start: int, end: int, key: bytes = b"", /) -> Iterator[Event]:
        assert start >= self._oldest()
        self.scans += 1
        for revision in sorted(self.events_by_revision):
            if start <= revision <= end:
                events = (event for event in self.events_by_revision[revision] if key in (b"", event.key))
                yield from (event for event in events if self._read(event.kv))


@dataclass(eq=False)
class RecordingSink:
    """Accepts `capacity` responses, refuses the rest, and records everything by watch id."""

    capacity: int = 1_000_000
    responses: dict[int, list[tuple[int, WatchResponse]]] = field(default_factory=dict)
    batches: list[EncodedEvents] = field(default_factory=list)
    compactions: list[tuple[int, int]] = field(default_factory=list)
    progresses: list[tuple[int, int]] = field(default_factory=list)
    errors: list[tuple[int, str]] = field(default_factory=list)

    def deliver(self, watcher: Watcher, revision: int, events: EncodedEvents) -> bool:
        if self.capacity == 0:
            return False
        self.capacity -= 1
        assert b"".join(events.fields) == events.data
        response = WatchResponse.FromString(events.data)
        assert len(response.events) == len(events) > 0
        self.batches.append(events)
        self.responses.setdefault(watcher.watch_id, []).append((revision, response))
        return True

    def compacted(self, watcher: Watcher, compact_revision: int) -> None:
        self.compactions.append((watcher.watch_id, compact_revision))

    def unreadable(self, watcher: Watcher, error: Exception) -> None:
        self.errors.append((watcher.watch_id, str(error)))

    def progress(self, watcher: Watcher, revision: int) -> None:
        self.progresses.append((watcher.watch_id, revision))

    def keys(self, watch_id: int) -> list[tuple[int, list[bytes]]]:
        """Return header revision and keys of each response."""
        return [
            (revision, [event.kv.key for event in response.events])
            for revision, response in self.responses.get(watch_id, [])
        ]


@pytest.fixture
def store() -> FakeStore:
    return FakeStore()


@pytest.fixture
def sink() -> RecordingSink:
    return RecordingSink()


@pytest.fixture(scope="session")
def store_type() -> type[FakeStore]:
    return FakeStore


@pytest.fixture(scope="session")
def sink_type() -> type[RecordingSink]:
    return RecordingSink


def put(store, hub, *keys, value=b"v"):
    events = store.write(*((key, value) for key in keys))
    hub.collect(store.revision, events)
    hub.drain()
    return events


def finish(hub):
    while hub.catch_up():
        pass


def held_revisions(store):
    return sorted(hold.revision for hold in store.holds)
