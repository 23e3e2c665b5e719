"""Hashes of compactions, computed lazily on the first request.

For a compaction at revision C that follows one at P, the hash covers the surviving records up to C and the
removed records after P. It is reported with P as the compacted revision. Members compare these hashes, so any
other value for the same P and C would raise the CORRUPT alarm.

etcd computes the hash during the compaction, which reads all records. Our compaction reads only the records
that it removes, and keeps a *digest* of each: revision, length and CRC. A CRC can be extended over a block of
bytes given only the block's length and CRC. The hash can therefore be computed later, from the records that
are still stored and the digests of the removed ones.

The memory for digests is limited. A compaction that would exceed the limit first reads all records after P
(its *tail*) and keeps one digest per page, which is enough for its own hash. Older hashes that were not yet
computed are then lost. A restart loses all hashes.
"""

from bisect import bisect_left
from collections import deque
from collections.abc import Iterator
from heapq import merge
from typing import Final

from google_crc32c import extend

from etcdpy.foundation.memory import scale_to_memory
from etcdpy.state.mvcc.errors import Compacted
from etcdpy.state.mvcc.hash import DIGEST, STEP_ROWS, HashKV, hash_bucket_name, joined
from etcdpy.state.mvcc.record_pages import PAGE_BYTES, record_pages
from etcdpy.state.mvcc.records import REVISION_BYTES, encode_main, main_of
from etcdpy.storage.backend import Backend, Bucket
lazy from etcdpy.state.mvcc.compaction import ReadHold
lazy from etcdpy.state.mvcc.key_index import Row

HASHES_MAX: Final = 10
# Maximum number of digests in memory (26 bytes each).
DIGESTS_MAX: Final = scale_to_memory(50_000, 500_000)
# The digests of one or more steps form a sorted *run*. A run counts as at least this many digests, which
# bounds the number of runs to merge.
RUN_DIGESTS_MIN: Final = 64

_DIGEST_BYTES: Final = DIGEST.size


class CompactionHash:
    """The hash of one compaction, or the data needed to compute it.

    Attributes:
        previous: the revision of the preceding compaction.
        value: the hash, once it is computed.
        tail: length and CRC of each page of records after `previous`, if the compaction has read them.
        leaves_records: whether any record up to `revision` has survived.
        leaves_keys: whether any surviving record is not a tombstone.
    """

    def __init__(self, previous: int, revision: int) -> None:
        self.previous = previous
        self.revision = revision
        self.value: int | None = None
        self.tail: list[tuple[int, int]] | None = None
        self.leaves_records = False
        self.leaves_keys = False


class CompactionHashes:
    """The hashes of recent compactions, and the digests of the records that they removed."""

    def __init__(self) -> None:
        self.digests_max = DIGESTS_MAX
        self._hashes: dict[int, CompactionHash] = {}  # by revision, in ascending order
        self._runs: deque[tuple[int, bytes]] = deque()  # (compaction revision, sorted digests)
        self._digests = 0
        self._dropped_revision = -1  # compactions up to this revision have no digests

    def find(self, revision: int) -> CompactionHash | None:
        """Return the hash of the compaction at exactly this revision, if it is known or can be computed."""
        found = self._hashes.get(revision)
        if found is None or found.value is not None or self.has_digests(revision):
            return found
        has_tail = found.tail is not None and found.leaves_records
        return found if has_tail and revision == self._dropped_revision else None

    def known(self, revision: int) -> HashKV | None:
        """Return the hash of the compaction at exactly this revision, if it has been computed."""
        found = self._hashes.get(revision)
        return None if found is None or found.value is None else HashKV(found.value, found.previous, revision)

    @property
    def comparable_revisions(self) -> list[int]:
        """The revisions whose hashes can be compared with other members' hashes, oldest first.

        Compactions that left no key are excluded. For those, a member that has not yet applied the compaction
        computes a different hash, because by etcd's rules it includes the deleted records.
        """
        return [
            revision
            for revision, found in self._hashes.items()
            if found.leaves_keys and self.find(revision) is not None
        ]

    def add(self, finished: CompactionHash) -> None:
        self._hashes[finished.revision] = finished
        if len(self._hashes) > HASHES_MAX:
            oldest = min(self._hashes)
            del self._hashes[oldest]
            self.drop_digests(oldest)

    def has_digests(self, revision: int) -> bool:
        """Return whether digests are still kept for the compaction at this revision and for later ones."""
        return revision > self._dropped_revision

    def add_digests(self, revision: int, digests: list[bytes]) -> None:
        """Keep the digests of records that the compaction at `revision` has removed."""
        if digests and self.has_digests(revision):
            if self._runs and self._runs[-1][0] == revision and _weight(self._runs[-1][1]) == RUN_DIGESTS_MIN:
                digests.extend(_split(self._runs.pop()[1], 0))  # short steps must not use up the limit
                self._digests -= RUN_DIGESTS_MIN
            digests.sort()
            run = b"".join(digests)
            self._runs.append((revision, run))
            self._digests += _weight(run)
            while self._digests > self.digests_max:
                self.drop_digests(self._runs[0][0])

    def drop_digests(self, revision: int) -> None:
        """Discard the digests of the compactions up to this revision, and stop collecting them."""
        self._dropped_revision = max(self._dropped_revision, revision)
        while self._runs and self._runs[0][0] <= revision:
            self._digests -= _weight(self._runs.popleft()[1])

    def digests_for(self, wanted: CompactionHash) -> Iterator[bytes]:
        """Return the digests that a hash covers, in record order, followed by any later digests."""
        # If no record survives, etcd also hashes the older records, except tombstones at `previous`.
        own_start = encode_main(wanted.previous + 1) if wanted.leaves_records else b""
        runs = [
            _digests_from(run, own_start if revision == wanted.revision else b"")
            for revision, run in self._runs
            if revision >= wanted.revision
        ]
        return iter(merge(*runs))


class CompactionHashJob:
    """Computes the hash of a finished compaction, while `hold` blocks later compactions."""

    def __init__(
        self,
        backend: Backend,
        wanted: CompactionHash,
        digests: Iterator[bytes],
        hold: ReadHold,
        rows_max: int,
    ) -> None:
        self._backend = backend
        self._wanted = wanted
        self._digests = digests
        self._digest = next(digests, b"")
        self._hold = hold
        self._step_rows = min(STEP_ROWS, rows_max)
        self._value = hash_bucket_name(Bucket.KEY)
        self._steps = self._run()

    @property
    def result(self) -> HashKV:
        assert self._wanted.value is not None, "the job has not ended"
        return HashKV(self._wanted.value, self._wanted.previous, self._wanted.revision)

    def step(self) -> bool:
        if self._wanted.value is not None:
            return False
        if self._hold.is_broken:
            raise Compacted(f"the hash at revision {self._wanted.revision} has taken too long")
        return next(self._steps, False)

    def close(self) -> None:
        self._hold.release()

    def _run(self) -> Iterator[bool]:
        wanted = self._wanted
        end = encode_main((wanted.revision if wanted.tail is None else wanted.previous) + 1)
        for rows in record_pages(self._backend, b"", end, self._step_rows):
            if rows:
                yield from self._add_with_digests(rows, rows[-1][0])
            yield True
        yield from self._add_with_digests([], end)
        for length, crc in wanted.tail or []:
            self._value = _extend_by_digest(self._value, length, crc)
            yield True
        wanted.value = self._value

    def _add_with_digests(self, rows: list[Row], end: bytes) -> Iterator[bool]:
        """Extend the hash with `rows` and the digests of removed records before `end`, in record order."""
        added = 0
        step_digests = 0
        step_bytes = 0
        while self._digest and self._digest < end:
            record, length, crc = DIGEST.unpack(self._digest)
            place = bisect_left(rows, (record,), added)
            if place > added:
                self._value = extend(self._value, joined(rows[added:place]))
                added = place
            if not record[REVISION_BYTES] or main_of(record) != self._wanted.previous:
                self._value = _extend_by_digest(self._value, length, crc)
            self._digest = next(self._digests, b"")
            step_digests += 1
            step_bytes += length
            if step_digests == self._step_rows or step_bytes > PAGE_BYTES:
                step_digests = 0
                step_bytes = 0
                yield True
        self._value = extend(self._value, joined(rows[added:]))


def page_digest(rows: list[Row]) -> tuple[int, int]:
    """Return the total length and the CRC of consecutive records."""
    data = joined(rows)
    return len(data), extend(0, data)


def _extend_by_digest(value: int, length: int, crc: int) -> int:
    """Extend the CRC `value` over a block of bytes, given only the block's length and its own CRC.

    This works because a CRC is linear: the start value has the same effect on all blocks of equal length.
    """
    zeros = bytes(length)
    extended: int = extend(value, zeros) ^ extend(0, zeros) ^ crc
    return extended


def _weight(run: bytes) -> int:
    return max(len(run) // _DIGEST_BYTES, RUN_DIGESTS_MIN)


def _digests_from(run: bytes, start: bytes) -> Iterator[bytes]:
    """Return the digests in a run, starting at the revision `start`."""
    offsets = range(0, len(run), _DIGEST_BYTES)
    first = bisect_left(offsets, start, key=lambda offset: run[offset : offset + _DIGEST_BYTES])
    return _split(run, first * _DIGEST_BYTES)


def _split(run: bytes, start: int) -> Iterator[bytes]:
    for offset in range(start, len(run), _DIGEST_BYTES):
        yield run[offset : offset + _DIGEST_BYTES]
