"""`Backend`, the member's database: ordered buckets of bytes, with writes that are flushed in batches.

Reads look at three layers. The *open* batch gets all writes. The *frozen* batch is being written by the
committer thread. LMDB has the rest. `flush` freezes the open batch. When its transaction is on disk, the
event loop thread drops the frozen batch and renews its read transaction in one step, so no read sees a write
twice or misses it.

The write-ahead log makes writes durable, not the backend. `set_consistent` sets the last raft entry whose
effects are in the open batch. A flush writes this index in the same transaction, and after a restart the
later entries are applied again.

All calls come from one thread. An iterator must be finished before the next write.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator
from operator import itemgetter
from pathlib import Path
from time import perf_counter
from typing import Any, Final, Self

import lmdb

from etcdpy.backend.batch import Batch
from etcdpy.backend.buckets import CONSISTENT_INDEX, TERM, Bucket
from etcdpy.backend.committer import Committer, Done, Job, call_all, ignore, put_rows, write_batch
from etcdpy.backend.defragment import Copy
from etcdpy.backend.environment import MAP_BYTES, Database, remove_file
from etcdpy.backend.errors import (
    BackendClosed,
    BackendCorrupt,
    BackendError,
    BackendFull,
    explained,
    translate,
)
from etcdpy.backend.file_size import estimate_defragmented, estimate_growth
from etcdpy.backend.long_keys import CHUNK, Row, put_long
from etcdpy.backend.metrics import BackendMetrics
from etcdpy.backend.reader import AFTER, PIECE_ROWS_MAX, Reader
from etcdpy.backend.shelves import MISSING
from etcdpy.backend.volume import Spare

# A write to a random key of a large store costs one or two pages, and fewer in a larger batch. Therefore the
# committer pauses after each batch, for this multiple of the time that the batch took. The pause is limited,
# because after a crash more of the log has to be applied again.
PAUSE_RATIO: Final = 4
PAUSE_S_MAX: Final = 0.25
OPERATIONS_MAX: Final = 100_000

# The least that a defragmentation leaves free on the volume.
KEEP_FREE_BYTES_MIN: Final = 1 << 18

# File of a defragmentation in progress.
COPY_SUFFIX: Final = ".tmp"

CallSoon = Callable[[Callable[[], None]], object]


class Backend:
    """The database of one member: LMDB, and the open and the frozen batch of writes.

    Attributes:
        size_bytes: size of the file. Like the other sizes, it does not include unflushed changes.
        quota_bytes: the size that counts towards the quota (see `Tally`). Only a defragmentation lowers it.
        live_bytes: the part of `quota_bytes` that has data, including the history that is not compacted.
    """

    def __init__(
        self,
        path: Path,
        *,
        batch_interval_s: float,
        batch_operations_max: int,
        map_bytes: int,
        sync: bool,
        call_soon: CallSoon | None,
        on_failure: Callable[[BackendError], None],
        metrics: BackendMetrics | None = None,
    ) -> None:
        self.path = path
        self.metrics = BackendMetrics() if metrics is None else metrics
        self.batch_interval_s = batch_interval_s
        self.batch_operations_max = batch_operations_max
        self._map_bytes = map_bytes
        self._on_failure = on_failure
        self.failure: BackendError | None = None
        """Why nothing can be written any more, None if there was no error."""
        self._closed = False
        self._open = Batch()
        self._frozen = Batch()
        self._hidden: Batch | None = None  # the open batch of the other view, while writes are staged
        self._flushing = False
        self._flush_job: Job | None = None
        self._copy: Copy | None = None
        self._copy_started = 0.0
        self._old_files = 0
        self._keep_free_bytes = KEEP_FREE_BYTES_MIN
        self._spare = Spare(path.parent)
        self._defragmentations: list[Done] = []
        self._pages_in_use: int | None = None  # counted on demand, once per flush
        self._waiting: list[Done] = []
        self._flushed_at = 0.0
        self._pause_s = 0.0
        self._frozen_batches = 0
        self.flushed_batches = 0
        """Number of batches on disk."""
        self._observer: Callable[[Database], None] | None = None
        self._use(Database(path, map_bytes, sync=sync))
        try:
            self.consistent_index = self._stored_number(CONSISTENT_INDEX)
            self.consistent_term = self._stored_number(TERM)
        except (BackendCorrupt, lmdb.Error):
            self._close_database()
            raise
        self._copy_path = path.with_name(path.name + COPY_SUFFIX)
        remove_file(self._copy_path)
        self._flushed_index = self.consistent_index
        self._committer = None if call_soon is None else Committer(call_soon)

    @classmethod
    def open(
        cls,
        path: Path,
        *,
        batch_interval_s: float = 0.1,
        batch_operations_max: int = 10_000,
        map_bytes: int = MAP_BYTES,
        sync: bool = True,
        call_soon: CallSoon | None = None,
        on_failure: Callable[[BackendError], None] = ignore,
        metrics: BackendMetrics | None = None,
    ) -> Self:
        """Open or create the file.

        Args:
            sync: whether flushes are synced. Filling a new file is much faster without, and with one `sync`
                at the end. A crash before that leaves no usable database.
            call_soon: runs a callback on the event loop thread. Without it there is no committer thread, and
                `flush` writes at once.
            on_failure: called when nothing can be written any more.
        """
        with explained(path):
            return cls(
                path,
                batch_interval_s=batch_interval_s,
                batch_operations_max=batch_operations_max,
                map_bytes=map_bytes,
                sync=sync,
                call_soon=call_soon,
                on_failure=on_failure,
                metrics=metrics,
            )

    def close(self) -> None:
        """Flush and close the file. After a failure it is not flushed."""
        if self._closed:
            return
        if self.failure is None:
            self.flush_sync()
        self.abandon()

    def abandon(self) -> None:
        """Close the file without flushing, as after a crash."""
        if self._closed:
            return
        self.retire()
        self._closed = True
        if self._committer is not None:
            self._committer.close()
        if self._copy is not None:
            self._copy.close()
        self._spare.release()
        self._close_database()

    def retire(self) -> None:
        """End all flushes and defragmentations with an error, because another database replaces the file.

        Open views can be read until `abandon`.
        """
        if self.failure is None:
            self.failure = BackendClosed(f"{self.path} was closed or replaced")
        if self._copy is not None:
            self._copy.cancel()
            if self._committer is not None:
                self._committer.drain()

    def stop_writing(self) -> None:
        """Prevent further flushes, because the latest changes may be inconsistent after an error."""
        if self.failure is None:
            self.failure = BackendError("the member has failed, so its latest changes are not written")

    def explain(self, error: Exception) -> BackendError | None:
        """Translate an exception of a read. Return None if it did not come from the database."""
        return translate(error, self.path) if isinstance(error, lmdb.Error) else None

    def _close_database(self) -> None:
        self._reader.close()
        self._database.close()

    # ---- reads and writes

    def get(self, bucket: int, key: bytes) -> bytes | None:
        value = self._open_values[bucket].get(key, MISSING)
        if value is MISSING:
            if self._has_shelves:
                value = self._changed_value(bucket, key)
            else:
                value = self._frozen_values[bucket].get(key, MISSING)
            if value is MISSING:
                if 0 < len(key) <= CHUNK:
                    # Equals `Reader.get`, without the call: this is part of every request.
                    value = self._read(key, None, self._dbs[bucket])
                else:
                    value = self._reader.get(bucket, key)
        return value

    def get_many(self, bucket: int, keys: list[bytes]) -> list[bytes | None]:
        """Return the values of many keys. This is fastest if the bucket has no unflushed changes."""
        if not len(self._open.overlays[bucket]) and not len(self._frozen.overlays[bucket]):
            return self._reader.get_many(bucket, keys)
        return [self.get(bucket, key) for key in keys]

    def put(self, bucket: int, key: bytes, value: bytes) -> None:
        assert key, "a key has at least one byte"
        self._open_values[bucket][key] = value

    def delete(self, bucket: int, key: bytes) -> None:
        self._open_values[bucket][key] = None

    def items(self, bucket: int, start: bytes = b"", end: bytes | None = None) -> Iterator[Row]:
        """Iterate over the keys and values of [start, end) in order. `end=None` means to the last key."""
        for rows in self.pieces(bucket, start, end):
            yield from rows

    def pieces(
        self, bucket: int, start: bytes, end: bytes | None, first_rows: int = 0
    ) -> Iterator[list[Row]]:
        """Iterate like `items`, but in lists of rows, which is faster."""
        changed = self._changed_keys(bucket, start, end)
        if not changed:
            yield from self._reader.pieces(bucket, start, end, first_rows)
            return
        low = 0
        for rows in self._reader.pieces(bucket, start, end, first_rows):
            # Changed keys after the last row of this piece belong to a later one.
            high = bisect_right(changed, rows[-1][0], low)
            if high > low:
                merged = self._merged(bucket, rows, changed[low:high])
                low = high
                if merged:
                    yield merged
            else:
                yield rows
        rest = self._merged(bucket, [], changed[low:])
        if rest:
            yield rest

    def page(
        self, bucket: int, start: bytes, end: bytes | None, rows_max: int
    ) -> tuple[list[Row], bytes | None]:
        """Return the first rows of [start, end), about `rows_max`, and the start of the next page or None.

        For reads that continue after other work. No transaction stays open between two pages, so each page
        has the current rows.
        """
        stored = next(self._reader.pieces(bucket, start, end, rows_max), [])
        is_short = len(stored) < min(rows_max, PIECE_ROWS_MAX) and not self._reader.has_long_keys
        next_start = stored[-1][0] + AFTER if stored and not is_short else None
        changed = self._changed_keys(bucket, start, end if next_start is None else next_start, rows_max + 1)
        if len(changed) > rows_max:
            # New keys between two stored ones may be many more than a page.
            next_start = changed[rows_max]
            del changed[rows_max:]
            del stored[bisect_left(stored, next_start, key=itemgetter(0)) :]
        return self._merged(bucket, stored, changed), next_start

    def value_page(
        self, bucket: int, start: bytes, end: bytes | None, rows_max: int
    ) -> tuple[list[bytes], bytes | None]:
        """As `page`, but return only the values.

        Takes half the time if the range has no unflushed changes.
        """
        if self._reader.has_long_keys or self._changed_keys(bucket, start, end, 1):
            rows, next_start = self.page(bucket, start, end, rows_max)
            return [value for _, value in rows], next_start
        return self._reader.value_page(bucket, start, end, rows_max)

    def floor(self, bucket: int, start: bytes, end: bytes) -> Row | None:
        """Return the last row of [start, end). For buckets without long keys."""
        found: Row | None = None
        for row in self._reader.descend(bucket, start, end):
            value = self.get(bucket, row[0])
            if value is not None:
                found = (row[0], value)
                break
        for batch in (self._frozen, self._open):
            for key in reversed(batch.overlays[bucket].keys(start, end)):
                if found is not None and key <= found[0]:
                    break
                value = self.get(bucket, key)
                if value is not None:
                    found = (key, value)
                    break
        return found

    def last(self, bucket: int) -> Row | None:
        """Return the last row of a bucket without long keys."""
        return self.floor(bucket, b"", b"\xff" * CHUNK)

    # ---- staged writes

    def begin_staging(self) -> None:
        """Start a second open batch, for the writes of one entry that is applied in steps.

        Reads, writes and flushes use one of the two at a time. The caller must not flush the staged one, nor
        write to the other.
        """
        assert self._hidden is None, "writes are staged already"
        assert self._open.is_empty, "the backend has to be flushed before writes are staged"
        self._hidden = Batch()

    def switch_view(self) -> None:
        """Continue with the other open batch."""
        hidden = self._hidden
        assert hidden is not None, "no writes are staged"
        self._open.shelve()
        self._hidden, self._open = self._open, hidden
        self._use_batches()

    def end_staging(self) -> None:
        """Keep only the staged batch, which must be the current one."""
        assert self._hidden is not None, "no writes are staged"
        assert self._hidden.is_empty, "something was written beside the staged batch"
        self._hidden = None

    # ---- batches

    def set_consistent(self, index: int, term: int) -> None:
        """Note that the open batch has the effects of all raft entries up to `index`."""
        self.consistent_index = index
        self.consistent_term = term

    @property
    def pending_operations(self) -> int:
        """Number of operations that are not on disk yet."""
        return self._open.operations + self._frozen.operations

    @property
    def open_operations(self) -> int:
        """Number of operations that wait for the next flush."""
        return self._open.operations

    @property
    def is_flushing(self) -> bool:
        return self._flushing

    def should_flush(self, now: float) -> bool:
        """Whether a flush is due: after enough operations, or after the interval if anything has changed.

        If it is, the caller has to flush now, because the interval starts again. If the disk is slow, the
        pauses are longer and the batches larger.
        """
        if self._flushing or self.failure is not None:
            return False
        operations = sum(map(len, self._open_values)) + self._open.shelved  # `operations`, without a call
        since = now - self._flushed_at
        if operations >= self.batch_operations_max and since >= self._pause_s:
            self._flushed_at = now
            return True
        if since < max(self.batch_interval_s, self._pause_s) and operations < OPERATIONS_MAX:
            return False
        self._flushed_at = now
        return operations > 0 or self.consistent_index != self._flushed_index

    def flush(self, done: Done = ignore) -> None:
        """Write everything so far in the committer thread.

        `done(error)` is called once: with None when everything is on disk, or with the error if the write has
        failed or the backend was closed or replaced before. During a flush, the next one starts when it ends.
        """
        if self.failure is not None:
            done(self.failure)
        elif self._flushing:
            self._waiting.append(done)
        elif self._committer is None:
            done(self._try_flush())
        else:
            self._freeze()
            frozen, write = self._frozen, self._writer()
            self._flush_job = self._committer.submit(
                lambda: write(frozen), lambda error: self._flushed(frozen, done, error)
            )

    def _try_flush(self) -> BackendError | None:
        """Write everything before returning, and return the error if that fails."""
        try:
            self.flush_sync()
        except BackendError as error:
            return error
        return None

    def _writer(self) -> Callable[[Batch], None]:
        """Return a function that writes a batch to the database, and to the copy during a defragmentation."""
        database, copy, metrics = self._database, self._copy, self.metrics

        def write(batch: Batch) -> None:
            began = perf_counter()
            while True:
                try:
                    write_batch(database, batch, metrics)
                    break
                except BackendFull:
                    if not self._make_room(copy):
                        raise
            self._pause_s = min(PAUSE_RATIO * (perf_counter() - began), PAUSE_S_MAX)
            if copy is not None:
                copy.follow(batch)

        return write

    def _make_room(self, copy: Copy | None) -> bool:
        """Free space for a batch that has found the disk full. Return False if nothing is left to free."""
        if copy is None or not copy.can_be_discarded:
            return self._spare.release()
        copy.discard(BackendFull(f"{self.path.parent}: no space for the database beside its copy"))
        return True

    def flush_sync(self) -> None:
        """Write everything before returning. For shutdown, tools and tests."""
        if self.failure is not None:
            raise self.failure
        if self._committer is not None:
            self._committer.drain()
        if self._flushing:
            # The thread has written the frozen batch and reports that through the event loop, which may no
            # longer run. So the batch is finished here. A later report then only calls the callbacks.
            assert self._flush_job is not None, "only the committer leaves a flush unfinished"
            error = self._flush_job.error
            self._finish_flush(error)
            if error is not None:
                raise error
        self._freeze()
        try:
            self._writer()(self._frozen)
        except BackendError as failure:
            self._finish_flush(failure)
            raise
        self._finish_flush(None)

    def append(self, bucket: int, rows: list[Row]) -> None:
        """Write sorted rows at once and without a batch, to fill a new file. Raises BackendError."""
        assert self._committer is None, "only the committer thread may write"
        assert not self._open_values[bucket], f"bucket {bucket} has unflushed changes"
        if not rows:
            return
        database = self._database
        db, short = database.buckets[bucket], rows
        if any(len(key) > CHUNK for key, _ in rows):
            short = [row for row in rows if len(row[0]) <= CHUNK]
        tally = database.tally.copy()
        if bucket == Bucket.KEY:
            tally.add_rows(short)
        try:
            with database.env.begin(write=True) as txn:
                if short:
                    put_rows(txn, db, short)
                if len(short) < len(rows):
                    for key, value in rows:
                        if len(key) > CHUNK:
                            put_long(txn, bucket, db, database.tails, key, value)
                tally.store(txn, database.buckets)
        except lmdb.Error as error:
            raise translate(error, self.path) from error
        database.tally = tally
        self._reader.close()
        self._renew_reader()

    def sync(self) -> None:
        """Fsync all flushes so far, for a backend that was opened with `sync=False`."""
        try:
            self._database.env.sync(True)
        except lmdb.Error as error:
            raise translate(error, self.path) from error

    def _freeze(self) -> None:
        """Make the open batch the frozen one, which is written next, and start a new one."""
        assert not self._flushing, "one batch is written at a time"
        self._frozen = self._open
        self._open = Batch()
        self._use_batches()
        self._frozen.seal(self.consistent_index, self.consistent_term)
        self._flushing = True
        self._frozen_batches += 1

    def _flushed(self, batch: Batch, done: Done, error: BackendError | None) -> None:
        """Finish a flush that the committer reports, call `done`, and start the next flush if requested."""
        error = self.failure or error
        if batch is self._frozen and self._flushing:
            self._finish_flush(error)
        done(error)
        if self._waiting and not self._flushing:
            waiting, self._waiting = self._waiting, []
            self.flush(lambda failure: call_all(waiting, failure))

    def _finish_flush(self, error: BackendError | None) -> None:
        """Continue with the new state of the database. After an error, nothing can be written any more."""
        self._flushing = False
        if error is not None:
            self._fail(error)
            return
        self._flushed_index = self._frozen.consistent_index or self._flushed_index
        self.flushed_batches = self._frozen_batches
        if self._committer is not None and self._frozen.operations > OPERATIONS_MAX:
            self._committer.submit(self._frozen.discard, ignore)
        self._frozen = Batch()
        self._use_batches()
        self._reader.close()
        self._renew_reader()

    def _fail(self, error: BackendError) -> None:
        """Note that nothing can be written any more."""
        if self.failure is None:
            self.failure = error
            self._on_failure(error)

    # ---- defragmentation

    def defragment(self, done: Done) -> None:
        """Copy all rows in order into a new file with full pages, and continue with that file.

        Reads and writes continue meanwhile (see `Copy`). `done(error)` is called on the event loop thread.
        Open views keep the old file until they are closed.
        """
        if self.failure is not None:
            done(self.failure)
            return
        self._defragmentations.append(done)
        if self._copy is None:
            self._begin_copy()

    @property
    def is_defragmenting(self) -> bool:
        """Whether a copy, or the file that it has replaced, occupies space."""
        return self._copy is not None or self._old_files > 0

    def keep_free(self, size_bytes: int) -> None:
        """Let defragmentations fail before they leave less than this on the volume."""
        self._keep_free_bytes = max(size_bytes, KEEP_FREE_BYTES_MIN)
        if self._copy is not None:
            self._copy.keep_free_bytes = self._keep_free_bytes

    def _begin_copy(self) -> None:
        self._copy_started = perf_counter()
        self.metrics.defragmenting = 1
        self._copy = copy = Copy(
            self._database,
            self.path,
            self._copy_path,
            self._map_bytes,
            self.defragmented_bytes,
            self._keep_free_bytes,
        )
        if self._committer is not None:
            self._committer.submit(copy.step, self._copied)
            return
        try:
            while not copy.is_placed:
                copy.step()
        except BackendError as failure:
            self._copied(failure)
        else:
            self._copied(None)

    def _copied(self, error: BackendError | None) -> None:
        """Start the next step of the copy, or finish the defragmentation."""
        copy = self._copy
        assert copy is not None, "no copy is in progress"
        error = self.failure or error
        if error is None and not copy.is_placed:
            assert self._committer is not None, "a copy without a committer is complete at once"
            self._committer.submit(copy.step, self._copied)
            return
        if error is None:
            self._switch_to(copy.database)
        elif not self._closed:
            copy.close()
            if copy.is_placed:
                self._fail(error)
        self._copy = None
        self.metrics.defragmenting = 0
        self.metrics.defragments_s.observe(perf_counter() - self._copy_started)
        done = self._defragmentations.pop(0)
        waiting, self._defragmentations = self._defragmentations, []
        if error is None and self._committer is not None:
            # The caller expects the space of the old file to be free.
            self._old_files += 1
            self._committer.submit(lambda: None, lambda _: self._old_file_closed(done))
        else:
            done(error)
        for other in waiting:
            self.defragment(other)

    def _old_file_closed(self, done: Done) -> None:
        self._old_files -= 1
        done(None)

    def _switch_to(self, database: Database) -> None:
        """Use the copy from now on. It has all rows of the old file, and the writes in progress."""
        old = self._database
        self._reader.close()
        self._use(database)
        if self._committer is None:
            old.retire()
        else:  # the thread may still be writing to it, and unmapping a large file takes long
            self._committer.submit(old.retire, ignore)

    # ---- size and views

    @property
    def size_in_use_bytes(self) -> int:
        """Size of the pages that contain data. The others are free for later writes."""
        if self._pages_in_use is None:
            self._pages_in_use = self._reader.pages_in_use()
        return self._pages_in_use * self._database.page_bytes

    @property
    def defragmented_bytes(self) -> int:
        """Estimated size of the file after a defragmentation."""
        return estimate_defragmented(self._reader, self._database.tally, self.size_in_use_bytes)

    @property
    def growth_bytes(self) -> int:
        """Estimate of what the unflushed changes will add to the file."""
        free_bytes = self.size_bytes - self.size_in_use_bytes
        return estimate_growth(
            self._database, self._reader, [self._frozen, self._open], self.size_bytes, free_bytes
        )

    def keep_spare(self) -> None:
        """Occupy a little space, which a flush can use if another program fills the volume."""
        self._spare.take()

    @property
    def open_readers(self) -> int:
        """Number of open read transactions."""
        return self._database.open_readers

    def view(self) -> Reader:
        """Open a consistent view of what is on disk.

        Flush first if it needs the latest writes. Close it after use.
        """
        return self._database.view()

    def entries(self, bucket: int) -> int:
        """Return the number of rows of a bucket on disk, without unflushed changes."""
        return self._reader.entries(bucket)

    def observe_file(self, observer: Callable[[Database], None]) -> None:
        """Call `observer` with the current file: now, and after each flush and defragmentation."""
        self._observer = observer
        observer(self._database)

    def _use(self, database: Database) -> None:
        """Use this database from now on."""
        self._database = database
        self._dbs: list[Any] = database.buckets
        self._use_batches()
        self._renew_reader()

    def _use_batches(self) -> None:
        """Copy what `get` needs of the open and the frozen batch."""
        self._open_values = self._open.values
        self._frozen_values = self._frozen.values
        self._has_shelves = self._open.shelved + self._frozen.shelved > 0

    def _renew_reader(self) -> None:
        self._pages_in_use = None
        self._reader = self._database.reader()
        self._read = self._reader.read
        self.size_bytes = self._database.size_bytes
        tally = self._database.tally
        self.quota_bytes, self.live_bytes = tally.peak_bytes, tally.live_bytes
        if self._observer is not None:
            self._observer(self._database)

    def _stored_number(self, key: bytes) -> int:
        """Return a number in the META bucket, 0 if it is missing."""
        value = self._reader.get(Bucket.META, key)
        if value is not None and len(value) != 8:
            raise BackendCorrupt(f"meta/{key.decode()} has {len(value)} bytes instead of 8")
        return 0 if value is None else int.from_bytes(value, "big")

    def _changed_keys(self, bucket: int, start: bytes, end: bytes | None, limit: int = 0) -> list[bytes]:
        """Return the first `limit` (0: all) keys in [start, end) with unflushed changes, in order."""
        changed = self._open.overlays[bucket].keys(start, end, limit)
        frozen = self._frozen.overlays[bucket].keys(start, end, limit)
        if frozen:
            changed = sorted({*changed, *frozen})[: limit or None] if changed else frozen
        return changed

    def _changed_value(self, bucket: int, key: bytes) -> bytes | None:
        """Return the unflushed value of a key, None if it is deleted, or `MISSING`."""
        value = self._open.overlays[bucket].get(key)
        return self._frozen.overlays[bucket].get(key) if value is MISSING else value

    def _merged(self, bucket: int, rows: list[Row], changed: list[bytes]) -> list[Row]:
        """Return `rows` with the newer values of the changed keys, which are all in the range of `rows`."""
        if not changed:
            return rows
        merged: dict[bytes, bytes | None] = dict(rows)
        stored = len(merged)
        for key in changed:
            merged[key] = self._changed_value(bucket, key)
        if len(merged) == stored:
            return [(key, value) for key, value in merged.items() if value is not None]
        return [(key, value) for key in sorted(merged) if (value := merged[key]) is not None]
