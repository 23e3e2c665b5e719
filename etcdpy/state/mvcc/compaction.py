"""Compaction: remove old history in small steps.

Compacting at revision C removes all records with a main revision up to C, except the newest record of each
key. That record is removed too if it is a tombstone older than C. (A tombstone at exactly C stays until the
next compaction, so that a watch starting at C still receives it.)

Each link (see `key_index`) up to C points to a record that was replaced. Records that were never replaced are
not read, so the cost of a compaction is proportional to what it removes. A tombstone is removed together with
its own link. Tombstones without a link are those that the previous compaction kept at its revision. A key's
records are removed oldest first, so a snapshot taken between two steps never has a put without the tombstone
that followed it.

Adjacent links may point to records anywhere in the file, and a flush writes every changed page. Links are
therefore processed in *windows*, and the records of a window are removed in sorted order, so that each page
is written once per window.

Readers see the compaction immediately, while the records are removed in the background. `scheduledCompactRev`
is stored when the request is applied, and `finishedCompactRev` at the end. A link is removed after its
record, so a member that stops halfway resumes with the remaining links.

A link has no checksum, so it is compared with its two records before one of them is removed. A damaged record
is removed like any other, which is how a single member gets rid of it. Damage is reported, and the compaction
then has no hash.
"""

from functools import partial
from heapq import merge
from itertools import islice
from typing import TYPE_CHECKING, Final, Protocol

from etcdpy.proto.wire.integers import read_u32
from etcdpy.state.mvcc.compaction_hash import CompactionHash, CompactionHashes, CompactionHashJob, page_digest
from etcdpy.state.mvcc.errors import FINDINGS_MAX, CorruptStore, Finding
from etcdpy.state.mvcc.hash import record_digest
from etcdpy.state.mvcc.key_index import (
    TOMBSTONE_BYTES,
    Row,
    clearly_describes,
    describes,
    forget,
    record_key,
    replaced_record,
    split_link,
)
from etcdpy.state.mvcc.record_pages import PAGE_BYTES, record_pages
from etcdpy.state.mvcc.records import (
    REVISION_BYTES,
    TOMBSTONE_MARK,
    encode_main,
    encode_revision,
    is_tombstone,
    main_of,
)
from etcdpy.storage.backend import Backend, Bucket, DamagedRecord, Reader
from etcdpy.storage.backend.budget import StepBudget
from etcdpy.storage.backend.lookups import FETCHED_BYTES_MAX, fetch_page, fetch_records
from etcdpy.storage.backend.reader import AFTER

if TYPE_CHECKING:
    from collections.abc import Generator, Iterator

    from etcdpy.state.mvcc.metrics import StoreMetrics
    from etcdpy.state.mvcc.values import Values
    from etcdpy.storage.backend.fetching import Lookups
    from etcdpy.storage.backend.layers import Layers

_KEY: Final = Bucket.KEY.value
_INDEX: Final = Bucket.INDEX.value
_LINKS: Final = Bucket.LINKS.value
_SUMS: Final = Bucket.SUMS.value

SCHEDULED: Final = b"scheduledCompactRev"
FINISHED: Final = b"finishedCompactRev"

NOTHING_COMPACTED: Final = -1
# To prepare its hash, a large compaction may read this many records for each record that it removes.
TAIL_ROWS_PER_LINK: Final = 8
# Maximum pages of links that are sorted together as one window. At 1,000 links per page, that is 18 MB.
WINDOW_RUNS_MAX: Final = 1024
# On a cold backend, the records of this many links are fetched together.
FETCHED_LINKS: Final = 64


class Compaction:
    """The remaining work of one compaction.

    Args:
        previous: the revision of the preceding compaction, which finishes before this one starts.
        is_resumed: whether it was scheduled before the store was opened. This member, or the member that sent
            the snapshot, may already have removed some records, so a resumed compaction has no hash.
        findings: receives the damage that the compaction meets.

    Attributes:
        unfetched: what the next step or its flush will probably read from the disk.
    """

    def __init__(
        self,
        backend: Backend,
        revision: int,
        previous: int,
        metrics: StoreMetrics,
        hashes: CompactionHashes,
        findings: list[Finding],
        values: Values,
        *,
        is_resumed: bool,
    ) -> None:
        self.revision = revision
        self.unfetched: Lookups | None = None
        self._backend = backend
        self._previous = previous
        self._metrics = metrics
        self._hashes = hashes
        self._findings = findings
        self._values = values
        self._is_resumed = is_resumed
        self._has_hash = not is_resumed
        self._unlinked: dict[bytes, bytes] = {}  # for each key, the revision of its newest damaged link
        self._budget = StepBudget()
        self._hash = CompactionHash(previous, revision)
        self._end = encode_main(revision + 1)
        self._position: bytes | None = b""  # start of the next window in LINKS
        self._rows_max = 1
        self._is_put = bytearray()  # for each link of the window, whether a put has its revision
        self._expects_tombstone = False
        self._digests: list[bytes] = []  # digests of the records removed in the current step
        self._steps = self._run()

    def step(self, limit: int) -> bool:
        """Read about `limit` rows and remove the obsolete records. Return whether work remains."""
        self._rows_max = limit
        self._budget = StepBudget(bytes_max=PAGE_BYTES)
        self.unfetched = None
        has_more = next(self._steps, False)
        self._hashes.add_digests(self.revision, self._digests)
        self._digests = []
        return has_more

    def _put_off(self, lookups: Lookups) -> None:
        self.unfetched = lookups

    def _fetch_links(self, start: bytes) -> Iterator[bool]:
        """On a cold backend, end the step so that a page of links can be fetched."""
        if self._backend.is_cold:
            self._put_off(partial(fetch_page, _LINKS, start, self._rows_max))
            yield True

    def _record_pages(self, start: bytes, end: bytes) -> Iterator[list[Row]]:
        """Yield pages of records. The step must end after each of them."""
        return record_pages(self._backend, start, end, self._rows_max, self._put_off)

    def _run(self) -> Iterator[bool]:
        if self._is_resumed:
            self._hashes.drop_digests(self.revision)
        else:
            yield from self._unless_damaged(self._read_tail_if_large())
        while self._position is not None:
            yield from self._remove_window()
        yield from self._remove_unlinked_tombstones()
        if self._has_hash:
            yield from self._unless_damaged(self._find_survivor())
        if self._has_hash:
            self._hashes.add(self._hash)

    def _unless_damaged(self, steps: Iterator[bool]) -> Iterator[bool]:
        """Run a scan that only the hash needs, and give it up at a damaged record."""
        try:
            yield from steps
        except DamagedRecord as error:
            self._report(Finding(str(error), None, True))

    def _read_tail_if_large(self) -> Iterator[bool]:
        """If per-record digests may not fit, compute one digest per page of records since `previous`."""
        if 2 * (self._backend.entries(_LINKS) + self._backend.pending_operations) <= self._hashes.digests_max:
            return
        links = 0
        position: bytes | None = b""
        while position is not None:
            yield from self._fetch_links(position)
            values, position = self._backend.value_page(_LINKS, position, self._end, self._rows_max)
            links += len(values)
            yield True
        if 2 * links <= self._hashes.digests_max:  # up to two digests per link: record and tombstone
            return
        tail: list[tuple[int, int]] = []
        rows_left = TAIL_ROWS_PER_LINK * links
        for rows in self._record_pages(encode_main(self._previous + 1), self._end):
            rows_left -= len(rows)
            if rows_left < 0:
                return
            if rows:
                tail.append(page_digest(rows))
            yield True
        self._hash.tail = tail
        self._hashes.drop_digests(self.revision)

    def _remove_window(self) -> Iterator[bool]:
        """Process the next window of links: remove the records they point to, then the links."""
        start = self._position
        runs: list[Iterator[bytes]] = []
        self._is_put = bytearray()
        while self._position is not None and len(runs) < min(self._rows_max, WINDOW_RUNS_MAX):
            yield from self._fetch_links(self._position)
            links, self._position = self._backend.page(_LINKS, self._position, self._end, self._rows_max)
            needs_digests = self._hashes.has_digests(self.revision)
            replaced: list[bytes] = []
            for place, (revision, link) in enumerate(links):
                if not place % FETCHED_LINKS and self._backend.is_cold:
                    ends = _records_of(links[place : place + FETCHED_LINKS])
                    self._put_off(partial(fetch_records, ends, FETCHED_BYTES_MAX))
                if self.unfetched is not None or self._budget.spend():
                    yield True
                entry = split_link(link)[0]
                record = replaced_record(entry)
                old = self._read(record) if needs_digests else self._peek(record)
                if self._is_replaced(entry, revision, record, old):
                    replaced.append(record_digest(record, old or b"") if needs_digests else _padded(record))
                    self._values.discard(entry)
            runs.append(_sorted_run(replaced))
            yield True
        yield from self._remove_unlinked_records()
        records = iter(merge(*runs))
        while batch := list(islice(records, self._rows_max)):
            yield from self._remove_replaced(batch)
            yield True
        is_put = iter(self._is_put)
        while start is not None:
            start = yield from self._remove_links(start, self._position or self._end, is_put)
            yield True

    def _is_replaced(self, entry: bytes, revision: bytes, record: bytes, old: bytes | None) -> bool:
        """Check the link from `revision` to `entry`. Return whether the entry's record is to be removed.

        Args:
            record, old: the key of that record, and its data if it exists.
        """
        key = record_key(self._peek_revision(revision))
        if len(record) >= REVISION_BYTES and record < revision:
            if old is None and (self._is_resumed or is_tombstone(record)):
                return True  # removed already, except for the checksum of a record that was lost
            if key and clearly_describes(entry, key, old or b""):
                return True
            if key and key == record_key(old or b"") and describes(entry, record, old or b""):
                return True
            # One damaged record explains the difference, so the link is right.
            if self._is_damaged(record):
                return True
            if self._is_damaged(revision) or self._is_damaged(revision + TOMBSTONE_MARK):
                return old is not None and describes(entry, record, old)
        reason = f"the link at revision {main_of(revision)} does not match its records"
        self._report(Finding(reason, key or None))
        if key and not self._is_damaged(revision) and not self._is_damaged(revision + TOMBSTONE_MARK):
            self._unlinked[key] = revision
        return False

    def _peek_revision(self, revision: bytes) -> bytes:
        """Return the put or the tombstone of the next link, or b"". Note which of them it is."""
        # Deletions come in series, so the kind of the previous link saves most failed lookups.
        is_deletion = self._expects_tombstone
        data = self._peek(revision + TOMBSTONE_MARK if is_deletion else revision)
        if not data:
            is_deletion = not is_deletion
            data = self._peek(revision + TOMBSTONE_MARK if is_deletion else revision)
        self._expects_tombstone = is_deletion
        self._is_put.append(1 if data and not is_deletion else 0)
        return data or b""

    def _remove_unlinked_records(self) -> Iterator[bool]:
        """Search all records for those that the damaged links should have led to, and remove them.

        Otherwise a put could outlive its tombstone, and a snapshot would bring the key back.
        """
        position = b"" if self._unlinked else None
        while position is not None:
            # The checksums list the records, and unlike the records they can be scanned past damage.
            sums, position = self._backend.page(_SUMS, position, self._end, self._rows_max)
            for record, _ in sums:
                if self._budget.spend():
                    yield True
                newer = self._unlinked.get(record_key(self._peek(record) or b""), b"")
                if record[:REVISION_BYTES] < newer and not self._is_damaged(record):
                    self._remove(record)
            yield True
        self._unlinked = {}

    def _remove_replaced(self, items: list[bytes]) -> Iterator[bool]:
        """Remove a batch of replaced records, each given by its digest or its padded key.

        They are fetched even if nothing reads them here: the flush does, and all writes would wait for it.
        """
        for place, item in enumerate(items):
            if not place % FETCHED_LINKS and self._backend.is_cold:
                removed = [_unpadded(later) for later in items[place : place + FETCHED_LINKS]]
                self._put_off(partial(fetch_records, removed, FETCHED_BYTES_MAX))
            is_at_limit = place > 0 and not place % self._rows_max  # which may fall during a batch
            if self.unfetched is not None or is_at_limit or self._budget.spend():
                yield True
            record = _unpadded(item)
            may_be_gone = self._is_resumed or is_tombstone(record)
            if not may_be_gone or self._read(record) is not None:
                # An earlier hash counts both records and digests, so no digest may precede its removal.
                if len(item) > TOMBSTONE_BYTES:
                    self._digests.append(item)
                    self._budget.bytes_left -= read_u32(item, TOMBSTONE_BYTES)  # its flush reads it
                self._remove(record)

    def _remove_links(
        self, start: bytes, end: bytes, is_put: Iterator[int]
    ) -> Generator[bool, None, bytes | None]:
        """Remove a page of links and their tombstones. Return where to continue, or None when done.

        Args:
            is_put: for each link, whether it belongs to a put, and so has no tombstone.
        """
        yield from self._fetch_links(start)
        backend = self._backend
        links, position = backend.page(_LINKS, start, end, self._rows_max)
        kept_tombstones = encode_main(self.revision)
        for place, (revision, _) in enumerate(links):
            if not place % FETCHED_LINKS and backend.is_cold:
                self._put_off(partial(_fetch_tombstones, links[place : place + FETCHED_LINKS]))
            if self.unfetched is not None or self._budget.spend():
                yield True
            backend.delete(_LINKS, revision)
            # After damage, this pass may not see the same links as the first one.
            if not (self._has_hash and next(is_put, 0)) and revision < kept_tombstones:
                record = revision + TOMBSTONE_MARK
                if (data := self._read(record)) is not None:
                    self._remove_tombstone(record, data)
        return position

    def _remove_unlinked_tombstones(self) -> Iterator[bool]:
        """Remove the tombstones that the previous compaction kept.

        A store imported in the middle of a compaction has more such tombstones, because the import creates no
        link for a tombstone whose put was already removed.
        """
        start = encode_main(max(self._previous, 0))
        end = encode_main(self.revision if self._is_resumed else self._previous + 1)
        stop = end  # the end of the current scan, which is a damaged record once that is known
        while start < end:
            try:
                for rows in self._record_pages(start, stop):
                    for record, data in rows:
                        if is_tombstone(record):
                            self._remove_tombstone(record, data)
                        start = max(start, record + AFTER)
                    yield True
            except DamagedRecord as error:
                self._report(Finding(str(error), None, True))
                if not start <= error.record < stop:
                    return  # its revision is damaged. The remaining tombstones only take space.
                stop = error.record
            else:
                if stop < end and is_tombstone(stop):
                    self._remove_tombstone(stop, self._peek(stop) or b"")
                start = stop + AFTER
                stop = end

    def _find_survivor(self) -> Iterator[bool]:
        """Determine whether any record up to the compacted revision survives. The hash depends on this."""
        for rows in self._record_pages(b"", self._end):
            for record, data in rows:
                self._hash.leaves_records = True
                if data and not is_tombstone(record):  # a restore bumps the revision with an empty record
                    self._hash.leaves_keys = True
                    return
            yield True

    def _remove_tombstone(self, record: bytes, data: bytes) -> None:
        forget(self._backend, record_key(data), record[:REVISION_BYTES])
        self._digests.append(record_digest(record, data))
        self._remove(record)

    def _remove(self, record: bytes) -> None:
        self._backend.delete(_KEY, record)
        self._metrics.compacted_records += 1

    def _read(self, record: bytes) -> bytes | None:
        """Return a record that is to be removed, or None if there is none. Report it if it is damaged."""
        try:
            data = self._backend.get(_KEY, record)
        except DamagedRecord as error:
            self._report(Finding(str(error), None, True))
            return self._peek(record) or b""
        self._budget.bytes_left -= len(data or b"")
        return data

    def _peek(self, record: bytes) -> bytes | None:
        """Return a record without comparing it with its checksum."""
        data = self._backend.unchecked_record(record)
        self._budget.bytes_left -= len(data or b"")
        return data

    def _is_damaged(self, record: bytes) -> bool:
        try:
            self._backend.get(_KEY, record)
        except DamagedRecord as error:
            self._report(Finding(str(error), None, True))
            return True
        return False

    def _report(self, finding: Finding) -> None:
        self._has_hash = False
        self._hashes.drop_digests(self.revision)
        if len(self._findings) < FINDINGS_MAX and finding not in self._findings[-1:]:
            self._findings.append(finding)


class HeldResponse(Protocol):
    """A response to a client that is still being read from the store."""

    def progress(self) -> object:
        """Return a value that changes when the client reads, or None if the client has nothing to read."""

    def give_up(self) -> tuple[str, str, str]:
        """End the response because its holds are broken. Return the client's address, user and method."""


class ReadHold:
    """Prevents compactions from removing records that a multi-step read still needs.

    A compaction above `revision` removes nothing until `release` is called. If the read takes too long,
    `Compactor.break_holds` sets `is_broken` and the read fails.

    Attributes:
        response: the response that the read is for, if any, until the hold is released.
    """

    __slots__ = ("_holds", "is_broken", "response", "revision")

    def __init__(self, holds: set[ReadHold], revision: int) -> None:
        self._holds = holds
        self.revision = revision
        self.is_broken = False
        self.response: HeldResponse | None = None
        holds.add(self)

    def release(self) -> None:
        self._holds.discard(self)
        self.response = None


class Compactor:
    """The scheduled, running and finished compactions of one store.

    Attributes:
        revision: the oldest readable revision, or -1 if nothing was compacted.
        finished_revision: the revision of the last compaction that has finished removing its records.
        is_pending: whether `step` has work to do.
        hashes: the hashes of recent compactions.
        findings: the damage that compactions have met. The caller of `step` empties the list.
        pauses: the number of snapshots that are reading the records. `step` does nothing until it is zero.
    """

    def __init__(self, backend: Backend, metrics: StoreMetrics, values: Values) -> None:
        self._backend = backend
        self._values = values
        self._metrics = metrics
        self.finished_revision = stored_revision(backend, FINISHED)
        self.revision = compacted_revision(backend)
        self._waiting: list[Compaction] = []
        self.hashes = CompactionHashes()
        self._holds: set[ReadHold] = set()
        # A Txn may have thousands of holds, so no step searches them again: none is older than this.
        self._unheld_revision = NOTHING_COMPACTED
        self.findings: list[Finding] = []
        self.pauses = 0
        self.is_pending = self.revision > self.finished_revision
        self.restart()  # resume an interrupted compaction

    def schedule(self, revision: int) -> None:
        previous = self.revision
        assert revision > previous, f"compaction at {revision} after {previous}"
        self._add(revision, previous, is_resumed=False)
        self.revision = revision
        self.is_pending = True
        self._backend.put(Bucket.META, SCHEDULED, encode_revision(revision))

    def restart(self) -> None:
        """Replace all unfinished compactions with a single one at the newest revision, without a hash."""
        if self.is_pending:
            self._waiting = []
            self._add(self.revision, self.finished_revision, is_resumed=True)

    def hold(self, revision: int) -> ReadHold:
        """Return a hold that preserves all records needed by reads at `revision` or later."""
        if revision < self._unheld_revision:
            self._unheld_revision = revision
        return ReadHold(self._holds, revision)

    @property
    def is_held(self) -> bool:
        """Whether reads still need records that the next step would remove."""
        if not self._holds or not self._waiting:
            return False
        revision = self._waiting[0].revision
        if revision > self._unheld_revision:
            if any(hold.revision < revision for hold in self._holds):
                return True
            self._unheld_revision = revision
        return False

    def responses(self, *, only_holding: bool = False) -> list[HeldResponse]:
        """Return the responses that have a hold, or only those that hold up the next compaction."""
        found: dict[HeldResponse, None] = {}
        for hold in self._holds:
            if hold.response is not None and (not only_holding or hold.revision < self._waiting[0].revision):
                found[hold.response] = None
        return list(found)

    def break_holds(self) -> None:
        """Unblock the next compaction by failing the reads that are holding it up."""
        revision = self._waiting[0].revision
        for hold in [hold for hold in self._holds if hold.revision < revision]:
            hold.is_broken = True
            hold.release()

    def step(self, limit: int = 1000) -> bool:
        """Compact about `limit` rows, unless paused or blocked by a read. Return whether work remains."""
        if self.pauses:
            return self.is_pending
        if self._waiting and not self.is_held and not self._waiting[0].step(limit):
            self._finish(self._waiting.pop(0))
            self.is_pending = bool(self._waiting)
        return self.is_pending

    @property
    def unfetched(self) -> Lookups | None:
        """What is worth a fetch before the next step. It is None on a warm backend."""
        return self._waiting[0].unfetched if self._waiting else None

    def hash_job(self, revision: int, rows_max: int) -> CompactionHashJob | None:
        """Return a job that computes the hash of the compaction at this revision, or None if unavailable."""
        wanted = self.hashes.find(revision)
        if wanted is None:
            return None
        digests = self.hashes.digests_for(wanted)
        return CompactionHashJob(self._backend, wanted, digests, self.hold(revision), rows_max)

    def _add(self, revision: int, previous: int, *, is_resumed: bool) -> None:
        self._waiting.append(
            Compaction(
                self._backend,
                revision,
                previous,
                self._metrics,
                self.hashes,
                self.findings,
                self._values,
                is_resumed=is_resumed,
            )
        )

    def _finish(self, compaction: Compaction) -> None:
        assert compaction.revision > self.finished_revision, (
            f"compaction at {compaction.revision} ends after that at {self.finished_revision}"
        )
        self.finished_revision = compaction.revision
        self._backend.put(Bucket.META, FINISHED, encode_revision(compaction.revision))


def compacted_revision(backend: Layers) -> int:
    """Return the revision of the latest compaction, finished or not, or -1 if there was none."""
    return max(stored_revision(backend, SCHEDULED), stored_revision(backend, FINISHED))


def _records_of(links: list[tuple[bytes, bytes]]) -> list[bytes]:
    """Return the records at both ends of the links."""
    return [record for revision, link in links for record in (revision, replaced_record(split_link(link)[0]))]


def _fetch_tombstones(links: list[Row], view: Reader) -> Iterator[None]:
    """Read the tombstones that belong to links, and the index entries of their keys."""
    for revision, _ in links:
        data = view.get(_KEY, revision + TOMBSTONE_MARK)
        if data is not None:
            view.get(_INDEX, record_key(data))
        yield None


def _padded(record: bytes) -> bytes:
    """Return a record's key as a digest has it: with a zero byte if it has no tombstone mark."""
    return record.ljust(TOMBSTONE_BYTES, b"\x00")


def _unpadded(item: bytes) -> bytes:
    """Return the key of the record, given its digest or its padded key."""
    return item[: TOMBSTONE_BYTES if item[REVISION_BYTES] else REVISION_BYTES]


def _sorted_run(items: list[bytes]) -> Iterator[bytes]:
    """Sort items of equal length. They wait in one string, which takes a third of the memory of a list."""
    items.sort()
    return _split(b"".join(items), len(items[0]) if items else 1)


def _split(run: bytes, size: int) -> Iterator[bytes]:
    start = 0
    while start < len(run):
        yield run[start : start + size]
        start += size


def stored_revision(backend: Layers, name: bytes) -> int:
    """Return the revision of the compaction that is `SCHEDULED` or `FINISHED`, or -1."""
    data = backend.get(Bucket.META, name)
    if data is None:
        return NOTHING_COMPACTED
    if len(data) != REVISION_BYTES:
        raise CorruptStore(f"meta/{name.decode()} has {len(data)} bytes instead of {REVISION_BYTES}")
    return main_of(data)
