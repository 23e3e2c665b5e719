"""The watch hub, which delivers events to watchers and tracks the revision that each has reached.

`watcher.TRANSITIONS` defines a watcher's states and transitions, and `WatchHub._move` performs them.
A *synced* watcher gets new events as they are applied. An *unsynced* one lags, and `catch_up` reads its
events from the store. A *victim* is a watcher whose sink (its stream) has refused a response. Queuing its
events could take unlimited memory, so it stores only the revision at which it stopped. If the cause was the
server's memory budget rather than a slow client, compactions wait for the victim (`hold_back`).

One revision can have a million events or thousands of watchers, so every call does a bounded amount of work.
Responses that do not fit in one step wait in an *outbox*. A revision with too many events is *deferred*
(`put_off`): its watchers become unsynced, and compactions wait for them. `catch_up` empties the outbox before
it reads the store, so each watcher's responses stay in order.

The hub runs on the event loop and uses no clock or socket: responses go to a `WatchSink`, the time is an
argument, and the owner calls `catch_up` while `has_unsynced` is true. `watch` never calls the new
watcher's sink, so the sink can confirm the watch before its first event.
"""

from __future__ import annotations

from collections import deque
from functools import partial
from itertools import islice
from math import inf
from typing import TYPE_CHECKING, Final

from etcdpy.state.mvcc.interval_tree import OPEN_END
from etcdpy.state.mvcc.watch_events import EncodedEvents, EventEncoder
from etcdpy.state.mvcc.watch_history import HistoryPass
from etcdpy.state.mvcc.watch_pauses import Pauses
from etcdpy.state.mvcc.watch_turns import Turns
from etcdpy.state.mvcc.watcher import (
    FEW_WATCHERS_MAX,
    TRANSITIONS,
    Cause,
    EmptyWatchRange,
    WatchConnection,
    Watcher,
    WatcherState,
)
from etcdpy.state.mvcc.watcher_index import WatcherGroup, WatcherIndex
from etcdpy.state.mvcc.watcher_sets import ProgressTimers, WatcherSets
from etcdpy.storage.backend import READ_ERRORS
from etcdpy.storage.backend.budget import StepBudget

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from etcdpy.state.mvcc.records import Event
    from etcdpy.state.mvcc.watcher import WatchableStore, WatchSink

__all__ = ["WatchHub", "Watcher", "WatchConnection", "EmptyWatchRange", "NO_PUT", "NO_DELETE"]

# Maximum rows or responses per step, unless the store's `rows_max` is lower.
STEP_ROWS_MAX: Final = 1024
# Maximum number of watchers served by one catch-up pass over several revisions.
CATCH_UP_WATCHERS_MAX: Final = 512
# Maximum number of concurrent catch-up passes over large revisions. Each pass keeps its events in memory.
LARGE_PASSES_MAX: Final = 4
# Writes can outrun the delivery, and unsent events take memory. Once the unsent (event, watcher group)
# matches exceed this many steps of work, the watchers are deferred and read from the store later.
UNSENT_STEPS_MAX: Final = 32
PROGRESS_INTERVAL_S: Final = 600.0
# Merge the events of several revisions into one response up to this size, since clients limit message sizes.
PENDING_BYTES_MAX: Final = 64 * 1024
# A batch with this many events is sent without waiting for its pause. A larger one saves a client little
# more time, and lets fast writers get further ahead of the watchers.
PENDING_EVENTS_MAX: Final = 48
# Writing to a connection takes about as long as making this many responses.
RESPONSES_PER_WRITE: Final = 8
# The server's memory budget sees a response only after its write. So `_fill_writes`, which adds responses
# beyond a step's limit, adds at most this many bytes.
FILLING_BYTES_MAX: Final = 2 * 1024 * 1024

NO_PUT: Final = 0
NO_DELETE: Final = 1


class _PendingEvents:
    """The encoded, undelivered events of one or more revisions for one watcher group.

    Attributes:
        fan_out: the number of watchers, in all crowded groups, that receive events of the first revision.
        watchers: the recipients, fixed when the events enter the outbox.
        sent: the number of recipients served so far.
    """

    __slots__ = ("events", "fan_out", "fields", "first_revision", "revision", "sent", "size", "watchers")

    def __init__(self, revision: int, fields: list[bytes], size: int, fan_out: int) -> None:
        self.fan_out = fan_out
        self.first_revision = revision
        self.revision = revision
        self.fields = fields
        self.size = size
        self.watchers: tuple[Watcher, ...] = ()
        self.sent = 0
        self.events: EncodedEvents | None = None


class _ProgressCheck:
    """A progress request, queued in the outbox after its watchers' responses up to `revision`."""

    __slots__ = ("done", "revision", "watchers")

    def __init__(
        self, watchers: Iterable[Watcher], revision: int, done: Callable[[int | None], None]
    ) -> None:
        self.watchers = watchers
        self.revision = revision
        self.done = done


class WatchHub:
    """All watchers of one member.

    Attributes:
        pending_revisions: the number of revisions with events for `flush` to deliver.
        on_unsynced: called when `catch_up` has new work, so that the owner can schedule it.
        explain: called with the error of a read that has found damage. Returns the error for the watchers.
    """

    def __init__(self, store: WatchableStore, *, progress_interval_s: float = PROGRESS_INTERVAL_S) -> None:
        self._store = store
        self._rows_max = min(store.rows_max, STEP_ROWS_MAX)
        self._revision = store.revision  # `collect` and `put_off` accept only the next one
        self._watchers = WatcherSets()
        # Each group's open batch. *Closing* it moves it to the outbox, and fixes its recipients.
        self._pending: dict[WatcherGroup, _PendingEvents] = {}
        self._pauses = Pauses()
        self._thinned: dict[WatchConnection, None] = {}  # crowded connections that may have few watchers now
        self.pending_revisions = 0
        self._outbox: deque[_PendingEvents | _ProgressCheck] = deque()  # sent strictly in order
        self._is_sending = False  # true from the start of a flush until the outbox is empty
        self._step = 0
        self._step_connections = 0  # the connections that have a response from the current step
        self._unsent_matches = 0
        self._passes: deque[HistoryPass] = deque()
        self._turns = Turns(self._watchers)
        self._held_back: set[WatchSink] = set()
        self._watcher_timers: ProgressTimers[Watcher] = ProgressTimers(progress_interval_s)
        # One timer for each open stream, whether or not the stream has watchers.
        self._stream_timers: ProgressTimers[WatchSink] = ProgressTimers(progress_interval_s)
        self.delivered_events = 0
        self.delivered_responses = 0
        self.on_unsynced: Callable[[], None] = _do_nothing
        self.explain: Callable[[Exception], Exception] = _unchanged

    # State.

    @property
    def revision(self) -> int:
        """The last published revision."""
        return self._revision

    @property
    def has_unsynced(self) -> bool:
        """Whether `catch_up` has work."""
        return bool(self._watchers.unsynced or self._passes) or self._is_sending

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
        return len(self._stream_timers) > 0 or self._watchers.synced.has_groups or bool(self._thinned)

    @property
    def streams(self) -> int:
        """The number of open streams."""
        return len(self._stream_timers)

    # Streams and watchers.

    def open_stream(self, sink: WatchSink) -> None:
        """Count a stream as open."""
        self._stream_timers.add(sink)

    def close_stream(self, sink: WatchSink) -> None:
        """Count a stream as closed. The caller has to cancel each of the stream's watchers."""
        self._stream_timers.discard(sink)
        self._turns.forget(sink)
        self._held_back.discard(sink)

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
        watcher.connection.watchers[watcher] = None
        if len(watcher.connection.watchers) > FEW_WATCHERS_MAX and not watcher.connection.is_crowded:
            self._regroup(watcher.connection, is_crowded=True)
        if start_revision in (0, self._revision + 1):
            self._flush_group_of(watcher)
            self._move(watcher, Cause.START_NOW, self._revision + 1)
        elif start_revision <= self._revision:
            self._move(watcher, Cause.START_IN_PAST, start_revision)
        else:
            self._move(watcher, Cause.START_IN_FUTURE, start_revision)
        if progress_notify:
            self._watcher_timers.add(watcher)
        return watcher

    def cancel(self, watcher: Watcher) -> None:
        """Remove a watcher. Cancelling a closed watcher is harmless."""
        self._flush_group_of(watcher)
        self._move(watcher, Cause.CANCELLED, watcher.next_revision)

    def _move(self, watcher: Watcher, cause: Cause, next_revision: int) -> None:
        """Move a watcher to the state that `TRANSITIONS` specifies for `cause`, and set its next revision."""
        state = TRANSITIONS[watcher.state].get(cause)
        assert state is not None, f"{watcher} has no transition for {cause.name}"
        watchers = self._watchers
        if state is WatcherState.SYNCED and self._pending:
            self._close_group_of(watcher)  # the watcher must not receive events of earlier revisions
        had_unsynced = bool(watchers.arrivals)
        watchers.move(watcher, state, next_revision)
        if state is WatcherState.UNSYNCED and not had_unsynced:
            self.on_unsynced()
        elif state is WatcherState.VICTIM and watcher.sink in self._held_back:
            self._hold_history(watcher)
        elif state is WatcherState.CLOSED:
            self._watcher_timers.discard(watcher)
            connection = watcher.connection
            connection.watchers.pop(watcher, None)
            # A connection with many watches is *crowded*, and its watchers have their own groups. Regrouping
            # ends the pauses of other clients too, so a short watch at the threshold must not cause it each
            # time. It is therefore left to the next tick.
            if connection.is_crowded and len(connection.watchers) <= FEW_WATCHERS_MAX:
                self._thinned[connection] = None

    def _regroup(self, connection: WatchConnection, *, is_crowded: bool) -> None:
        """Move the watchers of a connection that becomes crowded, or ceases to be."""
        connection.is_crowded = is_crowded
        synced = self._watchers.synced
        for watcher in connection.watchers:
            if watcher.state is not WatcherState.SYNCED:
                watcher.update_group_key()
                continue
            # The old and the new group have collected different revisions. Close both batches, or the watcher
            # would miss some events or get them twice.
            self._close_group_of(watcher)
            synced.remove(watcher)
            watcher.update_group_key()
            self._close_group_of(watcher)
            synced.add(watcher)
        self._start_sending()

    def _hold_history(self, victim: Watcher) -> None:
        """Make compactions wait for a blocked watcher, unless the history it needs is already compacted."""
        revision = victim.next_revision - 1
        if victim.hold is None and revision >= self._store.compact_revision:
            hold = next(reversed(self._watchers.holds), None)  # watchers blocked at one event share a hold
            if hold is None or hold.is_broken or hold.revision != revision:
                hold = self._store.hold(revision)
            self._watchers.share_hold(victim, hold)

    # New events.

    def publish(self, revision: int, events: Sequence[Event]) -> None:
        """Deliver the events of one revision immediately."""
        self.collect(revision, events)
        self.drain()

    def drain(self) -> None:
        """Deliver all collected events, however many steps that takes."""
        self.flush()
        while self._is_sending:
            self._send_some()

    def collect(self, revision: int, events: Sequence[Event]) -> None:
        """Encode the events of one revision for the next `flush`.

        Revisions are delivered in batches, because one response with five events costs the client half as
        much as five responses. The caller must pass every revision of the store, in order.
        """
        assert revision == self._revision + 1, f"revision {revision} published after {self._revision}"
        self._revision = revision
        watchers = self._watchers
        if watchers.waiting and revision in watchers.waiting:
            self._start_waiting(revision)
        if not watchers.synced.size:
            return
        positions_by_group: dict[WatcherGroup, list[int]] = {}
        matches_max = UNSENT_STEPS_MAX * self._rows_max
        for position, event in enumerate(events):
            if self._unsent_matches > matches_max:
                self._close_pending()
                self._defer(watchers.synced.watchers(), revision)
                watchers.synced = WatcherIndex()  # much faster than sweeping its empty groups
                return
            groups = watchers.synced.find(event.key)
            if groups:
                self._unsent_matches += len(groups) + (len(event.kv) >> 10)
            for group in groups:
                if group.watchers and group.accepts(event.type):
                    positions_by_group.setdefault(group, []).append(position)
        if not positions_by_group:
            if not (self._pending or self._outbox):
                # Only a flush resets this count, and none will follow. Without a cap, it would grow until it
                # defers watchers although nothing is unsent.
                self._unsent_matches = min(self._unsent_matches, self._rows_max)
            return
        self._encode(revision, events, positions_by_group)

    def _encode(
        self, revision: int, events: Sequence[Event], positions_by_group: dict[WatcherGroup, list[int]]
    ) -> None:
        self.pending_revisions += 1
        encoder = EventEncoder(self._store.previous)
        budget = StepBudget()
        fan_out = 0
        for group in positions_by_group:
            if group.is_crowded:
                fan_out += len(group.watchers)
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
                self.explain(error)
            if len(fields) == len(positions):
                self._add_pending(group, revision, fields, fan_out)
            else:
                self._close_pending()
                self._defer(list(group.watchers), revision)

    def put_off(self, revision: int, spans: list[tuple[bytes, bytes]]) -> None:
        """Publish a revision without its events. Affected watchers read them from the store later.

        `spans` are inclusive key ranges that cover all changed keys. Watchers outside them stay synced.
        """
        assert revision == self._revision + 1, f"revision {revision} published after {self._revision}"
        self._revision = revision
        if revision in self._watchers.waiting:
            self._start_waiting(revision)
        self._close_pending()
        self._defer(self._watchers.synced.overlapping(spans), revision)

    def _start_waiting(self, revision: int) -> None:
        watchers = list(self._watchers.waiting[revision])
        if len(watchers) > self._rows_max:
            self._defer(watchers, revision)
            return
        for watcher in watchers:
            self._move(watcher, Cause.START_NOW, revision + 1)

    def _defer(self, watchers: list[Watcher], revision: int) -> None:
        """Mark watchers as unsynced from `revision` on, and delay compactions until they catch up."""
        if watchers:
            hold = self._store.hold(revision - 1)
            for watcher in watchers:
                self._watchers.share_hold(watcher, hold)
                self._move(watcher, Cause.DEFERRED, revision)

    def _add_pending(self, group: WatcherGroup, revision: int, fields: list[bytes], fan_out: int) -> None:
        size = sum(map(len, fields))
        pending = self._pending.get(group)
        if pending is not None and self._is_full(pending, size):
            self._close_group(group)
            pending = None
        if pending is None:
            self._pending[group] = _PendingEvents(revision, fields, size, fan_out)
            self._pauses.add(group)
        else:
            pending.revision = revision
            pending.fields += fields
            pending.size += size

    def _is_full(self, pending: _PendingEvents, more_bytes: int) -> bool:
        if pending.size + more_bytes > PENDING_BYTES_MAX:
            return True
        # A batch with many events normally skips its pause. But while the outbox is busy, such batches could
        # refill it faster than it drains, and `flush_due` would never serve the other groups.
        return len(pending.fields) >= PENDING_EVENTS_MAX and not self._is_sending

    def flush_due(self, now: float) -> float:
        """Deliver the collected events of the groups whose pauses have ended. Return when the next is due.

        Any work beyond one step is left to `catch_up`. Call this again after each of its steps.
        """
        if self._is_sending:
            return inf
        pauses = self._pauses
        while pauses.next_due_at <= now:
            group = pauses.take_first()
            pending = self._pending.get(group)
            if pending is not None:
                pauses.start(group, pending.fan_out, now)
                self._close_group(group)
        self._send_some()
        return pauses.next_due_at

    def flush(self) -> None:
        """Deliver all collected events, without a pause. Any work beyond one step is left to `catch_up`."""
        self._close_pending()
        self._start_sending()

    def _flush_group_of(self, watcher: Watcher) -> None:
        """Flush only the group of a watcher that starts or ends.

        Waiters for a busy lock start and end watches all the time. Flushing all groups would end all
        batching.
        """
        self._close_group_of(watcher)
        self._start_sending()

    def _start_sending(self) -> None:
        if not self._is_sending:
            self._send_some()

    def _close_pending(self) -> None:
        """Move all collected events to the outbox."""
        if self._pending:
            for group, pending in self._pending.items():
                self._add_to_outbox(group, pending)
            self._pending = {}

    def _close_group_of(self, watcher: Watcher) -> None:
        group = self._watchers.synced.group_of(watcher)
        if group is not None and group in self._pending:
            self._close_group(group)

    def _close_group(self, group: WatcherGroup) -> None:
        self._add_to_outbox(group, self._pending.pop(group))

    def _add_to_outbox(self, group: WatcherGroup, pending: _PendingEvents) -> None:
        needs_steps = len(group.watchers) > self._rows_max
        pending.watchers = group.list_by_connection() if needs_steps else tuple(group.watchers)
        self._outbox.append(pending)

    def _send_some(self) -> None:
        """Send one step's worth of responses from the outbox."""
        outbox = self._outbox
        rows = self._rows_max
        self._is_sending = True  # guards against a sink that calls `flush` reentrantly
        self._step += 1
        self._step_connections = 0
        while outbox and rows > 0:
            item = outbox[0]
            if isinstance(item, _PendingEvents):
                rows -= self._deliver(item, rows)
                if item.sent < len(item.watchers):
                    break
            else:
                rows -= self._check_progress(item)
            outbox.popleft()
        if outbox:
            self._fill_writes()
        if outbox:
            self.on_unsynced()
            return
        self._is_sending = False
        if not self._pending:
            self.pending_revisions = 0
        self._unsent_matches = 0

    def _fill_writes(self) -> None:
        """Send further batches, as long as they go to connections that this step has to write to anyway.

        A write to a socket costs much more than a response. If one batch fills a whole step, each write
        carries only one response, and the backlog keeps growing.
        """
        outbox = self._outbox
        responses_left = RESPONSES_PER_WRITE * self._step_connections - STEP_ROWS_MAX
        bytes_left = FILLING_BYTES_MAX
        while outbox:
            pending = outbox[0]
            if not isinstance(pending, _PendingEvents):
                return
            unsent = len(pending.watchers) - pending.sent
            responses_left -= unsent
            bytes_left -= unsent * pending.size
            if responses_left < 0 or bytes_left < 0:
                return
            if any(watcher.connection.step != self._step for watcher in pending.watchers[pending.sent :]):
                return
            while pending.sent < len(pending.watchers):
                self._deliver(pending, self._rows_max)
            outbox.popleft()

    def _deliver(self, pending: _PendingEvents, rows: int) -> int:
        """Send `pending` to its next watchers, within a budget of about `rows`. Return the cost in rows."""
        events = pending.events
        if events is None:
            events = EncodedEvents(pending.fields, 0, pending.size)
            pending.events = events
        watchers = pending.watchers
        if pending.sent or len(watchers) * events.rows > rows:
            watchers = watchers[pending.sent : pending.sent + 1 + (rows - 1) // events.rows]
        pending.sent += len(watchers)
        accepted = 0
        revision = pending.revision
        synced = WatcherState.SYNCED
        for watcher in watchers:
            if watcher.state is not synced and not _lacks_only_later(watcher, revision):
                continue
            if watcher.sink.deliver(watcher, revision, events):
                watcher.is_quiet = False
                accepted += 1
                if watcher.connection.step != self._step:
                    watcher.connection.step = self._step
                    self._step_connections += 1
            elif watcher.state is not WatcherState.CLOSED:
                # The watcher goes back to this batch, which a hold from a later deferral does not cover.
                self._watchers.release_hold(watcher)
                self._move(watcher, Cause.REFUSED, pending.first_revision)
        self.delivered_events += len(events) * accepted
        self.delivered_responses += accepted
        return len(watchers) * events.rows

    # Older events.

    def catch_up(self, limit_watchers: int = CATCH_UP_WATCHERS_MAX) -> bool:
        """Run one step: send from the outbox, then serve lagging watchers. Return whether work remains."""
        if self._outbox:
            self._send_some()
        if not self._outbox:
            self._step_pass(min(limit_watchers, self._rows_max))
            self._start_sending()
        return self.has_unsynced

    def _step_pass(self, watchers_max: int) -> None:
        """Run one step of a catch-up pass, which sends past events to unsynced watchers.

        Running passes alternate with new ones, so that a large revision does not block other watchers.
        """
        served = {revision for history in self._passes for revision in history.revisions}
        revisions = [revision for revision in self._watchers.unsynced if revision not in served]
        self._turns.advance()
        if self._passes and not (revisions and self._turns.favors_new_pass):
            history: HistoryPass | None = self._passes.popleft()
        else:
            history = self._start_pass(revisions, watchers_max) if revisions else None
        if history is None:
            return
        if any(revision in self._watchers.unsynced for revision in history.revisions) and history.step():
            self._passes.append(history)
        else:
            history.close()

    def _start_pass(self, revisions: list[int], watchers_max: int) -> HistoryPass | None:
        """Start a catch-up pass at one of `revisions`, the revisions that unsynced watchers need next."""
        oldest = self._store.compact_revision
        if min(revisions) < oldest:
            revisions = self._cancel_compacted(revisions, watchers_max)
            if not revisions:
                return None
        first = self._turns.choose_revision(revisions, watchers_max)
        for hold in self._watchers.holds:
            if not hold.is_broken:
                oldest = min(oldest, hold.revision)
        try:
            history = HistoryPass(self._store, first, self._revision, oldest, self._rows_max, self.explain)
        except READ_ERRORS as error:
            # Watchers at later revisions may not need the damaged record, so they get passes of their own.
            explained = self.explain(error)
            for watcher in list(islice(self._readers_at(first), watchers_max)):
                self._end_unreadable(watcher, explained)
            return None
        watchers: list[Watcher] = []
        if not history.is_large:
            for revision in sorted(
                [revision for revision in revisions if first <= revision <= history.last + 1]
            ):
                watchers += islice(self._readers_at(revision), watchers_max - len(watchers))
                if len(watchers) == watchers_max:
                    break
        elif sum(other.is_large for other in self._passes) < LARGE_PASSES_MAX:
            watchers += self._readers_at(first)
        history.start(watchers, self._deliver_history, self._end_unreadable)
        return history

    def _cancel_compacted(self, revisions: list[int], watchers_max: int) -> list[int]:
        """Cancel up to `watchers_max` watchers whose history is compacted. Return the usable revisions."""
        compact_revision = self._store.compact_revision
        readable: list[int] = []
        lost: list[Watcher] = []
        for revision in revisions:
            watchers = self._watchers.unsynced[revision]
            if revision < compact_revision:
                lost += [watcher for watcher in watchers if not self._has_history(watcher)]
            if any(map(self._has_history, watchers)):
                readable.append(revision)
        for watcher in lost[:watchers_max]:
            self.flush()
            if watcher.state is WatcherState.UNSYNCED:  # unless a sink has just cancelled it
                self._move(watcher, Cause.COMPACTED, watcher.next_revision)
                watcher.sink.compacted(watcher, compact_revision)
        return [revision for revision in readable if revision in self._watchers.unsynced]

    def _readers_at(self, revision: int) -> Iterable[Watcher]:
        return filter(self._has_history, self._watchers.unsynced.get(revision, ()))

    def _has_history(self, watcher: Watcher) -> bool:
        """Whether the store still has all revisions that the watcher needs."""
        hold = watcher.hold
        return watcher.next_revision >= self._store.compact_revision or not (hold is None or hold.is_broken)

    def _deliver_history(self, watcher: Watcher, events: EncodedEvents | None, last: int) -> bool:
        """Deliver an unsynced watcher's events up to the revision `last`. Return whether more may follow."""
        accepted = events is None or watcher.sink.deliver(watcher, self._revision, events)
        if accepted and events is not None:
            watcher.is_quiet = False
            watcher.served_turn = self._turns.current
            self.delivered_events += len(events)
            self.delivered_responses += 1
        if watcher.state is not WatcherState.UNSYNCED:
            return False  # cancelled by the sink
        if not accepted:
            self._move(watcher, Cause.REFUSED, watcher.next_revision)
        else:
            self._move(watcher, Cause.CAUGHT_UP if last == self._revision else Cause.READ_SOME, last + 1)
        return accepted

    def _end_unreadable(self, watcher: Watcher, error: Exception) -> None:
        if watcher.state is WatcherState.UNSYNCED:  # unless a sink has just cancelled it
            self._move(watcher, Cause.UNREADABLE, watcher.next_revision)
            watcher.sink.unreadable(watcher, error)

    def hold_back(self, sink: WatchSink) -> None:
        """Delay compactions for the watchers whose responses `sink` refuses, until `resume` is called.

        A compaction that cannot wait any longer breaks the holds.
        """
        self._held_back.add(sink)

    def resume(self, sink: WatchSink) -> None:
        """Let a sink's blocked (victim) watchers catch up, now that the sink accepts responses again."""
        self._held_back.discard(sink)
        victims = list(self._watchers.victims.get(sink, ()))
        self._turns.resume(sink, victims)
        for watcher in victims:
            self._move(watcher, Cause.RESUMED, watcher.next_revision)

    def end_all(self, error: Exception) -> None:
        """End all watchers, because the events that they have received may be wrong."""
        self.flush()
        for watcher in self._watchers.all():
            if watcher.state is not WatcherState.CLOSED:  # a sink may cancel its other watchers
                self._move(watcher, Cause.CANCELLED, watcher.next_revision)
                watcher.sink.unreadable(watcher, error)

    def restore(self, store: WatchableStore) -> None:
        """Switch to the store of a received snapshot. Watchers read the missed revisions from it.

        If the old store has more revisions, it was wrong, and `end_all` must be called first.
        """
        is_later = store.revision >= self._revision
        assert is_later or not self._watchers.all(), f"snapshot at {store.revision}, hub at {self._revision}"
        self.flush()
        while self._passes:
            self._passes.pop().close()
        for hold in self._watchers.holds:  # these holds belong to the old store
            hold.is_broken = True
            hold.release()
        self._close_pending()
        watchers = self._watchers
        first_missed = self._revision + 1
        self._store = store
        self._rows_max = min(store.rows_max, STEP_ROWS_MAX)
        self._revision = store.revision
        for watcher in watchers.synced.watchers():
            self._move(watcher, Cause.SNAPSHOT, first_missed)
        watchers.synced = WatcherIndex()
        for revision in [revision for revision in watchers.waiting if revision <= store.revision]:
            for watcher in list(watchers.waiting[revision]):
                self._move(watcher, Cause.SNAPSHOT, revision)

    # Progress responses.

    def request_progress(self, watchers: Iterable[Watcher], done: Callable[[int | None], None]) -> None:
        """Call `done` with a revision that all `watchers` have reached, or with None if any is lagging.

        `done` runs immediately unless the outbox has responses to send first. `watchers` is iterated again
        when the request reaches the front of the outbox.
        """
        if self._pending:
            for watcher in watchers:
                self._close_group_of(watcher)
        self._outbox.append(_ProgressCheck(watchers, self._revision, done))
        self._start_sending()

    def _check_progress(self, check: _ProgressCheck) -> int:
        """Answer a progress request, and return the cost in rows."""
        count = 0
        newest = 0
        for watcher in check.watchers:
            count += 1
            if watcher.state is not WatcherState.SYNCED or watcher.start_revision > self._revision:
                check.done(None)
                return 1 + count // 16
            newest = max(newest, watcher.next_revision - 1)
        # A watcher may have become synced at a later revision while the check waited. Reporting the older
        # revision could move its client backwards, so ask again.
        if newest > check.revision:
            self.request_progress(check.watchers, check.done)
        else:
            check.done(check.revision if count else None)
        return 1 + count // 16

    def tick(self, now: float) -> int:
        """Send progress responses to watchers that had no response for a whole interval.

        Returns:
            The number of streams whose interval has ended.
        """
        for connection in list(islice(self._thinned, 1 + self._rows_max // FEW_WATCHERS_MAX)):
            del self._thinned[connection]
            if len(connection.watchers) <= FEW_WATCHERS_MAX:
                self._regroup(connection, is_crowded=False)
        self._watchers.synced.sweep(self._rows_max)
        for watcher in self._watcher_timers.restart_expired(now, self._rows_max):
            if watcher.is_quiet:
                self.request_progress((watcher,), partial(_send_progress, watcher))
            watcher.is_quiet = True
        return len(self._stream_timers.restart_expired(now, self.streams))


def _do_nothing() -> None:
    pass


def _unchanged(error: Exception) -> Exception:
    return error


def _send_progress(watcher: Watcher, revision: int | None) -> None:
    if revision is not None:
        watcher.sink.progress(watcher, revision)


def _lacks_only_later(watcher: Watcher, revision: int) -> bool:
    """Whether a watcher became unsynced only after `revision`, which the outbox must still deliver."""
    return watcher.state is WatcherState.UNSYNCED and watcher.next_revision > revision
