"""The in-memory Raft log: all entries since the last compaction, and the saved, commit and applied indexes.

`compacted_index` and `compacted_term` identify the entry just before the first one in memory. The indexes
only grow, except `stable` and `last_index`, which move back when a conflicting suffix is truncated:

    compacted <= applied <= applying <= committed <= last        stable <= last

While a snapshot from the leader is not yet saved, `applied` and `applying` are below `compacted_index`.
"""

from bisect import bisect_right
from operator import attrgetter
from typing import TYPE_CHECKING, Final

from . import codec
from .errors import LogDiverged

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from .messages import Entry, Snapshot

_TERM: Final = attrgetter("term")
# The first index of this many compacted terms is remembered.
COMPACTED_TERMS_MAX: Final = 64


class Log:
    """Entries, and the indexes up to which they are saved, committed and applied."""

    __slots__ = (
        "_entries",
        "_term_starts",
        "applied",
        "applying",
        "committed",
        "compacted_index",
        "compacted_term",
        "last_index",
        "pending_snapshot",
        "size_bytes",
        "stable",
    )

    def __init__(self, compacted_index: int, compacted_term: int, entries: Iterable[Entry]) -> None:
        self._entries = list(entries)
        self.size_bytes = codec.encode_entries(self._entries)
        self.compacted_index = compacted_index
        self.compacted_term = compacted_term
        self._term_starts: list[tuple[int, int]] = []  # (first index, term) of compacted entries
        self.last_index = compacted_index + len(self._entries)
        self.committed = compacted_index
        self.applying = compacted_index
        self.applied = compacted_index
        self.stable = self.last_index  # index of the last saved entry
        self.pending_snapshot: Snapshot | None = None  # received from the leader and not yet saved
        for position, entry in enumerate(self._entries, compacted_index + 1):
            if entry.index != position:
                raise LogDiverged(f"log has entry {entry.index} where {position} belongs")

    # ---- reads

    @property
    def first_index(self) -> int:
        return self.compacted_index + 1

    @property
    def last_term(self) -> int:
        return self._entries[-1].term if self._entries else self.compacted_term

    def term_at(self, index: int) -> int | None:
        """Return an entry's term, or None if it is compacted or does not exist yet. Index 0 has term 0."""
        position = index - self.compacted_index
        if position == 0:
            return self.compacted_term
        if 0 < position <= len(self._entries):
            return self._entries[position - 1].term
        return None

    def is_up_to_date(self, last_index: int, last_term: int) -> bool:
        """Whether a log with this last entry is at least as up to date as ours (Raft paper 5.4.1)."""
        return last_term > self.last_term or (last_term == self.last_term and last_index >= self.last_index)

    def entries_from(self, low: int, high: int, bytes_max: int) -> list[Entry]:
        """Return entries low..high, up to `bytes_max` encoded bytes but at least one entry."""
        assert self.compacted_index < low, (self.compacted_index, low)
        entries = self._entries
        start = low - self.compacted_index - 1
        end = start
        end_max = min(high - self.compacted_index, len(entries))
        while end < end_max:
            bytes_max -= len(entries[end].encoded)
            if bytes_max < 0 and end > start:
                break
            end += 1
        return entries[start:end]

    def entries(self, low: int, high: int) -> list[Entry]:
        """Return entries low..high."""
        assert self.compacted_index < low, (self.compacted_index, low)
        first = self.compacted_index + 1
        return self._entries[low - first : high + 1 - first]

    def find_compaction_index(self, bytes_max: int, index_max: int | None = None) -> int:
        """Return the lowest compaction index that leaves at most `bytes_max` bytes of entries.

        The search visits only the entries to remove, and ends at `index_max`.
        """
        index = self.compacted_index
        size = self.size_bytes
        end = self.last_index if index_max is None else index_max
        for entry in self._entries:
            if size <= bytes_max or index >= end:
                break
            size -= len(entry.encoded)
            index += 1
        return index

    def unstable_entries(self) -> list[Entry]:
        """Return the entries that are not saved yet."""
        return self._entries[self.stable - self.compacted_index :]

    def has_conf_change(self, low: int, high: int) -> bool:
        """Whether entries low..high contain a configuration change. Compacted entries are ignored."""
        start = max(low - self.compacted_index - 1, 0)
        for entry in self._entries[start : max(high - self.compacted_index, 0)]:  # noqa: SIM110
            if entry.type:  # any type but NORMAL (0) is a configuration change
                return True
        return False

    def find_term_at_most(self, index: int, term: int) -> tuple[int, int]:
        """Return (index, term) of the last entry at or below `index` whose term is at most `term`.

        The returned term is 0 if it is unknown. Both leader and follower call this after a rejected append.
        Terms never decrease along a log, so all entries after the returned index conflict. One round trip can
        therefore skip a whole term instead of a single entry.
        """
        while index > 0:
            found = self.term_at(index)
            if found is None:
                return self._skip_compacted_terms(index, term), 0
            if found <= term:
                return index, found
            index -= 1
        return 0, 0

    def _skip_compacted_terms(self, index: int, term: int) -> int:
        """Lower a compacted index until it is before the entries that are known to have a higher term."""
        if index < self.compacted_index:
            for first, started in self._term_starts:
                if started > term:
                    return min(index, first - 1)
        return index

    # ---- changing entries

    def append(self, entries: Sequence[Entry]) -> None:
        """Add entries after the last one."""
        assert not entries or entries[0].index == self.last_index + 1, (entries[0].index, self.last_index)
        self.size_bytes += codec.encode_entries(entries)
        self._entries.extend(entries)
        self.last_index += len(entries)

    def maybe_append(self, prev_index: int, prev_term: int, entries: Sequence[Entry]) -> bool:
        """Add a leader's entries after `prev_index`, replacing any that conflict with them.

        Return False and change nothing if the entry at `prev_index` does not have `prev_term`.
        """
        if self.term_at(prev_index) != prev_term:
            return False
        if prev_index == self.last_index:
            self.append(entries)
            return True
        for skip, entry in enumerate(entries):
            if self.term_at(entry.index) != entry.term:
                self._truncate_from(entry.index)
                self.append(entries[skip:])
                break
        return True

    def _truncate_from(self, index: int) -> None:
        # The follower rejects appends before its commit index, so committed entries cannot be removed here.
        assert index > self.committed, (index, self.committed)
        self._remove(index - self.compacted_index - 1, len(self._entries))
        self.last_index = index - 1
        self.stable = min(self.stable, index - 1)

    def restore(self, snapshot: Snapshot) -> None:
        """Replace the whole log with a snapshot, which has to be saved next."""
        assert snapshot.index > self.committed, (snapshot.index, self.committed)
        self._remove(0, len(self._entries))
        self._term_starts = []
        self.compacted_index = snapshot.index
        self.compacted_term = snapshot.term
        self.last_index = snapshot.index
        self.committed = snapshot.index
        self.stable = snapshot.index
        self.pending_snapshot = snapshot

    def compact_to(self, index: int) -> None:
        """Remove the entries up to `index`."""
        assert index <= self.applied, (index, self.applied)
        term = self.term_at(index)
        assert term is not None, (index, self.first_index, self.last_index)
        self._note_terms_to(term)
        self._remove(0, index - self.compacted_index)
        self.compacted_index = index
        self.compacted_term = term

    def _note_terms_to(self, last_term: int) -> None:
        """Remember where the terms after `compacted_term` start, up to `last_term`."""
        term = self.compacted_term
        while term < last_term:
            position = bisect_right(self._entries, term, key=_TERM)
            term = self._entries[position].term
            self._term_starts.append((self.first_index + position, term))
        del self._term_starts[:-COMPACTED_TERMS_MAX]

    def _remove(self, start: int, end: int) -> None:
        for entry in self._entries[start:end]:
            self.size_bytes -= len(entry.encoded)
        del self._entries[start:end]

    # ---- advancing indexes

    def commit_to(self, index: int) -> None:
        if index <= self.committed:
            return
        if index > self.last_index:
            raise LogDiverged(f"{index} is committed but our log ends at {self.last_index}: was data lost?")
        self.committed = index

    def stable_to(self, index: int, term: int) -> None:
        """Record that the entry (index, term) and all earlier entries are saved.

        If that entry was replaced during the write, its replacement is still unsaved, so `stable` does not
        move. Otherwise, the log matching property guarantees that the earlier entries are unchanged too.
        """
        if self.term_at(index) == term and index > self.stable:
            self.stable = index

    def snapshot_saved(self, snapshot: Snapshot) -> None:
        if self.pending_snapshot is snapshot:
            self.pending_snapshot = None

    def applied_to(self, index: int) -> None:
        assert self.applied <= index <= self.applying, (self.applied, index, self.applying)
        self.applied = index
