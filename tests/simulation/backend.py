"""An in-memory backend with the interface of `etcdpy.storage.backend.Backend`. A crash loses unflushed data.

`Database` represents the data on disk. A `MemoryBackend` works on its own copy and writes each batch back
atomically, together with the consistent index.
"""

from bisect import bisect_left, insort
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, cast
from zlib import crc32

from etcdpy.storage.backend import BackendClosed, BackendCorrupt, BackendError, Bucket, DamagedRecord
from etcdpy.storage.backend.batch import Batch
from etcdpy.storage.backend.checksums import record_crc, record_sum
from etcdpy.storage.backend.committer import call_all, ignore
from etcdpy.storage.backend.flush_schedule import INTERVAL_S, OPERATIONS_MAX, FlushSchedule
from etcdpy.storage.backend.metrics import BackendMetrics
from tests.simulation.database import Database, Tables, View, counted_bytes

if TYPE_CHECKING:
    import random
    from collections.abc import Callable

    from etcdpy.storage.backend import Reader
    from etcdpy.storage.backend.committer import Done
    from etcdpy.storage.backend.fetching import Lookups, Queue
    from tests.simulation.database import Change

    # A backend's state: the rows of each bucket, their sorted keys, the unflushed changes, and the digest.
    _View = tuple[list[dict[bytes, bytes]], list[list[bytes]], list[Change], int]
    CallLater = Callable[[float, Callable[[], None]], object]

# Buckets whose rows depend only on the applied entries. The rows of META, INDEX, LINKS, COUNTS and SUMS also
# depend on the progress of this member's compaction.
_REPLICATED = frozenset(Bucket) - {
    Bucket.META,
    Bucket.INDEX,
    Bucket.HISTORY,
    Bucket.LINKS,
    Bucket.COUNTS,
    Bucket.IDENTITY,
    Bucket.SUMS,
}
# Buckets whose deletions count towards the digest, because they come from log entries, not compaction.
_REMOVALS_COUNT = _REPLICATED - {Bucket.KEY}
# A fetch takes up to this long, so that later ones often overtake it.
FETCH_S_MAX = 0.01
# This share of the fetches is not started, and as many again end early and take ten times as long.
FAILED_FETCH_SHARE = 0.03
_KEY = Bucket.KEY.value
_SUMS = Bucket.SUMS.value


class MemoryBackend(Tables):
    """An in-memory working copy of a `Database`, flushed to it in batches.

    Args:
        database: the previously flushed data.
        submit: schedules the write of a batch, which is lost if the power fails first.
        on_record: called with every record of the KEY bucket when it is written, unless it is faulty.
        digests_records: whether the digest covers the records. It must not if a database may be copied that
            once had a wrong record. `on_record` still checks each of them.
        small_batch_wait_s: how long a small batch may wait for its flush.
    """

    growth_bytes = 0
    is_cold = False
    is_space_short = False
    lack_of_room: BackendError | None = None
    failure: BackendError | None = None
    path = Path("/member/snap/db")
    open_operations = 0
    frozen_operations = 0
    flushed_batches = 0

    def __init__(
        self,
        database: Database,
        submit: Callable[[Callable[[], None]], None],
        on_record: Callable[[bytes, bytes], None],
        *,
        digests_records: bool = True,
        small_batch_wait_s: float = 0.0,
    ) -> None:
        super().__init__(database)
        self.metrics = BackendMetrics()
        self._database = database
        self._submit = submit
        self._on_record = on_record
        self._digested = _REPLICATED if digests_records else _REMOVALS_COUNT
        self._changes: list[Change] = []
        self._frozen: tuple[list[Change], int, int, int] | None = None
        self._waiting: list[Done] = []
        self._small_batch_wait_s = small_batch_wait_s
        self._schedule = FlushSchedule(INTERVAL_S, small_batch_wait_s, OPERATIONS_MAX, database.index)
        self.consistent_index = database.index
        self.consistent_term = database.term
        self.digest = database.digest
        self._defragmentations = 0
        self._peak_bytes = 0  # includes records that were compacted before their flush
        self._hidden: _View | None = None
        self._cold_disk: tuple[random.Random, CallLater] | None = None
        self._fetched_view: View | None = None  # shared by the fetches, because a view is a copy

    # Writes.

    def put(self, bucket: int, key: bytes, value: bytes) -> None:
        assert key, "a key has at least one byte"
        if bucket == _KEY:
            if not self._database.is_faulty:
                self._on_record(key, value)
            self.touched_rows += 1
            self.put(_SUMS, key, record_sum(value))
        if bucket in self._digested:
            self.digest = crc32(value, crc32(key, self.digest ^ bucket))
        values = self._buckets[bucket]
        if key not in values:
            insort(self._ordered[bucket], key)
        values[key] = value
        self._changes.append((bucket, key, value))

    def put_record(self, revision: bytes, data: bytes) -> int:
        self.put(_KEY, revision, data)
        return record_crc(data)

    def delete(self, bucket: int, key: bytes) -> None:
        if bucket == _KEY:
            self.delete(_SUMS, key)
        elif bucket in _REMOVALS_COUNT:
            self.digest = crc32(key, self.digest ^ bucket ^ 0x8000)
        if self._buckets[bucket].pop(key, None) is not None:
            del self._ordered[bucket][bisect_left(self._ordered[bucket], key)]
        self._changes.append((bucket, key, None))

    def damage(self, bucket: int, key: bytes, value: bytes | None) -> None:
        """Change a flushed row, or remove it if `value` is None, as a failing disk would."""
        database = self._database
        self._fetched_view = None
        original = database.buckets[bucket][key]
        database.originals[bucket, key] = original
        views = [(self._buckets, self._ordered), *([self._hidden[:2]] if self._hidden else [])]
        for buckets, ordered in [*views, (database.buckets, None)]:
            if buckets[bucket].get(key) != original:  # an unflushed change hides the row
                continue
            if value is not None:
                buckets[bucket][key] = value
                continue
            del buckets[bucket][key]
            if ordered is not None:
                ordered[bucket].remove(key)

    # Staged writes.

    def begin_staging(self) -> None:
        assert self._hidden is None, "writes are staged already"
        assert not self._changes, "the backend has to be flushed before writes are staged"
        self._hidden = list(map(dict, self._buckets)), list(map(list, self._ordered)), [], self.digest

    def switch_view(self) -> None:
        assert self._hidden is not None, "no writes are staged"
        current = self._buckets, self._ordered, self._changes, self.digest
        self._buckets, self._ordered, self._changes, self.digest = self._hidden
        self._hidden = current

    def end_staging(self) -> None:
        assert self._hidden is not None, "no writes are staged"
        assert not self._hidden[2], "something was written beside the staged changes"
        self._hidden = None

    # Fetches.

    def make_cold(self, rng: random.Random, call_later: CallLater) -> None:
        """Behave like a file that is larger than memory, so that work waits for fetches."""
        self.is_cold = True
        self._cold_disk = (rng, call_later)

    def fetch(self, _queue: Queue, lookups: Lookups, done: Callable[[], None]) -> bool:
        """Make the lookups after a random delay, and then call `done`. Return whether that will happen."""
        if self._cold_disk is None or isinstance(self.failure, BackendClosed):
            return False
        rng, call_later = self._cold_disk
        if rng.random() < FAILED_FETCH_SHARE:
            return False
        ends_early = rng.random() < FAILED_FETCH_SHARE
        lookups_max = rng.randrange(4) if ends_early else None

        def run() -> None:
            self._look_up(lookups, lookups_max)
            done()

        call_later(FETCH_S_MAX * rng.random() * (10 if ends_early else 1), run)
        return True

    def _look_up(self, lookups: Lookups, lookups_max: int | None) -> None:
        if self._fetched_view is None:
            self._fetched_view = self.view()
        try:
            for _ in islice(lookups(cast("Reader", self._fetched_view)), lookups_max):
                pass
        except Exception:
            # A real fetch hides every error. Without damage, that would be a bug in its lookups.
            if not self._database.was_damaged:
                raise

    # Batches.

    def explain(self, error: Exception) -> BackendError | None:
        return error if isinstance(error, BackendCorrupt) else None

    def check_buckets(self) -> None:
        self.check_last_record()

    def stop_writing(self) -> None:
        """Fail all later flushes. A batch that is being written still reaches the database."""
        self.failure = self.failure or BackendError("the latest changes are not written")

    def abandon(self) -> None:
        """Fail all pending operations, as the real backend does. There is no file to close."""
        self.retire()

    def retire(self) -> None:
        """Fail all pending flushes and defragmentations, because another database replaced this one."""
        self.failure = BackendClosed("the database was replaced")

    def defragment(self, done: Done) -> None:
        """Reclaim the space of deleted records and call `done`. This takes as long as a flush."""

        def end() -> None:
            self._defragmentations -= 1
            try:
                self.view().check_records()
            except DamagedRecord as error:
                done(error)
                return
            self._peak_bytes = self._database.live_bytes
            self._database.peak_bytes = self._database.live_bytes
            done(self.failure)

        self._defragmentations += 1
        self._submit(end)

    @property
    def is_defragmenting(self) -> bool:
        return self._defragmentations > 0

    @property
    def quota_bytes(self) -> int:
        self._peak_bytes = max(self._peak_bytes, self._database.peak_bytes, self.live_bytes)
        return self._peak_bytes

    @property
    def live_bytes(self) -> int:
        """The size of all records. As in the real backend, a removal counts only after its flush."""
        size_bytes = self._database.live_bytes
        for changes in (self._frozen[0] if self._frozen else [], self._changes):
            records = {key: value for bucket, key, value in changes if bucket == _KEY}
            size_bytes += sum(counted_bytes(key, value) for key, value in records.items())
        return size_bytes

    @property
    def size_bytes(self) -> int:
        return self._database.peak_bytes

    @property
    def size_in_use_bytes(self) -> int:
        return self._database.live_bytes

    defragmented_bytes = size_in_use_bytes

    def keep_free(self, size_bytes: int) -> None:
        """Do nothing, because a simulated defragmentation needs no space for a copy."""

    def keep_spare(self) -> None:
        """Do nothing, because a simulated flush never runs out of space."""

    def check_free_pages(self) -> list[None]:
        """Return no steps, because a simulated database has no pages."""
        return []

    check_table_pages = check_free_pages

    def set_consistent(self, index: int, term: int) -> None:
        self.consistent_index = index
        self.consistent_term = term

    @property
    def is_flushing(self) -> bool:
        return self._frozen is not None

    @property
    def pending_operations(self) -> int:
        """The number of unflushed changes. Where batches do not wait, no work waits for them either."""
        if not self._small_batch_wait_s:
            return 0
        return len(self._changes) + (0 if self._frozen is None else len(self._frozen[0]))

    def should_flush(self, now: float) -> bool:
        if self._frozen is not None:
            return False
        if not self._schedule.is_due(now, len(self._changes), self.consistent_index) or self._may_wait(now):
            return False
        self._schedule.record_flush(now)
        return True

    def _may_wait(self, now: float) -> bool:
        if self.is_space_short or not self._small_batch_wait_s:
            return False
        batch = Batch()
        for bucket, key, value in self._changes:
            if bucket != _SUMS:  # a real flush computes the checksums itself
                batch.values[bucket][key] = value
        return self._schedule.may_wait(now, batch, self.consistent_index)

    def flush(self, done: Done = ignore) -> None:
        if self._frozen is not None:
            self._waiting.append(done)
            return
        if self.failure is None:
            self._freeze()
        self._submit(lambda: self._commit(done))

    def flush_unless_full(self, done: Done) -> None:
        self.flush(done)

    flush_before_staging = flush_unless_full

    def flush_sync(self) -> None:
        if self.failure is not None:
            raise self.failure
        self.commit_frozen()
        self._freeze()
        self.commit_frozen()

    def commit_frozen(self) -> None:
        """Write the frozen batch to the database."""
        if self._frozen is not None:
            changes, index, term, digest = self._frozen
            self._frozen = None
            database = self._database
            database.apply(changes)
            database.index = index
            database.term = term
            database.digest = digest
            self._schedule.flushed_index = index
            self.flushed_batches += 1
            self._fetched_view = None

    def view(self) -> View:
        """Return a copy of everything that has been flushed."""
        return View(self._database)

    def _freeze(self) -> None:
        assert self._frozen is None, "one batch is written at a time"
        self._frozen = (self._changes, self.consistent_index, self.consistent_term, self.digest)
        self._changes = []

    def _commit(self, done: Done) -> None:
        """Write the frozen batch, call `done`, and flush again if that was requested in the meantime."""
        self.commit_frozen()
        done(self.failure)
        if self._waiting and self._frozen is None:
            waiting, self._waiting = self._waiting, []
            self.flush(lambda error: call_all(waiting, error))
