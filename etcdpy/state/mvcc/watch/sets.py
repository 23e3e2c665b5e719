"""The hub's bookkeeping: its watchers by state, their holds on compaction, and their progress timers."""

from typing import TYPE_CHECKING, Final

from etcdpy.state.mvcc.watch.cohorts import Cohorts
from etcdpy.state.mvcc.watch.index import WatcherIndex
from etcdpy.state.mvcc.watch.watcher import WatcherState

if TYPE_CHECKING:
    from etcdpy.state.mvcc.compaction import ReadHold
    from etcdpy.state.mvcc.watch.watcher import Watcher, WatchSink

# A sum of ticks can be slightly less than an interval of the same length.
_ROUNDING_S: Final = 0.0001


class WatcherSets:
    """All open watchers, with one collection per state. Only `move` changes a watcher's state.

    Attributes:
        waiting: keyed by the watchers' next revision.
        arrivals: the same watchers as in `unsynced`, in the order in which they fell behind.
        holds: the number of watchers that share each hold. Synced and closed watchers have no hold.
    """

    def __init__(self) -> None:
        self.synced = WatcherIndex()
        self.waiting: dict[int, dict[Watcher, None]] = {}
        self.unsynced = Cohorts()
        self.arrivals: dict[Watcher, None] = {}
        self.victims: dict[WatchSink, dict[Watcher, None]] = {}
        self.holds: dict[ReadHold, int] = {}

    def all(self) -> list[Watcher]:
        """Return the watchers of all states."""
        others = [*self.waiting.values(), self.arrivals, *self.victims.values()]
        return [*self.synced.watchers(), *[watcher for group in others for watcher in group]]

    def move(self, watcher: Watcher, state: WatcherState, next_revision: int) -> None:
        """Set a watcher's state, and move the watcher to the collection for that state."""
        if watcher.state is WatcherState.SYNCED:
            self.synced.remove(watcher)
        elif watcher.state is WatcherState.WAITING:
            _discard(self.waiting, watcher.next_revision, watcher)
        elif watcher.state is WatcherState.VICTIM:
            _discard(self.victims, watcher.sink, watcher)
        elif watcher.state is WatcherState.UNSYNCED:
            self.unsynced.remove(watcher)
            if state is not WatcherState.UNSYNCED:  # otherwise it keeps its position
                del self.arrivals[watcher]
        watcher.state = state
        watcher.next_revision = next_revision
        if state is WatcherState.SYNCED:
            self.release_hold(watcher)
            self.synced.add(watcher)
        elif state is WatcherState.WAITING:
            self.waiting.setdefault(next_revision, {})[watcher] = None
        elif state is WatcherState.VICTIM:
            self.victims.setdefault(watcher.sink, {})[watcher] = None
        elif state is WatcherState.UNSYNCED:
            self.unsynced.add(watcher)
            self.arrivals[watcher] = None
        else:
            self.release_hold(watcher)

    def share_hold(self, watcher: Watcher, hold: ReadHold) -> None:
        """Make compactions wait for a watcher."""
        assert watcher.hold is None, f"{watcher} has a hold already"
        watcher.hold = hold
        self.holds[hold] = self.holds.get(hold, 0) + 1

    def release_hold(self, watcher: Watcher) -> None:
        """Release a watcher's hold, so that compactions no longer wait for it."""
        hold, watcher.hold = watcher.hold, None
        if hold is not None:
            self.holds[hold] -= 1
            if not self.holds[hold]:
                del self.holds[hold]
                hold.release()


def _discard[K](groups: dict[K, dict[Watcher, None]], key: K, watcher: Watcher) -> None:
    group = groups[key]
    del group[watcher]
    if not group:
        del groups[key]


class ProgressTimers[K]:
    """A repeating timer for each watcher or stream. A new timer starts at the next `restart_expired`."""

    def __init__(self, interval_s: float) -> None:
        self._interval_s = interval_s
        self._new: dict[K, None] = {}
        self._due_at: dict[K, float] = {}  # in deadline order, as all timers have the same interval

    def __len__(self) -> int:
        return len(self._new) + len(self._due_at)

    def add(self, owner: K) -> None:
        self._new[owner] = None

    def discard(self, owner: K) -> None:
        self._new.pop(owner, None)
        self._due_at.pop(owner, None)

    def restart_expired(self, now: float, timers_max: int) -> list[K]:
        """Restart up to `timers_max` expired timers and return their owners."""
        for owner in self._new:
            self._due_at[owner] = now + self._interval_s
        self._new.clear()
        expired: list[K] = []
        for owner, due_at in self._due_at.items():
            if due_at > now + _ROUNDING_S or len(expired) == timers_max:
                break
            expired.append(owner)
        for owner in expired:
            del self._due_at[owner]
            self._due_at[owner] = now + self._interval_s
        return expired
