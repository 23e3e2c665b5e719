"""Streams the database at one index as a bbolt file, encoding pages on demand without a temporary file.

Holding an LMDB read transaction open would prevent page reuse until the slowest receiver finishes. Only the
small buckets are therefore copied from a single view. The records of the `key` bucket are read in steps, and
each step reads the latest state. This is consistent because later writes only append records and compactions
are paused. The header must state the file's size and last page ID, so a first pass reads the records' sizes.
The second pass reads the records, and compares each with its checksum before it is encoded.
"""

from collections.abc import Callable, Iterator

from etcdpy.server.interfaces.extension import Extension
from etcdpy.server.snapshots.contents import describe, meta_rows
from etcdpy.state.mvcc.records import main_of
from etcdpy.storage import bolt
from etcdpy.storage.backend import ETCD_BUCKETS, NAMES, READ_ERRORS, Bucket
from etcdpy.storage.backend.budget import StepBudget
from etcdpy.storage.backend.outlines import Outline, read_outlines
from etcdpy.storage.backend.reader import AFTER
lazy from etcdpy.raft.messages import Snapshot
lazy from etcdpy.server.apply.steps import Steps
lazy from etcdpy.server.repair.damage_guard import Guard
lazy from etcdpy.state.mvcc import Store
lazy from etcdpy.storage.backend.long_keys import Row

# Approximate bytes of values read per step. Each reader buffers this much until the receiver consumes it.
STEP_BYTES = 256 * 1024

_COPIED = [bucket for bucket in ETCD_BUCKETS if bucket not in (Bucket.KEY, Bucket.META)]
# The buckets that `describe` reads.
_DESCRIBED = (Bucket.META, Bucket.CLUSTER, Bucket.MEMBERS, Bucket.MEMBERS_REMOVED, Bucket.V2)


class SnapshotAborted(OSError):
    """The member aborted a snapshot before it was completely read.

    Attributes:
        damage: the error for a client, if the cause is a damaged database.
    """

    def __init__(self, reason: str, damage: Exception | None = None) -> None:
        super().__init__(f"the snapshot was aborted: {reason}")
        self.reason = reason
        self.damage = damage


class CopiedRows:
    """An in-memory copy of some buckets, which a thread can read independently of the backend."""

    def __init__(self) -> None:
        self.buckets: dict[int, dict[bytes, bytes]] = {bucket: {} for bucket in _DESCRIBED}

    def get(self, bucket: int, key: bytes) -> bytes | None:
        return self.buckets[bucket].get(key)

    def items(self, bucket: int) -> Iterator[Row]:
        return iter(self.buckets[bucket].items())


class OpenSnapshot:
    """One snapshot, which several readers may share. It pauses compactions until it is closed.

    After creating it, flush the backend, then run `prepare` to completion.

    Attributes:
        head: the Raft snapshot for the same state. `prepare` omits the extension's data.
        revision: the revision of that state.
        has_extension: whether `head` must contain the extension's data.
        copied_bytes: the memory used by the copies of the small buckets.
        read_at: when the snapshot was last prepared or read.
        error: why the snapshot was aborted.
    """

    head: Snapshot
    version: str
    layout: bolt.DatabaseLayout

    def __init__(
        self,
        store: Store,
        clock: Callable[[], float],
        guard: Guard,
        *,
        is_for_followers: bool,
        has_extension: bool = False,
    ) -> None:
        self._guard = guard
        self._store = store
        self._clock = clock
        self.is_for_followers = is_for_followers
        self.has_extension = has_extension or is_for_followers
        self.revision = max(1, store.compact_revision)  # a compaction may have removed the newest record
        self.is_open = True
        self.error: SnapshotAborted | None = None
        self.readers = 0
        self.read_at = clock()
        self.copied_bytes = 0
        self._builder = bolt.DatabaseBuilder()
        self._copied: list[bytes] = []
        self._end = b""
        self._records = 0
        store.compactor.pauses += 1

    def close(self, error: SnapshotAborted | None = None) -> None:
        """Close the snapshot and resume compactions. If `error` is given, unfinished readers fail."""
        if self.is_open:
            self.is_open = False
            self.error = error
            self._copied.clear()
            self._store.compactor.pauses -= 1

    def note_progress(self) -> None:
        self.read_at = self._clock()

    def prepare(self, described: CopiedRows) -> Steps[None]:
        """Copy the small buckets and compute the file size, in steps. Fill `described` for `describe`."""
        with self._store.backend.view() as view:
            view.check_last_record()
            last = view.last(Bucket.KEY)
            self._end = b"" if last is None else last[0] + AFTER
            if last is not None:
                self.revision = max(self.revision, main_of(last[0]))
            for bucket in _DESCRIBED:
                if bucket is not Bucket.V2 or self.has_extension:
                    for rows in view.whole(bucket, self._store.rows_max):
                        described.buckets[bucket].update(rows)
                        yield len(rows)
            for bucket in _COPIED:
                for rows in view.whole(bucket, self._store.rows_max):
                    self._keep(self._builder.add(rows))
                    yield len(rows)
                self._keep(self._builder.end_bucket(NAMES[bucket]))
        self.head, self.version = describe(described, Extension)
        self._keep(self._builder.add(meta_rows(described, self.head.conf_state, self.version)))
        self._keep(self._builder.end_bucket(NAMES[Bucket.META]))
        builder = self._builder.fork(encode=False)
        for outlines in _row_lists(self._read_outlines):
            builder.add_outlines(outlines)
            self._records += len(outlines)
            yield len(outlines)
        builder.end_bucket(NAMES[Bucket.KEY])
        builder.finish()
        self.layout = builder.layout

    def _keep(self, pages: bytes) -> None:
        self._copied.append(pages)
        self.copied_bytes += len(pages)

    def _read_outlines(self, last: bytes) -> list[Outline]:
        return read_outlines(self._store.backend.database, last, self._end, self._store.rows_max)

    def _read_records(self, last: bytes) -> list[Row]:
        start = last + AFTER if last else b""
        with self._store.backend.view() as view:
            return view.sized_page(Bucket.KEY, start, self._end, StepBudget(self._store.rows_max, STEP_BYTES))

    @property
    def records_page(self) -> int:
        """The `key` bucket's first page. Its leaves are in order, and only the root follows the bucket."""
        return self._builder.next_page

    def pieces(self) -> Iterator[bytes]:
        """Yield the file in chunks, some of which are empty. Call `check` before each chunk."""
        yield self.layout.encode()
        yield from self._copied
        builder = self._builder.fork(encode=True)
        records = 0
        try:
            for rows in _row_lists(self._read_records):
                records += len(rows)
                yield builder.add(rows)
        except READ_ERRORS as error:
            damage = self._guard.explain(error)
            self.close(SnapshotAborted("the database is damaged", damage))
            self.check()
        last = builder.end_bucket(NAMES[Bucket.KEY]) + builder.finish()
        if (builder.layout, records) != (self.layout, self._records):
            raise SnapshotAborted("the records have changed while they were read")
        yield last

    def check(self) -> None:
        """Raise SnapshotAborted if the rest of the file cannot be read."""
        if self.error is not None:
            raise SnapshotAborted(self.error.reason, self.error.damage)
        if self._store.backend.failure is not None:
            raise SnapshotAborted(str(self._store.backend.failure))


def _row_lists[T](read: Callable[[bytes], list[tuple[bytes, T]]]) -> Iterator[list[tuple[bytes, T]]]:
    """Yield all rows in batches. No view stays open between batches, so defragmentation can run."""
    last = b""
    while rows := read(last):
        yield rows
        last = rows[-1][0]


class SnapshotReader:
    """Reads a snapshot for one caller. Close it, whether or not it was read to the end."""

    def __init__(self, snapshot: OpenSnapshot) -> None:
        self._snapshot: OpenSnapshot | None = snapshot
        self._pieces = snapshot.pieces()
        self._piece = b""
        self._offset = 0
        self.head = snapshot.head
        self.revision = snapshot.revision
        self.version = snapshot.version
        self.records_page = snapshot.records_page
        self.size_bytes = snapshot.layout.size_bytes
        self._unencoded_bytes = self.size_bytes
        snapshot.readers += 1

    def read(self, size: int, /) -> bytes:
        """Return the next `size` bytes, or fewer at the end of the file. The cost grows with `size`.

        Raises:
            SnapshotAborted: the member aborted the snapshot.
        """
        if self._snapshot is not None:
            self._snapshot.note_progress()
        parts = []
        while True:
            part = self._piece[self._offset : self._offset + size]
            parts.append(part)
            self._offset += len(part)
            size -= len(part)
            if not size or self._snapshot is None:
                return b"".join(parts)
            self._encode_piece(self._snapshot)

    def _encode_piece(self, snapshot: OpenSnapshot) -> None:
        snapshot.check()
        self._piece = next(self._pieces)
        self._offset = 0
        self._unencoded_bytes -= len(self._piece)
        if self._unencoded_bytes <= 0:
            assert next(self._pieces, None) is None, (
                f"more than the {self.size_bytes} bytes that were measured"
            )
            self.close()  # close early, so that compactions do not wait while the follower converts the file

    def close(self) -> None:
        """Close the reader. The snapshot closes when its last reader does."""
        snapshot, self._snapshot = self._snapshot, None
        if snapshot is not None:
            self._pieces = iter(())
            snapshot.readers -= 1
            if not snapshot.readers:
                snapshot.close()
