"""The revision and the digests of the keys, accounts and leases after each of the latest applied entries."""

from typing import TYPE_CHECKING, Final

from etcdpy.server.interfaces.comparison_messages import Mark

if TYPE_CHECKING:
    from etcdpy.server.member.state import State

# This many entries are kept. Members that are further apart are compared once they have caught up, and
# nothing is missed, because the digest is a running sum.
ENTRIES_MAX: Final = 8192


class _OtherDigests:
    """The digests of the accounts and of the leases, which most entries share."""

    def __init__(self, accounts: int, leases: int) -> None:
        self.accounts = accounts
        self.leases = leases


class Trail:
    """The marks of one database since it was opened.

    Attributes:
        epoch: a number that is new for each start and each received database.
        applied: the index of the last entry that the database contains.
    """

    def __init__(self, epoch: int, applied: int, state: State) -> None:
        self.epoch = epoch
        self.applied = applied
        self._store = state.store
        self._auth = state.auth
        self._lessor = state.lessor
        self._first = applied + 1
        # Rings, in which an entry's place is its index modulo their size.
        self._revisions = [0] * ENTRIES_MAX
        self._digests = [0] * ENTRIES_MAX
        self._others = [_OtherDigests(0, 0)] * ENTRIES_MAX
        self._revision = -1
        self._other = self._others[0]
        state.lessor.when_loaded(self._begin)

    def _begin(self) -> None:
        """Record the first mark. A snapshot's leases are loaded in steps, before any entry is applied."""
        self._first = self.applied
        self.applied -= 1
        self.add()

    def add(self) -> None:
        """Record that the next entry has been applied."""
        self.applied += 1
        place = self.applied % ENTRIES_MAX
        revision = self._store.revision
        # An entry that writes keys changes no account, and rarely a lease.
        if revision == self._revision or self._revision < 0 or self._lessor.digest != self._other.leases:
            self._other = _OtherDigests(self._auth.digest, self._lessor.digest)
        self._revision = revision
        self._revisions[place] = revision
        self._digests[place] = self._store.digest
        self._others[place] = self._other

    def mark(self, index: int) -> Mark | None:
        """Return the mark of an entry, or None if it is not in the trail."""
        # Index 0 is the empty store of a new member, but the first store of a restored cluster has keys.
        if not max(self._first, self.applied - ENTRIES_MAX + 1, 1) <= index <= self.applied:
            return None
        place = index % ENTRIES_MAX
        other = self._others[place]
        return Mark(index, self._revisions[place], self._digests[place], other.accounts, other.leases)
