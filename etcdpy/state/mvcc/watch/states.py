"""Moves watchers between their states, and decides for which of them compactions wait.

A watcher that lags reads its events from the store, where a compaction may remove them. That ends the watch,
and its client has to list all keys again. If the client has caused the lag, that is etcd's behavior too. But
the hub itself makes watchers lag, when a revision is too large or the server is short of memory. Those
watchers get a *hold*, which delays compactions until they have caught up.
"""

from typing import TYPE_CHECKING

from etcdpy.state.mvcc.watch.sets import ProgressTimers, WatcherSets
from etcdpy.state.mvcc.watch.watcher import TRANSITIONS, WatcherState, WatcherTrigger

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.state.mvcc.watch.watcher import Watcher, WatchSink, WatchSource


class WatcherStates:
    """The only place where a watcher changes its state.

    Attributes:
        sets: every open watcher, in the collection for its state.
        progress_timers: one for each open watcher that has asked for progress notifications.
        on_unsynced: called when a watcher becomes unsynced while no other waits for a pass.
    """

    def __init__(
        self, source: WatchSource, progress_interval_s: float, on_unsynced: Callable[[], None]
    ) -> None:
        self._source = source
        self.sets = WatcherSets()
        self.progress_timers: ProgressTimers[Watcher] = ProgressTimers(progress_interval_s)
        self.on_unsynced = on_unsynced
        # The sinks that refuse responses because the server lacks memory, not because their clients are slow.
        self._held_back: set[WatchSink] = set()

    def move(self, watcher: Watcher, cause: WatcherTrigger, next_revision: int) -> None:
        """Move a watcher to the state that `TRANSITIONS` specifies for `cause`, and set its next revision."""
        state = TRANSITIONS[watcher.state].get(cause)
        assert state is not None, f"{watcher} has no transition for {cause.name}"
        had_unsynced = bool(self.sets.unsynced.revisions)
        self.sets.move(watcher, state, next_revision)
        if state is WatcherState.UNSYNCED and not had_unsynced:
            self.on_unsynced()
        elif state is WatcherState.VICTIM and watcher.sink in self._held_back:
            self._hold_history(watcher)
        elif state is WatcherState.CLOSED:
            self.progress_timers.discard(watcher)
        elif state is WatcherState.SYNCED:
            assert next_revision == self._source.revision + 1, f"{watcher} is synced at {next_revision}"
            watcher.may_merge = False

    # Holds.

    def defer(self, watchers: list[Watcher], revision: int) -> None:
        """Mark watchers as unsynced from `revision` on, and delay compactions until they catch up."""
        if watchers:
            hold = self._source.store.hold(revision - 1)
            for watcher in watchers:
                self.sets.share_hold(watcher, hold)
                self.move(watcher, WatcherTrigger.DEFERRED, revision)

    def hold_back(self, sink: WatchSink) -> None:
        """From now on, give a hold to each watcher whose response `sink` refuses."""
        self._held_back.add(sink)

    def end_hold_back(self, sink: WatchSink) -> None:
        """Undo `hold_back`. Watchers keep the holds that they have."""
        self._held_back.discard(sink)

    def _hold_history(self, victim: Watcher) -> None:
        """Make compactions wait for a blocked watcher, unless the history it needs is already compacted."""
        revision = victim.next_revision - 1
        if victim.hold is None and revision >= self._source.store.compact_revision:
            hold = next(reversed(self.sets.holds), None)  # watchers blocked at one event share a hold
            if hold is None or hold.is_broken or hold.revision != revision:
                hold = self._source.store.hold(revision)
            self.sets.share_hold(victim, hold)

    def break_holds(self) -> None:
        """Release all holds, because a snapshot replaces the store that they belong to."""
        for hold in self.sets.holds:
            hold.is_broken = True
            hold.release()
