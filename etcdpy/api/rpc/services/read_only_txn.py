"""Evaluates a read-only Txn with range compares in several steps, all at the Txn's starting revision."""

from contextlib import closing
from typing import TYPE_CHECKING, Final

from etcdpy.api.rpc.services.large_response import RANGE_ROWS, PagedRead, send_txn_response
from etcdpy.api.rpc.services.readable import readable_store
from etcdpy.proto.rpc_pb2 import RangeRequest
from etcdpy.proto.wire.kv_requests import keys_read
from etcdpy.server.apply.compares import RangeCompares, key_compare_holds
from etcdpy.server.apply.txn import read_branches
from etcdpy.state.mvcc import Compacted
from etcdpy.storage.backend.budget import StepBudget

if TYPE_CHECKING:
    from collections.abc import Callable

    from etcdpy.api.rpc.grpc.call import Call
    from etcdpy.api.rpc.grpc.member_view import MemberView
    from etcdpy.proto.wire.kv_requests import DecodedTxn, KeyRead
    from etcdpy.state.mvcc import KeyMeta, RangeReader, Store

# A step evaluates one page of a long range, or about a dozen short ranges.
STEP_ROWS: Final = 256


class CountedReads:
    """Counts the reads of a read-only Txn. An attempt that is discarded must not show in the metrics."""

    def __init__(self, source: Store | StoreAt) -> None:
        self._source = source
        self.revision = source.revision
        self.compact_revision = source.compact_revision
        self.count = 0

    def current(self, key: bytes) -> KeyMeta | None:
        self.count += 1
        return self._source.current(key)

    def get(self, key: bytes) -> bytes | None:
        self.count += 1
        return self._source.get(key)

    def open_range(self, request: RangeRequest) -> RangeReader:
        self.count += 1
        return self._source.open_range(request)

    def short_range(self, start: bytes, end: bytes | None) -> list[tuple[bytes, KeyMeta]] | None:
        metas = self._source.short_range(start, end)
        if metas is not None:
            self.count += 1
        return metas


class StoreAt:
    """A view of the store at the revision at which this object was created.

    Reads fail with `Compacted` once the revision has been compacted.
    """

    def __init__(self, store: Store) -> None:
        self._store = store
        self.revision = store.revision
        self.compact_revision = store.compact_revision

    def current(self, key: bytes) -> KeyMeta | None:
        with closing(self.open_range(RangeRequest(key=key, keys_only=True))) as reader:
            metas = reader.read_metas()
        return metas[0][1] if metas else None

    def get(self, key: bytes) -> bytes | None:
        kvs = self.open_range(RangeRequest(key=key)).read_all()
        return kvs[0] if kvs else None

    def open_range(self, request: RangeRequest) -> RangeReader:
        """Open a range reader at this view's revision, like `Store.open_range`."""
        return self._store.open_range(request, self.revision)

    def short_range(self, start: bytes, end: bytes | None) -> list[tuple[bytes, KeyMeta]] | None:
        """Like `Store.read_short_range`, as long as this view shows the current state."""
        store = self._store
        is_current = store.revision == self.revision
        return store.read_short_range(start, end) if is_current else None


class RangeCompareTxn(PagedRead):
    """One read-only Txn RPC whose compares cover key ranges and are evaluated in steps."""

    def __init__(
        self,
        member: MemberView,
        store: Store,
        header: Callable[[int], bytes],
        call: Call,
        request: DecodedTxn,
        on_read: Callable[[bool], None],
        size: int,
    ) -> None:
        super().__init__(member, call, (), on_read, size=size)
        self._header = header
        self._request = request
        self._begin(store)

    def _begin(self, store: Store) -> None:
        compares = self._request.compares()
        self._reader = CountedReads(StoreAt(store))
        self._compares = RangeCompares(compares)
        self._steps = self._compares.steps(self._reader)
        if all(key_compare_holds(self._reader, compare) for compare in compares if not compare.range_end):
            self._schedule(self._compare_next)
        else:
            self._respond(succeeded=False)

    def _reads(self) -> list[KeyRead]:
        return keys_read(self._request, self._reader.revision)

    def _close(self) -> None:
        super()._close()
        self._steps.close()

    def _compare_next(self) -> None:
        self._count_work(0, self._store.rows_max)
        try:
            if self._compare_some():
                self._respond(succeeded=not self._compares.has_failed)
            else:
                self._schedule(self._compare_next)
        except Compacted:
            if self._reader.revision >= self._store.compact_revision:
                raise
            # It was compacted between two steps, so start again at the current revision.
            self._begin(readable_store(self._member, self._call, self._request))

    def _compare_some(self) -> bool:
        """Evaluate compares for one step. Return whether the outcome is decided."""
        budget = StepBudget(min(self._store.rows_max, STEP_ROWS))
        for rows in self._steps:
            if self._compares.has_failed:
                return True
            if budget.spend(rows + RANGE_ROWS):
                return False
        return True

    def _respond(self, *, succeeded: bool) -> None:
        self._steps.close()
        request = self._request
        response = read_branches(self._reader, request, [succeeded])
        self._report_read(success=True)
        self._store.metrics.ranges += self._reader.count
        self._store.metrics.count_txn(len(request.compares()) + len(request.branch(succeeded)))
        head = self._header(self._reader.revision)
        send_txn_response(self._member, head, self._call, response, size=self._size)
