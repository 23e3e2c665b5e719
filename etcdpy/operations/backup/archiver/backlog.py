"""The applied entries that are not known to be archived, with their revisions and times.

The newest entries are in memory. Older ones are read from the write-ahead log, which retains its files for
that purpose. A *mark* records the index, revision and time after a batch of entries was applied. The log
stores only the index, so some marks are saved in `Notes`.
"""

from bisect import bisect_right
from collections import deque
from collections.abc import Sequence
from operator import attrgetter

from etcdpy.operations.backup.archiver.entries import has_no_effect, is_login
from etcdpy.operations.backup.archiver.notes import Notes
from etcdpy.operations.backup.format import Anchor, Mark
from etcdpy.raft import codec as raft_codec
from etcdpy.server.runtime import NS_PER_S
from etcdpy.server.space.thresholds import PLENTY_BYTES
from etcdpy.server.space.volumes import WAL
from etcdpy.server.startup.bootstrap import layout
from etcdpy.storage.wal import EntryUnavailable
from etcdpy.storage.wal.committed_reader import CommittedReader
lazy from etcdpy.operations.backup.archiver.environment import Environment
lazy from etcdpy.raft.messages import Entry

# Memory overhead of an entry and of a batch, excluding their data.
ENTRY_BYTES = 100
BATCH_BYTES = 300
# In a burst, the first `MARKS_BURST` batches get one mark each. Later batches share one mark until `MARK_S`
# seconds have passed or the writes pause.
MARK_S = 0.05
MARKS_BURST = 100
PAUSE_NS = 20_000_000
# Entries without an effect share one mark until their total size exceeds this.
SHARED_BYTES_MAX = 256 << 10
# A mark is persisted every `NOTE_S`, or every `NOTE_AGE_SHARE` of the backlog's age if that is longer.
NOTE_S = 1.0
NOTE_AGE_SHARE = 0.01


# The index, the revision and the time after the member has applied a batch.
_Step = tuple[int, int, int]
_DATA = attrgetter("data")
_INDEX = attrgetter("index")


class NotReady(Exception):
    """The member must catch up or wait before it can continue. This is not a failure."""


class _Batch:
    """Entries that share a mark. `since` is when the first was applied; None if they had no effect."""

    __slots__ = ("entries", "is_approximate", "revision", "since", "size_bytes", "time_ns")

    def __init__(self, since: float | None, *, is_approximate: bool) -> None:
        self.since = since
        self.is_approximate = is_approximate
        self.entries: list[Entry] = []
        self.size_bytes = 0
        self.revision = 0
        self.time_ns = 0

    @property
    def mark(self) -> Mark:
        return Mark(self.entries[-1].index, self.revision, self.time_ns, self.is_approximate)


class Backlog:
    """The entries after `archived_index`, up to `last_index`.

    Attributes:
        added_bytes: the total size of the entries added since the member started.
        size_bytes: the size of the entries in memory.
        is_catching_up: entries are applied long after their commit, so their marks are approximate.
        needed_from: entries before this index will not be uploaded, because a base is closing a gap.
    """

    def __init__(self, environment: Environment) -> None:
        self._environment = environment
        member = environment.member
        self._member = member
        self._clock = member.clock
        self._unix_ns = environment.platform.unix_ns
        self._reader = CommittedReader(environment.platform.files, layout(member.config).wal_dir)
        self.notes = Notes(member)
        self.archived_index = self.notes.place.archived_index if self.notes.place else 0
        self.added_bytes = 0
        self.size_bytes = 0
        self.needed_from = 0
        self._noted_bytes = 0
        self.is_catching_up = True
        self._batches: deque[_Batch] = deque()
        self._last_change: Sequence[Entry] = ()
        self._deferred: list[_Step] = []  # applied, but not yet copied from the raft log
        self._marks_used_until = 0.0
        self._next_mark_ns = 0
        self._unloaded_since: float | None = None  # time of the oldest change that is not in memory
        self._begin_at(member.state.backend.consistent_index)
        self._hold_files()

    def _begin_at(self, index: int) -> None:
        """Reset the backlog to begin after `index`, at startup or after the database was replaced."""
        self._state = self._member.state
        self.last_index = index
        self._revision = self._state.store.revision
        # The mark of the last entry that is not in memory.
        self._boundary = Mark(index, self._revision, self._unix_ns(), is_approximate=True)
        self._batches.clear()
        self.size_bytes = 0
        self.is_catching_up = True

    def note_applied(self) -> None:
        """Record that a batch was applied. Under load, copying it from the raft log is deferred."""
        member = self._member
        now_ns = self._unix_ns()
        if member.state.damage.is_halted:  # see `add_applied`
            return
        is_due = now_ns >= self._next_mark_ns
        if is_due and self._deferred and now_ns - self._deferred[-1][2] > PAUSE_NS:
            self._add_deferred()
        self._deferred.append((member.applied_index, member.state.store.revision, now_ns))
        if is_due:
            self.add_applied()

    def add_applied(self) -> None:
        """Add all entries that were applied since the last call."""
        self._add_deferred()
        if not self._member.state.damage.is_halted:  # else the revision may include a part of the next entry
            self._add(self._member.applied_index, self._member.state.store.revision, self._unix_ns())

    def _add_deferred(self) -> None:
        steps, self._deferred = self._deferred, []
        if steps:
            self._add(*steps.pop(), earlier=steps)

    def _add(self, high: int, revision: int, time_ns: int, earlier: Sequence[_Step] = ()) -> None:
        """Add the entries up to `high` under one mark; split them at `earlier` if they exceed a segment."""
        member = self._member
        low = self.last_index + 1
        has_gap = low < member.node.first_index
        if member.state is not self._state or (has_gap and high >= low):
            if not member.node.has_unsaved_snapshot:
                self._unloaded_since = self.oldest_change() or self._clock()
                if has_gap:  # a repair keeps the log, so the marks stay valid
                    self.notes.marks = []
                # A repaired database may be ahead of the applied index, and its revision is that of its end.
                self._begin_at(max(member.applied_index, member.state.backend.consistent_index))
            return
        if high < low:
            return
        entries = member.node.entries(low, high)
        now = self._clock()
        size = sum(map(len, map(_DATA, entries))) + ENTRY_BYTES * len(entries)
        if earlier and size > self._environment.limits.segment_bytes:
            for step in (*earlier, (high, revision, time_ns)):
                self._add(*step)
            return
        is_change = revision != self._revision or not all(map(has_no_effect, entries))
        batch = self._batches[-1] if self._batches else None
        if is_change or batch is None or batch.since is not None or batch.size_bytes > SHARED_BYTES_MAX:
            batch = _Batch(now if is_change else None, is_approximate=self.is_catching_up)
            self._batches.append(batch)
            size += BATCH_BYTES
        batch.entries += entries
        batch.size_bytes += size
        batch.revision = revision
        batch.time_ns = time_ns
        if is_change:
            self._last_change = batch.entries
        self.last_index = high
        self._revision = revision
        self.size_bytes += size
        self.added_bytes += size
        if self._needs_note_for_size:
            # A member that catches up applies many segments between two ticks. If it crashed after a flush
            # without their marks, it could not upload them.
            self._note_mark()
            self.notes.save()
        while self.size_bytes > self._environment.limits.memory_bytes_max:
            self._unloaded_since = self.oldest_change() or now
            self._drop_batch()
        burst_end = now + MARKS_BURST * MARK_S
        self._marks_used_until = min(max(self._marks_used_until, now), burst_end) + MARK_S
        self._next_mark_ns = time_ns + int((self._marks_used_until - burst_end) * NS_PER_S)

    def tick(self) -> None:
        """Add the latest entries, and save the notes."""
        self.add_applied()
        self._note_mark()
        self.notes.save()
        self._hold_files()

    def archived_to(self, index: int) -> None:
        """Drop the entries up to an index. The index may decrease if the timeline has changed."""
        self.archived_index = index
        while self._batches and self._batches[0].entries[-1].index <= index:
            self._drop_batch()
        del self.notes.marks[: bisect_right(self.notes.marks, index, key=_INDEX)]
        self._unloaded_since = None

    def oldest_change(self) -> float | None:
        """Return when the oldest entry with an effect was applied, on the member's clock."""
        if self.archived_index < self._boundary.index:
            if self._unloaded_since is None:
                age_ns = self._unix_ns() - min(
                    mark.time_ns for mark in (*self.notes.marks[:1], self._boundary)
                )
                self._unloaded_since = self._clock() - max(age_ns, 0) / NS_PER_S
            return self._unloaded_since
        return next((batch.since for batch in self._batches if batch.since is not None), None)

    @property
    def last_mark(self) -> Mark:
        return self._batches[-1].mark if self._batches else self._boundary

    def anchor(self) -> Anchor | None:
        """Return the anchor of the last request that changed the state; None if it is unknown."""
        requests = (
            entry
            for entry in reversed(self._last_change)
            if entry.data and not entry.type and not is_login(entry)
        )
        return next(map(Anchor.of, requests), None)

    def time_ns_of(self, index: int) -> int:
        """Return the earliest time by which an entry is known to have been applied."""
        marks = (self._boundary, *(batch.mark for batch in self._batches))
        return next((mark.time_ns for mark in marks if mark.index >= index), self._unix_ns())

    async def entry(self, index: int) -> Entry | None:
        """Return an applied entry, or None if the member no longer has it. Raises NotReady."""
        node = self._member.node
        if node.first_index <= index <= min(self._member.applied_index, node.last_index):
            return node.entries(index, index)[0]
        for batch in self._batches:
            if batch.entries[0].index <= index <= batch.entries[-1].index:
                return batch.entries[index - batch.entries[0].index]
        try:
            return (await self._read(index, [index]))[0]
        except EntryUnavailable:
            return None

    async def next_segment(self) -> tuple[list[Entry], list[Mark]]:
        """Return the entries of the next segment, starting after `archived_index`, and their marks.

        Raises:
            EntryUnavailable: the member no longer has the first entry.
            NotReady: the entries are not yet written to the write-ahead log.
        """
        after = self.archived_index
        segment_bytes = self._environment.limits.segment_bytes
        if after < self._boundary.index:
            noted = [mark for mark in self.notes.marks if after < mark.index <= self._boundary.index]
            marks = noted if noted and noted[-1].index == self._boundary.index else [*noted, self._boundary]
            entries = await self._read(after + 1, [mark.index for mark in marks])
            return entries, [mark for mark in marks if mark.index <= entries[-1].index]
        entries = []
        marks = []
        size = 0
        for batch in self._batches:
            if size >= segment_bytes and self.size_bytes - size >= segment_bytes:
                break
            entries += batch.entries
            marks.append(batch.mark)
            size += batch.size_bytes
        del entries[: after + 1 - entries[0].index]
        return entries, marks

    async def _read(self, low: int, ends: list[int]) -> list[Entry]:
        """Read the entries for one segment from the write-ahead log, starting at index `low`.

        Args:
            ends: the indexes that have a mark. The segment must end at one of them.
        """
        member = self._member
        segment_bytes = self._environment.limits.segment_bytes
        committed = min(member.applied_index, member.node.saved_index)
        term = member.node.term_at(committed)
        if term is None or committed < ends[-1]:
            raise NotReady
        bytes_max = self._environment.limits.unmarked_bytes_max + member.config.max_request_bytes

        def read() -> list[Entry]:
            entries: list[Entry] = []
            size = 0
            # The reader scans the files again for a range that ends after its last scan. Under load the last
            # mark keeps moving, so asking for all of them would scan the whole backlog for each segment.
            for end in ends:
                for data in self._reader.read(low + len(entries), end, (committed, term)):
                    if size > bytes_max:
                        raise EntryUnavailable(f"the entries from {low} on were applied without a backup")
                    entries.append(raft_codec.decode_entry(data))
                    size += len(data) + ENTRY_BYTES
                if size >= segment_bytes:
                    break
            return entries

        return await self._environment.in_thread(read)

    def _drop_batch(self) -> None:
        batch = self._batches.popleft()
        self._boundary = batch.mark
        self.size_bytes -= batch.size_bytes

    @property
    def _needs_note_for_size(self) -> bool:
        """Whether enough data was added to persist a mark. Segments read from the log end at such marks."""
        return self.added_bytes - self._noted_bytes > self._environment.limits.segment_bytes // 2

    def _note_mark(self) -> None:
        """Add the last mark to the notes, if enough time has passed or enough data was added."""
        marks = self.notes.marks
        last = self.last_mark
        if last.index <= (marks[-1].index if marks else self.archived_index):
            return
        since = self.oldest_change()
        age_s = 0.0 if since is None else self._clock() - since
        waited_s = (self._unix_ns() - marks[-1].time_ns) / NS_PER_S if marks else age_s
        if self._needs_note_for_size or waited_s >= max(NOTE_S, NOTE_AGE_SHARE * age_s):
            marks.append(last)
            self._noted_bytes = self.added_bytes
            del marks[: -self._environment.limits.notes_max]

    def _hold_files(self) -> None:
        """Make the write-ahead log retain unarchived entries, so that an outage of the store leaves no gap.

        Nothing is retained while the log's volume is low on space, or before the member has found its
        timeline.
        """
        volume = self._environment.volumes.by_name.get(WAL)
        has_room = volume is None or volume.available_bytes > 2 * PLENTY_BYTES
        is_needed = has_room and self.notes.place is not None
        storage = self._environment.storage
        storage.unarchived_index = max(self.archived_index + 1, self.needed_from)
        storage.hold_entries(storage.unarchived_index if is_needed else 0)
