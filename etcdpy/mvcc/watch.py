"""The watch hub: delivers events to watchers and tracks up to which revision each of them has received.

A watcher is in one of five states:

- *synced*: it has everything up to the hub's revision and receives each new revision as it is published;
- *waiting*: synced, but its start revision has not been reached;
- *unsynced*: it still needs older events, which `catch_up` reads from the store for many watchers at once;
- *victim*: its sink refused a response. Nothing is stored for it but the revision at which it stopped, so a
  slow client costs no memory here. `resume` makes it unsynced;
- *closed*: cancelled, or its history was compacted.

A watcher that falls behind reads the missed revisions from the store before it is synced again, so no event
is lost or repeated.

The hub runs on the event loop's thread and uses neither clock nor socket: responses go to a `WatchSink`, the
time is an argument of `tick`, and the owner of the loop calls `catch_up` while `has_unsynced`. `watch` never
calls the sink of the new watcher, so the sink can announce the watcher before its first event.
"""

from __future__ import annotations

import heapq
from bisect import bisect_left
from typing import TYPE_CHECKING, Final, TypeVar

from etcdpy.mvcc.interval_tree import OPEN_END
from etcdpy.mvcc.watch_events import EncodedEvents, EventEncoder
from etcdpy.mvcc.watcher import EmptyWatchRange, WatchableStore, Watcher, WatchSink, WatchState
from etcdpy.mvcc.watcher_index import WatcherGroup, WatcherIndex

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from etcdpy.mvcc.records import Event

__all__ = [
    "WatchHub",
    "Watcher",
    "WatchState",
    "WatchSink",
    "WatchableStore",
    "EmptyWatchRange",
    "NO_PUT",
    "NO_DELETE",
]

# Limits of one `catch_up`: revisions read, bytes of key-values read, watchers served. Together they bound the
# time for which it occupies the event loop, and its memory.
CATCH_UP_REVISIONS_MAX: Final = 1000
CATCH_UP_BYTES_MAX: Final = 8 * 1024 * 1024
CATCH_UP_WATCHERS_MAX: Final = 512
PROGRESS_INTERVAL_S: Final = 600.0
# Events of several revisions are joined into one response up to this size; clients limit their messages.
PENDING_BYTES_MAX: Final = 64 * 1024

K = TypeVar("K")

NO_PUT: Final = 0
NO_DELETE: Final = 1


class _History:
    """The older events of one group: encoded fields, and the revision of each."""

    __slots__ = ("fields", "revisions")

    def __init__(self) -> None:
        self.revisions: list[int] = []
        self.fields: list[bytes] = []


class _PendingEvents:
    """The encoded events of some revisions that `flush` will deliver to one group."""

    __slots__ = ("fields", "first_revision", "revision", "size")

    def __init__(self, revision: int, fields: list[bytes], size: int) -> None:
        self.first_revision = self.revision = revision
        self.fields = fields
        self.size = size


class WatchHub:
    """All watchers of one member.

    Attributes:
        pending_revisions: the number of revisions with events for `flush` to deliver.
        on_unsynced: called when the first watcher falls behind, so that the owner can schedule `catch_up`.
    """

    def __init__(self, store: WatchableStore, *, progress_interval_s: float = PROGRESS_INTERVAL_S) -> None:
        self._store = store
        self._revision = store.revision
        self._progress_interval_s = progress_interval_s
        self._synced = WatcherIndex()
        # Empty whenever watchers are added, removed or inspected.
        self._pending: dict[WatcherGroup, _PendingEvents] = {}
        self.pending_revisions = 0
        self._waiting: dict[int, dict[Watcher, None]] = {}
        self._unsynced: dict[Watcher, None] = {}
        self._victims: dict[WatchSink, dict[Watcher, None]] = {}
        # When each watcher is due for a progress response. The interval is the same for all, so they are in
        # the order in which they are due.
        self._progress_due_at: dict[Watcher, float] = {}
        self._new_progress_watchers: dict[Watcher, None] = {}
        self.delivered_events = 0
        self.delivered_responses = 0
        # Open streams, with or without watchers, and when the progress interval of each one ends.
        self._new_streams: dict[WatchSink, None] = {}
        self._intervals: dict[WatchSink, float] = {}
        self.on_unsynced: Callable[[], None] = _do_nothing

    # State.

    @property
    def revision(self) -> int:
        """The last published revision."""
        return self._revision

    @property
    def has_unsynced(self) -> bool:
        """Whether `catch_up` has work."""
        return bool(self._unsynced)

    @property
    def synced_watchers(self) -> int:
        """The number of watchers that have every event so far, including those that wait for their start."""
        return self._synced.size + sum(map(len, self._waiting.values()))

    @property
    def slow_watchers(self) -> int:
        """The number of watchers that are behind: unsynced and victims."""
        return len(self._unsynced) + sum(map(len, self._victims.values()))

    @property
    def streams(self) -> int:
        """The number of open streams."""
        return len(self._new_streams) + len(self._intervals)

    def progress_revision(self, watchers: Iterable[Watcher]) -> int | None:
        """Return the revision that all these watchers have reached, None if one is behind."""
        self.flush()
        has_watchers = False
        for watcher in watchers:
            if not self._is_current(watcher):
                return None
            has_watchers = True
        return self._revision if has_watchers else None

    # Streams and watchers.

    def open_stream(self, sink: WatchSink) -> None:
        """Count a stream as open."""
        self._new_streams[sink] = None

    def close_stream(self, sink: WatchSink) -> None:
        """Count a stream as closed. Its watchers have to be cancelled one by one."""
        self._new_streams.pop(sink, None)
        self._intervals.pop(sink, None)

    def watch(
        self,
        key: bytes,
        range_end: bytes = b"",
        start_revision: int = 0,
        *,
        watch_id: int,
        sink: WatchSink,
        prev_kv: bool = False,
        filters: Iterable[int] = (),
        fragment: bool = False,
        progress_notify: bool = False,
    ) -> Watcher:
        """Add a watcher. Revision 0 means the next one; an empty key means `\\0`, the lowest key.

        Raises:
            EmptyWatchRange: the range ends at or before its start.
        """
        assert start_revision >= 0, f"the caller has to refuse the start revision {start_revision}"
        key = key or b"\0"
        if range_end and range_end != OPEN_END and range_end <= key:
            raise EmptyWatchRange(f"[{key!r}, {range_end!r}) is empty")
        mask = 0
        for event_filter in filters:
            if event_filter in (NO_PUT, NO_DELETE):
                mask |= 1 << event_filter  # A filter has the number of the event type that it drops.
        watcher = Watcher(
            key,
            range_end,
            start_revision,
            watch_id=watch_id,
            sink=sink,
            prev_kv=prev_kv,
            filters=mask,
            fragment=fragment,
        )
        if start_revision in (0, self._revision + 1):
            self._set_synced(watcher)
        elif start_revision <= self._revision:
            self._set_unsynced(watcher)
        else:
            watcher.state = WatchState.WAITING
            self._waiting.setdefault(start_revision, {})[watcher] = None
        if progress_notify:
            self._new_progress_watchers[watcher] = None
        return watcher

    def cancel(self, watcher: Watcher) -> None:
        """Remove a watcher. A closed one is not an error."""
        self.flush()
        match watcher.state:
            case WatchState.SYNCED:
                self._synced.remove(watcher)
            case WatchState.WAITING:
                _discard(self._waiting, watcher.start_revision, watcher)
            case WatchState.UNSYNCED:
                del self._unsynced[watcher]
            case WatchState.VICTIM:
                _discard(self._victims, watcher.sink, watcher)
            case WatchState.CLOSED:
                pass
        watcher.state = WatchState.CLOSED
        self._new_progress_watchers.pop(watcher, None)
        self._progress_due_at.pop(watcher, None)

    # New events.

    def publish(self, revision: int, events: Sequence[Event]) -> None:
        """Deliver the events of one revision at once."""
        self.collect(revision, events)
        self.flush()

    def collect(self, revision: int, events: Sequence[Event]) -> None:
        """Encode the events of one revision for the next `flush`.

        Several revisions are delivered together, because one response of five events is half the work of five
        responses for the client. Every revision of the store has to be passed here, in order.
        """
        assert revision == self._revision + 1, f"revision {revision} published after {self._revision}"
        self._revision = revision
        if self._waiting:
            for watcher in self._waiting.pop(revision, ()):
                self._set_synced(watcher)
        if not self._synced.size:
            return
        positions_by_group: dict[WatcherGroup, list[int]] = {}
        for position, event in enumerate(events):
            for group in self._synced.find(event.key):
                if group.accepts(event.type):
                    positions_by_group.setdefault(group, []).append(position)
        if positions_by_group:
            self.pending_revisions += 1
        encoder = EventEncoder(self._previous)
        for group, positions in positions_by_group.items():
            prev_kv = group.prev_kv
            fields = [encoder.encode(position, events[position], prev_kv) for position in positions]
            self._add_pending(group, revision, fields)

    def _add_pending(self, group: WatcherGroup, revision: int, fields: list[bytes]) -> None:
        size = sum(map(len, fields))
        pending = self._pending.get(group)
        if pending is not None and pending.size + size > PENDING_BYTES_MAX:
            del self._pending[group]
            self._deliver(group, pending)
            pending = None
        if pending is None:
            self._pending[group] = _PendingEvents(revision, fields, size)
        else:
            pending.revision = revision
            pending.fields += fields
            pending.size += size

    def flush(self) -> None:
        """Deliver the collected events."""
        self.pending_revisions = 0
        while self._pending:
            # A sink may call `flush` again, so each group is removed before its sinks are called.
            group = next(iter(self._pending))
            self._deliver(group, self._pending.pop(group))

    def _deliver(self, group: WatcherGroup, pending: _PendingEvents) -> None:
        accepted = 0
        synced = WatchState.SYNCED
        revision, events = pending.revision, EncodedEvents(pending.fields)
        for watcher in tuple(group.watchers):
            if watcher.state is not synced:
                continue  # Cancelled by a sink that was just called.
            if watcher.sink.deliver(watcher, revision, events):
                watcher.is_quiet = False
                accepted += 1
            elif watcher.state is synced:
                self._synced.remove(watcher)
                watcher.next_revision = pending.first_revision
                self._set_victim(watcher)
        self.delivered_events += len(events) * accepted
        self.delivered_responses += accepted

    def _previous(self, event: Event) -> bytes | None:
        return self._store.previous(event)

    # Older events.

    def catch_up(self, limit_watchers: int = CATCH_UP_WATCHERS_MAX) -> bool:
        """Deliver older events to some unsynced watchers; return whether unsynced watchers remain.

        The watchers furthest behind come first, so that they reach the others and share their scans from then
        on.
        """
        chosen: Iterable[Watcher] = tuple(self._unsynced)
        if len(self._unsynced) > limit_watchers:
            chosen = heapq.nsmallest(limit_watchers, self._unsynced, key=_next_revision)
        compact_revision = self._store.compact_revision
        readers = WatcherIndex()
        for watcher in chosen:
            if watcher.state is not WatchState.UNSYNCED:
                continue  # Cancelled by a sink that was just called.
            if watcher.next_revision >= compact_revision:
                readers.add(watcher)
            else:
                self.cancel(watcher)
                watcher.sink.compacted(watcher, compact_revision)
        if readers.size:
            histories, last = self._read_history(readers)
            for group in readers:
                self._deliver_history(group, histories.get(group, _History()), last)
        return bool(self._unsynced)

    def _read_history(self, readers: WatcherIndex) -> tuple[dict[WatcherGroup, _History], int]:
        """Read from the earliest missing revision on; return the events by group and the last revision."""
        encoder = EventEncoder(self._previous)
        histories: dict[WatcherGroup, _History] = {}
        position = size = 0
        first = min(map(_next_revision, readers.watchers()))
        for revisions, (revision, events) in enumerate(self._store.events_between(first, self._revision)):
            if revisions == CATCH_UP_REVISIONS_MAX or size >= CATCH_UP_BYTES_MAX:
                return histories, revision - 1
            for event in events:
                position += 1
                size += len(event.kv)
                for group in readers.find(event.key):
                    if group.accepts(event.type):
                        history = histories.setdefault(group, _History())
                        history.revisions.append(revision)
                        history.fields.append(encoder.encode(position, event, group.prev_kv))
        return histories, self._revision

    def _deliver_history(self, group: WatcherGroup, history: _History, last: int) -> None:
        """Deliver to each watcher the events it lacks. Watchers at the same revision share the same bytes."""
        batches: dict[int, EncodedEvents] = {}
        for watcher in tuple(group.watchers):
            if watcher.state is not WatchState.UNSYNCED or watcher.next_revision > last + 1:
                continue
            start = bisect_left(history.revisions, watcher.next_revision)
            if start < len(history.fields):
                batch = batches.get(start)
                if batch is None:
                    batch = batches[start] = EncodedEvents(history.fields[start:])
                if not self._deliver_batch(watcher, batch):
                    continue
            watcher.next_revision = last + 1
            if last == self._revision:
                del self._unsynced[watcher]
                self._set_synced(watcher)

    def _deliver_batch(self, watcher: Watcher, events: EncodedEvents) -> bool:
        """Return whether the sink accepted the events and the watcher is still unsynced."""
        accepted = watcher.sink.deliver(watcher, self._revision, events)
        if accepted:
            watcher.is_quiet = False
            self.delivered_events += len(events)
            self.delivered_responses += 1
        if watcher.state is not WatchState.UNSYNCED:
            return False
        if not accepted:
            del self._unsynced[watcher]
            self._set_victim(watcher)
        return accepted

    def resume(self, sink: WatchSink) -> None:
        """Let the victims of a sink catch up, because it accepts responses again."""
        for watcher in self._victims.pop(sink, ()):
            self._set_unsynced(watcher)

    def restore(self, store: WatchableStore) -> None:
        """Continue at the revision of this store. Watchers read the revisions between from there.

        This is for a received snapshot, and for a revision with too many events to be published at once.
        """
        assert store.revision >= self._revision, f"snapshot at {store.revision}, hub is at {self._revision}"
        self.flush()
        behind = self._synced.watchers()
        for watcher in behind:
            watcher.next_revision = self._revision + 1
        for revision in [revision for revision in self._waiting if revision <= store.revision]:
            behind += self._waiting.pop(revision)
        self._synced = WatcherIndex()
        self._store = store
        self._revision = store.revision
        for watcher in behind:
            self._set_unsynced(watcher)

    # Progress responses.

    def tick(self, now: float) -> int:
        """Send progress responses to watchers that had no response for a whole interval.

        Returns:
            The number of streams whose interval has ended.
        """
        self.flush()
        due_at = self._progress_due_at
        for watcher in self._new_progress_watchers:
            due_at[watcher] = now + self._progress_interval_s
        self._new_progress_watchers.clear()
        due = []
        for watcher, at in due_at.items():
            if at > now:
                break
            due.append(watcher)
        for watcher in due:
            if due_at.pop(watcher, None) is None:
                continue  # Cancelled by a sink that was just called.
            due_at[watcher] = now + self._progress_interval_s
            if watcher.is_quiet and self._is_current(watcher):
                watcher.sink.progress(watcher, self._revision)
            watcher.is_quiet = True
        return self._end_intervals(now)

    def _end_intervals(self, now: float) -> int:
        ended = []
        for sink, end in self._intervals.items():
            if end > now:
                break
            ended.append(sink)
        for sink in ended:  # Added again below, so that the first one always ends first.
            del self._intervals[sink]
        for sink in (*ended, *self._new_streams):
            self._intervals[sink] = now + self._progress_interval_s
        self._new_streams.clear()
        return len(ended)

    # States of watchers.

    def _is_current(self, watcher: Watcher) -> bool:
        return watcher.state is WatchState.SYNCED and watcher.start_revision <= self._revision

    def _set_synced(self, watcher: Watcher) -> None:
        self.flush()  # The watcher must not receive events of earlier revisions.
        watcher.state = WatchState.SYNCED
        self._synced.add(watcher)

    def _set_unsynced(self, watcher: Watcher) -> None:
        watcher.state = WatchState.UNSYNCED
        self._unsynced[watcher] = None
        if len(self._unsynced) == 1:
            self.on_unsynced()

    def _set_victim(self, watcher: Watcher) -> None:
        watcher.state = WatchState.VICTIM
        self._victims.setdefault(watcher.sink, {})[watcher] = None


def _do_nothing() -> None:
    pass


def _next_revision(watcher: Watcher) -> int:
    return watcher.next_revision


def _discard(groups: dict[K, dict[Watcher, None]], key: K, watcher: Watcher) -> None:
    group = groups[key]
    del group[watcher]
    if not group:
        del groups[key]
