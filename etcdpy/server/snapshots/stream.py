"""A bbolt file of the database at one index, which exists nowhere: its pages are encoded while they are read.

An open LMDB view would keep all pages from being reused for as long as the slowest receiver takes. So only
the small buckets are copied from a view. The records of `key` are read in steps, each from the newest state:
later writes only append records, and compactions pause. They are read twice, because the file begins with its
size and the id of its last page.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from etcdpy import bolt
from etcdpy.backend import ETCD_BUCKETS, NAMES, Bucket
from etcdpy.backend.reader import AFTER
from etcdpy.mvcc.records import main_of
from etcdpy.server.extension import Extension
from etcdpy.server.snapshots.contents import describe, meta_rows

if TYPE_CHECKING:
    from collections.abc import Generator, Iterator

    from etcdpy.backend import Reader
    from etcdpy.backend.long_keys import Row
    from etcdpy.raft.messages import Snapshot
    from etcdpy.server.member import Member

# One step reads values of about this size. Each reader keeps them until its receiver has taken them.
STEP_BYTES = 256 * 1024

_COPIED = [bucket for bucket in ETCD_BUCKETS if bucket not in (Bucket.KEY, Bucket.META)]
# What `describe` reads.
_DESCRIBED = (Bucket.META, Bucket.CLUSTER, Bucket.MEMBERS, Bucket.MEMBERS_REMOVED, Bucket.V2)


class SnapshotAborted(OSError):
    """The member has ended a snapshot before it was read completely."""

    def __init__(self, reason: str) -> None:
        super().__init__(f"the snapshot was aborted: {reason}")
        self.reason = reason


class CopiedRows:
    """Buckets in memory, which a thread may read whatever happens to the backend."""

    def __init__(self) -> None:
        self.buckets: dict[int, dict[bytes, bytes]] = {bucket: {} for bucket in _DESCRIBED}

    def get(self, bucket: int, key: bytes) -> bytes | None:
        return self.buckets[bucket].get(key)

    def items(self, bucket: int) -> Iterator[Row]:
        return iter(self.buckets[bucket].items())


class OpenSnapshot:
    """One snapshot, which several readers may share. It pauses compactions until it is closed.

    Flush the backend after its creation, then run `prepare` to its end.

    Attributes:
        head: the raft snapshot of the same state. `prepare` leaves out the data of the extension.
        revision: the revision of that state.
        has_extension: whether `head` has to contain the data of the extension.
        copied_bytes: the memory that the small buckets take.
        read_at: when it was last prepared or read.
        error: why it was aborted.
    """

    head: Snapshot
    version: str
    layout: bolt.DatabaseLayout

    def __init__(self, member: Member, *, is_for_followers: bool, has_extension: bool = False) -> None:
        self._member = member
        self._store = store = member.state.store
        self.is_for_followers = is_for_followers
        self.has_extension = has_extension or is_for_followers
        self.revision = max(1, store.compact_revision)  # that compaction may have removed the last record
        self.is_open = True
        self.error: SnapshotAborted | None = None
        self.readers = 0
        self.read_at = member.clock()
        self.copied_bytes = 0
        self._builder = bolt.DatabaseBuilder()
        self._copied: list[bytes] = []
        self._end = b""
        self._records = 0
        store.compactor.pauses += 1

    def close(self, error: SnapshotAborted | None = None) -> None:
        """Let compactions continue. With an error, readers that have not finished fail."""
        if self.is_open:
            self.is_open = False
            self.error = error
            self._copied.clear()
            self._store.compactor.pauses -= 1

    def note_progress(self) -> None:
        self.read_at = self._member.clock()

    def prepare(self, described: CopiedRows) -> Generator[None, None, None]:
        """Copy the small buckets and measure the file, in steps. Fill `described` for `describe`."""
        with self._store.backend.view() as view:
            last = view.last(Bucket.KEY)
            self._end = b"" if last is None else last[0] + AFTER
            if last is not None:
                self.revision = max(self.revision, main_of(last[0]))
            for bucket in _DESCRIBED:
                if bucket is not Bucket.V2 or self.has_extension:
                    for rows in self._small_bucket(view, bucket):
                        described.buckets[bucket].update(rows)
                        yield
            for bucket in _COPIED:
                for rows in self._small_bucket(view, bucket):
                    self._keep(self._builder.add(rows))
                    yield
                self._keep(self._builder.end_bucket(NAMES[bucket]))
        self.head, self.version = describe(described, Extension)
        self._keep(self._builder.add(meta_rows(described, self.head.conf_state, self.version)))
        self._keep(self._builder.end_bucket(NAMES[Bucket.META]))
        builder = self._builder.fork(encode=False)
        for rows in self._record_lists():
            builder.add(rows)
            self._records += len(rows)
            yield
        builder.end_bucket(NAMES[Bucket.KEY])
        builder.finish()
        self.layout = builder.layout

    def _small_bucket(self, view: Reader, bucket: Bucket) -> Iterator[list[Row]]:
        start = b""
        while rows := next(view.pieces(bucket, start, None, self._store.rows_max), []):
            yield rows
            start = rows[-1][0] + AFTER

    def _keep(self, pages: bytes) -> None:
        self._copied.append(pages)
        self.copied_bytes += len(pages)

    def _record_lists(self) -> Iterator[list[Row]]:
        """Yield the records. No view is open between two lists, so a defragmentation may replace the file."""
        store, start = self._store, b""
        while True:
            with store.backend.view() as view:
                rows = view.sized_page(Bucket.KEY, start, self._end, store.rows_max, STEP_BYTES)
            if not rows:
                return
            yield rows
            start = rows[-1][0] + AFTER

    @property
    def records_page(self) -> int:
        """The first page of the bucket `key`. Only the root follows its pages, whose leaves are in order."""
        return self._builder.next_page

    def pieces(self) -> Iterator[bytes]:
        """Yield the file in pieces, some of which are empty. Call `check` before each."""
        yield self.layout.encode()
        yield from self._copied
        builder, records = self._builder.fork(encode=True), 0
        for rows in self._record_lists():
            records += len(rows)
            yield builder.add(rows)
        last = builder.end_bucket(NAMES[Bucket.KEY]) + builder.finish()
        if (builder.layout, records) != (self.layout, self._records):
            raise SnapshotAborted("the records have changed while they were read")
        yield last

    def check(self) -> None:
        """Raise SnapshotAborted if the rest of the file cannot be read."""
        if self.error is not None:
            raise SnapshotAborted(self.error.reason)
        if self._store.backend.failure is not None:
            raise SnapshotAborted(str(self._store.backend.failure))


class SnapshotReader:
    """Reads a snapshot for one caller. Implements `SnapshotSource` of the rpc package."""

    def __init__(self, snapshot: OpenSnapshot) -> None:
        self._snapshot: OpenSnapshot | None = snapshot
        self._pieces = snapshot.pieces()
        self._piece = b""
        self._offset = 0
        self.head = snapshot.head
        self.revision = snapshot.revision
        self.version = snapshot.version
        self.records_page = snapshot.records_page
        self.size_bytes = self._unencoded_bytes = snapshot.layout.size_bytes
        snapshot.readers += 1

    def read(self, size: int, /) -> bytes:
        """Return the next bytes, fewer than `size` only at the end. The work grows with `size`.

        Raises:
            SnapshotAborted: the member has ended the snapshot.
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
        self._piece, self._offset = next(self._pieces), 0
        self._unencoded_bytes -= len(self._piece)
        if self._unencoded_bytes <= 0:
            assert next(self._pieces, None) is None, (
                f"more than the {self.size_bytes} bytes that were measured"
            )
            self.close()  # a follower converts the file before it responds, and compactions need not wait

    def close(self) -> None:
        """End reading. The snapshot is closed with its last reader."""
        snapshot, self._snapshot = self._snapshot, None
        if snapshot is not None:
            self._pieces = iter(())
            snapshot.readers -= 1
            if not snapshot.readers:
                snapshot.close()
