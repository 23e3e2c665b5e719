"""Sends new events to synced watchers: in batches, in order, and a bounded number at a time.

A response costs much more than another event in it, so the events for each group of watchers first gather in
an *open batch*. When the group's pause ends (`pauses`), the batch is *closed*: its recipients are
fixed, and it joins a queue. A batch can have thousands of recipients, and serving them at once would block
the event loop. So the queue is sent in *steps*, strictly in order.

A progress response tells a client that it has all events up to a revision. It must not overtake them, so
progress requests wait in the same queue.
"""

from __future__ import annotations

from collections import deque
from math import inf
from typing import TYPE_CHECKING, Final

from etcdpy.state.mvcc.watch.events import EncodedEvents
from etcdpy.state.mvcc.watch.pauses import Pauses
from etcdpy.state.mvcc.watch.watcher import STEP_ROWS_MAX, Cause, WatcherState

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from etcdpy.state.mvcc.watch.index import WatcherGroup
    from etcdpy.state.mvcc.watch.states import WatcherStates
    from etcdpy.state.mvcc.watch.watcher import Watcher, WatchSource

# Writes can outrun the delivery, and unsent events take memory. So the outbox counts a *match* for each
# watcher group of an event and for each KiB of it, until its queue is empty. Once the matches exceed this
# many steps of work, the watchers are deferred and read from the store later.
UNSENT_STEPS_MAX: Final = 32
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


class _Batch:
    """The encoded, undelivered events of one or more revisions for one watcher group.

    Attributes:
        fan_out: the number of watchers, in all crowded groups, that receive events of the first revision.
        watchers: the recipients, fixed when the batch is closed.
        sent: the index in `watchers` of the next recipient.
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
    """A progress request, queued after its watchers' responses up to `revision`."""

    __slots__ = ("done", "revision", "watchers")

    def __init__(
        self, watchers: Iterable[Watcher], revision: int, done: Callable[[int | None], None]
    ) -> None:
        self.watchers = watchers
        self.revision = revision
        self.done = done


class Outbox:
    """The events that have been collected for synced watchers, and are not sent yet.

    Attributes:
        is_sending: true from the start of a step until the queue is empty.
        pending_revisions: the revisions collected since the outbox was last empty.
        on_backlog: called when a step leaves work in the queue.
    """

    def __init__(self, source: WatchSource, states: WatcherStates, on_backlog: Callable[[], None]) -> None:
        self._source = source
        self._states = states
        self._watchers = states.sets
        self.on_backlog = on_backlog
        # At most one batch for each group. All watchers of the group are to receive all of its events.
        self._open: dict[WatcherGroup, _Batch] = {}
        self._pauses = Pauses()  # has every group with an open batch
        self._queue: deque[_Batch | _ProgressCheck] = deque()
        self.is_sending = False
        self._step = 0
        self._step_connections = 0  # the connections that have a response from the current step
        self._unsent_matches = 0  # see `UNSENT_STEPS_MAX`
        self.pending_revisions = 0
        self.delivered_events = 0
        self.delivered_responses = 0

    @property
    def has_queued(self) -> bool:
        """Whether closed batches or progress requests wait for a step."""
        return bool(self._queue)

    @property
    def is_overrun(self) -> bool:
        """Whether writes are too far ahead of the delivery to collect more events."""
        return self._unsent_matches > UNSENT_STEPS_MAX * self._source.rows_max

    # Open batches.

    def count_matches(self, matches: int) -> None:
        """Count the work of sending an event that is about to be added."""
        self._unsent_matches += matches

    def count_revision(self) -> None:
        """Count a revision whose events are about to be added."""
        self.pending_revisions += 1

    def skip_revision(self) -> None:
        """Note that a revision has no recipient, although its matches may have been counted."""
        if not (self._open or self._queue):
            # Only a step resets this count, and none will follow. Without a cap, it would grow until it
            # defers watchers although nothing is unsent.
            self._unsent_matches = min(self._unsent_matches, self._source.rows_max)

    def add(self, group: WatcherGroup, revision: int, fields: list[bytes], fan_out: int) -> None:
        """Add the encoded events of a revision to a group's open batch."""
        size = sum(map(len, fields))
        batch = self._open.get(group)
        if batch is not None and self._is_full(batch, size):
            self._close_batch(group)
            batch = None
        if batch is None:
            self._open[group] = _Batch(revision, fields, size, fan_out)
            self._pauses.add(group)
        else:
            batch.revision = revision
            batch.fields += fields
            batch.size += size

    def _is_full(self, batch: _Batch, more_bytes: int) -> bool:
        if batch.size + more_bytes > PENDING_BYTES_MAX:
            return True
        # A batch with many events normally skips its pause. But while the queue is busy, such batches could
        # refill it faster than it drains, and `flush_due` would never serve the other groups.
        return len(batch.fields) >= PENDING_EVENTS_MAX and not self.is_sending

    def sync(self, watcher: Watcher, cause: Cause, next_revision: int) -> None:
        """Make a watcher synced, so that it receives the revisions that are collected from now on."""
        if self._open:
            # Its group's open batch has earlier events, which the watcher already has or did not ask for.
            self.close_batch_of(watcher)
        self._states.move(watcher, cause, next_revision)

    def close_all(self) -> None:
        """Close all open batches, without sending anything."""
        if self._open:
            for group, batch in self._open.items():
                self._enqueue(group, batch)
            self._open = {}

    def close_batch_of(self, watcher: Watcher) -> None:
        """Close the open batch of the group to which a watcher belongs or would be added."""
        group = self._watchers.synced.group_of(watcher)
        if group is not None and group in self._open:
            self._close_batch(group)

    def _close_batch(self, group: WatcherGroup) -> None:
        self._enqueue(group, self._open.pop(group))

    def _enqueue(self, group: WatcherGroup, batch: _Batch) -> None:
        needs_steps = len(group.watchers) > self._source.rows_max
        batch.watchers = group.list_by_connection() if needs_steps else tuple(group.watchers)
        self._queue.append(batch)

    # Sending.

    def flush_due(self, now: float) -> float:
        """Send the batches whose pauses have ended, for one step. Return when the next one is due."""
        if self.is_sending:
            return inf
        pauses = self._pauses
        while pauses.next_due_at <= now:
            group = pauses.take_first()
            batch = self._open.get(group)
            if batch is not None:
                pauses.start(group, batch.fan_out, now)
                self._close_batch(group)
        self.send_step()
        return pauses.next_due_at

    def flush(self) -> None:
        """Send all batches without their pauses, for one step."""
        self.close_all()
        self.start_sending()

    def flush_batch_of(self, watcher: Watcher) -> None:
        """Flush only the batch of a watcher that starts or ends.

        Waiters for a busy lock start and end watches all the time. Flushing all batches would end all
        batching.
        """
        self.close_batch_of(watcher)
        self.start_sending()

    def start_sending(self) -> None:
        """Run a step, unless one is running or has been left to the hub's owner."""
        if not self.is_sending:
            self.send_step()

    def send_step(self) -> None:
        """Send one step's worth of responses from the queue."""
        queue = self._queue
        rows = self._source.rows_max
        self.is_sending = True  # guards against a sink that calls `flush` reentrantly
        self._step += 1
        self._step_connections = 0
        while queue and rows > 0:
            item = queue[0]
            if isinstance(item, _Batch):
                rows -= self._deliver(item, rows)
                if item.sent < len(item.watchers):
                    break
            else:
                rows -= self._check_progress(item)
            queue.popleft()
        if queue:
            self._fill_writes()
        if queue:
            self.on_backlog()
            return
        self.is_sending = False
        if not self._open:
            self.pending_revisions = 0
        self._unsent_matches = 0

    def _fill_writes(self) -> None:
        """Send further batches, as long as they go to connections that this step has to write to anyway.

        A write to a socket costs much more than a response. If one batch fills a whole step, each write
        carries only one response, and the backlog keeps growing.
        """
        queue = self._queue
        responses_left = RESPONSES_PER_WRITE * self._step_connections - STEP_ROWS_MAX
        bytes_left = FILLING_BYTES_MAX
        while queue:
            batch = queue[0]
            if not isinstance(batch, _Batch):
                return
            unsent = len(batch.watchers) - batch.sent
            responses_left -= unsent
            bytes_left -= unsent * batch.size
            if responses_left < 0 or bytes_left < 0:
                return
            if any(watcher.connection.step != self._step for watcher in batch.watchers[batch.sent :]):
                return
            while batch.sent < len(batch.watchers):
                self._deliver(batch, self._source.rows_max)
            queue.popleft()

    def _deliver(self, batch: _Batch, rows: int) -> int:
        """Send `batch` to its next watchers, within a budget of about `rows`. Return the cost in rows."""
        events = batch.events
        if events is None:
            events = EncodedEvents(batch.fields, 0, batch.size)
            batch.events = events
        watchers = batch.watchers
        if batch.sent or len(watchers) * events.rows > rows:
            watchers = watchers[batch.sent : batch.sent + 1 + (rows - 1) // events.rows]
        batch.sent += len(watchers)
        accepted = 0
        revision = batch.revision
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
                self._states.move(watcher, Cause.REFUSED, batch.first_revision)
        self.delivered_events += len(events) * accepted
        self.delivered_responses += accepted
        return len(watchers) * events.rows

    # Progress responses.

    def request_progress(self, watchers: Iterable[Watcher], done: Callable[[int | None], None]) -> None:
        """Queue a progress request behind all events of `watchers`. See `WatchHub.request_progress`."""
        if self._open:
            for watcher in watchers:
                self.close_batch_of(watcher)
        self._queue.append(_ProgressCheck(watchers, self._source.revision, done))
        self.start_sending()

    def _check_progress(self, check: _ProgressCheck) -> int:
        """Answer a progress request, and return the cost in rows."""
        count = 0
        newest = 0
        for watcher in check.watchers:
            count += 1
            if watcher.state is not WatcherState.SYNCED or watcher.start_revision > self._source.revision:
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


def _lacks_only_later(watcher: Watcher, revision: int) -> bool:
    """Whether a watcher became unsynced only after `revision`, which the outbox must still deliver."""
    return watcher.state is WatcherState.UNSYNCED and watcher.next_revision > revision
