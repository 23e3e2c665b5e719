"""Brings unsynced watchers up to date, with passes over the store's history (`history`).

A pass sends past events straight to the sinks. The outbox may still have earlier events for a watcher that
has been deferred since they were collected, so no step may run while `Outbox.blocks_catch_up` is true.
"""

from collections import deque
from itertools import islice
from typing import TYPE_CHECKING, Final

from etcdpy.state.mvcc.watch.history import HistoryPass
from etcdpy.state.mvcc.watch.turns import Turns
from etcdpy.state.mvcc.watch.watcher import STEP_ROWS_MAX, Cause, WatcherState
from etcdpy.storage.backend import READ_ERRORS

if TYPE_CHECKING:
    from collections.abc import Iterable

    from etcdpy.state.mvcc.watch.events import EncodedEvents
    from etcdpy.state.mvcc.watch.outbox import Outbox
    from etcdpy.state.mvcc.watch.states import WatcherStates
    from etcdpy.state.mvcc.watch.watcher import Watcher, WatchSink, WatchSource

# A pass over a large revision keeps all its events in memory, so only this many run at a time.
LARGE_PASSES_MAX: Final = 4
# A pass for a single key costs about as much as reading this many revisions.
KEY_PASS_REVISIONS: Final = 64


class CatchUp:
    """The passes that serve unsynced watchers."""

    def __init__(self, source: WatchSource, states: WatcherStates, outbox: Outbox) -> None:
        self._source = source
        self._states = states
        self._watchers = states.sets
        self._outbox = outbox
        # The passes that need another step, in turn. A new pass leaves out the revisions that they serve.
        self._passes: deque[HistoryPass] = deque()
        self._turns = Turns(self._watchers)
        self.delivered_events = 0
        self.delivered_responses = 0

    @property
    def has_work(self) -> bool:
        """Whether a watcher is unsynced, or a pass is still open."""
        return bool(self._watchers.unsynced or self._passes)

    def resume(self, sink: WatchSink, had_backlog: bool) -> None:
        """Make the victims of a sink unsynced."""
        victims = list(self._watchers.victims.get(sink, ()))
        self._turns.resume(sink, victims)
        for watcher in victims:
            watcher.may_merge = watcher.may_merge or had_backlog
            self._states.move(watcher, Cause.RESUMED, watcher.next_revision)

    def forget(self, sink: WatchSink) -> None:
        """Drop what is reserved for a closed stream."""
        self._turns.forget(sink)

    def close_passes(self) -> None:
        """End all passes. Their watchers stay unsynced, and get new ones."""
        while self._passes:
            self._passes.pop().close()

    def step(self, watchers_max: int) -> None:
        """Run one step of a catch-up pass, which sends past events to unsynced watchers.

        Running passes alternate with new ones, so that a large revision does not block other watchers.
        """
        assert not self._outbox.blocks_catch_up, "past events would overtake queued ones"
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
        oldest = self._source.store.compact_revision
        if min(revisions) < oldest:
            revisions = self._cancel_compacted(revisions, watchers_max)
            if not revisions:
                return None
        first = self._turns.choose_revision(revisions, watchers_max)
        # A compaction is announced at once, but removes no record that a hold still protects.
        for hold in self._watchers.holds:
            if not hold.is_broken:
                oldest = min(oldest, hold.revision)
        key = self._choose_key(first)
        try:
            history = HistoryPass(
                self._source.store,
                first,
                self._source.revision,
                oldest,
                self._source.rows_max,
                self._source.explain,
                key,
            )
        except READ_ERRORS as error:
            # Watchers at later revisions may not need the damaged record, so they get passes of their own.
            explained = self._source.explain(error)
            for watcher in list(islice(self._readers_at(first, key), watchers_max)):
                self._end_unreadable(watcher, explained)
            return None
        watchers = self._choose_readers(history, first, [first] if key else revisions, key, watchers_max)
        history.start(watchers, self._deliver_history, self._end_unreadable)
        return history

    def _choose_key(self, first: int) -> bytes:
        """Return the only key that a pass from the revision `first` should read, or b"" for all keys.

        A pass over all keys serves many watchers at once, but its cost follows the store's history. So far
        behind, each watcher of a single key is served sooner by a pass of its own.
        """
        behind = self._source.revision - first
        if behind < max(STEP_ROWS_MAX, KEY_PASS_REVISIONS * len(self._watchers.unsynced[first])):
            return b""
        if first <= self._source.store.compact_revision:
            return b""  # the store would read all keys anyway
        readers = islice(self._readers_at(first, b""), STEP_ROWS_MAX)
        return next((watcher.key for watcher in readers if watcher.has_one_key), b"")

    def _choose_readers(
        self, history: HistoryPass, first: int, revisions: list[int], key: bytes, watchers_max: int
    ) -> list[Watcher]:
        """Return the watchers for a new pass, which starts at the revision `first`.

        Reading a large revision takes many steps, so its pass serves all who need it, whatever their number.
        If too many such passes are running, it serves nobody, and they wait for a later one.
        """
        watchers: list[Watcher] = []
        if not history.is_large:
            for revision in sorted(
                [revision for revision in revisions if first <= revision <= history.last + 1]
            ):
                watchers += islice(self._readers_at(revision, key), watchers_max - len(watchers))
                if len(watchers) == watchers_max:
                    break
        elif sum(other.is_large for other in self._passes) < LARGE_PASSES_MAX:
            watchers += self._readers_at(first, key)
        return watchers

    def _cancel_compacted(self, revisions: list[int], watchers_max: int) -> list[int]:
        """Cancel up to `watchers_max` watchers whose history is compacted. Return the usable revisions."""
        compact_revision = self._source.store.compact_revision
        readable: list[int] = []
        lost: list[Watcher] = []
        for revision in revisions:
            watchers = self._watchers.unsynced[revision]
            if revision < compact_revision:
                lost += [watcher for watcher in watchers if not self._has_history(watcher)]
            if any(map(self._has_history, watchers)):
                readable.append(revision)
        for watcher in lost[:watchers_max]:
            if watcher.state is WatcherState.UNSYNCED:  # unless a sink has just cancelled it
                self._states.move(watcher, Cause.COMPACTED, watcher.next_revision)
                watcher.sink.compacted(watcher, compact_revision)
        return [revision for revision in readable if revision in self._watchers.unsynced]

    def _readers_at(self, revision: int, key: bytes) -> Iterable[Watcher]:
        """Return the watchers that can read from `revision`. With a `key`, only some of those of that key."""
        readers = filter(self._has_history, self._watchers.unsynced.get(revision, ()))
        if not key:
            return readers
        return [
            watcher
            for watcher in islice(readers, STEP_ROWS_MAX)
            if watcher.key == key and watcher.has_one_key
        ]

    def _has_history(self, watcher: Watcher) -> bool:
        """Whether the store still has all revisions that the watcher needs."""
        hold = watcher.hold
        return watcher.next_revision >= self._source.store.compact_revision or not (
            hold is None or hold.is_broken
        )

    def _deliver_history(self, watcher: Watcher, events: EncodedEvents | None, last: int) -> bool:
        """Deliver an unsynced watcher's events up to the revision `last`. Return whether more may follow."""
        assert watcher.sent_revision < watcher.next_revision, f"{watcher} would get events twice"
        assert last <= self._source.revision, f"revision {last} is not published"
        accepted = events is None or watcher.sink.deliver(watcher, last, events)
        if accepted:
            watcher.sent_revision = last
        if accepted and events is not None:
            watcher.is_quiet = False
            watcher.served_turn = self._turns.current
            self.delivered_events += len(events)
            self.delivered_responses += 1
        if watcher.state is not WatcherState.UNSYNCED:
            return False  # cancelled by the sink
        if not accepted:
            self._states.move(watcher, Cause.REFUSED, watcher.next_revision)
        elif last == self._source.revision:
            self._states.move(watcher, Cause.CAUGHT_UP, last + 1)
        else:
            self._states.move(watcher, Cause.READ_SOME, last + 1)
        return accepted

    def _end_unreadable(self, watcher: Watcher, error: Exception) -> None:
        if watcher.state is WatcherState.UNSYNCED:  # unless a sink has just cancelled it
            self._states.move(watcher, Cause.UNREADABLE, watcher.next_revision)
            watcher.sink.unreadable(watcher, error)
