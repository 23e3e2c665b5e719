"""An in-memory backend with the interface of `etcdpy.storage.backend.Backend`. A crash loses unflushed data.

`Database` represents the data on disk. A `MemoryBackend` works on its own copy and writes each batch back
atomically, together with the consistent index.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from pathlib import Path
from typing import TYPE_CHECKING
from zlib import crc32

from etcdpy.storage.backend import BackendClosed, Bucket
from etcdpy.storage.backend.buckets import CONSISTENT_INDEX, TERM
from etcdpy.storage.backend.committer import call_all, ignore
from etcdpy.storage.backend.metrics import BackendMetrics
from etcdpy.storage.backend.reader import AFTER
from etcdpy.storage.backend.tally import record_bytes

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from etcdpy.storage.backend import BackendError
    from etcdpy.storage.backend.committer import Done

    Row = tuple[bytes, bytes]
    Change = tuple[int, bytes, bytes | None]
    # A backend's state: the rows of each bucket, their sorted keys, the unflushed changes, and the digest.
    _View = tuple[list[dict[bytes, bytes]], list[list[bytes]], list[Change], int]

# Buckets whose rows depend only on the applied entries. The rows of META, INDEX, LINKS and COUNTS also depend
# on the progress of this member's compaction.
_REPLICATED = frozenset(Bucket) - {
    Bucket.META,
    Bucket.INDEX,
    Bucket.HISTORY,
    Bucket.LINKS,
    Bucket.COUNTS,
    Bucket.IDENTITY,
}
# Buckets whose deletions count towards the digest, because they come from log entries, not compaction.
_REMOVALS_COUNT = _REPLICATED - {Bucket.KEY}
FLUSH_INTERVAL_S = 0.1
_KEY = Bucket.KEY.value
_POSITIONS = {CONSISTENT_INDEX: "index", TERM: "term"}


class Database:
    """The simulated data on disk: all buckets, the applied index and term, and a digest of all writes."""

    def __init__(self) -> None:
        self.buckets: list[dict[bytes, bytes]] = [{} for _ in Bucket]
        self.index = 0
        self.term = 0
        self.digest = 0
        self.live_bytes = self.peak_bytes = 0

    def copy(self) -> Database:
        """Return an independent copy of the database."""
        other = Database()
        other.buckets = [dict(bucket) for bucket in self.buckets]
        other.index, other.term, other.digest = self.index, self.term, self.digest
        other.live_bytes = other.peak_bytes = self.live_bytes
        return other

    def get(self, bucket: int, key: bytes) -> bytes | None:
        """Return one value. `META` includes the Raft position, as it does in a real database view."""
        if bucket == Bucket.META and key in _POSITIONS:
            return int(getattr(self, _POSITIONS[key])).to_bytes(8, "big")
        return self.buckets[bucket].get(key)

    def items(self, bucket: int, start: bytes = b"", end: bytes | None = None) -> Iterator[Row]:
        """Iterate over the rows of a bucket in order."""
        for key, value in sorted(self.buckets[bucket].items()):
            if key >= start and (end is None or key < end):
                yield key, value

    def apply(self, changes: list[Change]) -> None:
        """Apply a batch of changes."""
        for bucket, key, value in changes:
            if bucket == _KEY:
                self.live_bytes += _counted(key, value) - _counted(key, self.buckets[bucket].get(key))
            if value is None:
                self.buckets[bucket].pop(key, None)
            else:
                self.buckets[bucket][key] = value
        self.peak_bytes = max(self.peak_bytes, self.live_bytes)


def _counted(key: bytes, value: bytes | None) -> int:
    return 0 if value is None else record_bytes(len(key) + len(value))


class MemoryBackend:
    """An in-memory working copy of a `Database`, flushed to it in batches.

    Args:
        database: the previously flushed data.
        submit: schedules the write of a batch, which is lost if the power fails first.
        on_record: called with every record of the KEY bucket when it is written.

    Attributes:
        touched_rows: the number of rows scanned plus the number of records written.
    """

    growth_bytes = 0
    lack_of_room: BackendError | None = None
    failure: BackendError | None = None
    path = Path("/member/snap/db")
    pending_operations = open_operations = 0
    # Never incremented, because reads see all data whether or not it has been flushed.
    flushed_batches = 0

    def __init__(
        self,
        database: Database,
        submit: Callable[[Callable[[], None]], None],
        on_record: Callable[[bytes, bytes], None],
    ) -> None:
        self.metrics = BackendMetrics()
        self._database = database
        self._submit = submit
        self._on_record = on_record
        self._buckets: list[dict[bytes, bytes]] = [dict(bucket) for bucket in database.buckets]
        self._ordered = [sorted(bucket) for bucket in self._buckets]
        self._changes: list[Change] = []
        self._frozen: tuple[list[Change], int, int, int] | None = None
        self._waiting: list[Done] = []
        self._flushed_at = 0.0
        self._flushed_index = database.index
        self.consistent_index = database.index
        self.consistent_term = database.term
        self.digest = database.digest
        self.touched_rows = 0
        self._defragmentations = 0
        self._hidden: _View | None = None

    # Reads and writes.

    def get(self, bucket: int, key: bytes) -> bytes | None:
        return self._buckets[bucket].get(key)

    def get_many(self, bucket: int, keys: list[bytes]) -> list[bytes | None]:
        return list(map(self._buckets[bucket].get, keys))

    def put(self, bucket: int, key: bytes, value: bytes) -> None:
        assert key, "a key has at least one byte"
        if bucket == _KEY:
            self._on_record(key, value)
            self.touched_rows += 1
        if bucket in _REPLICATED:
            self.digest = crc32(value, crc32(key, self.digest ^ bucket))
        values = self._buckets[bucket]
        if key not in values:
            insort(self._ordered[bucket], key)
        values[key] = value
        self._changes.append((bucket, key, value))

    def delete(self, bucket: int, key: bytes) -> None:
        if bucket in _REMOVALS_COUNT:
            self.digest = crc32(key, self.digest ^ bucket ^ 0x8000)
        if self._buckets[bucket].pop(key, None) is not None:
            del self._ordered[bucket][bisect_left(self._ordered[bucket], key)]
        self._changes.append((bucket, key, None))

    def items(self, bucket: int, start: bytes = b"", end: bytes | None = None) -> Iterator[Row]:
        for rows in self.pieces(bucket, start, end):
            yield from rows

    def pieces(
        self, bucket: int, start: bytes, end: bytes | None, first_rows: int = 0
    ) -> Iterator[list[Row]]:
        values = self._buckets[bucket]
        keys = self._keys(bucket, start, end)
        size = first_rows or 64
        for low in range(0, len(keys), size):
            rows = [(key, values[key]) for key in keys[low : low + size]]
            self.touched_rows += len(rows)
            yield rows

    def page(
        self, bucket: int, start: bytes, end: bytes | None, rows_max: int
    ) -> tuple[list[Row], bytes | None]:
        values = self._buckets[bucket]
        rows = [(key, values[key]) for key in self._keys(bucket, start, end)[:rows_max]]
        self.touched_rows += len(rows)
        return rows, rows[-1][0] + AFTER if len(rows) == rows_max else None

    def value_page(
        self, bucket: int, start: bytes, end: bytes | None, rows_max: int
    ) -> tuple[list[bytes], bytes | None]:
        rows, next_start = self.page(bucket, start, end, rows_max)
        return [value for _, value in rows], next_start

    def floor(self, bucket: int, start: bytes, end: bytes | None) -> Row | None:
        keys = self._keys(bucket, start, end)
        return (keys[-1], self._buckets[bucket][keys[-1]]) if keys else None

    def last(self, bucket: int) -> Row | None:
        return self.floor(bucket, b"", None)

    def _keys(self, bucket: int, start: bytes, end: bytes | None) -> list[bytes]:
        ordered = self._ordered[bucket]
        low = bisect_left(ordered, start) if start else 0
        return ordered[low : None if end is None else bisect_left(ordered, end, low)]

    def entries(self, bucket: int) -> int:
        return len(self._buckets[bucket])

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

    # Batches.

    def explain(self, error: Exception) -> None:
        """Return None, because an in-memory database cannot be the cause of an error."""

    def check_buckets(self) -> None:
        """Do nothing, because the small buckets are never damaged."""

    def stop_writing(self) -> None:
        """Do nothing, because the simulation ends when a member fails."""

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
            self._database.peak_bytes = self._database.live_bytes
            done(self.failure)

        self._defragmentations += 1
        self._submit(end)

    @property
    def is_defragmenting(self) -> bool:
        return self._defragmentations > 0

    @property
    def quota_bytes(self) -> int:
        return self._database.peak_bytes

    @property
    def live_bytes(self) -> int:
        return self._database.live_bytes

    size_bytes = quota_bytes
    size_in_use_bytes = defragmented_bytes = live_bytes

    def keep_free(self, size_bytes: int) -> None:
        """Do nothing, because a simulated defragmentation needs no space for a copy."""

    def keep_spare(self) -> None:
        """Do nothing, because a simulated flush never runs out of space."""

    def set_consistent(self, index: int, term: int) -> None:
        self.consistent_index = index
        self.consistent_term = term

    @property
    def is_flushing(self) -> bool:
        return self._frozen is not None

    def should_flush(self, now: float) -> bool:
        if self._frozen is not None or now - self._flushed_at < FLUSH_INTERVAL_S:
            return False
        self._flushed_at = now
        return bool(self._changes) or self.consistent_index != self._flushed_index

    def flush(self, done: Done = ignore) -> None:
        if self._frozen is not None:
            self._waiting.append(done)
            return
        self._freeze()
        self._submit(lambda: self._commit(done))

    def flush_unless_full(self, done: Done) -> None:
        self.flush(done)

    flush_before_staging = flush_unless_full

    def flush_sync(self) -> None:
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
            database.index, database.term, database.digest = index, term, digest
            self._flushed_index = index

    def view(self) -> Database:
        """Return a copy of everything that has been flushed."""
        return self._database.copy()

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
