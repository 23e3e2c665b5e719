"""The rows that `history` prints, and a collector that keeps only the newest ones in memory."""

from bisect import insort
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from operator import attrgetter
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from etcdpy.operations.backup.authors import Author

    # Returns the value of a key at a revision.
    ReadValue = Callable[[bytes, int], bytes | None]

# A revision that deletes more of the selected keys than this gets one row for all of them.
LISTED_DELETIONS_MAX: Final = 10


@dataclass(frozen=True, slots=True)
class Change:
    """One row: a put, or the deletion of `count` keys from `key` to `last_key`.

    Attributes:
        value: None for a deletion, and if values were not requested.
        previous: the value before the change. None if there was none, and if diffs were not requested.
        author: None if the change was read from the cluster.
    """

    revision: int
    is_put: bool
    key: bytes
    author: Author | None
    value: bytes | None = None
    count: int = 1
    last_key: bytes | None = None
    previous: bytes | None = None


@dataclass(frozen=True, slots=True)
class Gap:
    """Revisions that the archive lacks. The cluster has supplied them, unless `is_missing`."""

    first: int
    last: int
    reason: str
    is_missing: bool


@dataclass(slots=True)
class Findings:
    """The result of a search.

    Attributes:
        revision: the newest revision that was searched.
        begins_after: the changes up to this revision are no longer available.
        changes: the rows, newest first.
        timeline: the id of the archive's timeline, if one was read.
        notes: sentences about the source, for the user.
        revert_command: the command that undoes the newest revision, if one can.
        command: an equivalent command that uses `--to-rev`. Only the JSON output has it.
        undelete_command: replaces both after the deletion of a Kubernetes object.
    """

    revision: int
    begins_after: int
    changes: list[Change] = field(default_factory=list)
    gaps: list[Gap] = field(default_factory=list)
    timeline: str = ""
    notes: list[str] = field(default_factory=list)
    revert_command: str | None = None
    command: str | None = None
    undelete_command: str | None = None


class _Deletion:
    """The keys that one revision has deleted: their number, the lowest few, and the highest."""

    def __init__(self, author: Author | None) -> None:
        self._author = author
        self._count = 0
        self._lowest: list[bytes] = []
        self._highest = b""
        self._previous: dict[bytes, bytes | None] = {}

    def add(self, key: bytes, revision: int, read_value: ReadValue) -> None:
        self._count += 1
        if self._count <= LISTED_DELETIONS_MAX:
            self._previous[key] = read_value(key, revision - 1)
        self._highest = max(self._highest, key)
        if len(self._lowest) < LISTED_DELETIONS_MAX or key < self._lowest[-1]:
            insort(self._lowest, key)
            del self._lowest[LISTED_DELETIONS_MAX:]

    def rows(self, revision: int) -> Iterator[Change]:
        if self._count > LISTED_DELETIONS_MAX:
            yield Change(revision, False, self._lowest[0], self._author, None, self._count, self._highest)
        else:
            for key in self._lowest:
                yield Change(revision, False, key, self._author, previous=self._previous[key])


class NewestChanges:
    """Keeps the newest `limit` rows. Puts must arrive in revision order, and deletions may have any order.

    Args:
        read_value: supplies `Change.previous` when a change is added.
    """

    def __init__(self, limit: int, read_value: ReadValue = lambda _key, _revision: None) -> None:
        self._read_value = read_value
        self._limit = limit
        self._puts: deque[Change] = deque(maxlen=limit)
        self._deletions: dict[int, _Deletion] = {}
        self._dropped_revision = 0  # deletions up to this revision are too old

    @property
    def is_full_of_puts(self) -> bool:
        """Whether the puts alone reach the limit, so that no older change is needed."""
        return len(self._puts) == self._limit

    def add_put(self, revision: int, key: bytes, value: bytes | None, author: Author | None = None) -> None:
        self._puts.append(
            Change(revision, True, key, author, value, previous=self._read_value(key, revision - 1))
        )

    def add_deletion(self, revision: int, key: bytes, author: Author | None = None) -> None:
        deletions = self._deletions
        if revision not in deletions:
            if len(deletions) > 2 * self._limit:
                self._drop_old_deletions()
            if revision <= self._dropped_revision:
                return
            deletions[revision] = _Deletion(author)
        deletions[revision].add(key, revision, self._read_value)

    def _drop_old_deletions(self) -> None:
        for revision in sorted(self._deletions)[: -self._limit]:
            del self._deletions[revision]
            self._dropped_revision = revision

    def rows(self) -> list[Change]:
        """Return the rows, newest first."""
        rows = list(reversed(self._puts))
        for revision, deletion in self._deletions.items():
            rows += deletion.rows(revision)
        return sorted(rows, key=attrgetter("revision"), reverse=True)[: self._limit]
