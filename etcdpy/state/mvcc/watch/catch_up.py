"""Brings unsynced watchers up to date, with passes over the store's history (`history`).

A pass sends past events straight to the sinks. The outbox may still have earlier events for a watcher that
has been deferred since they were collected, so no step may run while `Outbox.blocks_catch_up` is true.

After a restart, watches resume one at a time. Serving each at once would read the history once for each. So a
long pass starts a *rest*, during which new watchers that would read the same revisions again wait for each
other. All other watchers continue. The more rows were read, the longer the rest, so the work follows the time
that the watchers need to arrive, and not their number times the history.
"""

from collections import deque
from typing import TYPE_CHECKING, Final

from etcdpy.state.mvcc.watch.history import HistoryPass
from etcdpy.state.mvcc.watch.turns import Turns
from etcdpy.state.mvcc.watch.watcher import STEP_ROWS_MAX, WatcherState, WatcherTrigger
from etcdpy.storage.backend import READ_ERRORS

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.state.mvcc.watch.cohorts import Cohort
    from etcdpy.state.mvcc.watch.events import EncodedEvents
    from etcdpy.state.mvcc.watch.outbox import Outbox
    from etcdpy.state.mvcc.watch.states import WatcherStates
    from etcdpy.state.mvcc.watch.watcher import Watcher, WatchSink, WatchSource

# A pass over a large revision keeps all its events in memory, so only this many run at a time.
# As many other passes may run beside them.
LARGE_PASSES_MAX: Final = 4
# A pass for a single key costs about as much as reading this many revisions.
KEY_PASS_REVISIONS: Final = 64
# A rest lasts this long for each row that long passes have read since the previous rest began. That is many
# times the cost of reading the row.
REST_S_PER_ROW: Final = 0.0001
# A rest helps only if more watchers arrive during it. So it lasts at most this long for each watcher that
# waited in the previous rest. This value is the mean wait of a lagging watcher in etcd.
REST_S_PER_WATCHER: Final = 0.05
REST_S_MAX: Final = 1.0
# A *cohort* is a set of watchers that move through the history together. A rest can gather 10,000 watchers,
# and releasing one cohort per watcher would stall the member for 50 ms. So watchers that start within the
# same block of this many revisions share a cohort.
RESTING_REVISIONS: Final = 64


class CatchUp:
    """The passes that serve unsynced watchers.

    Attributes:
        on_rest: called with the seconds after which `end_rest` is due. Without it, there are no rests.
    """

    def __init__(self, source: WatchSource, states: WatcherStates, outbox: Outbox) -> None:
        self._source = source
        self._states = states
        self._watchers = states.sets
        self._cohorts = states.sets.unsynced
        self._outbox = outbox
        self._passes: deque[HistoryPass] = deque()  # those that need another step, in turn
        self._turns = Turns(self._watchers)
        self._read_revision = 0  # the newest one that a long pass has read
        self._rows_read = 0  # by long passes, since the last rest began
        self._resting: dict[int, Cohort] = {}  # by block of revisions
        self._resting_watchers = 0
        self._gathered = 0  # the watchers of the last rest
        self._was_shared = False  # see `_take_cohort`
        self.is_resting = False
        self.on_rest: Callable[[float], None] | None = None
        self.delivered_events = 0
        self.delivered_responses = 0

    @property
    def has_work(self) -> bool:
        """Whether a watcher waits for a pass, or a pass is still open."""
        return bool(self._cohorts.revisions or self._passes)

    def add(self, watcher: Watcher) -> None:
        """Add a new watcher that starts in the past."""
        watcher.may_merge = True
        start = watcher.start_revision
        self._states.move(watcher, WatcherTrigger.START_IN_PAST, start)
        if self.is_resting and start <= self._read_revision:
            is_recent = self._source.revision - start < KEY_PASS_REVISIONS
            if not (watcher.has_one_key and (is_recent or self._favors_key_pass(start))):
                self._let_rest(watcher, start)

    def _let_rest(self, watcher: Watcher, start: int) -> None:
        block = start // RESTING_REVISIONS
        cohort = self._resting.get(block)
        if cohort is None:
            self._resting[block] = self._cohorts.take([watcher], start)
        else:
            cohort.revision = min(cohort.revision, start)
            self._cohorts.move(watcher, cohort)
        self._resting_watchers += 1

    def end_rest(self) -> None:
        """Let the watchers that have arrived during the rest wait for a pass."""
        self.is_resting = False
        self._gathered = self._resting_watchers
        self._resting_watchers = 0
        for cohort in self._resting.values():
            self._cohorts.put_back(cohort)
        self._resting = {}
        if self.has_work:
            self._states.on_unsynced()

    def resume(self, sink: WatchSink, had_backlog: bool) -> None:
        """Make the victims of a sink unsynced."""
        victims = list(self._watchers.victims.get(sink, ()))
        self._turns.resume(sink, victims)
        for watcher in victims:
            watcher.may_merge = watcher.may_merge or had_backlog
            self._states.move(watcher, WatcherTrigger.RESUMED, watcher.next_revision)

    def forget(self, sink: WatchSink) -> None:
        """Drop what is reserved for a closed stream."""
        self._turns.forget(sink)

    def close_passes(self) -> None:
        """End all passes. Their watchers stay unsynced, and get new ones."""
        while self._passes:
            self._close(self._passes.pop())

    def step(self, watchers_max: int) -> None:
        """Run one step of a catch-up pass, which sends past events to unsynced watchers.

        Running passes alternate with new ones, so that a large revision does not block other watchers.
        """
        assert not self._outbox.blocks_catch_up, "past events would overtake queued ones"
        self._turns.advance(len(self._watchers.arrivals) - self._resting_watchers > STEP_ROWS_MAX)
        may_start = bool(self._cohorts.revisions) and len(self._passes) < 2 * LARGE_PASSES_MAX
        if self._passes and not (may_start and self._turns.favors_new_pass):
            history: HistoryPass | None = self._passes.popleft()
        else:
            history = self._start_pass(watchers_max) if may_start else None
        if history is None:
            return
        if history.cohort.watchers and history.step():
            self._passes.append(history)
        else:
            self._close(history)

    def _close(self, history: HistoryPass) -> None:
        history.close()
        self._cohorts.put_back(history.cohort)

    def _start_pass(self, watchers_max: int) -> HistoryPass | None:
        """Start a pass at the waiting cohort whose turn it is."""
        self._cancel_compacted(watchers_max)
        if not self._cohorts.revisions:
            return None
        oldest = self._find_oldest_readable()
        first = self._turns.choose_revision(watchers_max)
        large = [history.last for history in self._passes if history.is_large]
        if first < oldest or first in large:
            return None
        key = self._choose_key(first)
        source = self._source
        try:
            history = HistoryPass(
                source.store, first, source.revision, oldest, source.rows_max, source.explain, key
            )
        except READ_ERRORS as error:
            # Watchers at later revisions may not need the damaged record, so they get passes of their own.
            explained = source.explain(error)
            for watcher in self._find_readers(first, first, key, watchers_max):
                if not self._spare(watcher, first):
                    self._end_unreadable(watcher, explained)
            return None
        if history.is_large and len(large) >= LARGE_PASSES_MAX:
            history.close()
            return None
        cohort = self._take_cohort(history, first, key, watchers_max)
        history.start(cohort, self._admit, self._deliver_history, self._end_unreadable)
        if not key and history.rows_read >= KEY_PASS_REVISIONS:
            self._rest_after(history)
        return history

    def _rest_after(self, history: HistoryPass) -> None:
        """Count a long pass, and start a rest unless one is running."""
        self._read_revision = max(self._read_revision, history.last)
        self._rows_read += history.rows_read
        if self.on_rest is not None and not self.is_resting:
            self.is_resting = True
            useful_s = REST_S_PER_WATCHER * max(self._gathered, 1)
            self.on_rest(min(REST_S_PER_ROW * self._rows_read, useful_s, REST_S_MAX))
            self._rows_read = 0

    def _cancel_compacted(self, watchers_max: int) -> None:
        """Cancel up to `watchers_max` watchers whose history is gone. Their sinks may release holds."""
        last_lost = self._find_oldest_readable() - 1
        for watcher in self._cohorts.find(0, last_lost, watchers_max):
            if not self._spare(watcher, last_lost):
                self._end_compacted(watcher)

    def _find_oldest_readable(self) -> int:
        """Return the oldest revision from which the waiting cohorts can read."""
        oldest = self._source.store.compact_revision
        if self._cohorts.revisions[0] <= oldest:
            # `compact_revision` rises as soon as a compaction starts. But a lagging watcher may have a
            # *hold*, which keeps the compaction from removing the records that the watcher needs.
            for hold in self._watchers.holds:
                if not hold.is_broken:
                    oldest = min(oldest, hold.revision)
        return oldest

    def _favors_key_pass(self, first: int) -> bool:
        """Return whether a watcher of a single key that waits at the revision `first` gets its own pass.

        A pass over all keys serves all lagging watchers, but its cost follows the store's history. So while
        few of them lag far behind, each watcher of a single key is served sooner by a pass of its own.
        """
        if first <= self._source.store.compact_revision:
            return False  # the store would read all keys anyway
        return self._source.revision - first >= KEY_PASS_REVISIONS * len(self._watchers.arrivals)

    def _choose_key(self, first: int) -> bytes:
        """Return the only key that a pass from the revision `first` should read, or b"" for all keys."""
        if not self._favors_key_pass(first):
            return b""
        readers = self._cohorts.find(first, first, STEP_ROWS_MAX)
        return next((watcher.key for watcher in readers if watcher.has_one_key), b"")

    def _take_cohort(self, history: HistoryPass, first: int, key: bytes, watchers_max: int) -> Cohort:
        """Return the watchers for a new pass, which starts at the revision `first`.

        A watcher becomes synced only if no write comes between the final pass and its delivery. So that pass
        serves no more watchers than fit in a step. Any other pass over all keys serves all who need it.

        Thousands of watchers would thus repeat a long final pass many times. So it is shared like any other,
        and leaves the idle ones to short passes. Heavy writes make each pass long, so the next is not shared.
        """
        last = first if history.is_large else history.last + 1
        if history.is_final and not key:
            may_share = history.rows_read >= KEY_PASS_REVISIONS and not self._was_shared
            self._was_shared = (
                may_share and len(self._cohorts.find(first, last, watchers_max + 1)) > watchers_max
            )
            history.is_final = not self._was_shared
        if key or history.is_final:
            return self._cohorts.take(self._find_readers(first, last, key, watchers_max), first)
        return self._cohorts.take_all(first, last)

    def _find_readers(self, first: int, last: int, key: bytes, watchers_max: int) -> list[Watcher]:
        """Return some of the watchers that wait between two revisions. With a `key`, only its watchers."""
        if not key:
            return self._cohorts.find(first, last, watchers_max)
        watchers = self._cohorts.find(first, last, STEP_ROWS_MAX)
        return [watcher for watcher in watchers if watcher.key == key and watcher.has_one_key][:watchers_max]

    def _spare(self, watcher: Watcher, lost_revision: int) -> bool:
        """If a watcher needs only what follows `lost_revision`, let it wait there and return True."""
        is_spared = watcher.state is WatcherState.UNSYNCED and watcher.next_revision > lost_revision
        if is_spared:
            self._states.move(watcher, WatcherTrigger.SPARED, watcher.next_revision)
        return is_spared

    def _admit(self, watcher: Watcher) -> bool:
        """End a watcher whose history is compacted, even if another's hold has kept it. Else return True."""
        hold = watcher.hold
        if watcher.next_revision < self._source.store.compact_revision and (hold is None or hold.is_broken):
            self._end_compacted(watcher)
            return False
        return True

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
            self._states.move(watcher, WatcherTrigger.REFUSED, watcher.next_revision)
        elif last == self._source.revision:
            self._states.move(watcher, WatcherTrigger.CAUGHT_UP, last + 1)
        else:
            watcher.next_revision = last + 1
        return accepted

    def _end_compacted(self, watcher: Watcher) -> None:
        if watcher.state is WatcherState.UNSYNCED:  # unless a sink has just cancelled it
            self._states.move(watcher, WatcherTrigger.COMPACTED, watcher.next_revision)
            watcher.sink.compacted(watcher, self._source.store.compact_revision)

    def _end_unreadable(self, watcher: Watcher, error: Exception) -> None:
        if watcher.state is WatcherState.UNSYNCED:  # unless a sink has just cancelled it
            self._states.move(watcher, WatcherTrigger.UNREADABLE, watcher.next_revision)
            watcher.sink.unreadable(watcher, error)
