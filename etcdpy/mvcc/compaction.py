"""Compaction: removes old history in small steps.

Compacting at revision C removes all records with a main revision up to C, except the newest one of each key.
That one is removed too if it is a tombstone older than C. (A tombstone of exactly C stays until the next
compaction, so that a watch from C still receives it.)

Readers see the compaction at once; the records are removed in the background. `scheduledCompactRev` is stored
with the request and `finishedCompactRev` at the end. Each step decides from the index which of the remaining
records are needed, so a member that stops halfway starts again at the first record and gets the same result.

Records and links are stored in the order of revisions, so whole pages become free. All links up to C are
removed, because every look-up ends at the newest entry up to C.

A compaction reads all records up to C, so it also computes their hash. The last few hashes are remembered:
members can be compared at a revision that both have compacted.
"""

from typing import Final

from etcdpy.backend import Backend, Bucket
from etcdpy.mvcc.errors import CorruptStore
from etcdpy.mvcc.hash import HashKV, KeepSet, RecordHash
from etcdpy.mvcc.key_index import Row, forget
from etcdpy.mvcc.metrics import StoreMetrics
from etcdpy.mvcc.records import REVISION_BYTES, encode_main, encode_revision, is_tombstone, key_of, main_of

_KEY: Final = Bucket.KEY.value
_LINKS: Final = Bucket.LINKS.value

SCHEDULED: Final = b"scheduledCompactRev"
FINISHED: Final = b"finishedCompactRev"

NOTHING_COMPACTED: Final = -1
HASHES_MAX: Final = 10


class Compaction:
    """The remaining work of one compaction.

    Attributes:
        leaves_keys: whether any key exists at the compacted revision.
    """

    def __init__(
        self, backend: Backend, revision: int, previous: int, metrics: StoreMetrics, *, hashes: bool
    ) -> None:
        self.revision = revision
        self._metrics = metrics
        self._previous = previous
        self._backend = backend
        self._keep = KeepSet(backend, revision, with_tombstones=True)
        # Records that an interrupted compaction has removed would be missing in a hash.
        self._hash = RecordHash(previous, self._keep) if hashes else None
        self._position = b""
        self._end = encode_main(revision + 1)
        self._first_batch = 0
        self.leaves_keys = False

    @property
    def result(self) -> HashKV | None:
        """The hash of the records before the compaction, after the last step."""
        return None if self._hash is None else HashKV(self._hash.value, self._previous, self.revision)

    def step(self, limit: int) -> bool:
        """Check about `limit` records and remove those not needed; return whether there are more."""
        if self._hash is not None and self._hash.prepare(limit):
            return True
        rows = self._next_rows(_KEY, limit)
        if rows:
            self._remove_records(rows)
        else:
            rows = self._next_rows(_LINKS, limit)  # links whose records have been removed already
        if not rows:
            return False
        position, self._position = self._position, rows[-1][0] + b"\x00"
        for row, _ in self._backend.items(_LINKS, position, self._position):
            self._backend.delete(_LINKS, row)
        return True

    def _next_rows(self, bucket: int, limit: int) -> list[Row]:
        """Return the next rows of a bucket up to the compacted revision."""
        backend = self._backend
        # No records up to the revision are added any more, and those that were removed are before the current
        # position. Once the batch that was open at the start is on disk, only the disk has to be read.
        if not self._position:
            self._first_batch = backend.open_batch
        is_stored = backend.flushed_batches > self._first_batch
        pieces = backend.stored_pieces if is_stored else backend.pieces
        return next(pieces(bucket, self._position, self._end, limit), [])

    def _remove_records(self, rows: list[Row]) -> None:
        kept = self._keep.flags(rows)
        if self._hash is not None:
            self._hash.add(rows, kept)
        if not self.leaves_keys:
            self.leaves_keys = any(
                flag and not is_tombstone(row[0]) for row, flag in zip(rows, kept, strict=True)
            )
        for (record, data), flag in zip(rows, kept, strict=True):
            if not flag:
                forget(self._backend, key_of(data), record[:REVISION_BYTES])
                self._backend.delete(_KEY, record)
                self._metrics.compacted_records += 1


class ReadHold:
    """Keeps compactions from removing records that a read in several steps still needs.

    No compaction at a revision above `revision` removes anything until `release` is called. If that takes too
    long, `Compactor.break_holds` sets `is_broken`, and the read fails.
    """

    __slots__ = ("_holds", "is_broken", "revision")

    def __init__(self, holds: "set[ReadHold]", revision: int) -> None:
        self._holds = holds
        self.revision = revision
        self.is_broken = False
        holds.add(self)

    def release(self) -> None:
        self._holds.discard(self)


class Compactor:
    """The scheduled, running and finished compactions of one store.

    Attributes:
        revision: the oldest revision that readers may use, -1 if nothing was compacted.
        finished_revision: the revision of the last compaction that has removed its records.
        is_pending: whether `step` has work.
        pauses: the number of snapshots that read the records. While there is one, `step` changes nothing.
    """

    def __init__(self, backend: Backend, metrics: StoreMetrics) -> None:
        self._backend = backend
        self._metrics = metrics
        self.finished_revision = _stored_revision(backend, FINISHED)
        self.revision = max(_stored_revision(backend, SCHEDULED), self.finished_revision)
        self._waiting: list[Compaction] = []
        # By revision, each with whether it can be compared with other members' hashes.
        self._hashes: dict[int, tuple[HashKV, bool]] = {}
        self._holds: set[ReadHold] = set()
        self.pauses = 0
        self.is_pending = self.revision > self.finished_revision
        if self.is_pending:  # it was interrupted
            self._waiting.append(
                Compaction(backend, self.revision, self.finished_revision, metrics, hashes=False)
            )

    def schedule(self, revision: int) -> None:
        previous = self.revision
        assert revision > previous, f"compaction at {revision} after {previous}"
        self._waiting.append(Compaction(self._backend, revision, previous, self._metrics, hashes=True))
        self.revision = revision
        self.is_pending = True
        self._backend.put(Bucket.META, SCHEDULED, encode_revision(revision))

    def hold(self, revision: int) -> ReadHold:
        """Keep all records that reads at `revision` or later need."""
        return ReadHold(self._holds, revision)

    @property
    def is_held(self) -> bool:
        """Whether reads still need records that the next step would remove."""
        if not self._holds or not self._waiting:
            return False
        revision = self._waiting[0].revision
        return any(hold.revision < revision for hold in self._holds)

    def break_holds(self) -> None:
        """Let the next compaction continue. The reads that it has waited for fail."""
        revision = self._waiting[0].revision
        for hold in [hold for hold in self._holds if hold.revision < revision]:
            hold.is_broken = True
            hold.release()

    def step(self, limit: int = 1000) -> bool:
        """Check about `limit` records, none while the compaction is held; return whether work remains."""
        if self.pauses:
            return self.is_pending
        if self._waiting and not self.is_held and not self._waiting[0].step(limit):
            self._finish(self._waiting.pop(0))
            self.is_pending = bool(self._waiting)
        return self.is_pending

    def hash_at(self, revision: int) -> HashKV | None:
        """Return the hash that the compaction at exactly this revision has computed, if it is remembered."""
        found = self._hashes.get(revision)
        return None if found is None else found[0]

    @property
    def hashes(self) -> list[HashKV]:
        """The remembered hashes that can be compared with those of other members, oldest first.

        Hashes of compactions that left no key are missing: a member that has not applied the compaction yet
        computes another hash, because by etcd's rules it then includes the deleted records.
        """
        return [found for _, (found, is_comparable) in sorted(self._hashes.items()) if is_comparable]

    def _finish(self, compaction: Compaction) -> None:
        assert compaction.revision > self.finished_revision, (
            f"compaction at {compaction.revision} ends after that at {self.finished_revision}"
        )
        self.finished_revision = compaction.revision
        self._backend.put(Bucket.META, FINISHED, encode_revision(compaction.revision))
        if compaction.result is not None:
            self._hashes[compaction.revision] = compaction.result, compaction.leaves_keys
            if len(self._hashes) > HASHES_MAX:
                del self._hashes[min(self._hashes)]


def _stored_revision(backend: Backend, name: bytes) -> int:
    data = backend.get(Bucket.META, name)
    if data is None:
        return NOTHING_COMPACTED
    if len(data) != REVISION_BYTES:
        raise CorruptStore(f"meta/{name.decode()} has {len(data)} bytes instead of {REVISION_BYTES}")
    return main_of(data)
