"""Sends new events to synced watchers: in order, and a bounded number at a time.

The events of a revision for one group of watchers form a *batch*, whose recipients are fixed when it joins
the queue. A batch can have thousands of recipients, and serving them at once would block the event loop. So
the queue is sent in *steps*, strictly in order.

Many programs read only the first event of a response, so a batch has one revision, as in etcd. But writes can
outrun the steps. For a group with a backlog, the first batch therefore *absorbs* the following ones.

That removes the backlog, but not the load that has caused it, and a client needs several times as long for a
response as we do. So the group is also *paused*: its new batches join the queue together, after `PAUSE_S`.
The pauses continue while each of them collects a backlog of more than `HEAVY_RESPONSES`.
If we keep up with such a load, its backlog waits in the clients, unseen. So the rate alone pauses a crowd.

A progress response tells a client that it has all events up to a revision. It must not overtake them, so
progress requests wait in the same queue.
"""

from collections import deque
from typing import TYPE_CHECKING, Final

from etcdpy.state.mvcc.watch.backlog import BACKLOG_REVISIONS, CROWD_WATCHERS, HEAVY_RESPONSES, is_backlog
from etcdpy.state.mvcc.watch.events import EncodedEvents
from etcdpy.state.mvcc.watch.watcher import STEP_ROWS_MAX, WatcherState, WatcherTrigger

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from etcdpy.state.mvcc.watch.index import WatcherGroup
    from etcdpy.state.mvcc.watch.states import WatcherStates
    from etcdpy.state.mvcc.watch.watcher import Watcher, WatchSource

# Writes can outrun the delivery, and unsent events take memory. So the outbox counts a *match* for each
# watcher group of an event and for each KiB of it, until its queue is empty. Once the matches exceed this
# many steps of work, the watchers are deferred and read from the store later.
UNSENT_STEPS_MAX: Final = 32
# A batch absorbs revisions up to this size, since clients limit message sizes.
PENDING_BYTES_MAX: Final = 64 * 1024
# Writing to a connection takes about as long as making this many responses.
RESPONSES_PER_WRITE: Final = 8
# The server's memory budget sees a response only after its write. So `_fill_writes`, which adds responses
# beyond a step's limit, adds at most this many bytes.
FILLING_BYTES_MAX: Final = 2 * 1024 * 1024


class _Batch:
    """The encoded, undelivered events of one or more revisions for one watcher group.

    Attributes:
        revisions: the number of revisions that have events in the batch.
        sent: the index in `watchers` of the next recipient.
        following: the group's next batch, unless a progress request lies between them.
    """

    __slots__ = (
        "events",
        "fields",
        "first_revision",
        "following",
        "group",
        "revision",
        "revisions",
        "sent",
        "size",
        "watchers",
    )

    def __init__(self, group: WatcherGroup, revision: int, fields: list[bytes], size: int) -> None:
        self.group = group
        self.watchers = group.list_by_connection()
        self.first_revision = revision
        self.revision = revision
        self.revisions = 1
        self.fields = fields
        self.size = size
        self.sent = 0
        self.events: EncodedEvents | None = None
        self.following: _Batch | None = None

    def absorb(self) -> None:
        """Take over the following batches for the same watchers. They stay in the queue, but are empty."""
        other = self.following
        while other is not None and other.watchers is self.watchers:
            if self.size + other.size > PENDING_BYTES_MAX:
                return
            self.revision = other.revision
            self.revisions += other.revisions
            self.fields += other.fields
            self.size += other.size
            other.revisions = 0
            other.watchers = ()
            absorbed = other
            other = absorbed.following
            absorbed.following = None


class _Pause:
    """The batches of a paused group.

    Attributes:
        revisions: their number, including any that a progress request has sent early.
        earlier: the revisions that were sent during the same `PAUSE_S`, before the pause.
    """

    __slots__ = ("batches", "earlier", "revisions")

    def __init__(self, earlier: int = 0) -> None:
        self.batches: list[_Batch] = []
        self.revisions = 0
        self.earlier = earlier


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
        on_pause: called when `end_pause` has to be called after `PAUSE_S`.
    """

    def __init__(self, source: WatchSource, states: WatcherStates, on_backlog: Callable[[], None]) -> None:
        self._source = source
        self._states = states
        self._watchers = states.sets
        self.on_backlog = on_backlog
        self.on_pause: Callable[[], None] | None = None
        self._paused: dict[WatcherGroup, _Pause] = {}
        # For each large group, the number of revisions that it has had during the current `PAUSE_S`.
        self._recent: dict[WatcherGroup, int] = {}
        # Each group's newest batch, among those added since the last progress request.
        self._last: dict[WatcherGroup, _Batch] = {}
        self._queue: deque[_Batch | _ProgressCheck] = deque()
        self._awaited: _Batch | _ProgressCheck | None = None  # see `blocks_catch_up`
        self.is_sending = False
        self._step = 0
        self._step_connections = 0  # the connections that have a response from the current step
        self._unsent_matches = 0  # see `UNSENT_STEPS_MAX`
        self.pending_revisions = 0
        self.delivered_events = 0
        self.delivered_responses = 0

    @property
    def has_queued(self) -> bool:
        """Whether batches or progress requests wait for a step."""
        return bool(self._queue)

    @property
    def blocks_catch_up(self) -> bool:
        """Whether the queue may have events for deferred watchers, which later ones must not overtake."""
        return self._awaited is not None

    @property
    def is_overrun(self) -> bool:
        """Whether writes are too far ahead of the delivery to collect more events."""
        return self._unsent_matches > UNSENT_STEPS_MAX * self._source.rows_max

    # New events.

    def count_matches(self, matches: int) -> None:
        """Count the work of sending an event that is about to be added."""
        self._unsent_matches += matches

    def count_revision(self) -> None:
        """Count a revision whose events are about to be added."""
        self.pending_revisions += 1

    def skip_revision(self) -> None:
        """Note that a revision has no recipient, although its matches may have been counted."""
        if not self._queue:
            # Only a step resets this count, and none will follow. Without a cap, it would grow until it
            # defers watchers although nothing is unsent.
            self._unsent_matches = min(self._unsent_matches, self._source.rows_max)

    def add(self, group: WatcherGroup, revision: int, fields: list[bytes]) -> None:
        """Queue the encoded events of a revision for a group."""
        batch = _Batch(group, revision, fields, sum(map(len, fields)))
        group.unsent_revisions += 1
        last = self._last.get(group)
        if last is not None:
            last.following = batch
        self._last[group] = batch
        pause = self._paused.get(group)
        if pause is None:
            self._queue.append(batch)
            if len(batch.watchers) >= CROWD_WATCHERS and group.unsent_revisions < BACKLOG_REVISIONS:
                self._count_recent(group)
        else:
            pause.batches.append(batch)
            pause.revisions += 1

    def _count_recent(self, group: WatcherGroup) -> None:
        """Count a revision of a large group without a backlog. Pause a crowd whose load is heavy."""
        if self._start_timer():
            revisions = self._recent.get(group, 0) + 1
            self._recent[group] = revisions
            is_heavy = revisions >= BACKLOG_REVISIONS and revisions * len(group.watchers) > HEAVY_RESPONSES
            if is_heavy and group.fewest_on_a_stream() >= CROWD_WATCHERS:
                self._paused[group] = _Pause(revisions)

    def _start_timer(self) -> bool:
        """Start the timer for `end_pause`, unless it is running. Return False if the hub has no timer."""
        if self.on_pause is not None and not self._paused and not self._recent:
            self.on_pause()
        return self.on_pause is not None

    def _find_backlog(self, group: WatcherGroup, revisions: int) -> bool:
        """Return whether a number of revisions is a backlog. If so, all unsent ones may share responses."""
        has_backlog = is_backlog(revisions, len(group.watchers), group.fewest_on_a_stream())
        if has_backlog:
            group.backlog_revision = self._source.revision
        return has_backlog

    def _pause(self, group: WatcherGroup) -> None:
        """Collect the new batches of a group that has a backlog, unless nobody would end the pause."""
        if group not in self._paused and self._start_timer():
            self._paused[group] = _Pause()

    def queue_paused(self) -> None:
        """Move the batches of the paused groups to the queue."""
        for group, pause in self._paused.items():
            if pause.batches:
                self._find_backlog(group, max(pause.earlier + pause.revisions, group.unsent_revisions))
                self._queue.extend(pause.batches)
                pause.batches = []

    def end_pause(self) -> None:
        """Queue the batches of the paused groups, and pause those again whose load is heavy."""
        self.queue_paused()
        ended = self._paused
        self._paused = {}
        self._recent = {}
        for group, pause in ended.items():
            revisions = pause.earlier + pause.revisions
            # A writer that waits for its events before it writes again adds only one revision per pause.
            # Another pause would just slow it down.
            is_heavy = pause.revisions > 1 and revisions * len(group.watchers) > HEAVY_RESPONSES
            if is_heavy and self._find_backlog(group, revisions):
                self._pause(group)

    def defer(self, watchers: list[Watcher], revision: int) -> None:
        """Let watchers read from the store from `revision` on, after their events in the queue."""
        if watchers:
            self.block_catch_up()
            self._states.defer(watchers, revision)

    def block_catch_up(self) -> None:
        """Make `blocks_catch_up` true until all that is queued now has been sent."""
        self.queue_paused()
        if self._queue:
            self._awaited = self._queue[-1]

    # Sending.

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
            self._remove_first()
        if queue:
            self._fill_writes()
        if queue:
            self.on_backlog()
            return
        self.is_sending = False
        assert self._paused or not self._last, "a group's last batch is not in the queue"
        self.pending_revisions = 0
        self._unsent_matches = 0

    def _remove_first(self) -> None:
        item = self._queue.popleft()
        if item is self._awaited:
            self._awaited = None
        if isinstance(item, _Batch):
            item.group.unsent_revisions -= item.revisions
            if self._last.get(item.group) is item:
                del self._last[item.group]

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
            if responses_left < 0:
                return
            if any(watcher.connection.step != self._step for watcher in batch.watchers[batch.sent :]):
                return
            bytes_left -= unsent * self._seal(batch).size
            if bytes_left < 0:
                return
            while batch.sent < len(batch.watchers):
                self._deliver(batch, self._source.rows_max)
            self._remove_first()

    def _seal(self, batch: _Batch) -> EncodedEvents:
        """Return the events of a batch. From the first call on, it takes no more revisions."""
        events = batch.events
        if events is None:
            group = batch.group
            if batch.following is not None:
                if batch.revision <= group.backlog_revision:
                    batch.absorb()
                elif self._find_backlog(group, group.unsent_revisions):
                    batch.absorb()
                    self._pause(group)
            events = EncodedEvents(batch.fields, 0, batch.size)
            batch.events = events
        return events

    def _deliver(self, batch: _Batch, rows: int) -> int:
        """Send `batch` to its next watchers, within a budget of about `rows`. Return the cost in rows."""
        if not batch.revisions:
            return 0  # it was absorbed
        events = self._seal(batch)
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
            if watcher.sent_revision >= revision:
                continue  # it has refused an earlier batch, and then read this one from the store
            assert watcher.sent_revision < batch.first_revision, f"{watcher} has a part of {revision}'s batch"
            if watcher.sink.deliver(watcher, revision, events):
                watcher.sent_revision = revision
                watcher.is_quiet = False
                accepted += 1
                if watcher.connection.step != self._step:
                    watcher.connection.step = self._step
                    self._step_connections += 1
            elif watcher.state is not WatcherState.CLOSED:
                # The watcher must read this batch from the store. If it was deferred at a later revision, it
                # has a *hold*, which delays compactions. That hold does not cover this batch, so release it.
                self._watchers.release_hold(watcher)
                self._states.move(watcher, WatcherTrigger.REFUSED, batch.first_revision)
        self.delivered_events += len(events) * accepted
        self.delivered_responses += accepted
        return len(watchers) * events.rows

    # Progress responses.

    def request_progress(self, watchers: Iterable[Watcher], done: Callable[[int | None], None]) -> None:
        """Queue a progress request behind all events of `watchers`. See `WatchHub.request_progress`."""
        self.queue_paused()
        self._last.clear()  # later revisions must not overtake the response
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
            assert watcher.sent_revision <= max(newest, check.revision), f"events of {watcher} came too early"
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
