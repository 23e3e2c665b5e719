"""The revision and the digest of the store after each of the latest applied entries."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from etcdpy.server.base.comparison_messages import Mark

if TYPE_CHECKING:
    from etcdpy.state.mvcc import Store

# This many entries are kept. Members that are further apart are compared once they have caught up, and
# nothing is missed, because the digest is a running sum.
ENTRIES_MAX: Final = 8192


class Trail:
    """The marks of one database since it was opened.

    Attributes:
        epoch: a number that is new for each start and each received database.
        applied: the index of the last entry that the database contains.
    """

    def __init__(self, epoch: int, applied: int, store: Store) -> None:
        self.epoch = epoch
        self.applied = applied
        self._store = store
        self._first = applied
        # Rings, in which an entry's place is its index modulo their size.
        self._revisions = [store.revision] * ENTRIES_MAX
        self._digests = [store.digest] * ENTRIES_MAX

    def add(self) -> None:
        """Record that the next entry has been applied."""
        self.applied += 1
        place = self.applied % ENTRIES_MAX
        self._revisions[place] = self._store.revision
        self._digests[place] = self._store.digest

    def mark(self, index: int) -> Mark | None:
        """Return the mark of an entry, or None if it is not in the trail."""
        # Index 0 is the empty store of a new member, but the first store of a restored cluster has keys.
        if not max(self._first, self.applied - ENTRIES_MAX + 1, 1) <= index <= self.applied:
            return None
        return Mark(index, self._revisions[index % ENTRIES_MAX], self._digests[index % ENTRIES_MAX])
