"""Fetches the pages of committed entries before they are applied, if the file is larger than memory.

The waiting entries are divided into *batches*, which several threads fetch at the same time. Entries are
still applied in order: this module only tells how far that is possible without the disk. A large entry is
fetched in parts, each shortly before the steps that need it.
"""

from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from itertools import islice
from typing import Final

from etcdpy.server.apply.lookups import lookups_of_entry
from etcdpy.server.apply.stepped_write import STAGED_ROWS_MAX
from etcdpy.server.interfaces.scheduler import ROWS_MAX
from etcdpy.storage.backend.budget import UNLIMITED, StepBudget
from etcdpy.storage.backend.fetching import THREADS_MAX, Queue
from etcdpy.storage.backend.lookups import FETCHED_BYTES_MAX
lazy from etcdpy.raft.messages import Entry
lazy from etcdpy.state.mvcc.key_lookups import KeyLookups
lazy from etcdpy.storage.backend import Backend, Reader

# Limits on how far the fetches run ahead. Pages that wait too long are evicted again.
BATCH_ENTRIES_MAX: Final = 64
BATCHES_MAX: Final = 2 * THREADS_MAX
BATCH_BYTES_MAX: Final = FETCHED_BYTES_MAX // THREADS_MAX


class _Batch:
    """Consecutive entries that one thread fetches. The event loop ignores its progress while it runs.

    Attributes:
        fetched_index: the entries up to this index have been fetched completely.
        rows_ahead: the rows of the next entry that have been fetched, but not applied.
        is_paused: whether the last fetch has used up its budget. If it ends otherwise, no other one follows.
    """

    def __init__(self, entries: list[Entry], has_previous_watchers: bool) -> None:
        self._entries = deque(entries)
        self._has_previous_watchers = has_previous_watchers
        self._lookups: KeyLookups | None = None  # of the first of `_entries`
        self.last_index = entries[-1].index
        self.fetched_index = entries[0].index - 1
        self.rows_ahead = 0
        self.is_running = False
        self.is_paused = False

    def fetch(self, applied_index: int, view: Reader) -> Iterator[None]:
        """Fetch the next part. This runs in another thread."""
        budget = StepBudget(bytes_max=BATCH_BYTES_MAX, may_wait=True)
        while self._entries:
            entry = self._entries[0]
            if entry.index > applied_index and entry.data and not entry.type:
                if budget.bytes_left <= 0:
                    break
                if self._lookups is None:
                    self._lookups = lookups_of_entry(entry.data, self._has_previous_watchers)
                # An entry of up to `ROWS_MAX` rows is applied in one step, so it needs a whole budget.
                part = StepBudget(ROWS_MAX + 1, FETCHED_BYTES_MAX, may_wait=True)
                yield from self._lookups.fetch(part, view)
                budget.bytes_left -= FETCHED_BYTES_MAX - part.bytes_left
                if not self._lookups.is_done:
                    self.rows_ahead += ROWS_MAX + 1 - part.rows_left
                    break
            self._entries.popleft()
            self._lookups = None
            self.fetched_index = entry.index
            self.rows_ahead = 0
        self.is_paused = bool(self._entries)


class EntryFetches:
    """The fetches for one member's queue of committed entries.

    Args:
        on_fetched: called when more entries may be ready.
    """

    def __init__(self, waiting: deque[Entry], on_fetched: Callable[[], None]) -> None:
        self._waiting = waiting
        self._on_fetched = on_fetched
        self._batches: deque[_Batch] = deque()

    def clear(self) -> None:
        """Forget all fetches, because the database has been replaced."""
        self._batches.clear()

    def advance(self, backend: Backend, has_previous_watchers: bool, covered_index: int) -> int:
        """Start the fetches that are due, and return the last index that the next step may apply.

        If that is no waiting entry, `on_fetched` follows. The queue must not be empty.

        Args:
            has_previous_watchers: see `lookups_of`.
            covered_index: the entries up to this index need no fetch.
        """
        batches = self._batches
        applied_index = self._waiting[0].index - 1
        while batches and batches[0].last_index <= applied_index:
            batches.popleft()
        ready_index = max(applied_index, covered_index)
        self._start_batches(
            backend, has_previous_watchers, batches[-1].last_index if batches else ready_index
        )
        for batch in batches:
            if batch.is_running:
                return ready_index
            if batch.is_paused:
                ready_index = max(ready_index, batch.fetched_index)
                if ready_index > applied_index:
                    return ready_index
                if batch.fetched_index == applied_index and batch.rows_ahead >= STAGED_ROWS_MAX:
                    return ready_index + 1
                if self._start(backend, batch):
                    return ready_index
            ready_index = batch.last_index
        return ready_index if batches else UNLIMITED

    def count_step(self, rows: int) -> None:
        """Record that a step has applied `rows` rows of the first entry without finishing it."""
        if self._batches and self._batches[0].is_paused:
            self._batches[0].rows_ahead -= rows

    def _start_batches(self, backend: Backend, has_previous_watchers: bool, last_index: int) -> None:
        """Start fetching the entries after `last_index`, spread over the threads."""
        waiting = self._waiting
        first = last_index + 1 - waiting[0].index
        size = min(-((first - len(waiting)) // THREADS_MAX), BATCH_ENTRIES_MAX)
        while first < len(waiting) and len(self._batches) < BATCHES_MAX:
            batch = _Batch(list(islice(waiting, first, first + size)), has_previous_watchers)
            if not self._start(backend, batch):
                return
            self._batches.append(batch)
            first += size

    def _start(self, backend: Backend, batch: _Batch) -> bool:
        batch.is_paused = False
        lookups = partial(batch.fetch, self._waiting[0].index - 1)
        batch.is_running = backend.fetch(Queue.ENTRIES, lookups, partial(self._fetched, batch))
        return batch.is_running

    def _fetched(self, batch: _Batch) -> None:
        batch.is_running = False
        self._on_fetched()
