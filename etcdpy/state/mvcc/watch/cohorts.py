"""Keeps unsynced watchers in *cohorts*, which move through the history together.

Thousands of watchers resume after a restart, and most revisions concern few of them. If each pass visited
each watcher, the work would be the product of their number and the history. So a cohort has one position and
one index for all its watchers, and a pass visits only those that have events.

A watcher has no undelivered event before its cohort's revision, nor before its own `next_revision`. Either
can be the later one.
"""

from bisect import bisect_left, bisect_right, insort
from itertools import islice
from typing import TYPE_CHECKING

from etcdpy.state.mvcc.watch.index import WatcherIndex

if TYPE_CHECKING:
    from etcdpy.state.mvcc.watch.watcher import Watcher


class Cohort:
    """Unsynced watchers that share their passes, the next of which starts at `revision`.

    Attributes:
        joining: those of the `watchers` that are not among the `readers` yet. Indexing them takes steps.
    """

    __slots__ = ("joining", "readers", "revision", "watchers")

    def __init__(self, revision: int) -> None:
        self.revision = revision
        self.watchers: dict[Watcher, None] = {}
        self.joining: dict[Watcher, None] = {}
        self.readers = WatcherIndex()

    def add(self, watcher: Watcher) -> None:
        """Add a watcher. It keeps the progress that it has made with its previous cohort."""
        if watcher.cohort is not None:
            watcher.next_revision = max(watcher.next_revision, watcher.cohort.revision)
        watcher.cohort = self
        self.watchers[watcher] = None
        self.joining[watcher] = None


class Cohorts:
    """The cohorts that wait for a pass, at most one at each revision. A pass takes its cohort out.

    Attributes:
        revisions: those of the waiting cohorts, in ascending order.
    """

    def __init__(self) -> None:
        self._waiting: dict[int, Cohort] = {}
        self.revisions: list[int] = []

    def is_waiting(self, cohort: Cohort) -> bool:
        return self._waiting.get(cohort.revision) is cohort

    def add(self, watcher: Watcher) -> None:
        """Add a watcher to the cohort at its next revision."""
        cohort = self._waiting.get(watcher.next_revision)
        if cohort is None:
            cohort = Cohort(watcher.next_revision)
            self._insert(cohort)
        cohort.add(watcher)

    def remove(self, watcher: Watcher) -> None:
        """Remove a watcher from its cohort, whether that waits or has a pass."""
        self._leave(watcher)
        watcher.cohort = None

    def find(self, first: int, last: int, limit: int) -> list[Watcher]:
        """Return up to `limit` watchers of the waiting cohorts from `first` to `last`, oldest first."""
        found: list[Watcher] = []
        for position in range(bisect_left(self.revisions, first), bisect_right(self.revisions, last)):
            found += islice(self._waiting[self.revisions[position]].watchers, limit - len(found))
            if len(found) == limit:
                break
        return found

    def take(self, watchers: list[Watcher], revision: int) -> Cohort:
        """Take watchers out, as a new cohort at `revision`."""
        cohort = Cohort(revision)
        for watcher in watchers:
            self.move(watcher, cohort)
        return cohort

    def move(self, watcher: Watcher, cohort: Cohort) -> None:
        """Move a watcher to a cohort that has been taken out, and is not ahead of it."""
        self._leave(watcher)
        cohort.add(watcher)

    def take_all(self, first: int, last: int) -> Cohort:
        """Take the cohorts from `first` to `last` out, as one cohort at `first`."""
        start = bisect_left(self.revisions, first)
        end = bisect_right(self.revisions, last)
        cohorts = [self._waiting.pop(revision) for revision in self.revisions[start:end]]
        del self.revisions[start:end]
        return _unite(cohorts, first)

    def put_back(self, cohort: Cohort) -> None:
        """Let the remaining watchers of a cohort wait for their next pass."""
        revision = cohort.revision
        if cohort.watchers:
            if revision in self._waiting:
                cohort = _unite([cohort, self.take_all(revision, revision)], revision)
            self._insert(cohort)

    def _insert(self, cohort: Cohort) -> None:
        self._waiting[cohort.revision] = cohort
        insort(self.revisions, cohort.revision)

    def _leave(self, watcher: Watcher) -> None:
        cohort = watcher.cohort
        assert cohort is not None, f"{watcher} is in no cohort"
        del cohort.watchers[watcher]
        if watcher in cohort.joining:
            del cohort.joining[watcher]
        else:
            cohort.readers.remove(watcher)
        if not cohort.watchers and self.is_waiting(cohort):
            del self._waiting[cohort.revision]
            del self.revisions[bisect_left(self.revisions, cohort.revision)]


def _unite(cohorts: list[Cohort], revision: int) -> Cohort:
    """Return one cohort at `revision`. The largest takes in the others, so a watcher seldom moves."""
    largest = max(cohorts, key=lambda cohort: len(cohort.watchers))
    for other in cohorts:
        if other is not largest:
            for watcher in other.watchers:
                largest.add(watcher)
    largest.revision = revision
    return largest
