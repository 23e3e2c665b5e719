"""Decides which lagging watchers the next step of catching up serves.

A step does a bounded amount of work, and a stream has a bounded amount of room. In any fixed order, a watcher
that replays a long history would use up both, and the others would wait until it has finished. So they take
turns.

Each turn of a later revision starts another walk through the history. A *crowd* of watchers is served sooner
if one walk from the oldest revision collects them all, so it leaves only a few turns to the others.
"""

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from etcdpy.state.mvcc.watch.sets import WatcherSets
    from etcdpy.state.mvcc.watch.watcher import Watcher, WatchSink

# The steps of a round, in which the newest revision and the longest wait have one turn each.
ROUND_STEPS: Final = 3
CROWD_ROUND_STEPS: Final = 24


class Turns:
    """The order in which lagging watchers get their catch-up passes.

    Attributes:
        current: the number of the current step.
    """

    def __init__(self, watchers: WatcherSets) -> None:
        self._watchers = watchers
        self._next_served: dict[WatchSink, Watcher] = {}  # gets the first pass after its sink has resumed
        self.current = 0
        self._has_crowd = False

    def advance(self, has_crowd: bool) -> None:
        """Begin the next step."""
        self.current += 1
        self._has_crowd = has_crowd

    @property
    def _place(self) -> int:
        return self.current % (CROWD_ROUND_STEPS if self._has_crowd else ROUND_STEPS)

    @property
    def favors_new_pass(self) -> bool:
        """Whether this step starts a pass rather than continues one. A large revision needs many steps."""
        return self._place in (0, 2) if self._has_crowd else self.current % 2 == 1

    def resume(self, sink: WatchSink, blocked: list[Watcher]) -> None:
        """Let the watcher that has waited longest go first, now that its stream accepts responses again."""
        if len(blocked) > 1:
            self._next_served[sink] = min(blocked, key=lambda watcher: watcher.served_turn)

    def forget(self, sink: WatchSink) -> None:
        """Drop what is reserved for a closed stream."""
        self._next_served.pop(sink, None)

    def choose_revision(self, watchers_max: int) -> int:
        """Return the revision of the waiting cohort at which the next pass starts.

        A single pass can fill a sink. If the same watcher came first each time that the sink resumes, the
        sink's other watchers would get nothing until that one has caught up. So a reservation goes first.
        """
        chosen = self._rotate()
        if self._next_served:
            for watcher in self._watchers.unsynced.find(chosen, chosen, watchers_max):
                if reserved := self._revision_of(self._next_served.pop(watcher.sink, None)):
                    return reserved
        return chosen

    def _rotate(self) -> int:
        """Return the one of three revisions whose turn it is.

        Starting at the oldest lets its watchers catch up with others and share their passes. A pass from the
        newest finishes soonest. The third choice is the revision of the watcher that has waited longest.
        """
        revisions = self._watchers.unsynced.revisions
        if self._place == 0:
            return self._revision_of(next(iter(self._watchers.arrivals))) or revisions[0]
        return revisions[-1] if self._place == 2 else revisions[0]

    def _revision_of(self, watcher: Watcher | None) -> int:
        """Return the revision at which a watcher waits for a pass, or 0 if it does not."""
        cohort = None if watcher is None else watcher.cohort
        return cohort.revision if cohort is not None and self._watchers.unsynced.is_waiting(cohort) else 0
