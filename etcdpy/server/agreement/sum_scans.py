"""Computes digests of the stored checksums, in short steps.

This proves that two members have the same records without reading them. It also works on a member that has a
damaged record. Unlike HashKV, it depends on how far a compaction has got, so the compacted revisions have a
digest of their own.
"""

from collections import deque
from collections.abc import Callable, Generator
from typing import Final

from google_crc32c import extend

from etcdpy.server.interfaces.comparison_messages import Span, Sums
from etcdpy.state.mvcc.hash import joined
from etcdpy.state.mvcc.records import REVISION_BYTES, encode_main, main_of
from etcdpy.storage.backend import READ_ERRORS, BackendError, Bucket
lazy from etcdpy.server.interfaces.platform import Timer
lazy from etcdpy.server.member.member import Member
lazy from etcdpy.state.mvcc import Store

type Done = Callable[[Sums | None], None]

# Each peer asks for about one scan at a time. Further requests get no digests.
SCANS_MAX: Final = 16
# Checksums are computed by the flush. If that takes longer, there are no digests.
FLUSH_S_MAX: Final = 5.0


class _Scan:
    """One scan, and the callbacks that wait for it. It delays later compactions until it ends."""

    def __init__(self, store: Store, span: Span) -> None:
        self.store = store
        self.span = span
        self.callers: list[Done] = []
        self.hold = store.hold(span.floor)
        self.is_flushed = False
        self.result: Sums | None = None
        is_compacted = max(store.compact_revision, 0) == span.floor and not store.compactor.is_pending
        self.steps = self._run(is_compacted and bool(span.is_whole))

    def _run(self, is_compacted: bool) -> Generator[bool]:
        middle = encode_main(self.span.floor + 1)
        end = encode_main(self.span.revision + 1)
        if not self.span.is_whole and not self._is_stored():
            return
        # Releases of etcd differ in the tombstones that a compaction leaves, and snapshots pass that on.
        compacted = (yield from self._digest(b"", middle, has_tombstones=False)) if is_compacted else None
        recent = yield from self._digest(middle, end, has_tombstones=True)
        self.result = Sums(compacted, recent)

    def _is_stored(self) -> bool:
        """Return whether the span has been flushed. Only a whole comparison is worth a flush of its own."""
        last = self.store.backend.last(Bucket.SUMS)
        return last is not None and main_of(last[0]) >= self.span.revision

    def _digest(self, start: bytes, end: bytes, *, has_tombstones: bool) -> Generator[bool, None, int]:
        digest = 0
        position: bytes | None = start
        while position is not None:
            rows, position = self.store.backend.page(Bucket.SUMS, position, end, self.store.rows_max)
            kept = rows if has_tombstones else [row for row in rows if len(row[0]) == REVISION_BYTES]
            digest = extend(digest, joined(kept))
            yield True
        return digest


class SumScans:
    """Runs the scans of one member in turn."""

    def __init__(self, member: Member, timer: Timer) -> None:
        self._member = member
        self._timer = timer
        self._scans: deque[_Scan] = deque()
        self._job = member.scheduler.job("comparison", self._step, self._scans.__len__)

    def scan(self, span: Span, done: Done) -> None:
        """Call `done` with the digests of a span, or with None if this member cannot compute them."""
        state = self._member.state
        store = state.store
        for other in self._scans:
            if other.span == span and other.store is store:
                other.callers.append(done)
                return
        has_span = store.compact_revision <= span.floor <= span.revision <= store.revision
        if not has_span or not self.is_possible or len(self._scans) >= SCANS_MAX:
            done(None)
            return
        scan = _Scan(store, span)
        scan.callers.append(done)
        self._scans.append(scan)

        def flushed(error: BackendError | None) -> None:
            scan.is_flushed = error is None
            end_unless_flushed()
            self._job.wake()

        def end_unless_flushed() -> None:
            if not scan.is_flushed:
                self._end(scan)

        if state.backend.pending_operations and span.is_whole:
            self._timer.call_later(FLUSH_S_MAX, end_unless_flushed)
            state.backend.flush_unless_full(flushed)
        else:
            flushed(None)

    @property
    def is_possible(self) -> bool:
        """Whether the checksums may be scanned. LMDB can abort in a scan of a halted member's pages."""
        state = self._member.state
        return not state.damage.is_halted and state.backend.has_all_sums

    def _step(self) -> bool:
        scan = next((candidate for candidate in self._scans if candidate.is_flushed), None)
        if scan is None:
            return False
        try:
            is_readable = scan.store is self._member.state.store and self.is_possible
            if is_readable and not scan.hold.is_broken and next(scan.steps, False):
                return True
        except READ_ERRORS as error:
            if not self._member.report_damage(error):
                raise
        self._end(scan)
        return bool(self._scans)

    def _end(self, scan: _Scan) -> None:
        if scan in self._scans:
            self._scans.remove(scan)
            scan.steps.close()
            scan.hold.release()
            for done in scan.callers:
                done(scan.result)
