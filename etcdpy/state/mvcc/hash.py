"""Hashes that members use to compare their data.

`HashKV` at revision R is the CRC-32C of the records in the KEY bucket up to R. Records up to the compacted
revision may or may not have been removed yet, so they are included only if a read at R needs them (the *keep
set*). Two members with equal histories therefore have equal hashes, however far their compactions have
progressed.

A hash reads all stored records. It runs in steps, and the event loop serves requests in between.
"""

from itertools import chain
from struct import Struct
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

from google_crc32c import extend

from etcdpy.proto.wire.key_values import key_of
from etcdpy.state.mvcc.errors import Compacted
from etcdpy.state.mvcc.index_borders import check_row
from etcdpy.state.mvcc.key_index import Row, check_version
from etcdpy.state.mvcc.past_entries import live_entry_before
from etcdpy.state.mvcc.record_pages import record_pages
from etcdpy.state.mvcc.records import REVISION_BYTES, encode_main, is_tombstone, main_of
from etcdpy.storage.backend import ETCD_BUCKETS, NAMES, Bucket, Reader
from etcdpy.storage.backend.buckets import CONSISTENT_INDEX, TERM

if TYPE_CHECKING:
    from collections.abc import Iterator

    from etcdpy.state.mvcc.compaction import ReadHold
    from etcdpy.state.mvcc.store import Store


_INDEX: Final = Bucket.INDEX.value

# Maximum records per step. A step takes about a millisecond, and reads fewer records if they are large.
STEP_ROWS: Final = 512

# This META key is not hashed, because it can differ between members with the same data.
STORAGE_VERSION: Final = b"storageVersion"
_NOT_HASHED: Final = frozenset({CONSISTENT_INDEX, TERM, STORAGE_VERSION})

# The digest of a record (see `compaction_hash`): its key, zero-padded if it has no tombstone mark, its length
# and its CRC.
DIGEST: Final = Struct(">18sII")
_pack_digest: Final = DIGEST.pack


class HashKV(NamedTuple):
    """The hash of the records up to `revision`, with the store's compacted revision at the time."""

    hash: int
    compact_revision: int
    revision: int


def hash_bucket_name(bucket: Bucket) -> int:
    """Return the CRC of a bucket's name, which seeds the hash of its records."""
    value: int = extend(0, NAMES[bucket])
    return value


def record_digest(record: bytes, data: bytes) -> bytes:
    """Return what a hash needs of a removed record. Digests sort in record order."""
    return _pack_digest(record, len(record) + len(data), extend(0, record + data))


def joined(rows: list[Row]) -> bytes:
    """Concatenate the keys and values of `rows`, which are the bytes that a hash covers."""
    return b"".join(chain.from_iterable(rows))


class KeepSet:
    """The records that a read at one revision needs: each key's newest record, unless it is a tombstone.

    No compaction may have removed any of them. The methods raise BackendCorrupt if the index is damaged.
    """

    def __init__(self, store: Store, revision: int) -> None:
        self._store = store
        self._before = encode_main(max(revision, 0) + 1)
        self._position: bytes | None = b""  # where `search` continues
        self.is_empty = True
        """Valid once `search` has finished. If the set is empty, etcd hashes every record."""

    def flags(self, records: list[Row]) -> list[bool]:
        """Return whether each record is in the keep set. No record may be newer than the set's revision."""
        newest = self._store.backend.get_many(_INDEX, [key_of(data) for _, data in records])
        return [self._keeps(row[0], row[1], entry) for row, entry in zip(records, newest, strict=True)]

    def _keeps(self, record: bytes, data: bytes, newest: bytes | None) -> bool:
        # Fast path for a key's newest record. Tombstones never match, as their keys are longer.
        if newest is not None and newest[:REVISION_BYTES] == record:
            check_version(newest, data)
            return True
        if is_tombstone(record):
            return False
        if not data:
            # The record that a restore writes to bump the revision has no key and is never replaced.
            return True
        entry = self._live_entry(key_of(data))
        return entry is not None and entry[:REVISION_BYTES] == record

    def search(self, rows_max: int) -> bool:
        """Read up to `rows_max` index rows to determine `is_empty`. Return whether more must be read."""
        if self._position is not None:
            rows, self._position = self._store.backend.page(_INDEX, self._position, None, rows_max, check_row)
            if any(self._live_entry(key) is not None for key, _ in rows):
                self._position = None
                self.is_empty = False
        return self._position is not None

    def _live_entry(self, key: bytes) -> bytes | None:
        return live_entry_before(self._store.backend, key, self._before, self._store.next_revision)


class RecordHash:
    """Computes a HashKV from records, for a given compacted revision and keep set."""

    def __init__(self, compact_revision: int, keep: KeepSet) -> None:
        self.value = hash_bucket_name(Bucket.KEY)
        self._compact_revision = compact_revision
        self._compacted = encode_main(max(compact_revision, 0) + 1)
        self._keep = keep

    def prepare(self, rows_max: int) -> bool:
        """Run one step of the setup that must precede `add`. Return whether more steps remain."""
        return self._compact_revision > 0 and self._keep.search(rows_max)

    def add(self, rows: list[Row]) -> None:
        """Add the next records."""
        if rows[0][0] < self._compacted:
            kept = self._keep.flags(rows)
            rows = [row for row, flag in zip(rows, kept, strict=True) if self._includes(row[0], flag)]
        self.value = extend(self.value, joined(rows))

    def _includes(self, record: bytes, kept: bool) -> bool:
        if record >= self._compacted:
            return True
        if not kept and not self._keep.is_empty:
            return False
        return not (is_tombstone(record) and main_of(record) == self._compact_revision)


class HashJob[T_co](Protocol):
    """A job that computes a hash in steps of about a millisecond each."""

    @property
    def result(self) -> T_co:
        """The hash. Valid only after the last step."""

    def step(self) -> bool:
        """Do the next step; return whether there is more to do."""

    def close(self) -> None:
        """Release the job's resources, whether or not it has finished."""


def run_job[T](job: HashJob[T]) -> T:
    """Run all steps of a job and return its result."""
    try:
        while job.step():
            pass
        return job.result
    finally:
        job.close()


class HashKVJob:
    """Computes HashKV at one revision, page by page. `hold` keeps compactions from removing its records."""

    def __init__(self, store: Store, revision: int, hold: ReadHold) -> None:
        self._step_rows = min(STEP_ROWS, store.rows_max)
        self._revision = revision
        self._compact_revision = store.compact_revision
        self._hold = hold
        self._records = RecordHash(store.compact_revision, KeepSet(store, revision))
        self._pages = record_pages(store.backend, b"", encode_main(max(revision, 0) + 1), self._step_rows)

    @property
    def result(self) -> HashKV:
        return HashKV(self._records.value, self._compact_revision, self._revision)

    def step(self) -> bool:
        if self._hold.is_broken:
            raise Compacted(f"the hash at revision {self._revision} has taken too long")
        if self._revision <= 0:  # there are no records up to revision 0
            return False
        if self._records.prepare(self._step_rows):
            return True
        rows = next(self._pages, None)
        if rows:
            self._records.add(rows)
        return rows is not None

    def close(self) -> None:
        self._hold.release()


class HashAllJob:
    """Hashes all of etcd's buckets from a single database view, for the Maintenance.Hash RPC."""

    def __init__(self, view: Reader) -> None:
        self._view = view
        self.result = 0
        self._steps = self._run(view)

    def step(self) -> bool:
        return next(self._steps, None) is not None

    def close(self) -> None:
        self._view.close()

    def _run(self, view: Reader) -> Iterator[int]:
        for bucket in ETCD_BUCKETS:
            self.result = extend(self.result, NAMES[bucket])
            for rows in view.whole(bucket):
                if bucket is Bucket.META:
                    rows = [row for row in rows if row[0] not in _NOT_HASHED]
                for start in range(0, len(rows), STEP_ROWS):
                    self.result = extend(self.result, joined(rows[start : start + STEP_ROWS]))
                    yield start
