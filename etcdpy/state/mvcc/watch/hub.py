"""The watch hub, which finds the watchers of each new event and leaves the rest to three parts.

Each part uses only those above it:

    states      moves watchers between their states, and makes compactions wait for some of them
    outbox      sends new events and progress responses to synced watchers
    catch_up    sends past events to unsynced watchers

The hub runs on the event loop and uses no clock or socket: responses go to a `WatchSink`, the time is an
argument, and the owner calls `catch_up` while `has_unsynced` is true. `watch` never calls the new
watcher's sink, so the sink can confirm the watch before its first event.
"""

from functools import partial
from typing import TYPE_CHECKING, Final

from etcdpy.state.mvcc.watch.catch_up import CatchUp
from etcdpy.state.mvcc.watch.events import EventEncoder
from etcdpy.state.mvcc.watch.history import WATCHER_ROWS
from etcdpy.state.mvcc.watch.index import WatcherGroup, WatcherIndex
from etcdpy.state.mvcc.watch.interval_tree import OPEN_END
from etcdpy.state.mvcc.watch.outbox import Outbox
from etcdpy.state.mvcc.watch.sets import ProgressTimers
from etcdpy.state.mvcc.watch.states import WatcherStates
from etcdpy.state.mvcc.watch.watcher import (
    STEP_ROWS_MAX,
    EmptyWatchRange,
    WatchConnection,
    Watcher,
    WatcherState,
    WatcherTrigger,
    WatchSource,
)
from etcdpy.storage.backend import READ_ERRORS
from etcdpy.storage.backend.budget import StepBudget

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from etcdpy.state.mvcc.records import Event
    from etcdpy.state.mvcc.watch.watcher import WatchableStore, WatchSink

# The watchers that one step can bring up to date.
CATCH_UP_WATCHERS_MAX: Final = STEP_ROWS_MAX // WATCHER_ROWS
PROGRESS_INTERVAL_S: Final = 600.0

NO_PUT: Final = 0
NO_DELETE: Final = 1


class WatchHub:
    """All watchers of one member.

    Attributes:
        outbox: the hub's owner times its pauses. Each batch of entries reads a field of it, to save a call.
        passes: the hub's owner times their rests.
    """

    def __init__(self, store: WatchableStore, *, progress_interval_s: float = PROGRESS_INTERVAL_S) -> None:
        self._source = WatchSource(store)
        self._states = WatcherStates(self._source, progress_interval_s, _do_nothing)
        self._watchers = self._states.sets
        self.outbox = Outbox(self._source, self._states, _do_nothing)
        self.passes = CatchUp(self._source, self._states, self.outbox)
        # One timer for each open stream, whether or not the stream has watchers.
        self._stream_timers: ProgressTimers[WatchSink] = ProgressTimers(progress_interval_s)

    # Callbacks.

    @property
    def on_unsynced(self) -> Callable[[], None]:
        """Called when `catch_up` has new work, so that the owner can schedule it."""
        return self._states.on_unsynced

    @on_unsynced.setter
    def on_unsynced(self, callback: Callable[[], None]) -> None:
        self._states.on_unsynced = callback
        self.outbox.on_backlog = callback

    @property
    def explain(self) -> Callable[[Exception], Exception]:
        """Called with the error of a read that has found damage. Returns the error for the watchers."""
        return self._source.explain

    @explain.setter
    def explain(self, callback: Callable[[Exception], Exception]) -> None:
        self._source.explain = callback

    # State.

    @property
    def revision(self) -> int:
        """The last published revision."""
        return self._source.revision

    @property
    def has_unsynced(self) -> bool:
        """Whether `catch_up` has work."""
        return self.passes.has_work or self.outbox.is_sending

    @property
    def synced_watchers(self) -> int:
        """The number of watchers that are up to date, including those with a future start revision."""
        return self._watchers.synced.size + sum(map(len, self._watchers.waiting.values()))

    @property
    def has_previous_watchers(self) -> bool:
        """Whether publishing a revision may read the values that it has replaced."""
        return self._watchers.synced.with_previous > 0

    @property
    def slow_watchers(self) -> int:
        """The number of lagging watchers, which are those in the unsynced and victim states."""
        return len(self._watchers.arrivals) + sum(map(len, self._watchers.victims.values()))

    @property
    def needs_ticks(self) -> bool:
        """Whether `tick` may have anything to do."""
        return len(self._stream_timers) > 0 or self._watchers.synced.has_groups

    @property
    def streams(self) -> int:
        """The number of open streams."""
        return len(self._stream_timers)

    @property
    def delivered_events(self) -> int:
        """The number of events that sinks have accepted."""
        return self.outbox.delivered_events + self.passes.delivered_events

    @property
    def delivered_responses(self) -> int:
        """The number of responses with events that sinks have accepted."""
        return self.outbox.delivered_responses + self.passes.delivered_responses

    # Streams and watchers.

    def open_stream(self, sink: WatchSink) -> None:
        """Count a stream as open."""
        self._stream_timers.add(sink)

    def close_stream(self, sink: WatchSink) -> None:
        """Count a stream as closed. The caller has to cancel each of the stream's watchers."""
        self._stream_timers.discard(sink)
        self.passes.forget(sink)
        self._states.end_hold_back(sink)

    def watch(
        self,
        key: bytes,
        range_end: bytes = b"",
        start_revision: int = 0,
        *,
        watch_id: int,
        sink: WatchSink,
        connection: WatchConnection | None = None,
        prev_kv: bool = False,
        filters: Iterable[int] = (),
        fragment: bool = False,
        progress_notify: bool = False,
    ) -> Watcher:
        """Add a watcher. Start revision 0 means the next revision; an empty key means the lowest key.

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
                mask |= 1 << event_filter  # a filter's value is the event type that it drops
        watcher = Watcher(
            key,
            range_end,
            start_revision,
            watch_id=watch_id,
            sink=sink,
            connection=connection or WatchConnection(),
            prev_kv=prev_kv,
            filters=mask,
            fragment=fragment,
        )
        if start_revision in (0, self._source.revision + 1):
            self._states.move(watcher, WatcherTrigger.START_NOW, self._source.revision + 1)
        elif start_revision <= self._source.revision:
            self.passes.add(watcher)
        else:
            self._states.move(watcher, WatcherTrigger.START_IN_FUTURE, start_revision)
        if progress_notify:
            self._states.progress_timers.add(watcher)
        return watcher

    def cancel(self, watcher: Watcher) -> None:
        """Remove a watcher. Cancelling a closed watcher is harmless."""
        self.flush()
        self._states.move(watcher, WatcherTrigger.CANCELLED, watcher.next_revision)

    # New events.

    def drain(self) -> None:
        """Deliver all collected events, however many steps that takes."""
        self.outbox.queue_paused()
        self.flush()
        while self.outbox.is_sending:
            self.outbox.send_step()

    def collect(self, revision: int, events: Sequence[Event]) -> None:
        """Encode the events of one revision for the next `flush`.

        The caller must pass every revision of the store, in order.
        """
        assert revision == self._source.revision + 1, f"revision {revision} published after {self.revision}"
        self._source.revision = revision
        watchers = self._watchers
        if watchers.waiting and revision in watchers.waiting:
            self._start_waiting(revision)
        if not watchers.synced.size:
            return
        positions_by_group: dict[WatcherGroup, list[int]] = {}
        for position, event in enumerate(events):
            if self.outbox.is_overrun:
                self.outbox.defer(watchers.synced.watchers(), revision)
                watchers.synced = WatcherIndex()  # much faster than sweeping its empty groups
                return
            groups = watchers.synced.find(event.key)
            if groups:
                self.outbox.count_matches(len(groups) + (len(event.kv) >> 10))
            for group in groups:
                if group.watchers and group.accepts(event.type):
                    positions_by_group.setdefault(group, []).append(position)
        if positions_by_group:
            self._encode(revision, events, positions_by_group)
        else:
            self.outbox.skip_revision()

    def _encode(
        self, revision: int, events: Sequence[Event], positions_by_group: dict[WatcherGroup, list[int]]
    ) -> None:
        self.outbox.count_revision()
        encoder = EventEncoder(self._source.store.previous)
        budget = StepBudget()
        for group, positions in positions_by_group.items():
            prev_kv = group.prev_kv
            fields: list[bytes] = []
            try:
                for position in positions:
                    if prev_kv and budget.spend():
                        break  # too slow for one step, so the group is deferred below
                    fields.append(encoder.encode(position, events[position], prev_kv))
            except READ_ERRORS as error:
                # A previous value is damaged, so the group is deferred below. A catch-up pass then ends its
                # watchers, after their earlier events.
                self._source.explain(error)
            if len(fields) == len(positions):
                self.outbox.add(group, revision, fields)
            else:
                self.outbox.defer(list(group.watchers), revision)

    def put_off(self, revision: int, spans: list[tuple[bytes, bytes]]) -> None:
        """Publish a revision without its events. Affected watchers read them from the store later.

        `spans` are inclusive key ranges that cover all changed keys. Watchers outside them stay synced.
        """
        assert revision == self._source.revision + 1, f"revision {revision} published after {self.revision}"
        self._source.revision = revision
        if revision in self._watchers.waiting:
            self._start_waiting(revision)
        self.outbox.defer(self._watchers.synced.overlapping(spans), revision)

    def _start_waiting(self, revision: int) -> None:
        watchers = list(self._watchers.waiting[revision])
        if len(watchers) > self._source.rows_max:
            self._states.defer(watchers, revision)
            return
        for watcher in watchers:
            self._states.move(watcher, WatcherTrigger.START_NOW, revision + 1)

    def flush(self) -> None:
        """Deliver all collected events. Any work beyond one step is left to `catch_up`."""
        self.outbox.start_sending()

    # Older events.

    def catch_up(self, limit_watchers: int = CATCH_UP_WATCHERS_MAX) -> bool:
        """Run one step: send from the outbox, then serve lagging watchers. Return whether work remains."""
        if self.outbox.has_queued:
            self.outbox.send_step()
        if not self.outbox.blocks_catch_up:
            self.passes.step(min(limit_watchers, self._source.rows_max))
            self.outbox.start_sending()
        return self.has_unsynced

    def hold_back(self, sink: WatchSink) -> None:
        """Delay compactions for the watchers whose responses `sink` refuses, until `resume` is called.

        A compaction that cannot wait any longer breaks the holds.
        """
        self._states.hold_back(sink)

    def resume(self, sink: WatchSink, *, had_backlog: bool = True) -> None:
        """Let a sink's blocked (victim) watchers catch up, now that the sink accepts responses again.

        Unless the sink `had_backlog` of many responses, they still get one response for each revision.
        """
        self._states.end_hold_back(sink)
        self.passes.resume(sink, had_backlog)

    def end_all(self, error: Exception) -> None:
        """End all watchers, because the events that they have received may be wrong."""
        self.flush()
        for watcher in self._watchers.all():
            if watcher.state is not WatcherState.CLOSED:  # a sink may cancel its other watchers
                self._states.move(watcher, WatcherTrigger.CANCELLED, watcher.next_revision)
                watcher.sink.unreadable(watcher, error)

    def restore(self, store: WatchableStore) -> None:
        """Switch to the store of a received snapshot. Watchers read the missed revisions from it.

        If the old store has more revisions, it was wrong, and `end_all` must be called first.
        """
        is_later = store.revision >= self._source.revision
        assert is_later or not self._watchers.all(), f"snapshot at {store.revision}, hub at {self.revision}"
        self.flush()
        self.passes.close_passes()
        self._states.break_holds()
        self.outbox.block_catch_up()
        watchers = self._watchers
        first_missed = self._source.revision + 1
        self._source.switch_to(store)
        for watcher in watchers.synced.watchers():
            self._states.move(watcher, WatcherTrigger.SNAPSHOT, first_missed)
        watchers.synced = WatcherIndex()
        for revision in [revision for revision in watchers.waiting if revision <= store.revision]:
            for watcher in list(watchers.waiting[revision]):
                self._states.move(watcher, WatcherTrigger.SNAPSHOT, revision)

    # Progress responses.

    def request_progress(self, watchers: Iterable[Watcher], done: Callable[[int | None], None]) -> None:
        """Call `done` with a revision that all `watchers` have reached, or with None if any is lagging.

        `done` runs immediately unless the outbox has responses to send first. `watchers` is iterated again
        when the request reaches the front of the outbox.
        """
        self.outbox.request_progress(watchers, done)

    def tick(self, now: float) -> int:
        """Send progress responses to watchers that had no response for a whole interval.

        Returns:
            The number of streams whose interval has ended.
        """
        self._watchers.synced.sweep(self._source.rows_max)
        for watcher in self._states.progress_timers.restart_expired(now, self._source.rows_max):
            if watcher.is_quiet:
                self.request_progress((watcher,), partial(_send_progress, watcher))
            watcher.is_quiet = True
        return len(self._stream_timers.restart_expired(now, self.streams))


def _do_nothing() -> None:
    pass


def _send_progress(watcher: Watcher, revision: int | None) -> None:
    if revision is not None:
        watcher.sink.progress(watcher, revision)
